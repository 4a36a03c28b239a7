//! Resolves a server's name for each new connection, so that one silent name server or address is no outage.
//!
//! The C library waits five seconds for a silent name server, and the HTTP client waits even longer for a silent address.
//! A request survives both, but a check with a short timeout would not. So [`timeout_after_lookup`] does not count the
//! lookup, unless the previous one failed, and silent addresses are tried last.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_cluster::collections::Sort as _;
use reqwest::Url;
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::runtime;

/// How long the test of a server's addresses waits for the first connection.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);
/// An address is silent if it takes this much longer than the fastest one.
const TEST_GRACE: Duration = Duration::from_millis(250);

/// What is known about the addresses of one server.
#[derive(Default)]
struct Addresses {
    /// The current test. Concurrent connections share it.
    test: Arc<OnceCell<()>>,
    /// The silent addresses as of the last test in which another address responded.
    silent: watch::Sender<Vec<IpAddr>>,
}

/// The servers, by host and port.
static SERVERS: Mutex<BTreeMap<String, Addresses>> = Mutex::new(BTreeMap::new());
/// The hosts whose last lookup failed.
static UNRESOLVED_HOSTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

tokio::task_local! {
    /// The number of lookups that the work in [`timeout_after_lookup`] is waiting for.
    static PENDING_LOOKUPS: watch::Sender<usize>;
}

/// Awaits requests for at most `limit`, which starts again after each name lookup. The requests' own timeouts bound the
/// lookups. Returns `None` if the limit expires.
pub async fn timeout_after_lookup<T>(limit: Duration, requests: impl Future<Output = T>) -> Option<T> {
    let (sender, mut pending) = watch::channel(0);
    let expiry = async {
        while pending.wait_for(|count| *count == 0).await.is_ok() && timeout(limit, pending.changed()).await.is_ok() {}
    };
    tokio::select! {
        biased;
        output = PENDING_LOOKUPS.scope(sender, requests) => Some(output),
        () = expiry => None,
    }
}

/// Stops the clock of [`timeout_after_lookup`] until it is dropped.
struct PendingLookup(watch::Sender<usize>);

impl PendingLookup {
    fn start() -> Option<Self> {
        let pending = PENDING_LOOKUPS.try_with(watch::Sender::clone).ok()?;
        pending.send_modify(|count| *count += 1);
        Some(Self(pending))
    }
}

