//! Decides which requests to send to Consul and when, and which responses to trust. Pure: time and randomness are
//! arguments.
//!
//! A *watch* is a blocking query, and a *read* is a one-off request. The *sentinels* of a scope are its catalog, health
//! check and node watches, which detect changes to services that have no watch of their own.
//!
//! # No change is missed
//!
//! Each watch request carries the index of the last response, so a change between requests is returned immediately.
//! After a failure, or an index that is 0 or went backward, the request has no index. Reads start only once all
//! sentinels of their scope have responded. Every sentinel change invalidates the data that may have changed, until a
//! later request returns it. After a sentinel fails, its next response invalidates everything.
//!
//! # Suspicious responses are withheld
//!
//! A response that lost entries needs [`confirmation`], and then [`permission_check`]. After an
//! [`index_fall`], it first waits for the entries to return.
//!
//! # Datacenters fail independently
//!
//! Request limits, the leader check and the longer confirmation after a failure all apply per datacenter, so one that
//! fails or hangs does not delay the others.

mod confirmation;
mod connection_limit;
mod index_fall;
mod invalidation;
mod namespace;
mod outage;
mod permission_check;
mod rate_limit;
mod read_gate;
mod refresh;
mod rotation;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::{Data, ResponseInfo};
use quorate_core::task::SeenNames;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use self::confirmation::{Confirmation, ConfirmationPeriod};
use self::connection_limit::ConnectionLimit;
use self::index_fall::AwaitedQueries;
use self::invalidation::PreviousResponse;
use self::outage::Outages;
use self::permission_check::WithheldResponses;
use self::rate_limit::RateLimits;
use self::read_gate::ReadGate;
use super::Settings;
use super::client::Reply;
use super::error::ConsulError;
use super::permissions::{Baseline, PermissionCheck};
use super::plan::{self, CompiledQuery, Kind};
use super::query_schedule::{EndpointState, Failures, Priority, QuerySchedule, Queue};
use super::request::{Blocking, Endpoint, Scope};
use super::response::Content;
use crate::UNSTABLE_WINDOW;
use crate::confirming::ConfirmingQueries;

/// Minimum interval between requests to one endpoint, plus up to 20% jitter.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The polling interval when responses have no index, which blocking queries require.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait time of blocking queries. CTS uses Consul's default of 5 min. But if Consul restarts without its data
/// between two requests, its index is lower than ours, and the query would block for that whole time. Also, some Consul
/// 1.22 releases terminate every request after 30 s.
const BLOCKING_WAIT: Duration = Duration::from_secs(25);
/// The wait time of a watch's first blocking query. If Consul refuses connections, watches are closed immediately, but
/// Consul counts their connections until the wait time expires.
const FIRST_BLOCKING_WAIT: Duration = Duration::from_secs(2);
/// Concurrent reads per datacenter. Each has its own connection.
const READS_MAX: usize = 3;
/// The initial backoff after a failure. Doubles up to `BACKOFF_MAX`, plus up to 50% jitter.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// Maximum backoff for a watch whose recovery a ping cannot detect, for example when its token becomes valid again.
const WATCH_BACKOFF_MAX: Duration = Duration::from_secs(4);

/// An instruction for the driver.
#[derive(Debug)]
pub(super) enum Output {
    /// Send a request, and return the response with the ticket.
    Request { ticket: u64, endpoint: Endpoint, blocking: Option<Blocking> },
    /// Check whether the token may read the entries missing from a response, and return the result with the ticket.
    CheckPermissions { ticket: u64, check: PermissionCheck },
    /// Check whether this datacenter responds and has a leader.
    Ping(String),
    /// The request is no longer needed.
    Cancel(u64),
    /// A new result.
    Data(ConsulQuery, Arc<Data>, ResponseInfo),
    /// A new error. The last result remains valid.
    Error(ConsulQuery, ConsulError),
    /// The last result is no older than the refresh request.
    Refreshed { query: ConsulQuery, data: Arc<Data>, requested_at: Duration },
}

#[derive(Debug, Default)]
struct QueryState {
    published: Option<Arc<Data>>,
    /// When the published result was last known to be current.
    current_at: Duration,
    confirmation: Option<Confirmation>,
    /// Whether an operator ended the wait for lost entries, and has yet to get a result.
    must_publish: bool,
    /// Responses to earlier requests may be from a different Consul, or filtered differently: one of a regexp query's
    /// requests failed, an index went backward, or the token changed.
    inconsistent_since: Option<Duration>,
    /// The endpoints that had no response when the result was last needed.
    unanswered: Vec<Endpoint>,
}

