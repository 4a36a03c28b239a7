//! Detects a *stalled* run: one whose attempt takes far longer than the task's successful runs did.

use std::time::Duration;

use super::{Moment, Run, RunPhase, TaskState};
use crate::task::report::RunResult;
use crate::task::sync::DEFAULT_WARN_BEHIND;
use crate::task::{RunKind, Trigger, incremental};
use crate::time;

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
        let recorded = successes.map(|event| time::elapsed(event.start_time, event.end_time));
        match recorded.chain(self.last_run.full_run_time).max() {
            Some(longest) => Duration::from_secs(longest.saturating_mul(STALL_FACTOR).as_secs()).max(STALL_MIN),
            None => self.definition.spec.run.warn_behind.unwrap_or(DEFAULT_WARN_BEHIND),
        }
    }

    /// Returns when an attempt's executor treats it as stalled. That comes first, because the leader interrupts a stalled
    /// repeat or drift check, and an interruption says nothing about the device.
    pub(in crate::task) fn stall_limit_for_executor(&self) -> Duration {
        self.stall_limit().saturating_sub(Duration::from_secs(1))
    }

    /// Records how long the current attempt took to succeed, if it applied all instances.
    pub(in crate::task) fn record_run_time(&mut self, at: Moment) {
        let run = self.run.as_ref().filter(|run| run.kind == RunKind::Apply && incremental::adds_all(self));
        if let Some(started_at) = run.and_then(|run| run.attempt.basis.inputs_taken_at) {
            self.last_run.full_run_time = Some(at.mono.saturating_sub(started_at));
        }
    }

    /// Marks the current attempt as stalled if its timer has expired. Returns whether that is new.
    pub(in crate::task) fn expire_stall_timer(&mut self, now: Moment) -> bool {
        let Some(run) = self.run.as_mut().filter(|run| matches!(run.phase, RunPhase::Started)) else { return false };
        let is_new = run.attempt.stall_check_at.take_if(|at| *at <= now.mono).is_some()
            && !std::mem::replace(&mut run.attempt.is_stalled, true);
        if is_new && run.kind == RunKind::DriftCheck && self.last_run.stalled_checks > 0 {
            // The checks of some devices are always slow, so each interruption doubles the time that the next one gets.
            let factor = 2_u32.saturating_pow(self.last_run.stalled_checks) - 1;
            let until = now.mono.saturating_add(self.stall_limit().saturating_mul(factor));
            self.run.iter_mut().for_each(|run| run.attempt.stall_check_at = Some(until));
        }
        is_new
    }

    /// Whether the current run is a stalled drift check that has used up its time.
    pub(in crate::task) fn has_hung_check(&self) -> bool {
        let is_due = |run: &Run| run.kind == RunKind::DriftCheck && run.attempt.stall_check_at.is_none();
        self.is_stalled() && self.run.as_deref().is_some_and(is_due)
    }

    /// Updates the time for later drift checks as the current one ends.
    pub(in crate::task) fn count_stalled_check(&mut self, is_interrupted: bool) {
        if is_interrupted && self.has_hung_check() {
            self.last_run.stalled_checks += 1;
        } else if !is_interrupted && !self.is_stalled() {
            self.last_run.stalled_checks = 0;
        }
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
