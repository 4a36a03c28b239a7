//! Redacts secrets from the source excerpts in diagnostics.
//!
//! The source has an error, so it may not parse, and the error may be a misspelled secret key. A value is therefore
//! shown only if it is known to be public: its key is a known configuration key, is not named like a secret, and is not
//! inside a free-form block. Comments are removed, because they often contain old secrets.
//!
//! # Invariants
//!
//! Redaction preserves the byte length and line endings, so source positions stay valid.

use std::ops::Range;

use quorate_base::plain_text::is_control;
use quorate_base::secret::{is_secret_name, looks_like_secret};
use quorate_core::definition::address::AddressParts;

use super::raw;
use super::read::closest_match;

/// Blocks and keys in which any value may be a secret.
const SECRET_BLOCKS: [&str; 10] = [
    "auth",
    "authorization",
    "backend",
    "contents",
    "headers",
    "provider",
    "set",
    "task_env",
    "terraform_provider",
    "variables",
];
/// Keys whose value is a program and its arguments.
const COMMANDS: [&str; 2] = ["command", "policy"];
/// Free-form maps that contain no secrets.
const PUBLIC_MAPS: [&str; 4] = ["cts_user_defined_meta", "labels", "node_meta", "required_providers"];
/// Additional non-secret keys: those of `driver "terraform-cloud"`, and booleans that are named like secrets.
const OTHER_PUBLIC_KEYS: [&str; 4] = ["hostname", "organization", "renew_token", "unwrap_token"];
/// The value of an unknown key is shown if it is shorter than this.
const SECRET_LEN_MIN: usize = 4;

/// Redacts an HCL or JSON configuration.
pub(super) fn configuration(text: &str) -> String {
    let mut scanner = Scanner { redacted: RedactedText::new(text), offset: 0, open_brackets: Vec::new() };
    scanner.scan();
    scanner.redacted.into_text()
}

/// Redacts a variable file, keeping only the names at the start of lines. Any value may be sensitive.
pub(super) fn variables(text: &str) -> String {
    let mut redacted = RedactedText::new(text);
    let (mut start, mut heredoc) = (0, None);
    for line in text.split_inclusive('\n') {
        let mut visible_len = 0;
        if let Some(delimiter) = heredoc {
            heredoc = Some(delimiter).filter(|delimiter| line.trim() != *delimiter);
        } else {
            visible_len = assignment_prefix_len(line).unwrap_or(0);
            heredoc = line.rsplit_once("<<").map(|(_, delimiter)| delimiter.trim_start_matches('-').trim());
        }
        redacted.hide(start + visible_len..start + line.len());
        start += line.len();
    }
    redacted.into_text()
}

/// Redacts keys that were passed to a flag that expects a file path.
pub(super) fn command_line(text: &str) -> String {
    let mut redacted = RedactedText::new(text);
    let mut start = 0;
    for word in text.split(' ') {
        if text[..start].ends_with("-file ") && looks_like_secret(word) {
            redacted.hide(start..start + word.len());
        }
        start += word.len() + 1;
    }
    redacted.into_text()
}

/// Returns the length of a leading `name =`, including whitespace. A base64 line that ends in `=` does not match.
fn assignment_prefix_len(line: &str) -> Option<usize> {
    let (name, value) = line.split_once('=')?;
    let is_name = name.trim().chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
    let has_value = !value.trim_matches(|c: char| c.is_whitespace() || matches!(c, '=' | '"')).is_empty();
    (is_name && has_value).then(|| line.len() - value.trim_start().len())
}

/// A copy of the source that is being redacted.
struct RedactedText<'a> {
    text: &'a str,
    bytes: Vec<u8>,
}

impl<'a> RedactedText<'a> {
    /// Control characters become `?`, so that they do not reach a terminal.
    fn new(text: &'a str) -> Self {
        let mut redacted = Self { text, bytes: text.as_bytes().to_vec() };
        for (offset, c) in text.char_indices().filter(|(_, c)| is_control(*c) && !matches!(c, '\n' | '\t')) {
            if !text[offset..].starts_with("\r\n") {
                redacted.overwrite(offset..offset + c.len_utf8(), b'?');
            }
        }
        redacted
    }

    fn hide(&mut self, range: Range<usize>) {
        self.overwrite(range, b'*');
    }