/// The watched queries, and what was reported about them.
#[derive(Default)]
struct Queries {
    compiled: BTreeMap<ConsulQuery, CompiledQuery>,
    states: BTreeMap<ConsulQuery, QueryState>,
    /// The service, node and key names in the last runs' inputs, for queries that have no result yet.
    baselines: BTreeMap<ConsulQuery, Arc<SeenNames>>,
    /// The queries that use each endpoint.
    readers: BTreeMap<Endpoint, Vec<ConsulQuery>>,
    /// Queries whose result awaits confirmation.
    unconfirmed: BTreeSet<ConsulQuery>,
    /// Results that await a permission check.
    withheld: WithheldResponses,
    /// Queries that may have lost entries when Consul's index fell.
    awaited: AwaitedQueries,
    /// The queries that were reported as `unconfirmed` or `withheld`.
    confirming: ConfirmingQueries<ConsulQuery>,
    /// Queries with a pending refresh.
    refreshes: BTreeMap<ConsulQuery, refresh::Refresh>,
    /// The number of queries that have no result yet.
    waiting: usize,
    /// Whether the query errors may have changed.
    faults_changed: bool,
}

impl Queries {
    fn baseline(&self, query: &ConsulQuery) -> Baseline {
        match self.states.get(query) {
            Some(QueryState { published: Some(data), .. }) => Baseline::LastResponse(Arc::clone(data)),
            _ => self.baselines.get(query).cloned().map_or_default(Baseline::LastRun),
        }
    }
}

/// The state of all watches.
pub(super) struct Watches {
    limit: ConnectionLimit,
    rate_limits: RateLimits,
    /// The namespace of the queries that specify none. Empty if unknown.
    namespace: String,
    /// See [`Settings::own_service`].
    own_service: String,
    outages: Outages,
    queries: Queries,
    endpoints: BTreeMap<Endpoint, EndpointState>,
    schedule: QuerySchedule,
    tickets: BTreeMap<u64, (Endpoint, Kind)>,
    next_ticket: u64,
    /// When each datacenter last showed that it may have restarted or lost data.
    unstable_at: BTreeMap<String, Duration>,
    random: SmallRng,
    outputs: VecDeque<Output>,
}

impl Watches {
    pub(super) fn new(settings: &Settings, seed: u64) -> Self {
        Self {
            limit: ConnectionLimit::new(settings.watch_connections),
            rate_limits: RateLimits::default(),
            namespace: settings.namespace.clone(),
            own_service: settings.own_service.clone(),
            outages: Outages::default(),
            queries: Queries::default(),
            endpoints: BTreeMap::new(),
            schedule: QuerySchedule::default(),
            tickets: BTreeMap::new(),
            next_ticket: 0,
            unstable_at: BTreeMap::new(),
            random: SmallRng::seed_from_u64(seed),
            outputs: VecDeque::new(),
        }
    }

    /// Sets each query's baseline for detecting lost entries: the service, node and key names that its next response is
    /// compared with, instead of any earlier response.
    pub(super) fn set_baselines(&mut self, baselines: BTreeMap<ConsulQuery, SeenNames>, now: Duration) {
        for (query, baseline) in baselines {
            self.discard_withheld(&query);
            self.queries.baselines.insert(query.clone(), Arc::new(baseline));
            let Some(query_state) = self.queries.states.get_mut(&query) else { continue };
            self.queries.waiting += usize::from(std::mem::take(query_state).published.is_some());
            self.queries.faults_changed = true;
            self.evaluate(&query, now);
        }
        self.handle_timeout(now);
    }

    /// Watches exactly these queries. A new query whose result is already known is reported immediately.
    pub(super) fn set_queries(&mut self, queries: &BTreeSet<ConsulQuery>, now: Duration) {
        if self.queries.compiled.keys().eq(queries) {
            return;
        }
        let removed_queries: Vec<_> =
            self.queries.compiled.keys().filter(|it| !queries.contains(it)).cloned().collect();
        for query in &removed_queries {
            self.discard_withheld(query);
        }
        self.queries.compiled.retain(|query, _| queries.contains(query));
        self.queries.states.retain(|query, _| queries.contains(query));
        self.queries.baselines.retain(|query, _| queries.contains(query));
        self.queries.unconfirmed.retain(|query| queries.contains(query));
        self.queries.awaited.retain(queries);
        self.queries.faults_changed = true;
        self.queries.waiting =
            self.queries.states.values().filter(|query_state| query_state.published.is_none()).count();
        let new_queries = self.compile(queries);
        self.rebuild_watches(now);
        self.start_queries(&new_queries, now);
    }

