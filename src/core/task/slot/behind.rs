//! Finds out since when a task is behind and why, and when people must hear of it.

use chrono::{DateTime, Local, TimeDelta};

use super::Slot;
use crate::definition::retry_later;
use crate::task::obstacle::{Wait, Waiver};
use crate::task::report::RunResult;
use crate::task::sync::{Behind, Timestamp, WARN_BEHIND, Warning};
use crate::task::{Applied, Obstacle, ObstacleKind, Output, RunKind};

impl Slot {
    /// The last success of the task and its attempts since.
    pub(in crate::task) fn applied(&self) -> Applied<'_> {
        let changing = self.run.as_ref().filter(|run| run.kind.applies() || run.kind == RunKind::Destroy);
        Applied {
            success: &self.history.kept().last_success,
            attempts: self.history.attempts(),
            running: changing.map(|run| &run.attempt.basis),
            difference: self.history.kept().sync.difference,
        }
    }

    /// Notes a tick that needs a run.
    pub(in crate::task) fn note_tick(&mut self, tick: DateTime<Local>) {
        self.history.sync().tick = Some(Timestamp::of(tick));
    }

    /// Notes a tick that has passed while an obstacle stopped an earlier trigger.
    pub(in crate::task) fn note_missed_tick(&mut self, now: DateTime<Local>) {
        if self.misses_ticks()
            && let Some(tick) = self.missed_tick(now)
        {
            self.note_tick(tick);
        }
    }

    /// Whether a stopped trigger, such as that of a take-over, keeps the ticks of its schedule from coming.
    fn misses_ticks(&self) -> bool {
        self.run.is_none() && self.pending.is_some() && self.ready().is_none()
    }

    /// Updates [`Slot::behind`] and the time of the next review. Returns what people must be told.
    pub(in crate::task) fn review_behind(&mut self, now: DateTime<Local>) -> Option<Output> {
        if let Some(since) = self.history.kept().sync.behind_since()
            && let Some(reason) = self.reason()
        {
            self.show_behind(since, reason, now)
        } else {
            self.show_in_sync(now)
        }
    }

    /// Shows the task as in sync. Returns the notice for people who were warned about it.
    fn show_in_sync(&mut self, now: DateTime<Local>) -> Option<Output> {
        self.behind = None;
        self.review_at = match &self.schedule.cron {
            Some(cron) if self.misses_ticks() => cron.next_after(&now),
            _ => None,
        };
        self.history.sync().counts_from = None;
        self.history.sync().warning.take().map(|_| Output::InSync(self.name().clone()))
    }

    /// Shows the task as behind. Returns a warning when it becomes overdue, and for each new reason that needs a person.
    fn show_behind(&mut self, since: Timestamp, reason: Obstacle, now: DateTime<Local>) -> Option<Output> {
        let patience = TimeDelta::from_std(self.definition.spec.run.warn_behind.unwrap_or(WARN_BEHIND)).ok();
        let sync = self.history.sync();
        sync.counts_from =
            if reason.is_chosen() { None } else { Some(sync.counts_from.unwrap_or(Timestamp::of(now)).max(since)) };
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
        self.behind = Some(behind);
        self.review_at = overdue_at.filter(|at| *at > now);
        told
    }

    /// The obstacle that is shown as the reason why the task is behind.
    ///
    /// It is the first one that needs a person's decision, because the end of a pause or a window would not help. Otherwise,
    /// and while the command for that decision cannot work, it is the first one in the table.
    fn reason(&self) -> Option<Obstacle> {
        let mut obstacles = self.shown_obstacles();
        obstacles.retain(|obstacle| self.keeps_behind(obstacle.kind));
        let mut decidable = obstacles.iter().take_while(|it| it.command().is_some() || !it.kind.blocks_commands());
        decidable.find(|obstacle| self.needs_decision(obstacle)).or(obstacles.first()).cloned()
    }

    /// Whether an obstacle of this kind is a reason why the task does not get in sync.
    fn keeps_behind(&self, kind: ObstacleKind) -> bool {
        let is_idle = self.pending.is_none() && self.run.is_none();
        match kind {
            ObstacleKind::Disabled | ObstacleKind::Paused | ObstacleKind::NoInputs => true,
            // No run is needed, so what would delay one is not the reason.
            _ if self.history.kept().sync.differs_since.is_none() => kind.wait() == Wait::Behind,
            // The instances may be back before the next run is due, and a plan may have the loss already.
            ObstacleKind::Guard => is_idle && !self.has_plan() || self.due().is_some(),
            // Its end alone starts nothing.
            ObstacleKind::Parked => !is_idle,
            _ => true,
        }
    }

    /// Whether an obstacle names a command about this task that a person should run next.
    pub(in crate::task) fn needs_decision(&self, obstacle: &Obstacle) -> bool {
        match obstacle.kind {
            // A held task cannot be enabled with a run.
            ObstacleKind::Disabled => self.obstacles.iter().all(|it| it.kind != ObstacleKind::Held),
            // A run may be on its way to the next plan already.
            ObstacleKind::Rejected => !self.is_requested() && self.progress().is_none(),
            kind => obstacle.command().is_some() && kind.waiver() != Waiver::Force,
        }
    }

    /// Whether an obstacle waits for a person to run `quorate task VERB`. A pause or a window must not refuse that command: it
    /// stores the decision, and only its run waits.
    pub(crate) fn advises(&self, verb: &str) -> bool {
        let command = format!("quorate task {verb} {}", self.name());
        self.definition.exists()
            && self.shown_obstacles().iter().any(|it| it.command() == Some(&command) && self.needs_decision(it))
    }

    fn has_plan(&self) -> bool {
        self.obstacles.iter().any(|it| matches!(it.kind, ObstacleKind::Approval | ObstacleKind::Rejected))
    }

    /// Why no run is due although the task needs one.
    pub(super) fn why_no_run_is_due(&self) -> Option<Obstacle> {
        let needs_run = self.history.kept().sync.differs_since.is_some();
        if !needs_run || self.pending.is_some() || self.own_run().is_some() || self.has_plan() {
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
        let text = match self.definition.revised {
            Some((number, at))
                if kind == ObstacleKind::Failed && success.is_none_or(|success| success.end_time.timestamp() < at) =>
            {
                format!(
                    "{text}, and none with revision {number} has succeeded (`quorate task rollback {task}` goes back)"
                )
            }
            _ => text.to_owned(),
        };
        let text = match (&self.last_run.advice, self.history.newest()) {
            (Some((run, advice)), Some(newest)) if newest.id == *run => format!("{text}. {advice}"),
            _ => text,
        };
        Some(match self.schedule.next_retry.map(|next| next.wall).into_iter().chain(self.schedule.next).min() {
            Some(next) => kind.until(next, text),
            None if kind == ObstacleKind::Failed && self.retries_after_wait() => kind.by_itself(text),
            None => kind.by_person(format!("quorate task run {task}"), text),
        })
    }

    /// Whether a failed task runs again by itself when the pause ends or its window opens.
    fn retries_after_wait(&self) -> bool {
        !self.forceable().is_empty() && retry_later::wait(&self.definition.spec, self.history.failures()).is_some()
    }
}
