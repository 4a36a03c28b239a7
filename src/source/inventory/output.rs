//! Reads what the program of an inventory prints: a JSON list of instances. Equal contents give equal lists, whatever
//! their order and spelling.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv6Addr;

use serde::de::{Deserializer as _, Error as _, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::task::Instance;

/// The limits of one answer.
pub const BYTES_MAX: usize = 256 << 20;
const INSTANCES_MAX: usize = 250_000;

/// The default status, and the only one with which an instance reaches a task.
pub(super) const PASSING: &str = "passing";
const STATUSES: [&str; 4] = [PASSING, "warning", "critical", "maintenance"];

/// Why an output is not used.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    /// A program that fails often prints nothing.
    #[error("it is empty; print [] if there are no instances")]
    Empty,
    /// The text names line and column.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// One would replace the other.
    #[error("instances {first} and {second} have the same {what} {value:?}")]
    Twice {
        /// The number of one of them, from 1.
        first: usize,
        /// The number of the other.
        second: usize,
        /// `id`, or the `key` in `services`.
        what: &'static str,
        /// What they share.
        value: String,
    },
}

#[derive(Debug, thiserror::Error)]
enum FieldError {
    #[error("`{0}` is missing or empty")]
    Missing(&'static str),
    #[error("`{0}` must be {1}")]
    Invalid(&'static str, &'static str),
    #[error("the field {0:?} is unknown (own values belong in `meta`)")]
    Unknown(String),
}

/// The instances, sorted by service, node and id.
pub fn parse(output: &[u8]) -> Result<Vec<Instance>, OutputError> {
    let output = output.strip_prefix("\u{feff}".as_bytes()).unwrap_or(output);
    if output.trim_ascii().is_empty() {
        return Err(OutputError::Empty);
    }
    let mut reader = serde_json::Deserializer::from_slice(output);
    let mut instances = reader.deserialize_seq(List)?;
    reader.end()?;
    require_unique("id", instances.iter().map(|instance| instance.id.clone()))?;
    require_unique("key", instances.iter().map(Instance::key))?;
    instances.sort_unstable_by(|a, b| (&a.name, &a.node, &a.id).cmp(&(&b.name, &b.node, &b.id)));
    Ok(instances)
}

fn require_unique(what: &'static str, values: impl Iterator<Item = String>) -> Result<(), OutputError> {
    let mut numbers = BTreeMap::new();
    for (value, second) in values.zip(1..) {
        if let Some(&first) = numbers.get(&value) {
            return Err(OutputError::Twice { first, second, what, value });
        }
        numbers.insert(value, second);
    }
    Ok(())
}

/// Converts one object at a time: a tree of the whole output would take several times its memory.
struct List;

impl<'de> Visitor<'de> for List {
    type Value = Vec<Instance>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of instances")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(fields) = list.next_element()? {
            let number = all.len() + 1;
            if number > INSTANCES_MAX {
                return Err(A::Error::custom(format_args!("it passes the limit of {INSTANCES_MAX} instances")));
            }
            all.push(
                Fields(fields).instance().map_err(|why| A::Error::custom(format_args!("instance {number}: {why}")))?,
            );
        }
        Ok(all)
    }
}

/// The fields of an object that are not read yet.
struct Fields(Map<String, Value>);