    /// Watches these queries in addition to the others.
    pub(super) fn add_queries(&mut self, queries: &BTreeSet<ConsulQuery>, now: Duration) {
        let new_queries = self.compile(queries);
        if !new_queries.iter().all(|query| self.extend_plan(query, now)) {
            self.rebuild_watches(now);
        }
        self.start_queries(&new_queries, now);
    }

    /// Registers the queries that are not watched yet, and returns the valid ones.
    fn compile(&mut self, queries: &BTreeSet<ConsulQuery>) -> Vec<ConsulQuery> {
        let mut new_queries = Vec::new();
        for query in
            queries.iter().filter(|query| !self.queries.compiled.contains_key(query)).cloned().collect::<Vec<_>>()
        {
            match CompiledQuery::new(&query) {
                Ok(compiled) => {
                    self.queries.compiled.insert(query.clone(), compiled);
                    self.queries.states.insert(query.clone(), QueryState::default());
                    new_queries.push(query);
                }
                Err(error) => self.outputs.push_back(Output::Error(query, error)),
            }
        }
        self.queries.waiting += new_queries.len();
        self.queries.faults_changed |= !new_queries.is_empty();
        new_queries
    }

    fn start_queries(&mut self, new_queries: &[ConsulQuery], now: Duration) {
        for query in new_queries {
            self.evaluate(query, now);
        }
        self.handle_timeout(now);
    }

    /// Handles a response, unless its request was canceled.
    pub(super) fn handle_reply(&mut self, ticket: u64, reply: Result<Reply, ConsulError>, now: Duration) {
        let Some((endpoint, _)) = self.tickets.remove(&ticket) else { return };
        let Some(reply) = self.confirm_fall(&endpoint, reply) else { return };
        let affected_queries = plan::is_query_specific(&endpoint).then(|| self.affected_queries(&endpoint, true));
        match reply {
            Ok(reply) => self.handle_response(&endpoint, reply, now),
            Err(error) if error.is_rate_limit() => self.handle_rate_limit(&endpoint, &error, now),
            Err(error) if self.is_unreadable(&endpoint, &error) => self.skip_service(&endpoint, now),
            Err(error) => self.handle_failure(&endpoint, &error, now),
        }
        match affected_queries {
            Some(queries) => self.advance(queries.into_iter().collect(), now),
            None => self.handle_timeout(now),
        }
    }

    /// Advances all pending refreshes, and sends the requests that are due.
    pub(super) fn handle_timeout(&mut self, now: Duration) {
        self.advance(self.queries.refreshes.keys().cloned().collect(), now);
    }

    /// Like [`Self::handle_timeout`], after an event that affects only these queries.
    fn advance(&mut self, affected_queries: Vec<ConsulQuery>, now: Duration) {
        if self.limit.handle_timeout(now) {
            tracing::debug!("retrying with one Consul connection per service");
            self.rebuild_watches(now);
        }
        self.end_expired_waits(now);
        self.advance_refreshes(affected_queries, now);
        self.start_permission_checks(now);
        self.start_pings(now);
        let due_endpoints: Vec<Endpoint> =
            self.schedule.queues().iter().flat_map(|queue| self.due_requests(queue, now)).collect();
        for endpoint in due_endpoints {
            let Some(endpoint_state) = self.endpoints.get_mut(&endpoint) else { continue };
            let ticket = self.next_ticket;
            self.next_ticket += 1;
            let is_blocking = endpoint_state.kind == Kind::Watch
                && !endpoint_state.request.omit_index
                && endpoint_state.response.index > 0;
            let wait = if endpoint_state.request.was_blocking() { BLOCKING_WAIT } else { FIRST_BLOCKING_WAIT };
            let blocking = is_blocking.then_some(Blocking { index: endpoint_state.response.index, wait });
            self.schedule.set_due(&endpoint, endpoint_state, None);
            self.schedule.set_priority(&endpoint, endpoint_state, Priority::Sweep);
            endpoint_state.request.start(ticket, is_blocking.then_some(wait), now);
            self.rate_limits.record_request(endpoint.datacenter(), endpoint_state.kind, now);
            self.tickets.insert(ticket, (endpoint.clone(), endpoint_state.kind));
            self.outputs.push_back(Output::Request { ticket, endpoint, blocking });
        }
    }

