//! Decides whether a request that found no leader is sent again.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_base::clock;
use quorate_core::definition::duration;

use super::output::print_stderr;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// One wait for all requests of a command, so that a command with 200 requests does not wait 200 times.
#[derive(Debug)]
pub(super) struct LeaderWait {
    limit: Duration,
    /// When the present wait began.
    since: Mutex<Option<Duration>>,
}

impl LeaderWait {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, since: Mutex::new(None) }
    }

    /// Whether to repeat a request that found no leader, for the reason in `message`. If so, this returns after a pause.
    pub(super) fn retries(&self, message: &str) -> bool {
        if self.limit.is_zero() {
            return false;
        }
        let now = clock::now().mono;
        let since = *self.since.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
            print_stderr(&format!("==> Waiting up to {} for a leader: {message}", duration::show(self.limit)));
            now
        });
        let left = self.limit.saturating_sub(now.saturating_sub(since));
        std::thread::sleep(left.min(RETRY_PAUSE));
        !left.is_zero()
    }

    /// A leader has answered, so the next loss of it gets the whole wait again.
    pub(super) fn end(&self) {
        *self.since.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
