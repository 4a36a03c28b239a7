//! The task and member events that a leader publishes. They feed `/v1/events` and notifications
//! (docs/internals/protocol.md, O11).
//!
//! The component that makes a decision records its event here. The event is deferred until that decision's writes are
//! committed, so events are published in commit order and are never merged.
//!
//! # Invariants
//!
//! - After its [`EventReplay`], a leader publishes a run's end event at most once, and no further events for that run.
//! - Every start event is followed by an end event, unless leadership is lost first. This includes runs that leave no
//!   history entry: drift checks, successful repeats and runs of deleted tasks.
//!
//! An end event has no start event if the run was a scheduled run with nothing to do, a new task's first run, or a
//! previous leader's run.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_proto::{Epoch, MemberId};

use crate::cluster::member::MemberState;
use crate::cluster::view::MemberChange;
use crate::coordinator::Snapshot;
use crate::hold::{Hold, PushStatus};
use crate::records::plans::PlanView;
use crate::task::drift::DriftState;
use crate::task::report::{ActiveRun, EVENTS_SHOWN, RunEvent, RunResult};
use crate::task::sync::OutOfSync;
use crate::task::{Next, Outcome, RunId, SavedHistory, TaskName, TaskReport, Tasks, Trigger};

/// The maximum number of end events that a new leader replays.
const MAX_REPLAYED_EVENTS: usize = 500;

/// The latest change for each member.
type Members = BTreeMap<MemberId, MemberChange>;

/// An event that concerns one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskEvent {
    /// The name of the affected task.
    pub task: TaskName,
    /// The event's kind and payload.
    pub kind: TaskEventKind,
}

/// The kinds of [`TaskEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskEventKind {
    /// A run started, or this leader inherited it from the previous leader.
    Started(ActiveRun),
    /// A run was canceled, and will exit within its grace period.
    Cancelled(ActiveRun),
    /// A run finished.
    Ended {
        /// The run's result.
        event: RunEvent,
        /// Whether the task's previous result was a failure. If so, a success is a recovery.
        follows_failure: bool,
    },
    /// Drift was detected or resolved.
    Drift(DriftState),
    /// A hold or warning was placed on the task, or the leader's push of an unsaved state now needs an operator.
    Held(Hold),
    /// A hold or warning was released.
    Released(Hold),
    /// A plan needs approval, or was approved or rejected.
    Plan(Arc<PlanView>),
    /// The plan was removed: it was applied, a run found nothing that needs approval, or the task's review settings
    /// changed.
    PlanRemoved(Arc<PlanView>),
    /// The task is out of sync, and either needs attention or has exceeded `warn_behind`. Contains its next step.
    Behind(OutOfSync, Next),
    /// A task that was reported as out of sync is in sync again.
    InSync,
}

impl TaskEvent {
    /// Returns the end events for the runs in a report, oldest first.
    pub fn end_events(report: &TaskReport) -> impl Iterator<Item = Self> {
        let end_event = |(index, event)| TaskEventKind::ended(event, &report.events[index + 1..]);
        report.events.iter().enumerate().rev().map(end_event).map(|kind| Self { task: report.name.clone(), kind })
    }

    /// Returns the run's result if this is an end event.
    pub fn result(&self) -> Option<&RunEvent> {
        if let TaskEventKind::Ended { event, .. } = &self.kind { Some(event) } else { None }
    }
}

impl TaskEventKind {
    /// Builds a run's end event, including whether the task was failing. `earlier_runs` is ordered latest first.
    fn ended<'a>(event: &RunEvent, earlier_runs: impl IntoIterator<Item = &'a RunEvent>) -> Self {
        // A pending plan is not a success yet, and an interrupted run says nothing about the task's health.
        let last_result = earlier_runs.into_iter().find(|it| it.is_failure() || it.result == RunResult::Success);
        Self::Ended { event: event.clone(), follows_failure: last_result.is_some_and(RunEvent::is_failure) }
    }
}

/// The events that a new leader publishes first, because the previous leader may have stopped before publishing them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventReplay {
    /// The epoch of the new leader.
    pub epoch: Epoch,
    /// The latest earlier epoch in which a run finished.
    pub previous_epoch: Option<u64>,
    /// The latest end events from that earlier epoch, oldest first.
    pub end_events: Vec<TaskEvent>,
    /// Whether `end_events` may be missing older events from its epoch.
    pub is_truncated: bool,
    /// The members that are not alive, such as the previous leader.
    pub absent_members: Vec<MemberChange>,
    /// The current holds and plans.
    pub holds_and_plans: Vec<TaskEvent>,
}

