//! Reads Terraform's state file. Resources are parsed only on demand, and without their attributes, so a large state costs
//! little memory beyond its text.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::ids::ResourceId;

/// A lazily parsed state file. Missing or unreadable data is treated as unknown, never as empty.
#[derive(Default, Deserialize)]
pub struct StateFile<'a> {
    pub(super) lineage: Option<String>,
    pub(super) serial: Option<u64>,
    #[serde(borrow, rename = "version")]
    format: Option<&'a RawValue>,
    encrypted_data: Option<IgnoredAny>,
    encryption_version: Option<IgnoredAny>,
    terraform_version: Option<IgnoredAny>,
    #[serde(borrow)]
    resources: Option<&'a RawValue>,
    #[serde(borrow)]
    outputs: Option<&'a RawValue>,
}

impl std::fmt::Debug for StateFile<'_> {
    /// Omits resources and outputs, which contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StateFile").field(&self.version()).finish()
    }
}

impl<'a> StateFile<'a> {
    /// Parses the top-level fields. For invalid input, every field is unknown.
    pub fn read(content: &'a [u8]) -> Self {
        Self::parse(content).unwrap_or_default()
    }

    pub(super) fn parse(content: &'a [u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(content)
    }

    /// Returns the lineage and serial, if present.
    pub fn version(&self) -> Option<StateVersion> {
        Some(StateVersion { lineage: self.lineage.clone().filter(|it| !it.is_empty())?, serial: self.serial? })
    }

    /// Whether OpenTofu encrypted the state.
    pub fn is_encrypted(&self) -> bool {
        self.encrypted_data.is_some() && self.encryption_version.is_some()
    }

    /// Whether Terraform wrote the state with no resources or outputs.
    pub(crate) fn is_blank(&self) -> bool {
        let is_empty = |raw: Option<&RawValue>| raw.is_some_and(|raw| matches!(raw.get(), "[]" | "{}"));
        self.terraform_version.is_some() && is_empty(self.resources) && is_empty(self.outputs)
    }