impl Drop for PendingLookup {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Returns a host's addresses, without a port.
pub(super) async fn lookup(host: String) -> io::Result<Vec<SocketAddr>> {
    // If no name server responds, a check that waited for each lookup would mostly pass on another request's connection.
    let is_unresolved = UNRESOLVED_HOSTS.lock().contains(&host);
    let _pending = if is_unresolved { None } else { PendingLookup::start() };
    // The result is recorded even if the request gives up.
    let lookup = runtime::spawn_blocking(move || {
        let result = (host.as_str(), 0).to_socket_addrs();
        if result.is_ok() {
            UNRESOLVED_HOSTS.lock().remove(&host);
        } else {
            UNRESOLVED_HOSTS.lock().insert(host);
        }
        result
    });
    Ok(lookup.await?.collect())
}

/// Moves a server's silent addresses to the end. They are tested once, and again after a [`PendingRequest`] was lost.
pub(super) async fn put_silent_last(addresses: &mut [SocketAddr], server: &Url) {
    // The HTTP client already tries IPv4 and IPv6 side by side.
    let has_alternative = |a: &SocketAddr| addresses.iter().any(|b| a != b && a.is_ipv4() == b.is_ipv4());
    let Some(port) = server.port_or_known_default().filter(|_| addresses.iter().any(has_alternative)) else { return };
    let (test, silent) = with_addresses(server, |known| (known.test.clone(), known.silent.clone()));
    let run_test = async || {
        let found = find_silent(addresses.iter().map(SocketAddr::ip).collect(), port).await;
        if found.len() < addresses.len() {
            // Only an address that falls silent wakes `address_lost`.
            silent.send_if_modified(|silent| {
                let previous = std::mem::replace(silent, found);
                silent.iter().any(|ip| !previous.contains(ip))
            });
        }
    };
    test.get_or_init(run_test).await;
    addresses.stable_sort_by_key(|address| silent.borrow().contains(&address.ip()));
}

/// Completes when one of a server's addresses is found to have fallen silent, while another one responds.
pub(super) async fn address_lost(server: &Url) {
    let mut silent = with_addresses(server, |known| known.silent.subscribe());
    if silent.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn with_addresses<T>(server: &Url, access: impl FnOnce(&mut Addresses) -> T) -> T {
    let key =
        format!("{}:{}", server.host_str().unwrap_or_default(), server.port_or_known_default().unwrap_or_default());
    access(SERVERS.lock().entry(key).or_default())
}

/// Opens and closes one connection to each address. Returns those that neither accepted nor refused it in time.
async fn find_silent(mut addresses: Vec<IpAddr>, port: u16) -> Vec<IpAddr> {
    let connect = |ip| async move { (ip, TcpStream::connect((ip, port)).await.is_ok()) };
    let mut attempts: FuturesUnordered<_> = addresses.iter().copied().map(connect).collect();
    let mut deadline = Instant::now() + TEST_TIMEOUT;
    while let Ok(Some((ip, is_connected))) = timeout_at(deadline, attempts.next()).await {
        addresses.retain(|other| *other != ip);
        if is_connected {
            deadline = deadline.min(Instant::now() + TEST_GRACE);
        }
    }
    addresses
}

/// A request to a server. If it fails or is abandoned before its response, the server's addresses are tested again.
pub(super) struct PendingRequest<'a>(pub(super) Option<&'a Url>);

impl PendingRequest<'_> {
    pub(super) fn record_response(mut self) {
        self.0 = None;
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if let Some(server) = self.0 {
            with_addresses(server, |known| known.test = Arc::default());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn a_lookup_does_not_count_toward_the_limit_but_the_response_does() {
        let limit = Duration::from_millis(5);
        let slow_lookup = async || {
            let _pending = PendingLookup::start();
            sleep(limit * 10).await;
        };
        assert_eq!(timeout_after_lookup(limit, slow_lookup()).await, Some(()));
        let without_response = async {
            slow_lookup().await;
            std::future::pending::<()>().await;
        };
        assert_eq!(timeout_after_lookup(limit, without_response).await, None);
        assert_eq!(timeout_after_lookup(limit, std::future::pending::<()>()).await, None);
    }

    /// Returns a listener that drops connection attempts, with the connection that fills its queue.
    async fn silent_listener(address: SocketAddr) -> (TcpListener, TcpStream) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(address).unwrap();
        (socket.listen(0).unwrap(), TcpStream::connect(address).await.unwrap())
    }

    #[tokio::test]
    async fn a_silent_address_stays_last_until_a_request_is_lost() {
        let working = TcpListener::bind("127.0.0.3:0").await.unwrap();
        let port = working.local_addr().unwrap().port();
        let server = Url::parse(&format!("http://consul.invalid:{port}")).unwrap();
        let [silent, refusing, answering] = [2, 4, 3].map(|host| SocketAddr::from(([127, 0, 0, host], port)));
        let order = async || {
            let mut addresses = [silent, refusing, answering];
            put_silent_last(&mut addresses, &server).await;
            addresses
        };
        let fault = silent_listener(silent).await;
        let ((), first_order) = tokio::join!(biased; address_lost(&server), order());
        assert_eq!(first_order, [refusing, answering, silent]);
        drop(fault);
        PendingRequest(Some(&server)).record_response();
        assert_eq!(order().await, [refusing, answering, silent]);
        drop(PendingRequest(Some(&server)));
        assert_eq!(order().await, [silent, refusing, answering]);
    }

    #[tokio::test]
    async fn one_address_of_each_family_is_not_tested() {
        let server = Url::parse("http://localhost:1").unwrap();
        let mut addresses = ["[::1]:0", "127.0.0.1:0", "127.0.0.1:0"].map(|address| address.parse().unwrap());
        put_silent_last(&mut addresses, &server).await;
        assert!(!SERVERS.lock().contains_key("localhost:1"));
    }
}
