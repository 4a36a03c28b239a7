//! Selects an agent from `QUORATE_HTTP_ADDRS` for each request, and detects when that agent fails.
//!
//! A frozen agent still accepts connections, and a powered-off host never closes one, so an agent is considered alive
//! only if it responds to a probe. The client fails over only to an agent that responds, so a slow network alone never
//! fails a command.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_api::endpoints::GET_EXECUTORS;
use quorate_base::clock;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use crate::cli::client_error::ClientError;
use crate::cli::output::print_stderr;

/// How long an agent may take to respond to a probe before the others are tried.
pub(super) const FAILOVER_DELAY: Duration = Duration::from_secs(2);
/// The failover delay for requests that cannot be retried, so that a short stall does not lose the result.
pub(super) const LONG_FAILOVER_DELAY: Duration = Duration::from_secs(8);
/// The probe interval while a request is in flight.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between probes of different agents. Probes overlap because the list may contain many dead hosts.
const STAGGER: Duration = Duration::from_millis(20);
/// The pause after a search that found no leader. Otherwise each request of a command would wait for the dead hosts.
const SEARCH_PAUSE: Duration = Duration::from_secs(3);

/// The agents that a command may use, in order of preference.
#[derive(Debug)]
pub(super) struct Agents {
    connections: Vec<Connection>,
    current: AtomicUsize,
    /// The earliest time for the next search for a leader. Locked during a search.
    next_search_at: Mutex<Duration>,
}

impl Agents {
    /// Creates the list, which must not be empty.
    pub(super) fn new(connections: Vec<Connection>) -> Self {
        Self { connections, current: AtomicUsize::new(0), next_search_at: Mutex::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn current(&self) -> &Connection {
        &self.connections[self.position()]
    }

    /// Whether the current agent is not the preferred one.
    pub(super) fn has_failed_over(&self) -> bool {
        self.position() != 0
    }

    /// Checks that the current agent is alive, and fails over if it is not.
    pub(super) async fn select(&self) -> Result<(), ClientError> {
        self.probe_or_fail_over(self.position(), FAILOVER_DELAY).await.map(drop).map_err(|cause| ClientError::NotSent {
            cause: Box::new(cause),
            advice: "no other agent in QUORATE_HTTP_ADDRS can be reached either".to_owned(),
        })
    }

    /// Moves to the next live agent, if there is one.
    pub(super) async fn rotate(&self) {
        if let Ok(Ok(next)) = timeout(FAILOVER_DELAY, self.next_alive(self.position(), &[])).await {
            self.current.store(next, Ordering::Relaxed);
        }
    }

    /// Moves from `agent` to one that reaches a leader, and returns whether there is one. The probe is a read that only a
    /// leader serves, because an agent may know of a leader that it cannot reach.
    pub(super) async fn find_leader(&self, agent: &Connection) -> bool {
        let mut next_search_at = self.next_search_at.lock().await;
        let Some(from) = self.position_of(agent).filter(|_| clock::now().mono >= *next_search_at) else { return false };
        let probe = |(position, rank): (usize, u32)| async move {
            sleep(STAGGER * rank).await;
            self.connections[position].status_of(GET_EXECUTORS, FAILOVER_DELAY).await?.is_success().then_some(position)
        };
        let mut probes: FuturesUnordered<_> = self.others(from).zip(0..).map(probe).collect();
        while let Some(outcome) = probes.next().await {
            if let Some(next) = outcome {
                self.current.store(next, Ordering::Relaxed);
                return true;
            }
        }
        *next_search_at = clock::now().mono + SEARCH_PAUSE;
        false
    }

    /// Moves from an agent that cannot audit a request to a live one, and returns whether there is one. `tried` collects
    /// the positions that the request has used, so that it moves to each agent only once.
    pub(super) async fn find_auditor(&self, agent: &Connection, tried: &mut Vec<usize>) -> bool {
        let Some(from) = self.position_of(agent) else { return false };
        let Ok(next) = self.next_alive(from, tried).await else { return false };
        tried.extend([from, next]);
        self.current.store(next, Ordering::Relaxed);
        let (from, next) = (agent.display_address(), self.connections[next].display_address());
        print_stderr(&format!("==> {from} cannot write its audit trail; using {next}"));
        true
    }

    /// Completes when `agent` has stopped responding and the client has failed over.
    pub(super) async fn wait_for_failover(&self, agent: &Connection, max_wait: Duration) {
        let Some(position) = self.position_of(agent) else { return std::future::pending().await };
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.probe_or_fail_over(position, max_wait).await.is_ok_and(|live_position| live_position != position) {
                return;
            }
        }
    }

    fn position(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Returns the position of an agent, if there are others to fail over to.
    fn position_of(&self, agent: &Connection) -> Option<usize> {
        self.connections.iter().position(|it| std::ptr::eq(it, agent)).filter(|_| self.count() > 1)
    }

    /// Returns the positions of the other agents, in the order in which they are tried.
    fn others(&self, from: usize) -> impl Iterator<Item = usize> {
        (from + 1..self.count()).chain(0..from)
    }

    /// Returns the position of a live agent. The one at `from` has a head start of `max_wait`.
    async fn probe_or_fail_over(&self, from: usize, max_wait: Duration) -> Result<usize, ClientError> {
        let delayed_failover = async {
            sleep(max_wait).await;
            self.next_alive(from, &[]).await
        };
        let next = tokio::select! {
            biased;
            probe_result = self.connections[from].probe() => match probe_result {
                Ok(()) => return Ok(from),
                Err(error) => self.next_alive(from, &[]).await.map_err(|tls_error| tls_error.unwrap_or(error))?,
            },
            Ok(next) = delayed_failover => next,
        };
        if self.current.compare_exchange(from, next, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            print_stderr(&format!(
                "==> Cannot reach {}; using {}",
                self.connections[from].display_address(),
                self.connections[next].display_address()
            ));
        }
        Ok(next)
    }

    /// Finds a live agent other than those at `from` and `skipped`. Fails with a TLS error if there was one, since that
    /// is likely what the user must fix.
    async fn next_alive(&self, from: usize, skipped: &[usize]) -> Result<usize, Option<ClientError>> {
        let probe = |(position, rank): (usize, u32)| async move {
            sleep(STAGGER * rank).await;
            self.connections[position].probe().await.map(|()| position)
        };
        let candidates = self.others(from).filter(|position| !skipped.contains(position));
        let mut probes: FuturesUnordered<_> = candidates.zip(0..).map(probe).collect();
        let mut tls_error = None;
        while let Some(outcome) = probes.next().await {
            match outcome {
                Ok(position) => return Ok(position),
                Err(error @ ClientError::Tls(..)) => tls_error = Some(error),
                Err(_) => {}
            }
        }
        Err(tls_error)
    }
}
