//! Automatically reruns a failed task, so that a temporarily unreachable device does not stay out of date.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::{Condition, TaskSpec};

/// The backoff for rerunning a task after all attempts of a run failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryLater {
    /// Whether to rerun the task. If `None`, only module tasks that watch data are rerun.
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

    /// Whether reruns are enabled for a task with this condition. They are off by default for commands, which may not
    /// be idempotent, and for scheduled tasks, which run again anyway.
    pub fn is_enabled_for(&self, condition: &Condition, is_module: bool) -> bool {
        self.enabled.unwrap_or(is_module && !matches!(condition, Condition::Schedule { .. } | Condition::None))
    }
}

/// Returns the delay after `failures` consecutive failed runs, or `None` if the task waits for its next trigger.
pub(crate) fn retry_delay(spec: &TaskSpec, failures: u32) -> Option<Duration> {
    let policy = spec.run.retry_later;
    let doublings = failures.checked_sub(1)?.min(31);
    let is_enabled = policy.is_enabled_for(&spec.condition, spec.module().is_some());
    is_enabled.then(|| policy.base.saturating_mul(1 << doublings).min(policy.cap))
}
