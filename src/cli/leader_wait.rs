//! Retries requests while the cluster has no leader.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_core::definition::duration;

use super::output::print_stderr;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A leader timeout shared by all of a command's requests, so that 200 requests do not wait 200 times.
#[derive(Debug)]
pub(super) struct LeaderWait {
    limit: Duration,
    /// When the current wait started.
    started_at: Mutex<Option<Duration>>,
}

impl LeaderWait {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, started_at: Mutex::new(None) }
    }

    /// Sleeps briefly and returns whether to retry a request. `message` explains why there is no leader.
    pub(super) fn wait_for_retry(&self, message: &str) -> bool {
        if self.limit.is_zero() {
            return false;
        }
        let now = clock::now().mono;
        let started_at = *self.started_at.lock().get_or_insert_with(|| {
            print_stderr(&format!("==> Waiting up to {} for a leader: {message}", duration::show(self.limit)));
            now
        });
        let remaining = self.limit.saturating_sub(now.saturating_sub(started_at));
        std::thread::sleep(remaining.min(RETRY_PAUSE));
        !remaining.is_zero()
    }

    /// Resets the timeout after a leader responds.
    pub(super) fn reset(&self) {
        *self.started_at.lock() = None;
    }
}
