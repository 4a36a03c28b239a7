//! Reads queries again on request, and reports when their data is no older than that request.
//!
//! A blocking query proves nothing while it waits: its connection may be dead. So a service with its own watch is read
//! again. Where services are watched together, only the sentinels are. Their responses request the node dump and the reads
//! for everything that changed before the refresh, and the refresh waits for those. A later change extends it by at most
//! one request per endpoint.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::definition::consul_query::ConsulQuery;

use super::{ConfirmationPeriod, Output, Watches};
use crate::consul::plan::{self, Kind};
use crate::consul::query_schedule::EndpointState;
use crate::consul::request::Endpoint;

/// A pending refresh.
#[derive(Debug)]
pub(super) struct Refresh {
    /// The request time on the caller's clock, which is returned to the caller.
    requested_at: Duration,
    start_time: Duration,
    stage: RefreshStage,
}

#[derive(Debug)]
enum RefreshStage {
    /// Waiting for the responses that show which services changed.
    FindingChanges,
    /// These endpoints must respond again.
    Reading(Vec<Endpoint>),
    /// All responses were current at this time.
    Read(Duration),
}

impl Watches {
    /// Rereads these queries. A refresh in progress continues, so that later ones cannot starve it.
    pub(in crate::consul) fn refresh(&mut self, queries: BTreeSet<ConsulQuery>, requested_at: Duration, now: Duration) {
        for query in queries {
            let refresh = Refresh { requested_at, start_time: now, stage: RefreshStage::FindingChanges };
            self.queries.refreshes.entry(query).or_insert(refresh);
        }
        self.handle_timeout(now);
    }

    /// Schedules the missing requests of these queries, and reports their completed refreshes.
    pub(super) fn advance_refreshes(&mut self, queries: Vec<ConsulQuery>, now: Duration) {
        for query in queries {
            let Some(mut refresh) = self.queries.refreshes.remove(&query) else { continue };
            self.advance_stage(&query, &mut refresh, now);
            let Some(query_state) = self.queries.states.get(&query) else { continue };
            let is_withheld = self.queries.unconfirmed.contains(&query) || self.queries.withheld.contains(&query);
            match (&query_state.published, &refresh.stage) {
                (Some(data), RefreshStage::Read(read_at)) if !is_withheld || query_state.current_at >= *read_at => {
                    self.outputs.push_back(Output::Refreshed {
                        query,
                        data: data.clone(),
                        requested_at: refresh.requested_at,
                    });
                }
                _ => drop(self.queries.refreshes.insert(query, refresh)),
            }
        }
    }

    fn advance_stage(&mut self, query: &ConsulQuery, refresh: &mut Refresh, now: Duration) {
        let period = ConfirmationPeriod { since: refresh.start_time, until: refresh.start_time };
        if matches!(refresh.stage, RefreshStage::FindingChanges) && self.are_changes_known(query, period, now) {
            let is_current = |state: &EndpointState| state.kind == Kind::Read && !state.is_outdated();
            let mut endpoints = self.sources(query);
            endpoints.retain(|endpoint| !self.endpoints.get(endpoint).is_some_and(is_current));
            self.is_confirmed(query, &endpoints, period, now);
            refresh.stage = RefreshStage::Reading(endpoints);
        }
        let RefreshStage::Reading(endpoints) = &mut refresh.stage else { return };
        while endpoints
            .pop_if(|endpoint| self.is_confirmed(query, std::slice::from_ref(endpoint), period, now))
            .is_some()
        {}
        // No result is built while a new service has no response.
        if endpoints.is_empty() && self.is_confirmed(query, &[], period, now) && self.has_all_responses(query) {
            refresh.stage = RefreshStage::Read(now);
        }
    }

    /// Whether the reads of a query are scheduled for all changes before the period. If not, schedules the requests that
    /// find those changes.
    fn are_changes_known(&mut self, query: &ConsulQuery, period: ConfirmationPeriod, now: Duration) -> bool {
        let scope = plan::catalog(query).scope();
        let has_services = matches!(query, ConsulQuery::Service(_) | ConsulQuery::Services(_));
        if !has_services || !self.endpoints.contains_key(&Endpoint::Checks(scope.clone())) {
            // Only the catalog lists the new services of a regexp.
            return !matches!(query, ConsulQuery::Services(_))
                || self.is_confirmed(query, &[plan::catalog(query)], period, now);
        }
        let sentinels: Vec<_> = self.sentinels(&scope).collect();
        if !self.is_confirmed(query, &sentinels, period, now) {
            return false;
        }
        let dump = Endpoint::NodeDump(scope.clone());
        !self.endpoints.get(&dump).is_some_and(EndpointState::is_outdated)
            || !self.has_usable_dump(&scope)
            || self.is_confirmed(query, &[dump], period, now)
    }
}
