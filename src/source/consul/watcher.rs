//! The watch driver: a single task that sends the watches' requests and reports the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_core::definition::consul_query::{ConsulQuery, KvQuery};
use quorate_core::definition::{Data, ResponseInfo};
use quorate_core::task::SeenNames;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::Settings;
use super::client::{Client, Reply};
use super::error::ConsulError;
use super::permissions::{self, AclCheckOutcome};
use super::probe::ping;
use super::request::Endpoint;
use super::response::Content;
use super::socket_budget::SocketBudget;
use super::watches::{Output, Watches};
use crate::Resources;

/// The ping timeout. A connection attempt that started during an outage could otherwise hang for much longer.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// What the watcher reports, in order.
#[derive(Debug)]
pub enum Event {
    /// A query has a result or an error.
    Update(Update),
    /// See [`crate::Update::Confirming`].
    Confirming(ConsulQuery, bool),
}

/// An update for one query.
#[derive(Debug)]
pub struct Update {
    /// The query.
    pub query: ConsulQuery,
    /// The new result, or the current error. After an error, the last result remains valid and requests continue. An
    /// error is reported once, and again when its message changes.
    pub data: Result<Arc<Data>, ConsulError>,
    /// How a new result came about.
    pub info: ResponseInfo,
    /// When the response arrived.
    pub received_at: Instant,
    /// If set, this update repeats the last result, which is no older than the [`Watcher::refresh`] call with this
    /// time.
    pub refresh: Option<Duration>,
}

/// The state of the watches.
#[derive(Debug, Clone, Default)]
pub struct Health {
    /// The queries that currently fail, with their errors.
    pub faults: BTreeMap<ConsulQuery, ConsulError>,
    /// The number of queries that have no result yet.
    pub waiting: usize,
    /// Services that match a regexp, but whose names Consul rejects in requests.
    pub skipped: BTreeSet<String>,
}

