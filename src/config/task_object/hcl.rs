//! Formats an API task object as the `task` block of a task file.
//!
//! The layout comes from the Terraform writer. Strings are quoted here, because task files are HCL 1, which has no `$${`.

use quorate_terraform::hcl::{Body, Expr};
use serde_json::Value;

use crate::resolve::plain_variable;

/// The keys that hold a map. Other objects are blocks.
const MAPS: [&str; 4] = ["variables", "labels", "node_meta", "cts_user_defined_meta"];
/// The keys for which an empty string is not the default.
const REQUIRED: [&str; 3] = ["regexp", "path", "contents"];
const HEREDOC_END: &str = "EOT";

/// Returns the `task` block for the result of [`to_object`](super::to_object), without empty values.
pub fn to_hcl(mut task: Value) -> String {
    // A schedule has no buffer period, and a disabled buffer period has no bounds.
    if task["condition"]["schedule"].is_object() {
        task["buffer_period"] = Value::Null;
    } else if task["buffer_period"]["enabled"] == false {
        task["buffer_period"] = serde_json::json!({"enabled": false});
    }
    let [first, all, inputs, templates] =
        ["condition", "conditions", "module_input", "template"].map(|key| task[key].take());
    let conditions = all.as_array().map_or(std::slice::from_ref(&first), Vec::as_slice);
    let mut block = body(&task);
    for template in templates.as_array().into_iter().flatten() {
        block.blank().block("template", &[], body(template));
    }
    for (name, by_label) in conditions.iter().map(|it| ("condition", it)).chain([("module_input", &inputs)]) {
        for (label, object) in fields(by_label) {
            block.blank().block(name, &[&label.replace('_', "-")], body(object));
        }
    }
    Body::default().block("task", &[], block).to_text()
}

fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn body(object: &Value) -> Body {
    let set_fields = || fields(object).filter(|(key, value)| !is_empty(value) || REQUIRED.contains(key));
    let mut block = Body::default();
    for (key, value) in set_fields().filter(|(_, value)| !value.is_object()) {
        block.attribute(key, expression(value));
    }
    for (key, value) in set_fields().filter(|(_, value)| value.is_object()) {
        if block != Body::default() {
            block.blank();
        }
        if MAPS.contains(&key) {
            let convert = if key == "variables" { variable } else { expression };
            block.attribute(key, Expr::Object(fields(value).map(|(key, it)| (key.to_owned(), convert(it))).collect()));
        } else {
            block.block(key, &[], body(value));
        }
    }
    block
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn expression(value: &Value) -> Expr {
    match value {
        // The line that closes a heredoc cannot also continue a list.
        Value::String(text) => Expr::Verbatim(heredoc(text).map_or_else(|| quote(text), |it| it + "\n")),
        Value::Array(items) => Expr::List(items.iter().map(expression).collect()),
        other => other.into(),
    }
}

/// Formats a variable, whose value is Terraform source, with as few escapes as possible.
fn variable(value: &Value) -> Expr {
    let source = value.as_str().unwrap_or_default();
    if let Some(text) = plain_variable(source) {
        return expression(&text.into());
    }
    // Whitespace around Terraform source is ignored.
    let unescaped =
        heredoc(&format!("{source}\n")).filter(|_| source.contains(['"', '\n']) && !source.starts_with('"'));
    Expr::Verbatim(unescaped.unwrap_or_else(|| quote(source)))
}

/// Returns a heredoc, if one can hold exactly this text.
fn heredoc(text: &str) -> Option<String> {
    let fits = |line: &str| line.trim() != HEREDOC_END && !line.contains(|c: char| c.is_control() && c != '\t');
    (text.ends_with('\n') && text.split('\n').all(fits)).then(|| format!("<<{HEREDOC_END}\n{text}{HEREDOC_END}"))
}

/// Quotes a string. HCL 1 ignores escapes and quotes inside `${ }`, so the `$` is escaped unless the content is simple.
fn quote(text: &str) -> String {
    let escaped = Value::from(text).to_string();
    let mut parts = escaped.split("${");
    let mut quoted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_simple = part.matches(['{', '}', '\\']).next() == Some("}");
        quoted.extend([if is_simple { "${" } else { "\\u0024{" }, part]);
    }
    quoted
}