    /// Returns when [`Self::handle_timeout`] must next be called.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let requests = self.schedule.queues().iter().filter_map(|queue| self.next_request(queue));
        let permission_check = self.queries.withheld.next_check().map(|(due, _)| due);
        let timers = [self.limit.poll_timeout(), self.outages.poll_timeout(), self.queries.awaited.poll_timeout()];
        requests.chain(permission_check).chain(timers.into_iter().flatten()).min()
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether the result of [`Self::faults`] may have changed since the last call.
    pub(super) fn take_faults_changed(&mut self) -> bool {
        std::mem::take(&mut self.queries.faults_changed)
    }

    /// Returns the queries that have started or stopped confirming a loss since the last call.
    pub(super) fn take_confirming_changes(&mut self) -> Vec<(ConsulQuery, bool)> {
        let Queries { confirming, unconfirmed, withheld, .. } = &mut self.queries;
        confirming.update(unconfirmed.iter().chain(withheld.queries()))
    }

    /// Returns the number of queries that have no result yet.
    pub(super) fn waiting(&self) -> usize {
        self.queries.waiting
    }

    /// Returns the query errors.
    pub(super) fn faults(&self) -> BTreeMap<ConsulQuery, ConsulError> {
        let failing = self
            .endpoints
            .iter()
            .filter_map(|(endpoint, endpoint_state)| Some((endpoint, endpoint_state.failures.error.as_ref()?)));
        let mut faults = self.queries.withheld.errors().map(|(it, error)| (it.clone(), error.clone())).collect_map();
        faults.extend(self.queries.awaited.errors());
        let unconfirmed = self.queries.unconfirmed.iter();
        faults.extend(unconfirmed.filter_map(|query| Some((query.clone(), self.leader_check_error(query)?))));
        // A query reports the error of its first failing endpoint.
        for (endpoint, error) in failing.rev() {
            for query in self.dependent_queries(endpoint) {
                let error = unreadable::query_error(&query, endpoint, error);
                faults.insert(query, error);
            }
        }
        faults
    }

    /// The requests of a queue that can start now.
    fn due_requests(&self, queue: &Queue, now: Duration) -> Vec<Endpoint> {
        let due = |priority| {
            queue.with_priority(priority).take_while(move |(due, _)| *due <= now).map(|(_, endpoint)| endpoint)
        };
        let mut gate = ReadGate::new(self);
        let reads = Priority::READS.into_iter().flat_map(due).filter(|endpoint| gate.allow(endpoint));
        let (watches, reads) = (due(Priority::Watch), reads.take(self.free_reads(&queue.datacenter)));
        match self.rate_limits.pace(&queue.datacenter) {
            None => watches.chain(reads).cloned().collect(),
            Some(pace) if now < pace.next_request => Vec::new(),
            Some(pace) if pace.prefers_read => reads.chain(watches).take(1).cloned().collect(),
            Some(_) => watches.chain(reads).take(1).cloned().collect(),
        }
    }

    /// When the next request of a queue can start.
    fn next_request(&self, queue: &Queue) -> Option<Duration> {
        let mut gate = ReadGate::new(self);
        let has_capacity = self.free_reads(&queue.datacenter) > 0;
        let priorities = Priority::READS.into_iter().filter(|_| has_capacity);
        let reads =
            priorities.filter_map(|priority| queue.with_priority(priority).find(|(_, endpoint)| gate.allow(endpoint)));
        let due = reads.chain(queue.with_priority(Priority::Watch).next()).map(|(due, _)| due).min()?;
        Some(self.rate_limits.pace(&queue.datacenter).map_or(due, |pace| due.max(pace.next_request)))
    }

    fn free_reads(&self, datacenter: &str) -> usize {
        let active = self
            .tickets
            .values()
            .filter(|(endpoint, kind)| *kind == Kind::Read && endpoint.is_in_datacenter(datacenter));
        READS_MAX.saturating_sub(active.count())
    }

