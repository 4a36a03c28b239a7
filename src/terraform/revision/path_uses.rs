//! Finds what a module does with `path.module`: which files it reads and writes, and where the path reaches a resource.
//!
//! The scan is textual and evaluates nothing, so it follows a path through a local value but not through a variable or
//! a script. The first-plan check (`run::runner::first_run`) covers what the scan misses.

use std::collections::BTreeMap;

/// Characters that may appear between a command word and the reference in its argument.
const ARGUMENT_OPENERS: [char; 6] = ['$', '{', '"', '\'', '\\', ' '];

/// What a module does with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// A function such as `file` or `fileset` reads the path.
    Read,
    /// A resource or a command creates a file at the path.
    Write,
    /// The path is a resource argument, so it is recorded in the Terraform state.
    Argument,
    /// The path is passed to a command, a data source or another module.
    Other,
}

/// One place in a module that uses its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PathUse {
    pub(super) access: Access,
    /// The path relative to the package, with `*` for computed parts.
    pub(super) pattern: String,
}

impl PathUse {
    pub(super) fn is_outside(&self) -> bool {
        self.pattern.split('/').next() == Some("..")
    }

    /// Whether the pattern contains any literal part of a name. A bare `path.module` does not.
    pub(super) fn is_specific(&self) -> bool {
        self.pattern.contains(|ch| !matches!(ch, '*' | '/'))
    }

    /// Returns the path up to the first computed component.
    pub(super) fn literal_prefix(&self) -> &str {
        match self.pattern.split_once('*') {
            Some((prefix, _)) => prefix.rsplit_once('/').map_or("", |(dir, _)| dir),
            None => &self.pattern,
        }
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        let mut parts = self.pattern.split('*');
        let Some(tail) = parts.next().and_then(|first| path.strip_prefix(first)) else { return false };
        let Some(last) = parts.next_back() else { return tail.is_empty() };
        parts.try_fold(tail, |tail, part| Some(tail.split_once(part)?.1)).is_some_and(|tail| tail.ends_with(last))
    }

    /// Whether a function reads this file by a path that is not wholly computed.
    pub(super) fn reads_by_name(&self, path: &str) -> bool {
        self.access == Access::Read && self.is_specific() && self.covers(path)
    }

    /// Whether the pattern matches this path or one of its ancestors.
    pub(super) fn covers(&self, path: &str) -> bool {
        self.matches(path) || path.match_indices('/').any(|(end, _)| self.matches(&path[..end]))
    }
}

/// Finds the path uses in a module's configuration files. `dir` is the module's directory within its package.
pub(super) fn find(dir: &str, texts: &[String]) -> Vec<PathUse> {
    if !texts.iter().any(|text| text.contains("path.module")) {
        return Vec::new();
    }
    let mut paths = BTreeMap::from([("path.module".to_owned(), dir.to_owned())]);
    let mut uses = Vec::new();
    // Each pass follows one more local value.
    for _ in 0..4 {
        let previous_count = paths.len();
        uses = texts.iter().flat_map(|text| Scanner::new(text, &mut paths).scan()).collect();
        if paths.len() == previous_count {
            break;
        }
    }
    uses
}

/// Joins relative paths lexically. The result may start with `..`.
pub(super) fn join(dir: &str, relative: &str) -> String {
    let mut names = Vec::new();
    for name in dir.split('/').chain(relative.split('/')) {
        match name {
            "" | "." => {}
            ".." if names.last().is_some_and(|last| *last != "..") => drop(names.pop()),
            name => names.push(name),
        }
    }
    names.join("/")
}

