//! Changes to a task's inputs since the previous run: names, counts and addresses, but never values.
//!
//! The leader compares the inputs with those of the previous run. The names and hashes of the latest run's inputs are
//! persisted ([`InputHashes`]), so that the next leader can do the same for its first run of the task. If there were
//! too many to store, the API reports the changes as unknown. A hash cannot name a removed instance, so the next leader
//! also uses the instances in `progress/<task>`, if the task has that record.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::{Keep, truncate};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::output::Inputs;
use crate::access::{Role, ScopedRoles};
use crate::definition::spec::{RunOptions, TaskSpec, Work};
use crate::definition::{Data, Instance, Query};
use crate::extensible::is_default;
use crate::rollout::RolloutOrder;
use crate::rollout::wait::InstanceName;

/// The maximum number of names listed per run, which keeps the list readable and small to store.
pub(super) const NAMES_MAX: usize = 12;
/// The maximum length of a name, in bytes.
const NAME_MAX: usize = 96;
/// The maximum number of inputs whose hashes are stored.
const STORED_HASHES_MAX: usize = 100;

/// The kind of a changed input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangedKind {
    /// Instances of a service.
    Service,
    /// A service name in the catalog, or its tags.
    CatalogService,
    /// A Consul KV key.
    Key,
    /// A cluster member.
    Member,
    /// A module variable.
    Variable,
    /// The task definition.
    Definition,
    /// The task's module files.
    Module,
}

impl ChangedKind {
    /// All kinds of changed input.
    pub const ALL: [Self; 7] =
        [Self::Service, Self::CatalogService, Self::Key, Self::Member, Self::Variable, Self::Definition, Self::Module];

    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::CatalogService => "catalog-service",
            Self::Key => "key",
            Self::Member => "member",
            Self::Variable => "variable",
            Self::Definition => "definition",
            Self::Module => "module",
        }
    }
}

/// Change counts for the inputs that share a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputChange {
    /// The kind of input.
    pub kind: ChangedKind,
    /// The input name, such as a service name.
    pub name: String,
    /// The number of added items, such as instances of a service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub added: u32,
    /// The number of removed items.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removed: u32,
    /// The number of changed items.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changed: u32,
}

/// How an input changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeAction {
    /// The input was removed.
    Removed,
    /// The input was added.
    Added,
    /// The input's contents changed.
    Changed,
}

/// A changed instance, key, member or catalog service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangedItem {
    /// How the item changed.
    pub change: ChangeAction,
    /// The kind of input.
    pub kind: ChangedKind,
    /// The item's name, or the ID for an instance.
    pub name: String,
    /// The address and port of an instance.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<String>,
}

/// All input changes that preceded a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputChanges {
    /// The first [`NAMES_MAX`] changes, sorted by kind and name.
    pub names: Vec<InputChange>,
    /// The number of entries omitted from `names`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "more")]
    pub omitted_names: u32,
    /// The first [`NAMES_MAX`] changed items: removals, then additions, then modifications.
    #[serde(default, skip_serializing_if = "is_default")]
    pub causes: Vec<ChangedItem>,
    /// The number of entries omitted from `causes`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "more_causes")]
    pub omitted_causes: u32,
}

impl ChangedItem {
    /// Whether the item is an instance with this ID. Only the start of a long ID is stored.
    pub fn has_id(&self, id: &str) -> bool {
        self.kind == ChangedKind::Service && self.name == truncate(id, NAME_MAX, Keep::Start)
    }

    /// Whether a name is the ID of this changed instance of `task`, or its address if the caller may see that.
    pub fn has_name(&self, name: &InstanceName, task: &str, roles: &ScopedRoles) -> bool {
        let has_address = || self.address.as_deref().is_some_and(|address| name.matches_endpoint(address));
        self.has_id(name.as_str()) || has_address() && roles.allows_task(Role::Operate, task)
    }
}

impl InputChanges {
    /// Whether no input changed. New output from a health check counts as a changed instance, but is not a cause.
    pub(super) fn is_only_noise(&self) -> bool {
        let is_noise = |input: &InputChange| input.kind == ChangedKind::Service && input.added + input.removed == 0;
        self.causes.is_empty() && self.omitted_causes + self.omitted_names == 0 && self.names.iter().all(is_noise)
    }

