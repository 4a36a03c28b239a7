//! Tracks where the one Terraform state of a task name is stored (docs/internals/protocol.md, W1).
//!
//! A name's record says where its state is, or that it is empty, and outlives the task. A run uses that state or is
//! held. Only a name without a record searches elsewhere. A state with resources must be the recorded version or a later
//! one, at the recorded address as at any other. A current version in the cluster's storage takes precedence over the
//! place, because it is written first.
//!
//! Each agent has its own backend configuration, so every run records its [`Location`] before planning. [`search`]
//! decides what a run with another one does. [`usage`] tracks which processes may have locked the state, and which task
//! owns its address. [`unsaved`] decides whether a state that an apply could not save is pushed.
//!
//! `coordinator::workspaces` persists the record, and `run::runner::state::migration` reads and copies states.

pub mod actions;
pub mod apply_reports;
pub mod checks;
pub mod search;
#[cfg(test)]
mod tests;
pub mod unsaved;
pub mod usage;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use self::actions::PendingActions;
use self::checks::FailedChecks;
use self::usage::StateUsage;
use crate::extensible::{UnknownFields, is_default};
use crate::state::file::StateOutline;
use crate::state::{StateFile, StateVersion};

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
    /// The cluster's state storage.
    pub const CLUSTER: Self = Self { location: Location::Cluster, address: String::new(), url: None };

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

/// What the task status shows of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkspaceWarnings {
    /// The warnings of the search for a state that no operator has dismissed.
    pub search: SearchWarnings,
    /// The module's `check` blocks that fail.
    pub failed_checks: FailedChecks,
}

/// Why a task without a state may have one elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SearchWarnings {
    /// The Consul key of a state with the task's name that was not imported.
    #[serde(skip_serializing_if = "is_default")]
    pub unimported_key: Option<String>,
    /// The Consul permission that the search was missing.
    #[serde(skip_serializing_if = "is_default")]
    pub missing_permission: Option<String>,
}

impl SearchWarnings {
    /// Describes the state that was not imported, if there is one.
    pub fn unimported_message(&self, task: &str) -> Option<String> {
        Some(format!(
            "Consul has a Terraform state with this task's name at {}, as CTS leaves it. The task does not use it, \
             because it may be another team's. If it belongs to this task, {}",
            self.unimported_key.as_ref()?,
            adoption_advice(task)
        ))
    }
}

/// What Terraform needs in addition to the permission that shows a state in Consul.
pub const IMPORT_PERMISSIONS: &str = "To lock and copy a state, it also needs key:write there, and session:write";

/// Tells an operator how to make a task use a state that its runs pass over.
pub fn adoption_advice(task: &str) -> String {
    format!(
        "save it with `terraform state pull`, replace the task's state with `quorate state push -force {task} FILE`, and \
         run the task. Unless a cluster stores the task's state, first delete that state from its backend"
    )
}