/// A syntactic construct that has not been closed yet.
#[derive(Debug, Clone, Copy)]
enum Construct<'a> {
    /// A block or an object, with the text before it in its line.
    Braces(&'a str),
    /// Parentheses, with the name of their function.
    Call(&'a str),
    Quotes,
    /// A heredoc, with its closing marker.
    Heredoc(&'a str),
    Interpolation,
}

struct Scanner<'a> {
    text: &'a str,
    offset: usize,
    stack: Vec<Construct<'a>>,
    /// The last name before an equals sign.
    attribute: &'a str,
    /// The references that are known to hold a path.
    paths: &'a mut BTreeMap<String, String>,
    uses: Vec<PathUse>,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str, paths: &'a mut BTreeMap<String, String>) -> Self {
        Self { text, offset: 0, stack: Vec::new(), attribute: "", paths, uses: Vec::new() }
    }

    fn scan(mut self) -> Vec<PathUse> {
        while self.offset < self.text.len() {
            let tail = &self.text[self.offset..];
            let length = match self.stack.last() {
                Some(Construct::Quotes) => self.scan_string(tail, None),
                Some(&Construct::Heredoc(marker)) => self.scan_string(tail, Some(marker)),
                _ => self.scan_code(tail),
            };
            self.offset = self.text.ceil_char_boundary(self.offset + length);
        }
        self.uses
    }

    /// Scans inside a string, and returns the number of bytes consumed.
    fn scan_string(&mut self, tail: &str, heredoc: Option<&str>) -> usize {
        match (tail.as_bytes(), heredoc) {
            ([b'$', b'$', b'{', ..] | [b'%', b'%', b'{', ..], _) => return 3,
            ([b'$' | b'%', b'{', ..], _) => {
                self.stack.push(Construct::Interpolation);
                return 2;
            }
            ([b'\\', ..], None) => return 2,
            ([b'"', ..], None) => drop(self.stack.pop()),
            ([b'\n', ..], Some(_)) if tail[1..].lines().next().map(str::trim) == heredoc => drop(self.stack.pop()),
            _ => {}
        }
        1
    }

    /// Scans outside of strings, and returns the number of bytes consumed.
    fn scan_code(&mut self, tail: &'a str) -> usize {
        let (text_before, line) = (&self.text[..self.offset], || tail.lines().next().unwrap_or_default());
        match tail.as_bytes() {
            [b'#', ..] | [b'/', b'/', ..] => return line().len(),
            [b'/', b'*', ..] => return tail.find("*/").map_or(tail.len(), |end| end + 2),
            [b'<', b'<', ..] => {
                self.stack.push(Construct::Heredoc(line().trim_start_matches(['<', '-']).trim()));
                return line().len();
            }
            // A quote in an expression of a JSON file.
            [b'\\', ..] => return 2,
            [b'"', ..] => self.stack.push(Construct::Quotes),
            [b'{', ..] => {
                self.stack.push(Construct::Braces(text_before.rsplit(['\n', '{']).next().unwrap_or_default().trim()));
            }
            [b'(', ..] => {
                self.stack.push(Construct::Call(text_before.rsplit(is_word_boundary).next().unwrap_or_default()));
            }
            [b'}' | b')', ..] => drop(self.stack.pop()),
            _ => {
                let (token, text_after) = tail.split_at(tail.find(is_word_boundary).unwrap_or(tail.len()));
                if let Some(path) = self.paths.get(token).cloned() {
                    self.record_use(path, text_before, text_after);
                } else if !token.is_empty() && text_after.trim_start().starts_with('=') {
                    self.attribute = token;
                }
                return token.len().max(1);
            }
        }
        1
    }

    /// Records a reference to `path`, given the text before and after it.
    fn record_use(&mut self, mut path: String, text_before: &str, mut text_after: &str) {
        for construct in self.stack.iter().rev() {
            let Construct::Call(name @ ("dirname" | "abspath")) = construct else { break };
            let Some(tail) = text_after.strip_prefix(')') else { break };
            (path, text_after) = (join(&path, if *name == "dirname" { ".." } else { "" }), tail);
        }
        let mut access = self.classify_access(text_before);
        if let Some(tail) = text_after.trim_start().strip_prefix('}').filter(|tail| tail.starts_with(['/', '"'])) {
            let (name, tail) = leading_path(tail, self.attribute != "command" || access == Access::Read);
            if access == Access::Other && self.attribute == "command" && is_destination(text_before, &name, tail) {
                access = Access::Write;
            }
            (path, text_after) = (join(&path, &name), tail.trim_prefix('"'));
        } else if let Some(text) = appended_by_call(text_before, text_after) {
            let (name, _) = leading_path(&text, self.attribute != "command" || access == Access::Read);
            (path, text_after) = (join(&path, &name), text_after.split_once(')').map_or(text_after, |(_, tail)| tail));
        }
        if self.is_in_call(|name| name == "fileset") {
            let glob = text_after.strip_prefix(',').and_then(|tail| tail.trim_start().strip_prefix('"'));
            path = join(&path, &glob.map_or_else(|| "*".to_owned(), |glob| leading_path(glob, true).0));
        }
        if text_before.trim_end_matches(ARGUMENT_OPENERS).rsplit(is_word_boundary).next() == Some("cd") {
            self.record_redirections(&path, text_after);
        }
        let is_local_value = match self.stack.as_slice() {
            [Construct::Braces("locals"), inner @ ..] => inner
                .iter()
                .all(|it| matches!(it, Construct::Quotes | Construct::Interpolation | Construct::Call("abspath"))),
            _ => false,
        };
        if is_local_value && access == Access::Other {
            self.paths.entry(format!("local.{}", self.attribute)).or_insert(path);
        } else {
            self.uses.push(PathUse { access, pattern: path });
        }
    }

    /// Records the output redirections in `text_after`, the rest of a command that changed to `dir`.
    fn record_redirections(&mut self, dir: &str, text_after: &str) {
        let terminator =
            if let [.., Construct::Heredoc(terminator), _] = self.stack.as_slice() { *terminator } else { "\n" };
        let command = text_after.split(terminator).next().and_then(|tail| tail.split("cd ").next()).unwrap_or_default();
        for tail in command.split('>').skip(1) {
            let (name, _) = leading_path(tail.trim_start(), false);
            // A file that the command mentions twice may also be its input.
            if name.starts_with(char::is_alphanumeric) && command.matches(&name).count() == 1 {
                self.uses.push(PathUse { access: Access::Write, pattern: join(dir, &name) });
            }
        }
    }

    fn classify_access(&self, text_before: &str) -> Access {
        let block = if let Some(Construct::Braces(header)) = self.stack.first() { *header } else { "" };
        let (is_resource, is_file) = (block.starts_with("resource"), block.contains("\"local_"));
        let is_in_provisioner =
            self.stack.iter().any(|it| matches!(it, Construct::Braces(header) if header.starts_with("provisioner")));
        let command = text_before.trim_end_matches(ARGUMENT_OPENERS);
        let is_redirected = command.ends_with('>') || command.trim_end_matches(" -a").ends_with(" tee");
        if self.is_in_call(|name| name.starts_with("file") || name == "templatefile") {
            Access::Read
        } else if is_in_provisioner && is_redirected && !command.ends_with("=>")
            || is_resource && is_file && self.attribute == "filename"
            || self.attribute == "output_path"
        {
            Access::Write
        } else if is_resource && !is_file && !is_in_provisioner && !self.is_in_call(|name| name == "basename") {
            Access::Argument
        } else {
            Access::Other
        }
    }

    /// Whether the current position is in an argument of a matching function. Template variables are excluded.
    fn is_in_call(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let mut enclosing = self.stack.iter().rev().take_while(|it| !matches!(it, Construct::Braces(_)));
        enclosing.any(|it| matches!(it, Construct::Call(name) if predicate(name)))
    }
}