    /// Returns the causes as one line, such as `-web-1 10.0.0.1:80, +web-7 10.0.0.7:80`, or `None` if there are none.
    pub(super) fn describe_causes(&self) -> Option<String> {
        let describe = |ChangedItem { change, name, address, .. }: &ChangedItem| {
            let sign = match change {
                ChangeAction::Removed => '-',
                ChangeAction::Added => '+',
                ChangeAction::Changed => '~',
            };
            address.as_ref().map_or_else(|| format!("{sign}{name}"), |address| format!("{sign}{name} {address}"))
        };
        let omitted = (self.omitted_causes > 0).then(|| format!("{} not listed", self.omitted_causes));
        let parts: Vec<String> = self.causes.iter().map(describe).chain(omitted).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// Returns the IDs of the removed instances that `causes` lists.
    pub(super) fn removed_ids(&self) -> impl Iterator<Item = &str> {
        let is_removal = |it: &&ChangedItem| it.kind == ChangedKind::Service && it.change == ChangeAction::Removed;
        self.causes.iter().filter(is_removal).map(|it| it.name.as_str())
    }

    /// Returns the services that lost instances, unless [`Self::removed_ids`] has all of those instances.
    pub(super) fn services_with_unlisted_removals(&self) -> impl Iterator<Item = &str> {
        let services = self.names.iter().filter(|it| it.kind == ChangedKind::Service && it.removed > 0);
        let is_incomplete = services.clone().map(|it| it.removed as usize).sum::<usize>() > self.removed_ids().count();
        services.filter(move |_| is_incomplete).map(|it| it.name.as_str())
    }

    /// Omits the changes that the revision overrides. This leader's definition may differ from the previous leader's
    /// without any effect.
    #[must_use]
    pub(super) fn without_revision(&self, spec: &TaskSpec) -> Self {
        let has_effect = |change: &&InputChange| match change.kind {
            ChangedKind::Variable => spec.run.sensitive.contains(&change.name),
            ChangedKind::Definition => change.name != "module",
            _ => true,
        };
        Self { names: self.names.iter().filter(has_effect).cloned().collect(), ..self.clone() }
    }

    /// Adds a change to the task's module files.
    #[must_use]
    pub(super) fn with_module_change(&self, source: &str) -> Self {
        let mut changes = self.clone();
        let name = stored_name(source);
        changes.names.push(InputChange { kind: ChangedKind::Module, name, added: 0, removed: 0, changed: 1 });
        changes
    }
}

/// The inputs of a run as names and hashes: small, and without readable values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputHashes {
    /// The hashed key and value of each input, grouped by kind and name. `None` if there were too many inputs.
    pub by_name: Option<BTreeMap<(ChangedKind, String), BTreeMap<u32, u32>>>,
}

/// The inputs of a run.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AttemptInputs {
    pub(super) spec: Arc<TaskSpec>,
    pub(super) inputs: Inputs,
}

impl AttemptInputs {
    /// Returns the hashed form of the inputs, for storage.
    pub(super) fn hashes(&self) -> InputHashes {
        let members = members_by_id(self.inputs.members.as_ref());
        let data_sizes = self.inputs.data.values().map(|data_sizes| data_sizes.len());
        if members.len() + data_sizes.sum::<usize>() + variables(&self.spec).len() > STORED_HASHES_MAX {
            return InputHashes { by_name: None };
        }
        let mut by_name: BTreeMap<(ChangedKind, String), BTreeMap<u32, u32>> = BTreeMap::new();
        let mut add = |kind, name: &str, key_hash: u32, value_hash: u32| {
            by_name.entry((kind, stored_name(name))).or_default().insert(key_hash, value_hash);
        };
        for (id, member) in members {
            add(ChangedKind::Member, id, 0, hash(member));
        }
        for data in self.inputs.data.values().map(|data| Some(data.as_ref())) {
            for ((service, key), instance) in instances(data.map_or(&[], Data::instances)) {
                add(ChangedKind::Service, service, hash(&key), hash(instance));
            }
            for (name, tags) in catalog(data) {
                add(ChangedKind::CatalogService, name, 0, hash(tags));
            }
            for (key, value) in kv_pairs(data) {
                add(ChangedKind::Key, key, 0, hash(value));
            }
        }
        for (name, value) in variables(&self.spec) {
            add(ChangedKind::Variable, name, 0, hash(value));
        }
        for (part, value_hash) in definition_hashes(&self.spec) {
            add(ChangedKind::Definition, part, 0, value_hash);
        }
        InputHashes { by_name: Some(by_name) }
    }

