//! Parses JSON text to a tree with positions.
//!
//! `serde_json` checks the syntax and reports errors, but does not say where each value is. So this parser reads
//! accepted text a second time to find the positions.

use std::ops::Range;
use std::sync::Arc;

use super::diagnostic::Diagnostic;
use super::span::{SourceFile, Span};
use super::tree::{Entry, Kind, Object, Value};

/// Parses a whole file, which must hold one object.
pub(super) fn parse(file: &Arc<SourceFile>) -> Result<Object, Diagnostic> {
    // serde_json parses the whole value, so it also checks escapes and limits the nesting.
    if let Err(error) = serde_json::from_str::<serde_json::Value>(text(file)) {
        return Err(syntax_error(file, &error));
    }
    let mut parser = SpanParser { file, offset: file.text.len() - text(file).len() };
    match parser.value(None).map(|value| value.kind) {
        Some(Kind::Object(object)) => Ok(object),
        _ => Err(Diagnostic::error("a JSON configuration must be one object")
            .at(&Span::new(file, 0..1), "expected `{` here")),
    }
}

fn text(file: &SourceFile) -> &str {
    file.text.trim_start_matches('\u{feff}')
}

fn syntax_error(file: &Arc<SourceFile>, error: &serde_json::Error) -> Diagnostic {
    let bom_len = file.text.len() - text(file).len();
    let line_start: usize = text(file).split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let mut start = (bom_len + line_start + error.column().saturating_sub(1)).min(file.text.len());
    while !file.text.is_char_boundary(start) {
        start -= 1;
    }
    let end = file.text.get(start..).and_then(|rest| rest.chars().next()).map_or(start, |c| start + c.len_utf8());
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
    Diagnostic::error(format!("not valid JSON: {message}")).at(&Span::new(file, start..end), "detected here")
}

struct SpanParser<'a> {
    file: &'a Arc<SourceFile>,
    offset: usize,
}

impl SpanParser<'_> {
    /// Skips whitespace, commas and colons, which `serde_json` has already validated.
    fn peek(&mut self) -> Option<char> {
        let rest = self.file.text.get(self.offset..)?;
        let skip = rest.find(|c: char| !(c.is_ascii_whitespace() || matches!(c, ',' | ':')))?;
        self.offset += skip;
        rest.get(skip..)?.chars().next()
    }

    fn value(&mut self, head: Option<Range<usize>>) -> Option<Value> {
        let first = self.peek()?;
        let start = self.offset;
        let kind = match first {
            '{' => {
                self.offset += 1;
                let mut object = Object::default();
                while self.peek()? != '}' {
                    let key_start = self.offset;
                    let key = self.string()?;
                    let range = key_start..self.offset;
                    let value = self.value(Some(range.clone()))?;
                    object.entries.push(Entry { key, key_span: Span::new(self.file, range), is_label: false, value });
                }
                self.offset += 1;
                let head = head.unwrap_or(start..start + 1);
                return Some(Value { span: Span::new(self.file, head), kind: Kind::Object(object) });
            }
            '[' => {
                self.offset += 1;
                let mut items = Vec::new();
                while self.peek()? != ']' {
                    items.push(self.value(None)?);
                }
                self.offset += 1;
                Kind::List(items)
            }
            '"' => Kind::Text(self.string()?),
            _ => {
                let rest = self.file.text.get(start..)?;
                let is_literal_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.');
                let literal = rest.get(..rest.find(|c| !is_literal_char(c)).unwrap_or(rest.len()))?;
                self.offset += literal.len();
                match literal {
                    "null" => Kind::Null,
                    "true" | "false" => Kind::Bool(literal == "true"),
                    number => Kind::Number(number.to_owned()),
                }
            }
        };
        Some(Value { span: Span::new(self.file, start..self.offset), kind })
    }

    fn string(&mut self) -> Option<String> {
        let rest = self.file.text.get(self.offset..)?;
        let mut escaped = false;
        let end = rest.char_indices().skip(1).find(|&(_, c)| {
            let is_closing_quote = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            is_closing_quote
        })?;
        let quoted = rest.get(..=end.0)?;
        self.offset += quoted.len();
        serde_json::from_str(quoted).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::super::span::Format;
    use super::*;

    fn tree(text: &str) -> Result<Object, Diagnostic> {
        parse(&SourceFile::new("test.json", text, Format::Json))
    }

    #[test]
    fn values_keep_their_locations() {
        let object = tree("{\"a\": {\"b\": [1, \"x\\\"\", null]},\n \"c\": -1.5e3}").expect("good");
        let json = Value { span: object.entries[0].key_span.clone(), kind: Kind::Object(object.clone()) }.to_json();
        assert_eq!(json.to_string(), r#"{"a":{"b":[1,"x\"",null]},"c":-1500.0}"#);
        assert_eq!(object.entries[1].value.span.line_column(), (2, 7));
    }

    #[test]
    fn syntax_errors_report_line_and_column() {
        for (text, expected) in [
            ("{\"a\": }", "test.json:1:7: error: not valid JSON: expected value"),
            ("{\n\"a\" 1}", "test.json:2:5: error: not valid JSON: expected `:`"),
            ("[1]", "test.json:1:1: error: a JSON configuration must be one object"),
            ("{\"a\": \"\\ud800\"}", "test.json:1:14: error: not valid JSON: unexpected end of hex escape"),
        ] {
            assert_eq!(tree(text).expect_err("refused").to_string(), expected);
        }
        assert!(tree(&"[".repeat(100_000)).is_err());
    }
}
