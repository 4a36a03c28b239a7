//! When a task runs by itself: at the times of its schedule, for drift checks, and after a failed run.

use std::time::Duration;

use chrono::{DateTime, Local, TimeDelta};

use super::Moment;
use crate::definition::cron::Cron;
use crate::task::Trigger;

/// A step back of the wall clock beyond this is a correction, not a repeated hour (as in Vixie's cron).
pub(in crate::task) const CLOCK_STEP_MAX: TimeDelta = TimeDelta::hours(3);

/// The next times at which a task runs by itself. They are known only while it is idle.
#[derive(Debug)]
pub(in crate::task) struct Schedule {
    pub(super) cron: Option<Cron>,
    /// The next tick: a time of the schedule.
    pub(in crate::task) next: Option<DateTime<Local>>,
    /// The last tick that came. No tick comes twice.
    pub(in crate::task) last_tick: Option<DateTime<Local>>,
    /// When the next drift check is due.
    pub(in crate::task) next_check: Option<Duration>,
    /// When the task runs again after a failed run.
    pub(in crate::task) next_retry: Option<Moment>,
}

impl Schedule {
    pub(super) fn new(cron: Option<Cron>) -> Self {
        Self { cron, next: None, last_tick: None, next_check: None, next_retry: None }
    }

    /// Sets the schedule.
    pub(in crate::task) fn set(&mut self, cron: Option<Cron>) {
        self.cron = cron;
        self.next = None;
    }

    /// The wall clock was corrected, so earlier ticks do not count.
    pub(in crate::task) fn restart(&mut self) {
        self.next = None;
        self.last_tick = None;
    }

    /// Forgets the next times, until they are computed again.
    pub(super) fn clear(&mut self) {
        self.next = None;
        self.next_check = None;
        self.next_retry = None;
    }

    /// The last tick at or before this time, within about eight years.
    pub(super) fn last_until(&self, time: DateTime<Local>) -> Option<DateTime<Local>> {
        let cron = self.cron.as_ref()?;
        let next = |after: &DateTime<Local>| cron.next_after(after).filter(|tick| *tick <= time);
        let first = (0..29).find_map(|doublings| next(&(time - TimeDelta::seconds(1 << doublings))))?;
        std::iter::successors(Some(first), next).last()
    }

    /// Finds the next tick.
    pub(super) fn find_next(&mut self, at: Moment) {
        let after = self.last_tick.map_or(at.wall, |tick| tick.max(at.wall));
        self.next = self.cron.as_ref().and_then(|cron| cron.next_after(&after));
    }

    /// The start time of a run with this trigger. It says which tick the run serves, also if the clock was set back since.
    pub(in crate::task) fn start_time(&self, trigger: Trigger, at: Moment) -> DateTime<Local> {
        match self.last_tick {
            Some(tick) if trigger == Trigger::Schedule => tick.max(at.wall),
            _ => at.wall,
        }
    }
}
