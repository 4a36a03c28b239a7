//! Time-based runs: schedules, drift checks, and retries after a failed run. A *tick* is one scheduled time.

use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::drift_timer::DriftAfterOutage;
use super::{Moment, Run};
use crate::definition::cron::Cron;
use crate::task::history::History;
use crate::task::{RunId, Trigger};

/// A backward wall-clock step larger than this is a correction, not a repeated hour (as in Vixie cron).
pub(in crate::task) const CLOCK_STEP_MAX: SignedDuration = SignedDuration::from_hours(3);

/// A task's upcoming time-based runs. They are computed only while the task is idle.
#[derive(Debug, Default)]
pub(in crate::task) struct Schedule {
    pub(super) cron: Option<Cron>,
    /// The next scheduled time.
    pub(in crate::task) next: Option<Timestamp>,
    /// The last scheduled time that fired. No scheduled time fires twice.
    pub(in crate::task) last_tick: Option<Timestamp>,
    /// When the next drift check or repeat is due.
    pub(in crate::task) next_drift_check: Option<Duration>,
    /// When the task runs again after a failed run.
    pub(in crate::task) next_retry: Option<Moment>,
    /// The newest run when one of the task's devices last became reachable again.
    pub(super) last_run_in_device_outage: Option<RunId>,
    /// The newest run when the task's secrets last became readable again.
    pub(super) last_run_in_vault_outage: Option<RunId>,
    pub(super) drift_after_outage: Option<DriftAfterOutage>,
}

impl Schedule {
    pub(super) fn new(cron: Option<Cron>) -> Self {
        Self { cron, ..Self::default() }
    }

    /// Sets the schedule.
    pub(in crate::task) fn set(&mut self, cron: Option<Cron>) {
        self.cron = cron;
        self.next = None;
    }

    /// Clears the last and next scheduled times after a wall-clock correction.
    pub(in crate::task) fn restart(&mut self) {
        self.next = None;
        self.last_tick = None;
    }

    /// Clears the upcoming times until they are recomputed.
    pub(in crate::task) fn clear(&mut self) {
        *self = Self { cron: self.cron.take(), last_tick: self.last_tick, ..Self::default() };
    }

    /// The last scheduled time at or before this time, within about eight years.
    fn last_tick_at_or_before(&self, time: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let cron = self.cron.as_ref()?;
        let next = |after: &Timestamp| cron.next_after(*after, zone).filter(|tick| *tick <= time);
        let first = (0..29).find_map(|doublings| next(&(time - SignedDuration::from_secs(1 << doublings))))?;
        std::iter::successors(Some(first), next).last()
    }

    /// Finds the next scheduled time.
    pub(super) fn find_next(&mut self, at: Moment) {
        let after = self.last_tick.map_or(at.wall, |tick| tick.max(at.wall));
        self.next = self.cron.as_ref().and_then(|cron| cron.next_after(after, at.zone));
    }

    /// Returns a scheduled time since the latest event that was missed because there was no leader. Times are ignored
    /// if the task was disabled or did not have this schedule yet.
    pub(in crate::task) fn missed_tick(&self, history: &History, at: Moment) -> Option<Timestamp> {
        let latest = history.latest().map(|event| event.end_time).max(latest_scheduled_start(history, at.wall));
        let since = latest.max(history.saved().due_since.and_then(|second| Timestamp::from_second(second).ok()))?;
        let tick = self.first_tick_since(since, at)?;
        if self.has_run_last_tick(history, at) { None } else { Some(tick) }
    }

    /// Whether the last scheduled time before `at` already had a run. That scheduled time can appear due if the clock
    /// was temporarily behind.
    pub(in crate::task) fn has_run_last_tick(&self, history: &History, at: Moment) -> bool {
        let Some(tick) = self.last_tick_at_or_before(at.wall, at.zone) else { return false };
        let mut scheduled_events = history.saved().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
        scheduled_events.any(|event| (tick..=at.wall).contains(&event.start_time) && !event.is_interrupted())
    }

    /// Returns the scheduled time that a run is for: its own, or that of the interrupted run that it repeats.
    pub(super) fn tick_for_run(&self, run: &Run, history: &History, zone: &TimeZone) -> Option<Timestamp> {
        let started_at = match run.trigger {
            Trigger::Schedule => run.started_at,
            Trigger::Failover | Trigger::Request => {
                let mut interrupted = history.saved().events.iter().take_while(|event| event.is_interrupted());
                let started_at = interrupted.find(|event| event.has_trigger(Trigger::Schedule))?.start_time;
                Some(started_at).filter(|started_at| Some(started_at.as_second()) > history.saved().due_since)?
            }
            _ => return None,
        };
        self.last_tick_at_or_before(started_at, zone)
    }

    /// Resumes after the latest scheduled run, so that no scheduled time fires twice even if that run's clock was
    /// ahead.
    pub(in crate::task) fn resume(&mut self, history: &History, now: Timestamp) {
        self.last_tick = self.last_tick.max(latest_scheduled_start(history, now).filter(|last| *last > now));
    }

    /// Returns the first scheduled time after `since`, if it is due by `at`.
    pub(in crate::task) fn first_tick_since(&self, since: Timestamp, at: Moment) -> Option<Timestamp> {
        self.cron.as_ref()?.next_after(since, at.zone).filter(|tick| *tick <= at.wall)
    }

    /// Returns the start time for a run with this trigger. It identifies the run's scheduled time even if the clock was
    /// set back since.
    pub(in crate::task) fn start_time(&self, trigger: Trigger, at: Moment) -> Timestamp {
        match self.last_tick {
            Some(tick) if trigger == Trigger::Schedule => tick.max(at.wall),
            _ => at.wall,
        }
    }
}

/// Returns when the last scheduled run started, by its leader's clock. Times that are hours in the future are
/// ignored as clock errors.
fn latest_scheduled_start(history: &History, now: Timestamp) -> Option<Timestamp> {
    let scheduled_events = history.saved().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
    scheduled_events.map(|event| event.start_time).filter(|start| *start - now <= CLOCK_STEP_MAX).max()
}
