//! Completes the revisions that have no module, because they come from `alive` mode or from before cluster version 6.

use super::{LeaderInfo, Ownership, Reconciler, TaskRegistry, TaskRevision};
use crate::revision::{ModuleSnapshot, RevisionContent};
use crate::task::TaskName;

impl Reconciler<'_> {
    /// Adds the module and variables that a task's last run left on an agent to a revision that has no module.
    pub fn adopt_last_module(&mut self, name: &TaskName, module: ModuleSnapshot, content: RevisionContent) {
        let Some(desired) = self.registry.revision(name).filter(|desired| desired.module.is_none()) else { return };
        let revision = TaskRevision::clone(desired).with_source_of(&module, Some(&content.variables));
        self.registry.correct_revision(revision.with_validated_module(module, content), self.leader);
        self.take_over(name);
    }
}

impl TaskRegistry {
    /// Adds the leader's module to a revision that has none.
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
                files.definition = task.record.ownership.files_in_effect().definition;
                files.settings = None;
            }
            task.record.ownership = Ownership::new(files);
            task.replace(revision);
        });
    }
}