    /// Returns the changes since a run under another leader, or `None` if unknown.
    pub(super) fn changes_since_failover(
        &self,
        hashes: Option<&InputHashes>,
        order: &RolloutOrder,
    ) -> Option<InputChanges> {
        let stored: Vec<&Instance> = order.possibly_applied(&self.spec.name).collect();
        hashes
            .and_then(|hashes| self.changes_since_hashes(hashes, &stored))
            .or_else(|| self.instance_changes_since(order.last_applied(&self.spec.name)))
    }

    /// Compares only the instances. If they are the same or unknown, so are the changes.
    fn instance_changes_since<'a>(
        &self,
        applied: impl Iterator<Item = (&'a Query, &'a [Instance])>,
    ) -> Option<InputChanges> {
        let mut counts = ChangeCounts::default();
        for (query, before) in applied {
            counts.compare_instances(before, self.inputs.data.get(query).map_or(&[], |data| data.instances()));
        }
        Some(counts.into_changes()).filter(|changes| !changes.causes.is_empty())
    }

    /// Compares with the hashes of an earlier run. `stored` has the instances that the task may have applied.
    fn changes_since_hashes(&self, before: &InputHashes, stored: &[&Instance]) -> Option<InputChanges> {
        let before = before.by_name.as_ref()?;
        let after = self.hashes().by_name?;
        let mut counts = ChangeCounts::default();
        let empty = BTreeMap::new();
        let keys = before.keys().chain(after.keys()).collect_set();
        let current_instances = self.inputs.data.values().flat_map(|data| data.instances());
        // The latest version of an instance comes last, and replaces the others.
        let mut instances_by_hash: BTreeMap<u32, &Instance> = BTreeMap::new();
        for instance in stored.iter().rev().copied().chain(current_instances) {
            instances_by_hash.insert(hash(&instance.key()), instance);
        }
        for key @ (kind, name) in keys {
            for (key_hash, change, ..) in
                differences(before.get(key).unwrap_or(&empty), after.get(key).unwrap_or(&empty))
            {
                counts.record(*kind, name, change);
                match instances_by_hash.get(key_hash) {
                    _ if *kind != ChangedKind::Service => {}
                    Some(instance) => counts.add_instance_cause(change, instance),
                    // Only the hash of this removed instance is stored.
                    None => counts.omitted_causes += 1,
                }
            }
        }
        Some(counts.into_changes())
    }

    /// Returns the changes since the previous run.
    pub(super) fn changes_since(&self, before: &Self) -> InputChanges {
        let mut counts = ChangeCounts::default();
        counts.compare_definitions(&before.spec, &self.spec);
        counts.compare_members(before.inputs.members.as_ref(), self.inputs.members.as_ref());
        for (query, after) in &self.inputs.data {
            match before.inputs.data.get(query) {
                Some(before) if Arc::ptr_eq(before, after) => {}
                Some(before) => counts.compare_data(Some(before), Some(after)),
                None => counts.compare_data(None, Some(after)),
            }
        }
        for (query, before) in &before.inputs.data {
            if !self.inputs.data.contains_key(query) {
                counts.compare_data(Some(before), None);
            }
        }
        counts.into_changes()
    }
}

/// Returns the keys whose values differ, each with its latest and previous value.
fn differences<'a, K: Ord, V: PartialEq>(
    before: &'a BTreeMap<K, V>,
    after: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, ChangeAction, &'a V, Option<&'a V>)> {
    let added_or_changed = after.iter().filter_map(|(key, value)| match before.get(key) {
        None => Some((key, ChangeAction::Added, value, None)),
        Some(old) => (old != value).then_some((key, ChangeAction::Changed, value, Some(old))),
    });
    added_or_changed.chain(
        before
            .iter()
            .filter(|(key, _)| !after.contains_key(*key))
            .map(|(key, old)| (key, ChangeAction::Removed, old, None)),
    )
}

