//! The watch driver: a single task that sends the watches' requests and reports the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::runtime;
use quorate_core::definition::Data;
use quorate_core::definition::consul_query::{ConsulQuery, KvQuery};
use quorate_core::task::Seen;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::Settings;
use super::answer::Content;
use super::client::{Client, Reply};
use super::error::ConsulError;
use super::probe::ping;
use super::request::Endpoint;
use super::rights::{self, AclCheckOutcome};
use super::socket_budget::SocketBudget;
use super::watches::{Output, Watches};
use crate::Resources;

/// The ping timeout. A connection attempt that started during an outage could otherwise hang for much longer.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// An update for one query.
#[derive(Debug)]
pub struct Update {
    /// The query.
    pub query: ConsulQuery,
    /// The new result, or the current error. After an error, the last result remains valid and requests continue. An
    /// error is reported once, and again when its message changes.
    pub data: Result<Arc<Data>, ConsulError>,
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
    pub async fn new(settings: &Settings, seed: u64) -> Result<(Self, mpsc::UnboundedReceiver<Update>), ConsulError> {
        let client = Client::new(settings).await?;
        let (commands, asked) = mpsc::unbounded_channel();
        let (updates, receiver) = mpsc::unbounded_channel();
        let health = Arc::new(Mutex::new(Health::default()));
        let driver = Driver {
            client: client.clone(),
            watches: Watches::new(settings.watch_connections, seed),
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
        let driver = runtime::spawn(driver.run(asked)).abort_handle();
        Ok((Self { client, commands, health, driver }, receiver))
    }

    /// Watches exactly these queries. New ones are reported as soon as Consul responds, and existing ones continue.
    pub fn set_queries(&self, queries: BTreeSet<ConsulQuery>) {
        // This fails only during runtime shutdown.
        drop(self.commands.send(Command::Watch(queries)));
    }

    /// Watches these queries in addition to the others.
    pub fn add_queries(&self, queries: BTreeSet<ConsulQuery>) {
        drop(self.commands.send(Command::WatchAlso(queries)));
    }

    /// Reads these queries again, and reports each even if it has not changed.
    pub fn refresh(&self, queries: BTreeSet<ConsulQuery>, asked: Duration) {
        drop(self.commands.send(Command::Refresh(queries, asked)));
    }

    /// Sets the check for whether an empty first response could remove resources. Call this before watching the
    /// queries.
    pub fn set_resources(&self, resources: Arc<dyn Resources>) {
        drop(self.commands.send(Command::Resources(resources)));
    }

    /// Sets each query's baseline for detecting lost entries: the service, node and key names that its next response is
    /// compared with. Call this before watching the queries.
    pub fn set_baselines(&self, expected: BTreeMap<ConsulQuery, Seen>) {
        drop(self.commands.send(Command::Expect(expected)));
    }

    /// The state of the watches.
    pub fn health(&self) -> Health {
        self.health.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
    for tried in 1..=5 {
        match client.query(&Endpoint::LOCAL_LEADER).await {
            Ok(Content::Leader(true)) => return Ok(()),
            Ok(_) | Err(ConsulError::Leaderless | ConsulError::Response { status: 500..=599, .. }) => {}
            Err(error) => return Err(error),
        }
        let wait = Duration::from_secs(1 << tried);
        tracing::warn!(?wait, "Consul has no leader yet; retrying");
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
    Resources(Arc<dyn Resources>),
    Watch(BTreeSet<ConsulQuery>),
    WatchAlso(BTreeSet<ConsulQuery>),
    Refresh(BTreeSet<ConsulQuery>, Duration),
    Expect(BTreeMap<ConsulQuery, Seen>),
}

/// The result of a request.
enum Outcome {
    Reply(Result<Reply, ConsulError>),
    Clearance(Result<AclCheckOutcome, ConsulError>),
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
    updates: mpsc::UnboundedSender<Update>,
    health: Arc<Mutex<Health>>,
    started_at: Instant,
    /// When the latest response arrived.
    received_at: Instant,
}

impl Driver {
    async fn run(mut self, mut asked: mpsc::UnboundedReceiver<Command>) {
        loop {
            let due = self.watches.poll_timeout();
            // With no timer pending, sleep for an hour.
            let due = self.started_at + due.unwrap_or_else(|| self.now() + Duration::from_hours(1));
            tokio::select! {
                command = asked.recv() => {
                    let now = self.now();
                    match command {
                        Some(Command::Watch(queries)) => self.watches.set_queries(&queries, now),
                        Some(Command::WatchAlso(queries)) => self.watches.add_queries(&queries, now),
                        Some(Command::Refresh(queries, asked)) => self.watches.refresh(queries, asked, now),
                        Some(Command::Expect(expected)) => self.watches.set_baselines(expected, now),
                        Some(Command::Resources(resources)) => self.resources = Some(resources),
                        None => return,
                    }
                }
                Some(ended) = self.requests.join_next() => {
                    // A canceled request has no result.
                    let Ok((ticket, outcome)) = ended else { continue };
                    self.tickets.remove(&ticket);
                    self.received_at = Instant::now();
                    let now = self.now();
                    match outcome {
                        Outcome::Reply(reply) => self.watches.handle_reply(ticket, reply, now),
                        Outcome::Clearance(result) => self.watches.handle_permission_check(ticket, result, now),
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
            self.process_outputs();
        }
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn process_outputs(&mut self) {
        // Update the health first, because the receiver of an error reads it.
        if self.watches.take_faults_changed() {
            let ((faults, waiting), left_out) = (self.watches.faults(), self.watches.skipped_services());
            *self.health.lock().unwrap_or_else(PoisonError::into_inner) = Health { faults, waiting, skipped: left_out };
        }
        while let Some(output) = self.watches.poll_output() {
            match output {
                Output::Request { ticket, endpoint, blocking, known } => {
                    let (client, permit) = (self.client.clone(), self.sockets.acquire());
                    let asked = async move {
                        let reply = match permit {
                            Ok(_permit) => client.query_with_index(&endpoint, blocking, known).await,
                            Err(error) => Err(error),
                        };
                        (ticket, Outcome::Reply(reply))
                    };
                    self.tickets.insert(ticket, self.requests.spawn(asked));
                }
                Output::Verify { ticket, inquiry } => {
                    let (client, resources) = (self.client.clone(), self.resources.clone());
                    let asked = async move {
                        (ticket, Outcome::Clearance(rights::verify(&client, &inquiry, resources.as_deref()).await))
                    };
                    self.tickets.insert(ticket, self.requests.spawn(asked));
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
                // This fails only during runtime shutdown.
                Output::Notification(query, data) => {
                    drop(self.updates.send(Update { query, data, received_at: self.received_at, refresh: None }));
                }
                Output::Fresh { query, data, asked } => {
                    let update = Update { query, data: Ok(data), received_at: self.received_at, refresh: Some(asked) };
                    drop(self.updates.send(update));
                }
            }
        }
    }
}
