//! Distinguishes secrets that Vault generates per request from stored ones, when the response has no lease.

use serde_json::Value;

/// Whether a mount only returns user-stored data, with arbitrary field names.
pub(super) fn is_storage_mount(mount: &Value) -> bool {
    matches!(mount["type"].as_str(), Some("kv" | "generic" | "cubbyhole"))
}

/// Whether the data is a token with its lifetime, or a one-time code. Vault may derive these from the time, so two
/// requests within a second can get the same value.
pub(super) fn is_short_lived(data: &Value) -> bool {
    let Some(fields) = data.as_object() else { return false };
    let has_lifetime = fields.keys().any(|name| name.ends_with("ttl") || name.starts_with("expir"));
    fields.contains_key("token") && has_lifetime || fields.keys().eq(["code"])
}

/// Whether two responses' data differs. Ignores numbers, because the time until a rotation decreases every second.
pub(super) fn differs(first: &Value, second: &Value) -> bool {
    match first {
        Value::Object(fields) => fields.iter().any(|(name, value)| differs(value, &second[name])),
        Value::Number(_) => false,
        _ => first != second,
    }
}