    /// Whether the datacenter recently showed signs of a restart or data loss.
    fn is_unstable(&self, datacenter: &str, now: Duration) -> bool {
        self.unstable_at
            .get(datacenter)
            .is_some_and(|unstable_since| now.saturating_sub(*unstable_since) < UNSTABLE_WINDOW)
    }

    /// Whether the scope's catalog, health check and node watches have all responded, so that no change after a read
    /// goes undetected.
    fn has_active_watches(&self, scope: &Scope) -> bool {
        self.sentinels(scope).all(|it| self.content(&it).is_some())
    }

    fn content(&self, endpoint: &Endpoint) -> Option<&Content> {
        self.endpoints.get(endpoint).and_then(|endpoint_state| endpoint_state.response.content.as_ref())
    }

    /// Adds a service to a scope whose services already share blocking queries, without changing other endpoints.
    /// Returns `false` if the query needs [`Self::rebuild_watches`].
    fn extend_plan(&mut self, query: &ConsulQuery, now: Duration) -> bool {
        let ConsulQuery::Service(service) = query else { return false };
        let endpoint = Endpoint::for_service(service);
        let scope = endpoint.scope();
        if !self.endpoints.contains_key(&Endpoint::Checks(scope.clone())) || self.endpoints.contains_key(&endpoint) {
            return false;
        }
        let has_dump = self.endpoints.contains_key(&Endpoint::NodeDump(scope.clone()));
        if !has_dump && plan::is_dump_useful(&scope, self.watched_service_count(&scope) + 1, |it| self.content(it)) {
            return false;
        }
        self.queries.readers.insert(endpoint.clone(), vec![query.clone()]);
        self.add_endpoint(endpoint, Kind::Read, None, now);
        true
    }

    fn add_endpoint(&mut self, endpoint: Endpoint, kind: Kind, content: Option<Content>, now: Duration) {
        let due = (!matches!(endpoint, Endpoint::Leader(_))).then_some(now);
        let mut endpoint_state = EndpointState::new(kind, content, now);
        self.schedule.set_due(&endpoint, &mut endpoint_state, due);
        self.endpoints.insert(endpoint, endpoint_state);
    }

    /// Recomputes which endpoints the queries need, and adds or removes endpoints to match.
    fn rebuild_watches(&mut self, now: Duration) {
        let mut plan = plan::endpoints(&self.queries.compiled, self.limit.max_individual_watches(), |endpoint| {
            self.content(endpoint)
        });
        self.add_node_checks(&mut plan);
        let unused_endpoints: Vec<_> = self.endpoints.keys().filter(|it| !plan.contains_key(it)).cloned().collect();
        for endpoint in unused_endpoints {
            self.remove(&endpoint);
            // A change may have been waiting for this node dump to identify its service, so reread all services.
            if let Endpoint::NodeDump(scope) = &endpoint {
                self.reread_all(scope, now);
            }
        }
        for (endpoint, kind) in plan {
            if self.endpoints.get(&endpoint).is_some_and(|endpoint_state| endpoint_state.kind == kind) {
                continue;
            }
            let content = self.remove(&endpoint).and_then(|endpoint_state| endpoint_state.response.content);
            self.add_endpoint(endpoint, kind, content, now);
        }
        let mut readers: BTreeMap<Endpoint, Vec<ConsulQuery>> = BTreeMap::new();
        for query in self.queries.compiled.keys() {
            for endpoint in self.sources(query) {
                readers.entry(endpoint).or_default().push(query.clone());
            }
        }
        self.queries.readers = readers;
        self.queries.states.values_mut().for_each(|query_state| query_state.unanswered.clear());
    }

    fn remove(&mut self, endpoint: &Endpoint) -> Option<EndpointState> {
        self.cancel(endpoint);
        let endpoint_state = self.endpoints.remove(endpoint)?;
        self.schedule.remove(endpoint, &endpoint_state);
        self.queries.faults_changed |= endpoint_state.failures.error.is_some() || endpoint_state.failures.is_skipped;
        Some(endpoint_state)
    }

    fn cancel(&mut self, endpoint: &Endpoint) {
        if let Some(ticket) =
            self.endpoints.get_mut(endpoint).and_then(|endpoint_state| endpoint_state.request.request_id.take())
        {
            self.tickets.remove(&ticket);
            self.outputs.push_back(Output::Cancel(ticket));
        }
    }

