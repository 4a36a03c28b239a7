//! A due run's place in the queues for targets, slots and executors.
//!
//! Runs start in the order in which they became due, with two exceptions. The run of a task that is in sync probably
//! changes nothing, so it yields for a limited time. Drift checks and repeats go last.

use std::time::Duration;

use super::TaskState;
use crate::definition::spec::Condition;
use crate::task::{RunKind, Tag};

/// How much later the run of a task that is in sync is queued. This bounds its wait for a target that is always busy.
const IN_SYNC_DELAY: Duration = Duration::from_mins(5);

impl TaskState {
    /// Returns the time by which the queues order a run that became due at `due_at`.
    pub(in crate::task) fn queued_at(&self, due_at: Duration) -> Duration {
        // For a task without a condition, the failover is the change.
        let keeps_place = self.is_requested()
            || self.definition.spec.condition == Condition::None
            || self.goes_last()
            || self.checks_shared_address()
            || self.obstacles.iter().any(|obstacle| obstacle.kind.has(Tag::Reported));
        if self.has_applied_inputs() && !keeps_place { due_at + IN_SYNC_DELAY } else { due_at }
    }

    /// Whether the run that is due yields to all others, however long it has waited.
    pub(in crate::task) fn goes_last(&self) -> bool {
        self.is_check_or_repeat_due() && !self.checks_shared_address()
    }

    pub(in crate::task) fn is_check_or_repeat_due(&self) -> bool {
        matches!(self.due_run(), Some((RunKind::DriftCheck, _))) || self.is_repeat_due()
    }

    /// Whether the run that is due will be skipped, unless something changed that only its executor sees.
    pub(in crate::task) fn is_skip_due(&self) -> bool {
        self.has_only_noise()
            && self.one_off.is_none()
            && self.run.is_none()
            && !self.is_requested()
            && self.has_applied_inputs()
            && self.definition.spec.skips_unchanged()
    }

    /// Whether the task's drift check repairs a [shared address](crate::task::shared_address).
    pub(in crate::task) fn checks_shared_address(&self) -> bool {
        self.history.saved().sync.needs_address_check
    }
}
