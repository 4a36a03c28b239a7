//! The report about a task.

use super::{BufferState, Run, Slot, Step};
use crate::definition::spec::Work;
use crate::hold::Hold;
use crate::task::report::{ActiveRun, Activity, Status, TaskReport};
use crate::task::{Obstacle, ObstacleKind, RunKind};

impl Slot {
    /// The report for people.
    pub(in crate::task) fn report(&self, holds: &[Hold]) -> TaskReport {
        let (source, providers) = match &self.definition.spec.work {
            Work::Command { argv } => (argv.join(" "), Vec::new()),
            Work::Terraform(work) => {
                (crate::definition::address::hide_credentials(&work.module), work.providers.clone())
            }
        };
        TaskReport {
            name: self.definition.spec.name.clone(),
            enabled: self.definition.enabled,
            status: self.status(),
            events: self.history.events(),
            activity: self.activity(),
            obstacles: self.shown_obstacles(),
            behind: self.behind.clone(),
            source,
            providers,
            next_run: self.schedule.next,
            next_retry: self.schedule.next_retry.map(|next| next.wall),
            progress: None,
            deleted: self.definition.removed,
            holds: holds.to_vec(),
            run: self.active_run(),
            grace: self.definition.spec.grace,
            timeout: self.definition.spec.timeout,
            drift: self.history.kept().drift.clone(),
            agent: self.last_run.home.clone(),
            unplaced: self.lacks_executor().map(ToString::to_string),
        }
    }

    /// The status of CTS. While a revision is rejected, a success of the one before does not make the task successful.
    fn status(&self) -> Status {
        let is_rejected = self.obstacles.iter().any(|it| it.kind == ObstacleKind::RevisionRejected);
        match self.history.status() {
            Status::Successful if is_rejected => Status::Errored,
            status => status,
        }
    }

    pub(crate) fn active_run(&self) -> Option<ActiveRun> {
        self.shown_run().map(|run| ActiveRun {
            id: run.id,
            start_time: run.began,
            trigger: run.trigger,
            cancelled_by: run.cancelled.clone(),
            tickets: run.request.tickets.clone(),
            changed: run.changed.clone(),
            agent: self.last_run.home.clone(),
        })
    }

    /// What the gate has found and no request has waived, and how far the next run has come.
    pub(in crate::task) fn shown_obstacles(&self) -> Vec<Obstacle> {
        let found = self.obstacles.iter().filter(|it| !self.waives(it.kind)).cloned();
        let mut all: Vec<Obstacle> = found.chain(self.progress()).chain(self.why_no_run_is_due()).collect();
        all.sort_by_key(|obstacle| obstacle.kind);
        all
    }

    /// How far the next or present run has come, as an obstacle that ends by itself.
    pub(in crate::task) fn progress(&self) -> Option<Obstacle> {
        use ObstacleKind::{BufferPeriod, NoExecutor, Queued, Retry, Running};
        Some(match (&self.run, self.pending.as_ref().map(|pending| pending.buffer_state)) {
            _ if let Some(why) = &self.unplaced => {
                if why.is_for_good() { NoExecutor } else { Queued }.by_itself(why.to_string())
            }
            (Some(run), _) if !run.kind.is_shown() => Running.by_itself("an inspection of the task is running"),
            (Some(Run { step: Step::Started, .. }), _) => Running.by_itself("the task is running"),
            (Some(Run { step: Step::Pausing(until), .. }), _) => {
                Retry.until(until.wall, "an attempt has failed, and a retry follows")
            }
            (None, Some(BufferState::Buffering { ends, .. })) => {
                BufferPeriod.until(ends.wall, "the task gathers changes in its buffer period")
            }
            _ => return self.ready().map(|_| Queued.by_itself("the task waits for another run to end")),
        })
    }

    /// What the task does now: it runs, waits, or is idle.
    pub(in crate::task) fn activity(&self) -> Activity {
        if self.is_started()
            && let Some(run) = self.shown_run()
        {
            return Activity::Running(run.began);
        }
        let has_work = self.pending.is_some() || self.own_run().is_some();
        // These are shown also while nothing is due.
        let is_standing = |kind| match kind {
            ObstacleKind::Unreadable | ObstacleKind::Held | ObstacleKind::Parked => true,
            kind => kind == ObstacleKind::ClusterVersion && self.definition.enabled,
        };
        let stopped =
            self.stopped_by(RunKind::Apply).find(|it| self.due().is_some() && has_work || is_standing(it.kind));
        let Some(obstacle) = stopped.cloned().or_else(|| if has_work { self.progress() } else { None }) else {
            return Activity::Idle;
        };
        match (obstacle.kind, obstacle.until()) {
            (ObstacleKind::Retry, Some(until)) => Activity::Retrying(until),
            (ObstacleKind::BufferPeriod, Some(until)) => Activity::Buffering(until),
            (_, until) => Activity::Waiting { why: obstacle.to_string(), until },
        }
    }
}
