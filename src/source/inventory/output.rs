//! Parses an inventory program's output: a JSON list of instances. Equal contents produce equal lists, regardless of
//! order and formatting.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quorate_base::text_file;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Instance, PodEndpoint};
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::lister::{CRITICAL, INSTANCES_MAX, InstanceList, PASSING};

const STATUSES: [&str; 4] = [PASSING, "warning", CRITICAL, "maintenance"];

/// The reason that a program's output is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum OutputError {
    /// The output is empty, which often means that the program failed.
    #[error("it is empty; print [] if there are no instances")]
    Empty,
    #[error("it is HTML, not JSON: perhaps a login page or an error page")]
    Html,
    #[error("it looks like CSV, not JSON: convert each row to an object")]
    Csv,
    #[error("it is not UTF-8 text, or contains a NUL character: use UTF-8, or UTF-16 with a byte order mark")]
    NotText,
    /// The JSON is invalid. The message includes the line and column.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Two instances collide, so one would replace the other.
    #[error("instances {first} and {second} have the same {field} {value:?}")]
    Duplicate {
        /// The 1-based position of the first instance.
        first: usize,
        /// The position of the second instance.
        second: usize,
        /// `id`, or the `key` in `services`.
        field: &'static str,
        /// The duplicate value.
        value: String,
    },
}

#[derive(Debug, thiserror::Error)]
enum FieldError {
    #[error("`{0}` is missing or empty")]
    Missing(&'static str),
    #[error("`{0}` must be {1}")]
    Invalid(&'static str, &'static str),
    #[error("the field {0:?} is unknown (custom values belong in `meta`)")]
    Unknown(String),
}

/// Reads the whole output.
pub(super) fn parse(output: &[u8]) -> Result<InstanceList, OutputError> {
    let text = text(output)?;
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let mut warning = None;
    let (instances, pods) = deserializer.deserialize_seq(ListVisitor { warning: &mut warning })?;
    deserializer.end()?;
    require_unique("id", instances.iter().map(|instance| instance.id.clone()))?;
    require_unique("key", instances.iter().map(Instance::key))?;
    let endpoint =
        |(it, pod): (&Instance, _)| PodEndpoint { instance: it.id.clone(), pod, is_ready: it.status == PASSING };
    let never_failing = instances
        .iter()
        .zip(&pods)
        .filter(|(_, pod)| pod.is_some())
        .map(|(instance, _)| instance.id.clone())
        .collect_set();
    let pods =
        pods.iter().any(Option::is_some).then(|| Arc::new(instances.iter().zip(pods).map(endpoint).collect_set()));
    Ok(InstanceList {
        pods,
        never_failing,
        warnings: warning.into_iter().collect(),
        ..InstanceList::new(instances).map_err(serde_json::Error::custom)?
    })
}

/// Decodes text that should be JSON, and detects formats that are commonly supplied by mistake.
pub(super) fn text(bytes: &[u8]) -> Result<Cow<'_, str>, OutputError> {
    let text = text_file::decode(bytes).map_err(|_| OutputError::NotText)?;
    match text.trim_start().chars().next() {
        None => Err(OutputError::Empty),
        Some('<') => Err(OutputError::Html),
        Some(first) if !"[{".contains(first) && is_table(text.trim()) => Err(OutputError::Csv),
        Some(_) => Ok(text),
    }
}

/// Whether the first lines all contain the same column separator, and none starts like JSON.
fn is_table(text: &str) -> bool {
    let is_separator =
        |separator| text.lines().take(3).all(|line| line.contains(separator) && !line.starts_with(['[', '{']));
    [',', ';', '\t'].into_iter().any(is_separator)
}

fn require_unique(field: &'static str, values: impl Iterator<Item = String>) -> Result<(), OutputError> {
    let mut positions = BTreeMap::new();
    for (value, second) in values.zip(1..) {
        if let Some(&first) = positions.get(&value) {
            return Err(OutputError::Duplicate { first, second, field, value });
        }
        positions.insert(value, second);
    }
    Ok(())
}

/// Converts one object at a time: a tree of the whole output would take several times its memory.
struct ListVisitor<'a> {
    /// Receives the first warning.
    warning: &'a mut Option<String>,
}

impl<'de> Visitor<'de> for ListVisitor<'_> {
    /// The instances, and the pod name of each.
    type Value = (Vec<Instance>, Vec<Option<String>>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of instances")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut instances = Vec::new();
        let mut pods = Vec::new();
        while let Some(mut fields) = list.next_element::<Fields>()? {
            let number = instances.len() + 1;
            if number > INSTANCES_MAX {
                return Err(A::Error::custom(format_args!("it exceeds the limit of {INSTANCES_MAX} instances")));
            }
            if let Some(name) = &fields.duplicate {
                self.warning.get_or_insert_with(|| {
                    format!("instance {number} has the field {name:?} twice; using the last value")
                });
            }
            let invalid = |error| A::Error::custom(format_args!("instance {number}: {error}"));
            pods.push(Some(fields.text("pod").map_err(invalid)?).filter(|pod| !pod.is_empty()));
            instances.push(fields.into_instance().map_err(invalid)?);
        }
        Ok((instances, pods))
    }
}