    /// Whether both states are readable, and have the same resources and outputs.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        let parse = |raw: Option<&RawValue>| raw.and_then(|raw| serde_json::from_str::<Value>(raw.get()).ok());
        let resources = parse(self.resources);
        resources.is_some() && resources == parse(other.resources) && parse(self.outputs) == parse(other.outputs)
    }

    /// Whether the state may contain resources that could be created twice.
    pub fn has_managed_resources(&self) -> bool {
        self.resources().is_none_or(|resources| resources.iter().any(StateFileResource::is_managed))
    }

    /// Whether this state contains every managed resource of `older` with the same ID. Returns `false` if either
    /// state's resources are unknown.
    pub(super) fn covers(&self, older: &Self) -> bool {
        self.managed_instances().zip(older.managed_instances()).is_some_and(|(newer, older)| newer.is_superset(&older))
    }

    /// Returns the summary needed to locate a task's state.
    pub fn outline(&self) -> StateOutline {
        let resources = self.resources();
        StateOutline {
            version: self.version(),
            has_resources: resources.as_ref().is_none_or(|resources| !resources.is_empty()),
            tasks: resources.iter().flatten().map(|resource| resource.task().map(str::to_owned)).collect_set(),
        }
    }

    /// Returns the resources and outputs for display.
    pub fn listing(&self) -> Result<StateListing<'a>, ListingError> {
        fn field<'a, T: Default + Deserialize<'a>>(raw: Option<&'a RawValue>) -> Result<T, ListingError> {
            raw.map_or_else(|| Ok(T::default()), |raw| serde_json::from_str(raw.get()))
                .map_err(|_| ListingError::UnknownFormat)
        }
        if self.encrypted_data.is_some() {
            return Err(ListingError::Encrypted);
        }
        if field::<u64>(self.format)? != 4 {
            return Err(ListingError::UnknownFormat);
        }
        Ok(StateListing { outputs: field(self.outputs)?, resources: field(self.resources)? })
    }

    /// Identifies each managed resource instance, unless the resources are unknown.
    pub fn resource_ids(&self) -> Option<Vec<ResourceId>> {
        let mut ids = Vec::new();
        for StateFileResource { module, kind, name, instances, .. } in
            self.resources()?.iter().filter(|resource| resource.is_managed())
        {
            ids.extend(
                instances.iter().map(|it| ResourceId::new(module.as_deref(), kind, name, it.index_key.as_ref())),
            );
        }
        Some(ids)
    }

    fn resources(&self) -> Option<Vec<StateFileResource>> {
        serde_json::from_str(self.resources?.get()).ok()
    }

    /// Returns the address and ID of each managed resource instance.
    pub(crate) fn managed_instances(&self) -> Option<BTreeSet<(String, String)>> {
        let mut instances = BTreeSet::new();
        for resource in self.resources()?.iter().filter(|resource| resource.is_managed()) {
            for instance in &resource.instances {
                let id = instance.attributes.as_ref().map_or(&Value::Null, |attributes| &attributes.id);
                instances.insert((resource.address(instance), id.to_string()));
            }
        }
        Some(instances)
    }

    /// Describes each managed resource instance, unless the resources are unknown.
    pub(super) fn managed_objects(&self) -> Option<Vec<ManagedObject>> {
        let mut objects = Vec::new();
        // Only one resource's attributes are in memory at a time.
        for raw in serde_json::from_str::<Vec<&RawValue>>(self.resources?.get()).ok()? {
            let resource: StateFileResource = serde_json::from_str(raw.get()).ok()?;
            let values: Value = serde_json::from_str(raw.get()).ok()?;
            for (index, instance) in resource.instances.iter().enumerate().filter(|_| resource.is_managed()) {
                let attributes = &values["instances"][index]["attributes"];
                objects.push(ManagedObject {
                    address: resource.address(instance),
                    kind: resource.kind.clone(),
                    id: attributes.get("id").filter(|id| !id.is_null() && *id != "").map(InstanceDigest::hash_id),
                    attributes: InstanceDigest::hash_id(attributes),
                });
            }
        }
        Some(objects)
    }

    /// Hashes each managed resource instance, unless the resources are unknown.
    pub(crate) fn instance_digests(&self) -> Option<BTreeSet<InstanceDigest>> {
        #[derive(Deserialize)]
        struct Resource {
            module: Option<String>,
            mode: String,
            #[serde(rename = "type")]
            kind: String,
            name: String,
            instances: Vec<Value>,
        }
        let mut digests = BTreeSet::new();
        // Only one resource's attributes are in memory at a time.
        for raw in serde_json::from_str::<Vec<&RawValue>>(self.resources?.get()).ok()? {
            let Resource { module, mode, kind, name, instances } = serde_json::from_str(raw.get()).ok()?;
            if mode == "data" {
                continue;
            }
            digests.extend(instances.iter().map(|instance| InstanceDigest {
                address: ResourceId::new(module.as_deref(), &kind, &name, instance.get("index_key")),
                id: Some(&instance["attributes"]["id"]).filter(|id| !id.is_null()).map(InstanceDigest::hash_id),
                content: hash(&[&instance["attributes"], &instance["status"]]),
            }));
        }
        Some(digests)
    }
}

/// The hashes by which a resource instance is compared between two states.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceDigest {
    pub(crate) address: ResourceId,
    /// The hash of the `id` attribute, which not every resource type has.
    pub(crate) id: Option<u64>,
    /// The hash of all attributes, and of whether the instance is tainted.
    content: u64,
}

impl InstanceDigest {
    /// Hashes the value of an `id` attribute. The result is persisted, so it must be stable across versions.
    pub(crate) fn hash_id(id: &Value) -> u64 {
        hash(id)
    }
}

