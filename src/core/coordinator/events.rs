//! What a leader tells about its tasks and the members: the source of `/v1/events` and of notices (docs/protocol.md, O11).
//!
//! The machine that makes a decision notes its event here. The event waits for the writes of that decision, so events come
//! in the order of the commits, and none is merged with another.
//!
//! # Invariants
//!
//! - After its [`Recap`], a leader tells the end of a run at most once, and nothing about the run afterwards.
//! - A run whose start it has told gets its end, unless the leadership ends first. This includes runs that leave nothing in
//!   the history: drift checks, and runs of deleted tasks.
//!
//! An end has no start if the run was a tick without work, the first run of a new task, or that of a former leader.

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

/// Limit of the ends that a new leader tells again.
const REPEATED_MAX: usize = 500;

/// The newest change of each member.
type Members = BTreeMap<MemberId, MemberChange>;

/// Something that has happened to a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskEvent {
    /// The task.
    pub task: TaskName,
    /// What has happened.
    pub what: Happened,
}

/// The kinds of [`TaskEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Happened {
    /// A run began, or this leader has adopted it.
    Started(ActiveRun),
    /// Somebody has cancelled a run, which ends within its grace.
    Cancelled(ActiveRun),
    /// A run has ended.
    Ended {
        /// Its result.
        event: RunEvent,
        /// It is the first success after a failure.
        recovers: bool,
    },
    /// Drift was found, or is gone.
    Drift(DriftState),
    /// The task is held or marked.
    Held(Hold),
    /// That is over.
    Released(Hold),
    /// A plan waits for a person, or is decided.
    Plan(Arc<PlanView>),
    /// The plan is gone: it was applied, a run found that nothing needs approval, or its task has another review.
    PlanGone(Arc<PlanView>),
    /// The task is behind, and needs a person or has waited for `warn_behind`.
    Behind(Behind),
    /// Such a task is in sync again.
    InSync,
}

impl TaskEvent {
    /// The ends of the runs in a report, oldest first.
    pub fn ends(report: &TaskReport) -> impl Iterator<Item = Self> {
        let ended = |(place, event)| Happened::ended(event, &report.events[place + 1..]);
        report.events.iter().enumerate().rev().map(ended).map(|what| Self { task: report.name.clone(), what })
    }

    /// The result, if this is the end of a run.
    pub fn result(&self) -> Option<&RunEvent> {
        if let Happened::Ended { event, .. } = &self.what { Some(event) } else { None }
    }
}

impl Happened {
    /// The end of a run, and whether its task recovers with it. `before`: the runs before it, newest first.
    fn ended<'a>(event: &RunEvent, before: impl IntoIterator<Item = &'a RunEvent>) -> Self {
        // A waiting plan is no success yet, and an interrupted run says nothing about the task.
        let is_good = |event: &RunEvent| event.result == RunResult::Success;
        let last = || before.into_iter().find(|event| event.is_failure() || is_good(event));
        Self::Ended { event: event.clone(), recovers: is_good(event) && last().is_some_and(RunEvent::is_failure) }
    }
}

/// What a new leader tells first, because the former one may have ended before it could.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recap {
    /// The epoch of the new leader.
    pub epoch: Epoch,
    /// The newest earlier epoch in which a run has ended.
    pub former: Option<u64>,
    /// The newest ends of that epoch, oldest first.
    pub ended: Vec<TaskEvent>,
    /// Older ends of that epoch may be missing.
    pub is_cut: bool,
    /// The members that are not alive, such as the former leader.
    pub absent: Vec<MemberChange>,
    /// The holds and the plans.
    pub standing: Vec<TaskEvent>,
}