    fn overwrite(&mut self, range: Range<usize>, fill: u8) {
        for offset in range {
            if !matches!(self.text.as_bytes()[offset..], [b'\n', ..] | [b'\r', b'\n', ..]) {
                self.bytes[offset] = fill;
            }
        }
    }

    fn into_text(self) -> String {
        String::from_utf8(self.bytes).expect("only whole characters are overwritten")
    }
}

/// Whether a value is safe to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Privacy {
    Public,
    Unknown,
    Secret,
}

/// What a key implies about the privacy of the text that follows it.
#[derive(Debug, Clone, Copy)]
struct Scope {
    /// The privacy of the key's value or list items.
    value: Privacy,
    /// The privacy of the values in the key's block. If `Unknown`, it depends on their own keys.
    block: Privacy,
    /// Whether the key's list is a program and its arguments, which may be secret.
    is_command: bool,
}

impl Scope {
    /// The scope in which nothing is shown.
    const SECRET: Self = Self { value: Privacy::Secret, block: Privacy::Secret, is_command: false };
    /// The scope after a bracket that has no key.
    const KEYLESS: Self = Self { block: Privacy::Unknown, ..Self::SECRET };

    /// Returns the scope of `key`. `enclosing` is the privacy of the enclosing block.
    fn for_key(key: &str, enclosing: Privacy) -> Self {
        if enclosing == Privacy::Secret {
            return Self::SECRET;
        }
        let is_in = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(key));
        let is_known = is_known_key(key);
        let block = if is_in(&SECRET_BLOCKS) || !is_known && closest_match(key, &SECRET_BLOCKS).is_some() {
            Privacy::Secret
        } else if is_in(&PUBLIC_MAPS) {
            Privacy::Public
        } else {
            enclosing
        };
        let value = if block == Privacy::Secret || is_secret_name(key) && !is_in(&OTHER_PUBLIC_KEYS) {
            Privacy::Secret
        } else if is_known {
            Privacy::Public
        } else {
            enclosing
        };
        Self { value, block, is_command: is_in(&COMMANDS) }
    }
}

fn is_known_key(key: &str) -> bool {
    let keys =
        [raw::KEYS, raw::access::KEYS, raw::cluster::KEYS, raw::consul::KEYS, raw::inventory::KEYS, raw::task::KEYS];
    keys.into_iter().flatten().chain(&OTHER_PUBLIC_KEYS).any(|known| known.eq_ignore_ascii_case(key))
}

/// A `{` or `[` that is not closed yet.
struct OpenBracket {
    is_list: bool,
    scope: Scope,
}

/// An error-tolerant scanner for HCL and JSON.
struct Scanner<'a> {
    redacted: RedactedText<'a>,
    offset: usize,
    open_brackets: Vec<OpenBracket>,
}

impl<'a> Scanner<'a> {
    fn scan(&mut self) {
        // The key that still needs a value or block, and whether its `=` has been read.
        let mut key: Option<(Scope, bool)> = None;
        while let Some(next) = self.peek() {
            let list_scope = self.open_brackets.last().filter(|bracket| bracket.is_list).map(|bracket| bracket.scope);
            let pending_key = key.take();
            if matches!(next, '{' | '[' | '}' | ']' | '=' | ':' | ',') {
                self.offset += 1;
            }
            match (next, pending_key, list_scope) {
                ('{' | '[', ..) => {
                    let default_scope = Scope { block: self.enclosing_privacy(), ..Scope::KEYLESS };
                    let scope = pending_key.map(|(scope, _)| scope).or(list_scope).unwrap_or(default_scope);
                    self.open_brackets.push(OpenBracket { is_list: next == '[', scope });
                }
                ('}' | ']', ..) => drop(self.open_brackets.pop()),
                (',', ..) => {
                    if let Some(list) = self.open_brackets.last_mut().filter(|it| it.is_list && it.scope.is_command) {
                        list.scope = Scope::SECRET;
                    }
                }
                ('=' | ':', Some((scope, false)), _) => key = Some((scope, true)),
                ('=' | ':', ..) => key = Some((Scope::SECRET, true)),
                (_, Some((scope, true)), _) | (_, _, Some(scope)) => self.value(scope.value),
                _ => key = self.key().map(|scope| (scope, false)),
            }
        }
    }

