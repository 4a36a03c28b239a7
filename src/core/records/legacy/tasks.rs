//! Task storage before cluster version 7. The cluster stores a task's module, its variables, and a hash of what it
//! watches. The rest of a file-defined task comes from the leader's configuration files.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};

use crate::definition::TaskSpec;
use crate::definition::review::Approval;
use crate::definition::spec::{Condition, TerraformWork, Work};
use crate::records::{Owner, REVISION_CONTENT, Record, Register, TASK, Undecodable, Values};
use crate::registry::{
    self, DefinitionDiff, Files, LocalConfig, PendingChanges, Secrets, Task, TaskId, TaskOrigin, TaskRecord,
    TaskRevision, plain_variables,
};
use crate::revision::{Digest, Layer, ModuleSnapshot, RevisionId};
use crate::task::TaskName;

/// The module, providers and variables that a task's runs use. The content is keyed by task name.
const MODULE: Record<ModuleSnapshot> = Record::json("revision/", 6).owned_by(Owner::Task);
/// The current and previous conditions and module inputs of a file-defined task.
const WATCHED: Record<WatchHashes> = Record::json("watched/", 6).owned_by(Owner::Task);
pub(in crate::records) const REGISTERS: &[Register] = &[MODULE.register, WATCHED.register];

/// Hashes of a task's condition and module inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct WatchHashes {
    current: RevisionId,
    /// Identifies the data directory of the leader that stored the current hash.
    instance: String,
    /// Previous hashes, oldest first.
    replaced: Vec<RevisionId>,
}

fn watched_hash(spec: &TaskSpec) -> RevisionId {
    let condition = Some(&spec.condition).filter(|it| !matches!(it, Condition::Schedule { .. }));
    Digest::of(&(condition, &spec.inputs)).short()
}

/// How an agent's task definition compares with the previous leader's, of which only a hash is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefinitionMatch {
    /// The hashes match, or there is nothing to compare.
    Same,
    /// The hashes differ, but possibly only because of agent-specific paths, arguments or secrets.
    Unknown,
    /// The definitions differ in a setting that all agents should share.
    Different,
}

/// A task's registers in the legacy format.
#[derive(Debug, Clone, Default)]
pub struct LegacyTask {
    pub(in crate::records) record: Option<TaskRecord>,
    module: Option<ModuleSnapshot>,
    watched: Option<WatchHashes>,
    /// The variables from the module content, if it was loaded.
    variables: Option<BTreeMap<String, String>>,
}

impl LegacyTask {
    /// Creates a task with no stored module.
    pub(in crate::records) fn new(record: &TaskRecord) -> Self {
        let (id, pending_changes, secrets) = (TaskId::default(), PendingChanges::default(), Secrets::default());
        Self {
            record: Some(TaskRecord {
                id,
                current: 0,
                outcomes: BTreeMap::new(),
                pending_changes,
                secrets,
                ..record.clone()
            }),
            ..Self::default()
        }
    }

    /// Reads the legacy registers of the tasks in `records`.
    pub(in crate::records) fn read(
        records: &BTreeMap<TaskName, TaskRecord>,
        values: &Values,
        undecodable: &mut Undecodable,
    ) -> BTreeMap<TaskName, Self> {
        let (mut modules, mut watched) =
            (MODULE.decode_all(values, undecodable), WATCHED.decode_all(values, undecodable));
        let task = |(name, record): (&TaskName, _)| {
            (name.clone(), Self { module: modules.remove(name), watched: watched.remove(name), ..Self::new(record) })
        };
        records.iter().map(task).collect_map()
    }

    /// Discards the stored module, for an agent that runs from its own configuration files.
    pub(in crate::records) fn discard_module(&mut self) {
        (self.module, self.watched) = (None, None);
    }

