//! Locates a task's Terraform state, so that a run neither duplicates resources nor destroys another task's.
//!
//! [`decide`] takes the locations known to an agent and what the run has read from them so far. It returns the next
//! location to read, or a final decision. The first matching rule applies:
//!
//! 1. Never use a state that contains another task's resources.
//! 2. Use the current version in the cluster, if there is one.
//! 3. Use the location that the cluster recorded for the last run.
//! 4. Use the backend of the last `init` in the task directory, if the record agrees or has no better information.
//! 5. Import, at most once, a state that CTS or the first release left in Consul.
//!
//! The run stops if a state that is known to have existed cannot be found.

use std::collections::BTreeMap;

use super::{BackendAccess, Location, Workspace};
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
    /// The recorded location with this agent's address, or `None` if the agent cannot reach that kind of backend.
    pub recorded: Option<BackendAccess>,
    /// Which of [`SearchLocation::Consul`] and [`SearchLocation::LegacyConsulPath`] apply to this agent.
    pub legacy_locations: Vec<SearchLocation>,
    /// Whether the task directory is unchanged since its last `init`.
    pub is_initialized: bool,
    /// Whether the cluster has other agents.
    pub is_clustered: bool,
    /// Whether the run generates a plan. Runs that do not may use a shared state, so that an operator can repair it.
    pub creates_plan: bool,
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
    /// The task directory last used a cluster that is not visible to this agent.
    InOtherCluster,
    /// The state was migrated from the cluster to a location unknown to this agent.
    MigratedToUnknownLocation,
}

/// Returns the next step and the updated workspace record. The run persists the record once its backend has the state.
pub fn decide(
    inputs: &SearchInputs<'_>,
    contents: &BTreeMap<SearchLocation, LocationContents>,
) -> (SearchDecision, Workspace) {
    let mut search = Search { inputs, contents, record: inputs.record.clone() };
    let (Ok(decision) | Err(decision)) = search.run();
    (decision, search.record)
}

/// `Err` stops a pass early, because a location has not been read yet or is unreadable.
type SearchResult<T = SearchDecision> = Result<T, SearchDecision>;

/// One pass over the rules.
struct Search<'a> {
    inputs: &'a SearchInputs<'a>,
    contents: &'a BTreeMap<SearchLocation, LocationContents>,
    record: Workspace,
}

impl<'a> Search<'a> {
    fn run(&mut self) -> SearchResult {
        let SearchInputs { task, record, run_backend, cluster, last_init, creates_plan, .. } = self.inputs;
        if *creates_plan && run_backend.url.is_some() {
            // An operator may have pushed a shared state to the cluster to migrate it to a new URL.
            let cluster_location = (*cluster == ClusterStorage::Current).then_some(SearchLocation::Cluster);
            for location in [SearchLocation::RunBackend].into_iter().chain(cluster_location) {
                if let Some(other) = self.read(location)?.and_then(|state| state.other_task(task)) {
                    return Ok(SearchDecision::Hold(SearchHoldReason::SharedWith(other.to_owned())));
                }
            }
        }
        if *cluster == ClusterStorage::Current {
            return Ok(if run_backend.is_cluster() {
                self.use_run_backend()
            } else {
                SearchDecision::Copy(SearchLocation::Cluster)
            });
        }
        match &record.location {
            None if record.is_location_unknown && last_init.is_none() => self.verify(),
            // The URL came from the environment, so it is not recorded in the directory.
            Some(Location::Cluster) if record.has_other_url(run_backend) => self.verify(),
            None | Some(Location::Cluster) => self.search_last_init_backend(),
            // The task directory also has the address and credentials needed to copy the state.
            _ if last_init.as_ref().is_some_and(|init| record.is_located_at(&init.access)) => {
                self.search_last_init_backend()
            }
            _ if record.is_located_at(run_backend) => Ok(self.use_run_backend()),
            Some(location) if *location == run_backend.location => self.verify(),
            Some(_) => self.search_recorded_location(),
        }
    }

