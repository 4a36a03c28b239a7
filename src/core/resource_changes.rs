//! What a plan or a run does to resources, and how resources have drifted: counts and addresses, never values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::extensible::is_default;

/// The maximum number of resources listed for a run or drift check. The run log contains all of them.
pub const LISTED_MAX: usize = 50;
/// The maximum number of resources that are tracked by address while a run is active, to recognize them in a retry.
const TRACKED_MAX: usize = 5000;
/// The maximum total size of the addresses in [`ResourcesToCheck`], in bytes. Every apply stores such a list.
const CHECKED_BYTES_MAX: usize = 8 << 10;

/// What happens to a resource. Variants are in display order, with destructive actions first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Action {
    /// Drift: the resource was deleted outside of Terraform.
    Gone,
    /// Drift: the resource was changed outside of Terraform.
    Changed,
    /// The resource is destroyed.
    Delete,
    /// The resource is destroyed and recreated.
    Replace,
    /// The resource is removed from the state without being destroyed.
    Forget,
    /// The resource is updated in place.
    Update,
    /// The resource is created.
    Create,
    /// An existing resource is imported into the state.
    Import,
    /// The resource moves to another address in the state.
    Move,
}

impl Action {
    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Changed => "changed",
            Self::Delete => "delete",
            Self::Replace => "replace",
            Self::Forget => "forget",
            Self::Update => "update",
            Self::Create => "create",
            Self::Import => "import",
            Self::Move => "move",
        }
    }

    /// Returns the combined effect of this action and a later one on the same resource.
    fn followed_by(self, next: Self) -> Self {
        match (self, next) {
            (Self::Delete, Self::Create) | (Self::Replace, Self::Create | Self::Update) => Self::Replace,
            (Self::Create, Self::Update | Self::Replace) => Self::Create,
            _ => next,
        }
    }

    /// Whether the action changes only the Terraform state, and no real resource.
    pub fn is_state_only(self) -> bool {
        matches!(self, Self::Forget | Self::Import | Self::Move)
    }
}

/// One action on one resource. A resource that is moved and updated has two.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ResourceChange {
    /// The action on the resource.
    pub action: Action,
    /// The Terraform resource address.
    pub address: String,
    /// The address before a move.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous_address: Option<String>,
}

impl ResourceChange {
    /// Creates a change for any action other than a move.
    pub fn new(action: Action, address: &str) -> Self {
        Self { action, address: address.to_owned(), previous_address: None }
    }

    /// Creates a change that moves a resource to another address.
    pub fn moved(from: &str, to: &str) -> Self {
        Self { action: Action::Move, address: to.to_owned(), previous_address: Some(from.to_owned()) }
    }
}

/// Resource change counts. As in Terraform, a replacement counts as one to add and one to destroy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ChangeSummary {
    /// Resources created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub add: u64,
    /// Resources updated in place.
    #[serde(default, skip_serializing_if = "is_default")]
    pub change: u64,
    /// Resources destroyed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub destroy: u64,
    /// Outputs whose value changes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outputs: u64,
    /// Resources moved to another address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub moved: u64,
    /// Resources imported.
    #[serde(default, skip_serializing_if = "is_default")]
    pub imported: u64,
    /// Resources removed from the state without being destroyed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forgotten: u64,
}

impl ChangeSummary {
    /// Counts these changes.
    pub fn from_changes(changes: &[ResourceChange]) -> Self {
        let count = |actions: &[Action]| changes.iter().filter(|it| actions.contains(&it.action)).count() as u64;
        Self {
            add: count(&[Action::Create, Action::Replace]),
            change: count(&[Action::Update]),
            destroy: count(&[Action::Delete, Action::Replace]),
            outputs: 0,
            moved: count(&[Action::Move]),
            imported: count(&[Action::Import]),
            forgotten: count(&[Action::Forget]),
        }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            add: operation(self.add, other.add),
            change: operation(self.change, other.change),
            destroy: operation(self.destroy, other.destroy),
            outputs: operation(self.outputs, other.outputs),
            moved: operation(self.moved, other.moved),
            imported: operation(self.imported, other.imported),
            forgotten: operation(self.forgotten, other.forgotten),
        }
    }
}

impl fmt::Display for ChangeSummary {
    /// `+3 ~1 -0`, `+1 ~0 -0, 2 moved`, or `2 moved, 1 imported` if only the state changes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { add, change, destroy, outputs, moved, imported, forgotten } = *self;
        let state_counts = [(moved, "moved"), (imported, "imported"), (forgotten, "forgotten")].into_iter();
        let mut parts: Vec<_> = state_counts.filter(|(n, _)| *n > 0).map(|(n, label)| format!("{n} {label}")).collect();
        let changes_resources = (add, change, destroy) != (0, 0, 0);
        if changes_resources || parts.is_empty() {
            parts.insert(0, format!("+{add} ~{change} -{destroy}"));
        }
        if !changes_resources && outputs > 0 {
            parts.push(format!("{outputs} output{}", if outputs == 1 { "" } else { "s" }));
        }
        f.write_str(&parts.join(", "))
    }
}

/// The changes of a run, or the findings of a drift check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ResourceChanges {
    /// The counts across all changes.
    pub summary: ChangeSummary,
    /// The first changes in sorted order.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "named")]
    pub changes: Vec<ResourceChange>,
    /// The number of changes omitted from `changes`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "more")]
    pub omitted: u64,
}

impl ResourceChanges {
    /// Counts all changes, and lists the first [`TRACKED_MAX`].
    pub fn from_changes(mut changes: Vec<ResourceChange>) -> Self {
        changes.stable_sort();
        Self { summary: ChangeSummary::from_changes(&changes), changes, omitted: 0 }.truncated(TRACKED_MAX)
    }