    fn spec<'a>(&'a self, name: &str, local_config: &'a LocalConfig) -> Option<&'a TaskSpec> {
        match &self.record.as_ref().filter(|record| !record.deleted)?.origin {
            TaskOrigin::Files { .. } => local_config.spec(name),
            TaskOrigin::Api { spec, .. } => Some(spec),
        }
    }

    /// Whether the task's variables still have to be loaded from the module content.
    pub fn is_missing_variables(&self, name: &str, local_config: &LocalConfig) -> bool {
        let module_and_spec =
            self.module.as_ref().zip(self.spec(name, local_config).filter(|spec| spec.module().is_some()));
        self.variables.is_none()
            && module_and_spec.is_some_and(|(module, spec)| module.variables != Digest::of(&plain_variables(spec)))
    }

    /// Loads the variables from the encoded module content.
    pub fn set_content(&mut self, value: &[u8]) {
        self.variables = REVISION_CONTENT.decode(value).map(|content| content.variables);
    }

    /// Reconstructs the task as it last ran, as far as the registers and this agent's configuration files allow.
    pub(in crate::records) fn reconstruct(&self, name: &TaskName, local_config: &LocalConfig) -> Task {
        let mut record = self.record.clone().unwrap_or_default();
        let build_revision = |spec: &TaskSpec| {
            let base_revision = TaskRevision {
                author: "an earlier release".to_owned(),
                ..TaskRevision::new(spec, &local_config.machine().providers)
            };
            if spec.module().is_none() {
                return base_revision;
            }
            let Some(module) = &self.module else { return base_revision };
            TaskRevision {
                number: module.number.max(1),
                created_at: module.origin.at,
                cause: module.origin.cause,
                module: Some(module.clone().into()),
                layers: vec![Layer { key: name.to_string(), ..Layer::default() }],
                ..base_revision.with_source_of(module, self.variables.as_ref())
            }
        };
        let shadowed_digest = Some(local_config.digest(name).unwrap_or_default());
        let (effective_files, revision) = match self.spec(name, local_config) {
            None if record.deleted => (Files { definition: shadowed_digest, ..Files::default() }, None),
            // The task is defined only in another agent's configuration files. Retain its pinned module and provider
            // versions until this agent has those files.
            None => {
                let (module, version, variables) = (String::new(), String::new(), BTreeMap::new());
                let work = Work::Terraform(TerraformWork { module, version, providers: Vec::new(), variables });
                (Files::default(), self.module.is_some().then(|| build_revision(&TaskSpec::new(name, work))))
            }
            Some(spec) => {
                let revision = build_revision(spec);
                let mut effective_files = revision.files();
                record.current = revision.number;
                if let TaskOrigin::Api { shadow, .. } = &record.origin {
                    (effective_files.definition, record.secrets) =
                        (shadow.as_ref().and(shadowed_digest), Secrets::split(spec).1);
                    effective_files.settings = None;
                } else {
                    record.update_from_config(spec);
                }
                (effective_files, Some(revision))
            }
        };
        record.pending_changes = PendingChanges::new(effective_files.clone(), effective_files);
        Task { record, revisions: revision.into_iter().map(Arc::new).collect() }
    }

    /// Whether [`Self::reconstruct`] might combine a condition and a module that were never configured together.
    /// `instance` identifies this agent's data directory.
    pub fn condition_differs(&self, name: &str, local_config: &LocalConfig, instance: &str) -> bool {
        let spec = self.spec(name, local_config).filter(|spec| spec.module().is_some());
        let Some((spec, watched)) = spec.zip(self.watched.as_ref()) else { return false };
        let source_digest = local_config.machine().providers.definition(spec).map(|definition| definition.digest());
        let module_differs = |it: &ModuleSnapshot| {
            (Some(it.definition.digest()), it.variables) != (source_digest, Digest::of(&plain_variables(spec)))
        };
        let is_replaced = watched.replaced.contains(&watched_hash(spec)) && watched.instance != instance;
        watched.current != watched_hash(spec) && (is_replaced || self.module.as_ref().is_some_and(module_differs))
    }

