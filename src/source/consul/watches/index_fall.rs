//! Waits for lost entries after Consul's index falls, as it does when Consul is restored or starts without its data.
//!
//! Consul's agents register their services again within minutes, one by one. An index that has grown past the old one by
//! then proves nothing, so a fall in any response concerns all service and catalog queries of its datacenter. The index
//! of a KV query also falls when a key is deleted, so it starts no wait.
//!
//! The index of a response also falls when it becomes empty because its last instance is renamed, or its parent prefix
//! is deleted. So the fall of an empty response counts only if a second request shows that Consul's own index fell too.
//!
//! A server that restarts with its data responds with old states while it replays its log. So no response counts for a
//! few seconds after a fall.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::Data;
use quorate_core::definition::consul_query::{ConsulQuery, KvQuery};

use super::{Output, Watches};
use crate::UNSTABLE_SETTLE_DELAY;
use crate::consul::client::Reply;
use crate::consul::error::ConsulError;
use crate::consul::plan;
use crate::consul::request::Endpoint;
use crate::consul::response::Content;

/// How long a query waits for its entries. [`ConsulError::IndexFell`] states this time.
const RETURN_WAIT: Duration = Duration::from_mins(5);

/// The queries that have had no complete response since the index fell.
#[derive(Debug, Default)]
pub(super) struct AwaitedQueries(BTreeMap<ConsulQuery, Wait>);

#[derive(Debug)]
struct Wait {
    until: Duration,
    /// The latest response, if it lost entries.
    withheld: Option<Arc<Data>>,
}

impl AwaitedQueries {
    pub(super) fn retain(&mut self, queries: &BTreeSet<ConsulQuery>) {
        self.0.retain(|query, _| queries.contains(query));
    }

    /// Returns the errors of the queries whose latest response lost entries.
    pub(super) fn errors(&self) -> impl Iterator<Item = (ConsulQuery, ConsulError)> {
        self.0.iter().filter_map(|(query, wait)| Some((query.clone(), ConsulError::IndexFell(wait.withheld.clone()?))))
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.0.values().map(|wait| wait.until).min()
    }
}

impl Watches {
    /// Returns the response to handle, or `None` while another index is read to confirm its fall.
    pub(super) fn confirm_fall(
        &mut self,
        endpoint: &Endpoint,
        reply: Result<Reply, ConsulError>,
    ) -> Option<Result<Reply, ConsulError>> {
        let previous = self.previous_index(endpoint);
        let endpoint_state = self.endpoints.get_mut(endpoint)?;
        let previous = previous.max(endpoint_state.response.index);
        if let Some(suspect) = endpoint_state.request.suspect_reply.take() {
            if reply.is_ok_and(|confirming| confirming.index >= previous) {
                (endpoint_state.response.index, endpoint_state.response.server_index) = (0, 0);
                for query in self.queries.readers.get(endpoint).into_iter().flatten() {
                    if let Some(names) =
                        self.queries.baselines.get_mut(query).filter(|_| index_endpoint(query) == *endpoint)
                    {
                        Arc::make_mut(names).index = 0;
                    }
                }
            }
            return Some(Ok(suspect));
        }
        let is_suspect = |reply: &Reply| (1..previous).contains(&reply.index) && reply.content.entry_count() == 0;
        if !reply.as_ref().is_ok_and(is_suspect) {
            return Some(reply);
        }
        let Some(confirming) = confirming_endpoint(endpoint, endpoint_state.response.content.as_ref()) else {
            return Some(reply);
        };
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        endpoint_state.request.request_id = Some(ticket);
        endpoint_state.request.suspect_reply = reply.ok();
        self.tickets.insert(ticket, (endpoint.clone(), endpoint_state.kind));
        self.outputs.push_back(Output::Request { ticket, endpoint: confirming, blocking: None });
        None
    }