    fn rest(&self) -> &'a str {
        &self.redacted.text[self.offset..]
    }

    fn line_end(&self) -> usize {
        self.offset + self.rest().find('\n').unwrap_or(self.rest().len())
    }

    /// The privacy of the values in the innermost block.
    fn enclosing_privacy(&self) -> Privacy {
        self.open_brackets.last().map_or(Privacy::Unknown, |bracket| bracket.scope.block)
    }

    /// Skips whitespace and comments, and returns the next character.
    fn peek(&mut self) -> Option<char> {
        loop {
            self.offset += self.rest().len() - self.rest().trim_start().len();
            let (marker_len, end) = match self.rest().as_bytes() {
                [b'#', ..] => (1, self.line_end()),
                [b'/', b'/', ..] => (2, self.line_end()),
                [b'/', b'*', ..] => {
                    (2, self.offset + self.rest()[2..].find("*/").map_or(self.rest().len(), |offset| offset + 4))
                }
                _ => return self.rest().chars().next(),
            };
            self.redacted.overwrite(self.offset + marker_len..end, b' ');
            self.offset = end;
        }
    }

    /// Returns the next non-whitespace character on this line.
    fn next_on_line(&mut self) -> Option<char> {
        self.offset += self.rest().len() - self.rest().trim_start_matches([' ', '\t']).len();
        self.rest().chars().next().filter(|c| !c.is_whitespace() && *c != '#')
    }

    /// Reads a string or a word. Returns its content, and `false` for a string without its closing quote.
    fn token(&mut self, delimiters: &[char]) -> (Range<usize>, bool) {
        let (start, rest) = (self.offset, self.rest());
        let Some(quoted) = rest.strip_prefix('"') else {
            let is_end = |(offset, c): &(usize, char)| *offset > 0 && (c.is_whitespace() || delimiters.contains(c));
            self.offset += rest.char_indices().find(is_end).map_or(rest.len(), |(offset, _)| offset);
            return (start..self.offset, true);
        };
        let mut escaped = false;
        let length = quoted.bytes().position(|byte| {
            let is_end = byte == b'\n' || (byte == b'"' && !escaped);
            escaped = byte == b'\\' && !escaped;
            is_end
        });
        let end = start + 1 + length.unwrap_or(quoted.len());
        let is_closed = self.redacted.text[end..].starts_with('"');
        self.offset = end + usize::from(is_closed);
        (start + 1..end, is_closed)
    }

    /// Reads a key and its labels. Returns `None` if the token is not a key; it may be a value whose key is missing.
    fn key(&mut self) -> Option<Scope> {
        const DELIMITERS: [char; 8] = ['{', '}', '[', ']', ',', '"', '=', ':'];
        let is_word = |c: &char| *c == '"' || !DELIMITERS.contains(c);
        let is_quoted = self.rest().starts_with('"');
        let (range, is_closed) = self.token(&DELIMITERS);
        let key = &self.redacted.text[range.clone()];
        if self.rest().starts_with(|c: char| c == '"' || is_quoted && c.is_alphanumeric()) {
            self.hide_line_from(range.start);
            return None;
        }
        let next = self.next_on_line();
        let is_key = matches!(next, Some('=' | ':' | '{' | '[')) || !is_quoted && next.as_ref().is_some_and(is_word);
        let holds_value = key.contains(['=', ':']) && self.enclosing_privacy() == Privacy::Secret;
        if !is_closed
            || holds_value
            || looks_like_secret(key)
            || !is_key && !is_known_key(key) && key.len() >= SECRET_LEN_MIN
        {
            self.redacted.hide(range);
            return None;
        }
        let mut scope = Scope::for_key(key, self.enclosing_privacy());
        let mut labels = Vec::new();
        while self.next_on_line().as_ref().is_some_and(is_word) && !self.rest().starts_with(['/', '<']) {
            labels.push(self.token(&DELIMITERS).0);
        }
        if self.rest().starts_with("<<") {
            self.value(scope.value);
        }
        let is_block = self.rest().starts_with('{') && !is_secret_name(key);
        if !is_block && !labels.is_empty() {
            for label in labels {
                if scope.value == Privacy::Public && !looks_like_secret(&self.redacted.text[label.clone()]) {
                    self.hide_credentials(label);
                } else {
                    self.redacted.hide(label);
                }
            }
            // The last word may be the next key.
            scope = Scope::SECRET;
        }
        Some(scope)
    }

    /// Redacts the rest of a line with unbalanced quotes, where strings and keys are indistinguishable. Any block that
    /// the line opens is treated as secret.
    fn hide_line_from(&mut self, start: usize) {
        self.offset = self.line_end();
        let line = &self.redacted.text[start..self.offset];
        for _ in line.matches('}').count()..line.matches('{').count() {
            let scope = Scope::SECRET;
            self.open_brackets.push(OpenBracket { is_list: false, scope });
        }
        self.redacted.hide(start..self.offset);
    }

    fn value(&mut self, privacy: Privacy) {
        if self.rest().starts_with("<<") {
            return self.heredoc(privacy);
        }
        if let Some(length) = call_len(self.rest()) {
            let range = self.offset..self.offset + length;
            self.offset = range.end;
            if looks_like_secret(self.redacted.text[range.clone()].trim_end_matches([')', '"', ' '])) {
                self.redacted.hide(range);
            }
            return;
        }
        let is_quoted = self.rest().starts_with('"');
        let (range, is_closed) = self.token(&['{', '}', '[', ']', ',', '"']);
        let text = &self.redacted.text[range.clone()];
        let is_visible = match privacy {
            _ if looks_like_secret(text) => false,
            _ if !is_quoted && matches!(text, "true" | "false" | "null") => true,
            Privacy::Public => true,
            Privacy::Unknown => text.len() < SECRET_LEN_MIN,
            Privacy::Secret => false,
        };
        let has_trailing_text = self.rest().starts_with(|c: char| !c.is_whitespace() && !"{}[],#/".contains(c));
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-'));
        if !is_visible && !is_closed {
            // The secret continues on the following lines, and its end is unknown.
            self.offset = self.redacted.text.len();
        } else if has_trailing_text || !is_visible && !is_quoted && !is_number {
            // A quote is missing or not escaped, so strings and keys cannot be told apart in the rest of the line.
            self.offset = self.line_end();
        }
        let end = if self.offset > range.end + 1 { self.offset } else { range.end };
        if is_visible {
            self.hide_credentials(range.clone());
            self.redacted.hide(range.end..end);
        } else {
            self.redacted.hide(range.start..end);
        }
    }

    /// Redacts the user, password and query of an address.
    fn hide_credentials(&mut self, range: Range<usize>) {
        let text = &self.redacted.text[range.clone()];
        // The scheme may be missing or misspelled.
        let is_address = !text.contains(' ')
            && (text.contains('@') || text.contains('/') && text.contains('?') && text.contains('='));
        if is_address || text.contains("://") {
            let AddressParts { scheme, userinfo, query, .. } = AddressParts::split(text);
            let start = range.start + scheme.len();
            self.redacted.hide(start..start + userinfo.map_or(0, str::len));
            self.redacted.hide(range.end - query.map_or(0, str::len)..range.end);
        }
    }

    fn heredoc(&mut self, privacy: Privacy) {
        let start = self.line_end();
        let delimiter = self.redacted.text[self.offset..start].trim_start_matches(['<', '-']).trim();
        let body = &self.redacted.text[start..];
        let length: usize = body.split_inclusive('\n').take_while(|line| line.trim() != delimiter).map(str::len).sum();
        let is_name = !delimiter.is_empty() && delimiter.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
        if !is_name {
            self.redacted.hide(self.offset + 2..self.redacted.text.len());
            self.offset = self.redacted.text.len();
            return;
        }
        if privacy != Privacy::Public || length == body.len() || looks_like_secret(&body[..length]) {
            self.redacted.hide(start..start + length);
        }
        self.offset = start + length;
        self.offset = self.line_end();
    }
}

