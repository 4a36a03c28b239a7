//! When a task checks for drift, repeats its command, or corrects drift in a run that it makes anyway.
//!
//! A check or repeat needs an idle task, and a busy task is never idle. With `action = "correct"`, its next run takes
//! their place once the interval has passed.

use std::time::Duration;

use super::{Moment, PendingTrigger, TaskState};
use crate::task::incremental::restarts_drift_interval;
use crate::task::report::RunResult;
use crate::task::retry_policy::DEFAULT_BASE;
use crate::task::{Trigger, shared_address};
use crate::time;

/// A drift check or repeat that is due early, because a device that was unreachable may have lost its configuration.
#[derive(Debug, Clone, Copy)]
pub(in crate::task) struct DriftAfterOutage {
    outage_ended_at: Duration,
    due_at: Duration,
}

impl TaskState {
    /// Returns the trigger that fires when the task has been idle for the interval in its `drift` block.
    pub(super) fn drift_trigger(&self) -> Trigger {
        if self.definition.spec.repeats() { Trigger::Drift } else { Trigger::DriftCheck }
    }

    pub(super) fn set_drift_timer(&mut self, at: Moment) {
        if self.is_idle_apart_from_noise() {
            let due = || self.drift_due(at).into_iter().chain(shared_address::check_due(self, at)).min();
            self.schedule.next_drift_check = self.schedule.next_drift_check.or_else(due);
        }
    }

    /// Triggers the check or repeat if it is due. Returns whether it was.
    pub(super) fn expire_drift_timer(&mut self, now: Moment) -> bool {
        if self.has_only_noise() {
            // Without a buffer period, the next run would start before the timer is set.
            self.set_drift_timer(now);
        }
        let is_due = self.schedule.next_drift_check.take_if(|next| *next <= now.mono).is_some()
            && self.is_idle_apart_from_noise();
        if is_due {
            let deferred_noise = self.pending_trigger();
            self.pending =
                Some(PendingTrigger { deferred_noise, ..PendingTrigger::due(self.drift_trigger(), now.mono) });
        }
        is_due
    }

    /// Whether a run that starts now must correct drift: it is not skipped, and trusts no record of the device.
    pub(super) fn is_correction_due(&self, at: Moment) -> bool {
        self.definition.spec.run.drift.is_some_and(|drift| drift.corrects)
            && self.drift_due(at).is_some_and(|due| due <= at.mono)
    }

    /// Makes the task's drift check or repeat due, if it has one.
    pub(in crate::task) fn check_drift_after_outage(&mut self, at: Moment) {
        let early = DriftAfterOutage { outage_ended_at: at.mono, due_at: at.mono };
        self.schedule.drift_after_outage = self.definition.spec.run.drift.map(|_| early);
        self.schedule.next_drift_check = None;
    }

    /// Makes a command's repeat due if it has not succeeded under this leader. Call it for a run that does not apply all
    /// instances: the device may have lost them while no agent led, or the previous leader may have had a repeat queued.
    pub(in crate::task) fn repeat_after_failover(&mut self, at: Moment) {
        if self.definition.spec.repeats() && self.applied().inputs_taken_at().is_none() {
            self.check_drift_after_outage(at);
        }
    }

    /// Records the result of a check that started at this time. After an outage, a failed one is repeated with a
    /// backoff, because a port opens before the API behind it works.
    pub(in crate::task) fn record_drift_check(&mut self, started_at: Option<Duration>, has_failed: bool, at: Moment) {
        let after_outage = &mut self.schedule.drift_after_outage;
        if let Some(early) = after_outage.take_if(|early| Some(early.outage_ended_at) <= started_at)
            && has_failed
        {
            let due_at = at.mono + at.mono.saturating_sub(early.outage_ended_at) + DEFAULT_BASE;
            *after_outage = Some(DriftAfterOutage { due_at, ..early });
        }
    }

    /// When the next drift check or repeat is due. If the clock was set back, this is at most one interval from now.
    /// A check needs a successful apply to compare with. A repeat only must not undo a cancellation.
    fn drift_due(&self, at: Moment) -> Option<Duration> {
        let interval = self.definition.spec.run.drift?.every;
        let is_active = match self.history.latest()?.result {
            RunResult::Success => true,
            RunResult::Cancelled => false,
            _ => self.definition.spec.repeats(),
        };
        let idle_since = self.history.idle_since(|event| restarts_drift_interval(&self.definition.spec, event));
        let elapsed = time::elapsed(idle_since, at.wall);
        let due = at.mono.saturating_add(interval.saturating_sub(elapsed));
        is_active.then(|| self.schedule.drift_after_outage.map_or(due, |early| due.min(early.due_at.max(at.mono))))
    }
}