    fn handle_response(&mut self, endpoint: &Endpoint, reply: Reply, now: Duration) {
        let min_interval = self.jitter(INTERVAL_MIN, 5);
        self.limit.handle_response(now);
        self.rate_limits.record_response(endpoint.datacenter());
        let has_index_fallen = self.record_index(endpoint, &reply);
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        let is_recovered = endpoint_state.failures.attempts > 0;
        let was_unavailable = endpoint_state.failures.is_transient();
        let index_regressed = reply.index < endpoint_state.response.index;
        let index = endpoint_state.response.index;
        // A snapshot restore ends blocking queries early, with their old result. Another one would sleep through the lower
        // index that follows.
        endpoint_state.request.omit_index |=
            reply.index == index && endpoint_state.request.blocks_until.is_some_and(|until| now < until);
        let old = endpoint_state.response.content.clone();
        let new = Some(reply.content);
        let has_changed = old != new;
        if has_changed && old.is_some() {
            endpoint_state.response.changed_at = Some(now);
        }
        let follows_gap = std::mem::take(&mut endpoint_state.response.has_gap) || index_regressed;
        if has_changed && follows_gap {
            endpoint_state.response.changed_in_gap_at = Some(now);
        }
        // A permission change alters a response without changing its index. So does a renamed instance, and the two
        // cannot be told apart.
        let acl_filter_changed = has_changed && index > 0 && index == reply.index;
        let [old_count, new_count] = [&old, &new].map(|content| content.as_ref().map_or(0, Content::entry_count));
        // A new token may hide more than the old one did.
        let has_new_token = std::mem::take(&mut endpoint_state.response.has_old_token);
        let is_newly_filtered = reply.is_filtered && (has_new_token || !endpoint_state.response.is_filtered);
        if new_count < old_count && (acl_filter_changed || is_newly_filtered) {
            endpoint_state.response.acl_suspected_at = Some(now);
        } else if new_count > old_count && acl_filter_changed {
            endpoint_state.response.acl_suspected_at = None;
        }
        endpoint_state.response.is_filtered = reply.is_filtered;
        let is_leaderless = new == Some(Content::Leader(false));
        endpoint_state.response.content = new;
        self.queries.faults_changed |= old == Some(Content::Leader(false));
        self.queries.faults_changed |= endpoint_state.failures.error.is_some() || endpoint_state.failures.is_skipped;
        endpoint_state.response.index = if index_regressed { 0 } else { reply.index };
        (endpoint_state.request.request_id, endpoint_state.failures) = (None, Failures::default());
        endpoint_state.response.requested_at = Some(endpoint_state.request.started_at);
        let delay = if reply.index == 0 { POLL_INTERVAL } else { min_interval };
        let repeat_at = endpoint_state
            .request
            .repeat_after
            .take()
            .map(|interval| (endpoint_state.request.started_at + interval).max(now + delay));
        let due = if endpoint_state.kind == Kind::Watch { Some(now + delay) } else { repeat_at };
        self.schedule.set_due(endpoint, endpoint_state, due);
        let invalidates_scope = acl_filter_changed && !plan::is_query_specific(endpoint);
        if was_unavailable
            || is_leaderless
            || (index_regressed || invalidates_scope) && endpoint_state.kind == Kind::Watch
        {
            self.unstable_at.insert(endpoint.datacenter().to_owned(), now);
        }
        if index_regressed {
            self.mark_inconsistent(endpoint, now);
        }
        if is_recovered {
            self.reset_backoff(endpoint, now);
        }
        let previous = old
            .filter(|_| !is_recovered && !index_regressed && !invalidates_scope)
            .map(|content| PreviousResponse { content, index });
        self.invalidate(endpoint, previous, now);
        self.learn_namespace(endpoint, now);
        if has_changed && matches!(endpoint, Endpoint::Catalog { .. }) {
            self.rebuild_watches(now);
        }
        if has_index_fallen {
            self.handle_index_fall(endpoint.datacenter(), now);
        }
        for query in self.affected_queries(endpoint, has_changed) {
            self.evaluate(&query, now);
        }
    }

