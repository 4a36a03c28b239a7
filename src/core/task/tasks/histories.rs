//! Gives the coordinator the history of a task, and corrects it when a person changes the state.

use std::collections::{BTreeMap, BTreeSet};

use super::Tasks;
use crate::task::TaskName;

impl Tasks {
    /// The instances that the resources in the state of this name are for, as far as a guard has noted them.
    pub fn baseline(&self, task: &str) -> Option<&BTreeSet<u64>> {
        self.sources
            .baselines
            .get(task)
            .or_else(|| self.slots.history(task)?.last_success.instances.as_ref())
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