    /// Verifies that the run's backend has the recorded state, because its address is new.
    fn verify(&mut self) -> SearchResult {
        let backend_state = self.read(SearchLocation::RunBackend)?;
        if self.accepts(backend_state) {
            self.record.record_verified(&self.inputs.run_backend);
            return Ok(self.use_run_backend());
        }
        if self.record.location.is_none() {
            if self.inputs.run_backend.is_cluster()
                && let Some(location) = self.find_for_cluster()?
            {
                return Ok(SearchDecision::Copy(location));
            }
            if self.is_at_legacy_path()? {
                return Ok(SearchDecision::Copy(SearchLocation::LegacyConsulPath));
            }
        }
        Ok(SearchDecision::Hold(if backend_state.is_some() {
            SearchHoldReason::Outdated
        } else {
            SearchHoldReason::Missing
        }))
    }

    /// Searches the recorded location, which differs from the run's.
    fn search_recorded_location(&mut self) -> SearchResult {
        let backend_state = self.read(SearchLocation::RunBackend)?;
        let has_resources = backend_state.is_some_and(|it| it.has_resources);
        // The operator of a single agent chooses the configured state by removing `.terraform`.
        if has_resources && self.inputs.last_init.is_none() && !self.inputs.is_clustered {
            return Ok(self.use_run_backend());
        }
        let Some(access) = &self.inputs.recorded else {
            return Ok(SearchDecision::Hold(SearchHoldReason::Unreachable));
        };
        let recorded = self.read(SearchLocation::Recorded)?;
        let Some(state) = recorded.filter(|state| self.record.is_located_at(access) || self.accepts(Some(state)))
        else {
            // An operator may have moved the state.
            return Ok(if self.accepts(backend_state) {
                self.use_run_backend()
            } else {
                SearchDecision::Hold(SearchHoldReason::NotInEitherBackend)
            });
        };
        if has_resources && !backend_state.is_some_and(|it| state.is_same_or_newer(it) || it.is_same_or_newer(state)) {
            return Ok(if state.has_resources {
                SearchDecision::Hold(SearchHoldReason::ConflictingStates)
            } else {
                self.use_run_backend()
            });
        }
        if self.inputs.run_backend.is_cluster() {
            // The original that stays in the backend would look like a leftover CTS state.
            self.import_once(state);
        }
        Ok(SearchDecision::Copy(SearchLocation::Recorded))
    }

    /// Searches the backend of the last `init`, and then looks for states left by CTS or an earlier release.
    fn search_last_init_backend(&mut self) -> SearchResult {
        let is_cluster_backend = self.inputs.run_backend.is_cluster();
        if self.inputs.is_initialized && !(is_cluster_backend && self.was_migrated_out()) {
            return Ok(SearchDecision::Use);
        }
        let source = if is_cluster_backend { self.find_for_cluster()? } else { self.find_for_backend()? };
        Ok(match source {
            Some(location) => SearchDecision::Copy(location),
            None if !self.was_migrated_out() && self.is_at_legacy_path()? => {
                SearchDecision::Copy(SearchLocation::LegacyConsulPath)
            }
            None if is_cluster_backend => SearchDecision::UseAfterReset,
            None => self.use_run_backend(),
        })
    }

    /// Finds a state to import when the cluster is the backend but has no state for the task.
    fn find_for_cluster(&mut self) -> SearchResult<Option<SearchLocation>> {
        let previous_backend = self.previous_backend();
        let mut locations = Vec::from_iter(previous_backend.map(|_| SearchLocation::Directory));
        // Local state files may predate a migration to Consul.
        let is_local_backend =
            |init: &LastInit| matches!(&init.access.location, Location::Backend { kind, .. } if kind == "local");
        if self.inputs.legacy_locations.contains(&SearchLocation::Consul)
            && previous_backend.is_none_or(is_local_backend)
        {
            locations.push(SearchLocation::Consul);
        }
        for location in locations {
            let Some(state) = self.read(location)? else { continue };
            let should_import = if self.was_migrated_out() {
                self.inputs.cluster.is_ancestor_of(state)
            } else {
                state.has_resources && self.import_once(state)
            };
            if should_import {
                return Ok(Some(location));
            }
        }
        if self.was_migrated_out() {
            Err(SearchDecision::Fail(SearchFailure::MigratedToUnknownLocation))
        } else {
            Ok(None)
        }
    }

