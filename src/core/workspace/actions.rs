//! Tracks the Terraform actions that were planned but have not completed (docs/internals/protocol.md, W8).
//!
//! Terraform saves a resource before it invokes the actions that follow the change, and keeps no record of them. If
//! such an action fails, no later plan contains it. A run therefore stores these actions before it applies.
//!
//! Since Terraform 1.16, an action can be about one resource: it can follow a destroy, or read its resource as `caller`.
//! `-invoke` would run it for the resources that exist instead. Such an action is stored with its resources, and never
//! repeated for others.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};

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

/// An action and the resources that triggered it. Before Terraform 1.16, those make no difference and are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingAction {
    /// The action address, as `-invoke` accepts it.
    pub address: String,
    batch: u64,
    /// The resources that were created or updated.
    #[serde(skip_serializing_if = "is_default")]
    pub changed: BTreeSet<String>,
    /// The resources that were destroyed, each with a hash of the action's planned arguments.
    #[serde(skip_serializing_if = "is_default")]
    pub destroyed: BTreeMap<String, String>,
}

/// One invocation in the plan that repeats an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repetition<'a> {
    /// The resource that the action reads as `caller`, if it does.
    pub caller: Option<&'a str>,
    /// A hash of the action's arguments.
    pub arguments: String,
}

impl From<&str> for PendingAction {
    fn from(address: &str) -> Self {
        Self { address: address.to_owned(), ..Self::default() }
    }
}

impl PendingAction {
    /// Whether the action is stored with the resources that triggered it.
    pub fn has_resources(&self) -> bool {
        !self.changed.is_empty() || !self.destroyed.is_empty()
    }

    /// Whether only destroyed resources are waiting for the action.
    pub fn only_follows_destroy(&self) -> bool {
        self.changed.is_empty() && !self.destroyed.is_empty()
    }

    /// Whether a plan repeats no more than was planned. `existing` lists the resources in the state, and matters only
    /// with [`Self::only_follows_destroy`]: the action may be about a resource that has returned since.
    pub fn allows(&self, plan: &[Repetition<'_>], existing: &BTreeSet<String>) -> bool {
        plan.iter().all(|repetition| match repetition.caller {
            Some(caller) => self.changed.contains(caller),
            None if self.only_follows_destroy() => {
                let is_as_planned = |(resource, arguments): (&String, &String)| {
                    *arguments == repetition.arguments && !existing.contains(resource)
                };
                plan.len() == 1 && self.destroyed.iter().all(is_as_planned)
            }
            None => true,
        })
    }

    fn merge(&mut self, other: Self) {
        self.changed.extend(other.changed);
        self.destroyed.extend(other.destroyed);
    }

    /// Removes the resources for which the action has completed. Returns whether nothing is left to do.
    fn complete(&mut self, completed: &Self) -> bool {
        self.changed.retain(|resource| !completed.changed.contains(resource));
        self.destroyed.retain(|resource, _| !completed.destroyed.contains_key(resource));
        !self.has_resources() || !completed.has_resources()
    }
}

impl PendingActions {
    /// Returns the action addresses in invocation order.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.pending.iter().map(|action| action.address.as_str())
    }

    /// Returns the actions in invocation order.
    pub fn all(&self) -> &[PendingAction] {
        &self.pending
    }

    /// Whether no action is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the record has reached its size limit.
    pub fn is_full(&self) -> bool {
        self.pending.iter().map(|it| (it.changed.len() + it.destroyed.len()).max(1)).sum::<usize>() >= PENDING_MAX
    }

    /// Appends a batch of actions. A repeated action keeps its last position, so that a commit follows all other steps.
    /// An action of an earlier batch stays in its place if another one has to follow it.
    pub fn add(&mut self, actions: impl IntoIterator<Item = impl Into<PendingAction>>) {
        let actions: Vec<PendingAction> = actions.into_iter().map(Into::into).collect();
        let last_first: Vec<String> = actions.iter().rev().map(|action| action.address.clone()).collect();
        let mut merged = by_address(actions);
        while let Some(earlier) = self.pending.pop_if(|action| merged.contains_key(&action.address)) {
            merged.entry(earlier.address.clone()).and_modify(|action| action.merge(earlier));
        }
        self.last_batch += u64::from(!merged.is_empty());
        let batch: Vec<PendingAction> = last_first.iter().filter_map(|address| merged.remove(address)).collect();
        self.pending.extend(batch.into_iter().rev().map(|action| PendingAction { batch: self.last_batch, ..action }));
    }

    /// Removes actions that completed or no longer exist, unless they still have to follow another pending action.
    pub fn remove(&mut self, completed: impl IntoIterator<Item = impl Into<PendingAction>>) {
        let completed = by_address(completed.into_iter().map(Into::into).collect());
        let is_done = |action: &mut PendingAction| completed.get(&action.address).is_some_and(|it| action.complete(it));
        let count = self.pending.iter_mut().map(is_done).take_while(|is_done| *is_done).count();
        self.pending.drain(..count);
    }

