//! The report about a task.

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::MemberId;

use super::{BufferState, Moment, PendingTrigger, Run, Slot, Step};
use crate::task::RunId;
use crate::task::report::{ActiveRun, Activity, Progress, TaskReport};
use crate::task::spec::{TaskSpec, Work};
use crate::task::unplaced::Unplaced;

impl Slot {
    /// The report for people, the same object while nothing changes. `queued`: what a task that could start waits for.
    pub(in crate::task) fn report(
        &mut self,
        queued: impl FnOnce(&Self) -> String,
        progress: Option<Progress>,
        at: Option<Moment>,
    ) -> Arc<TaskReport> {
        let activity = self.activity(queued, at);
        let run = self.shown_run().map(|run| (run.id, run.cancelled.clone()));
        let told = ReportInputs {
            revision: self.history.revision(),
            flags: (self.definition.enabled, self.definition.removed),
            next: self.schedule.next,
            next_retry: self.schedule.next_retry,
            run,
            progress,
            home: self.last_run.home.clone(),
        };
        if let Some(cached_report) = &self.reporting.cached_report
            && Arc::ptr_eq(&cached_report.spec, &self.definition.spec)
            && cached_report.told == told
            && cached_report.report.activity == activity
            && cached_report.report.holds == self.holds
        {
            return Arc::clone(&cached_report.report);
        }
        let report = Arc::new(self.report_with(activity, progress));
        self.reporting.cached_report =
            Some(CachedReport { spec: Arc::clone(&self.definition.spec), told, report: Arc::clone(&report) });
        report
    }

    pub(in crate::task) fn report_with(&self, activity: Activity, progress: Option<Progress>) -> TaskReport {
        let (source, providers) = match &self.definition.spec.work {
            Work::Command { argv } => (argv.join(" "), Vec::new()),
            Work::Terraform(work) => (work.module.clone(), work.providers.clone()),
        };
        TaskReport {
            name: self.definition.spec.name.clone(),
            enabled: self.definition.enabled,
            status: self.history.status(),
            events: self.history.events(),
            activity,
            source,
            providers,
            next_run: self.schedule.next,
            next_retry: self.schedule.next_retry.map(|next| next.wall),
            progress,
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

/// A report with the data that it was made from. It is valid while these do not change.
#[derive(Debug)]
pub(super) struct CachedReport {
    spec: Arc<TaskSpec>,
    told: ReportInputs,
    report: Arc<TaskReport>,
}

/// The data of a report besides the specification and the activity.
#[derive(Debug, PartialEq)]
struct ReportInputs {
    /// The revision of the history.
    revision: u64,
    /// Enabled, removed.
    flags: (bool, bool),
    next: Option<DateTime<Local>>,
    next_retry: Option<Moment>,
    /// The current run, and who has cancelled it.
    run: Option<(RunId, Option<String>)>,
    progress: Option<Progress>,
    home: Option<MemberId>,
}