    /// Finds the state for a configured backend. Returns `None` if the backend already has it, or there is no state.
    fn find_for_backend(&self) -> SearchResult<Option<SearchLocation>> {
        let cluster = &self.inputs.cluster;
        match self.previous_backend() {
            Some(init) if init.access.location != Location::Cluster => match self.read(SearchLocation::Directory) {
                // Another agent has moved a newer version out of the cluster.
                Ok(Some(state)) if cluster.was_newer_than(state) => {}
                Ok(Some(state)) if state.has_resources => return Ok(Some(SearchLocation::Directory)),
                Ok(Some(state)) if cluster.is_ancestor_of(state) => return Ok(None),
                Ok(_) => {}
                Err(SearchDecision::Fail(_)) if self.can_skip_previous_backend(init)? => return Ok(None),
                Err(decision) => return Err(decision),
            },
            Some(_) if !self.was_migrated_out() && self.record.url.is_none() => {
                return Err(SearchDecision::Fail(SearchFailure::InOtherCluster));
            }
            Some(_) | None => {}
        }
        if !self.was_migrated_out() {
            return Ok(None);
        }
        // Operators may replace the state in a backend that this agent has used.
        let was_used_here = self.inputs.last_init.is_some() && self.previous_backend().is_none();
        match self.read(SearchLocation::RunBackend)? {
            Some(backend_state) if cluster.is_ancestor_of(backend_state) => Ok(None),
            Some(backend_state)
                if was_used_here && backend_state.has_resources && !cluster.was_newer_than(backend_state) =>
            {
                Ok(None)
            }
            _ => Err(SearchDecision::Fail(SearchFailure::MigratedToUnknownLocation)),
        }
    }

    /// Whether the run's backend already has the state of a previous backend that no longer responds, such as after a
    /// change of the Consul address or a database password.
    fn can_skip_previous_backend(&self, last_init: &LastInit) -> SearchResult<bool> {
        if last_init.difference == BackendDifference::ConsulConnection {
            let backend_state = self.read(SearchLocation::RunBackend)?;
            return Ok(backend_state.is_some_and(|it| it.has_resources && !self.inputs.cluster.was_newer_than(it)));
        }
        let is_comparable =
            self.record.version.is_some() && self.record.location() == Some(&self.inputs.run_backend.location);
        Ok(is_comparable && self.read(SearchLocation::RunBackend)?.is_some_and(|it| self.accepts(Some(it))))
    }

    /// Whether the state is at the first release's path, and the run's backend has no state that was ever used.
    fn is_at_legacy_path(&mut self) -> SearchResult<bool> {
        if !self.inputs.legacy_locations.contains(&SearchLocation::LegacyConsulPath) {
            return Ok(false);
        }
        let Some(state) =
            self.read(SearchLocation::LegacyConsulPath)?.filter(|state| state.belongs_only_to(self.inputs.task))
        else {
            return Ok(false);
        };
        let is_replaced =
            self.read(SearchLocation::RunBackend)?.is_some_and(|it| it.has_resources || it.is_same_or_newer(state));
        Ok(!is_replaced && self.import_once(state))
    }

    /// Records the import of a state left by CTS or an earlier release. Returns `false` if it was imported before,
    /// which means that an operator deleted or moved the imported state.
    fn import_once(&mut self, state: &StateOutline) -> bool {
        let Some(version) = &state.version else { return true };
        let is_new = !self.record.has_imported(version);
        if is_new {
            self.record.record_imported(version.clone());
        }
        is_new
    }

    fn read(&self, location: SearchLocation) -> SearchResult<Option<&'a StateOutline>> {
        match self.contents.get(&location) {
            // If the cluster had a current version, the search would already have finished.
            None if location == SearchLocation::RunBackend && self.inputs.run_backend.is_cluster() => Ok(None),
            None => Err(SearchDecision::Read(location)),
            Some(LocationContents::Unreadable) => Err(SearchDecision::Fail(SearchFailure::Unreadable(location))),
            Some(LocationContents::Empty) => Ok(None),
            Some(LocationContents::State(state)) => Ok(Some(state)),
        }
    }

    fn accepts(&self, state: Option<&StateOutline>) -> bool {
        self.record.accepts(state.and_then(|state| state.version.as_ref()))
    }

    fn use_run_backend(&self) -> SearchDecision {
        if self.previous_backend().is_some() { SearchDecision::UseAfterReset } else { SearchDecision::Use }
    }

    /// Returns the last `init`, if its backend differs from the run's.
    fn previous_backend(&self) -> Option<&'a LastInit> {
        self.inputs.last_init.as_ref().filter(|init| init.difference != BackendDifference::None)
    }

    fn was_migrated_out(&self) -> bool {
        matches!(self.inputs.cluster, ClusterStorage::MigratedOut(_))
    }
}

#[cfg(test)]
mod tests;
