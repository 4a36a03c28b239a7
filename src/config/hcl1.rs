//! Parses HCL 1 text to a tree.
//!
//! CTS reads HCL 1, a smaller language than the HCL 2 of Terraform. It has no expressions, and a block, an attribute
//! with an object and a labeled block mean the same. So `task_env { "K" = "v" }`, `gossip = { timing { .. } }`, `tls {
//! verify = false, cert = "x" }` and `"port" = 8558` are valid HCL 1 but not HCL 2, and `"${x}"` is plain text. Parsers
//! for HCL 2 reject these or read them differently. So this is our own parser, for this grammar:
//!
//! ```text
//! body   = { item [","] }
//! item   = key ( "=" value | { key } object )
//! key    = identifier | string
//! value  = number | true | false | string | heredoc | object | ( "file" | "env" ) "(" string ")" | "[" { value | "," } "]"
//! object = "{" body "}"
//! ```
//!
//! Two values of a list need a comma between them, unless the first is a list.
//!
//! The tree omits comments and layout. `raw/` defines the known keys and their meaning.

mod lexer;

use std::ops::Range;
use std::sync::Arc;

use lexer::{Lexer, ParseMode, Token};

use super::diagnostic::Diagnostic;
use super::span::{SourceFile, Span};
use super::tree::{Entry, Kind, Object, Value};

/// The maximum nesting depth, counting each label as a level. Prevents stack overflows on malicious input. A real
/// configuration has about six levels.
const DEPTH_MAX: usize = 64;

/// Parses a whole file. Stops at the first syntax error, because later errors would be misleading.
///
/// Input that CTS accepts has the same meaning as in CTS. Only other input is parsed with [`ParseMode::Lenient`].
pub(super) fn parse(file: &Arc<SourceFile>) -> Result<Object, Diagnostic> {
    // CTS accepts JSON regardless of the file name.
    if file.text.trim_start().starts_with('{') {
        return super::json::parse(file);
    }
    let parse_with = |mode| {
        let mut parser = Parser { lexer: Lexer::new(file, mode), token: (Token::End, 0..0) };
        let object = parser.advance().and_then(|()| parser.body(&Token::End, 0));
        object.map_err(|error| (parser.token.1.end, error))
    };
    parse_with(ParseMode::CtsCompatible).or_else(|(strict_offset, strict_error)| {
        parse_with(ParseMode::Lenient).map_err(|(lenient_offset, lenient_error)| {
            if lenient_offset >= strict_offset { lenient_error } else { strict_error }
        })
    })
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The current token.
    token: (Token, Range<usize>),
}

