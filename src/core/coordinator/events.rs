//! The task and member events that a leader publishes. They feed `/v1/events` and notifications (docs/protocol.md,
//! O11).
//!
//! The component that makes a decision records its event here. The event is deferred until that decision's writes are
//! committed, so events are published in commit order and are never merged.
//!
//! # Invariants
//!
//! - After its [`Recap`], a leader publishes a run's end event at most once, and no further events for that run.
//! - Every start event is followed by an end event, unless leadership is lost first. This includes runs that leave no
//!   history entry: drift checks and runs of deleted tasks.
//!
//! An end event has no start event if the run was a scheduled run with nothing to do, a new task's first run, or a
//! previous leader's run.

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::{DateTime, Local};
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_proto::{Epoch, MemberId};

use super::Snapshot;
use crate::cluster::member::MemberState;
use crate::cluster::view::MemberChange;
use crate::hold::Hold;
use crate::records::plans::PlanView;
use crate::task::drift::DriftState;
use crate::task::report::{ActiveRun, EVENTS_SHOWN, RunEvent, RunResult};
use crate::task::sync::Behind;
use crate::task::{Outcome, RunId, SavedHistory, TaskName, TaskReport, Tasks, Trigger};

/// The maximum number of end events that a new leader replays.
const REPEATED_MAX: usize = 500;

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
        /// Whether this is the first success after a failure.
        recovers: bool,
    },
    /// Drift was detected or resolved.
    Drift(DriftState),
    /// A hold or warning was placed on the task.
    Held(Hold),
    /// A hold or warning was released.
    Released(Hold),
    /// A plan needs approval, or was approved or rejected.
    Plan(Arc<PlanView>),
    /// The plan was removed: it was applied, a run found nothing that needs approval, or the task's review settings
    /// changed.
    PlanGone(Arc<PlanView>),
    /// The task is out of sync, and either needs attention or has exceeded `warn_behind`.
    Behind(Behind),
    /// A task that was reported as out of sync is in sync again.
    InSync,
}

impl TaskEvent {
    /// Returns the end events for the runs in a report, oldest first.
    pub fn end_events(report: &TaskReport) -> impl Iterator<Item = Self> {
        let ended = |(index, event)| TaskEventKind::ended(event, &report.events[index + 1..]);
        report.events.iter().enumerate().rev().map(ended).map(|what| Self { task: report.name.clone(), kind: what })
    }

    /// Returns the run's result if this is an end event.
    pub fn result(&self) -> Option<&RunEvent> {
        if let TaskEventKind::Ended { event, .. } = &self.kind { Some(event) } else { None }
    }
}

impl TaskEventKind {
    /// Builds a run's end event, including whether the task recovered. `earlier_runs` is ordered latest first.
    fn ended<'a>(event: &RunEvent, before: impl IntoIterator<Item = &'a RunEvent>) -> Self {
        // A pending plan is not a success yet, and an interrupted run says nothing about the task's health.
        let is_good = |event: &RunEvent| event.result == RunResult::Success;
        let last = || before.into_iter().find(|event| event.is_failure() || is_good(event));
        Self::Ended { event: event.clone(), recovers: is_good(event) && last().is_some_and(RunEvent::is_failure) }
    }
}

/// The events that a new leader publishes first, because the previous leader may have stopped before publishing them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recap {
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

impl Recap {
    fn new(epoch: Epoch, found: &Snapshot, members: &Members) -> Self {
        let epochs = found.tasks.iter().flat_map(|task| &task.events).map(|event| event.epoch);
        let former = epochs.filter(|of| *of < epoch.0).max();
        let is_recent = |end: &TaskEvent| end.result().is_some_and(|it| Some(it.epoch) >= former);
        let mut ended: Vec<_> =
            found.tasks.iter().flat_map(|task| TaskEvent::end_events(task)).filter(is_recent).collect();
        ended.order_by_key(|end| end.result().map(|event| event.end_time));
        let is_whole = |task: &Arc<TaskReport>| {
            task.events.len() < EVENTS_SHOWN || task.events.iter().any(|event| Some(event.epoch) < former)
        };
        let is_cut = ended.len() > REPEATED_MAX || !found.tasks.iter().all(is_whole);
        ended.drain(..ended.len().saturating_sub(REPEATED_MAX));
        let holds =
            found.tasks.iter().flat_map(|it| it.holds.iter().map(|hold| (&it.name, TaskEventKind::Held(hold.clone()))));
        let plans = found.plans.iter().map(|(task, plan)| (task, TaskEventKind::Plan(plan.clone())));
        let standing = holds.chain(plans).map(|(task, what)| TaskEvent { task: task.clone(), kind: what }).collect();
        let absent = members.values().filter(|it| it.state != Some(MemberState::Alive)).cloned().collect();
        Self {
            epoch,
            previous_epoch: former,
            end_events: ended,
            is_truncated: is_cut,
            absent_members: absent,
            holds_and_plans: standing,
        }
    }
}

/// How much of a task's history has been published.
#[derive(Debug, Default)]
struct Cursor {
    /// The latest published run and its epoch.
    latest_run: Option<(RunId, u64)>,
    drifts_since: Option<DateTime<Local>>,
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
pub(super) struct Events {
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
    pub(super) fn begin(&mut self, epoch: Epoch, found: &Snapshot) -> Recap {
        let cursor = |task: &Arc<TaskReport>| {
            let newest = task.events.first().map(|it| (it.id, it.epoch));
            let drifts_since = drifts_since(task.drift.as_ref());
            (task.name.clone(), Cursor { latest_run: newest, drifts_since })
        };
        self.end();
        self.epoch = Some(epoch);
        self.cursors = found.tasks.iter().map(cursor).collect_map();
        Recap::new(epoch, found, &self.members)
    }

