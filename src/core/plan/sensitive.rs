//! Hides the values that Terraform marks as sensitive.

use serde_json::Value;

/// Replaces a sensitive value.
pub(super) const HIDDEN: &str = "(sensitive value)";

/// Hides the marked parts of a value. The marks have the structure of the value, and `true` hides all below it.
/// Terraform before 0.15.2 writes no marks, so without them everything is hidden.
pub(super) fn hide(value: &mut Value, marks: Option<&Value>) {
    match (value, marks) {
        (Value::Null, _) => {}
        (value, None | Some(Value::Bool(true))) => *value = HIDDEN.into(),
        (Value::Object(fields), Some(marks)) => {
            for (name, field) in fields {
                hide(field, Some(&marks[name]));
            }
        }
        (Value::Array(items), Some(marks)) => {
            for (index, item) in items.iter_mut().enumerate() {
                hide(item, Some(&marks[index]));
            }
        }
        _ => {}
    }
}
