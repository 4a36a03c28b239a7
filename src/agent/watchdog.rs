//! Checks for the watchdog that the agent's loop and the gossip thread answer. The watchdog ends a process in which one
//! of them hangs.

use std::time::Duration;

use quorate_peer::replica::Replica;
use tokio::sync::mpsc;

use super::request::{self, Message};

/// The longest time in which a healthy agent answers. A busy machine may need long, and the watchdog has its own
/// timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// No register has this prefix, so the answer is empty.
const NO_KEY: &str = "pulse/";

/// Asks the agent's loop and the gossip thread whether they still answer.
#[derive(Debug, Clone)]
pub struct Watchdog {
    pub(super) replica: Replica,
    pub(super) requests: mpsc::Sender<Message>,
}

impl Watchdog {
    /// Asks the loop and the gossip thread, and waits for their answers.
    pub async fn is_alive(&self) -> bool {
        let both =
            async { request::send(&self.requests, Message::Pulse).await.is_ok() && self.replica.answers(NO_KEY).await };
        tokio::time::timeout(RESPONSE_TIMEOUT, both).await.unwrap_or(false)
    }
}
