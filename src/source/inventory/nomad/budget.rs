//! Shares the connections to one Nomad address among all inventories of the process.
//!
//! By default, Nomad accepts 100 connections per client address. That includes idle connections, and abandoned requests
//! that it is still processing. The budget leaves room for other programs on the machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::http::unix_socket_path;
use crate::inventory::client::parse_address;
use crate::inventory::lister::Failure;
use crate::inventory::settings::Tls;

/// The maximum number of connections for ordinary requests, busy or idle.
const CONNECTIONS_MAX: usize = 16;
/// The maximum number of blocking queries. They are counted separately, so that they never delay a poll.
const BLOCKING_MAX: usize = 32;

static BUDGETS: Mutex<BTreeMap<String, Weak<ConnectionBudget>>> = Mutex::new(BTreeMap::new());

/// The time until which a Nomad client is not queried, because a request to it timed out.
pub(super) type BackoffUntil = Option<Instant>;

/// The connections to one address. `C` is an HTTP client that keeps at most one connection open.
pub(super) struct ConnectionBudget<C = reqwest::Client> {
    request_permits: Semaphore,
    blocking_permits: Arc<Semaphore>,
    /// The idle connections, least recently used first.
    idle: Mutex<Vec<PooledConnection<C>>>,
    node_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<BackoffUntil>>>>,
}

/// What a poll requires of a connection. Tokens are sent with each request, so they do not matter here.
pub(super) struct Requirements {
    pub(super) tls: Tls,
    /// The start of the poll. An older connection may have outdated certificates, or may have died unnoticed.
    pub(super) opened_since: Instant,
}

struct PooledConnection<C> {
    client: C,
    tls: Tls,
    opened_at: Instant,
}

impl ConnectionBudget {
    /// Returns the budget for an address. Its connections close when the last poll or watch drops it.
    pub(super) fn for_address(address: &str) -> Arc<Self> {
        let url = parse_address(address).ok().filter(|_| unix_socket_path(address).is_none());
        let server = url.map_or_else(|| address.to_owned(), |url| url.origin().ascii_serialization());
        let mut budgets = BUDGETS.lock();
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let budget = budgets.get(&server).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Self::new()));
        budgets.insert(server, Arc::downgrade(&budget));
        budget
    }
}

impl<C: Clone> ConnectionBudget<C> {
    fn new() -> Self {
        Self {
            request_permits: Semaphore::new(CONNECTIONS_MAX),
            blocking_permits: Arc::new(Semaphore::new(BLOCKING_MAX)),
            idle: Mutex::default(),
            node_locks: Mutex::default(),
        }
    }

    /// Runs a request once a connection is free, in order of arrival. Awaits `open` only if no idle connection fits.
    pub(super) async fn request<T, R: Future<Output = Result<T, Failure>>>(
        &self,
        requirements: &Requirements,
        open: impl Future<Output = Result<C, Failure>>,
        request: impl FnOnce(C) -> R,
    ) -> Result<T, Failure> {
        let _permit = self.request_permits.acquire().await.map_err(Failure::new)?;
        let connection = match self.reuse_or_evict(requirements) {
            Some(connection) => connection,
            None => PooledConnection { opened_at: Instant::now(), tls: requirements.tls.clone(), client: open.await? },
        };
        let result = request(connection.client.clone()).await;
        self.idle.lock().push(connection);
        result
    }

    fn reuse_or_evict(&self, requirements: &Requirements) -> Option<PooledConnection<C>> {
        let mut idle = self.idle.lock();
        if let Some(index) =
            idle.iter().rposition(|it| it.opened_at >= requirements.opened_since && it.tls == requirements.tls)
        {
            return Some(idle.remove(index));
        }
        let outdated_index = idle.iter().position(|it| it.tls == requirements.tls);
        if let Some(evicted_index) =
            outdated_index.or((idle.len() > self.request_permits.available_permits()).then_some(0))
        {
            idle.remove(evicted_index);
        }
        None
    }

    /// Reserves a connection for a blocking query, if one is free.
    pub(super) fn reserve_blocking(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.blocking_permits).try_acquire_owned().ok()
    }

    /// Serializes queries to a Nomad client, so that an unresponsive one gets one request, not one per inventory.
    pub(super) async fn lock_node(&self, node: &str) -> OwnedMutexGuard<BackoffUntil> {
        let node_lock = {
            let mut nodes = self.node_locks.lock();
            let now = Instant::now();
            nodes.retain(|_, it| Arc::strong_count(it) > 1 || it.try_lock().is_ok_and(|until| *until > Some(now)));
            Arc::clone(nodes.entry(node.to_owned()).or_default())
        };
        node_lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use futures_util::future::try_join_all;

    use super::*;

    #[test]
    fn spellings_of_one_address_share_a_budget() {
        let budget = ConnectionBudget::for_address("https://nomad.test");
        assert!(Arc::ptr_eq(&budget, &ConnectionBudget::for_address("https://me:secret@NOMAD.test:443/")));
        assert!(!Arc::ptr_eq(&budget, &ConnectionBudget::for_address("https://nomad.test:4646")));
        assert!(!Arc::ptr_eq(&ConnectionBudget::for_address("unix:///a"), &ConnectionBudget::for_address("unix:///b")));
    }

    #[tokio::test]
    async fn idle_connections_count_and_are_reused_only_with_the_same_certificates() {
        const REQUESTS: usize = 100;
        for (certificates, expected) in [(1, CONNECTIONS_MAX), (REQUESTS, REQUESTS)] {
            let (budget, connections, opened) = (&ConnectionBudget::new(), &Arc::new(()), &Cell::new(0));
            let watches: Vec<_> = std::iter::from_fn(|| budget.reserve_blocking()).collect();
            assert_eq!(watches.len(), BLOCKING_MAX);
            let request = async |number: usize, opened_since| {
                let tls = Tls { cert: Some((number % certificates).to_string().into()), ..Tls::default() };
                let open = async {
                    opened.set(opened.get() + 1);
                    Ok(Arc::new(Arc::clone(connections)))
                };
                let send = |_| async {
                    assert!(Arc::strong_count(connections) - 1 <= CONNECTIONS_MAX);
                    tokio::task::yield_now().await;
                    Ok(())
                };
                budget.request(&Requirements { tls, opened_since }, open, send).await
            };
            let start = Instant::now();
            try_join_all((0..REQUESTS).map(|number| request(number, start))).await.unwrap();
            assert_eq!(opened.get(), expected);
            request(0, start + Duration::from_hours(1)).await.unwrap();
            assert_eq!(opened.get(), expected + 1, "a later poll opens a new connection");
        }
    }

    #[tokio::test]
    async fn inventories_serialize_requests_per_nomad_client_and_share_its_backoff() {
        let budget = ConnectionBudget::<()>::new();
        let mut turn = budget.lock_node("a").await;
        assert!(budget.lock_node("a").now_or_never().is_none());
        *turn = Some(Instant::now() + Duration::from_hours(1));
        drop(turn);
        assert!(budget.lock_node("b").await.is_none());
        assert!(budget.lock_node("a").await.is_some());
    }
}