    /// Returns the stored task record.
    pub fn record(&self) -> Option<&TaskRecord> {
        self.record.as_ref()
    }

    /// Compares this agent's definition with the stored hash.
    pub fn match_definition(&self, name: &str, local_config: &LocalConfig) -> DefinitionMatch {
        let Some((record, spec)) = self.record.as_ref().zip(self.spec(name, local_config)) else {
            return DefinitionMatch::Same;
        };
        let TaskOrigin::Files { hash, enabled } = &record.origin else { return DefinitionMatch::Same };
        let matches_hash = |spec: &TaskSpec| {
            registry::is_hash_of(hash, spec) || registry::is_hash_of(hash, &self.with_stored_module(spec, record))
        };
        if matches_hash(spec) {
            return DefinitionMatch::Same;
        }
        // `approval` has so few values that trying them shows whether it is the difference.
        for approval in Approval::ALL {
            let mut candidate = spec.clone();
            candidate.run.review.approval = approval;
            if matches_hash(&candidate) {
                return DefinitionMatch::Different;
            }
        }
        let has_local_values = self.module.is_none()
            || Secrets::split(spec).1 != Secrets::default()
            || !spec.working_dir.ends_with(name)
            || !spec.run.review.policy.is_empty();
        let watches_differ = self.watched.as_ref().is_some_and(|watched| watched.current != watched_hash(spec));
        if has_local_values && !watches_differ && *enabled == spec.enabled {
            DefinitionMatch::Unknown
        } else {
            DefinitionMatch::Different
        }
    }

    /// Returns `spec` with the stored source and variables, and the previous leader's path for a local module.
    fn with_stored_module(&self, spec: &TaskSpec, record: &TaskRecord) -> TaskSpec {
        let mut spec = spec.clone();
        if let Some(module) = &self.module {
            registry::set_source(&mut spec, &module.definition, self.variables.as_ref());
        }
        if registry::module_directory(&spec).is_some()
            && let (Work::Terraform(work), Some(path)) = (&mut spec.work, &record.module)
        {
            work.module.clone_from(path);
        }
        spec
    }

    /// Returns the stored hash and this agent's definition without secrets, if they match.
    pub(in crate::records) fn matching_definition(
        &self,
        name: &str,
        local_config: &LocalConfig,
    ) -> Option<(registry::Hash, TaskSpec)> {
        let hash = self.record.as_ref()?.files_hash()?;
        let spec = self.spec(name, local_config)?;
        (self.match_definition(name, local_config) == DefinitionMatch::Same)
            .then(|| (hash.clone(), Secrets::split(spec).0))
    }

    /// Whether this agent has a module or variables that a later revision has replaced.
    pub fn is_outdated(&self, name: &str, local_config: &LocalConfig, files: &Files) -> bool {
        let Some((module, spec)) = self.module.as_ref().zip(self.spec(name, local_config)) else { return false };
        let source_digest = local_config.machine().providers.definition(spec).map(|definition| definition.digest());
        let mut parts = files.parts.values().copied().chain(source_digest).chain([Digest::of(&plain_variables(spec))]);
        parts.any(|part| module.replaced.contains(&part.short()))
    }

    /// Returns how this agent's task definition differs from the one in the leader's configuration files.
    pub(in crate::records) fn definition_diff(&self, local_config: Option<&TaskSpec>) -> Option<DefinitionDiff> {
        match (&self.record.as_ref()?.origin, local_config) {
            (TaskOrigin::Files { hash, .. } | TaskOrigin::Api { shadow: Some(hash), .. }, Some(local_config))
                if registry::is_hash_of(hash, local_config) =>
            {
                None
            }
            (_, Some(_)) => Some(DefinitionDiff::Changed),
            (TaskOrigin::Files { .. }, None) => Some(DefinitionDiff::MissingHere),
            (TaskOrigin::Api { .. }, None) => None,
        }
    }