impl Fields {
    fn instance(mut self) -> Result<Instance, FieldError> {
        let (id, name, address) = (self.required("id")?, self.required("name")?, canonical(self.required("address")?));
        let status = self.take("status", "passing, warning, critical or maintenance", |value| {
            text(value).filter(|it| STATUSES.contains(&it.as_str()))
        })?;
        let mut tags: Vec<String> = self.take("tags", "a list of strings", |value| match value {
            Value::Array(tags) => tags.into_iter().map(text).collect(),
            _ => None,
        })?;
        tags.sort_unstable();
        let instance = Instance {
            id,
            name,
            kind: self.text("kind")?,
            address,
            port: self
                .take("port", "a number from 0 to 65535", |value| text(value)?.trim_end_matches(".0").parse().ok())?,
            meta: self.map("meta")?,
            tags,
            namespace: self.text("namespace")?,
            status: if status.is_empty() { PASSING.to_owned() } else { status },
            node: self.text("node")?,
            node_id: self.text("node_id")?,
            node_address: canonical(self.text("node_address")?),
            node_datacenter: self.text("node_datacenter")?,
            node_tagged_addresses: self.map("node_tagged_addresses")?,
            node_meta: self.map("node_meta")?,
            revision: 0,
        };
        // It is part of the shape of `services`, but each task sets its own.
        self.map("cts_user_defined_meta")?;
        self.0.into_iter().next().map_or(Ok(instance), |(name, _)| Err(FieldError::Unknown(name)))
    }

    fn required(&mut self, name: &'static str) -> Result<String, FieldError> {
        Some(self.text(name)?).filter(|text| !text.trim().is_empty()).ok_or(FieldError::Missing(name))
    }

    fn text(&mut self, name: &'static str) -> Result<String, FieldError> {
        self.take(name, "a string", text)
    }

    fn map(&mut self, name: &'static str) -> Result<BTreeMap<String, String>, FieldError> {
        self.take(name, "an object of strings", |value| match value {
            Value::Object(pairs) => pairs
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(key, value)| Some((key, text(value)?)))
                .collect(),
            _ => None,
        })
    }

    fn take<T: Default>(
        &mut self,
        name: &'static str,
        expected: &'static str,
        read: impl FnOnce(Value) -> Option<T>,
    ) -> Result<T, FieldError> {
        match self.0.remove(name) {
            None | Some(Value::Null) => Ok(T::default()),
            Some(value) => read(value).ok_or(FieldError::Invalid(name, expected)),
        }
    }
}

/// Numbers and booleans become strings, as in Terraform.
fn text(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// An IPv6 address has many spellings.
fn canonical(address: String) -> String {
    address.parse::<Ipv6Addr>().map_or(address, |it| it.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_spelling_are_no_change() {
        let one = br#"[{"id":"1","name":"web","address":"fd00::a","port":80,"tags":["a","b"]},{"id":"2","name":"db","address":"x"}]"#;
        let other = br#" [{"address":"\u0078","name":"db","id":2,"port":0,"meta":null,"status":"passing","tags":[]},
            {"id":"1","name":"web","address":"FD00:0::000A","port":80.0,"tags":["b","a"],"cts_user_defined_meta":{}}] "#;
        assert_eq!(parse(one).unwrap(), parse(other).unwrap());
        assert_eq!(parse(one).unwrap()[1].port, 80);
    }

    #[test]
    fn a_mistake_is_refused_with_its_place() {
        let good = r#"{"id":"a.b","name":"web","address":"x"}"#;
        let second = |fields: &str| format!("[{good},\n{{\"name\":\"db\",\"address\":\"x\",{fields}}}]");
        for (output, expected) in [
            (" \n".to_owned(), "it is empty"),
            ("null".to_owned(), "expected a list of instances at line 1"),
            (format!("[{good}"), "EOF while parsing a list at line 1 column 40"),
            (format!("[]\n[{good}]"), "trailing characters at line 2"),
            (second(r#""id":"""#), "instance 2: `id` is missing or empty at line 2"),
            (format!("[{}]", good.replace('x', " ")), "instance 1: `address` is missing or empty"),
            (second(r#""id":"a.b","node":"n""#), "instances 1 and 2 have the same id \"a.b\""),
            (second(r#""id":"a","node":"b""#), "the same key \"a.b\""),
            (second(r#""id":"c","port":65536"#), "instance 2: `port` must be a number"),
            (second(r#""id":"c","status":"up""#), "`status` must be passing"),
            (second(r#""id":"c","prot":80"#), "the field \"prot\" is unknown"),
        ] {
            let error = parse(output.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{output}: {error}");
        }
    }
}
