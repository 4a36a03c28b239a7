//! The report about a task.

use std::time::Duration;

use super::{BufferState, Moment, PendingTrigger, Run, Slot, Step};
use crate::task::report::{ActiveRun, Activity, TaskReport};
use crate::task::spec::Work;
use crate::task::unplaced::Unplaced;

impl Slot {
    /// The report for people. `queued`: what a task that could start waits for.
    pub(in crate::task) fn report(&self, queued: impl FnOnce(&Self) -> String, at: Option<Moment>) -> TaskReport {
        let (source, providers) = match &self.definition.spec.work {
            Work::Command { argv } => (argv.join(" "), Vec::new()),
            Work::Terraform(work) => (work.module.clone(), work.providers.clone()),
        };
        TaskReport {
            name: self.definition.spec.name.clone(),
            enabled: self.definition.enabled,
            status: self.history.status(),
            events: self.history.events(),
            activity: self.activity(queued, at),
            source,
            providers,
            next_run: self.schedule.next,
            next_retry: self.schedule.next_retry.map(|next| next.wall),
            progress: None,
            deleted: self.definition.removed,
            holds: self.holds.clone(),
            run: self.active_run(),
            grace: self.definition.spec.grace,
            timeout: self.definition.spec.timeout,
            drift: self.history.kept().drift.clone(),
            agent: self.last_run.home.clone(),
            unplaced: self.obstacles.unplaced.as_ref().filter(|unplaced| unplaced.is_for_good()).map(Unplaced::text),
        }
    }

    pub(in crate::task) fn active_run(&self) -> Option<ActiveRun> {
        self.shown_run().map(|run| ActiveRun {
            id: run.id,
            start_time: run.began,
            trigger: run.trigger,
            cancelled_by: run.cancelled.clone(),
            changed: run.changed.clone(),
            agent: self.last_run.home.clone(),
        })
    }

    pub(in crate::task) fn activity(&self, queued: impl FnOnce(&Self) -> String, at: Option<Moment>) -> Activity {
        let parked = self.obstacles.parked.filter(|_| !self.is_requested());
        let is_tried = self.trial.is_some() || self.run.is_some() && self.shown_run().is_none();
        match (&self.run, &self.obstacles.hold, &self.pending) {
            (.., None) if is_tried => Activity::Idle,
            _ if is_tried => Activity::Held { why: "it is being inspected".to_owned(), until: None },
            (Some(Run { step: Step::Started, began, .. }), ..) => Activity::Running(*began),
            _ if let Some(why) = &self.obstacles.blocked => Activity::Held { why: why.clone(), until: None },
            _ if let Some(hold) = self.held() => {
                Activity::Held { why: format!("held ({}) until: {}", hold.reason.as_str(), hold.command), until: None }
            }
            _ if let (Some(why), true) = (&self.obstacles.too_old, self.definition.enabled) => {
                Activity::Held { why: why.to_string(), until: None }
            }
            (_, None, _) if let Some(until) = parked => Activity::Held {
                why: format!("parked: its last {} runs failed", self.history.failures()),
                until: Some(until.wall),
            },
            (_, Some(hold), Some(_)) => Activity::Held {
                why: hold.text.clone(),
                until: at
                    .filter(|_| hold.until != Duration::MAX)
                    .map(|at| at.plus(hold.until.saturating_sub(at.mono)).wall),
            },
            (Some(Run { step: Step::Pausing(until), .. }), ..) => Activity::Retrying(until.wall),
            (Some(Run { step: Step::Due(_), .. }), ..)
            | (None, None, Some(PendingTrigger { buffer_state: BufferState::Due(_), .. })) => {
                Activity::Waiting(queued(self))
            }
            (None, None, Some(PendingTrigger { buffer_state: BufferState::Buffering { ends, .. }, .. })) => {
                Activity::Buffering(ends.wall)
            }
            (None, _, None) => Activity::Idle,
        }
    }
}
