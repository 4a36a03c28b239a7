//! Detects a *stalled* run: one whose attempt takes far longer than the task's successful runs did.

use std::time::Duration;

use super::{Moment, RunPhase, TaskState};
use crate::task::Trigger;
use crate::task::report::RunResult;
use crate::task::sync::DEFAULT_WARN_BEHIND;

/// An attempt is stalled after this multiple of the longest successful run, but not before [`STALL_MIN`].
const STALL_FACTOR: u32 = 10;
const STALL_MIN: Duration = Duration::from_secs(30);

impl TaskState {
    /// Sets the timer of a regular run's attempt, which started `elapsed` ago.
    pub(in crate::task) fn set_stall_timer(&mut self, elapsed: Duration, at: Moment) {
        let limit = self.stall_limit();
        if let Some(run) = self.run.as_mut().filter(|run| !run.kind.is_one_off()) {
            run.attempt.stall_check_at = Some(at.mono.saturating_add(limit.saturating_sub(elapsed)));
        }
    }

    /// Returns how long an attempt may take before it is stalled, in whole seconds.
    pub(in crate::task) fn stall_limit(&self) -> Duration {
        let successes =
            self.history.saved().events.iter().filter(|it| it.result == RunResult::Success && !it.is_skipped);
        match successes.map(|event| event.end_time - event.start_time).max() {
            Some(longest) => {
                let limit = longest.to_std().unwrap_or_default().saturating_mul(STALL_FACTOR);
                Duration::from_secs(limit.as_secs()).max(STALL_MIN)
            }
            None => self.definition.spec.run.warn_behind.unwrap_or(DEFAULT_WARN_BEHIND),
        }
    }

    /// Marks the current attempt as stalled if its timer has expired. Returns whether that is new.
    pub(in crate::task) fn expire_stall_timer(&mut self, now: Moment) -> bool {
        let Some(run) = self.run.as_mut().filter(|run| matches!(run.phase, RunPhase::Started)) else { return false };
        run.attempt.stall_check_at.take_if(|at| *at <= now.mono).is_some()
            && !std::mem::replace(&mut run.attempt.is_stalled, true)
    }

    /// Whether the current attempt is stalled.
    pub(in crate::task) fn is_stalled(&self) -> bool {
        self.is_started() && self.run.as_ref().is_some_and(|run| run.attempt.is_stalled)
    }

    /// Whether the current run is stalled, and only repeats the command after a success. The run that follows an
    /// interrupted repeat is therefore an ordinary one.
    pub(in crate::task) fn has_stalled_repeat(&self) -> bool {
        self.is_stalled()
            && self.definition.spec.repeats()
            && self.history.saved().latest_run_applied()
            && self.run.as_ref().is_some_and(|run| run.trigger == Trigger::Drift && run.request.tickets.is_empty())
    }
}
