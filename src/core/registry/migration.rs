//! Completes revisions that an earlier release stored only in part, using what each task last ran with.

use super::adoption::Event;
use super::{
    LeaderInfo, PendingChanges, Reconciler, ReporterRole, TaskRecord, TaskRegistry, TaskRevision, plain_variables,
};
use crate::definition::TaskSpec;
use crate::revision::{ModuleSnapshot, RevisionContent};
use crate::task::TaskName;

impl Reconciler<'_> {
    /// Adds the module and variables that a task's last run left on an agent to a revision that has no module.
    pub fn adopt_last_module(&mut self, name: &TaskName, module: ModuleSnapshot, content: RevisionContent) {
        let Some(desired) = self.registry.revision(name).filter(|desired| desired.module.is_none()) else { return };
        let revision = TaskRevision::clone(desired).with_source_of(&module, Some(&content.variables));
        self.registry.correct_revision(revision.with_validated_module(module, content), self.leader);
        self.record_local_config(name, ReporterRole::NewMachine);
    }

    /// Replaces the definition from this leader's files with the previous leader's. Retains the stored module and its
    /// variables.
    pub fn adopt_last_definition(&mut self, spec: &TaskSpec) {
        let Some(current) = self.registry.entry(&spec.name).current().cloned() else { return };
        let mut revision = TaskRevision::clone(&current);
        revision.spec = spec.clone();
        revision.providers = self.registry.local_config.machine().providers.used_by(spec);
        if spec.module().is_none() {
            revision.module = None;
            revision.layers.clear();
        } else if let Some(module) = &current.module {
            revision = revision.with_source_of(module, Some(&plain_variables(&current.spec)));
        }
        if revision.digest() != current.digest() {
            self.registry.correct_revision(revision, self.leader);
            // This leader may have a per-agent override of the command arguments.
            self.handle_event(&spec.name, Event::DefinitionCorrected);
            self.assume_all_have_local_config(&spec.name);
        }
    }
}

impl TaskRegistry {
    /// Adds the leader's module to a revision that has none, because it is from before the cluster stored modules.
    pub fn add_missing_module(&mut self, name: &TaskName, leader: &LeaderInfo) {
        let Some(desired) = self.revision(name).filter(|desired| desired.module.is_none()) else { return };
        let packed =
            self.local_config.module_scan(&self.spec_of(desired)).and_then(|module_scan| module_scan.packed.as_deref());
        let mut revision = TaskRevision::clone(desired).with_module(None, packed);
        revision.set_origin(&leader.origin);
        self.validate(revision, leader.origin.at);
    }

    /// Replaces the revision with the same number, and records its files as the ones in effect.
    fn correct_revision(&mut self, revision: TaskRevision, leader: &LeaderInfo) {
        self.edit(&revision.spec.name.clone(), leader.origin.at, |task| {
            let mut files = revision.files();
            if !task.is_file_defined() {
                files.definition = task.record.pending_changes.files_in_effect().definition;
                files.settings = None;
            }
            task.record.pending_changes = PendingChanges::new(files.clone(), files);
            task.replace(revision);
        });
    }

    /// Retains the definition metadata that the previous leader `stored`, so that the agent with that definition can
    /// recognize it.
    pub fn keep_previous_origin(&mut self, name: &TaskName, stored: &TaskRecord, leader: &LeaderInfo) {
        self.edit(name, leader.origin.at, |task| {
            task.record.origin = stored.origin.clone();
            task.record.module.clone_from(&stored.module);
            task.record.enabled = stored.enabled;
            task.record.enabled_at = stored.enabled_at;
            task.record.last_change.clone_from(&stored.last_change);
        });
    }

    /// Replaces the previous leader's definition hash with this leader's.
    pub fn confirm_local_definition(&mut self, name: &TaskName, leader: &LeaderInfo) {
        if let Some(local_spec) = self.local_config.spec(name).cloned() {
            self.edit(name, leader.origin.at, |task| task.record.update_from_config(&local_spec));
        }
    }
}
