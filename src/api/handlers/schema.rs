//! Checks requests against their schemas.
//!
//! The errors have the wording of CTS: clients look for `doesn't match schema`, the name of the field and the reason.
//! Only the keywords that our schemas use are implemented: `jsonschema` would add 27 crates. The tests compare both.

use std::sync::LazyLock;

use quorate_cluster::collections::Sort as _;
use serde_json::Value;

use super::error::{ApiError, ApiResult};

/// The OpenAPI document.
pub(crate) const DOCUMENT: &str = include_str!("../openapi.json");
/// The hand-written schemas that have no Rust type, such as the CTS task. The OpenAPI document includes them.
pub(crate) const HAND_WRITTEN: &str = include_str!("../bodies/schemas.json");

static SCHEMAS: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(HAND_WRITTEN).expect("the schemas are JSON"));

/// Parses a request body.
pub(crate) fn parse(body: &[u8]) -> ApiResult<Value> {
    serde_json::from_slice(body).map_err(|error| {
        ApiError::invalid(format!("request body has an error: failed to decode request body: {error}"))
    })
}

/// Validates a body against the named schema in [`HAND_WRITTEN`]. The error lists every violation and its location.
pub(crate) fn check(body: &Value, schema: &str) -> ApiResult<()> {
    let mut violations = Violations::default();
    violations.validate(body, schema_by_name(schema), "");
    let Violations(mut messages) = violations;
    if messages.is_empty() {
        return Ok(());
    }
    messages.stable_sort();
    Err(ApiError::invalid(format!("request body has an error: doesn't match schema: {}", messages.join("; "))))
}

fn schema_by_name(name: &str) -> &'static Value {
    SCHEMAS.get(name.trim_start_matches("#/components/schemas/")).expect("schema names are hard-coded")
}

#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    /// Records the schema violations of the value at the given JSON pointer.
    fn validate(&mut self, value: &Value, schema: &Value, pointer: &str) {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.validate(value, schema_by_name(reference), pointer);
        }
        let types: Vec<&str> = string_values(&schema["type"]).collect();
        if !types.is_empty() && !types.iter().any(|name| has_type(value, name)) {
            let article = if types[0].starts_with(['a', 'i', 'o']) { "an" } else { "a" };
            return self.add(pointer, &format!("value must be {article} {}", types.join(" or ")));
        }
        if schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value)) {
            self.add(pointer, &format!("value is not one of the allowed values {}", schema["enum"]));
        }
        match value {
            Value::String(text) if schema["minLength"].as_u64() > Some(text.chars().count() as u64) => {
                self.add(pointer, &format!("minimum string length is {}", schema["minLength"]));
            }
            Value::Number(number) if schema["minimum"].as_f64() > number.as_f64() => {
                self.add(pointer, &format!("number must be at least {}", schema["minimum"]));
            }
            Value::Number(number)
                if schema["maximum"].as_f64().is_some_and(|maximum| number.as_f64() > Some(maximum)) =>
            {
                self.add(pointer, &format!("number must be at most {}", schema["maximum"]));
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.validate(item, &schema["items"], &format!("{pointer}/{index}"));
                }
            }
            Value::Object(fields) => self.validate_object(fields, schema, pointer),
            _ => {}
        }
    }

    fn validate_object(&mut self, fields: &serde_json::Map<String, Value>, schema: &Value, pointer: &str) {
        let child_pointer = |name: &str| format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
        for name in string_values(&schema["required"]).filter(|name| !fields.contains_key(*name)) {
            self.add(&child_pointer(name), &format!("property \"{name}\" is missing"));
        }
        let mut unsupported = Vec::new();
        for (name, value) in fields {
            match schema["properties"].get(name).or_else(|| schema.get("additionalProperties")) {
                Some(Value::Bool(false)) => unsupported.push(format!("property \"{name}\" is unsupported")),
                Some(schema) => self.validate(value, schema, &child_pointer(name)),
                None => {}
            }
        }
        if !unsupported.is_empty() {
            self.add(pointer, &unsupported.join(", "));
        }
    }

    fn add(&mut self, pointer: &str, reason: &str) {
        self.0.push(format!("Error at \"{pointer}\": {reason}"));
    }
}

/// Returns the values of a keyword that is a string or a list of strings.
fn string_values(keyword: &Value) -> impl Iterator<Item = &str> {
    keyword.as_array().map_or(std::slice::from_ref(keyword), Vec::as_slice).iter().filter_map(Value::as_str)
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn refused(body: &str) -> String {
        parse(body.as_bytes()).and_then(|body| check(&body, "TaskRequest")).unwrap_err().to_string()
    }

    fn compile(schemas: &Value, name: &str) -> jsonschema::Validator {
        let root = json!({"$ref": format!("#/components/schemas/{name}"), "components": {"schemas": schemas}});
        jsonschema::draft202012::new(&root).unwrap()
    }

    /// Values of each type, at each place of a schema. Fails for a keyword that is not implemented.
    fn samples(schema: &Value) -> Vec<Value> {
        const KEYWORDS: &str = "$ref type enum minLength minimum maximum items properties required additionalProperties description default";
        for keyword in schema.as_object().into_iter().flat_map(|fields| fields.keys()) {
            assert!(KEYWORDS.split(' ').any(|known| known == keyword), "{keyword} is not implemented");
        }
        if let Some(reference) = schema["$ref"].as_str() {
            return samples(schema_by_name(reference));
        }
        let mut messages = json!([null, true, -1, 0, 1, 1.5, 1000, "", "x", [], {}]).as_array().unwrap().clone();
        messages.extend(schema["enum"].as_array().into_iter().flatten().cloned());
        messages.extend(schema.get("items").into_iter().flat_map(samples).map(|item| json!([item])));
        let required = string_values(&schema["required"])
            .map(|name| (name, if name == "condition" { json!({}) } else { json!("x") }));
        let smallest: Value = required.collect();
        let known = schema["properties"].as_object().into_iter().flatten().map(|(name, of)| (name.as_str(), of));
        for (name, of) in known.chain(schema.get("additionalProperties").map(|of| ("other", of))) {
            for sample in samples(of) {
                let mut object = smallest.clone();
                object[name] = sample;
                messages.push(object);
            }
        }
        messages
    }

    #[test]
    fn a_complete_validator_accepts_the_same_bodies() {
        let validator = compile(&SCHEMAS, "TaskRequest");
        let (good, bad): (Vec<_>, Vec<_>) =
            samples(schema_by_name("TaskRequest")).into_iter().partition(|it| validator.is_valid(it));
        assert!(good.len() > 100 && bad.len() > 100, "{} and {}", good.len(), bad.len());
        assert_eq!(good.iter().find(|body| check(body, "TaskRequest").is_err()), None);
        assert_eq!(bad.iter().find(|body| check(body, "TaskRequest").is_ok()), None);
    }

    #[test]
    fn every_schema_compiles_and_every_reference_resolves() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        for name in document["components"]["schemas"].as_object().unwrap().keys() {
            compile(&document["components"]["schemas"], name);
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
            let pointer = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
    }

    #[test]
    fn schema_violations_report_the_path_and_the_reason() {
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
