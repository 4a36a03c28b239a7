//! Parses JSON text to a tree with positions.

use std::sync::Arc;

use jsonc_parser::common::{Range, Ranged as _};
use jsonc_parser::errors::ParseErrorKind;
use jsonc_parser::{CollectOptions, ParseOptions, ast, parse_to_ast};

use super::diagnostic::Diagnostic;
use super::span::{SourceFile, Span};
use super::tree::{Entry, Kind, Object, Value};

/// Standard JSON, without the extensions that the parser accepts by default.
const STRICT: ParseOptions = ParseOptions {
    allow_comments: false,
    allow_loose_object_property_names: false,
    allow_trailing_commas: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
    allow_bare_decimal_point_numbers: false,
    allow_non_finite_numbers: false,
    allow_extended_string_escapes: false,
};

/// Parses a whole file, which must hold one object.
pub(super) fn parse(file: &Arc<SourceFile>) -> Result<Object, Diagnostic> {
    let parsed = parse_to_ast(&file.text, &CollectOptions::default(), &STRICT).map_err(|error| {
        let message = match error.kind() {
            ParseErrorKind::NestingDepthExceeded => "the file is nested more than 512 levels deep".to_owned(),
            kind => format!("not valid JSON: {}", kind.to_string().to_lowercase()),
        };
        Diagnostic::error(message).at(&span(file, error.range()), "detected here")
    })?;
    match parsed.value.map(|root| convert(file, root, None).kind) {
        Some(Kind::Object(object)) => Ok(object),
        _ => Err(Diagnostic::error("a JSON configuration must be one object")
            .at(&Span::new(file, 0..0), "expected `{` here")),
    }
}

/// Converts a parsed value. As with an HCL block, the span of an object is its key, or else its opening brace.
fn convert(file: &Arc<SourceFile>, value: ast::Value<'_>, key: Option<Range>) -> Value {
    let mut range = value.range();
    let kind = match value {
        ast::Value::NullKeyword(_) => Kind::Null,
        ast::Value::BooleanLit(flag) => Kind::Bool(flag.value),
        ast::Value::NumberLit(number) => Kind::Number(number.value.to_owned()),
        ast::Value::StringLit(text) => Kind::Text(text.value.into_owned()),
        ast::Value::Array(list) => {
            Kind::List(list.elements.into_iter().map(|item| convert(file, item, None)).collect())
        }
        ast::Value::Object(object) => {
            range = key.unwrap_or(Range::new(range.start, range.start + 1));
            let entries = object.properties.into_iter().map(|ast::ObjectProp { name, value }| Entry {
                key_span: span(file, name.range()),
                value: convert(file, value, Some(name.range())),
                key: name.into_string(),
                is_label: false,
            });
            Kind::Object(Object { entries: entries.collect() })
        }
    };
    Value { span: span(file, range), kind }
}

fn span(file: &Arc<SourceFile>, range: Range) -> Span {
    Span::new(file, range.start..range.end)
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
            ("{\"a\": }", "test.json:1:7: error: not valid JSON: unexpected close brace"),
            (
                "{\n\"a\" 1}",
                "test.json:2:5: error: not valid JSON: expected colon after the string or word in object property",
            ),
            ("[1]", "test.json:1:1: error: a JSON configuration must be one object"),
            ("", "test.json:1:1: error: a JSON configuration must be one object"),
            ("{\"é\": 1,}", "test.json:1:8: error: not valid JSON: trailing commas are not allowed"),
        ] {
            assert_eq!(tree(text).expect_err("refused").to_string(), expected);
        }
        assert!(tree(&"[".repeat(100_000)).expect_err("refused").to_string().contains("more than 512 levels"));
    }

    #[test]
    fn extensions_of_json_are_rejected() {
        let scalars = ["01", "0x1", "+1", ".5", "1.", "NaN", "'a'", "a", r#""\x41""#, r#""\ud800""#, "\"a\nb\""];
        for value in scalars.into_iter().chain(["[1,]", "[1 2]", "{a: 1}", "{1: 1}", "/* a */ 1", "1} {"]) {
            assert!(tree(&format!("{{\"a\": {value}}}")).is_err(), "{value}");
        }
    }

    #[test]
    fn the_deepest_accepted_value_fits_the_stack() {
        let object = tree(&format!("{}1{}", "{\"a\":".repeat(512), "}".repeat(512))).expect("good");
        assert!(object.entries[0].value.to_json().is_object());
    }
}