impl Recap {
    fn new(epoch: Epoch, found: &Snapshot, members: &Members) -> Self {
        let epochs = found.tasks.iter().flat_map(|task| &task.events).map(|event| event.epoch);
        let former = epochs.filter(|of| *of < epoch.0).max();
        let is_recent = |end: &TaskEvent| end.result().is_some_and(|it| Some(it.epoch) >= former);
        let mut ended: Vec<_> = found.tasks.iter().flat_map(|task| TaskEvent::ends(task)).filter(is_recent).collect();
        ended.order_by_key(|end| end.result().map(|event| event.end_time));
        let is_whole = |task: &Arc<TaskReport>| {
            task.events.len() < EVENTS_SHOWN || task.events.iter().any(|event| Some(event.epoch) < former)
        };
        let is_cut = ended.len() > REPEATED_MAX || !found.tasks.iter().all(is_whole);
        ended.drain(..ended.len().saturating_sub(REPEATED_MAX));
        let holds =
            found.tasks.iter().flat_map(|it| it.holds.iter().map(|hold| (&it.name, Happened::Held(hold.clone()))));
        let plans = found.plans.iter().map(|(task, plan)| (task, Happened::Plan(plan.clone())));
        let standing = holds.chain(plans).map(|(task, what)| TaskEvent { task: task.clone(), what }).collect();
        let absent = members.values().filter(|it| it.state != Some(MemberState::Alive)).cloned().collect();
        Self { epoch, former, ended, is_cut, absent, standing }
    }
}

/// How far the history of a task is told.
#[derive(Debug, Default)]
struct Cursor {
    /// Its newest run, and the epoch of that.
    newest: Option<(RunId, u64)>,
    drifts_since: Option<DateTime<Local>>,
}

/// A run whose start is told, and whose end is not.
#[derive(Debug)]
struct Open {
    task: TaskName,
    run: ActiveRun,
    /// How its newest attempt has ended, and with which exit code.
    last: Option<(Outcome, Option<i32>)>,
}

/// Makes events of the decisions of a leader. Each is reported when its writes are committed.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// `None`: this agent does not lead, or still takes over. It tells nothing.
    epoch: Option<Epoch>,
    cursors: BTreeMap<TaskName, Cursor>,
    open: BTreeMap<RunId, Open>,
    /// Open runs that may be over without an entry in the history.
    doubtful: Vec<RunId>,
    noted: Vec<TaskEvent>,
    /// A follower keeps them too. The view is no base for the changes that follow, because it can be older or newer.
    members: Members,
}

impl Events {
    /// Starts the events of a leadership that has found these tasks. Returns what the former leader may not have told.
    pub(super) fn begin(&mut self, epoch: Epoch, found: &Snapshot) -> Recap {
        let cursor = |task: &Arc<TaskReport>| {
            let newest = task.events.first().map(|it| (it.id, it.epoch));
            let drifts_since = drifts_since(task.drift.as_ref());
            (task.name.clone(), Cursor { newest, drifts_since })
        };
        self.end();
        self.epoch = Some(epoch);
        self.cursors = found.tasks.iter().map(cursor).collect_map();
        Recap::new(epoch, found, &self.members)
    }

    /// Stops telling events, because the leadership is over.
    pub(super) fn end(&mut self) {
        *self = Self { members: std::mem::take(&mut self.members), ..Self::default() };
    }

    /// Returns whether this change is to be told.
    pub(super) fn note_member(&mut self, change: &MemberChange) -> bool {
        match change.state {
            Some(_) => self.members.insert(change.id.clone(), change.clone()),
            None => self.members.remove(&change.id),
        };
        self.epoch.is_some()
    }

    pub(super) fn note(&mut self, task: &TaskName, what: Happened) {
        self.noted.extend(self.epoch.map(|_| TaskEvent { task: task.clone(), what }));
    }

    /// Tells the start of a run that enters the journal, or gets an end without that. Only the first call for a run counts.
    pub(super) fn note_start(&mut self, task: &TaskName, id: RunId, tasks: &Tasks) {
        if self.epoch.is_none() || self.open.contains_key(&id) {
            return;
        }
        // The end of one of Terraform's own commands is no event of the task.
        let Some(run) = tasks.view().active_run(task).filter(|run| run.id == id && run.trigger != Trigger::Terraform)
        else {
            return;
        };
        let run = ActiveRun { cancelled_by: None, ..run };
        self.note(task, Happened::Started(run.clone()));
        self.open.insert(id, Open { task: task.clone(), run, last: None });
    }

