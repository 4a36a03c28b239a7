//! Finds the tasks whose inputs must be chosen again after a change to another task of their chain.
//!
//! A choice consults other tasks only about its *undecided* instances: those that the task is about to gain or lose. So a
//! change to what one task lists or has affects only the tasks for which one of the changed instances is undecided. A
//! task that is in sync has none, however large its chain is.
//!
//! A large firewall would still choose once for each later task that removes an instance. It therefore collects their
//! changes for a moment, which only retains an instance for longer. A run always starts with a current choice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::choice::ChosenInstances;
use super::{DependencyProgress, RolloutOrder};
use crate::ids::TaskName;
use crate::rollout::instances::{IdSet, InstanceId};
use crate::rollout::progress::Provenance;

/// How long a task collects the changes of later tasks after a choice, for each full hundred of its instances. That is
/// about fifty times as long as the choice takes.
const COLLECT_TIME: Duration = Duration::from_millis(10);

/// What the current choices depend on, apart from each task's own responses and progress.
#[derive(Debug, Default)]
pub(super) struct ChoiceIndex {
    by_undecided_instance: BTreeSet<(InstanceId, TaskName)>,
    /// The tasks whose choice depends on which queries of earlier tasks are working.
    by_upstream_health: BTreeSet<TaskName>,
}

impl ChoiceIndex {
    /// Records that a task's choice was replaced.
    pub(super) fn replace(&mut self, task: &TaskName, old: Option<&ChosenInstances>, new: Option<&ChosenInstances>) {
        let none = BTreeSet::new();
        let [old_ids, new_ids] = [old, new].map(|choice| choice.map_or(&none, |choice| &choice.undecided));
        for id in old_ids.difference(new_ids) {
            self.by_undecided_instance.remove(&(*id, task.clone()));
        }
        self.by_undecided_instance.extend(new_ids.difference(old_ids).map(|id| (*id, task.clone())));
        if new.is_some_and(|choice| choice.reads_upstream_health) {
            self.by_upstream_health.insert(task.clone());
        } else {
            self.by_upstream_health.remove(task);
        }
    }

    /// Returns the tasks for which an instance is undecided that is in only one of the sets.
    pub(super) fn affected_by<'a>(&'a self, old: &'a IdSet, new: &'a IdSet) -> impl Iterator<Item = TaskName> {
        let may_affect = !Arc::ptr_eq(old, new) && !self.by_undecided_instance.is_empty();
        may_affect.then(|| old.symmetric_difference(new)).into_iter().flatten().flat_map(|id| {
            let entries = self.by_undecided_instance.range((*id, TaskName::default())..);
            entries.take_while(move |(other, _)| other == id).map(|(_, task)| task.clone())
        })
    }
}

impl RolloutOrder {
    /// Records that one of the task's queries has a new response, started failing, or recovered. The tasks that the
    /// response's instances affect are found when the inputs are chosen.
    pub fn record_result(&mut self, task: &TaskName) {
        let Some(node) = self.nodes.get(task) else { return };
        let position = &node.position;
        let mut affected: Vec<_> = position.downstream.intersection(&self.index.by_upstream_health).cloned().collect();
        if position.keeps_instances && node.progress.baseline.is_some() {
            // Any instance may displace a kept one, which the earlier tasks must add again before it can return.
            affected.extend(position.upstream.iter().cloned());
        } else if (position.min_instances > 0 || node.progress.service_failures.is_some())
            && !position.upstream.is_empty()
        {
            // Any instance may decide whether the task can drop the old address of another.
            affected.extend(self.index.affected_by(&node.possibly_applied, &IdSet::default()));
        }
        self.invalidate(task, affected);
    }