/// The changes that a comparison has found so far.
#[derive(Debug, Default)]
struct ChangeCounts {
    /// The counts per kind and name, indexed by [`ChangeAction`].
    counts: BTreeMap<(ChangedKind, String), [u32; 3]>,
    causes: Vec<ChangedItem>,
    omitted_causes: u32,
}

impl ChangeCounts {
    fn record(&mut self, kind: ChangedKind, name: &str, change: ChangeAction) {
        self.counts.entry((kind, stored_name(name))).or_default()[change as usize] += 1;
        if matches!(kind, ChangedKind::CatalogService | ChangedKind::Key | ChangedKind::Member) {
            self.add_cause(ChangedItem { change, kind, name: stored_name(name), address: None });
        }
    }

    /// Adds a changed instance to the causes, with its address.
    fn add_instance_cause(&mut self, change: ChangeAction, instance: &Instance) {
        self.add_cause(ChangedItem {
            change,
            kind: ChangedKind::Service,
            name: stored_name(&instance.id),
            address: Some(endpoint(instance)),
        });
    }

    /// Inserts a changed item into the sorted list. Items beyond the limit are only counted.
    fn add_cause(&mut self, cause: ChangedItem) {
        self.causes.insert(self.causes.partition_point(|other| *other <= cause), cause);
        self.omitted_causes += u32::from(self.causes.len() > NAMES_MAX);
        self.causes.truncate(NAMES_MAX);
    }

    fn compare<V: PartialEq>(
        &mut self,
        kind: ChangedKind,
        before: &BTreeMap<&String, V>,
        after: &BTreeMap<&String, V>,
    ) {
        differences(before, after).for_each(|(name, change, ..)| self.record(kind, name, change));
    }

    fn compare_members(&mut self, before: Option<&Value>, after: Option<&Value>) {
        if before != after {
            self.compare(ChangedKind::Member, &members_by_id(before), &members_by_id(after));
        }
    }

    fn compare_instances(&mut self, before: &[Instance], after: &[Instance]) {
        let (prefix_len, suffix_len) = crate::definition::common_ends(before, after);
        let [before, after] = [before, after].map(|list| instances(&list[prefix_len..list.len() - suffix_len]));
        for ((service, _), change, instance, old) in differences(&before, &after) {
            self.record(ChangedKind::Service, service, change);
            // Changes in health check output would drown out the relevant ones.
            if old.is_none_or(|old| old.digest() != instance.digest()) {
                self.add_instance_cause(change, instance);
            }
        }
    }

    /// Adds the differences between two responses to a query.
    fn compare_data(&mut self, before: Option<&Data>, after: Option<&Data>) {
        match before.or(after) {
            Some(Data::Services(_)) => {
                self.compare_instances(before.map_or(&[], Data::instances), after.map_or(&[], Data::instances));
            }
            Some(Data::Catalog(_)) => {
                self.compare(ChangedKind::CatalogService, &catalog(before), &catalog(after));
            }
            Some(Data::Kv(_)) => self.compare(ChangedKind::Key, &kv_pairs(before), &kv_pairs(after)),
            None => {}
        }
    }

    /// Compares definitions: variables by name, everything else by the part of the definition.
    fn compare_definitions(&mut self, before: &Arc<TaskSpec>, after: &Arc<TaskSpec>) {
        if Arc::ptr_eq(before, after) || before == after {
            return;
        }
        self.compare(ChangedKind::Variable, &variables(before), &variables(after));
        let before = definition_hashes(before).map(|(_, value_hash)| value_hash);
        for ((part, after), before) in definition_hashes(after).into_iter().zip(before) {
            if after != before {
                self.record(ChangedKind::Definition, part, ChangeAction::Changed);
            }
        }
    }