    /// Tells that a run is cancelled. Only the first caller that cancels it counts.
    pub(super) fn note_cancel(&mut self, task: &TaskName, id: RunId, by: &str, tasks: &Tasks) {
        self.note_start(task, id, tasks);
        if let Some(Open { run, .. }) = self.open.get_mut(&id).filter(|open| open.run.cancelled_by.is_none()) {
            run.cancelled_by = Some(by.to_owned());
            let cancelled = Happened::Cancelled(run.clone());
            self.note(task, cancelled);
        }
    }

    /// Remembers the outcome of an attempt, in case its run ends without an entry in any history.
    pub(super) fn note_attempt(&mut self, id: RunId, outcome: &Outcome, exit_code: Option<i32>) {
        if let Some(open) = self.open.get_mut(&id) {
            open.last = Some((outcome.clone(), exit_code));
            self.doubtful.push(id);
        }
    }

    /// Tells the ends of runs and the drift that are new in this history since the last call.
    pub(super) fn note_history(&mut self, task: &TaskName, history: &SavedHistory) {
        if self.epoch.is_none() {
            return;
        }
        let newest = history.events.front().map(|it| (it.id, it.epoch));
        let drifts_since = drifts_since(history.drift.as_ref());
        let before = self.cursors.insert(task.clone(), Cursor { newest, drifts_since }).unwrap_or_default();
        let is_new = |event: &&RunEvent| before.newest.is_none_or(|(id, _)| id != event.id);
        let new = history.events.iter().take_while(is_new).count();
        // The real end of a cancelled run that was adopted replaces the one from the take-over.
        let is_replaced = history.events.get(new).is_some_and(|it| before.newest != Some((it.id, it.epoch)));
        for place in (0..new + usize::from(is_replaced)).rev() {
            self.open.remove(&history.events[place].id);
            self.note(task, Happened::ended(&history.events[place], history.events.range(place + 1..)));
        }
        if drifts_since != before.drifts_since
            && let Some(drift) = &history.drift
        {
            self.note(task, Happened::Drift(drift.clone()));
        }
    }

    /// Tells which holds of a task are released, and which are new.
    pub(super) fn note_holds(&mut self, task: &TaskName, before: &[Hold], after: &[Hold]) {
        let lacks = |holds: &[Hold], hold: &Hold| {
            !holds.iter().any(|it| (it.reason, it.since_ms, it.run) == (hold.reason, hold.since_ms, hold.run))
        };
        let released = before.iter().filter(|hold| lacks(after, hold)).cloned().map(Happened::Released);
        let placed = after.iter().filter(|hold| lacks(before, hold)).cloned().map(Happened::Held);
        for what in released.chain(placed) {
            self.note(task, what);
        }
    }

    /// Forgets a removed task. Its run gets its end here if it is between two attempts.
    pub(super) fn note_removed(&mut self, task: &TaskName) {
        self.cursors.remove(task);
        self.doubtful.extend(self.open.iter().filter(|(_, open)| open.task == *task).map(|(run, _)| *run));
    }

    /// The events of the decisions so far. Call it when the changed histories are written.
    pub(super) fn take(&mut self, tasks: &Tasks, now: DateTime<Local>) -> Vec<TaskEvent> {
        for run in std::mem::take(&mut self.doubtful) {
            if self.open.contains_key(&run)
                && !tasks.view().is_open(run)
                && let Some((open, epoch)) = self.open.remove(&run).zip(self.epoch)
            {
                self.noted.push(open.end(epoch, now));
            }
        }
        std::mem::take(&mut self.noted)
    }
}

impl Open {
    /// The end of a run that no history has.
    fn end(self, epoch: Epoch, now: DateTime<Local>) -> TaskEvent {
        let Self { task, run, last } = self;
        let (outcome, exit_code) = last.unwrap_or_else(|| (Outcome::Interrupted("the task is gone".to_owned()), None));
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
        TaskEvent { task, what: Happened::Ended { event, recovers: false } }
    }
}

fn drifts_since(drift: Option<&DriftState>) -> Option<DateTime<Local>> {
    Some(drift?.found.as_ref()?.since)
}

#[cfg(test)]
mod tests;
