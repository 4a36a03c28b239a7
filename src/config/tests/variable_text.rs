//! Properties of how the strings in `variables` are read, for generated text and every declared type.

use proptest::prelude::*;
use quorate_core::definition::TaskSpec;
use quorate_core::registry::plain_variables;
use quorate_terraform::literal;
use serde_json::json;

use super::{Overrides, over, task};

/// A task whose variable `v` was read from a file.
struct Reading {
    spec: TaskSpec,
}

impl Reading {
    /// Returns `None` if the text is an error.
    fn of(text: &str, declared_type: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("main.tf"), format!("variable \"v\" {{ type = {declared_type} }}")).unwrap();
        let value = json!(text).to_string().replace('$', "\\u0024");
        let config = task(&format!("module = {} variables {{ v = {value} }}", json!(dir.path())));
        let mut settings = over(&config, &Overrides::default()).ok()?;
        Some(Self { spec: settings.tasks.remove(0) })
    }

    fn expression(&self) -> String {
        plain_variables(&self.spec)["v"].clone()
    }

    fn string(&self) -> Option<String> {
        Some(literal::from_text(&self.expression()).ok()?.value()?.as_str()?.to_owned())
    }
}

const TYPES: &str = "string|number|bool|any";
const DOTTED_NAMES: &str = r"(-?[0-9]{1,12}(\.[0-9]|\.?e[0-9])?([-/][0-9]{1,3}){0,3}|true|false|null)(\.(e|ee|[a-zA-Z_é]{2}[a-z0-9-]{0,4})){1,3}(#[a-z]{2})?";

fn ambiguous_constants() -> impl Strategy<Value = String> {
    prop_oneof![
        r#"([0-9]{1,4}|true|null) ?(#|//)([a-zé!"\\%\t\x01 ]|%\{|1\.a){0,6}[a-z"\\]"#,
        r"/\*(1\.a|b)\*/[0-9]|#[a-z]\n[0-9]",
        r"[0-9]{1,4} ?([-+*/%<>]|==|&&) ?[0-9]{1,4}|[0-9]\.?e-?[0-9]",
        r#"!true|\("[a-z]"\)|\(\[\{ a = 1 \}\]\.0\.a\)|false \? "1\.a" : "b"|[0-9]\.\*"#,
    ]
}

proptest! {
    #[test]
    fn a_name_that_starts_with_a_number_is_a_string(text in DOTTED_NAMES, declared_type in TYPES) {
        let reading = Reading::of(&text, &declared_type).unwrap();
        prop_assert_eq!(reading.string(), Some(text));
    }

    #[test]
    fn the_declared_type_decides_about_any_other_constant(text in ambiguous_constants(), declared_type in TYPES) {
        let reading = Reading::of(&text, &declared_type).unwrap();
        let value = if declared_type == "number" { Some(reading.expression()) } else { reading.string() };
        prop_assert_eq!(value, Some(text));
    }

    #[test]
    fn explicit_syntax_is_passed_on_or_is_an_error(
        text in r#"-?[1-9][0-9]{0,4}(\.[1-9])?|true|false|null|("|\[|\{|<<|1#\$\{)(1|1\.a|a)?["\]}]?( # b)?"#,
        declared_type in TYPES,
    ) {
        let reading = Reading::of(&text, &declared_type).map(|it| it.expression());
        prop_assert_eq!(reading, literal::from_text(&text).is_ok().then_some(text));
    }

}