fn hash(value: &impl Serialize) -> u64 {
    let hash = blake3::hash(&serde_json::to_vec(value).unwrap_or_default());
    hash.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// The lineage and serial by which Terraform identifies a state version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateVersion {
    /// Identifies the state across all its versions.
    pub lineage: String,
    /// Increases with each version.
    pub serial: u64,
}

impl StateVersion {
    /// Whether this version equals `other` or is a later version of the same state.
    pub fn is_same_or_newer(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.serial >= other.serial
    }
}

/// A state's version and the tasks that own its resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateOutline {
    /// The lineage and serial, if present.
    pub version: Option<StateVersion>,
    /// Whether the state has resources or data sources. `true` if unknown.
    pub has_resources: bool,
    /// The owning tasks. `None` represents resources outside any module.
    tasks: BTreeSet<Option<String>>,
}

impl StateOutline {
    /// Whether this state equals `other` or is a later version of it.
    pub fn is_same_or_newer(&self, other: &Self) -> bool {
        self.version
            .as_ref()
            .zip(other.version.as_ref())
            .is_some_and(|(version, other)| version.is_same_or_newer(other))
    }

    /// Whether the state has resources and all of them belong to `task`. A run would destroy any others.
    pub fn belongs_only_to(&self, task: &str) -> bool {
        self.tasks.iter().map(Option::as_deref).eq([Some(task)])
    }

    /// Returns a task other than `task` that has resources in this state.
    pub fn other_task(&self, task: &str) -> Option<&str> {
        self.tasks.iter().flatten().map(String::as_str).find(|other| *other != task)
    }
}

/// Why the contents of a state cannot be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ListingError {
    /// The state is encrypted, and only OpenTofu has the key.
    #[error("it is encrypted by OpenTofu")]
    Encrypted,
    /// The format is not recognized. The parse error is omitted, because it may quote a secret.
    #[error("it is not in Terraform state format version 4")]
    UnknownFormat,
}

/// A state's resources and outputs, for display.
#[derive(Debug)]
pub struct StateListing<'a> {
    /// The outputs of the root module, by name.
    pub outputs: BTreeMap<String, RootOutput<'a>>,
    resources: Vec<StateFileResource>,
}

impl StateListing<'_> {
    /// Returns all resource instances, in state file order.
    pub fn instances(&self) -> impl Iterator<Item = ResourceInstance<'_>> {
        self.resources.iter().flat_map(|resource| {
            resource.instances.iter().map(move |instance| {
                let status = instance.deposed.map(|_| "deposed").or(instance.status.as_deref());
                ResourceInstance { address: resource.address(instance), kind: &resource.kind, status }
            })
        })
    }
}

/// An output of the root module.
#[derive(Debug, Deserialize)]
pub struct RootOutput<'a> {
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    /// Whether Terraform marks the value as sensitive.
    #[serde(default)]
    pub sensitive: bool,
}

impl RootOutput<'_> {
    /// Returns the value as JSON, unless it is sensitive.
    pub fn value(&self) -> Option<&str> {
        (!self.sensitive).then(|| self.value.map_or("null", RawValue::get))
    }
}

/// A managed resource instance, with hashes of its `id` attribute and of all its attributes.
#[derive(Debug)]
pub(super) struct ManagedObject {
    pub(super) address: String,
    pub(super) kind: String,
    pub(super) id: Option<u64>,
    pub(super) attributes: u64,
}

/// One instance of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceInstance<'a> {
    /// The address, as `terraform state list` prints it.
    pub address: String,
    /// The resource type.
    pub kind: &'a str,
    /// `tainted` or `deposed`, if the next run will destroy the instance for that reason.
    pub status: Option<&'a str>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StateFileResource {
    module: Option<String>,
    mode: String,
    #[serde(rename = "type")]
    kind: String,
    name: String,
    instances: Vec<StoredInstance>,
}

