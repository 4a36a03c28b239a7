//! An independent HCL parser for this crate's tests.

use hcl_edit::expr::{Expression, ObjectKey};
use serde_json::Value;

/// The value of a literal that hcl-edit has parsed.
pub(super) fn literal(expression: &Expression) -> Value {
    let key = |key: &ObjectKey| match key {
        ObjectKey::Ident(name) => name.as_str().to_owned(),
        ObjectKey::Expression(key) => literal(key).as_str().unwrap().to_owned(),
    };
    match expression {
        Expression::String(text) => text.as_str().into(),
        Expression::StringTemplate(parts) => {
            parts.iter().map(|part| part.as_literal().unwrap().as_str()).collect::<String>().into()
        }
        Expression::Array(items) => items.iter().map(literal).collect(),
        Expression::Object(items) => items.iter().map(|(name, value)| (key(name), literal(value.expr()))).collect(),
        plain => serde_json::from_str(&plain.to_string()).unwrap(),
    }
}