    fn handle_failure(&mut self, endpoint: &Endpoint, error: &ConsulError, now: Duration) {
        if let Endpoint::NodeDump(scope) = endpoint {
            return self.handle_dump_failure(scope, error, now);
        }
        let Some(attempts) = self.endpoints.get(endpoint).map(|endpoint_state| endpoint_state.failures.attempts) else {
            return;
        };
        let is_watch = self.endpoints.get(endpoint).is_some_and(|endpoint_state| endpoint_state.kind == Kind::Watch);
        let is_rejected = matches!(error, ConsulError::Response { status, .. } if *status != 429);
        let datacenter = endpoint.scope().datacenter;
        let is_isolated_failure = is_watch && is_rejected && !self.outages.is_confirmed(&datacenter);
        let max_backoff = if is_isolated_failure { WATCH_BACKOFF_MAX } else { BACKOFF_MAX };
        let backoff = BACKOFF.saturating_mul(1 << attempts.min(6)).min(max_backoff);
        let wait = self.jitter(if error.is_permanent() { BACKOFF_MAX } else { backoff }, 2);
        if !error.is_permanent() {
            self.outages.start_pinging(datacenter, now);
            self.mark_inconsistent(endpoint, now);
        }
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        // Record only the start and end of a failure, or one broken query would keep restarting all confirmations.
        if !error.is_permanent() && !endpoint_state.failures.is_transient() {
            self.unstable_at.insert(endpoint.datacenter().to_owned(), now);
        }
        (endpoint_state.request.request_id, endpoint_state.response.index, endpoint_state.request.repeat_after) =
            (None, 0, None);
        endpoint_state.response.has_gap = true;
        self.schedule.set_due(endpoint, endpoint_state, Some(now + wait));
        endpoint_state.failures.attempts = endpoint_state.failures.attempts.saturating_add(1);
        self.record_error(endpoint, error, now);
    }

    /// Fails the queries that depend on an endpoint, and reacts to a possible connection limit.
    fn record_error(&mut self, endpoint: &Endpoint, error: &ConsulError, now: Duration) {
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        if endpoint_state.failures.error.replace(error.clone()).as_ref() != Some(error) {
            self.queries.faults_changed = true;
            for query in self.dependent_queries(endpoint) {
                let error = unreadable::query_error(&query, endpoint, error);
                self.outputs.push_back(Output::Error(query, error));
            }
        }
        if error.is_connection_limit() {
            self.handle_refused_connection(endpoint, now);
        }
    }

    /// Resets the backoff of a datacenter's endpoints after one of them recovers.
    fn reset_backoff(&mut self, endpoint: &Endpoint, now: Duration) {
        for (other, endpoint_state) in &mut self.endpoints {
            if endpoint_state.failures.is_transient()
                && endpoint_state.request.request_id.is_none()
                && other.is_in_datacenter(endpoint.datacenter())
            {
                let due = endpoint_state.due().map(|due| due.min(now + INTERVAL_MIN));
                self.schedule.set_due(other, endpoint_state, due);
            }
        }
    }

    /// Returns the queries that a response may affect: those that use it, and those whose confirmation may be waiting
    /// for it.
    fn affected_queries(&self, endpoint: &Endpoint, has_changed: bool) -> BTreeSet<ConsulQuery> {
        let is_unpublished = |query: &ConsulQuery| {
            self.queries.states.get(query).is_some_and(|query_state| query_state.published.is_none())
        };
        let readers = self.queries.readers.get(endpoint).into_iter().flatten();
        let affected_readers =
            readers.filter(|query| has_changed || is_unpublished(query) || self.queries.unconfirmed.contains(query));
        // A regexp query may be confirming the loss of a service that it no longer uses.
        let is_shared = !plan::is_query_specific(endpoint);
        let unconfirmed = self.queries.unconfirmed.iter().filter(|query| {
            (is_shared || matches!(query, ConsulQuery::Services(_)))
                && endpoint.is_in_datacenter(plan::datacenter(query))
        });
        affected_readers.chain(unconfirmed).cloned().collect_set()
    }

    /// Returns the queries that fail if this endpoint fails.
    fn dependent_queries(&self, endpoint: &Endpoint) -> Vec<ConsulQuery> {
        if plan::is_query_specific(endpoint) {
            return self.queries.readers.get(endpoint).cloned().unwrap_or_default();
        }
        self.queries.compiled.keys().filter(|query| self.depends_on_shared(query, endpoint)).cloned().collect()
    }

