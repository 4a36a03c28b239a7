//! Finds out whether the instances of a query that became empty are failing or gone.
//!
//! Health and filters hide failing instances from a watch. So the services that an empty result lost are also read
//! without either, after each response of their watch, for as long as one of their instances is failing.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::{Data, Instance, hashed_name};

use super::{INTERVAL_MIN, Watches};
use crate::consul::permissions::Baseline;
use crate::consul::plan::{self, Kind};
use crate::consul::request::Endpoint;
use crate::consul::response::Content;
use crate::filter::HealthFilter;

/// A query that lost all its instances.
#[derive(Debug)]
pub(super) struct Emptied {
    /// What it had before. A change to `failing` is confirmed like the loss itself.
    pub(super) baseline: Baseline,
    /// The names of the lost services, in lower case.
    services: BTreeSet<String>,
    /// The hashed names of the failing instances, as last published.
    pub(super) failing: BTreeSet<u64>,
}

impl Watches {
    /// Starts the unfiltered reads when a query's responses become empty, and stops them when an instance returns.
    pub(super) fn track_emptied(&mut self, query: &ConsulQuery, data: &Data, now: Duration) {
        let Some(query_state) = self.queries.states.get(query).filter(|_| query.lists_instances()) else { return };
        if !data.is_empty() && query_state.published.as_ref().is_some_and(|published| published.is_empty()) {
            return self.stop_reading_unfiltered(query);
        }
        let baseline = self.queries.baseline(query);
        if !data.is_empty() || query_state.emptied.is_some() || baseline.is_empty() {
            return;
        }
        let services = baseline.names().services.iter().map(|name| name.to_lowercase()).collect_set();
        let emptied = Emptied { baseline, services, failing: BTreeSet::new() };
        self.queries.states.entry(query.clone()).and_modify(|query_state| query_state.emptied = Some(emptied));
        for endpoint in self.unfiltered_endpoints(query) {
            self.queries.readers.entry(endpoint.clone()).or_default().push(query.clone());
            if !self.endpoints.contains_key(&endpoint) {
                self.add_endpoint(endpoint, Kind::Read, None, now);
            }
        }
    }

    /// Records the failing instances of an accepted result. Without any, nothing is left to find out.
    pub(super) fn record_failing(&mut self, query: &ConsulQuery, failing: BTreeSet<u64>) {
        match self.queries.states.get_mut(query).and_then(|query_state| query_state.emptied.as_mut()) {
            Some(emptied) if !failing.is_empty() => emptied.failing = failing,
            _ => self.stop_reading_unfiltered(query),
        }
    }

    pub(super) fn stop_reading_unfiltered(&mut self, query: &ConsulQuery) {
        for endpoint in self.unfiltered_endpoints(query) {
            let readers = self.queries.readers.entry(endpoint.clone()).or_default();
            readers.retain(|reader| reader != query);
            if readers.is_empty() {
                self.queries.readers.remove(&endpoint);
                self.remove(&endpoint);
            }
        }
        if let Some(query_state) = self.queries.states.get_mut(query) {
            query_state.emptied = None;
        }
    }

    /// Repeats the unfiltered read of a service, if it has one, after a response of its watch.
    pub(super) fn reread_unfiltered(&mut self, watch: &Endpoint, follows_gap: bool, now: Duration) {
        if let Some(endpoint) = watch.unfiltered().filter(|endpoint| endpoint != watch)
            && let Some(endpoint_state) = self.endpoints.get_mut(&endpoint)
        {
            endpoint_state.response.has_gap |= follows_gap;
            self.schedule.request(&endpoint, endpoint_state, INTERVAL_MIN, now);
        }
    }

    /// Returns the endpoints that list all instances of the services that a query lost.
    pub(super) fn unfiltered_endpoints(&self, query: &ConsulQuery) -> Vec<Endpoint> {
        self.lost_services(query).iter().filter_map(Endpoint::unfiltered).collect()
    }

    /// Returns the hashed names of the instances that are missing from an empty result because of their health.
    pub(super) fn failing_instances(&self, query: &ConsulQuery, data: &Data) -> BTreeSet<u64> {
        let mut failing = BTreeSet::new();
        for endpoint in self.lost_services(query).iter().filter(|_| data.is_empty()) {
            let Endpoint::Service { filter, passing, .. } = endpoint else { continue };
            let Some(Content::Service(instances)) = endpoint.unfiltered().and_then(|all| self.content(&all)) else {
                continue;
            };
            let health_filter = if *passing { None } else { HealthFilter::parse(filter) };
            let is_failing = |instance: &&Instance| match instance.status.as_str() {
                "maintenance" => false,
                // Without a filter, it has recovered since the watch responded.
                "passing" => filter.is_empty(),
                _ => health_filter.as_ref().is_none_or(|health_filter| health_filter.rejects(instance)),
            };
            failing.extend(instances.iter().filter(is_failing).map(hashed_name));
        }
        failing
    }

    /// Returns the endpoints of the services that a query lost, unless a regexp's catalog lost them too.
    fn lost_services(&self, query: &ConsulQuery) -> Vec<Endpoint> {
        let emptied = self.queries.states.get(query).and_then(|query_state| query_state.emptied.as_ref());
        let Some((emptied, compiled)) = emptied.zip(self.queries.compiled.get(query)) else { return Vec::new() };
        let mut endpoints = plan::data_endpoints(query, compiled, |endpoint| self.content(endpoint));
        endpoints.retain(
            |it| matches!(it, Endpoint::Service { name, .. } if emptied.services.contains(&name.to_lowercase())),
        );
        endpoints
    }
}
