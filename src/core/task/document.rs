//! The JSON representation of a task's inputs. It borrows the data, because a value tree would use several times as
//! much memory.
//!
//! The serialized form is hashed, so it must be stable for the same inputs.

use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use indexmap::IndexMap;
use quorate_cluster::collections::Collect as _;
use serde::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

use super::output::Inputs;
use crate::definition::run_data::{InputData, InputVariable, merge};
use crate::definition::spec::Services;
use crate::definition::{Data, Instance, Query};
use crate::rollout::{ChangedInstance, InstanceChanges};

/// A JSON object, with its fields in order.
#[derive(Debug)]
pub struct InputsDocument<'a>(pub(super) Vec<(&'static str, Field<'a>)>);

impl<'a> InputsDocument<'a> {
    /// Appends the lists `added` and `removed`, for a task that has them.
    #[must_use]
    pub(crate) fn with_changes(mut self, changes: Option<&'a InstanceChanges>) -> Self {
        let list = |entries: &'a [ChangedInstance]| {
            Field::Instances(entries.iter().map(|it| Service { instance: &it.instance, meta: &it.user_meta }).collect())
        };
        self.0.extend(changes.into_iter().flat_map(|it| [("added", list(&it.added)), ("removed", list(&it.removed))]));
        self
    }

    /// Serializes the document as JSON.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Serializes each field, for several documents that contain them.
    pub fn serialize_fields(&self) -> SerializedFields {
        SerializedFields(self.0.iter().map(|(name, field)| (*name, to_raw_value(field).unwrap_or_default())).collect())
    }

    /// Converts the document to a map of JSON values.
    pub fn to_map(&self) -> Map<String, Value> {
        self.0.iter().map(|(name, field)| ((*name).to_owned(), field.to_value())).collect()
    }
}

impl Serialize for InputsDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_in_order(&self.0, serializer)
    }
}

