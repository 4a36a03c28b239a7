//! Finds out since when a task is behind and why, and when people must hear of it.

use chrono::{DateTime, Local, TimeDelta};

use super::Slot;
use crate::task::obstacle::Wait;
use crate::task::report::RunResult;
use crate::task::sync::{Behind, Lag, Timestamp, WARN_BEHIND, Warning};
use crate::task::{Obstacle, ObstacleKind, Output};

impl Slot {
    /// The lag of its last success, and that of its present attempt.
    fn lags(&mut self) -> impl Iterator<Item = &mut Lag> {
        self.run.iter_mut().map(|run| &mut run.attempt.basis.lag).chain([&mut self.history.sync().lag])
    }

    /// Something has happened that only a later apply serves.
    pub(in crate::task) fn require_run(&mut self, since: DateTime<Local>) {
        self.lags().for_each(|lag| lag.require_run(since));
    }

    /// Compares the task with its last success. `watched`: what its condition sees, if that is known.
    pub(in crate::task) fn compare(&mut self, watched: Option<u64>, now: DateTime<Local>) {
        if self.misses_ticks()
            && let Some(tick) = self.missed_tick(now)
        {
            self.require_run(tick);
        }
        let has_failed = self.own_run().filter(|run| !run.causes.is_empty()).map(|run| run.began);
        let is_new = self.history.newest().is_none() && !self.definition.spec.runs_only_on_schedule();
        let unknown =
            self.history.unapplied_since().or(has_failed).or((is_new || self.last_run.interrupted).then_some(now));
        let is_obstructed = self.obstacles.iter().any(|it| it.kind.wait() == Wait::Behind);
        let sync = self.history.sync();
        if let Some(since) = unknown {
            sync.lag.require_run(since);
        }
        // A new leader does not know at once whether a source still fails.
        if is_obstructed || watched.is_some() {
            sync.obstructed = sync.obstructed.or(sync.lag.since).or(Some(Timestamp::of(now))).filter(|_| is_obstructed);
        }
        if let Some(watched) = watched {
            self.lags().for_each(|lag| lag.compare(watched, now));
        }
    }

    /// Whether a stopped trigger, such as that of a take-over, keeps the ticks of its schedule from coming.
    fn misses_ticks(&self) -> bool {
        self.run.is_none() && self.pending.is_some() && self.ready().is_none()
    }

    /// Updates [`Slot::behind`]. Returns what people must be told.
    pub(in crate::task) fn review_behind(&mut self, now: DateTime<Local>) -> Option<Output> {
        let Some((since, reason)) =
            self.history.kept().sync.behind_since().and_then(|since| Some((since, self.reason()?)))
        else {
            let tick =
                self.schedule.cron.as_ref().filter(|_| self.misses_ticks()).and_then(|cron| cron.next_after(&now));
            (self.behind, self.review_at, self.history.sync().counts_from) = (None, tick, None);
            return self.history.sync().warning.take().map(|_| Output::InSync(self.name().clone()));
        };
        let patience = TimeDelta::from_std(self.definition.spec.run.warn_behind.unwrap_or(WARN_BEHIND)).ok();
        let sync = self.history.sync();
        sync.counts_from =
            Some(sync.counts_from.unwrap_or(Timestamp::of(now)).max(since)).filter(|_| !reason.is_chosen());
        let overdue_at = sync.counts_from.and_then(|from| from.time().checked_add_signed(patience?));
        let warning = Warning { since, reason: reason.kind.name().to_owned() };
        let mut behind =
            Behind { since: since.time(), reason, is_overdue: overdue_at.is_some_and(|at| at <= now), warning: None };
        let warns = match sync.warning.as_ref().filter(|last| last.since == since) {
            None => behind.needs_person() || behind.is_overdue,
            Some(last) => behind.needs_person() && *last != warning,
        };
        if warns {
            sync.warning = Some(warning);
        }
        behind.warning.clone_from(&sync.warning);
        let told = warns.then(|| Output::Behind(self.name().clone(), behind.clone()));
        (self.behind, self.review_at) = (Some(behind), overdue_at.filter(|at| *at > now));
        told
    }

    /// The obstacle that explains best why the task is behind.
    fn reason(&self) -> Option<Obstacle> {
        let is_idle = self.pending.is_none() && self.run.is_none();
        self.shown_obstacles().into_iter().find(|obstacle| match obstacle.kind {
            ObstacleKind::Disabled | ObstacleKind::Paused | ObstacleKind::NoInputs => true,
            // No run is needed, so what would delay one is not the reason.
            kind if self.history.kept().sync.lag.since.is_none() => kind.wait() == Wait::Behind,
            // The instances may be back before the next run is due, and a plan may have the loss already.
            ObstacleKind::Guard => is_idle && !self.has_plan() || self.due().is_some(),
            // Its end alone starts nothing.
            ObstacleKind::Parked => !is_idle,
            // The plan can be decided before the window opens.
            ObstacleKind::Window => !self.has_plan(),
            _ => true,
        })
    }

    fn has_plan(&self) -> bool {
        self.obstacles.iter().any(|it| matches!(it.kind, ObstacleKind::Approval | ObstacleKind::Rejected))
    }

    /// Why no run is due although the task needs one.
    pub(super) fn standstill(&self) -> Option<Obstacle> {
        if self.history.kept().sync.lag.since.is_none()
            || self.pending.is_some()
            || self.own_run().is_some()
            || self.has_plan()
        {
            return None;
        }
        let task = self.name();
        let (kind, text) = match self.history.newest().map(|event| event.result) {
            Some(RunResult::Cancelled) => (ObstacleKind::Cancelled, "the last run was cancelled"),
            Some(RunResult::Failure) => (ObstacleKind::Failed, "the last run has failed"),
            Some(RunResult::TimedOut) => (ObstacleKind::Failed, "the last run has failed: it timed out"),
            _ => (ObstacleKind::NotRun, "the task has not run since it was created, changed or disabled"),
        };
        let success = self.history.kept().events.iter().find(|event| event.result == RunResult::Success);
        let text = match self.definition.revised.filter(|_| kind == ObstacleKind::Failed) {
            Some((number, at)) if success.is_none_or(|success| success.end_time.timestamp() < at) => {
                format!(
                    "{text}, and none with revision {number} has succeeded (`quorate task rollback {task}` goes back)"
                )
            }
            _ => text.to_owned(),
        };
        Some(match self.schedule.next_retry.map(|next| next.wall).into_iter().chain(self.schedule.next).min() {
            Some(next) => kind.until(next, text),
            None => kind.by_person(format!("quorate task run {task}"), text),
        })
    }
}
