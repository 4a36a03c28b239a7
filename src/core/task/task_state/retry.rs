//! When a task whose latest run failed runs again, and when it is parked instead.
//!
//! The backoff is derived from the events, so every leader gets the same result. The end of an
//! [outage](crate::task::outages) restarts it: the failures up to that moment no longer count.

use std::time::Duration;

use quorate_proto::MemberId;

use super::{Moment, TaskState};
use crate::hold::{Hold, Reason};
use crate::task::report::RunEvent;
use crate::task::retry_policy::FailureStreak;
use crate::task::{Obstacle, RetryPolicy, RunId, RunKind, Trigger};
use crate::time;

impl TaskState {
    /// Computes when a failed task is retried. Returns whether the time changed.
    pub(in crate::task) fn update_retry(&mut self, holds: &[Hold], at: Moment) -> bool {
        let previous = self.schedule.next_retry.take();
        if self.may_retry() {
            self.schedule.next_retry = previous.or_else(|| self.retry_due(holds, at));
        }
        self.schedule.next_retry != previous
    }

    /// Whether the latest run failed on this member, and could be repeated now. A scheduled command waits for its next
    /// scheduled time.
    pub(in crate::task) fn has_failed_on(&self, member: &MemberId) -> bool {
        self.last_run.executor.as_ref() == Some(member)
            && self.history.latest().is_some_and(RunEvent::is_failure)
            && self.may_retry()
            && !self.definition.spec.runs_only_on_schedule()
    }

    /// Whether a failed task can be retried: it is idle and has no long-lived obstacle.
    pub(super) fn may_retry(&self) -> bool {
        self.is_idle_apart_from_noise() && self.retry_blocker().is_none()
    }

    /// Whether nothing but its backoff keeps a failed task from running.
    pub(in crate::task) fn waits_for_retry(&self) -> bool {
        self.schedule.next_retry.is_some() && self.may_retry()
    }

    /// Returns the long-lived obstacle that keeps a failed task from being retried.
    pub(super) fn retry_blocker(&self) -> Option<&Obstacle> {
        self.blocking_obstacles(RunKind::Apply).find(|obstacle| obstacle.is_long_lived())
    }

    /// Whether a failed task's next run is in progress, is due, or has a timer other than its schedule.
    pub(in crate::task) fn has_retry(&self) -> bool {
        let has_repeat = self.definition.spec.repeats() && self.schedule.next_drift_check.is_some();
        self.regular_run().is_some() || self.pending.is_some() || self.schedule.next_retry.is_some() || has_repeat
    }

    /// Returns how many further attempts the current run may make after its first one.
    pub(in crate::task) fn retries_per_run(&self) -> u32 {
        let spec = &self.definition.spec;
        match self.run.as_ref().filter(|_| !self.is_requested()) {
            Some(run) => RetryPolicy::of(spec).retries_in_run(run.trigger, self.failures_since_outage()),
            None => spec.retry.retries,
        }
    }

    /// Ends the backoff, because one of the task's devices is reachable again.
    pub(in crate::task) fn retry_after_device_outage(&mut self, at: Moment) {
        self.schedule.last_run_in_device_outage = self.newest_run().map(|(run, _)| run);
        self.schedule.next_retry = None;
        self.skip_backoff(at);
    }

    /// Runs the task again if it failed before it started a process, because its secrets can be read again.
    pub(in crate::task) fn retry_after_vault_outage(&mut self, at: Moment) {
        let Some((run, trigger)) = self.newest_run() else { return };
        if !RetryPolicy::of(&self.definition.spec).follows_vault(trigger) {
            return;
        }
        self.schedule.last_run_in_vault_outage = Some(run);
        self.schedule.next_retry = None;
        if self.run.as_ref().is_some_and(|run| run.attempt.exited_at.is_none()) {
            self.skip_backoff(at);
        }
    }

    /// Whether the latest run failed during a Vault outage that has ended, before it started a process.
    pub(in crate::task) fn has_failed_in_vault_outage(&self) -> bool {
        self.history.latest().is_some_and(|event| event.is_failure() && self.is_last_of_vault_outage(event))
    }

    fn newest_run(&self) -> Option<(RunId, Option<Trigger>)> {
        let current = self.run.as_ref().filter(|run| run.kind == RunKind::Apply);
        let latest = self.history.runs().next().map(|event| (event.id, Trigger::parse(&event.trigger)));
        current.map(|run| (run.id, Some(run.trigger))).or(latest)
    }

    /// Returns when to retry a task whose latest run failed. If the clock was set back, this is at most one retry delay
    /// from now.
    fn retry_due(&self, holds: &[Hold], at: Moment) -> Option<Moment> {
        let failed_event = self.history.run_to_retry()?;
        let has_lost_apply = holds.iter().any(|it| it.reason == Reason::LostApply && it.run == Some(failed_event.id));
        let failures = FailureStreak { has_lost_apply, ..self.failures_since_outage() };
        let wait = if self.has_failed_in_vault_outage() {
            Duration::ZERO
        } else {
            let backoff = RetryPolicy::of(&self.definition.spec).delay(failures)?;
            if failures.runs == 0 { Duration::ZERO } else { backoff }
        };
        let due = at.plus(wait.saturating_sub(time::elapsed(failed_event.end_time, at.wall)));
        Some(self.parked_until.filter(|until| until.mono > due.mono).unwrap_or(due))
    }

    fn failures_since_outage(&self) -> FailureStreak {
        let is_before_end = |event: &RunEvent| {
            Some(event.id) == self.schedule.last_run_in_device_outage || self.is_last_of_vault_outage(event)
        };
        let events = self.history.since_full_success().take_while(|event| !is_before_end(event));
        let (mut streak, mut is_later_retry) = (FailureStreak::default(), false);
        for event in events.filter(|event| event.needs_retry()) {
            streak.runs += 1;
            streak.retries += u32::from(is_later_retry);
            is_later_retry = event.has_trigger(Trigger::Retry);
        }
        streak
    }

    /// Whether this run was the newest when a Vault outage ended, and started no process. It then has no agent.
    fn is_last_of_vault_outage(&self, event: &RunEvent) -> bool {
        Some(event.id) == self.schedule.last_run_in_vault_outage && event.agent.is_none()
    }

    /// Counts the failed runs in a row that count toward `park_after`.
    pub(in crate::task) fn failures_toward_parking(&self) -> u32 {
        let failures = self.history.since_success().filter(|it| it.is_failure() && !self.is_unrequested_retry(it));
        u32::try_from(failures.count()).unwrap_or(u32::MAX)
    }

    fn is_unrequested_retry(&self, event: &RunEvent) -> bool {
        !RetryPolicy::of(&self.definition.spec).counts_toward_parking(Trigger::parse(&event.trigger))
    }

    /// Parks the task after too many failed runs in a row, for twice as long each time.
    pub(super) fn park(&mut self, at: Moment) {
        let failures = self.failures_toward_parking();
        let counts = !self.history.latest().is_some_and(|event| self.is_unrequested_retry(event));
        let park = self.definition.spec.park.filter(|park| counts && failures >= park.after.max(1));
        self.parked_until = park.map(|park| {
            let doublings = (failures - park.after.max(1)).min(16);
            at.plus(park.base.saturating_mul(1 << doublings).min(park.cap))
        });
    }
}
