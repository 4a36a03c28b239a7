//! The common tree of HCL and JSON: objects, lists and scalars, each with its position in the text.
//!
//! A block is an entry with an object as its value, and each label is one more level. So `condition "schedule" { .. }`
//! and `{"condition": {"schedule": { .. }}}` give the same tree. A key can occur more than once.

use super::span::Span;

/// A value and its span for diagnostics. An object's span is the header before its `{`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) span: Span,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Null,
    Bool(bool),
    /// A decimal number, with an optional fraction or exponent.
    Number(String),
    Text(String),
    List(Vec<Value>),
    Object(Object),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) key_span: Span,
    /// The key was written as the label of a block.
    pub(super) is_label: bool,
    pub(super) value: Value,
}

impl Value {
    /// The name of the type, for "expected .., found ..".
    pub(super) fn type_name(&self) -> &'static str {
        match &self.kind {
            Kind::Null => "null",
            Kind::Bool(_) => "true or false",
            Kind::Number(_) => "a number",
            Kind::Text(_) => "a string",
            Kind::List(_) => "a list",
            Kind::Object(_) => "a block",
        }
    }

    /// Converts to JSON. A repeated block becomes a list; other keys are no longer repeated ([`super::repeated`]).
    pub(super) fn to_json(&self) -> serde_json::Value {
        use serde_json::Value as Json;
        match &self.kind {
            Kind::Null => Json::Null,
            Kind::Bool(value) => Json::Bool(*value),
            Kind::Number(text) => serde_json::from_str(text).unwrap_or_else(|_| Json::String(text.clone())),
            Kind::Text(text) => Json::String(text.clone()),
            Kind::List(items) => Json::Array(items.iter().map(Self::to_json).collect()),
            Kind::Object(object) => {
                let mut map = serde_json::Map::new();
                for entry in &object.entries {
                    let value = entry.value.to_json();
                    match map.get_mut(&entry.key) {
                        None => drop(map.insert(entry.key.clone(), value)),
                        Some(Json::Array(items)) => items.push(value),
                        Some(first) => *first = Json::Array(vec![first.take(), value]),
                    }
                }
                Json::Object(map)
            }
        }
    }
}
