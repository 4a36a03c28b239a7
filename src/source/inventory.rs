//! An inventory: a named list of instances that the leader polls.
//!
//! A [`Lister`] fetches the list. If its source reports changes, the leader also watches it between polls. `polls`
//! decides when to poll and which results to accept, for all listers.

mod client;
mod http_sd;
mod kubernetes;
mod lister;
mod lookup;
mod nomad;
mod output;
mod polls;
mod program;
mod retry_after;
mod selection;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{InventoryQuery, Query, QueryFault, SourceId};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::SeenNames;
use quorate_core::task::explain::Lookup;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::client::{AddressError, parse_address};
pub use self::lister::{
    BYTES_MAX, Failure, Host, InstanceList, LastKnownHealth, Lister, PollEnvironment, PollResult, ProgramOutput,
    SkippedEntry, Watch,
};
use self::polls::{ChangedResults, PollState, Schedule};
pub use self::selection::{Selection, ServiceIndex};
use self::settings::Kind;
pub use self::settings::Settings;
use super::{Health, Resources, Source, Update};

/// How long a probe waits for its poll. A slower poll continues, and a later probe reports its result.
const PROBE_WAIT: Duration = Duration::from_secs(1);

/// Creates the lister for an inventory with these settings.
pub fn lister(settings: &Settings, host: Arc<dyn Host>) -> Arc<dyn Lister> {
    let timeout = settings.timeout;
    match settings.kind.clone() {
        Kind::Program(argv) => Arc::new(program::Program { argv, host }),
        Kind::Nomad(settings) => Arc::new(nomad::Nomad::new(settings, timeout, host)),
        Kind::Kubernetes(settings) => Arc::new(kubernetes::Kubernetes::new(settings, timeout, host)),
        Kind::HttpSd(settings) => Arc::new(http_sd::HttpSd { settings, timeout, host }),
    }
}

/// Returns the candidate that is most similar to `name`.
pub fn closest_match<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    candidates.min_by_key(|other| strsim::osa_distance(&name, &other.to_lowercase()))
}

/// An inventory's latest poll results.
#[derive(Debug, Clone)]
pub struct Listing {
    /// The last valid list.
    pub list: Arc<InstanceList>,
    /// When the list arrived, or `None` if this agent has not received one.
    pub received_at: Option<Timestamp>,
    /// The error, if the last poll failed.
    pub fault: Option<Failure>,
    /// Warnings about the list and the watch.
    pub warnings: Vec<String>,
}

/// One inventory of this agent.
pub struct Inventory {
    name: String,
    /// A weak reference for watches, which must not keep the inventory alive.
    weak_self: Weak<Self>,
    state: Mutex<State>,
    /// Held during a poll.
    poll_lock: tokio::sync::Mutex<()>,
    /// Notified when the next poll's due time may have changed.
    schedule_changed: Notify,
    updates: mpsc::UnboundedSender<Update>,
    started_at: Instant,
}

struct State {
    polls: PollState,
    lister: Arc<dyn Lister>,
    received_at: Option<Timestamp>,
    /// The watch of the last poll runs until this is dropped.
    watch: Option<DropGuard>,
    /// The instances' health as last known to the previous leader, collected from all queries before the first one is
    /// watched.
    inherited_health: Option<LastKnownHealth>,
}

