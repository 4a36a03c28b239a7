//! Locates a task's Terraform state, so that a run neither duplicates resources nor destroys another task's.
//!
//! [`decide`] takes the locations known to an agent and what the run has read from them so far. It returns the next
//! location to read, or a final decision. The first matching rule applies:
//!
//! 1. Never use a state that contains another task's resources.
//! 2. Use the current version in the cluster, if there is one.
//! 3. If the name has a record, use the recorded state, or stop.
//! 4. Stop if the name was last applied to another cluster's storage.
//! 5. Use the backend of the last `init` in the task directory.
//! 6. Import a state that CTS or the first release left in Consul. Stop if Consul hides that of CTS.
//!
//! `recorded` implements rule 3, and `unrecorded` the last three. A run that uses the recorded address checks its contents
//! after `init` ([`Workspace::is_lost_at`]).

mod recorded;
mod unrecorded;

use std::collections::BTreeMap;

use super::{BackendAccess, Location, SearchWarnings, Workspace, push_recent};
use crate::state::file::StateOutline;
use crate::state::{StateSummary, StateVersion};

/// A location that may hold the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SearchLocation {
    /// The current run's backend.
    RunBackend,
    /// The cluster's storage.
    Cluster,
    /// The location in the cluster's record.
    Recorded,
    /// The backend of the last `init` in the task's directory.
    Directory,
    /// Consul, at the path that CTS uses.
    Consul,
    /// Consul, at the path that the first release derived from a `kv_path` with no trailing slash.
    LegacyConsulPath,
    /// The key of [`Self::Consul`], read without Terraform. That takes no lock, but is never the source of a copy.
    ConsulKey,
}

/// The result of reading a location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocationContents {
    /// The location has no state for the task.
    Empty,
    /// The location holds this state.
    State(StateOutline),
    /// The backend did not respond, or rejected the request.
    Unreadable,
    /// Consul's ACLs hide whether there is a state.
    Denied,
}

/// The inputs to the search that are known before any state is read.
#[derive(Debug, Clone)]
pub struct SearchInputs<'a> {
    /// The task name.
    pub task: &'a str,
    /// The cluster's record. It is empty if the cluster stores none.
    pub record: &'a Workspace,
    /// The current run's backend.
    pub run_backend: BackendAccess,
    /// The status of the state in the cluster's storage.
    pub cluster: ClusterStorage,
    /// The last `init` in the task directory.
    pub last_init: Option<LastInit>,
    /// Whether the task directory's last apply stored its state in another cluster.
    pub was_applied_in_other_cluster: bool,
    /// The recorded location with this agent's address, or `None` if the agent cannot reach that kind of backend.
    pub recorded: Option<BackendAccess>,
    /// Which of [`SearchLocation::Consul`], [`SearchLocation::LegacyConsulPath`] and [`SearchLocation::ConsulKey`] apply.
    pub legacy_locations: Vec<SearchLocation>,
    /// Whether the task directory is unchanged since its last `init`.
    pub is_initialized: bool,
    /// Whether the cluster has other agents.
    pub is_clustered: bool,
    /// Whether the run generates a plan. Runs that do not may use a shared state, so that an operator can repair it.
    pub creates_plan: bool,
    /// Whether a denied search stops the run. Otherwise the task starts without a state.
    pub stops_if_denied: bool,
}

/// Whether the cluster stores a task's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterStorage {
    /// The cluster never stored a state for the task.
    NeverStored,
    /// The cluster stores the current version.
    Current,
    /// A run migrated this version to a backend. Some encrypted states have an empty lineage.
    MigratedOut(StateVersion),
}

impl ClusterStorage {
    /// Derives the status from the state index summary.
    pub fn from_summary(summary: &StateSummary) -> Self {
        match summary.versions.first() {
            _ if summary.current.is_some() => Self::Current,
            Some(latest) => Self::MigratedOut(StateVersion { lineage: latest.lineage.clone(), serial: latest.serial }),
            None => Self::NeverStored,
        }
    }

    fn is_ancestor_of(&self, state: &StateOutline) -> bool {
        match self {
            Self::MigratedOut(migrated) if migrated.lineage.is_empty() => state.has_resources,
            Self::MigratedOut(migrated) => {
                state.version.as_ref().is_some_and(|version| version.is_same_or_newer(migrated))
            }
            Self::NeverStored | Self::Current => true,
        }
    }

