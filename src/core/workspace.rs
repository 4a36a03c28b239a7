//! Where the Terraform state of a task lives, and where a run must look for it.
//!
//! Each agent has its own backend configuration. The cluster stores the [`Location`] that the last run has used, and a run
//! stores its own before it plans anything. So a run with another location knows that it must move the state first.
//! [`search`] makes that decision. [`usage`] says who may have locked the state, and which task owns its address.
//!
//! # Not here
//!
//! Storing the record (`coordinator::workspaces`), and reading and copying states (`run::runner::state_migration`).

pub mod search;
pub mod usage;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use self::usage::Usage;
use crate::extensible::{UnknownFields, is_default};
use crate::state::StateVersion;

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
    /// A hash of the URL of a configured backend `http`. That backend has no workspaces, so the URL alone names the state.
    pub url: Option<String>,
}

impl Access {
    /// Whether this leads to the cluster's storage. A configured `backend "http" {}` looks the same in a directory and in
    /// stored locations, but has a URL.
    fn is_cluster(&self) -> bool {
        self.location == Location::Cluster && self.url.is_none()
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.url.is_some() { f.write_str("backend \"http\"") } else { self.location.fmt(f) }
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
    /// [`Access::url`] of the last run.
    #[serde(default, skip_serializing_if = "is_default")]
    url: Option<String>,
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
    /// Who uses the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub usage: Usage,
    #[serde(flatten)]
    unknown: UnknownFields,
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

    /// Whether this is known to lead to the state.
    pub fn is_at(&self, access: &Access) -> bool {
        self.location.as_ref() == Some(&access.location)
            && self.addresses.contains(&access.address)
            && !self.has_other_url(access)
    }

    fn has_other_url(&self, access: &Access) -> bool {
        self.url.is_some() && self.url != access.url
    }

    /// Whether a run may go on with the state that it has found. `None`: it has found none.
    fn accepts(&self, found: Option<&StateVersion>) -> bool {
        match &self.version {
            _ if self.is_destroyed && found.is_none() => true,
            Some(known) => found.is_some_and(|found| found.continues(known)),
            None => found.is_some() || !self.is_unlocated,
        }
    }

    /// A run has found the state, or its absence, behind one more address.
    fn note_verified(&mut self, access: &Access) {
        if self.location.as_ref() == Some(&access.location) && !self.is_at(access) {
            self.addresses.retain(|address| *address != access.address);
            remember(&mut self.addresses, access.address.clone());
            self.url.clone_from(&access.url);
        }
    }

    /// A run is about to use this backend. If that is a new one, every other may have an outdated copy from now on.
    pub fn note_used(&mut self, access: &Access) {
        self.is_destroyed = false;
        if !self.is_at(access) {
            self.forget_location();
            self.location = Some(access.location.clone());
            self.addresses = vec![access.address.clone()];
        }
        self.url.clone_from(&access.url);
    }

    /// The resources of the task are destroyed.
    pub fn note_destroyed(&mut self) {
        self.is_destroyed = true;
        self.usage.claim = None;
    }

    /// Whether the state is known to have no resources.
    pub fn is_destroyed(&self) -> bool {
        self.is_destroyed
    }

    /// Whether a backend of Terraform has the state. Each apply then reads its version, so that no agent takes an older copy.
    pub fn is_in_backend(&self) -> bool {
        matches!(self.location, Some(Location::Backend { .. })) || self.url.is_some()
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
        self.location = None;
        self.addresses.clear();
        self.url = None;
        self.version = None;
        self.is_unlocated = false;
    }

    /// Whether a run has copied this left-over state before.
    fn has_imported(&self, version: &StateVersion) -> bool {
        self.imported.contains(version)
    }

    /// A run has copied this left-over state.
    fn note_imported(&mut self, version: StateVersion) {
        remember(&mut self.imported, version);
    }
}

fn remember<T>(list: &mut Vec<T>, newest: T) {
    list.insert(0, newest);
    list.truncate(REMEMBERED_MAX);
}
