//! Tracks where a task's Terraform state is stored, and where a run must look for it.
//!
//! Each agent has its own backend configuration. The cluster records the [`Location`] that the last run used, and every
//! run records its own before planning. A run with a different location can therefore detect that it must migrate the
//! state first. [`search`] makes that decision. [`usage`] tracks which processes may have locked the state, and which
//! task owns its address.
//!
//! `coordinator::workspaces` persists the record, and `run::runner::state::migration` reads and copies states.

pub mod actions;
pub mod search;
pub mod usage;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use self::actions::PendingActions;
use self::usage::StateUsage;
use crate::extensible::{UnknownFields, is_default};
use crate::state::StateVersion;

/// Maximum number of addresses, and of imported states, retained per record.
const RETAINED_MAX: usize = 16;

/// Where a state is stored. Excludes addresses and credentials, which are specific to each agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Location {
    /// The cluster stores the state.
    Cluster,
    /// A Terraform backend.
    Backend {
        /// The backend type, such as `consul` or `s3`.
        kind: String,
        /// The arguments that identify the state within the backend, such as `path` or `bucket`.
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

/// A state location and the address through which one agent reaches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendAccess {
    /// Where the state is stored.
    pub location: Location,
    /// A hash of the address. Different addresses may or may not point to the same server.
    pub address: String,
    /// A hash of the URL of a configured `http` backend. That backend has no workspaces, so the URL alone identifies
    /// the state.
    pub url: Option<String>,
}

impl BackendAccess {
    /// Whether this points to the cluster's state storage. A configured `backend "http" {}` looks identical in a task
    /// directory and in stored locations, but has a URL.
    fn is_cluster(&self) -> bool {
        self.location == Location::Cluster && self.url.is_none()
    }
}

impl fmt::Display for BackendAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.url.is_some() { f.write_str("backend \"http\"") } else { self.location.fmt(f) }
    }
}

/// The cluster's record of the Terraform state for a task name. Like the state, it outlives the task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workspace {
    /// Where the last run stored the state.
    #[serde(default, skip_serializing_if = "is_default")]
    location: Option<Location>,
    /// Hashes of the addresses that are known to serve the latest state version.
    #[serde(default, skip_serializing_if = "is_default")]
    addresses: Vec<String>,
    /// [`BackendAccess::url`] of the last run.
    #[serde(default, skip_serializing_if = "is_default")]
    url: Option<String>,
    /// A version previously seen in the backend. The current state is this version or a successor.
    #[serde(default, skip_serializing_if = "is_default")]
    version: Option<StateVersion>,
    /// The version number that the last successful apply left, if the cluster stores the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub applied_version: Option<u64>,
    /// States left by CTS or an earlier release that were already imported, so that none is imported twice.
    #[serde(default, skip_serializing_if = "is_default")]
    imported: Vec<StateVersion>,
    /// Whether the task created resources before the cluster recorded locations.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "is_unlocated")]
    is_location_unknown: bool,
    /// Whether `task destroy` succeeded and no run has used the state since.
    #[serde(default, skip_serializing_if = "is_default")]
    is_destroyed: bool,
    /// The state's possible lock holders and URL ownership.
    #[serde(default, skip_serializing_if = "is_default")]
    pub usage: StateUsage,
    /// The Terraform actions that must still be invoked for the resources in the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub actions: PendingActions,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Workspace {
    /// Creates the record for a task that has resources, but whose state location is unknown.
    pub fn with_unknown_location() -> Self {
        Self { is_location_unknown: true, ..Self::default() }
    }

    /// Returns where the last run stored the state.
    pub fn location(&self) -> Option<&Location> {
        self.location.as_ref()
    }

    /// Returns a state version previously seen in the backend.
    pub fn version(&self) -> Option<&StateVersion> {
        self.version.as_ref()
    }

    /// Whether `access` is known to point to the state.
    pub fn is_located_at(&self, access: &BackendAccess) -> bool {
        self.location.as_ref() == Some(&access.location)
            && self.addresses.contains(&access.address)
            && !self.has_other_url(access)
    }

    fn has_other_url(&self, access: &BackendAccess) -> bool {
        self.url.is_some() && self.url != access.url
    }

    /// Whether a run may proceed with the state it found. `found` is `None` if there was no state.
    fn accepts(&self, found: Option<&StateVersion>) -> bool {
        match &self.version {
            _ if self.is_destroyed && found.is_none() => true,
            Some(recorded) => found.is_some_and(|found| found.is_same_or_newer(recorded)),
            None => found.is_some() || !self.is_location_unknown,
        }
    }

    /// Records that a run verified the state, or its absence, at an additional address.
    fn record_verified(&mut self, access: &BackendAccess) {
        if self.location.as_ref() == Some(&access.location) && !self.is_located_at(access) {
            self.addresses.retain(|address| *address != access.address);
            push_recent(&mut self.addresses, access.address.clone());
            self.url.clone_from(&access.url);
        }
    }

    /// Records that a run is about to use this backend. If the backend is new, copies in all others may become stale.
    pub fn record_used(&mut self, access: &BackendAccess) {
        self.is_destroyed = false;
        if !self.is_located_at(access) {
            self.clear_location();
            self.location = Some(access.location.clone());
            self.addresses = vec![access.address.clone()];
        }
        self.url.clone_from(&access.url);
    }

    /// Records that the task's resources were destroyed.
    pub fn record_destroyed(&mut self) {
        self.is_destroyed = true;
        self.usage.claim = None;
        self.actions.dismiss();
    }

    /// Whether the state is known to have no resources.
    pub fn is_destroyed(&self) -> bool {
        self.is_destroyed
    }

    /// Whether the state is in a Terraform backend. If so, every apply reads the state version, so that no agent uses
    /// an older copy.
    pub fn is_in_backend(&self) -> bool {
        matches!(self.location, Some(Location::Backend { .. })) || self.url.is_some()
    }

    /// Records that a run wrote `version` through `access`. Any other address may point to a stale copy, and must be
    /// verified again.
    pub fn record_written(&mut self, access: &BackendAccess, version: StateVersion) {
        if self.version.replace(version) != self.version {
            self.addresses.retain(|address| *address == access.address);
        }
    }

    /// Sets the backend's state version, or `None` if it is unknown.
    pub fn set_version(&mut self, version: Option<StateVersion>) {
        self.version = version;
    }

    /// Clears the location, because the state was deleted or an operator accepts whatever the next run finds.
    pub fn clear_location(&mut self) {
        self.location = None;
        self.addresses.clear();
        self.url = None;
        self.version = None;
        self.applied_version = None;
        self.is_location_unknown = false;
    }

    /// Whether this state, left by CTS or an earlier release, was already imported.
    fn has_imported(&self, version: &StateVersion) -> bool {
        self.imported.contains(version)
    }

    /// Records that a run imported a state left by CTS or an earlier release.
    fn record_imported(&mut self, version: StateVersion) {
        push_recent(&mut self.imported, version);
    }
}

fn push_recent<T>(list: &mut Vec<T>, item: T) {
    list.insert(0, item);
    list.truncate(RETAINED_MAX);
}