    /// Whether the query depends on an endpoint that also returns unrelated entries, such as the catalog.
    fn depends_on_shared(&self, query: &ConsulQuery, endpoint: &Endpoint) -> bool {
        match (query, endpoint) {
            (ConsulQuery::Catalog(_), Endpoint::Catalog { .. }) => plan::catalog(query) == *endpoint,
            (ConsulQuery::Services(_), _) => self.sentinels(&plan::catalog(query).scope()).any(|it| it == *endpoint),
            (ConsulQuery::Service(service), _) => {
                let is_read =
                    self.endpoints.get(&Endpoint::for_service(service)).is_some_and(|it| it.kind == Kind::Read);
                is_read && self.sentinels(&plan::catalog(query).scope()).any(|it| it == *endpoint)
            }
            _ => false,
        }
    }

    /// Publishes a query's result if it changed, once any lost entries are confirmed.
    fn evaluate(&mut self, query: &ConsulQuery, now: Duration) {
        self.queries.faults_changed |= self.leader_check_error(query).is_some();
        if !self.is_consistent(query, now) {
            self.queries.unconfirmed.insert(query.clone());
            return;
        }
        if !self.has_all_responses(query) {
            return;
        }
        let Some(compiled) = self.queries.compiled.get(query) else { return };
        let Some(data) = plan::build_result(query, compiled, |endpoint| self.content(endpoint)) else { return };
        if self.awaits_lost_entries(query, &data) {
            return self.discard_withheld(query);
        }
        let Some(query_state) = self.queries.states.get_mut(query) else { return };
        if query_state.published.as_deref() == Some(&data) && !query_state.must_publish {
            (query_state.confirmation, query_state.current_at) = (None, now);
            self.queries.unconfirmed.remove(query);
            return self.discard_withheld(query);
        }
        if self.is_loss_confirmed(query, &data, now) {
            self.publish_if_authorized(query, Arc::new(data), now);
        }
    }

    /// Whether each of a query's endpoints has responded. Each first response of a regexp's services calls this, so it
    /// visits all of them only when those that were missing have arrived.
    fn has_all_responses(&mut self, query: &ConsulQuery) -> bool {
        let Some(query_state) = self.queries.states.get_mut(query) else { return false };
        let mut unanswered = std::mem::take(&mut query_state.unanswered);
        while unanswered.pop_if(|endpoint| self.content(endpoint).is_some()).is_some() {}
        if unanswered.is_empty() {
            unanswered = self.sources(query);
            unanswered.retain(|endpoint| self.content(endpoint).is_none());
        }
        let has_all = unanswered.is_empty();
        self.queries.states.entry(query.clone()).and_modify(|query_state| query_state.unanswered = unanswered);
        has_all
    }

    /// Publishes a query's result. `current_at` is when the data was known to be current.
    fn publish(&mut self, query: &ConsulQuery, data: Arc<Data>, current_at: Duration) {
        self.discard_withheld(query);
        let is_forced = self.queries.states.get_mut(query).is_some_and(|state| std::mem::take(&mut state.must_publish));
        let info = ResponseInfo {
            follows_gap: is_forced || self.has_changed_in_gap(query) || plan::hides_failures(query),
            index: self.query_index(query),
            own_service: self.own_service.clone(),
        };
        if let Some(query_state) = self.queries.states.get_mut(query) {
            let is_first = query_state.published.is_none();
            (query_state.published, query_state.confirmation, query_state.current_at) =
                (Some(Arc::clone(&data)), None, current_at);
            self.queries.unconfirmed.remove(query);
            if is_first {
                self.queries.baselines.remove(query);
                self.queries.waiting = self.queries.waiting.saturating_sub(1);
            }
        }
        self.outputs.push_back(Output::Data(query.clone(), data, info));
    }

    /// Whether a response of this query changed unnoticed since the published result was current.
    fn has_changed_in_gap(&self, query: &ConsulQuery) -> bool {
        let changed_at = |endpoint: &Endpoint| self.endpoints.get(endpoint)?.response.changed_in_gap_at;
        let current_at = self.queries.states.get(query).map(|query_state| query_state.current_at);
        self.sources(query).iter().filter_map(changed_at).max() > current_at
    }

    /// Returns `time` plus a jitter of up to `1 / divisor` of it.
    fn jitter(&mut self, time: Duration, divisor: u32) -> Duration {
        time + (time / divisor).mul_f64(self.random.random::<f64>())
    }
}

#[cfg(test)]
mod tests;