impl std::fmt::Debug for Inventory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inventory").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Inventory {
    pub(super) fn new(
        settings: &Settings,
        lister: Arc<dyn Lister>,
        updates: mpsc::UnboundedSender<Update>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            name: settings.name.clone(),
            weak_self: Weak::clone(this),
            state: Mutex::new(State {
                polls: PollState::new(Schedule::from_settings(settings)),
                lister,
                received_at: None,
                watch: None,
                inherited_health: None,
            }),
            poll_lock: tokio::sync::Mutex::default(),
            schedule_changed: Notify::new(),
            updates,
            started_at: Instant::now(),
        })
    }

    /// Applies changed settings. Tasks retain their data until the new lister responds.
    pub(super) fn configure(&self, settings: &Settings, lister: Arc<dyn Lister>) {
        let mut state = self.state.lock();
        state.polls.configure(Schedule::from_settings(settings), self.now());
        lister.inherit_health(state.lister.last_known_health());
        state.lister = lister;
        state.watch = None;
        self.schedule_changed.notify_one();
    }

    /// Runs the polling loop forever.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let wait =
                self.state.lock().polls.poll_timeout().map_or(Duration::MAX, |due| due.saturating_sub(self.now()));
            if tokio::time::timeout(wait, self.schedule_changed.notified()).await.is_err() {
                self.poll_if(|polls, now| polls.poll_timeout().is_some_and(|due| due <= now)).await;
            }
        }
    }

    /// Waits for a poll that starts after this call. Concurrent callers share one poll, which continues if they are
    /// canceled.
    pub async fn refresh(self: Arc<Self>) -> Listing {
        let (this, requested_at) = (Arc::clone(&self), self.now());
        drop(runtime::spawn(async move { this.poll_if(|polls, _| !polls.has_polled_since(requested_at)).await }).await);
        self.listing()
    }

    /// Waits until tasks have been sent results that are no older than this call. A service that lost its last instance
    /// requires a second poll.
    async fn confirm(self: &Arc<Self>) -> Result<(), QueryFault> {
        let requested_at = self.now();
        loop {
            if let Some(failure) = Arc::clone(self).refresh().await.fault {
                return Err(failure.fault);
            }
            let Some(due) = self.state.lock().polls.confirmation_due(requested_at) else { return Ok(()) };
            tokio::time::sleep_until(self.started_at + due).await;
        }
    }

    /// Returns the latest list. An inventory that no task uses is polled on demand, at most once per interval.
    pub async fn current_listing(self: Arc<Self>) -> Listing {
        let is_outdated = self.state.lock().polls.is_outdated(self.now());
        if is_outdated { self.refresh().await } else { self.listing() }
    }

    /// Returns the latest list without polling.
    pub fn listing(&self) -> Listing {
        let State { polls, received_at, .. } = &*self.state.lock();
        Listing {
            list: polls.last_list(),
            received_at: *received_at,
            fault: polls.failure().cloned(),
            warnings: polls.warnings(),
        }
    }

    /// Polls if a check of this agent's access to the inventory is due. Only the first poll is awaited to completion,
    /// so that an inventory that hangs does not delay the checks of the others.
    async fn poll_for_probe(&self) {
        if !self.state.lock().polls.has_polled_since(Duration::ZERO) {
            return self.poll_if(PollState::is_probe_due).await;
        }
        let Some(this) = self.weak_self.upgrade().filter(|_| self.poll_lock.try_lock().is_ok()) else { return };
        let poll = runtime::spawn(async move { this.poll_if(PollState::is_probe_due).await });
        drop(tokio::time::timeout(PROBE_WAIT, poll).await);
    }

    async fn poll_if(&self, is_needed: impl Fn(&PollState, Duration) -> bool) {
        let _poll_guard = self.poll_lock.lock().await;
        let started_at = self.now();
        if !is_needed(&self.state.lock().polls, started_at) {
            return;
        }
        let lister = Arc::clone(&self.state.lock().lister);
        let last_watch = self.state.lock().watch.take();
        let throttled_failure = self.state.lock().polls.throttled_failure(started_at);
        let result = match throttled_failure {
            Some(failure) => Err(failure),
            None => lister.list(last_watch).await,
        };
        let mut state = self.state.lock();
        match result {
            Ok(PollResult { list, watch }) => {
                state.received_at = Some(clock::wall());
                if state.polls.is_watched() {
                    self.publish_pods(&list);
                }
                let changed = state.polls.handle_success(list, started_at, self.now());
                self.publish(changed, &mut state);
                if state.polls.is_watched() {
                    state.watch = watch.map(|watch| self.start_watch(watch));
                }
            }
            Err(failure) => {
                // The agent already logs errors of watched queries. A follower's health report omits the source's
                // output.
                if !state.polls.is_watched() && state.polls.failure().is_none() {
                    tracing::warn!(inventory = self.name, "poll failed: {failure}");
                }
                state.polls.handle_failure(failure, started_at, self.now());
                self.publish(ChangedResults::new(), &mut state);
            }
        }
    }

    /// Publishes a watch's updates in the background, until it fails or the returned guard is dropped.
    fn start_watch(&self, mut watch: Watch) -> DropGuard {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let this = Weak::clone(&self.weak_self);
        runtime::spawn(async move {
            while let Some(Some(result)) = stop.run_until_cancelled(watch.next()).await {
                let Some(this) = this.upgrade() else { return };
                let mut state = this.state.lock();
                // Checked under the lock, so that no update from this watch follows the next poll's result.
                if stop.is_cancelled() {
                    return;
                }
                match result {
                    Ok(list) => {
                        state.received_at = Some(clock::wall());
                        this.publish_pods(&list);
                        let changed = state.polls.handle_change(list, this.now());
                        this.publish(changed, &mut state);
                    }
                    Err(failure) => {
                        state.polls.handle_watch_failure(failure, this.now());
                        this.publish(ChangedResults::new(), &mut state);
                        return;
                    }
                }
            }
        });
        guard
    }

    /// Sends the pod names, which can change while the instances stay the same.
    fn publish_pods(&self, list: &InstanceList) {
        if let Some(endpoints) = list.pods.clone() {
            drop(self.updates.send(Update::Pods(SourceId::Inventory(self.name.clone()), endpoints)));
        }
    }

    /// Sends changed results, changed confirmations and a health update. The state lock keeps them in order.
    fn publish(&self, changed: ChangedResults, state: &mut State) {
        let received_at = Instant::now();
        let updates = changed.into_iter().map(|(query, data, info)| Update::Data {
            query: Query::Inventory(query),
            data,
            info,
            received_at,
        });
        let confirming = state.polls.take_confirming_changes().into_iter();
        let confirming = confirming.map(|(query, is_on)| Update::Confirming(Query::Inventory(query), is_on));
        // This fails only during agent shutdown.
        updates.chain(confirming).chain([Update::Health]).for_each(|update| drop(self.updates.send(update)));
        self.schedule_changed.notify_one();
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }
}

