//! Gathers what triggers a task, and has it compared with what the task has applied.

use super::Tasks;
use crate::rules::Rule;
use crate::task::RevisionKey;

impl Tasks {
    /// Sets the revision that a task should apply. This starts no run.
    pub fn set_revision(&mut self, task: &str, key: RevisionKey) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.definition.revision != Some(key)) {
            self.slots[id].definition.revision = Some(key);
            self.slots.request_review();
        }
    }

    /// Sets the revision of a task's last success, if that names none.
    pub fn assume_applied_revision(&mut self, task: &str, key: RevisionKey) {
        if self.rules.keep(Rule::CompareRevision)
            && let Some(id) = self.slots.named(task)
            && let Some(applied) = &mut self.slots[id].history.last_success_mut().desired
        {
            applied.revision.get_or_insert(key);
        }
    }
}
