//! Tracks the Terraform actions that were planned but have not completed (docs/protocol.md, W8).
//!
//! Terraform saves a resource before it invokes the actions that follow the change, and keeps no record of them. If
//! such an action fails, no later plan contains it. A run therefore stores these actions before it applies.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use crate::extensible::UnknownFields;

/// The number of pending actions at which no apply may add more.
const PENDING_MAX: usize = 10_000;

/// The actions that must complete before a run of the task can succeed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingActions {
    /// The actions in invocation order. An address appears once in each batch.
    pending: Vec<PendingAction>,
    /// The number of the most recently added batch.
    last_batch: u64,
    /// The last batch that an operator dismissed. A run in progress must not restore it from its copy of the record.
    dismissed_batch: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PendingAction {
    address: String,
    batch: u64,
}

impl PendingActions {
    /// Returns the action addresses in invocation order.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.pending.iter().map(|action| action.address.as_str())
    }

    /// Whether no action is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the record has reached its size limit.
    pub fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Appends a batch of actions. A repeated action keeps its last position, so that a commit follows all other steps.
    /// An action of an earlier batch stays in its place if another one has to follow it.
    pub fn add<'a>(&mut self, addresses: impl IntoIterator<Item = &'a str>) {
        let (addresses, mut seen) = (Vec::from_iter(addresses), BTreeSet::new());
        let last_first: Vec<&str> = addresses.into_iter().rev().filter(|address| seen.insert(*address)).collect();
        while self.pending.pop_if(|action| seen.contains(action.address.as_str())).is_some() {}
        self.last_batch += u64::from(!last_first.is_empty());
        let batch = self.last_batch;
        self.pending.extend(last_first.into_iter().rev().map(|it| PendingAction { address: it.to_owned(), batch }));
    }

    /// Removes actions that completed or no longer exist, unless they still have to follow another pending action.
    pub fn remove<'a>(&mut self, addresses: impl IntoIterator<Item = &'a str>) {
        let addresses: BTreeSet<&str> = addresses.into_iter().collect_set();
        let count = self.addresses().take_while(|address| addresses.contains(address)).count();
        self.pending.drain(..count);
    }

    /// Replaces the actions that were added for an apply with its result. `before` is the record before that apply.
    pub fn record_apply(&mut self, before: Self, completed: &[&str], incomplete: &[&str]) {
        self.pending = before.pending;
        self.remove(completed.iter().copied());
        self.add(incomplete.iter().copied());
    }

    /// Gives up on all pending actions.
    pub fn dismiss(&mut self) {
        self.pending.clear();
        self.dismissed_batch = self.last_batch;
    }

    /// Removes the actions from a run's copy that were dismissed in the `stored` record since the run started.
    pub fn keep_dismissals(&mut self, stored: &Self) {
        self.dismissed_batch = stored.dismissed_batch;
        self.last_batch = self.last_batch.max(stored.last_batch);
        self.pending.retain(|action| action.batch > stored.dismissed_batch);
    }

    /// Adds the actions of a task whose state moves to this task. Each task's module is named after the task.
    pub fn inherit(&mut self, actions: &Self, previous_task: &str, task: &str) {
        let (old_prefix, prefix) = (format!("module.{previous_task}."), format!("module.{task}."));
        for address in actions.addresses() {
            self.add([address.replacen(&old_prefix, &prefix, 1).as_str()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(addresses: &[&str]) -> PendingActions {
        let mut actions = PendingActions::default();
        actions.add(addresses.iter().copied());
        actions
    }

    #[test]
    fn a_repeated_action_keeps_its_last_position() {
        assert!(pending(&["commit", "stage", "commit"]).addresses().eq(["stage", "commit"]));
    }

    #[test]
    fn a_later_apply_keeps_the_order_of_the_pending_actions() {
        for (before, completed, incomplete, expected) in [
            ("stage2 commit", "stage3 commit", "", "stage2 commit"),
            ("stage2 commit", "stage2 commit", "", ""),
            ("stage2 commit", "", "stage3 commit", "stage2 stage3 commit"),
            ("commit save", "", "commit save", "commit save"),
            ("commit save", "", "check commit", "commit save check commit"),
        ] {
            let [before, completed, incomplete, expected] =
                [before, completed, incomplete, expected].map(|words| words.split_whitespace().collect::<Vec<_>>());
            let mut actions = pending(&before);
            actions.record_apply(actions.clone(), &completed, &incomplete);
            assert_eq!(actions.addresses().collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn an_apply_that_changed_nothing_leaves_only_the_earlier_actions() {
        let before = pending(&["commit"]);
        let mut actions = before.clone();
        actions.add(["stage", "commit"]);
        actions.record_apply(before, &[], &[]);
        assert!(actions.addresses().eq(["commit"]));
    }

    #[test]
    fn a_dismissal_during_a_run_does_not_cover_later_failures() {
        let before = pending(&["old"]);
        let mut in_run = before.clone();
        in_run.add(["commit"]);
        let mut stored = in_run.clone();
        stored.dismiss();
        in_run.record_apply(before, &[], &["commit"]);
        in_run.keep_dismissals(&stored);
        assert!(in_run.addresses().eq(["commit"]));
    }

    #[test]
    fn a_renamed_task_inherits_the_actions_under_its_own_name() {
        let mut actions = PendingActions::default();
        actions.inherit(&pending(&["module.a.module.a.action.x.y"]), "a", "b");
        assert!(actions.addresses().eq(["module.b.module.a.action.x.y"]));
    }
}
