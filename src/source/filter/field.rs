//! Maps the selectors of Consul's health endpoint to the fields of an instance.

use std::collections::BTreeMap;

use quorate_core::definition::Instance;

use super::syntax::Term;
use super::{FilterError, literal};

pub(super) const STATUS: &str = "Checks.Status";

const FIELDS: [(&str, Reader); 15] = [
    ("Service.ID", |it| Value::Text(&it.id)),
    ("Service.Service", |it| Value::Text(&it.name)),
    ("Service.Kind", |it| Value::Text(&it.kind)),
    ("Service.Address", |it| Value::Text(&it.address)),
    ("Service.Port", |it| Value::Number(it.port)),
    ("Service.Tags", |it| Value::List(&it.tags)),
    ("Service.Meta", |it| Value::Map(&it.meta)),
    ("Service.Namespace", |it| Value::Text(&it.namespace)),
    ("Node.Node", |it| Value::Text(&it.node)),
    ("Node.ID", |it| Value::Text(&it.node_id)),
    ("Node.Address", |it| Value::Text(&it.node_address)),
    ("Node.Datacenter", |it| Value::Text(&it.node_datacenter)),
    ("Node.TaggedAddresses", |it| Value::Map(&it.node_tagged_addresses)),
    ("Node.Meta", |it| Value::Map(&it.node_meta)),
    // Consul represents maintenance mode as a critical check.
    (STATUS, |it| Value::Text(if it.status == "maintenance" { "critical" } else { &it.status })),
];

type Reader = fn(&Instance) -> Value<'_>;

/// The value of a field in one instance.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Text(&'a str),
    Number(u16),
    List(&'a [String]),
    Map(&'a BTreeMap<String, String>),
    MissingKey,
}

/// A field of an instance, or one key of a map field.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) key: Option<String>,
    reader: Reader,
}

impl Field {
    pub(super) fn resolve(selector: &Term<'_>) -> Result<Self, FilterError> {
        let path = literal::path(selector)?;
        let (head, keys) = path.split_at(path.len().min(2));
        let unsupported = |advice: String| {
            selector
                .span
                .error(format!("an inventory does not support the selector `{}`", selector.span.text()), advice)
        };
        let entry = FIELDS.into_iter().find(|(name, _)| name.split('.').eq(head));
        let (name, reader) = entry.ok_or_else(|| unsupported(suggestion(&head.join("."))))?;
        match (reader(&Instance::default()), keys) {
            (_, []) | (Value::Map(_), [_]) => Ok(Self { name, key: keys.first().cloned(), reader }),
            (Value::Map(_), _) => Err(unsupported(format!("for a key with dots, write {name}[{:?}]", keys.join(".")))),
            (Value::List(_), _) => Err(unsupported(format!("to test for a tag, write \"canary\" in {name}"))),
            _ => Err(unsupported(format!("did you mean `{name}`?"))),
        }
    }

    pub(super) fn read<'a>(&self, instance: &'a Instance) -> Value<'a> {
        match ((self.reader)(instance), &self.key) {
            (Value::Map(map), Some(key)) => map.get(key).map_or(Value::MissingKey, |text| Value::Text(text)),
            (value, _) => value,
        }
    }
}

/// Suggests a correction for a misspelled selector, or else lists all selectors.
fn suggestion(selector: &str) -> String {
    let names = FIELDS.map(|(name, _)| name);
    let selector = selector.to_lowercase();
    match names.iter().find(|name| strsim::osa_distance(&selector, &name.to_lowercase()) <= 1) {
        Some(name) => format!("did you mean `{name}`?"),
        None => format!("the supported selectors are {}", names.join(", ")),
    }
}