/// All watches against one Consul address. Dropping the watcher stops them.
#[derive(Debug)]
pub struct Watcher {
    client: Client,
    commands: mpsc::UnboundedSender<Command>,
    health: Arc<Mutex<Health>>,
    driver: AbortHandle,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Watcher {
    /// Reads the certificates and starts with no queries. `seed` seeds the retry jitter. Must be called within a
    /// runtime. The receiver gets one message per change. The channel is unbounded, because the data is only an
    /// [`Arc`].
    pub async fn new(settings: &Settings, seed: u64) -> Result<(Self, mpsc::UnboundedReceiver<Event>), ConsulError> {
        let client = Client::new(settings).await?;
        let (commands, command_receiver) = mpsc::unbounded_channel();
        let (updates, receiver) = mpsc::unbounded_channel();
        let health = Arc::new(Mutex::new(Health::default()));
        let driver = Driver {
            client: client.clone(),
            watches: Watches::new(settings, seed),
            requests: JoinSet::new(),
            sockets: SocketBudget::default(),
            pings: JoinSet::new(),
            tickets: BTreeMap::new(),
            updates,
            resources: None,
            health: Arc::clone(&health),
            started_at: Instant::now(),
            received_at: Instant::now(),
        };
        let driver = runtime::spawn(driver.run(command_receiver)).abort_handle();
        Ok((Self { client, commands, health, driver }, receiver))
    }

    /// Watches exactly these queries. New ones are reported as soon as Consul responds, and existing ones continue.
    pub fn set_queries(&self, queries: BTreeSet<ConsulQuery>) {
        // This fails only during runtime shutdown.
        drop(self.commands.send(Command::SetQueries(queries)));
    }

    /// Watches these queries in addition to the others.
    pub fn add_queries(&self, queries: BTreeSet<ConsulQuery>) {
        drop(self.commands.send(Command::AddQueries(queries)));
    }

    /// Reads these queries again, and reports each even if it has not changed.
    pub fn refresh(&self, queries: BTreeSet<ConsulQuery>, requested_at: Duration) {
        drop(self.commands.send(Command::Refresh(queries, requested_at)));
    }

    /// Ends the wait of these queries after an index fall, and reports each even if it has not changed.
    pub fn stop_awaiting(&self, queries: BTreeSet<ConsulQuery>) {
        drop(self.commands.send(Command::StopAwaiting(queries)));
    }

    /// Sets the check for whether an empty first response could remove resources. Call this before watching the
    /// queries.
    pub fn set_resources(&self, resources: Arc<dyn Resources>) {
        drop(self.commands.send(Command::SetResources(resources)));
    }

    /// Sets each query's baseline for detecting lost entries: the service, node and key names that its next response is
    /// compared with. Call this before watching the queries.
    pub fn set_baselines(&self, baselines: BTreeMap<ConsulQuery, SeenNames>) {
        drop(self.commands.send(Command::SetBaselines(baselines)));
    }

    /// The state of the watches.
    pub fn health(&self) -> Health {
        self.health.lock().clone()
    }

    /// Returns the client, for one-off requests.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a key's value, or `None` if the key does not exist.
    pub async fn kv_get(&self, path: &str) -> Result<Option<String>, ConsulError> {
        kv_get(&self.client, path).await
    }
}

/// Waits until Consul has a leader, with a backoff of 2, 4, 8, 16 and 32 s, as CTS does at startup. Fails immediately
/// if Consul is unreachable.
pub async fn wait_for_leader(client: &Client) -> Result<(), ConsulError> {
    for attempt in 1..=5 {
        let wait = Duration::from_secs(1 << attempt);
        match client.query(&Endpoint::LOCAL_LEADER).await {
            Ok(Content::Leader(true)) => return Ok(()),
            Ok(_) | Err(ConsulError::Leaderless) => tracing::warn!(?wait, "Consul has no leader yet; retrying"),
            Err(error @ ConsulError::Response { status: 429 | 500..=599, .. }) => {
                tracing::warn!(?wait, %error, "failed to query Consul for its leader; retrying");
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(wait).await;
    }
    match client.query(&Endpoint::LOCAL_LEADER).await {
        Ok(Content::Leader(true)) => Ok(()),
        Ok(_) => Err(ConsulError::Leaderless),
        Err(error) => Err(error),
    }
}

/// Returns a key's value, or `None` if the key does not exist.
pub async fn kv_get(client: &Client, path: &str) -> Result<Option<String>, ConsulError> {
    let path = path.trim_start_matches('/').to_owned();
    let query = KvQuery { path: path.clone(), ..KvQuery::default() };
    match client.query(&Endpoint::Kv(query)).await? {
        Content::Kv(pairs) => Ok(pairs.get(&path).cloned()),
        _ => Ok(None),
    }
}

#[derive(Debug)]
enum Command {
    SetResources(Arc<dyn Resources>),
    SetQueries(BTreeSet<ConsulQuery>),
    AddQueries(BTreeSet<ConsulQuery>),
    Refresh(BTreeSet<ConsulQuery>, Duration),
    StopAwaiting(BTreeSet<ConsulQuery>),
    SetBaselines(BTreeMap<ConsulQuery, SeenNames>),
}

/// The result of a request.
enum Outcome {
    Reply(Result<Reply, ConsulError>),
    PermissionCheck(Result<AclCheckOutcome, ConsulError>),
}

struct Driver {
    client: Client,
    watches: Watches,
    resources: Option<Arc<dyn Resources>>,
    requests: JoinSet<(u64, Outcome)>,
    sockets: SocketBudget,
    /// Pings in progress. Each returns its datacenter and whether it responded.
    pings: JoinSet<(String, bool)>,
    tickets: BTreeMap<u64, AbortHandle>,
    updates: mpsc::UnboundedSender<Event>,
    health: Arc<Mutex<Health>>,
    started_at: Instant,
    /// When the latest response arrived.
    received_at: Instant,
}

impl Driver {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            let due = self.watches.poll_timeout();
            // With no timer pending, sleep for an hour.
            let due = self.started_at + due.unwrap_or_else(|| self.now() + Duration::from_hours(1));
            tokio::select! {
                command = commands.recv() => {
                    let now = self.now();
                    match command {
                        Some(Command::SetQueries(queries)) => self.watches.set_queries(&queries, now),
                        Some(Command::AddQueries(queries)) => self.watches.add_queries(&queries, now),
                        Some(Command::Refresh(queries, requested_at)) => self.watches.refresh(queries, requested_at, now),
                        Some(Command::StopAwaiting(queries)) => self.watches.stop_awaiting(&queries, now),
                        Some(Command::SetBaselines(baselines)) => self.watches.set_baselines(baselines, now),
                        Some(Command::SetResources(resources)) => self.resources = Some(resources),
                        None => return,
                    }
                }
                Some(join_result) = self.requests.join_next() => {
                    // A canceled request has no result.
                    let Ok((ticket, outcome)) = join_result else { continue };
                    self.tickets.remove(&ticket);
                    self.received_at = Instant::now();
                    // This cancels the request if it had the old token, which may have been revoked meanwhile.
                    self.reread_credentials();
                    let now = self.now();
                    match outcome {
                        Outcome::Reply(reply) => self.watches.handle_reply(ticket, reply, now),
                        Outcome::PermissionCheck(result) => self.watches.handle_permission_check(ticket, result, now),
                    }
                }
                Some(Ok((datacenter, has_responded))) = self.pings.join_next() => {
                    let now = self.now();
                    self.watches.handle_ping(datacenter, has_responded, now);
                }
                () = tokio::time::sleep_until(due) => {
                    let now = self.now();
                    self.watches.handle_timeout(now);
                }
            }
            self.reread_credentials();
            self.process_outputs();
        }
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn reread_credentials(&mut self) {
        if self.client.pin_credentials() {
            self.watches.handle_new_credentials(self.now());
        }
    }

    fn process_outputs(&mut self) {
        // Update the health first, because the receiver of an error reads it.
        let changed =
            self.watches.take_faults_changed().then(|| (self.watches.faults(), self.watches.skipped_services()));
        let mut health = self.health.lock();
        health.waiting = self.watches.waiting();
        if let Some(changed) = changed {
            (health.faults, health.skipped) = changed;
        }
        drop(health);
        while let Some(output) = self.watches.poll_output() {
            match output {
                Output::Request { ticket, endpoint, blocking } => {
                    let (client, permit) = (self.client.clone(), self.sockets.acquire());
                    let request = async move {
                        let reply = match permit {
                            Ok(_permit) => client.query_with_index(&endpoint, blocking).await,
                            Err(error) => Err(error),
                        };
                        (ticket, Outcome::Reply(reply))
                    };
                    self.tickets.insert(ticket, self.requests.spawn(request));
                }
                Output::CheckPermissions { ticket, check } => {
                    let (client, resources) = (self.client.clone(), self.resources.clone());
                    let request = async move {
                        (
                            ticket,
                            Outcome::PermissionCheck(permissions::verify(&client, &check, resources.as_deref()).await),
                        )
                    };
                    self.tickets.insert(ticket, self.requests.spawn(request));
                }
                Output::Ping(datacenter) => {
                    let client = self.client.clone();
                    self.pings.spawn(async move {
                        let has_responded = ping(&client, &datacenter, PING_TIMEOUT).await.is_ok();
                        (datacenter, has_responded)
                    });
                }
                Output::Cancel(ticket) => {
                    if let Some(request) = self.tickets.remove(&ticket) {
                        request.abort();
                    }
                }
                Output::Data(query, data, info) => self.send(query, Ok(data), info, None),
                Output::Error(query, error) => self.send(query, Err(error), ResponseInfo::default(), None),
                Output::Refreshed { query, data, requested_at } => {
                    self.send(query, Ok(data), ResponseInfo::default(), Some(requested_at));
                }
            }
        }
        for (query, is_confirming) in self.watches.take_confirming_changes() {
            drop(self.updates.send(Event::Confirming(query, is_confirming)));
        }
    }

    fn send(
        &self,
        query: ConsulQuery,
        data: Result<Arc<Data>, ConsulError>,
        info: ResponseInfo,
        refresh: Option<Duration>,
    ) {
        // This fails only during runtime shutdown.
        drop(self.updates.send(Event::Update(Update { query, data, info, received_at: self.received_at, refresh })));
    }
}
