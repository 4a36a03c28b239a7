//! Keeps watches from using up the file descriptors. An agent that cannot open a file in its data directory must exit, and
//! each later leader would do the same.

use std::sync::Arc;

use rustix::process::{Resource, getrlimit};

use super::error::ConsulError;

/// File descriptors reserved for the store, peers, runs and the API. Capped at three quarters of the limit.
const RESERVED_FDS: u64 = 128;

/// Counts the open requests of all watches.
#[derive(Debug, Default)]
pub(super) struct SocketBudget(Arc<()>);

impl SocketBudget {
    /// Returns a permit to hold during one request. The limit is read each time, because it can be raised at run time.
    pub(super) fn acquire(&self) -> Result<Arc<()>, ConsulError> {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        if Arc::strong_count(&self.0) as u64 > limit - RESERVED_FDS.min(limit / 4 * 3) {
            return Err(ConsulError::OpenFileLimit(limit));
        }
        Ok(Arc::clone(&self.0))
    }
}