    /// The changes, with at most [`NAMES_MAX`] names. The rest is only counted.
    fn into_changes(self) -> InputChanges {
        let omitted_names = u32::try_from(self.counts.len().saturating_sub(NAMES_MAX)).unwrap_or(u32::MAX);
        let names = self.counts.into_iter().take(NAMES_MAX);
        let names =
            names.map(|((kind, name), [removed, added, changed])| InputChange { kind, name, added, removed, changed });
        InputChanges { names: names.collect(), omitted_names, causes: self.causes, omitted_causes: self.omitted_causes }
    }
}

/// Formats an instance's address and port, as a run's causes list them.
pub(super) fn endpoint(instance: &Instance) -> String {
    match (stored_name(&instance.address), instance.port) {
        (host, 0) => host,
        (host, port) if host.contains(':') => format!("[{host}]:{port}"),
        (host, port) => format!("{host}:{port}"),
    }
}

/// Returns a name as it is stored and compared.
fn stored_name(name: &str) -> String {
    truncate(name, NAME_MAX, Keep::Start).to_owned()
}

fn hash(value: &(impl Serialize + ?Sized)) -> u32 {
    let hash = blake3::hash(&serde_json::to_vec(value).unwrap_or_default());
    u32::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1], hash.as_bytes()[2], hash.as_bytes()[3]])
}

