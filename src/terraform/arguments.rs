//! Converts the configured arguments of backends, providers and modules to HCL.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use serde_json::{Map, Value};

use super::hcl::{Body, Expr};
use super::settings::Backend;

/// The nested blocks that backends support. Everything else, including objects, is an argument.
const BACKEND_BLOCKS: [(&str, &str); 2] = [("kubernetes", "exec"), ("remote", "workspaces")];

/// Whether this backend setting is written as blocks.
pub(super) fn is_backend_block(kind: &str, name: &str) -> bool {
    BACKEND_BLOCKS.contains(&(kind, name))
}

/// Renders a file that contains only this backend.
pub(super) fn backend_text(backend: &Backend) -> String {
    let (mut body, mut terraform) = (Body::default(), Body::default());
    terraform.block("backend", &[&backend.kind], backend_body(backend));
    body.block("terraform", &[], terraform);
    body.to_text()
}

/// The arguments and blocks of a backend.
pub(super) fn backend_body(backend: &Backend) -> Body {
    let mut body = Body::default();
    for (name, value) in sorted_by_name(&backend.body) {
        if is_backend_block(&backend.kind, name) {
            for block in blocks(value).unwrap_or_default() {
                body.block(name, &[], attributes_body(block));
            }
        } else {
            body.attribute(name, sorted_expr(value));
        }
    }
    body
}

fn attributes_body(arguments: &Map<String, Value>) -> Body {
    let mut body = Body::default();
    for (name, value) in sorted_by_name(arguments) {
        body.attribute(name, sorted_expr(value));
    }
    body
}

/// Returns the arguments sorted by name.
pub(super) fn sorted_by_name(arguments: &Map<String, Value>) -> BTreeMap<&str, &Value> {
    arguments.iter().map(|(name, value)| (name.as_str(), value)).collect_map()
}

/// Converts a value to blocks: one for an object, or one per element for a list of objects.
pub(super) fn blocks(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    match value {
        Value::Object(object) => Some(vec![object]),
        Value::Array(items) if !items.is_empty() => items.iter().map(Value::as_object).collect(),
        _ => None,
    }
}

/// Converts a value with its keys sorted, so that the output is deterministic.
pub(super) fn sorted_expr(value: &Value) -> Expr {
    match value {
        Value::Array(items) => Expr::List(items.iter().map(sorted_expr).collect()),
        Value::Object(items) => {
            let items: BTreeMap<String, Expr> =
                items.iter().map(|(key, value)| (key.clone(), sorted_expr(value))).collect_map();
            Expr::Object(items.into_iter().collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Expr::from(value),
    }
}
