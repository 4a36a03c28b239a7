use proptest::prelude::*;
use serde_json::json;

use super::*;

#[test]
fn literals_of_every_kind_are_read() {
    value("\"a\"", &json!("a"));
    value(" 7 # seven", &json!(7));
    value("[-1.5, 1.50, 1e3, 007, 0.1, 0.0]", &json!([-1.5, 1.5, 1000, 7, 0.1, 0]));
    value("[true, null]", &json!([true, null]));
    value("[1, \"b\", { c = [] }]", &json!([1, "b", {"c": []}]));
    value("{ \"a\" : 1, b = \"$${x}\" }", &json!({"a": 1, "b": "${x}"}));
    value("{ x = 1, x = 2, true = 3, 4 = 5 }", &json!({"x": 2, "true": 3, "4": 5}));
    value(r#""\/\b\u00fc""#, &json!("/\u{8}ü"));
}

#[test]
fn heredocs_are_read_as_by_terraform() {
    value("<<EOF\nline\nEOF", &json!("line\n"));
    value("[<<EOT\nEOT\n, <<EOT\nx\nEOT\n]", &json!(["", "x\n"]));
    value("<<-EOT\n    x\n  \n     y\n  EOT\n", &json!("x\n  \n y\n"));
    value("<<END\nEND of list\n  END ", &json!("END of list\n"));
    value("<<E\r\na\\n\r\nE\r\n", &json!("a\\n\r\n"));
}

#[test]
fn nonstandard_literal_syntax_is_still_accepted() {
    value("[<<E\nx\nE,\n{ for = \"a\nb\" }]", &json!(["x\n", {"for": "a\nb"}]));
    refuse("[<<E\nx\nE,\n1 + 1]", "a heredoc that is never closed");
}

#[test]
fn expressions_that_cannot_be_rendered_exactly_are_passed_through() {
    for text in [
        "60 * 60",
        "[for i in [1, 2] : \"p${i}\"]",
        "{ for k, v in { a = 1 } : k => v... if v > 0 }",
        "\"%{ for x in [1] ~} ${x}%{ endfor }\"",
        "0.12345678901234567890123",
        "[18446744073709551617]",
        "1e999",
        "-0",
        "{ 1e-9 = 1 }",
    ] {
        let constant = from_text(&format!("/* before */ {text} # behind\n")).expect(text);
        assert_eq!(constant.to_expr(), Expr::Verbatim(text.to_owned()));
    }
}

#[test]
fn a_non_constant_expression_is_refused() {
    refuse("bare", "a reference");
    refuse("var.x", "a reference");
    refuse("file(\"/etc/passwd\")", "a function call");
    refuse("\"${x}\"", "a reference");
    refuse("[[for x in [] : x], x]", "a reference");
    refuse("[for x in x : 1]", "a reference");
    refuse("{ (k) = 1 }", "a reference");
    refuse("\"%{ if true }a\"", "endif");
    refuse("\"open", "needs quotes");
    refuse("", "needs quotes");
    refuse("1\nx = 2", "expected the end of the value at line 2, column 1");
    refuse("<<E\nE\nservices = {}\nE", "expected the end of the value");
    refuse(&("[".repeat(40) + &"]".repeat(40)), "nested more than 32 levels");
}

#[test]
fn only_strings_and_numbers_are_collected_as_scalars() {
    let leaves = |text: &str| from_text(text).unwrap().into_scalars();
    assert_eq!(leaves("{ \"key\" = [\"a\", 1.50, true] }"), ["a", "1.5"]);
    assert_eq!(leaves("\"ab${\"cd\"}ef\""), ["ab", "cd", "ef"]);
}

#[test]
fn deep_nesting_is_an_error_and_no_stack_overflow() {
    for open in ["[", "(", "{a=", "\"${", "1?1:", "-", "f(", "<<E\n%{if true}\n"] {
        assert!(from_text(&open.repeat(60_000)).is_err(), "{open}");
    }
}

#[test]
fn a_large_map_is_read_whole() {
    let entries: Vec<String> = (0..40_000).map(|i| format!("\"h{i}\" = {i}")).collect();
    let constant = from_text(&format!("{{{}}}", entries.join(","))).unwrap();
    assert_eq!(constant.value().and_then(Value::as_object).map(serde_json::Map::len), Some(40_000));
}

proptest! {
    #[test]
    fn parsing_arbitrary_text_never_panics(text in r#"([\[\]{}()"\\$%~.,:=?*/#!é1e-]|<<-?E\n|\nE\n|\r|\n| |for |in |if |\\u00){0,24}"#) {
        drop(from_text(&text));
        drop(reader::parse_file(&format!("a {text}")));
    }
}

fn value(text: &str, expected: &Value) {
    assert_eq!(from_text(text).expect(text).value(), Some(expected), "{text}");
}

fn refuse(text: &str, why: &str) {
    let error = from_text(text).expect_err(text).to_string();
    assert!(error.contains(why), "{text}: {error}");
}
