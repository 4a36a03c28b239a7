//! Redacts the values that Terraform marks as sensitive.

use serde_json::Value;

/// The placeholder for a sensitive value.
pub(super) const REDACTED: &str = "(sensitive value)";

/// Redacts the sensitive parts of a value. `markers` mirrors the value's structure, and `true` redacts a whole subtree.
/// Terraform before 0.15.2 writes no markers, in which case everything is redacted.
pub(super) fn redact(value: &mut Value, marks: Option<&Value>) {
    match (value, marks) {
        (Value::Null, _) => {}
        (value, None | Some(Value::Bool(true))) => *value = REDACTED.into(),
        (Value::Object(fields), Some(marks)) => {
            for (name, field) in fields {
                redact(field, Some(&marks[name]));
            }
        }
        (Value::Array(items), Some(marks)) => {
            for (index, item) in items.iter_mut().enumerate() {
                redact(item, Some(&marks[index]));
            }
        }
        _ => {}
    }
}
