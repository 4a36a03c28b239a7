//! Automatically reruns a failed task, so that a temporarily unreachable device does not stay out of date.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::TaskSpec;

/// The first and the longest delay of a task that [retries quickly](TaskSpec::retries_quickly). With one attempt each,
/// a device sees as many logins in the first hour as with three attempts and the stored defaults.
pub(crate) const QUICK_BASE: Duration = Duration::from_secs(10);
const QUICK_CAP: Duration = Duration::from_mins(5);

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

    /// Whether the task is retried by default and is never parked. Its retries then come sooner than the stored backoff
    /// says, make one attempt each, and send no notification.
    pub fn retries_quickly(&self) -> bool {
        self.run.retry_later.is_default() && self.park.is_none() && self.retries_later()
    }

    /// Whether the task is a command that runs again after a failure although no operator asked for that. Its failure
    /// still needs attention at once, and its retries are not reported.
    pub fn retries_quietly(&self) -> bool {
        self.has_unrequested_retries() && (self.retries_later() || self.repeats())
    }

    /// Whether the task is a command without `retry_later = true`.
    pub(crate) fn has_unrequested_retries(&self) -> bool {
        self.module().is_none() && self.run.retry_later.enabled != Some(true)
    }
}

/// The failed runs that determine a task's backoff.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FailureStreak {
    /// The number of consecutive failed runs.
    pub(crate) runs: u32,
    /// How many of them were retries of an earlier one.
    pub(crate) retries: u32,
    /// Whether the latest one lost an apply, so that each further run may duplicate resources.
    pub(crate) has_lost_apply: bool,
}

/// Returns the delay after these failures, or `None` if the task waits for its next trigger. Only retries double a quick
/// backoff, so that it stays below the length of the outage however many changes arrive.
pub(crate) fn retry_delay(spec: &TaskSpec, failures: FailureStreak) -> Option<Duration> {
    let (base, cap, doublings) = if spec.retries_quickly() && !failures.has_lost_apply {
        (QUICK_BASE, QUICK_CAP, failures.retries)
    } else {
        (spec.run.retry_later.base, spec.run.retry_later.cap, failures.runs.saturating_sub(1))
    };
    let backoff = spec.retries_later().then(|| base.saturating_mul(1 << doublings.min(31)).min(cap));
    let repeat = spec.run.drift.filter(|_| spec.repeats()).map(|drift| drift.every);
    backoff.into_iter().chain(repeat).min()
}