    /// Returns the form that an event stores, which lists the first [`LISTED_MAX`] changes.
    pub fn into_stored(self) -> Arc<Self> {
        Arc::new(self.truncated(LISTED_MAX))
    }

    /// Truncates the list to at most `max` changes.
    #[must_use]
    pub fn truncated(mut self, max: usize) -> Self {
        self.omitted = self.omitted.saturating_add(self.changes.len().saturating_sub(max) as u64);
        self.changes.truncate(max);
        self.changes.shrink_to_fit();
        self
    }

    /// Merges the changes of this attempt with those of the run's next attempt, counting each resource once.
    #[must_use]
    pub fn merge(mut self, next: Self) -> Self {
        let unlisted = self.unlisted_summary().combine(next.unlisted_summary(), u64::saturating_add);
        // A move or import is listed beside the action on the resource itself.
        let key = |it: &ResourceChange| (it.address.clone(), it.action.is_state_only().then_some(it.action));
        let mut positions: BTreeMap<_, usize> = self.changes.iter().map(key).zip(0..).collect_map();
        for change in next.changes {
            match positions.remove(&key(&change)) {
                Some(at) => self.changes[at].action = self.changes[at].action.followed_by(change.action),
                None => self.changes.push(change),
            }
        }
        let mut merged = Self::from_changes(self.changes);
        merged.summary = merged.summary.combine(unlisted, u64::saturating_add);
        merged.omitted = merged.omitted.saturating_add(self.omitted).saturating_add(next.omitted);
        merged
    }

    fn unlisted_summary(&self) -> ChangeSummary {
        self.summary.combine(ChangeSummary::from_changes(&self.changes), u64::saturating_sub)
    }
}

/// The resources that a lost apply may have changed. Creations come first, because no later plan shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourcesToCheck {
    /// The first changes.
    pub changes: Vec<ResourceChange>,
    /// The number of changes omitted from `changes`.
    pub omitted: u64,
}

impl ResourcesToCheck {
    /// Lists as many of these changes as fit. `omitted` others are unknown already.
    pub fn new(mut changes: Vec<ResourceChange>, omitted: u64) -> Self {
        changes.retain(|change| !change.action.is_state_only());
        changes.stable_sort_by_key(|it| (!matches!(it.action, Action::Create | Action::Replace), it.address.clone()));
        changes.dedup_by(|a, b| a.address == b.address);
        let (total, mut size) = (changes.len(), 0);
        changes.retain(|change| {
            size += change.address.len();
            size <= CHECKED_BYTES_MAX
        });
        Self { omitted: omitted.saturating_add((total - changes.len()) as u64), changes }
    }

    /// Adds the resources of another list.
    pub fn extend(&mut self, other: &Self) {
        *self = Self::new([self.changes.as_slice(), &other.changes].concat(), self.omitted.max(other.omitted));
    }

    /// Leaves only the number of resources.
    pub fn remove_addresses(&mut self) {
        self.omitted = self.omitted.saturating_add(std::mem::take(&mut self.changes).len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resources_to_check_are_bounded_and_begin_with_creations() {
        let mut changes: Vec<_> =
            (0..2000).map(|n| ResourceChange::new(Action::Delete, &format!("a.b[{n}]"))).collect();
        changes.extend([Action::Replace, Action::Import].map(|action| ResourceChange::new(action, "y.y")));
        let mut list = ResourcesToCheck::new(changes, 0);
        assert!(list.omitted > 0 && list.changes.len() as u64 + list.omitted == 2001, "{}", list.omitted);
        list.extend(&list.clone());
        list.extend(&ResourcesToCheck::new(vec![ResourceChange::new(Action::Create, "z.z")], 0));
        assert_eq!([&list.changes[0].address, &list.changes[1].address], ["y.y", "z.z"]);
        assert_eq!(list.changes.len() as u64 + list.omitted, 2002);
    }

    #[test]
    fn merged_attempts_are_all_counted_and_deletions_are_listed_first() {
        let created = (0..60).map(|n| ResourceChange::new(Action::Create, &format!("a.b[{n}]")));
        let second = ResourceChanges::from_changes(vec![ResourceChange::new(Action::Delete, "z.z")]);
        let both = ResourceChanges::from_changes(created.collect()).merge(second).into_stored();
        assert_eq!(
            (both.summary.to_string().as_str(), both.changes.len(), both.omitted),
            ("+60 ~0 -1", LISTED_MAX, 11)
        );
        assert_eq!(both.changes[0].address, "z.z");
    }

    #[test]
    fn a_resource_is_counted_once_however_many_attempts_change_it() {
        use Action::{Create, Delete, Import, Replace, Update};
        for (attempts, expected) in [
            (&[Delete, Delete, Delete][..], "+0 ~0 -60"),
            (&[Delete, Delete, Replace], "+60 ~0 -60"),
            (&[Delete, Create], "+60 ~0 -60"),
            (&[Create, Replace, Update], "+60 ~0 -0"),
            (&[Update, Update], "+0 ~60 -0"),
            (&[Import, Update], "+0 ~60 -0, 60 imported"),
        ] {
            let attempt = |action: &Action| {
                ResourceChanges::from_changes(
                    (0..60).map(|n| ResourceChange::new(*action, &format!("a.b[{n}]"))).collect(),
                )
            };
            let run = attempts.iter().map(attempt).fold(ResourceChanges::default(), ResourceChanges::merge);
            assert_eq!(run.summary.to_string(), expected, "{attempts:?}");
        }
    }
}