    fn was_newer_than(&self, state: &StateOutline) -> bool {
        let Self::MigratedOut(migrated) = self else { return false };
        state.version.as_ref().is_some_and(|version| migrated.is_same_or_newer(version) && migrated != version)
    }
}

/// The backend of the last `init` in a directory.
#[derive(Debug, Clone)]
pub struct LastInit {
    /// The backend's location and address.
    pub access: BackendAccess,
    /// How the backend differs from the current run's.
    pub difference: BackendDifference,
}

/// How the arguments of two backends differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendDifference {
    /// The arguments are identical.
    None,
    /// Only the Consul connection settings differ.
    ConsulConnection,
    /// Other arguments differ.
    Other,
}

/// What a run does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchDecision {
    /// Read this location, and then repeat the search.
    Read(SearchLocation),
    /// Use the run's backend, with the directory as it is.
    Use,
    /// Use the run's backend after clearing the directory's previous one, from which `init` would otherwise copy
    /// everything.
    UseAfterReset,
    /// Copy the state from this location to the run's backend.
    Copy(SearchLocation),
    /// Hold the task.
    Hold(SearchHoldReason),
    /// Fail. The next attempt searches again.
    Fail(SearchFailure),
}

/// Why an operator must decide how the task proceeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchHoldReason {
    /// The state contains resources that belong to the named task.
    SharedWith(String),
    /// The task has run before, and the run's backend has no state.
    Missing,
    /// The run's backend has a different state than recorded, or an older version.
    Outdated,
    /// The recorded state is empty, and the run's backend has resources that may be from before that.
    OldCopy,
    /// The agent cannot reach the recorded location.
    Unreachable,
    /// Neither the recorded location nor the run's backend has the state.
    NotInEitherBackend,
    /// The recorded location and the run's backend hold unrelated states, both with resources.
    ConflictingStates,
}

/// Why a run cannot currently proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchFailure {
    /// This location may hold the state, but cannot be read.
    Unreadable(SearchLocation),
    /// Consul's ACLs hide whether this location has a state, and the name has no other.
    Denied(SearchLocation),
    /// The recorded state cannot be read at this location.
    RecordedStateUnreadable(SearchLocation),
    /// The task directory last used a cluster that is not visible to this agent.
    InOtherCluster,
    /// The cluster was rebuilt without this state.
    LeftInOtherCluster,
    /// The state was migrated from the cluster to a location unknown to this agent.
    MigratedToUnknownLocation,
}

/// A state that a run does not use, or could not look for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// Consul's ACLs denied the search at this location.
    Denied(SearchLocation),
    /// [`SearchLocation::ConsulKey`] has a state that may belong to this task or to another team's.
    Unimported,
    /// The record supersedes the copy at this location.
    PassedOver(SearchLocation),
}

impl Finding {
    /// Returns the location that may hide the task's state. Most tokens cannot read the first release's path, and never
    /// had a state there.
    pub fn hidden_location(self) -> Option<SearchLocation> {
        match self {
            Self::Denied(location) if location != SearchLocation::LegacyConsulPath => Some(location),
            _ => None,
        }
    }
}

/// Returns the next step and the updated workspace record. The run persists the record once its backend has the state.
pub fn decide(
    inputs: &SearchInputs<'_>,
    contents: &BTreeMap<SearchLocation, LocationContents>,
) -> (SearchDecision, Workspace) {
    let mut search = Search::new(inputs, contents);
    let (Ok(decision) | Err(decision)) = search.run();
    (decision, search.record)
}

/// Returns what an operator should know about the final decision for these contents.
pub fn findings(inputs: &SearchInputs<'_>, contents: &BTreeMap<SearchLocation, LocationContents>) -> Vec<Finding> {
    let mut search = Search::new(inputs, contents);
    search.run().map_or_default(|_| search.findings)
}

/// `Err` stops a pass early, because a location has not been read yet or is unreadable.
type SearchResult<T = SearchDecision> = Result<T, SearchDecision>;

/// One pass over the rules.
struct Search<'a> {
    inputs: &'a SearchInputs<'a>,
    contents: &'a BTreeMap<SearchLocation, LocationContents>,
    record: Workspace,
    findings: Vec<Finding>,
}

impl<'a> Search<'a> {
    fn new(inputs: &'a SearchInputs<'a>, contents: &'a BTreeMap<SearchLocation, LocationContents>) -> Self {
        Self { inputs, contents, record: inputs.record.clone(), findings: Vec::new() }
    }