/// The hashed parts of a definition, without its variables.
fn definition_hashes(spec: &TaskSpec) -> [(&'static str, u32); 4] {
    let work = match &spec.work {
        Work::Terraform(work) => {
            let mut work = work.clone();
            work.variables.clear();
            ("module", hash(&work))
        }
        Work::Command { argv } if spec.has_templates() => ("templates or command", hash(&(argv, &spec.run.templates))),
        Work::Command { argv } => ("command", hash(argv)),
    };
    let run = ("options of its runs", hash(&RunOptions { templates: Vec::new(), ..spec.run.clone() }));
    [work, ("condition", hash(&spec.condition)), ("module_input", hash(&spec.inputs)), run]
}

fn members_by_id(value: Option<&Value>) -> BTreeMap<&String, &Value> {
    value.and_then(Value::as_object).into_iter().flatten().collect_map()
}

fn catalog(data: Option<&Data>) -> BTreeMap<&String, &Vec<String>> {
    if let Some(Data::Catalog(names)) = data { names.iter().collect_map() } else { BTreeMap::new() }
}

fn kv_pairs(data: Option<&Data>) -> BTreeMap<&String, &String> {
    if let Some(Data::Kv(pairs)) = data { pairs.iter().collect_map() } else { BTreeMap::new() }
}

fn variables(spec: &TaskSpec) -> BTreeMap<&String, &String> {
    if let Work::Terraform(work) = &spec.work { work.variables.iter().collect_map() } else { BTreeMap::new() }
}

fn instances(list: &[Instance]) -> BTreeMap<(&str, String), &Instance> {
    list.iter().map(|instance| ((instance.name.as_str(), instance.key()), instance)).collect_map()
}

#[cfg(test)]
mod tests {
    use super::super::tests::command;
    use super::*;
    use crate::definition::Query;
    use crate::definition::consul_query::{CatalogQuery, KvQuery, ServiceQuery};

    fn instance(service: &str, id: &str, port: u16) -> Instance {
        Instance { name: service.to_owned(), id: id.to_owned(), address: "::1".to_owned(), port, ..Instance::default() }
    }

    fn run_inputs(members: &[&str], data: Vec<(Query, Data)>) -> AttemptInputs {
        let members = members.iter().map(|id| ((*id).to_owned(), Value::Null)).collect();
        let data = data.into_iter().map(|(query, data)| (query, Arc::new(data))).collect();
        AttemptInputs {
            spec: Arc::new(command("t")),
            inputs: Inputs { members: Some(Value::Object(members)), data, ..Inputs::default() },
        }
    }

    fn told(changes: &InputChanges) -> Vec<(&str, &str, [u32; 3])> {
        let all = changes.names.iter();
        all.map(|it| (it.kind.as_str(), it.name.as_str(), [it.added, it.removed, it.changed])).collect()
    }

    #[test]
    fn names_are_reported_with_counts_and_no_values() {
        let web = || Query::from(ServiceQuery { name: "web".to_owned(), ..ServiceQuery::default() });
        let kv = || Query::from(KvQuery { path: "cfg".to_owned(), recurse: true, ..KvQuery::default() });
        let catalog = || Query::from(CatalogQuery::default());
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let before = run_inputs(
            &["a1", "a2"],
            vec![
                (web(), Data::Services(vec![instance("web", "1", 80), instance("web", "2", 80)].into())),
                (kv(), Data::Kv([pair("cfg/old", "x"), pair("cfg/pass", "hunter2")].into())),
            ],
        );
        let after = run_inputs(
            &["a1", "a3"],
            vec![
                (web(), Data::Services(vec![instance("web", "1", 81), instance("web", "3", 80)].into())),
                (kv(), Data::Kv([pair("cfg/pass", "hunter3")].into())),
                (catalog(), Data::Catalog([("api".to_owned(), Vec::new())].into())),
            ],
        );
        let changes = after.changes_since(&before);
        assert_eq!(
            told(&changes),
            [
                ("service", "web", [1, 1, 1]),
                ("catalog-service", "api", [1, 0, 0]),
                ("key", "cfg/old", [0, 1, 0]),
                ("key", "cfg/pass", [0, 0, 1]),
                ("member", "a2", [0, 1, 0]),
                ("member", "a3", [1, 0, 0]),
            ]
        );
        assert!(!format!("{changes:?}").contains("hunter"));
        // The next leader finds the same changes with the stored hashes.
        let mut changes = changes;
        let removed = ChangedItem {
            change: ChangeAction::Removed,
            kind: ChangedKind::Service,
            name: "2".to_owned(),
            address: Some("[::1]:80".to_owned()),
        };
        let names: Vec<_> = changes.causes.iter().map(|cause| cause.name.as_str()).collect();
        assert_eq!(names, ["2", "cfg/old", "a2", "3", "api", "a3", "1", "cfg/pass"]);
        assert_eq!(changes.causes.remove(0), removed, "the hashes do not name this one");
        assert_eq!(
            after.changes_since_hashes(&before.hashes(), &[]),
            Some(InputChanges { omitted_causes: 1, ..changes })
        );
        assert!(!format!("{:?}", before.hashes()).contains("hunter"));
        assert_eq!(after.changes_since(&after.clone()), InputChanges::default());
    }

    #[test]
    fn a_definition_change_reports_the_changed_field() {
        let before = run_inputs(&[], Vec::new());
        let spec = TaskSpec { work: Work::Command { argv: vec!["./other".to_owned()] }, ..command("t") };
        let after = AttemptInputs { spec: Arc::new(spec), inputs: before.inputs.clone() };
        assert_eq!(told(&after.changes_since(&before)), [("definition", "command", [0, 0, 1])]);
        assert_eq!(after.changes_since_hashes(&before.hashes(), &[]), Some(after.changes_since(&before)));
        let module = after.changes_since(&before).with_module_change("./edge");
        assert_eq!(told(&module)[1], ("module", "./edge", [0, 0, 1]));
    }

    #[test]
    fn names_beyond_the_limit_are_omitted_and_counted() {
        let empty = run_inputs(&[], Vec::new());
        let ids: Vec<String> = (0..40).map(|n| format!("m{n:02}")).collect();
        let all = run_inputs(&ids.iter().map(String::as_str).collect::<Vec<_>>(), Vec::new());
        let changes = all.changes_since(&empty);
        assert_eq!((changes.names.len(), changes.omitted_names), (NAMES_MAX, 28));
        assert_eq!((changes.causes.len(), changes.omitted_causes), (NAMES_MAX, 28));
        let ids: Vec<String> = (0..=STORED_HASHES_MAX).map(|n| format!("m{n}")).collect();
        let many = run_inputs(&ids.iter().map(String::as_str).collect::<Vec<_>>(), Vec::new());
        assert_eq!(
            (many.changes_since_hashes(&empty.hashes(), &[]), empty.changes_since_hashes(&many.hashes(), &[])),
            (None, None)
        );
    }
}