impl StateFileResource {
    /// Returns the owning task. The generated configuration names its only module after the task.
    pub(super) fn task(&self) -> Option<&str> {
        self.module.as_deref()?.strip_prefix("module.")?.split('.').next()
    }

    fn is_managed(&self) -> bool {
        self.mode != "data"
    }

    fn address(&self, instance: &StoredInstance) -> String {
        let module = self.module.as_ref().map_or_else(String::new, |module| format!("{module}."));
        let data = if self.is_managed() { "" } else { "data." };
        let index = instance.index_key.as_ref().map_or_else(String::new, |key| format!("[{key}]"));
        format!("{module}{data}{}.{}{index}", self.kind, self.name)
    }
}

#[derive(Debug, Deserialize)]
struct StoredInstance {
    index_key: Option<Value>,
    status: Option<String>,
    deposed: Option<IgnoredAny>,
    attributes: Option<Attributes>,
}

#[derive(Debug, Deserialize)]
struct Attributes {
    #[serde(default)]
    id: Value,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_match_terraform_and_sensitive_output_values_are_omitted() {
        let instances = json!([{"index_key": "a\"b", "status": "tainted"}, {"index_key": 1, "deposed": "00ab"}]);
        let text = json!({
            "version": 4,
            "outputs": {"door": {"value": "swordfish", "sensitive": true}, "size": {"value": [1]}},
            "resources": [
                {"module": "module.m", "mode": "managed", "type": "t", "name": "n", "instances": instances},
                {"mode": "data", "type": "t", "name": "d", "instances": [{"attributes": {"id": "1"}}]},
            ],
        })
        .to_string();
        let state = StateFile::read(text.as_bytes()).listing().unwrap();
        let listed: Vec<_> =
            state.instances().map(|it| format!("{} {}", it.address, it.status.unwrap_or("-"))).collect();
        assert_eq!(listed, [r#"module.m.t.n["a\"b"] tainted"#, "module.m.t.n[1] deposed", "data.t.d -"]);
        assert_eq!((state.outputs["door"].value(), state.outputs["size"].value()), (None, Some("[1]")));
    }

    #[test]
    fn a_state_that_cannot_be_read_is_not_empty() {
        let refusal = |text: &str| StateFile::read(text.as_bytes()).listing().unwrap_err();
        assert_eq!(refusal(r#"{"serial": 1, "encrypted_data": "x"}"#), ListingError::Encrypted);
        for text in [r#"{"version": 3}"#, r#"{"version": 4, "resources": 7}"#, "{"] {
            assert_eq!(refusal(text), ListingError::UnknownFormat, "{text}");
        }
    }

    #[test]
    fn resources_belong_to_the_task_whose_module_has_them() {
        let outline =
            |resources: &str| StateFile::read(format!(r#"{{"resources": [{resources}]}}"#).as_bytes()).outline();
        for (resources, is_of_web, other) in [
            (r#"{"module": "module.web"}, {"module": "module.web.module.inner"}"#, true, None),
            (r#"{"module": "module.web"}, {"type": "aws_vpc"}"#, false, None),
            (r#"{"module": "module.web2"}"#, false, Some("web2")),
            ("", false, None),
        ] {
            let outline = outline(resources);
            assert_eq!((outline.belongs_only_to("web"), outline.other_task("web")), (is_of_web, other), "{resources}");
            assert_eq!(outline.has_resources, !resources.is_empty());
        }
    }

    #[test]
    fn data_sources_are_not_managed_and_an_unreadable_state_may_have_resources() {
        assert!(!StateFile::read(br#"{"resources":[{"mode":"data"}]}"#).has_managed_resources());
        for text in [r#"{"resources":[{"mode":"data"},{"mode":"managed"}]}"#, r#"{"encrypted_data":"x"}"#, "["] {
            let file = StateFile::read(text.as_bytes());
            assert!(file.has_managed_resources() && file.outline().has_resources, "{text}");
        }
    }
}
