//! The search for a name without a record: in the task directory's previous backend, and then in Consul. `-once` and
//! `alive` mode store no records, so all their runs search this way.

use super::{
    ClusterStorage, Finding, LastInit, LocationContents, Search, SearchDecision, SearchFailure, SearchHoldReason,
    SearchLocation, SearchResult,
};
use crate::state::file::StateOutline;
use crate::workspace::{Location, SearchWarnings};

impl<'a> Search<'a> {
    /// Finds a state for the name. If there is none, records whether that is certain.
    pub(super) fn search_without_record(&mut self) -> SearchResult {
        let is_foreign = self.inputs.was_applied_in_other_cluster && self.record.location.is_none();
        if self.inputs.run_backend.is_cluster() && (is_foreign || self.record.is_in_other_cluster) {
            return Ok(SearchDecision::Fail(SearchFailure::LeftInOtherCluster));
        }
        let decision = if self.record.is_location_unknown && self.inputs.last_init.is_none() {
            self.find_required_state()?
        } else {
            self.search_last_init_backend()?
        };
        match decision {
            SearchDecision::Copy(_) => self.record.warnings = SearchWarnings::default(),
            SearchDecision::Use | SearchDecision::UseAfterReset => self.record_result()?,
            _ => return Ok(decision),
        }
        Ok(match self.findings.iter().find_map(|finding| finding.hidden_location()) {
            Some(location) if self.inputs.stops_if_denied && !matches!(decision, SearchDecision::Copy(_)) => {
                SearchDecision::Fail(SearchFailure::Denied(location))
            }
            _ => decision,
        })
    }

    /// Notes what a search that copies nothing has left behind or could not see.
    fn record_result(&mut self) -> SearchResult<()> {
        if self.has_cts_state()? && !self.read(SearchLocation::RunBackend)?.is_some_and(|it| it.has_resources) {
            self.findings.push(Finding::Unimported);
        }
        if self.inputs.stops_if_denied {
            // The run stops if the permission is still missing.
            self.record.warnings.missing_permission = None;
        }
        let mut is_complete = !self.record.is_location_unknown && !self.was_migrated_out();
        if self.inputs.legacy_locations.contains(&SearchLocation::ConsulKey) {
            // Terraform cannot tell if a rule for just this key hides it.
            match self
                .contents
                .get(&SearchLocation::ConsulKey)
                .ok_or(SearchDecision::Read(SearchLocation::ConsulKey))?
            {
                LocationContents::Denied if self.can_import() => {
                    self.findings.push(Finding::Denied(SearchLocation::ConsulKey));
                }
                LocationContents::Denied | LocationContents::Unreadable => is_complete = false,
                LocationContents::Empty | LocationContents::State(_) => {}
            }
        }
        if self.findings.iter().any(|it| *it != Finding::Denied(SearchLocation::LegacyConsulPath)) {
            self.record.has_old_copies = Some(true);
        } else if is_complete {
            self.record.warnings = SearchWarnings::default();
            self.record.has_old_copies = self.findings.is_empty().then_some(false);
        }
        Ok(())
    }

    /// Finds the state of a task that created resources before the cluster recorded locations.
    fn find_required_state(&mut self) -> SearchResult {
        if self.read(SearchLocation::RunBackend)?.is_some() {
            return Ok(self.use_run_backend());
        }
        if self.inputs.run_backend.is_cluster()
            && let Some(location) = self.find_for_cluster()?
        {
            return Ok(SearchDecision::Copy(location));
        }
        Ok(if self.is_at_legacy_path()? {
            SearchDecision::Copy(SearchLocation::LegacyConsulPath)
        } else {
            SearchDecision::Hold(SearchHoldReason::Missing)
        })
    }

    /// Searches the backend of the last `init`, and then looks for states left by CTS or an earlier release.
    fn search_last_init_backend(&mut self) -> SearchResult {
        let is_cluster_backend = self.inputs.run_backend.is_cluster();
        // The run that initialized the directory has searched, but a permission may have been granted since.
        let was_denied = self.inputs.stops_if_denied && self.record.warnings.missing_permission.is_some();
        if self.inputs.is_initialized
            && !was_denied
            && !(is_cluster_backend && self.was_migrated_out() || self.can_import() && self.has_cts_state()?)
        {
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
        if self.can_import() && previous_backend.is_none_or(is_local_backend) {
            locations.push(SearchLocation::Consul);
        }
        for location in locations {
            let Some(state) = self.read_if_allowed(location)? else { continue };
            let should_import =
                if self.was_migrated_out() { self.inputs.cluster.is_ancestor_of(state) } else { state.has_resources };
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
    fn find_for_backend(&mut self) -> SearchResult<Option<SearchLocation>> {
        let cluster = &self.inputs.cluster;
        match self.previous_backend() {
            Some(init) if init.access.location != Location::Cluster => {
                match self.read_if_allowed(SearchLocation::Directory) {
                    // Another agent has moved a newer version out of the cluster.
                    Ok(Some(state)) if cluster.was_newer_than(state) => {}
                    Ok(Some(state)) if state.has_resources => return Ok(Some(SearchLocation::Directory)),
                    Ok(Some(state)) if cluster.is_ancestor_of(state) => return Ok(None),
                    Ok(_) => {}
                    Err(SearchDecision::Fail(_)) if self.can_skip_previous_backend(init)? => return Ok(None),
                    Err(decision) => return Err(decision),
                }
            }
            Some(_) if !self.was_migrated_out() && self.record.location.is_none() => {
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

    /// Whether the state is at the first release's path, and the run's backend has no state that was ever used.
    fn is_at_legacy_path(&mut self) -> SearchResult<bool> {
        if !self.inputs.legacy_locations.contains(&SearchLocation::LegacyConsulPath) {
            return Ok(false);
        }
        let state = self.read_if_allowed(SearchLocation::LegacyConsulPath)?;
        let Some(state) = state.filter(|state| state.belongs_only_to(self.inputs.task)) else { return Ok(false) };
        Ok(!self.read(SearchLocation::RunBackend)?.is_some_and(|it| it.has_resources || it.is_same_or_newer(state)))
    }

    /// Reads a location that may have a state. A denial becomes a finding, because another location may have it.
    fn read_if_allowed(&mut self, location: SearchLocation) -> SearchResult<Option<&'a StateOutline>> {
        if self.contents.get(&location) == Some(&LocationContents::Denied) {
            self.findings.push(Finding::Denied(location));
            return Ok(None);
        }
        self.read(location)
    }

    /// Whether the configuration makes a state that CTS left in Consul this task's.
    fn can_import(&self) -> bool {
        self.inputs.legacy_locations.contains(&SearchLocation::Consul)
    }

    fn was_migrated_out(&self) -> bool {
        matches!(self.inputs.cluster, ClusterStorage::MigratedOut(_))
    }
}