/// The fields of a document, each as JSON text.
#[derive(Debug)]
pub struct SerializedFields(Vec<(&'static str, Box<RawValue>)>);

impl SerializedFields {
    /// Returns the document, which now only copies its text.
    pub fn document(&self) -> InputsDocument<'_> {
        InputsDocument(self.0.iter().map(|(name, json)| (*name, Field::Json(json))).collect())
    }
}

/// The value of a field.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Field<'a> {
    Text(String),
    Number(u64),
    Flag(bool),
    Json(&'a RawValue),
    Members(&'a Value),
    Instances(Vec<Service<'a>>),
    Outputs(BTreeMap<&'a str, &'a BTreeMap<String, Value>>),
    #[serde(serialize_with = "serialize_in_order")]
    Entries(Vec<(String, EntryValue<'a>)>),
}

/// The value for one key of `services`, `catalog_services` or `consul_kv`.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum EntryValue<'a> {
    Service(Service<'a>),
    Tags(&'a [String]),
    Text(&'a str),
}

impl EntryValue<'_> {
    /// Returns the address and port of an instance.
    pub(super) fn endpoint(&self) -> Option<(&str, u16)> {
        if let Self::Service(Service { instance, .. }) = self { Some((&instance.address, instance.port)) } else { None }
    }
}

impl<'a> Field<'a> {
    /// Returns one block's data, or `None` if it has not arrived.
    pub(super) fn from_input_data(inputs: &'a Inputs, input_data: InputData<'a>) -> Option<Self> {
        match input_data {
            InputData::Members => inputs.members.as_ref().map(Self::Members),
            InputData::Outputs => {
                Some(Self::Outputs(inputs.outputs.iter().map(|(task, it)| (task.as_str(), &it.values)).collect_map()))
            }
            InputData::Services(_) | InputData::Catalog(_) | InputData::Kv(_) => {
                entries(inputs, input_data).map(Self::Entries)
            }
        }
    }

    /// Merges the data that has arrived for a variable's blocks.
    pub(super) fn merged(inputs: &'a Inputs, variable: &InputVariable<'a>) -> Option<Self> {
        let blocks: Vec<_> =
            variable.blocks.iter().filter_map(|(_, input_data)| entries(inputs, *input_data)).collect();
        if blocks.is_empty() {
            Self::from_input_data(inputs, variable.first_block)
        } else {
            Some(Self::Entries(merge(blocks)))
        }
    }

    pub(super) fn to_value(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}

/// Returns the keys and values that a block reads from its source, or `None` if it has no source or the data has not
/// arrived.
pub(super) fn entries<'a>(inputs: &'a Inputs, input_data: InputData<'a>) -> Option<Vec<(String, EntryValue<'a>)>> {
    let query = match input_data {
        InputData::Members | InputData::Outputs => return None,
        InputData::Services(selector) => return Some(services(inputs, selector)),
        InputData::Catalog(query) => Query::from(query.clone()),
        InputData::Kv(query) => Query::from(query.clone()),
    };
    match inputs.data.get(&query)?.as_ref() {
        Data::Catalog(names) => Some(names.iter().map(|(name, tags)| (name.clone(), EntryValue::Tags(tags))).collect()),
        Data::Kv(pairs) => Some(pairs.iter().map(|(path, value)| (path.clone(), EntryValue::Text(value))).collect()),
        Data::Services(_) => None,
    }
}

/// Returns the instances by key. For duplicate keys, the last instance replaces the first at its position.
fn services<'a>(inputs: &'a Inputs, selector: &'a Services) -> Vec<(String, EntryValue<'a>)> {
    let mut by_key = IndexMap::with_hasher(BuildHasherDefault::<DefaultHasher>::new());
    for (query, meta) in selector.queries_with_meta() {
        let Some(Data::Services(instances)) = inputs.data.get(&query).map(AsRef::as_ref) else { continue };
        by_key
            .extend(instances.iter().map(|instance| (instance.key(), EntryValue::Service(Service { instance, meta }))));
    }
    by_key.into_iter().collect()
}

/// An instance in the form that is passed to a module.
#[derive(Debug)]
pub(super) struct Service<'a> {
    instance: &'a Instance,
    meta: &'a BTreeMap<String, String>,
}

impl PartialEq for Service<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.instance.attributes(self.meta) == other.instance.attributes(other.meta)
    }
}

impl Serialize for Service<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_in_order(&self.instance.attributes(self.meta), serializer)
    }
}

fn serialize_in_order<K: Serialize, V: Serialize, S: Serializer>(
    fields: &[(K, V)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(fields.iter().map(|(key, value)| (key, value)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::definition::consul_query::ServiceQuery;
    use crate::definition::spec::NamedService;

    #[test]
    fn services_have_unique_keys_and_all_fields_except_the_revision() {
        let instance = |id: &str, name: &str| Instance { id: id.into(), name: name.into(), ..Instance::default() };
        let named = |name: &str| NamedService {
            query: ServiceQuery { name: name.into(), ..ServiceQuery::default() },
            meta: [("of".into(), name.into())].into(),
        };
        let mut inputs = Inputs::default();
        let mut expected = Map::new();
        for (name, ids) in [("web", ["z", "b"]), ("db", ["a", "z"])] {
            let instances = ids.map(|id| instance(id, name));
            for instance in &instances {
                let Ok(Value::Object(mut fields)) = serde_json::to_value(instance) else { panic!("an object") };
                fields.shift_remove("revision");
                fields.insert("cts_user_defined_meta".into(), serde_json::json!({"of": name}));
                expected.insert(instance.key(), fields.into());
            }
            inputs.data.insert(Query::from(named(name).query), Arc::new(Data::Services(Arc::new(instances.into()))));
        }
        let selector = Services::Names(vec![named("web"), named("db")]);
        let text = serde_json::to_string(&Field::from_input_data(&inputs, InputData::Services(&selector))).unwrap();
        assert_eq!(text, Value::Object(expected).to_string());
        let field = Field::from_input_data(&inputs, InputData::Services(&selector)).unwrap();
        let document = InputsDocument(vec![("services", field), ("task", Field::Text("\"é\n".into()))]);
        assert_eq!(document.serialize_fields().document().to_bytes(), document.to_bytes());
    }
}