    fn run(&mut self) -> SearchResult {
        let SearchInputs { task, run_backend, cluster, creates_plan, .. } = self.inputs;
        if *creates_plan && run_backend.url.is_some() {
            // An operator may have pushed a shared state to the cluster to migrate it to a new URL.
            let cluster_location = (*cluster == ClusterStorage::Current).then_some(SearchLocation::Cluster);
            for location in [SearchLocation::RunBackend].into_iter().chain(cluster_location) {
                if let Some(other) = self.read(location)?.and_then(|state| state.other_task(task)) {
                    return Ok(SearchDecision::Hold(SearchHoldReason::SharedWith(other.to_owned())));
                }
            }
        }
        let decision = if *cluster == ClusterStorage::Current || self.has_record() {
            self.follow_record()?
        } else {
            self.search_without_record()?
        };
        if let SearchDecision::Copy(source) = decision
            && !(self.record.is_in_backend() && self.record.is_located_at(run_backend))
        {
            self.record.record_copy();
            self.record_import(source);
        }
        Ok(decision)
    }

    /// Whether the record says where the state is, or that it is empty.
    fn has_record(&self) -> bool {
        let record = self.inputs.record;
        match (&record.location, &self.inputs.cluster) {
            (None, _) => record.is_empty(),
            (Some(Location::Cluster), _) if record.is_in_backend() => true,
            // Up to cluster version 9, a run that moved the state out could fail before it recorded where to.
            (Some(Location::Cluster), ClusterStorage::MigratedOut(_)) => {
                record.has_old_copies.is_some() && record.applied_version.is_none()
            }
            // An incomplete search is repeated for as long as the task has no state of its own.
            (Some(Location::Cluster), _) => record.warnings == SearchWarnings::default(),
            (Some(Location::Backend { .. }), _) => true,
        }
    }

    /// Lists a copied state in the record, so that it is not imported again.
    fn record_import(&mut self, source: SearchLocation) {
        if let Ok(Some(StateOutline { version: Some(version), .. })) = self.read(source)
            && (self.inputs.run_backend.is_cluster() || source == SearchLocation::LegacyConsulPath)
            && !self.record.imported.contains(version)
        {
            push_recent(&mut self.record.imported, version.clone());
        }
    }

    /// Whether the run's backend already has the state of a previous backend that no longer responds, such as after a
    /// change of the Consul address or a database password.
    fn can_skip_previous_backend(&self, last_init: &LastInit) -> SearchResult<bool> {
        let is_same_place =
            self.record.version.is_some() && self.record.location() == Some(&self.inputs.run_backend.location);
        if !is_same_place && last_init.difference != BackendDifference::ConsulConnection {
            return Ok(false);
        }
        Ok(self.read(SearchLocation::RunBackend)?.is_some_and(|state| {
            (is_same_place || state.has_resources)
                && self.record.accepts(Some(state))
                && !self.inputs.cluster.was_newer_than(state)
        }))
    }

    fn read(&self, location: SearchLocation) -> SearchResult<Option<&'a StateOutline>> {
        match self.contents.get(&location) {
            // If the cluster had a current version, the search would already have finished.
            None if location == SearchLocation::RunBackend && self.inputs.run_backend.is_cluster() => Ok(None),
            None => Err(SearchDecision::Read(location)),
            Some(LocationContents::Unreadable | LocationContents::Denied) => {
                Err(SearchDecision::Fail(SearchFailure::Unreadable(location)))
            }
            Some(LocationContents::Empty) => Ok(None),
            Some(LocationContents::State(state)) => Ok(Some(state)),
        }
    }

    /// Whether Consul is known to have resources where CTS stores the task's state. A failure never stops the run.
    fn has_cts_state(&self) -> SearchResult<bool> {
        if !self.inputs.legacy_locations.contains(&SearchLocation::ConsulKey) {
            return Ok(false);
        }
        // Only Terraform can see into an encrypted state.
        match self.read(SearchLocation::Consul).or_else(|_| self.read(SearchLocation::ConsulKey)) {
            Err(SearchDecision::Fail(_)) => Ok(false),
            state => Ok(state?.is_some_and(|it| it.has_resources)),
        }
    }

    fn use_run_backend(&self) -> SearchDecision {
        if self.previous_backend().is_some() { SearchDecision::UseAfterReset } else { SearchDecision::Use }
    }

    /// Returns the last `init`, if its backend differs from the run's.
    fn previous_backend(&self) -> Option<&'a LastInit> {
        self.inputs.last_init.as_ref().filter(|init| init.difference != BackendDifference::None)
    }
}

#[cfg(test)]
mod tests;