impl EventReplay {
    fn new(epoch: Epoch, snapshot: &Snapshot, members: &Members) -> Self {
        let epochs = snapshot.tasks.iter().flat_map(|task| &task.events).map(|event| event.epoch);
        let previous_epoch = epochs.filter(|event_epoch| *event_epoch < epoch.0).max();
        let is_recent = |end: &TaskEvent| end.result().is_some_and(|it| Some(it.epoch) >= previous_epoch);
        let mut end_events: Vec<_> =
            snapshot.tasks.iter().flat_map(|task| TaskEvent::end_events(task)).filter(is_recent).collect();
        end_events.stable_sort_by_key(|end| end.result().map(|event| event.end_time));
        let is_complete = |task: &Arc<TaskReport>| {
            task.events.len() < EVENTS_SHOWN || task.events.iter().any(|event| Some(event.epoch) < previous_epoch)
        };
        let is_truncated = end_events.len() > MAX_REPLAYED_EVENTS || !snapshot.tasks.iter().all(is_complete);
        end_events.drain(..end_events.len().saturating_sub(MAX_REPLAYED_EVENTS));
        let holds = snapshot
            .tasks
            .iter()
            .flat_map(|it| it.holds.iter().map(|hold| (&it.name, TaskEventKind::Held(hold.clone()))));
        let plans = snapshot.plans.iter().map(|(task, plan)| (task, TaskEventKind::Plan(plan.clone())));
        let holds_and_plans = holds.chain(plans).map(|(task, kind)| TaskEvent { task: task.clone(), kind }).collect();
        let absent_members = members.values().filter(|it| it.state != Some(MemberState::Alive)).cloned().collect();
        Self { epoch, previous_epoch, end_events, is_truncated, absent_members, holds_and_plans }
    }
}

/// How much of a task's history has been published.
#[derive(Debug, Default)]
struct Cursor {
    /// The latest published run and its epoch.
    latest_run: Option<(RunId, u64)>,
    drift_start: Option<Timestamp>,
}

/// A run with a start event but no end event yet.
#[derive(Debug)]
struct OpenRun {
    task: TaskName,
    run: ActiveRun,
    /// The outcome and exit code of the latest attempt.
    last_outcome: Option<(Outcome, Option<i32>)>,
}

/// Turns the leader's decisions into events. Each event is published once its writes are committed.
#[derive(Debug, Default)]
pub(crate) struct Events {
    /// `None` while this agent is a follower or still failing over, in which case it publishes nothing.
    epoch: Option<Epoch>,
    cursors: BTreeMap<TaskName, Cursor>,
    open_runs: BTreeMap<RunId, OpenRun>,
    /// Open runs that may have finished without a history entry.
    maybe_finished: Vec<RunId>,
    queued: Vec<TaskEvent>,
    /// Member changes, which followers track too. The view cannot be the baseline for later changes, because it may be
    /// older or newer.
    members: Members,
}

impl Events {
    /// Starts publishing events for a leadership term with these tasks. Returns the events that the previous leader may
    /// not have published.
    pub(crate) fn begin_term(&mut self, epoch: Epoch, snapshot: &Snapshot) -> EventReplay {
        let cursor = |task: &Arc<TaskReport>| {
            let latest_run = task.events.first().map(|it| (it.id, it.epoch));
            let drift_start = drift_start_time(task.drift.as_ref());
            (task.name.clone(), Cursor { latest_run, drift_start })
        };
        self.end_term();
        self.epoch = Some(epoch);
        self.cursors = snapshot.tasks.iter().map(cursor).collect_map();
        EventReplay::new(epoch, snapshot, &self.members)
    }

    /// Stops publishing events at the end of a leadership term.
    pub(crate) fn end_term(&mut self) {
        *self = Self { members: std::mem::take(&mut self.members), ..Self::default() };
    }

    /// Records a member change, and returns whether to publish it.
    pub(super) fn record_member(&mut self, change: &MemberChange) -> bool {
        match change.state {
            Some(_) => self.members.insert(change.id.clone(), change.clone()),
            None => self.members.remove(&change.id),
        };
        self.epoch.is_some()
    }

    pub(crate) fn enqueue(&mut self, task: &TaskName, kind: TaskEventKind) {
        self.queued.extend(self.epoch.map(|_| TaskEvent { task: task.clone(), kind }));
    }

    /// Queues the start event of a run that is journaled, or that finishes without being journaled. Later calls for the
    /// same run are ignored. An extra attempt gets its start event only once it has a result to report.
    pub(crate) fn record_start(&mut self, task: &TaskName, id: RunId, tasks: &Tasks) {
        if self.epoch.is_none() || self.open_runs.contains_key(&id) || tasks.view().is_uneventful_extra(id) {
            return;
        }
        // Manual Terraform commands do not produce task end events.
        let Some(run) = tasks.view().active_run(task).filter(|run| run.id == id && run.trigger != Trigger::Terraform)
        else {
            return;
        };
        let run = ActiveRun { cancelled_by: None, ..run };
        self.enqueue(task, TaskEventKind::Started(run.clone()));
        self.open_runs.insert(id, OpenRun { task: task.clone(), run, last_outcome: None });
    }

    /// Queues a run's cancellation event. Only the first cancellation is reported.
    pub(crate) fn record_cancel(&mut self, task: &TaskName, id: RunId, cancelled_by: &str, tasks: &Tasks) {
        self.record_start(task, id, tasks);
        if let Some(OpenRun { run, .. }) =
            self.open_runs.get_mut(&id).filter(|open_run| open_run.run.cancelled_by.is_none())
        {
            run.cancelled_by = Some(cancelled_by.to_owned());
            let cancelled = TaskEventKind::Cancelled(run.clone());
            self.enqueue(task, cancelled);
        }
    }