    /// Stops publishing events at the end of a leadership term.
    pub(super) fn end(&mut self) {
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

    pub(super) fn enqueue(&mut self, task: &TaskName, what: TaskEventKind) {
        self.queued.extend(self.epoch.map(|_| TaskEvent { task: task.clone(), kind: what }));
    }

    /// Queues the start event of a run that is journaled, or that finishes without being journaled. Later calls for the
    /// same run are ignored.
    pub(super) fn record_start(&mut self, task: &TaskName, id: RunId, tasks: &Tasks) {
        if self.epoch.is_none() || self.open_runs.contains_key(&id) {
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
    pub(super) fn record_cancel(&mut self, task: &TaskName, id: RunId, by: &str, tasks: &Tasks) {
        self.record_start(task, id, tasks);
        if let Some(OpenRun { run, .. }) = self.open_runs.get_mut(&id).filter(|open| open.run.cancelled_by.is_none()) {
            run.cancelled_by = Some(by.to_owned());
            let cancelled = TaskEventKind::Cancelled(run.clone());
            self.enqueue(task, cancelled);
        }
    }

    /// Records an attempt's outcome, in case its run finishes without a history entry.
    pub(super) fn record_attempt(&mut self, id: RunId, outcome: &Outcome, exit_code: Option<i32>) {
        if let Some(open) = self.open_runs.get_mut(&id) {
            open.last_outcome = Some((outcome.clone(), exit_code));
            self.maybe_finished.push(id);
        }
    }

    /// Queues events for the runs that finished since the last call, and for any change in the task's drift status.
    pub(super) fn record_history(&mut self, task: &TaskName, history: &SavedHistory) {
        if self.epoch.is_none() {
            return;
        }
        let newest = history.events.front().map(|it| (it.id, it.epoch));
        let drifts_since = drifts_since(history.drift.as_ref());
        let before = self.cursors.insert(task.clone(), Cursor { latest_run: newest, drifts_since }).unwrap_or_default();
        let is_new = |event: &&RunEvent| before.latest_run.is_none_or(|(id, _)| id != event.id);
        let new = history.events.iter().take_while(is_new).count();
        // For a canceled run inherited from the previous leader, the actual result replaces the one recorded during
        // failover.
        let is_replaced = history.events.get(new).is_some_and(|it| before.latest_run != Some((it.id, it.epoch)));
        for index in (0..new + usize::from(is_replaced)).rev() {
            self.open_runs.remove(&history.events[index].id);
            self.enqueue(task, TaskEventKind::ended(&history.events[index], history.events.range(index + 1..)));
        }
        if drifts_since != before.drifts_since
            && let Some(drift) = &history.drift
        {
            self.enqueue(task, TaskEventKind::Drift(drift.clone()));
        }
    }

    /// Queues events for a task's released and new holds.
    pub(super) fn record_holds(&mut self, task: &TaskName, before: &[Hold], after: &[Hold]) {
        let is_missing = |holds: &[Hold], hold: &Hold| {
            !holds.iter().any(|it| (it.reason, it.since_ms, it.run) == (hold.reason, hold.since_ms, hold.run))
        };
        let released = before.iter().filter(|hold| is_missing(after, hold)).cloned().map(TaskEventKind::Released);
        let placed = after.iter().filter(|hold| is_missing(before, hold)).cloned().map(TaskEventKind::Held);
        for what in released.chain(placed) {
            self.enqueue(task, what);
        }
    }

    /// Stops tracking a removed task. If its run is between attempts, this causes the run's end event.
    pub(super) fn record_removed(&mut self, task: &TaskName) {
        self.cursors.remove(task);
        self.maybe_finished.extend(self.open_runs.iter().filter(|(_, open)| open.task == *task).map(|(run, _)| *run));
    }

    /// Returns the queued events. Call it after the changed histories have been written.
    pub(super) fn take(&mut self, tasks: &Tasks, now: DateTime<Local>) -> Vec<TaskEvent> {
        for run in std::mem::take(&mut self.maybe_finished) {
            if self.open_runs.contains_key(&run)
                && !tasks.view().is_in_progress(run)
                && let Some((open, epoch)) = self.open_runs.remove(&run).zip(self.epoch)
            {
                self.queued.push(open.end(epoch, now));
            }
        }
        std::mem::take(&mut self.queued)
    }
}

impl OpenRun {
    /// Builds the end event for a run that has no history entry.
    fn end(self, epoch: Epoch, now: DateTime<Local>) -> TaskEvent {
        let Self { task, run, last_outcome: last } = self;
        let (outcome, exit_code) =
            last.unwrap_or_else(|| (Outcome::Interrupted("the task no longer exists".to_owned()), None));
        let (result, error) = match (outcome, run.cancelled_by) {
            (Outcome::Unchanged, _) if run.trigger == Trigger::Destroy => {
                (RunResult::Cancelled, Some("nothing was destroyed".to_owned()))
            }
            (Outcome::Failure(_) | Outcome::TimedOut(_) | Outcome::Interrupted(_), Some(by)) => {
                (RunResult::Cancelled, Some(by))
            }
            (outcome, _) => outcome.result(),
        };
        let event = RunEvent {
            end_time: now,
            error,
            tickets: run.tickets,
            changed: run.changed,
            agent: run.agent,
            revision_number: run.revision_number,
            exit_code,
            ..RunEvent::new(run.id, result, run.trigger.as_str(), epoch.0, run.start_time)
        };
        TaskEvent { task, kind: TaskEventKind::Ended { event, recovers: false } }
    }
}

fn drifts_since(drift: Option<&DriftState>) -> Option<DateTime<Local>> {
    Some(drift?.found.as_ref()?.since)
}

#[cfg(test)]
mod tests;
