//! Where the Terraform state of a task lives, and where a run must look for it.
//!
//! Each agent has its own backend configuration. The cluster stores the [`Location`] that the last run has used, and a run
//! stores its own before it plans anything. So a run with another location knows that it must move the state first.
//!
//! # Not here
//!
//! Storing the record (`coordinator::workspaces`), and moving the state (`run::runner::state_location`).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};

/// The number of addresses and of imported states that a record remembers.
const REMEMBERED_MAX: usize = 16;

/// The place of a state, without an address or a credential: those belong to each agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Location {
    /// The cluster stores the state.
    Cluster,
    /// A backend of Terraform.
    Backend {
        /// `consul`, `s3` and the like.
        kind: String,
        /// The arguments that name the state in it, such as `path` or `bucket`.
        key: BTreeMap<String, String>,
    },
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Backend { kind, key } = self else { return f.write_str("the cluster") };
        let key: Vec<String> = key.iter().map(|(name, value)| format!("{name} = {value:?}")).collect();
        if key.is_empty() { write!(f, "backend {kind:?}") } else { write!(f, "backend {kind:?} ({})", key.join(", ")) }
    }
}

/// A location as one agent reaches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// The location.
    pub location: Location,
    /// A hash of the address. Two addresses may or may not lead to the same server.
    pub address: String,
}

/// Terraform's name for one version of a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateVersion {
    /// The same in all versions of one state.
    pub lineage: String,
    /// Grows with each version.
    pub serial: u64,
}

impl StateVersion {
    /// The version of a state file. `None`: it shows none.
    pub fn of(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok().filter(|version: &Self| !version.lineage.is_empty())
    }

    /// Whether this is the other version, or a later one of the same state.
    pub fn continues(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.serial >= other.serial
    }
}

/// What the cluster knows about the state under one name. The record outlives its task, as the state does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workspace {
    /// Where the last run has kept the state.
    #[serde(default, skip_serializing_if = "is_default")]
    location: Option<Location>,
    /// The hashes of the addresses that are known to lead to its newest version.
    #[serde(default, skip_serializing_if = "is_default")]
    addresses: Vec<String>,
    /// A version that the backend has had. The present one continues it.
    #[serde(default, skip_serializing_if = "is_default")]
    version: Option<StateVersion>,
    /// The states that CTS or an earlier release had left, and that a run has copied. None is copied twice.
    #[serde(default, skip_serializing_if = "is_default")]
    imported: Vec<StateVersion>,
    /// The task has created resources before the cluster stored locations.
    #[serde(default, skip_serializing_if = "is_default")]
    is_unlocated: bool,
    /// `task destroy` has succeeded, and no run has used the state since.
    #[serde(default, skip_serializing_if = "is_default")]
    is_destroyed: bool,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// Where a run looks for the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Search<'a> {
    /// Nowhere: its own backend has the state.
    Own,
    /// The cluster knows no more than the run's directory and the versions of the state that the cluster stores.
    Directory,
    /// Its own backend must show the state. Otherwise the task waits.
    Verify,
    /// It must copy the state from this location. If it cannot, the task waits.
    Move(&'a Location),
}

impl Workspace {
    /// The workspace of a task that has resources, and a state at an unknown location.
    pub fn unlocated() -> Self {
        Self { is_unlocated: true, ..Self::default() }
    }

    /// Where the last run has kept the state.
    pub fn location(&self) -> Option<&Location> {
        self.location.as_ref()
    }

    /// A version that its backend has had.
    pub fn version(&self) -> Option<&StateVersion> {
        self.version.as_ref()
    }