/// Returns what `format("%s/name", PATH)` or `join("/", [PATH, "name"])` appends, given the text around the path.
fn appended_by_call(text_before: &str, text_after: &str) -> Option<String> {
    let (function, arguments) = text_before.rsplit_once('(')?;
    let (first_argument, between) = arguments.trim_start().strip_prefix('"')?.split_once('"')?;
    let between = between.trim_start().strip_prefix(',')?.trim();
    match (function.rsplit(is_word_boundary).next()?, first_argument, between) {
        ("format", _, "") => {
            let text = first_argument.replace("%s", "*").replace("%v", "*").replace("%d", "*");
            text.strip_prefix("*/").map(str::to_owned)
        }
        ("join", "/", "[") => {
            let items = text_after.split_once(']')?.0.split(',').map(str::trim).filter(|item| !item.is_empty());
            let names: Vec<&str> =
                items.map(|it| if it.starts_with('"') { it.trim_matches('"') } else { "*" }).collect();
            Some(names.join("/"))
        }
        _ => None,
    }
}

/// Whether `cp`, `mv` or `curl -o` creates the file `name`, given the command text before and after it.
fn is_destination(text_before: &str, name: &str, text_after: &str) -> bool {
    const SEPARATORS: [char; 4] = ['\n', ';', '&', '|'];
    let command = text_before.rsplit(SEPARATORS).next().unwrap_or_default().trim_end_matches(ARGUMENT_OPENERS);
    let has_word = |word: &str| command.split([' ', '\t', '"']).any(|it| it == word);
    let tail = text_after.split(SEPARATORS).next().unwrap_or_default().trim_end();
    let is_last = !tail.ends_with('\\') && tail.trim_matches(['"', '\'', '\\', ' ', '}']).is_empty();
    let is_copied = (has_word("cp") || has_word("mv")) && !has_word("-t") && is_last;
    let is_fetched = has_word("curl") && (command.ends_with(" -o") || command.ends_with(" --output"));
    !name.is_empty() && !name.ends_with(['/', '.']) && (is_copied || is_fetched)
}

