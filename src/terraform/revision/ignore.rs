//! `.terraformignore` rules, as Terraform interprets them.
//!
//! The rules differ from Git's in two ways: only a leading slash anchors a pattern to the file's directory, and `!` can
//! re-include a file whose directory is ignored.

use regex::Regex;

/// The name of the ignore file.
pub(super) const FILE: &str = ".terraformignore";

/// The rules from all of a package's ignore files. The last matching rule takes precedence.
#[derive(Debug, Default)]
pub(super) struct IgnoreRules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    pattern: Regex,
    ignores: bool,
}

impl IgnoreRules {
    /// Adds the rules from the ignore file in the directory `prefix`, which is empty or ends with a slash.
    pub(super) fn add(&mut self, prefix: &str, text: &str) {
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (ignores, line) = line.strip_prefix('!').map_or((true, line), |tail| (false, tail));
            let line = line.strip_prefix('.').filter(|tail| tail.starts_with('/')).unwrap_or(line);
            let parent_pattern = if line.starts_with('/') { "" } else { "(.*/)?" };
            let child_pattern = if line.ends_with('/') { "/.*" } else { "(/.*)?" };
            let glob = line.trim_matches('/');
            let compile = |name: String| {
                Regex::new(&format!("(?s)^{}{parent_pattern}{name}{child_pattern}$", regex::escape(prefix)))
            };
            let pattern = compile(glob_to_regex(glob)).or_else(|_| compile(regex::escape(glob)));
            self.0.extend(pattern.map(|pattern| Rule { pattern, ignores }));
        }
    }

    /// Whether `path` is ignored. A directory path must end with a slash.
    pub(super) fn ignores(&self, path: &str) -> bool {
        self.0.iter().rfind(|rule| rule.pattern.is_match(path)).is_some_and(|rule| rule.ignores)
    }

    /// Whether an ignored directory can have files that are not ignored.
    pub(super) fn has_exceptions(&self) -> bool {
        self.0.iter().any(|rule| !rule.ignores)
    }
}

/// The regular expression for a pattern.
fn glob_to_regex(glob: &str) -> String {
    let (mut expression, mut input) = (String::new(), glob.chars().peekable());
    while let Some(ch) = input.next() {
        match ch {
            '*' if input.next_if_eq(&'*').is_some() => {
                expression += if input.next_if_eq(&'/').is_some() { "(.*/)?" } else { ".*" };
            }
            '*' => expression += "[^/]*",
            '?' => expression += "[^/]",
            '[' if input.next_if(|next| matches!(next, '!' | '^')).is_some() => expression += "[^",
            '[' | ']' | '-' => expression.push(ch),
            '\\' => expression += &regex::escape(&input.next().unwrap_or('\\').to_string()),
            _ => expression += &regex::escape(&ch.to_string()),
        }
    }
    expression
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_matching_rule_decides() {
        let mut rules = IgnoreRules::default();
        rules.add("", "# secrets\r\n.env\r\nkeys/\n!keys/*.pub\n/top\na/**/z\nid_[0-9]\nodd[\n");
        rules.add("part/", "/own\n./key\n");
        assert!(rules.ignores("part/key") && !rules.ignores("part/x/key"));
        for path in [".env", "x/.env", "keys/", "x/keys/id", "top/x", "a/z", "a/b/c/z", "id_1", "odd[", "part/own"] {
            assert!(rules.ignores(path), "{path}");
        }
        for path in ["xenv", "keys", "keys/id.pub", "x/top", "id_x", "own", "# secrets"] {
            assert!(!rules.ignores(path), "{path}");
        }
    }
}
