//! Remembers which servers accept a direct connection, so that `ALL_PROXY` is used only for the others.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Url;

/// Kept short to leave time for the proxy when a firewall drops direct connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a direct connection works, by host and port.
#[derive(Debug)]
pub(super) struct Reachability(Mutex<BTreeMap<String, bool>>);

impl Reachability {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Whether the server is directly reachable, or `None` if it has not been probed.
    pub(super) fn is_direct(&self, url: &Url) -> Option<bool> {
        self.cache().get(&host_and_port(url)).copied()
    }

    /// Tries a direct connection, and returns whether it works.
    pub(super) async fn probe(&self, url: &Url) -> bool {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(host_and_port(url))).await;
        let is_direct = matches!(connected, Ok(Ok(_)));
        self.cache().insert(host_and_port(url), is_direct);
        is_direct
    }

    /// Assumes that a redirect target is reached the same way as the redirecting server.
    pub(super) fn record_redirect(&self, from: &Url, to: &Url) {
        if let Some(is_direct) = self.is_direct(from) {
            self.cache().insert(host_and_port(to), is_direct);
        }
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<String, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn host_and_port(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}