impl Source for Inventory {
    fn watch(&self, queries: &BTreeSet<Query>, _: &Arc<dyn Resources>) {
        let mut state = self.state.lock();
        state.polls.set_queries(&queries.iter().filter_map(as_inventory_query).collect_set(), self.now());
        if !state.polls.is_watched() {
            state.watch = None;
        } else if let Some(health) = state.inherited_health.take() {
            state.lister.inherit_health(health);
        }
        self.schedule_changed.notify_one();
    }

    fn set_baseline(&self, query: &Query, baseline: SeenNames) {
        if let Some(query) = as_inventory_query(query) {
            let mut state = self.state.lock();
            state.polls.set_baseline(query, baseline.services);
            if !state.polls.is_watched() {
                state
                    .inherited_health
                    .get_or_insert_default()
                    .extend(baseline.passing.into_iter().map(|id| (id, true)));
            }
        }
    }

    fn refresh_queries(self: Arc<Self>, queries: BTreeSet<Query>, requested_at: Duration) {
        runtime::spawn(async move {
            if self.confirm().await.is_ok() {
                let is_invalid = |query: &Query| {
                    as_inventory_query(query).is_some_and(|query| self.state.lock().polls.is_invalid(&query))
                };
                for query in queries.into_iter().filter(|query| !is_invalid(query)) {
                    drop(self.updates.send(Update::Refreshed { query, requested_at }));
                }
            }
        });
    }

    fn look_up<'a>(&'a self, queries: &'a [Query], name: &'a InstanceName) -> BoxFuture<'a, BTreeMap<Query, Lookup>> {
        let listing = self.listing();
        let search = |query: &Query| Some((query.clone(), lookup::search(&listing, &as_inventory_query(query)?, name)));
        Box::pin(std::future::ready(queries.iter().filter_map(search).collect_map()))
    }

    fn health(&self) -> Health {
        let state = self.state.lock();
        let faults = state.polls.faults().map(|(query, fault)| (Query::Inventory(query.clone()), fault.clone()));
        Health {
            address: state.lister.address(),
            faults: faults.collect_map(),
            waiting: state.polls.waiting_count(),
            warnings: state.polls.warnings(),
            excerpt: state.polls.failure().map_or_default(|failure| failure.excerpt.clone()),
        }
    }

    fn probe<'a>(
        &'a self,
        _: &'a BTreeSet<Query>,
        _: BoxFuture<'a, BTreeMap<Query, SeenNames>>,
    ) -> BoxFuture<'a, Result<(), QueryFault>> {
        Box::pin(async {
            self.poll_for_probe().await;
            let state = self.state.lock();
            let fault = state.polls.ineligibility(self.now());
            fault.map_or(Ok(()), |fault| Err(fault.prefixed(format_args!("inventory {:?}", self.name))))
        })
    }
}

fn as_inventory_query(query: &Query) -> Option<InventoryQuery> {
    if let Query::Inventory(query) = query { Some(query.clone()) } else { None }
}