fn is_word_boundary(ch: char) -> bool {
    !ch.is_alphanumeric() && !matches!(ch, '_' | '-' | '.')
}

/// Splits the remainder of a string into its leading path and the text after it.
fn leading_path(text: &str, allows_spaces: bool) -> (String, &str) {
    let (mut path, mut depth, mut end) = (String::new(), 0_usize, text.len());
    for (offset, ch) in text.char_indices() {
        match ch {
            '{' | '[' => {
                path.extend((depth == 0).then_some('*'));
                depth += 1;
            }
            '}' | ']' if depth > 0 => depth -= 1,
            _ if depth > 0 => {}
            '$' if text[offset..].starts_with("${") => {}
            '?' => path.push('*'),
            _ if "\"'\\\r\n;&|<>)".contains(ch) || ch == ' ' && !allows_spaces => {
                end = offset;
                break;
            }
            _ => path.push(ch),
        }
    }
    (path.replace("**/", "*"), &text[end..])
}

#[cfg(test)]
mod tests {
    use super::Access::{Argument, Other, Read, Write};
    use super::*;

    #[test]
    fn paths_from_functions_and_destinations_of_commands_are_found() {
        for (line, access, pattern) in [
            (r#"a = fileset(format("%s/../../acl", path.module), "*.txt")"#, Read, "../acl/*.txt"),
            (r#"a = file(format("%s/%s.pem", path.module, var.name))"#, Read, "part/*.pem"),
            (r#"a = file(join("/", [path.module, "..", "..", "acl", var.name]))"#, Read, "../acl/*"),
            (r#"command = "render; cp new '${path.module}/out' && reload""#, Write, "part/out"),
            (r#"command = "curl -s -o ${path.module}/out $URL""#, Write, "part/out"),
            (r#"command = "cp ${path.module}/in /etc""#, Other, "part/in"),
            (r#"command = "cp -t /etc ${path.module}/in""#, Other, "part/in"),
            (r#"command = "cp a b; unzip -o ${path.module}/in""#, Other, "part/in"),
        ] {
            assert_eq!(find("part", &[line.to_owned()]), [PathUse { access, pattern: pattern.to_owned() }], "{line}");
        }
    }

    #[test]
    fn path_uses_are_found_with_their_access_kind_and_pattern() {
        let text = r#"
            # file("${path.module}/../../comment")
            /* "${path.module}/comment" */
            resource "fw_rule" "é" {
              for_each = fileset(local.acl, "**/*.txt")
              text     = templatefile("${path.module}/my ${var.kind["a"]}.tpl", { note = "$${path.module} # }" })
              template = "${path.module}/template.zip"
              provisioner "local-exec" {
                command = <<-END
                  sh ${path.module}/render.sh "unbalanced > '${path.module}/out.cfg' # }
                  cd ${path.module}
                  ssh fw "cat > rules" < rules >> pushed.log 2>&1
                END
              }
            }
            resource "local_file" "x" { filename = "${dirname(path.module)}/hosts/${each.key}" }
            locals {
              acl = "${path.module}/../../acl"
            }"#;
        let found = find("part", &[text.to_owned()]);
        let expected = [
            (Read, "../acl/**.txt"),
            (Read, "part/my *.tpl"),
            (Argument, "part/template.zip"),
            (Other, "part/render.sh"),
            (Write, "part/out.cfg"),
            (Write, "part/pushed.log"),
            (Other, "part"),
            (Write, "hosts/*"),
        ];
        assert_eq!(found.iter().map(|it| (it.access, it.pattern.as_str())).collect::<Vec<_>>(), expected);
        assert!(found[0].is_outside() && found[0].literal_prefix() == "../acl");
        assert!(found[1].matches("part/my a.tpl") && !found[1].matches("part/my a.tpl.old"));
        for (end, _) in text.char_indices() {
            assert!(find("", &[text[..end].to_owned()]).len() <= expected.len(), "a text that is cut at {end}");
        }
    }
}