    /// Records an attempt's outcome, in case its run finishes without a history entry.
    pub(crate) fn record_attempt(&mut self, id: RunId, outcome: &Outcome, exit_code: Option<i32>) {
        if let Some(open_run) = self.open_runs.get_mut(&id) {
            open_run.last_outcome = Some((outcome.clone(), exit_code));
            self.maybe_finished.push(id);
        }
    }

    /// Queues events for the runs that finished since the last call, and for any change in the task's drift status.
    pub(crate) fn record_history(&mut self, task: &TaskName, history: &SavedHistory) {
        if self.epoch.is_none() {
            return;
        }
        let latest_run = history.events.front().map(|it| (it.id, it.epoch));
        let drift_start = drift_start_time(history.drift.as_ref());
        let old_cursor = self.cursors.insert(task.clone(), Cursor { latest_run, drift_start }).unwrap_or_default();
        let is_new = |event: &&RunEvent| old_cursor.latest_run.is_none_or(|(id, _)| id != event.id);
        let new_count = history.events.iter().take_while(is_new).count();
        // For a canceled run inherited from the previous leader, the actual result replaces the one recorded during
        // failover.
        let is_replaced =
            history.events.get(new_count).is_some_and(|it| old_cursor.latest_run != Some((it.id, it.epoch)));
        for index in (0..new_count + usize::from(is_replaced)).rev() {
            self.open_runs.remove(&history.events[index].id);
            self.enqueue(task, TaskEventKind::ended(&history.events[index], history.events.range(index + 1..)));
        }
        if drift_start != old_cursor.drift_start
            && let Some(drift) = &history.drift
        {
            self.enqueue(task, TaskEventKind::Drift(drift.clone()));
        }
    }

    /// Queues events for a task's released and new holds.
    pub(crate) fn record_holds(&mut self, task: &TaskName, before: &[Hold], after: &[Hold]) {
        let is_missing = |holds: &[Hold], hold: &Hold| {
            !holds.iter().any(|it| (it.reason, it.since_ms, it.run) == (hold.reason, hold.since_ms, hold.run))
        };
        let released = before.iter().filter(|hold| is_missing(after, hold)).cloned().map(TaskEventKind::Released);
        let is_news = |hold: &&Hold| {
            is_missing(before, hold) || hold.push_status() == Some(&PushStatus::Abandoned) && !before.contains(hold)
        };
        let placed = after.iter().filter(is_news).cloned().map(TaskEventKind::Held);
        for kind in released.chain(placed) {
            self.enqueue(task, kind);
        }
    }

    /// Stops tracking a removed task. If its run is between attempts, this causes the run's end event.
    pub(crate) fn record_removed(&mut self, task: &TaskName) {
        self.cursors.remove(task);
        self.maybe_finished
            .extend(self.open_runs.iter().filter(|(_, open_run)| open_run.task == *task).map(|(run, _)| *run));
    }

    /// Returns the queued events. Call it after the changed histories have been written.
    pub(crate) fn take(&mut self, tasks: &Tasks, now: Timestamp) -> Vec<TaskEvent> {
        for run in std::mem::take(&mut self.maybe_finished) {
            if self.open_runs.contains_key(&run)
                && !tasks.view().is_in_progress(run)
                && let Some((open_run, epoch)) = self.open_runs.remove(&run).zip(self.epoch)
            {
                self.queued.push(open_run.into_end_event(epoch, now));
            }
        }
        std::mem::take(&mut self.queued)
    }
}

impl OpenRun {
    /// Builds the end event for a run that has no history entry.
    fn into_end_event(self, epoch: Epoch, now: Timestamp) -> TaskEvent {
        let Self { task, run, last_outcome } = self;
        let (outcome, exit_code) =
            last_outcome.unwrap_or_else(|| (Outcome::Interrupted("the task no longer exists".to_owned()), None));
        let (result, error) = match (outcome, run.cancelled_by) {
            (Outcome::Unchanged, _) if run.trigger == Trigger::Destroy => {
                (RunResult::Cancelled, Some("nothing was destroyed".to_owned()))
            }
            (Outcome::Failure(_) | Outcome::TimedOut(_) | Outcome::Interrupted(_), Some(cancelled_by)) => {
                (RunResult::Cancelled, Some(cancelled_by))
            }
            (outcome, _) => outcome.result(),
        };
        let event = RunEvent {
            end_time: now,
            error,
            tickets: run.tickets,
            input_changes: run.input_changes,
            agent: run.agent,
            revision_number: run.revision_number,
            exit_code,
            ..RunEvent::new(run.id, result, run.trigger.as_str(), epoch.0, run.start_time)
        };
        TaskEvent { task, kind: TaskEventKind::Ended { event, follows_failure: false } }
    }
}

fn drift_start_time(drift: Option<&DriftState>) -> Option<Timestamp> {
    Some(drift?.detected.as_ref()?.since)
}

#[cfg(test)]
mod tests;
