//! The stored settings for rerunning a failed task. [`RetryPolicy`](crate::task::RetryPolicy) interprets them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The backoff for rerunning a task after all attempts of a run failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryLater {
    /// Whether to rerun the task. If `None`, [`RetryPolicy`](crate::task::RetryPolicy) decides. That decision is never stored.
    pub enabled: Option<bool>,
    /// The initial delay, which doubles with each consecutive failed run.
    pub base: Duration,
    /// The maximum delay.
    pub cap: Duration,
}

impl Default for RetryLater {
    fn default() -> Self {
        Self { enabled: None, base: Duration::from_mins(1), cap: Duration::from_hours(1) }
    }
}

impl RetryLater {
    /// Whether nothing is configured.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
