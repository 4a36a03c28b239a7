//! Liveness check for the event loop and the gossip thread. The watchdog terminates the process if either hangs.

use std::time::Duration;

use quorate_peer::replica::Replica;
use tokio::sync::mpsc;

use super::request::{self, Message};

/// Maximum response time of a healthy agent. A busy machine can be slow, and the watchdog has its own timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// No register has this prefix, so the response is empty.
const UNUSED_PREFIX: &str = "pulse/";

/// Checks that the event loop and the gossip thread are responsive.
#[derive(Debug, Clone)]
pub struct Watchdog {
    pub(super) replica: Replica,
    pub(super) requests: mpsc::Sender<Message>,
}

impl Watchdog {
    /// Whether both the event loop and the gossip thread respond in time.
    pub async fn is_alive(&self) -> bool {
        let both_respond = async {
            request::send(&self.requests, Message::Ping).await.is_ok()
                && self.replica.is_responsive(UNUSED_PREFIX).await
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, both_respond).await.unwrap_or(false)
    }
}
