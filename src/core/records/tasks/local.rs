//! Tasks that are stored without their definition, as in `alive` mode. The record has a hash of the definition, and
//! each agent takes the rest from its own configuration files.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::Entry;

use crate::definition::TaskSpec;
use crate::definition::spec::{TerraformWork, Work};
use crate::records::legacy::tasks::{self as legacy, LegacyModule};
use crate::records::{TASK, Undecodable, Values};
use crate::registry::{
    self, DefinitionDiff, Files, LocalConfig, Ownership, Secrets, Task, TaskId, TaskOrigin, TaskRecord, TaskRevision,
};
use crate::task::TaskName;

/// A task that has no stored revision.
#[derive(Debug, Clone, Default)]
pub struct LocalTask {
    pub(super) record: Option<TaskRecord>,
    pub(super) module: Option<LegacyModule>,
}

impl LocalTask {
    /// Creates a task from the fields of `record` that do not depend on revisions.
    pub(super) fn new(record: &TaskRecord) -> Self {
        let (id, ownership, secrets) = (TaskId::default(), Ownership::default(), Secrets::default());
        Self {
            record: Some(TaskRecord {
                id,
                current: 0,
                outcomes: BTreeMap::new(),
                ownership,
                secrets,
                ..record.clone()
            }),
            module: None,
        }
    }

    /// Reads the tasks in `records`, with the modules that cluster version 6 stored.
    pub(super) fn read(
        records: &BTreeMap<TaskName, TaskRecord>,
        values: &Values,
        undecodable: &mut Undecodable,
    ) -> BTreeMap<TaskName, Self> {
        let mut modules = legacy::MODULE.decode_all(values, undecodable);
        let task = |(name, record): (&TaskName, _)| {
            (name.clone(), Self { module: modules.remove(name).map(LegacyModule::new), ..Self::new(record) })
        };
        records.iter().map(task).collect_map()
    }

    fn spec<'a>(&'a self, name: &str, local_config: &'a LocalConfig) -> Option<&'a TaskSpec> {
        match &self.record.as_ref().filter(|record| !record.deleted)?.origin {
            TaskOrigin::Files { .. } => local_config.spec(name),
            TaskOrigin::Api { spec, .. } => Some(spec),
        }
    }

    /// Whether the task's variables still have to be loaded from the module content.
    pub fn is_missing_variables(&self, name: &str, local_config: &LocalConfig) -> bool {
        let spec = self.spec(name, local_config).filter(|spec| spec.module().is_some());
        self.module.as_ref().zip(spec).is_some_and(|(module, spec)| module.is_missing_variables(spec))
    }

    /// Loads the variables from the encoded module content.
    pub fn set_content(&mut self, value: &[u8]) {
        if let Some(module) = &mut self.module {
            module.set_content(value);
        }
    }

    /// Reconstructs the task as it last ran, as far as the registers and this agent's configuration files allow.
    pub(super) fn reconstruct(&self, name: &TaskName, local_config: &LocalConfig) -> Task {
        let mut record = self.record.clone().unwrap_or_default();
        let build_revision = |spec: &TaskSpec| {
            let base_revision = TaskRevision {
                author: "an earlier release".to_owned(),
                ..TaskRevision::new(spec, &local_config.machine().providers)
            };
            match self.module.as_ref().filter(|_| spec.module().is_some()) {
                Some(module) => module.add_to(base_revision),
                None => base_revision,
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
        record.ownership = Ownership::new(effective_files);
        Task { record, revisions: revision.into_iter().map(Arc::new).collect() }
    }

    /// Whether the previous leader's files defined the task differently, apart from the location of a local module.
    pub fn had_other_definition(&self, name: &str, local_config: &LocalConfig) -> bool {
        let Some((record, spec)) = self.record.as_ref().zip(self.spec(name, local_config)) else { return false };
        let TaskOrigin::Files { hash, .. } = &record.origin else { return false };
        let mut spec = spec.clone();
        if registry::module_directory(&spec).is_some()
            && let (Work::Terraform(work), Some(path)) = (&mut spec.work, &record.module)
        {
            work.module.clone_from(path);
        }
        !registry::is_hash_of(hash, &spec)
    }

    /// Returns how this agent's task definition differs from the one in the leader's configuration files.
    pub(super) fn definition_diff(&self, local_config: Option<&TaskSpec>) -> Option<DefinitionDiff> {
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

    /// Returns the write for a changed record, and drops the past revisions of `task`, which are not stored.
    pub fn write(&mut self, name: &TaskName, task: &mut Task) -> Option<Entry> {
        if let Some(current) = task.current().map(|it| it.number) {
            task.revisions.retain(|revision| revision.number >= current);
        }
        let is_removed = task.record.deleted && task.record.ownership.files_in_effect().definition.is_none();
        let record = if is_removed { None } else { Self::new(&task.record).record };
        let entry = record.as_ref().map_or_else(|| TASK.delete(name), |record| TASK.put(name, record));
        (std::mem::replace(&mut self.record, record) != self.record).then_some(entry)
    }

    /// Returns the writes that delete this form of the task, before it is stored with its revisions.
    pub fn delete(self, name: &TaskName, task: &Task) -> Vec<Entry> {
        self.record.map(|_| TASK.delete(name)).into_iter().chain(legacy::delete(name, task)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::review::Approval;
    use crate::registry::LocalSettings;

    #[test]
    fn only_the_location_of_a_local_module_may_differ_from_the_previous_leaders() {
        let spec = |module: &str, approval| {
            let (module, version, variables) = (module.to_owned(), String::new(), BTreeMap::new());
            let work = TerraformWork { module, version, providers: Vec::new(), variables };
            let mut spec = TaskSpec::new("t", Work::Terraform(work));
            spec.run.review.approval = approval;
            spec
        };
        let mut record = TaskRecord { deleted: false, ..TaskRecord::default() };
        record.update_from_config(&spec("/one", Approval::Always));
        let differs = |spec| {
            LocalTask::new(&record).had_other_definition("t", &LocalConfig::new(vec![spec], LocalSettings::default()))
        };
        assert!(!differs(spec("/one", Approval::Always)) && !differs(spec("/two", Approval::Always)));
        assert!(differs(spec("/one", Approval::Never)) && differs(spec("a/b/c", Approval::Always)));
    }
}