impl Parser<'_> {
    fn advance(&mut self) -> Result<(), Diagnostic> {
        self.token = self.lexer.next()?;
        Ok(())
    }

    fn span(&self, range: Range<usize>) -> Span {
        Span::new(self.lexer.file, range)
    }

    fn error_at(&self, range: Range<usize>, message: impl Into<String>, label: &str) -> Diagnostic {
        self.lexer.error_at(range, message, label)
    }

    fn body(&mut self, terminator: &Token, depth: usize) -> Result<Object, Diagnostic> {
        let mut object = Object::default();
        while self.token.0 != *terminator {
            object.entries.push(self.item(depth)?);
            if self.token.0 == Token::Punct(',') {
                self.advance()?;
            }
        }
        Ok(object)
    }

    fn item(&mut self, depth: usize) -> Result<Entry, Diagnostic> {
        let mut keys = vec![self.key()?];
        loop {
            match &self.token.0 {
                Token::Punct('{') => break,
                Token::Punct('=') if keys.len() == 1 => {
                    self.advance()?;
                    break;
                }
                Token::Identifier(_) | Token::Text(_) if depth + keys.len() > DEPTH_MAX => {
                    return Err(self.nesting_error(self.token.1.clone()));
                }
                Token::Identifier(_) | Token::Text(_) => keys.push(self.key()?),
                Token::Number(_) | Token::Punct(_) | Token::End => return Err(self.missing_value_error(&keys)),
            }
        }
        // Diagnostics about a block point to its head, which is one line.
        let start = keys.first().map_or(0, |(_, range)| range.start);
        let end = keys.last().map_or(0, |(_, range)| range.end);
        let mut value = self.value(depth + keys.len() - 1, &(start..end))?;
        while keys.len() > 1 {
            if let Some((key, range)) = keys.pop() {
                let entry = Entry { key, key_span: self.span(range), is_label: true, value };
                value = Value { span: self.span(start..end), kind: Kind::Object(Object { entries: vec![entry] }) };
            }
        }
        let (key, range) = keys.pop().unwrap_or_default();
        Ok(Entry { key, key_span: self.span(range), is_label: false, value })
    }

    fn nesting_error(&self, range: Range<usize>) -> Diagnostic {
        self.error_at(
            range,
            format!("nested more than {DEPTH_MAX} levels deep"),
            "too deep; each label counts as a level",
        )
    }

    /// Returns the error for keys that are followed by neither `=` nor a block. Only the first key is quoted, because
    /// the others may be values with a missing `=`. A line break after them is the likely location of the mistake.
    fn missing_value_error(&self, keys: &[(String, Range<usize>)]) -> Diagnostic {
        let file = self.lexer.file;
        let first_key = keys.first().map_or(0..0, |(_, range)| range.clone());
        let name = file.redacted.get(first_key.clone()).unwrap_or_default().trim_matches('"');
        let is_on_same_line = |(_, range): &&(String, Range<usize>)| {
            !file.text[first_key.end.min(range.start)..range.start].contains('\n')
        };
        let (label_count, end) =
            keys.iter().skip(1).take_while(is_on_same_line).fold((0, first_key.end), |(n, _), it| (n + 1, it.1.end));
        let found =
            if label_count + 1 < keys.len() { "the end of the line".to_owned() } else { self.token.0.describe() };
        let message = if label_count == 0 {
            format!("expected `=` or `{{` after `{name}`, found {found}")
        } else {
            format!("expected `=` after `{name}`, or `{{` after its labels, found {found}")
        };
        self.error_at(first_key.start..end, message, "this key has no value")
            .help(format!("write `{name} = ..` for a value, `{name} {{ .. }}` for a block"))
    }

    fn key(&mut self) -> Result<(String, Range<usize>), Diagnostic> {
        let (token, range) = self.token.clone();
        match token {
            Token::Identifier(name) | Token::Text(name) => {
                self.advance()?;
                Ok((name, range))
            }
            Token::End => Err(self
                .error_at(range, "expected `}`, found the end of the file", "a block is still open here")
                .help("close the block with `}`")),
            Token::Punct('}') => Err(self.error_at(range, "unmatched `}`", "no block is open here")),
            Token::Number(_) | Token::Punct(_) => {
                let message = format!("expected a key, found {}", token.describe());
                Err(self.error_at(range, message, "a key is a name, or a string in quotes"))
            }
        }
    }

    fn value(&mut self, depth: usize, head: &Range<usize>) -> Result<Value, Diagnostic> {
        let (token, range) = self.token.clone();
        if depth >= DEPTH_MAX {
            return Err(self.nesting_error(range));
        }
        let mut span = range.clone();
        let kind = match token {
            Token::Text(text) => Kind::Text(text),
            Token::Number(text) => Kind::Number(text),
            Token::Identifier(identifier) if identifier == "true" || identifier == "false" => {
                Kind::Bool(identifier == "true")
            }
            Token::Identifier(_) => {
                // Use the redacted text, because this word may be an unquoted secret.
                let identifier = self.lexer.file.redacted.get(range.clone()).unwrap_or_default();
                return Err(self.error_at(range, format!("`{identifier}` is not a value"), "not a value").help(
                    format!("strings must be quoted: \"{identifier}\"; variables and functions are not supported"),
                ));
            }
            Token::Punct('{') => {
                self.advance()?;
                span = head.clone();
                Kind::Object(self.body(&Token::Punct('}'), depth + 1)?)
            }
            Token::Punct('[') => {
                self.advance()?;
                let items = self.list(depth + 1)?;
                span = range.start..self.token.1.end;
                Kind::List(items)
            }
            Token::Punct(_) | Token::End => {
                let message = format!("expected a value, found {}", token.describe());
                return Err(self.error_at(range, message, "expected a value here"));
            }
        };
        self.advance()?;
        Ok(Value { span: self.span(span), kind })
    }

    /// Parses the items of a list, and leaves the closing bracket as the current token.
    fn list(&mut self, depth: usize) -> Result<Vec<Value>, Diagnostic> {
        let mut items = Vec::new();
        while self.token.0 != Token::Punct(']') {
            if self.token.0 == Token::Punct(',') {
                self.advance()?;
                continue;
            }
            let (head, is_list) = (self.token.1.clone(), self.token.0 == Token::Punct('['));
            items.push(self.value(depth, &head)?);
            if !is_list && !matches!(self.token.0, Token::Punct(',' | ']')) {
                let message = format!("expected `,` or `]` in a list, found {}", self.token.0.describe());
                return Err(self.error_at(self.token.1.clone(), message, "a comma is missing before this"));
            }
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::super::span::Format;
    use super::*;

    fn json(text: &str) -> String {
        let file = SourceFile::new("test.hcl", text, Format::Hcl);
        let object = parse(&file).unwrap_or_else(|d| panic!("{}", d.render(false, 100)));
        Value { span: Span::new(&file, 0..0), kind: Kind::Object(object) }.to_json().to_string()
    }

    fn message(text: &str) -> String {
        parse(&SourceFile::new("test.hcl", text, Format::Hcl)).expect_err("refused").to_string()
    }

    #[test]
    fn blocks_and_attributes_with_objects_are_the_same() {
        let expected = r#"{"gossip":{"timing":{"a":1}}}"#;
        for text in
            ["gossip { timing { a = 1 } }", "gossip = { timing { a = 1 } }", "gossip = {\n timing = { a = 1 }\n}"]
        {
            assert_eq!(json(text), expected);
        }
        assert_eq!(json("c \"services\" { x = [1, \"b\",] }"), r#"{"c":{"services":{"x":[1,"b"]}}}"#);
        assert_eq!(json("c {}\nc {}"), r#"{"c":[{},{}]}"#);
    }

    #[test]
    fn hcl1_syntax_quirks_are_parsed() {
        assert_eq!(json("e { \"K E\" = \"v\" }"), r#"{"e":{"K E":"v"}}"#);
        assert_eq!(json("e {a = 1, b = true,\n c = 0x10 d = 010}"), r#"{"e":{"a":1,"b":true,"c":16,"d":8}}"#);
        assert_eq!(json("a = -1.5e3 # c\n// c\n/* c */"), r#"{"a":-1500.0}"#);
        assert_eq!(json(r#"a = "${x("y")} \"\u00fc\x41\101""#), r#"{"a":"${x(\"y\")} \"üAA"}"#);
        assert_eq!(json(r#"a = "{{ env \"X\" }} ${""#), r#"{"a":"{{ env \"X\" }} ${"}"#);
        assert_eq!(json("a = <<EOF\n x\ny\nEOF\nb = 1"), r#"{"a":" x\ny\n","b":1}"#);
        assert_eq!(json("a = <<-EOF\n    x\n      y\n    EOF\n"), r#"{"a":"x\n  y\n"}"#);
        assert_eq!(
            json(r#"a = file("/x y") b = [env( "A\"B" )]"#),
            r#"{"a":"{{ file \"/x y\" }}","b":["{{ env \"A\\\"B\" }}"]}"#
        );
        assert_eq!(json("a = []\nb {}"), r#"{"a":[],"b":{}}"#);
    }

    #[test]
    fn a_text_is_read_as_by_the_scanner_of_hcl_1() {
        for (text, expected) in [
            (
                "a = [.5, 1., 01.5, 1.e2, -0X1f, -9223372036854775808]",
                r#"{"a":[0.5,1.0,1.5,100.0,-31,-9223372036854775808]}"#,
            ),
            ("a = [,1,,2] b = [[1] [2]]", r#"{"a":[1,2],"b":[[1],[2]]}"#),
            ("a\n\"b\"\n{\n}", r#"{"a":{"b":{}}}"#),
            ("/*/ a = 1 */", "{}"),
            (r#"a = "\xc3\xbc\303\274\ud800""#, "{\"a\":\"üü\u{fffd}\"}"),
            ("a = \"${f(\"x\",\r\n y)}\"", r#"{"a":"${f(\"x\",\n y)}"}"#),
            ("a = <<E\r\nx\r\nE\r\n", r#"{"a":"x\n"}"#),
            ("a = <<E\n x\n  E\nb = <<E\nE\n", r#"{"a":" x\n  ","b":""}"#),
            ("a = <<-E\n  x\n\n  y\n  E\n", r#"{"a":"  x\n\n  y\n"}"#),
            (" {\"a\": 1}", r#"{"a":1}"#),
        ] {
            assert_eq!(json(text), expected, "{text}");
        }
    }

    #[test]
    fn a_text_that_cts_refuses_is_read_leniently() {
        assert_eq!(json("a {\n b = \"x${y\"\n}"), r#"{"a":{"b":"x${y"}}"#);
        assert_eq!(json("a = <<E\n  E\nE"), r#"{"a":"  E\n"}"#);
        assert_eq!(json(r#"a = "\xfc""#), r#"{"a":"ü"}"#);
        assert!(message("a = <<E\n E\nb = c").starts_with("test.hcl:3:5: "), "the reading that came further");
    }

    #[test]
    fn errors_have_a_location_and_a_reason() {
        for (text, expected) in [
            ("a", "test.hcl:1:1: error: expected `=` or `{` after `a`, found the end of the file"),
            ("a\nb = 1", "test.hcl:1:1: error: expected `=` or `{` after `a`, found the end of the line"),
            ("a \"b\" = 1", "test.hcl:1:1: error: expected `=` after `a`, or `{` after its labels, found `=`"),
            ("a = b", "test.hcl:1:5: error: `b` is not a value"),
            ("a = 5s", "test.hcl:1:5: error: `5s` is not a number"),
            ("a = [1 2]", "test.hcl:1:8: error: expected `,` or `]` in a list, found a number"),
            ("a = \"x\nb = 1", "test.hcl:1:5: error: unterminated string"),
            ("a {\n b = 1\n", "test.hcl:3:1: error: expected `}`, found the end of the file"),
            ("a = 1\n}", "test.hcl:2:1: error: unmatched `}`"),
            ("a = 1 + 2", "test.hcl:1:7: error: unexpected character '+'"),
            ("/* x", "test.hcl:1:1: error: unterminated comment"),
            ("a = <<X\n", "test.hcl:1:5: error: unterminated heredoc: the closing `X` line is missing"),
            ("a = \"\\q\"", "test.hcl:1:6: error: invalid escape sequence"),
            ("a = file(b)", "test.hcl:1:5: error: `file` takes one quoted string"),
            ("a = env(\"X\"", "test.hcl:1:5: error: `env` takes one quoted string"),
            ("a = ", "test.hcl:1:5: error: expected a value, found the end of the file"),
            ("= 1", "test.hcl:1:1: error: expected a key, found `=`"),
        ] {
            assert_eq!(message(text), expected);
        }
    }

    #[test]
    fn deep_nesting_is_refused_rather_than_overflowing() {
        assert!(message(&format!("a = {}", "[".repeat(100_000))).contains("nested more than 64 levels deep"));
        assert!(message(&"a {".repeat(100_000)).contains("nested more than 64 levels deep"));
        assert!(message(&("a ".repeat(100_000) + "{}")).contains("nested more than 64 levels deep"));
        assert!(message(&"a b c d e f g h {".repeat(9)).contains("nested more than 64 levels deep"));
    }
}
