//! The search for a name with a record: the run uses the recorded state, or stops.

use super::{
    ClusterStorage, Finding, LastInit, Search, SearchDecision, SearchFailure, SearchHoldReason, SearchInputs,
    SearchLocation, SearchResult,
};
use crate::state::file::StateOutline;
use crate::workspace::Location;

impl<'a> Search<'a> {
    /// Decides how the run gets the recorded state, and notes the copies that it passes over.
    pub(super) fn follow_record(&mut self) -> SearchResult {
        let SearchInputs { record, run_backend, cluster, .. } = self.inputs;
        let decision = match cluster {
            ClusterStorage::Current if run_backend.is_cluster() => self.use_run_backend(),
            ClusterStorage::Current => return Ok(SearchDecision::Copy(SearchLocation::Cluster)),
            ClusterStorage::NeverStored | ClusterStorage::MigratedOut(_) => self.locate()?,
        };
        if !matches!(decision, SearchDecision::Use | SearchDecision::UseAfterReset) {
            return Ok(decision);
        }
        if record.is_empty() && *cluster != ClusterStorage::Current && self.has_cts_state()? {
            self.findings.push(Finding::PassedOver(SearchLocation::ConsulKey));
        } else if let Some(LastInit { access, .. }) = self.previous_backend()
            && ![&Location::Cluster, &run_backend.location].contains(&&access.location)
            && !self.contents.contains_key(&SearchLocation::Directory)
        {
            self.findings.push(Finding::PassedOver(SearchLocation::Directory));
        }
        Ok(decision)
    }

    /// Finds a recorded state that is not in the cluster's storage.
    fn locate(&mut self) -> SearchResult {
        let SearchInputs { record, run_backend, last_init, is_initialized, .. } = self.inputs;
        // Without a place, an operator has chosen the configured backend.
        let Some(location) = &record.location else { return Ok(self.use_run_backend()) };
        let is_in_place = record.is_located_at(run_backend);
        // An empty name has nothing to copy, and the URL of `http {}` comes from the environment of an earlier run.
        let has_source = !record.is_empty() && *location != Location::Cluster;
        let is_directory_in_place = last_init.as_ref().is_some_and(|init| record.is_located_at(&init.access));
        if is_in_place && is_directory_in_place && *is_initialized {
            Ok(SearchDecision::Use)
        } else if has_source && is_directory_in_place && self.previous_backend().is_some() {
            self.copy_from_directory()
        } else if is_in_place {
            Ok(self.use_run_backend())
        } else if has_source && *location != run_backend.location {
            self.copy_from_recorded_location()
        } else {
            self.verify()
        }
    }

    /// Verifies that the run's backend has the recorded state, because there is no other place to read it from.
    fn verify(&mut self) -> SearchResult {
        let found = self.read(SearchLocation::RunBackend)?;
        if !self.record.accepts(found) {
            return Ok(SearchDecision::Hold(match found {
                None => SearchHoldReason::Missing,
                Some(_) if self.record.is_empty() || self.record.is_destroyed => SearchHoldReason::OldCopy,
                Some(_) => SearchHoldReason::Outdated,
            }));
        }
        self.record.record_verified(&self.inputs.run_backend);
        Ok(self.use_run_backend())
    }

    /// Takes the state from the backend of the last `init`, which has the recorded address and its credentials.
    fn copy_from_directory(&mut self) -> SearchResult {
        let source = SearchLocation::Directory;
        let is_intact = |state: &&StateOutline| {
            self.previous_backend().is_none_or(|init| !self.record.is_lost_at(&init.access, Some(state)))
        };
        match self.read_source(source).map(|state| state.filter(is_intact)) {
            // `state push` reports a conflict with the run's backend.
            Ok(Some(state)) if state.has_resources => Ok(SearchDecision::Copy(source)),
            Ok(_) if self.record.is_located_at(&self.inputs.run_backend) => Ok(self.use_run_backend()),
            Ok(state) => self.reconcile(source, state),
            Err(failure @ SearchDecision::Fail(_)) => match self.previous_backend() {
                Some(init) if self.can_skip_previous_backend(init)? => Ok(self.use_run_backend()),
                _ => Err(failure),
            },
            Err(read) => Err(read),
        }
    }

    /// Takes the state from the recorded location, with this agent's address and credentials.
    fn copy_from_recorded_location(&mut self) -> SearchResult {
        let SearchInputs { last_init, recorded, is_clustered, .. } = self.inputs;
        let found = self.read(SearchLocation::RunBackend)?;
        // The operator of a single agent chooses the configured state by removing `.terraform`.
        if let Some(state) = found.filter(|it| it.has_resources && last_init.is_none() && !is_clustered) {
            // An interrupted copy can have the recorded version, with other contents.
            let is_ambiguous = self.record.may_have_old_copies() && state.version == self.record.version;
            if !is_ambiguous && !self.record.is_old_copy(state) {
                return Ok(self.use_run_backend());
            }
        }
        let Some(access) = recorded else {
            return if self.record.is_destroyed {
                self.verify()
            } else {
                Ok(SearchDecision::Hold(SearchHoldReason::Unreachable))
            };
        };
        let state = self.read_source(SearchLocation::Recorded)?;
        let state = state.filter(|state| {
            self.record.is_continued_by(state)
                || self.record.is_located_at(access) && !self.record.is_lost_at(access, Some(state))
        });
        self.reconcile(SearchLocation::Recorded, state)
    }

    /// Compares the recorded `state`, which was read from `source`, with the contents of the run's backend.
    fn reconcile(&mut self, source: SearchLocation, state: Option<&StateOutline>) -> SearchResult {
        let Some(state) = state else {
            // An operator may have moved the state.
            return Ok(match self.verify()? {
                SearchDecision::Hold(SearchHoldReason::Missing | SearchHoldReason::Outdated) => {
                    SearchDecision::Hold(SearchHoldReason::NotInEitherBackend)
                }
                decision => decision,
            });
        };
        Ok(match self.read(SearchLocation::RunBackend)?.filter(|found| found.has_resources) {
            None if state.has_resources => SearchDecision::Copy(source),
            Some(found) if state.is_same_or_newer(found) => SearchDecision::Copy(source),
            Some(_) if !state.has_resources && self.record.may_have_old_copies() => {
                SearchDecision::Hold(SearchHoldReason::OldCopy)
            }
            // The run uses the newer version, and warns.
            Some(found) if found.is_same_or_newer(state) => SearchDecision::Copy(source),
            Some(_) if state.has_resources => SearchDecision::Hold(SearchHoldReason::ConflictingStates),
            _ => self.use_run_backend(),
        })
    }

    /// Reads the recorded state. A state without resources is no reason to wait for its backend.
    fn read_source(&self, source: SearchLocation) -> SearchResult<Option<&'a StateOutline>> {
        match self.read(source) {
            Err(SearchDecision::Fail(_)) if self.record.is_destroyed => Ok(None),
            Err(SearchDecision::Fail(_)) => Err(SearchDecision::Fail(SearchFailure::RecordedStateUnreadable(source))),
            result => result,
        }
    }
}
