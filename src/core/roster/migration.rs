//! Completes the revision of a task that an earlier release has stored only in part, with what the task last ran with.

use super::adoption::Event;
use super::{Leader, Offers, Reconciler, Roster, Standing, TaskRecord, TaskRevision, plain_variables};
use crate::definition::TaskSpec;
use crate::revision::{ModuleSnapshot, RevisionContent};
use crate::task::TaskName;

impl Reconciler<'_> {
    /// Gives a revision without a module the module and the variables that its last run has left on its agent.
    pub fn adopt_last_module(&mut self, name: &TaskName, module: ModuleSnapshot, content: RevisionContent) {
        let Some(wanted) = self.roster.revision(name).filter(|wanted| wanted.module.is_none()) else { return };
        let revision = TaskRevision::clone(wanted).with_source_of(&module, Some(&content.variables));
        self.roster.correct_revision(revision.completed(module, content), self.leader);
        self.note_own(name, Standing::NewMachine);
    }

    /// Replaces the definition that this leader has taken from its own files with that of the former leader. The stored
    /// module and its variables stay.
    pub fn adopt_last_definition(&mut self, spec: &TaskSpec) {
        let Some(current) = self.roster.entry(&spec.name).current().cloned() else { return };
        let mut revision = TaskRevision::clone(&current);
        revision.spec = spec.clone();
        revision.providers = self.roster.own.machine().providers.of(spec);
        if spec.module().is_none() {
            revision.module = None;
            revision.layers.clear();
        } else if let Some(module) = &current.module {
            revision = revision.with_source_of(module, Some(&plain_variables(&current.spec)));
        }
        if revision.digest() != current.digest() {
            self.roster.correct_revision(revision, self.leader);
            // This leader may have its own arguments.
            self.feed(&spec.name, Event::DefinitionCorrected);
            self.assume_all_have_own_files(&spec.name);
        }
    }
}

impl Roster {
    /// Adds the leader's module to a revision that has none, because it is from before the cluster stored modules.
    pub fn add_missing_module(&mut self, name: &TaskName, leader: &Leader) {
        let Some(wanted) = self.revision(name).filter(|wanted| wanted.module.is_none()) else { return };
        let packed = self.own.copy(&self.spec_of(wanted)).and_then(|copy| copy.packed.as_deref());
        let mut revision = TaskRevision::clone(wanted).with_module(None, packed);
        revision.set_origin(&leader.origin);
        self.validate(revision, leader.origin.at);
    }

    /// Replaces the revision with the same number, and takes its files for those that last counted.
    fn correct_revision(&mut self, revision: TaskRevision, leader: &Leader) {
        self.edit(&revision.spec.name.clone(), leader.origin.at, |task| {
            let mut files = revision.files();
            if !task.is_of_files() {
                files.definition = task.record.offers.counted().definition;
                files.settings = None;
            }
            task.record.offers = Offers::new(files.clone(), files);
            task.replace(revision);
        });
    }

    /// Keeps what the former leader has `stored` about its definition, so that the agent that has it can recognise it.
    pub fn keep_former_origin(&mut self, name: &TaskName, stored: &TaskRecord, leader: &Leader) {
        self.edit(name, leader.origin.at, |task| {
            task.record.origin = stored.origin.clone();
            task.record.module.clone_from(&stored.module);
            task.record.enabled = stored.enabled;
            task.record.enabled_at = stored.enabled_at;
            task.record.changed.clone_from(&stored.changed);
        });
    }

    /// Stores the hash of this leader's definition in the place of the former leader's.
    pub fn confirm_own_definition(&mut self, name: &TaskName, leader: &Leader) {
        if let Some(own) = self.own.spec(name).cloned() {
            self.edit(name, leader.origin.at, |task| task.record.follow_files(&own));
        }
    }
}