    /// Has the inputs of a changed task chosen again, and those of the tasks that the change affects.
    fn invalidate(&mut self, changed: &TaskName, affected: Vec<TaskName>) {
        self.outdated.insert(changed.clone());
        for task in affected {
            let Some(node) = self.nodes.get_mut(&task) else { continue };
            let hundreds = node.choice.as_ref().map_or(0, |choice| choice.instance_ids.len() / 100);
            let until = node.chosen_at + COLLECT_TIME.saturating_mul(u32::try_from(hundreds).unwrap_or(u32::MAX));
            if node.position.downstream.contains(changed) && until > self.now {
                node.collects_until = Some(until);
                self.reset_timer(&task);
            } else {
                self.outdated.insert(task);
            }
        }
    }

    /// Has a task's inputs chosen again now, if it is collecting changes. Returns whether it was.
    pub(crate) fn stop_collecting(&mut self, task: &TaskName) -> bool {
        let is_collecting = self.nodes.get(task).is_some_and(|node| node.collects_until.is_some());
        self.outdated.extend(is_collecting.then(|| task.clone()));
        is_collecting
    }

    /// Has the inputs of all tasks chosen again.
    pub(crate) fn invalidate_all(&mut self) {
        self.outdated.extend(self.nodes.keys().cloned());
    }

    /// Has the inputs of a task and of its whole chain chosen again.
    pub(super) fn invalidate_chain(&mut self, task: &TaskName) {
        let Some(node) = self.nodes.get(task) else { return };
        self.outdated.extend(node.position.downstream.iter().chain(&node.position.upstream).chain([task]).cloned());
    }

    /// Changes a task's progress.
    pub(super) fn update(&mut self, task: &TaskName, change: impl FnOnce(&mut DependencyProgress)) {
        // The task may keep instances only before the change, or only after it.
        self.record_result(task);
        let Some(node) = self.nodes.get_mut(task) else { return };
        let DependencyProgress { provenance, success, outputs_changed_by, .. } = node.progress;
        let certain = Arc::clone(&node.definitely_applied);
        let possible = Arc::clone(&node.possibly_applied);
        node.progress.epoch = self.epoch.0;
        node.update(change);
        let position = &node.position;
        if self.has_current_positions && !position.is_pool && !position.keeps_instances && !position.per_service {
            node.progress.clear_last_applied();
        }
        self.unsaved.insert(task.clone());

        let node = &self.nodes[task];
        let (position, progress) = (&node.position, &node.progress);
        let mut affected: Vec<_> = self.index.affected_by(&possible, &node.possibly_applied).collect();
        if !position.downstream.is_empty() {
            affected.extend(self.index.affected_by(&certain, &node.definitely_applied));
        }
        if progress.provenance != provenance {
            affected.extend(position.dependents.union(&position.downstream).cloned());
            if provenance == Provenance::Restored || progress.provenance == Provenance::Restored {
                affected.extend(position.upstream.iter().cloned());
            }
        } else if progress.success != success || progress.outputs_changed_by != outputs_changed_by {
            let is_triggered = |dependent: &&TaskName| {
                progress.outputs_changed_by != outputs_changed_by
                    || self.nodes.get(*dependent).is_some_and(|node| node.position.triggering_outputs.is_none())
            };
            affected.extend(position.dependents.iter().filter(is_triggered).cloned());
        }
        self.invalidate(task, affected);
        self.record_result(task);
    }

    /// Chooses the inputs of every task again. Returns a task whose stored choice differs, although no change to its
    /// chain is waiting to be handled.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn find_outdated_choice(
        &self,
        results: &super::ResultsByQuery,
        is_failing: &dyn Fn(&crate::definition::Query) -> bool,
    ) -> Option<&TaskName> {
        let chooser = self.chooser(results, is_failing);
        let is_outdated = |node: &super::DependencyNode| {
            node.collects_until.is_none() && chooser.choose(node) != node.choice
                || self.triggering_successes(&node.position) != node.notified_successes
                || node.outputs_changed
        };
        let is_settled = self.has_current_positions && self.outdated.is_empty();
        self.nodes.iter().find(|(_, node)| is_settled && is_outdated(node)).map(|(task, _)| task)
    }
}
