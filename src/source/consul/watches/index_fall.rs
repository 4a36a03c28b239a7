//! Waits for lost entries after Consul's index falls, as it does when Consul is restored or starts without its data.
//!
//! Consul's agents register their services again within minutes, one by one. An index that has grown past the old one by
//! then proves nothing, so a fall in any response concerns all service and catalog queries of its datacenter. The index
//! of a KV query also falls when a key is deleted, so it is ignored.
//!
//! A server that restarts with its data responds with old states while it replays its log. So no response counts for a
//! few seconds after a fall.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::Data;
use quorate_core::definition::consul_query::ConsulQuery;

use super::{Output, Watches};
use crate::UNSTABLE_SETTLE_DELAY;
use crate::consul::client::Reply;
use crate::consul::error::ConsulError;
use crate::consul::plan;
use crate::consul::request::Endpoint;

/// How long a query waits for its entries. [`ConsulError::IndexFell`] states this time.
const RETURN_WAIT: Duration = Duration::from_mins(5);

/// The queries that have had no complete response since the index fell.
#[derive(Debug, Default)]
pub(super) struct AwaitedQueries(BTreeMap<ConsulQuery, Wait>);

#[derive(Debug)]
struct Wait {
    until: Duration,
    is_withheld: bool,
}

impl AwaitedQueries {
    pub(super) fn retain(&mut self, queries: &BTreeSet<ConsulQuery>) {
        self.0.retain(|query, _| queries.contains(query));
    }

    /// Returns the queries whose latest response lost entries.
    pub(super) fn withheld(&self) -> impl Iterator<Item = &ConsulQuery> {
        self.0.iter().filter(|(_, wait)| wait.is_withheld).map(|(query, _)| query)
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.0.values().map(|wait| wait.until).min()
    }
}

impl Watches {
    /// Records a server's index, and returns whether it is below the previous one, even that of a previous leader.
    pub(super) fn record_index(&mut self, endpoint: &Endpoint, reply: &Reply) -> bool {
        // A stream's index covers only its own view.
        if reply.is_streamed || reply.index == 0 || matches!(endpoint, Endpoint::Kv(_)) {
            return false;
        }
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return false };
        let previous = std::mem::replace(&mut endpoint_state.response.server_index, reply.index);
        let is_below_stored = |query: &ConsulQuery| {
            self.queries.baselines.get(query).is_some_and(|names| reply.index < names.index)
                && index_endpoint(query) == *endpoint
        };
        reply.index < previous || self.queries.readers.get(endpoint).into_iter().flatten().any(is_below_stored)
    }

    /// Returns the index to store with a query's result.
    pub(super) fn query_index(&self, query: &ConsulQuery) -> u64 {
        self.endpoints.get(&index_endpoint(query)).map_or(0, |endpoint_state| endpoint_state.response.server_index)
    }

    /// Reads all service and catalog queries of a datacenter again, and starts their waits.
    pub(super) fn handle_index_fall(&mut self, datacenter: &str, now: Duration) {
        // The other indexes show the same fall.
        for (_, endpoint_state) in
            self.endpoints.iter_mut().filter(|(endpoint, _)| endpoint.is_in_datacenter(datacenter))
        {
            endpoint_state.response.server_index = 0;
            endpoint_state.response.changed_in_gap_at = Some(now);
        }
        let is_affected =
            |query: &&ConsulQuery| !matches!(query, ConsulQuery::Kv(_)) && plan::datacenter(query) == datacenter;
        for query in self.queries.compiled.keys().filter(is_affected).cloned().collect::<Vec<_>>() {
            if let Some(names) = self.queries.baselines.get_mut(&query) {
                Arc::make_mut(names).index = 0;
            }
            self.queries
                .states
                .entry(query.clone())
                .and_modify(|query_state| query_state.inconsistent_since = Some(now + UNSTABLE_SETTLE_DELAY));
            self.queries
                .awaited
                .0
                .entry(query.clone())
                .or_insert(Wait { until: now + RETURN_WAIT, is_withheld: false });
            self.discard_withheld(&query);
            self.evaluate(&query, now);
        }
    }

    /// Whether a query's result must wait for entries to return. A complete result ends the wait.
    pub(super) fn awaits_lost_entries(&mut self, query: &ConsulQuery, data: &Data) -> bool {
        let is_incomplete = self.queries.awaited.0.contains_key(query) && self.has_lost_entries(query, data);
        let Some(wait) = self.queries.awaited.0.get_mut(query).filter(|_| is_incomplete) else {
            self.queries.faults_changed |= self.queries.awaited.0.remove(query).is_some_and(|wait| wait.is_withheld);
            return false;
        };
        if !std::mem::replace(&mut wait.is_withheld, true) {
            self.queries.faults_changed = true;
            self.outputs.push_back(Output::Error(query.clone(), ConsulError::IndexFell));
        }
        self.queries.unconfirmed.insert(query.clone());
        true
    }

    fn has_lost_entries(&self, query: &ConsulQuery, data: &Data) -> bool {
        let emptied = self.queries.states.get(query).and_then(|query_state| query_state.emptied.as_ref());
        match emptied.filter(|emptied| !emptied.failing.is_empty()) {
            // The result was already empty, so only its failing instances can be missing.
            Some(emptied) => !emptied.failing.is_subset(&self.failing_instances(query, data)),
            None => self.queries.baseline(query).exceeds(data),
        }
    }

    /// Accepts the losses of the queries that have waited long enough.
    pub(super) fn end_expired_waits(&mut self, now: Duration) {
        let expired: Vec<_> = self.queries.awaited.0.extract_if(.., |_, wait| wait.until <= now).collect();
        for (query, _) in expired {
            self.queries.faults_changed = true;
            self.evaluate(&query, now);
        }
    }
}

/// Returns the endpoint whose index stands for a query.
fn index_endpoint(query: &ConsulQuery) -> Endpoint {
    match query {
        ConsulQuery::Service(service) => Endpoint::for_service(service),
        ConsulQuery::Kv(kv) => Endpoint::Kv(kv.clone()),
        ConsulQuery::Services(_) | ConsulQuery::Catalog(_) => plan::catalog(query),
    }
}