    /// Decides for a run with the backend `own`. `last`: the backend of the last `init` in its directory.
    pub fn search(&self, own: &Access, last: Option<&Access>) -> Search<'_> {
        match &self.location {
            None if self.is_unlocated && last.is_none() => Search::Verify,
            None | Some(Location::Cluster) => Search::Directory,
            // The directory also has the address and the credentials for a move.
            _ if last.is_some_and(|last| self.is_at(last)) => Search::Directory,
            _ if self.is_at(own) => Search::Own,
            Some(location) if *location == own.location => Search::Verify,
            Some(location) => Search::Move(location),
        }
    }

    /// Whether this is known to lead to the state.
    pub fn is_at(&self, access: &Access) -> bool {
        self.location.as_ref() == Some(&access.location) && self.addresses.contains(&access.address)
    }

    /// Whether a run may go on with the state that it has found. `None`: it has found none.
    pub fn accepts(&self, found: Option<&StateVersion>) -> bool {
        match &self.version {
            _ if self.is_destroyed && found.is_none() => true,
            Some(known) => found.is_some_and(|found| found.continues(known)),
            None => found.is_some() || !self.is_unlocated,
        }
    }

    /// A run has found the state, or its absence, behind one more address.
    pub fn note_verified(&mut self, access: &Access) {
        if self.location.as_ref() == Some(&access.location) && !self.is_at(access) {
            remember(&mut self.addresses, access.address.clone());
        }
    }

    /// A run is about to use this backend. If that is a new one, every other may have an outdated copy from now on.
    pub fn note_used(&mut self, access: &Access) {
        self.is_destroyed = false;
        if !self.is_at(access) {
            self.forget_location();
            (self.location, self.addresses) = (Some(access.location.clone()), vec![access.address.clone()]);
        }
    }

    /// The resources of the task are destroyed.
    pub fn note_destroyed(&mut self) {
        self.is_destroyed = true;
    }

    /// Whether the state is known to have no resources.
    pub fn is_destroyed(&self) -> bool {
        self.is_destroyed
    }

    /// Whether a backend of Terraform has the state. Each apply then reads its version, so that no agent takes an older copy.
    pub fn is_in_backend(&self) -> bool {
        matches!(self.location, Some(Location::Backend { .. }))
    }

    /// A run has left this version behind its address. Every other address may lead to a copy, so it must show it first.
    pub fn note_written(&mut self, access: &Access, version: StateVersion) {
        if self.version.replace(version) != self.version {
            self.addresses.retain(|address| *address == access.address);
        }
    }

    /// The backend has this version. `None`: it is unknown.
    pub fn set_version(&mut self, version: Option<StateVersion>) {
        self.version = version;
    }

    /// The state is deleted, or a person accepts whatever the next run finds.
    pub fn forget_location(&mut self) {
        (self.location, self.addresses, self.version, self.is_unlocated) = (None, Vec::new(), None, false);
    }

    /// Whether a run has copied this left-over state before.
    pub fn has_imported(&self, version: &StateVersion) -> bool {
        self.imported.contains(version)
    }

    /// A run has copied this left-over state.
    pub fn note_imported(&mut self, version: StateVersion) {
        remember(&mut self.imported, version);
    }
}

fn remember<T>(list: &mut Vec<T>, newest: T) {
    list.insert(0, newest);
    list.truncate(REMEMBERED_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consul(address: &str, path: &str) -> Access {
        let key = BTreeMap::from([("path".to_owned(), path.to_owned())]);
        Access { location: Location::Backend { kind: "consul".to_owned(), key }, address: address.to_owned() }
    }

    fn version(lineage: &str, serial: u64) -> StateVersion {
        StateVersion { lineage: lineage.to_owned(), serial }
    }

    fn used(access: &Access) -> Workspace {
        let mut workspace = Workspace::default();
        workspace.note_used(access);
        workspace.set_version(Some(version("one", 5)));
        workspace
    }

    #[test]
    fn a_run_believes_its_directory_only_if_the_cluster_agrees() {
        let (old, new, third) = (consul("a", "old"), consul("a", "new"), consul("a", "third"));
        let workspace = used(&old);
        assert_eq!(workspace.search(&new, Some(&old)), Search::Directory);
        for last in [None, Some(&new), Some(&third)] {
            assert_eq!(workspace.search(&new, last), Search::Move(&old.location));
            assert_eq!(workspace.search(&old, last), Search::Own);
        }
    }

    #[test]
    fn another_address_must_show_the_same_state_once() {
        let (first, second) = (consul("a", "p"), consul("b", "p"));
        let mut workspace = used(&first);
        assert_eq!(workspace.search(&second, Some(&second)), Search::Verify);
        let found = [None, Some(version("two", 9)), Some(version("one", 4)), Some(version("one", 6))];
        assert_eq!(found.map(|found| workspace.accepts(found.as_ref())), [false, false, false, true]);
        workspace.note_verified(&second);
        workspace.note_used(&second);
        assert_eq!([&first, &second].map(|own| workspace.search(own, None)), [Search::Own; 2]);
        workspace.note_used(&consul("c", "p"));
        assert_eq!(workspace.search(&first, None), Search::Verify, "the state was copied to another server");
    }

    #[test]
    fn an_address_must_show_each_version_that_was_written_through_another_one() {
        let (first, second) = (consul("a", "p"), consul("b", "p"));
        let mut workspace = used(&first);
        workspace.note_verified(&second);
        workspace.note_written(&second, version("one", 5));
        assert_eq!(workspace.search(&first, None), Search::Own, "the apply has changed nothing");
        workspace.note_written(&second, version("one", 6));
        assert_eq!(workspace.search(&first, Some(&first)), Search::Verify);
        assert_eq!(workspace.search(&second, None), Search::Own);
    }

    #[test]
    fn resources_from_before_the_upgrade_need_a_state() {
        let (own, mut workspace) = (consul("a", "p"), Workspace::unlocated());
        assert_eq!(
            (workspace.search(&own, None), workspace.search(&own, Some(&own))),
            (Search::Verify, Search::Directory)
        );
        assert!(!workspace.accepts(None) && workspace.accepts(Some(&version("any", 1))));
        workspace.forget_location();
        assert_eq!(workspace.search(&own, None), Search::Directory);
    }
}