/// Returns the length of a leading `file("..")` or `env("..")`. These calls reference a secret without containing it.
fn call_len(text: &str) -> Option<usize> {
    let argument = text.strip_prefix("file(\"").or_else(|| text.strip_prefix("env(\""))?;
    let remainder = argument[argument.find(['"', '\n'])?..].strip_prefix("\")")?;
    Some(text.len() - remainder.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn public_values_are_shown() {
        for text in [
            "port = 8558\r\nconsul { address = \"https://c:8501\", tls { key = \"k.pem\" } }",
            "task {\n command = [\"a\"]\n after = [\"a\", \"b\"]\n condition \"schedule\" { cron = \"@daily\" }\n timeout = 5s\n}",
            r#"{"task": [{"condition": {"services": {"names": ["web"], "cts_user_defined_meta": {"site": "fra1"}}}}]}"#,
            "terraform_provider \"aws\" { insecure = true }\nid = \"after\"",
            "vault { token = file(\"/run/token\") vault_agent_token_file = \"/run/token\" }",
            "description = <<EOF\nsome text\nEOF\nid = \"after\"",
            "a = b\nhttp_addr 127.0.0.1\ntoken =",
        ] {
            assert_eq!(configuration(text), text);
        }
    }

    #[test]
    fn secrets_are_redacted_despite_nearby_syntax_errors() {
        for text in [
            r#"token = "hunter2""#,
            r#"{"token": "a\"hunter2", "id": "x"}"#,
            r#"consul": {"token": "hunter2"}"#,
            r#""consul: {"token": "hunter2"}"#,
            r#"token "hunter2""#,
            r#"token "hunter2" {}"#,
            "token hunter2",
            r#"token: "hunter2""#,
            r#"token == "hunter2""#,
            "token =\n \"hunter2\"",
            r#"tokn = "hunter2""#,
            r#"tokn "hunter2""#,
            r#""hunter2""#,
            r#"= "hunter2""#,
            "token = 'a hunter2'",
            "token = “a hunter2”",
            r#"token = "a"hunter2""#,
            r#"token = "a" + "hunter2""#,
            r#"token = ["hunter2"]"#,
            r#"command = ["lb", "-p", "hunter2"]"#,
            r#"{"policy": ["check", "hunter2"}"#,
            "token = \"a\nhunter2 = b\"",
            "token = <<EOF\nhunter2 = 1\nEOF",
            "token <<EOF\nhunter2 = 1\nEOF",
            "webhook = https://hooks.example.com/x?hunter2",
            r#"address = "abc, token = "hunter2""#,
            r#"address = abc", token = "hunter2""#,
            "address =\ntoken = \"hunter2\"",
            r#"address token = "hunter2""#,
            "join = [\"a\"\ntoken = \"hunter2\"",
            "description = <<EOF\ntoken = \"hunter2\"",
            "# token = \"hunter2\"\n// hunter2\n/* hunter2 */ id = 1 # hunter2",
            r#"variables { name = "hunter2" }"#,
            r#"varaibles = { name = ["hunter2"] }"#,
            r#"terraform_provider "x" { a { address = "hunter2" } }"#,
            r#"{"terraform_provider": [{"x": {"path": "hunter2"}}]}"#,
            r#"headers { "Authorization: hunter2" = "" }"#,
            r#"auth = "me:hunter2""#,
            r#"endpoint = "https//me:hunter2@collector""#,
            r#"address = "me:hunter2://a@consul""#,
            r#"address = "https://consul/?token=a@hunter2""#,
            r#"endpoint "https://me:hunter2@collector""#,
            r#"address = "https://me:hunter2@consul/?token=hunter2""#,
            "key = <<EOF\n-----BEGIN PRIVATE KEY-----\nhunter2\nEOF",
            r#"encrypt_file = "hunter2AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBka=""#,
        ] {
            let redacted = configuration(text);
            assert!(!redacted.contains("hunter2"), "{redacted}");
        }
        assert_eq!(configuration("token = \"ü\" id = \"a\u{1b}\""), "token = \"**\" id = \"a?\"");
    }

    #[test]
    fn a_file_of_variables_shows_only_names() {
        let text = "pin = 1234\nkey = <<-EOT\n a=b\n EOT\nzone = dmz\nYWJj==\n# old = 1";
        assert_eq!(variables(text), "pin = ****\nkey = ******\n****\n****\nzone = ***\n******\n*********");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn redaction_preserves_length_and_line_offsets(
            text in r#"(token|id|set|é|file\("|"\)|<<|E|a://|/\*|\*/|//|[ \n\r"\\=:,{}\[\]#@?\u{9b}]){0,24}"#,
        ) {
            let line_ends = |text: &str| text.match_indices('\n').map(|(offset, _)| offset).collect::<Vec<_>>();
            for redacted in [configuration(&text), variables(&text)] {
                prop_assert_eq!((redacted.len(), line_ends(&redacted)), (text.len(), line_ends(&text)));
            }
        }
    }
}
