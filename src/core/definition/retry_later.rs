//! Automatically reruns a failed task, so that a temporarily unreachable device does not stay out of date.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::TaskSpec;

/// The backoff for rerunning a task after all attempts of a run failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryLater {
    /// Whether to rerun the task. If `None`, [`TaskSpec::retries_later`] decides. That decision is never stored.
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

impl TaskSpec {
    /// Whether the task runs again after a failed run. By default, a task that watches data does, except for a command
    /// with `retries = 0`, which may not be safe to repeat. A scheduled task runs again anyway.
    pub fn retries_later(&self) -> bool {
        let may_repeat = self.module().is_some() || self.retry.retries > 0;
        self.run.retry_later.enabled.unwrap_or(may_repeat && self.condition.watches_data())
    }

    /// Whether the task is a command that runs again after a failure although no operator asked for that. Its failure
    /// still needs attention at once, and its retries are not reported.
    pub fn retries_quietly(&self) -> bool {
        let is_requested = self.run.retry_later.enabled == Some(true);
        self.module().is_none() && !is_requested && (self.retries_later() || self.repeats())
    }
}

/// Returns the delay after `failures` consecutive failed runs, or `None` if the task waits for its next trigger.
pub(crate) fn retry_delay(spec: &TaskSpec, failures: u32) -> Option<Duration> {
    let policy = spec.run.retry_later;
    let doublings = failures.checked_sub(1)?.min(31);
    let backoff = spec.retries_later().then(|| policy.base.saturating_mul(1 << doublings).min(policy.cap));
    let repeat = spec.run.drift.filter(|_| spec.repeats()).map(|drift| drift.every);
    backoff.into_iter().chain(repeat).min()
}
