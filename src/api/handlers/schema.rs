//! Checks requests against their schemas.
//!
//! The errors have the texts of CTS: clients look for `doesn't match schema`, the name of the field and the reason.

use std::sync::OnceLock;

use jsonschema::error::{TypeKind, ValidationErrorKind};
use jsonschema::{ValidationError, Validator};
use serde_json::{Value, json};

/// The OpenAPI document.
pub(crate) const DOCUMENT: &str = include_str!("../openapi.json");
/// The schemas that no type of the API describes: the task of CTS, and a few more. The document includes them.
pub(crate) const WRITTEN: &str = include_str!("../bodies/schemas.json");

/// A body that is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Body {
    /// `POST /v1/tasks`.
    TaskRequest,
}

/// Parses a body and checks it. `Err`: all violations with their places.
pub(crate) fn check(body: &[u8], as_: Body) -> Result<Value, String> {
    let value: Value = serde_json::from_slice(body)
        .map_err(|error| format!("request body has an error: failed to decode request body: {error}"))?;
    let Body::TaskRequest = as_;
    let Some(validator) = task_request() else { return Ok(value) };
    let mut errors: Vec<String> = validator.iter_errors(&value).map(|error| text(&error)).collect();
    if errors.is_empty() {
        return Ok(value);
    }
    errors.sort();
    errors.dedup();
    Err(format!("request body has an error: doesn't match schema: {}", errors.join("; ")))
}

fn task_request() -> Option<&'static Validator> {
    static VALIDATOR: OnceLock<Option<Validator>> = OnceLock::new();
    VALIDATOR.get_or_init(|| compile(&serde_json::from_str(WRITTEN).ok()?, "TaskRequest").ok()).as_ref()
}

/// A validator for one of these schemas, which can refer to the others.
fn compile(schemas: &Value, schema: &str) -> Result<Validator, String> {
    let root = json!({
        "$ref": format!("#/components/schemas/{schema}"),
        "components": {"schemas": schemas},
    });
    jsonschema::draft202012::new(&root).map_err(|error| error.to_string())
}

/// One violation in the words of CTS.
fn text(error: &ValidationError<'_>) -> String {
    let place = error.instance_path().to_string();
    let at = |place: &str, reason: &str| format!("Error at \"{place}\": {reason}");
    match error.kind() {
        ValidationErrorKind::Type { kind } => {
            let wanted = match kind {
                TypeKind::Single(one) => one.to_string(),
                TypeKind::Multiple(several) => several.iter().map(|t| t.to_string()).collect::<Vec<_>>().join(" or "),
            };
            let article = if wanted.starts_with(['a', 'i', 'o']) { "an" } else { "a" };
            at(&place, &format!("value must be {article} {wanted}"))
        }
        ValidationErrorKind::Required { property } => {
            let name = property.as_str().unwrap_or_default();
            at(&format!("{place}/{name}"), &format!("property \"{name}\" is missing"))
        }
        ValidationErrorKind::AdditionalProperties { unexpected } => {
            let names: Vec<String> =
                unexpected.iter().map(|name| format!("property \"{name}\" is unsupported")).collect();
            at(&place, &names.join(", "))
        }
        ValidationErrorKind::MinLength { limit } => at(&place, &format!("minimum string length is {limit}")),
        _ => at(&place, &error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(body: &str) -> String {
        check(body.as_bytes(), Body::TaskRequest).unwrap_err()
    }

    #[test]
    fn every_schema_compiles_and_every_reference_leads_somewhere() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        for name in document["components"]["schemas"].as_object().unwrap().keys() {
            compile(&document["components"]["schemas"], name).unwrap();
        }
        let mut references = Vec::new();
        let mut left = vec![&document];
        while let Some(value) = left.pop() {
            match value {
                Value::Object(fields) => {
                    references.extend(fields.get("$ref").and_then(Value::as_str));
                    left.extend(fields.values());
                }
                Value::Array(items) => left.extend(items),
                _ => {}
            }
        }
        assert!(references.len() > 100);
        for reference in references {
            let place = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(place).is_some(), "{reference}");
        }
    }

    #[test]
    fn a_good_task_passes() {
        let body = r#"{"task": {"name": "x", "module": "./m", "condition": {"services": {"names": ["web"]}}}}"#;
        check(body.as_bytes(), Body::TaskRequest).unwrap();
    }

    #[test]
    fn violations_name_the_place_and_the_reason() {
        let text = refused(r#"{"task": {"name": 1, "module": "./m", "condition": {}}}"#);
        assert_eq!(
            text,
            "request body has an error: doesn't match schema: Error at \"/task/name\": value must be a string"
        );
        let text = refused(r#"{"task": {"name": "x", "module": "./m"}}"#);
        assert!(text.ends_with("Error at \"/task/condition\": property \"condition\" is missing"), "{text}");
        let text = refused(r#"{"task": {"name": "x", "condition": {"schedule": {"cron": "x", "zone": 1}}}}"#);
        assert!(text.ends_with("Error at \"/task/condition/schedule\": property \"zone\" is unsupported"), "{text}");
        let text = refused(r#"{"task": {"name": "x", "enabled": "yes", "condition": {}}}"#);
        assert!(text.contains("value must be a boolean"), "{text}");
        assert!(refused("[]").contains("value must be an object"));
        assert!(refused("{").contains("failed to decode request body"));
    }
}