    /// Replaces the actions that were added for an apply with its result. `before` is the record before that apply.
    pub fn record_apply<T: Into<PendingAction>>(&mut self, before: Self, completed: Vec<T>, incomplete: Vec<T>) {
        self.pending = before.pending;
        self.remove(completed);
        self.add(incomplete);
    }

    /// Gives up on the first action, which cannot be repeated.
    pub fn dismiss_first(&mut self) {
        self.pending.drain(..self.pending.len().min(1));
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
        let rename = |address: &String| address.replacen(&old_prefix, &prefix, 1);
        for action in &actions.pending {
            let mut renamed = PendingAction::from(rename(&action.address).as_str());
            renamed.changed.extend(action.changed.iter().map(rename));
            renamed.destroyed.extend(action.destroyed.iter().map(|(resource, hash)| (rename(resource), hash.clone())));
            self.add([renamed]);
        }
    }
}

/// Merges the actions that have the same address.
fn by_address(actions: Vec<PendingAction>) -> BTreeMap<String, PendingAction> {
    let mut merged = BTreeMap::new();
    for action in actions {
        merged
            .entry(action.address.clone())
            .or_insert_with(|| PendingAction::from(action.address.as_str()))
            .merge(action);
    }
    merged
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
            actions.record_apply(actions.clone(), completed, incomplete);
            assert_eq!(actions.addresses().collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn an_apply_that_changed_nothing_leaves_only_the_earlier_actions() {
        let before = pending(&["commit"]);
        let mut actions = before.clone();
        actions.add(["stage", "commit"]);
        actions.record_apply::<&str>(before, vec![], vec![]);
        assert!(actions.addresses().eq(["commit"]));
    }

    #[test]
    fn a_dismissal_during_a_run_does_not_cover_later_failures() {
        let before = pending(&["old"]);
        let mut in_run = before.clone();
        in_run.add(["commit"]);
        let mut stored = in_run.clone();
        stored.dismiss();
        in_run.record_apply(before, vec![], vec!["commit"]);
        in_run.keep_dismissals(&stored);
        assert!(in_run.addresses().eq(["commit"]));
    }

    fn register(changed: &[&str], destroyed: &[&str]) -> PendingAction {
        let mut action = PendingAction::from("register");
        action.changed.extend(changed.iter().map(|it| (*it).to_owned()));
        action.destroyed.extend(destroyed.iter().map(|it| ((*it).to_owned(), "planned".to_owned())));
        action
    }

    #[test]
    fn an_action_stays_pending_for_the_resources_that_it_did_not_complete_for() {
        let mut actions = PendingActions::default();
        actions.add([register(&["a"], &[]), register(&[], &["b"])]);
        actions.add([register(&["b"], &[])]);
        actions.remove([register(&["b", "c"], &["a"])]);
        assert_eq!(actions.all(), [PendingAction { batch: 2, ..register(&["a"], &["b"]) }]);
        actions.remove(["register"]);
        assert!(actions.is_empty(), "an invocation without a caller covers every resource");
    }

    #[test]
    fn a_repetition_is_never_wider_than_the_plan() {
        let existing = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        for (action, plan, is_allowed) in [
            (register(&[], &[]), vec![(None, "other")], true),
            (register(&[], &[]), vec![(Some("a"), "planned")], false),
            (register(&["a"], &["c"]), vec![(None, "other")], true),
            (register(&["a"], &["c"]), vec![(Some("a"), "other")], true),
            (register(&["a"], &[]), vec![(Some("a"), "planned"), (Some("b"), "planned")], false),
            (register(&[], &["a"]), vec![(Some("a"), "planned")], false),
            (register(&[], &["c"]), vec![(None, "planned")], true),
            (register(&[], &["c"]), vec![(None, "planned"), (None, "planned")], false),
            (register(&[], &["c"]), vec![(None, "other")], false),
            (register(&[], &["a"]), vec![(None, "planned")], false),
        ] {
            let plan: Vec<_> = plan
                .into_iter()
                .map(|(caller, arguments)| Repetition { caller, arguments: arguments.into() })
                .collect();
            assert_eq!(action.allows(&plan, &existing), is_allowed, "{action:?} {plan:?}");
        }
    }

    #[test]
    fn a_renamed_task_inherits_the_actions_under_its_own_name() {
        let mut actions = PendingActions::default();
        actions.inherit(&pending(&["module.a.module.a.action.x.y"]), "a", "b");
        assert!(actions.addresses().eq(["module.b.module.a.action.x.y"]));
    }
}
