//! Which times of its schedule a task has served, has missed, or can skip.

use chrono::{DateTime, Local, TimeZone, Utc};

use super::schedule::CLOCK_STEP_MAX;
use super::{Moment, Slot};
use crate::task::output::Trigger;

impl Slot {
    /// A tick since the newest event that was missed because there was no leader. Ticks of a disabled task, and of a
    /// schedule that it did not have yet, do not count.
    pub(in crate::task) fn missed_tick(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        let newest = self.history.newest().map(|event| event.end_time).max(self.ticked_until(now));
        let since = newest.max(self.history.kept().due_since.and_then(|at| Local.timestamp_opt(at, 0).single()))?;
        self.schedule.cron.as_ref()?.next_after(&since).filter(|tick| *tick <= now && !self.has_served_last_tick(now))
    }

    /// Whether a run has served the last tick before this time. A clock that was behind for a while makes that tick seem due.
    pub(in crate::task) fn has_served_last_tick(&self, now: DateTime<Local>) -> bool {
        let Some(tick) = self.schedule.last_until(now) else { return false };
        let mut ticked = self.history.kept().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
        ticked.any(|event| (tick..=now).contains(&event.start_time) && !event.is_interrupted())
    }

    /// The tick that the current run serves: its own, or that of the interrupted run that it repeats.
    pub(crate) fn served_tick(&self) -> Option<DateTime<Utc>> {
        let run = self.own_run()?;
        let began = match run.trigger {
            Trigger::Schedule => run.began,
            Trigger::TakeOver | Trigger::Request => {
                let mut interrupted = self.history.kept().events.iter().take_while(|event| event.is_interrupted());
                let began = interrupted.find(|event| event.has_trigger(Trigger::Schedule))?.start_time;
                Some(began).filter(|began| Some(began.timestamp()) > self.history.kept().due_since)?
            }
            _ => return None,
        };
        self.schedule.last_until(began).map(|tick| tick.to_utc())
    }

    /// Drops the repeat of a former leader's run that has succeeded after all. Requests and later ticks still trigger the task.
    pub(in crate::task) fn drop_repeat(&mut self, at: Moment) {
        self.history.attempts_mut().needs_repeat = false;
        self.history.sync().tick = None;
        if self.pending.take().is_none() {
            return;
        }
        let missed = self.missed_tick(at.wall);
        self.schedule.last_tick = self.schedule.last_tick.max(missed);
        if let Some(tick) = missed {
            self.note_tick(tick);
            self.ask(Trigger::Schedule, None, at);
        } else if !self.requests.tickets.is_empty() {
            self.ask(Trigger::Request, None, at);
        }
    }

    /// The first tick that has come since the start of its run.
    pub(in crate::task) fn tick_during_run(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        self.schedule.cron.as_ref()?.next_after(&self.own_run()?.began).filter(|tick| *tick <= now)
    }

    /// Drops the tick that a take-over has found, because an adopted run serves it. A scheduled command then has nothing
    /// more to do. Any other task runs afterwards only if its inputs have changed.
    pub(in crate::task) fn skip_ticks(&mut self) {
        self.history.sync().tick = None;
        if self.definition.spec.runs_only_on_schedule() {
            self.pending = None;
        } else if let Some(pending) = self.pending.as_mut().filter(|pending| pending.trigger == Trigger::Schedule) {
            pending.trigger = Trigger::TakeOver;
        }
    }

    /// Continues after the newest scheduled run. The clock of its start may have been ahead, and no tick comes twice.
    pub(in crate::task) fn continue_schedule(&mut self, now: DateTime<Local>) {
        self.schedule.last_tick = self.schedule.last_tick.max(self.ticked_until(now).filter(|last| *last > now));
    }

    /// The latest start of a scheduled run, by the clock of its leader. One that is hours ahead had a wrong clock.
    fn ticked_until(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        let ticked = self.history.kept().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
        ticked.map(|event| event.start_time).filter(|start| *start - now <= CLOCK_STEP_MAX).max()
    }
}