/// What a run saw when it recorded a version of a state in a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VersionDetails {
    serial: u64,
    has_resources: bool,
    /// Whether the run was an operator's Terraform command.
    is_by_operator: bool,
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
    /// What is known about `version`. Earlier releases left it unchanged when they recorded another one.
    #[serde(default, skip_serializing_if = "is_default")]
    details: Option<VersionDetails>,
    /// The version number that the last successful apply left, if the cluster stores the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub applied_version: Option<u64>,
    /// Whether an operator deleted, moved or gave up the state, and no run has used the name since.
    #[serde(default, skip_serializing_if = "is_default")]
    is_empty: bool,
    /// Whether another place may have an old copy of the state. `None` if no search has established that.
    #[serde(default, skip_serializing_if = "is_default")]
    has_old_copies: Option<bool>,
    /// The states that were imported. See [`Self::retire_imported`].
    #[serde(default, skip_serializing_if = "is_default")]
    imported: Vec<StateVersion>,
    /// What the first run's search could not rule out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warnings: SearchWarnings,
    /// Whether the task created resources before the cluster recorded locations.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "is_unlocated")]
    is_location_unknown: bool,
    /// Whether a task directory last applied this name to another cluster's storage. Other agents may have no such evidence.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_in_other_cluster: bool,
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
        // The oldest records have no URL, even for a configured `http` backend.
        (self.url.is_some() || self.has_old_copies.is_some()) && self.url != access.url
    }

    /// Whether an operator left the name without a state. Earlier releases cleared only the location, and never the flag.
    fn is_empty(&self) -> bool {
        if self.location.is_none() {
            self.is_empty || !self.imported.is_empty()
        } else {
            self.is_empty && self.version.is_none()
        }
    }

    /// Whether an old copy of the state is known to exist, or a search for one was refused.
    pub fn may_have_old_copies(&self) -> bool {
        self.has_old_copies == Some(true) || !self.imported.is_empty()
    }

    /// Whether a state that is not at the recorded address may be a superseded copy.
    fn is_old_copy(&self, state: &StateOutline) -> bool {
        state.has_resources
            && match state.version.as_ref().zip(self.version.as_ref()) {
                Some((found, recorded)) if found.lineage == recorded.lineage => {
                    found.serial < recorded.serial || found.serial == recorded.serial && self.is_destroyed
                }
                _ => self.may_have_old_copies(),
            }
    }

    /// Whether a state is the recorded version or a later one. Any state is, if no version is recorded.
    fn is_continued_by(&self, state: &StateOutline) -> bool {
        self.version
            .as_ref()
            .is_none_or(|recorded| state.version.as_ref().is_some_and(|it| it.is_same_or_newer(recorded)))
    }

    /// Whether a run may proceed with what it found. `found` is `None` without a state.
    pub fn accepts(&self, found: Option<&StateOutline>) -> bool {
        match found {
            Some(state) => !self.is_old_copy(state) && (self.is_destroyed || self.is_continued_by(state)),
            None => self.is_destroyed || self.version.is_none() && !self.is_location_unknown,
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
        (self.is_destroyed, self.is_empty) = (false, false);
        self.set_place(access);
    }

    fn set_place(&mut self, access: &BackendAccess) {
        if !self.is_located_at(access) {
            if self.location.is_some() {
                self.has_old_copies = Some(true);
                // The search must not be repeated if the state returns to the cluster.
                self.warnings = SearchWarnings::default();
            }
            self.clear_place();
            self.location = Some(access.location.clone());
            self.addresses = vec![access.address.clone()];
        }
        self.url.clone_from(&access.url);
    }

    fn clear_place(&mut self) {
        self.location = None;
        self.addresses.clear();
        self.url = None;
        self.version = None;
        self.applied_version = None;
        self.is_location_unknown = false;
        self.is_in_other_cluster = false;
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

    /// Records the state that a run read back through `access`, as [`Self::record_written`] does.
    pub fn record_contents(&mut self, access: &BackendAccess, state: &StateFile<'_>, is_by_operator: bool) {
        let Some(version) = state.version() else { return };
        if self.version.as_ref() != Some(&version) || self.details().is_none() {
            let has_resources = state.has_managed_resources();
            self.details = Some(VersionDetails { serial: version.serial, has_resources, is_by_operator });
        }
        self.record_written(access, version);
    }

    fn details(&self) -> Option<&VersionDetails> {
        self.details.as_ref().filter(|details| self.version.as_ref().is_some_and(|it| it.serial == details.serial))
    }

    /// Whether the state at `access` had resources when it was last recorded. If that is unknown, it had.
    pub fn has_resources_at(&self, access: &BackendAccess) -> bool {
        let has_resources = self.details().is_none_or(|details| details.has_resources);
        self.is_located_at(access) && self.version.is_some() && !self.is_destroyed && has_resources
    }

    /// Whether the recorded state had resources at `access`, and what a run `found` there is missing, older or unrelated.
    pub fn is_lost_at(&self, access: &BackendAccess, found: Option<&StateOutline>) -> bool {
        self.has_resources_at(access) && !self.accepts(found)
    }

    /// Records that a run is about to copy the state. Whether or not it succeeds, one of the two places keeps a copy.
    pub fn record_copy(&mut self) {
        self.has_old_copies = Some(true);
    }

    /// Records that an operator is about to push a state, which the place where it came from keeps too.
    pub fn record_push(&mut self) {
        self.record_copy();
        self.warnings = SearchWarnings::default();
    }

    /// Records that the cluster's current version is about to be deleted or moved to another name. Until then, that
    /// version may be all that supersedes the recorded place.
    pub fn record_removal(&mut self) {
        self.set_place(&BackendAccess::CLUSTER);
        self.warnings = SearchWarnings::default();
    }

    /// Records that the cluster has no version of the state anymore. Resets the record if nothing is left to supersede,
    /// so that short-lived tasks do not accumulate.
    pub fn record_deleted(&mut self) {
        if self.location.is_none() {
            self.is_location_unknown = false;
        } else if self.is_in_backend() {
            // The deleted versions are from before the state left the cluster.
        } else if self.has_old_copies == Some(false) && self.imported.is_empty() {
            *self = Self::default();
        } else {
            self.has_old_copies = Some(true);
            self.set_empty();
        }
    }

    /// Records that a run moved the state to another name in its backend. `successor` is that name's record.
    pub fn record_moved(&mut self, successor: &Self) {
        if self.location != successor.location {
            self.has_old_copies = Some(true);
            self.clear_place();
            self.location.clone_from(&successor.location);
            self.addresses.clone_from(&successor.addresses);
        }
        self.set_empty();
    }

    /// Records that an operator gave up the recorded state. The next run records its backend, whatever that contains.
    pub fn record_dismissed(&mut self) {
        self.has_old_copies = Some(true);
        self.clear_place();
        self.set_empty();
    }

    fn set_empty(&mut self) {
        self.is_empty = true;
        self.version = None;
        self.applied_version = None;
        self.warnings = SearchWarnings::default();
    }

    /// Replaces the list of imported states with what it implies, once no agent needs it.
    pub fn retire_imported(&mut self) {
        if !self.imported.is_empty() {
            self.is_empty = self.is_empty();
            self.has_old_copies = Some(true);
            self.imported.clear();
        }
    }
}

fn push_recent<T>(list: &mut Vec<T>, item: T) {
    list.insert(0, item);
    list.truncate(RETAINED_MAX);
}