    /// Records a response's index, and returns whether it fell.
    pub(super) fn record_index(&mut self, endpoint: &Endpoint, reply: &Reply) -> bool {
        if reply.index == 0 || matches!(endpoint, Endpoint::Kv(_)) {
            return false;
        }
        let previous = self.previous_index(endpoint);
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return false };
        endpoint_state.response.server_index = reply.index;
        reply.index < previous
    }

    /// Returns the index that an endpoint had before, even under a previous leader.
    fn previous_index(&self, endpoint: &Endpoint) -> u64 {
        let stored = self.queries.readers.get(endpoint).into_iter().flatten().filter_map(|query| {
            self.queries.baselines.get(query).filter(|_| index_endpoint(query) == *endpoint).map(|names| names.index)
        });
        stored.chain(self.endpoints.get(endpoint).map(|state| state.response.server_index)).max().unwrap_or_default()
    }

    /// Returns the index to store with a query's result.
    pub(super) fn query_index(&self, query: &ConsulQuery) -> u64 {
        self.endpoints.get(&index_endpoint(query)).map_or(0, |endpoint_state| endpoint_state.response.server_index)
    }

    /// Reads all queries of a datacenter again, and starts the waits of its service and catalog queries.
    pub(super) fn handle_index_fall(&mut self, datacenter: &str, now: Duration) {
        // The other indexes show the same fall.
        for (_, endpoint_state) in
            self.endpoints.iter_mut().filter(|(endpoint, _)| endpoint.is_in_datacenter(datacenter))
        {
            endpoint_state.response.server_index = 0;
            endpoint_state.response.changed_in_gap_at = Some(now);
        }
        let is_affected = |query: &&ConsulQuery| plan::datacenter(query) == datacenter;
        for query in self.queries.compiled.keys().filter(is_affected).cloned().collect::<Vec<_>>() {
            if let Some(names) = self.queries.baselines.get_mut(&query) {
                Arc::make_mut(names).index = 0;
            }
            self.queries
                .states
                .entry(query.clone())
                .and_modify(|query_state| query_state.inconsistent_since = Some(now + UNSTABLE_SETTLE_DELAY));
            if !matches!(query, ConsulQuery::Kv(_)) {
                self.queries
                    .awaited
                    .0
                    .entry(query.clone())
                    .or_insert(Wait { until: now + RETURN_WAIT, withheld: None });
            }
            self.discard_withheld(&query);
            self.evaluate(&query, now);
        }
    }

    /// Whether a query's result must wait for entries to return. A complete result ends the wait.
    pub(super) fn awaits_lost_entries(&mut self, query: &ConsulQuery, data: &Data) -> bool {
        let is_incomplete = self.queries.awaited.0.contains_key(query) && self.queries.baseline(query).exceeds(data);
        let Some(wait) = self.queries.awaited.0.get_mut(query).filter(|_| is_incomplete) else {
            self.queries.faults_changed |=
                self.queries.awaited.0.remove(query).is_some_and(|wait| wait.withheld.is_some());
            return false;
        };
        if wait.withheld.as_deref() != Some(data) {
            let withheld = Arc::clone(wait.withheld.insert(Arc::new(data.clone())));
            self.queries.faults_changed = true;
            self.outputs.push_back(Output::Error(query.clone(), ConsulError::IndexFell(withheld)));
        }
        self.queries.unconfirmed.insert(query.clone());
        true
    }

    /// Accepts the losses of these queries, and publishes their results even if they are unchanged.
    pub(in crate::consul) fn stop_awaiting(&mut self, queries: &BTreeSet<ConsulQuery>, now: Duration) {
        for query in queries {
            let Some(query_state) = self.queries.states.get_mut(query) else { continue };
            query_state.must_publish = true;
            self.queries.faults_changed |= self.queries.awaited.0.remove(query).is_some();
            self.evaluate(query, now);
        }
        self.handle_timeout(now);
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

/// Returns the endpoint whose index grows with any removal that empties `endpoint`: the catalog for a service, and a
/// lost key for a prefix.
fn confirming_endpoint(endpoint: &Endpoint, previous: Option<&Content>) -> Option<Endpoint> {
    match (endpoint, previous) {
        (Endpoint::Service { scope, .. }, _) => {
            Some(Endpoint::Catalog { scope: scope.clone(), node_meta: BTreeMap::new() })
        }
        (Endpoint::Kv(query), Some(Content::Kv(pairs))) if query.recurse => {
            Some(Endpoint::Kv(KvQuery { path: pairs.keys().next()?.clone(), recurse: false, ..query.clone() }))
        }
        _ => None,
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
