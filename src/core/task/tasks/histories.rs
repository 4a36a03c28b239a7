//! Gives the coordinator the history of a task, and corrects it when a person changes the state.

use std::collections::{BTreeMap, BTreeSet};

use super::Tasks;
use crate::task::slot::Slot;
use crate::task::{RunId, SavedHistory, TaskName};

impl Tasks {
    /// The history of a task, to be stored for the next leader; `None`: there is no such task.
    pub fn kept(&self, task: &str) -> Option<&SavedHistory> {
        self.existing(task).ok().map(|id| self.slots[id].history.kept())
    }

    /// Whether the newest event of this task is the success of this run.
    pub fn has_succeeded(&self, task: &str, run: RunId) -> bool {
        self.kept(task).and_then(|kept| kept.events.front()).is_some_and(|event| event.id == run && event.is_success())
    }

    /// Keeps the next change or tick of a task from being skipped, because a person is about to change its state.
    pub fn note_state_edited(&mut self, task: &str) {
        if let Ok(id) = self.existing(task) {
            self.slots[id].history.sync().is_state_edited = true;
            self.slots.request_review_of(task);
        }
    }

    /// Forgets the fingerprint of the last success, so that no run is skipped. Returns whether the history has changed.
    pub fn forget_fingerprint(&mut self, task: &str) -> bool {
        self.existing(task).is_ok_and(|id| self.slots[id].history.forget_fingerprint())
    }

    /// Lets a task run again at a take-over although its newest run was cancelled, because a reload has triggered it since.
    /// Returns whether that run was cancelled, so that the caller deletes the stored cancellation.
    pub fn end_cancellation(&mut self, task: &str) -> bool {
        let runs = |slot: &Slot| slot.definition.runs_at_reload() && slot.run.is_none();
        self.slots.named_if(task, runs).is_some_and(|id| self.slots[id].history.end_cancellation())
    }

    /// The instances that the resources in the state of this name are for, as far as a guard has noted them.
    pub fn baseline(&self, task: &str) -> Option<&BTreeSet<u64>> {
        self.sources
            .baselines
            .get(task)
            .or_else(|| self.kept(task)?.last_success.instances.as_ref())
            .filter(|it| !it.is_empty())
    }

    /// Forgets the instances with which the guards of a task compare, because its state is gone.
    pub fn forget_applied(&mut self, task: &str) {
        if let Some(id) = self.slots.named(task)
            && self.slots[id].history.forget_applied()
        {
            self.slots.touch(id);
        }
    }

    /// Replaces the baselines that removed tasks have left.
    pub fn restore_baselines(&mut self, baselines: BTreeMap<TaskName, BTreeSet<u64>>) {
        self.sources.baselines = baselines;
    }

    /// Replaces the baseline that a removed task has left under this name. Returns whether there was or is one.
    pub fn set_baseline(&mut self, task: &TaskName, baseline: Option<BTreeSet<u64>>) -> bool {
        let matters = self.sources.baselines.remove(task).is_some() || baseline.is_some();
        self.sources.baselines.extend(baseline.map(|it| (task.clone(), it)));
        if matters && let Some(id) = self.slots.named(task) {
            self.slots.touch(id);
        }
        matters
    }
}
