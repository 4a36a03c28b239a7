//! Runs a failed task again by itself, so that a device that was away does not stay out of date.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::spec::{Condition, TaskSpec};

/// When a task runs again after a run has failed with all its attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryLater {
    /// `None`: only a module that watches data does.
    pub enabled: Option<bool>,
    /// The first wait. It doubles with each further failed run.
    pub base: Duration,
    /// The longest wait.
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

    /// Whether it applies to a task with this condition. A repeat of a command may do harm, and a schedule has its next
    /// time.
    pub fn applies(&self, condition: &Condition, is_module: bool) -> bool {
        self.enabled.unwrap_or(is_module && !matches!(condition, Condition::Schedule { .. } | Condition::None))
    }
}

/// The wait after so many failed runs in a row. `None`: the task waits for its next trigger.
pub(crate) fn wait(spec: &TaskSpec, failures: u32) -> Option<Duration> {
    let policy = spec.run.retry_later;
    let doublings = failures.checked_sub(1)?.min(31);
    let applies = policy.applies(&spec.condition, spec.module().is_some());
    applies.then(|| policy.base.saturating_mul(1 << doublings).min(policy.cap))
}