/// The fields of an object.
#[derive(Default)]
struct Fields {
    remaining: Map<String, Value>,
    /// The name of a duplicate field.
    duplicate: Option<String>,
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the fields of an instance")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = object.next_entry::<String, Value>()? {
            if self.remaining.contains_key(&name) {
                self.duplicate = Some(name.clone());
            }
            self.remaining.insert(name, value);
        }
        Ok(self)
    }
}

impl Fields {
    fn into_instance(mut self) -> Result<Instance, FieldError> {
        let id = self.required("id")?;
        let name = self.required("name")?;
        let address = self.required("address")?;
        let status = self.take("status", "passing, warning, critical or maintenance", |value| {
            let text = scalar(value)?;
            STATUSES.into_iter().find(|status| *status == text.trim()).map(str::to_owned)
        })?;
        let tags: Vec<String> = self.take("tags", "a list of strings", |value| match value {
            Value::Array(tags) => tags.into_iter().map(scalar).collect(),
            _ => None,
        })?;
        let instance = Instance {
            id,
            name,
            kind: self.text("kind")?,
            address,
            port: self.take("port", "a number from 0 to 65535", |value| {
                scalar(value)?.trim().trim_end_matches(".0").parse().ok()
            })?,
            meta: self.map("meta")?.into(),
            tags,
            namespace: self.text("namespace")?,
            status: if status.is_empty() { PASSING.to_owned() } else { status },
            node: self.text("node")?,
            node_id: self.text("node_id")?,
            node_address: self.text("node_address")?,
            node_datacenter: self.text("node_datacenter")?,
            node_tagged_addresses: self.map("node_tagged_addresses")?,
            node_meta: self.map("node_meta")?,
            revision: 0,
            is_failing: false,
        };
        // This field is part of the `services` schema, but each task sets its own value.
        self.map("cts_user_defined_meta")?;
        self.remaining.into_iter().next().map_or(Ok(instance), |(name, _)| Err(FieldError::Unknown(name)))
    }

    fn required(&mut self, name: &'static str) -> Result<String, FieldError> {
        Some(self.text(name)?).filter(|text| !text.trim().is_empty()).ok_or(FieldError::Missing(name))
    }

    fn text(&mut self, name: &'static str) -> Result<String, FieldError> {
        self.take(name, "a string", scalar)
    }

    fn map(&mut self, name: &'static str) -> Result<BTreeMap<String, String>, FieldError> {
        self.take(name, "an object of strings", |value| match value {
            Value::Object(pairs) => pairs
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(key, value)| Some((key, scalar(value)?)))
                .collect(),
            _ => None,
        })
    }

    fn take<T: Default>(
        &mut self,
        name: &'static str,
        expected: &'static str,
        convert: impl FnOnce(Value) -> Option<T>,
    ) -> Result<T, FieldError> {
        match self.remaining.remove(name) {
            None | Some(Value::Null) => Ok(T::default()),
            Some(value) => convert(value).ok_or(FieldError::Invalid(name, expected)),
        }
    }
}

/// Numbers and booleans become strings, as in Terraform.
pub(super) fn scalar(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_value_representation_are_normalized() {
        let one = br#"[{"id":"1","name":"web","address":"fd00::a","port":80,"tags":["a","b"]},{"id":"2","name":"db","address":"x"}]"#;
        let other = br#" [{"address":"\u0078","name":"db","id":2,"port":0,"meta":null,"status":"passing","tags":[]},
            {"id":"1","name":"web","address":"FD00:0::000A","port":80.0,"tags":["b","a"],"cts_user_defined_meta":{}}] "#;
        assert_eq!(parse(one).unwrap(), parse(other).unwrap());
        assert_eq!(parse(one).unwrap().instances[1].port, 80);
    }

    #[test]
    fn whitespace_and_utf16_are_normalized() {
        let plain = parse(br#"[{"id":"1","name":"web","address":"fd00::a","port":80}]"#).unwrap();
        let text = r#"[{"id":"1","name":"web\r","address":" FD00::A\t","port":"80\r","status":"passing\u00a0"}]"#;
        assert_eq!(parse(text.as_bytes()).unwrap(), plain);
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect();
            assert_eq!(parse(&utf16).unwrap(), plain);
            assert!(parse(&utf16[2..]).unwrap_err().to_string().ends_with("UTF-16 with a byte order mark"));
        }
    }

    #[test]
    fn invalid_output_is_rejected_with_its_location() {
        let good = r#"{"id":"a.b","name":"web","address":"x"}"#;
        let second = |fields: &str| format!("[{good},\n{{\"name\":\"db\",\"address\":\"x\",{fields}}}]");
        for (output, expected) in [
            (" \n".to_owned(), "it is empty"),
            ("\n<!DOCTYPE html>".to_owned(), "it is HTML"),
            ("\"id\";\"name\"\r\n1;web\r\n".to_owned(), "looks like CSV"),
            (format!("Hello, world\n[{good}]"), "expected value at line 1"),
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
