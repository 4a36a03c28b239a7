//! Redacts the values that Terraform marks as sensitive.

use serde_json::Value;

/// The placeholder for a sensitive value.
pub(super) const REDACTED: &str = "(sensitive value)";

/// Redacts the sensitive parts of a value. `markers` mirrors the value's structure, and `true` redacts a whole subtree.
/// Terraform before 0.15.2 writes no markers, in which case everything is redacted.
pub(super) fn redact(value: &mut Value, markers: Option<&Value>) {
    match (value, markers) {
        (Value::Null, _) => {}
        (value, None | Some(Value::Bool(true))) => *value = REDACTED.into(),
        (Value::Object(fields), Some(markers)) => {
            for (name, field) in fields {
                redact(field, Some(&markers[name]));
            }
        }
        (Value::Array(items), Some(markers)) => {
            for (index, item) in items.iter_mut().enumerate() {
                redact(item, Some(&markers[index]));
            }
        }
        _ => {}
    }
}