    /// Returns the writes that store a task in the legacy format, which has neither unvalidated nor past revisions.
    /// Pass the leader's `instance` to also record what the task watches.
    pub fn write(&mut self, name: &TaskName, task: &mut Task, instance: Option<&str>) -> Vec<Entry> {
        let is_removed = task.record.deleted && task.record.pending_changes.files_in_effect().definition.is_none();
        let record = if is_removed { None } else { Self::new(&task.record).record };
        let mut entries = Vec::new();
        if self.record != record {
            entries.push(record.as_ref().map_or_else(|| TASK.delete(name), |record| TASK.put(name, record)));
            self.record = record;
        }
        if task.record.deleted {
            self.watched = None;
            entries.extend(self.module.take().map(|_| REVISION_CONTENT.delete(name)));
            task.revisions.iter_mut().map(Arc::make_mut).for_each(|revision| revision.layers.clear());
        }
        let Some(current) = task.current().cloned() else { return entries };
        task.revisions.retain(|revision| revision.number >= current.number);
        if let (Some(module), [Layer { pending_content: Some(content), is_local: false, .. }]) =
            (&current.module, &current.layers[..])
            && self.module.as_ref() != Some(module)
        {
            let content = current.content([(**content).clone()]);
            entries.extend([MODULE.put(name, module), REVISION_CONTENT.put(name, &content)]);
            self.module = Some(ModuleSnapshot::clone(module));
        }
        let current_hash = watched_hash(&current.spec);
        if let Some(instance) = instance
            && task.is_file_defined()
            && current.spec.module().is_some()
            && self.watched.as_ref().is_none_or(|stored| stored.current != current_hash)
        {
            let previous_hashes =
                self.watched.iter().flat_map(|stored| stored.replaced.iter().chain([&stored.current]));
            let replaced = previous_hashes.copied().filter(|hash| *hash != current_hash).collect();
            let watched =
                self.watched.insert(WatchHashes { current: current_hash, instance: instance.to_owned(), replaced });
            entries.push(WATCHED.put(name, watched));
        }
        entries
    }

    /// Returns the writes that delete the obsolete legacy registers once the task is stored in full.
    pub fn delete(self, name: &TaskName, task: &Task) -> Vec<Entry> {
        let is_used = task.revisions.iter().flat_map(|it| &it.layers).any(|layer| *name == layer.key);
        let content = (self.module.is_some() && !is_used).then(|| REVISION_CONTENT.delete(name));
        let record = self.record.map(|_| TASK.delete(name));
        [record, content, self.module.map(|_| MODULE.delete(name)), self.watched.map(|_| WATCHED.delete(name))]
            .into_iter()
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_approval_setting_is_not_treated_as_a_per_agent_override() {
        let spec = |approval, working_dir: &str| {
            let work = TerraformWork {
                module: "a/b/c".to_owned(),
                version: String::new(),
                providers: Vec::new(),
                variables: BTreeMap::new(),
            };
            let mut spec = TaskSpec { working_dir: working_dir.into(), ..TaskSpec::new("t", Work::Terraform(work)) };
            spec.run.review.approval = approval;
            spec
        };
        let mut record = registry::TaskRecord { deleted: false, ..registry::TaskRecord::default() };
        record.update_from_config(&spec(Approval::Always, "/one"));
        let matched = |local_config| {
            LegacyTask::new(&record)
                .match_definition("t", &LocalConfig::new(vec![local_config], registry::LocalSettings::default()))
        };
        assert_eq!(matched(spec(Approval::Always, "/one")), DefinitionMatch::Same);
        assert_eq!(matched(spec(Approval::Always, "/two")), DefinitionMatch::Unknown);
        assert_eq!(matched(spec(Approval::Never, "/one")), DefinitionMatch::Different);
    }
}
