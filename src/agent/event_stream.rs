//! The latest events in order, as the leader saw them, for `/v1/events`. Only [`EventStream::follow`] does I/O.
//!
//! Entries are numbered from 1 in each epoch, so epoch and number identify an entry for ever. A new leader starts with
//! the known results of runs of the epoch before, and with members that are not alive. So clients can get these events
//! twice, but miss none.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chrono::{DateTime, Utc};
use quorate_proto::MemberId;
use tokio::sync::watch;

use super::snapshot::ClusterSnapshot;
use crate::clock;
use crate::cluster::member::MemberState;
use crate::hold::Hold;
use crate::report::tasks_snapshot::TasksSnapshot;
use crate::run::plans::PlanView;
use crate::task::drift::DriftState;
use crate::task::report::{ActiveRun, CutShort, EVENTS_SHOWN, RunEvent};
use crate::task::{TaskName, TaskReport, Trigger};

/// Limit of stored entries: some minutes of a busy cluster.
const ENTRIES_MAX: usize = 2_000;
/// Limit of entries that are taken over from the epoch before.
const FORMER_MAX: usize = 500;

/// An event of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterEvent {
    /// An agent began to lead.
    Leads {
        /// The leader.
        leader: MemberId,
        /// The reason, for people.
        why: String,
    },
    /// The state of a member has changed, or the member is gone.
    Member {
        /// The member.
        id: MemberId,
        /// `None`: it is no longer a member.
        state: Option<MemberState>,
        /// Whether it is a voter.
        voter: bool,
    },
    /// A run began.
    Started {
        /// The task.
        task: TaskName,
        /// The run.
        run: ActiveRun,
    },
    /// Somebody has cancelled a run, which ends within its grace.
    Cancelled {
        /// The task.
        task: TaskName,
        /// The run.
        run: ActiveRun,
    },
    /// A run has ended.
    Ended {
        /// The task.
        task: TaskName,
        /// The result.
        event: RunEvent,
    },
    /// A drift check has found drift, or no more drift.
    Drift {
        /// The task.
        task: TaskName,
        /// The result.
        state: DriftState,
    },
    /// A task is held or marked, or that is over.
    Hold {
        /// The task.
        task: TaskName,
        /// The hold or mark.
        hold: Hold,
        /// It is over.
        is_released: bool,
    },
    /// Something happened to a plan that has to be approved.
    Plan {
        /// The task.
        task: TaskName,
        /// The event.
        what: PlanEvent,
        /// The plan.
        plan: Arc<PlanView>,
    },
}

/// Events of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanEvent {
    /// It waits for a person.
    Waits,
    /// It is approved.
    Approved,
    /// It is rejected.
    Rejected,
    /// The plan is gone, because it was applied or a run found that nothing needs approval.
    Gone,
}

impl PlanEvent {
    /// The name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waits => "waits",
            Self::Approved => "approved",
            Self::Rejected => "rejected",
            Self::Gone => "gone",
        }
    }

    fn of(plan: &PlanView) -> Self {
        match &plan.decision {
            None => Self::Waits,
            Some(decision) if decision.approved => Self::Approved,
            Some(_) => Self::Rejected,
        }
    }
}

/// One entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its number in the epoch.
    pub number: u64,
    /// When this agent saw it.
    pub at: DateTime<Utc>,
    /// The event.
    pub happened: ClusterEvent,
}

/// The entries after a given one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The epoch of all entries.
    pub epoch: u64,
    /// The entries in order.
    pub entries: Vec<Entry>,
    /// Entries in between are missing, because they are no longer stored.
    pub gap: bool,
    /// The number of the last entry that a client has seen after this batch.
    pub upto: u64,
}

#[derive(Debug, Default)]
struct Ring {
    /// `None`: this agent has not led yet.
    epoch: Option<u64>,
    /// Whether this agent leads. The lease may be suspended for a moment, and then the numbers continue.
    leading: bool,
    newest: u64,
    /// The newest epoch before this one. Ends of its runs are reported again.
    former: Option<u64>,
    /// Some of those ends are missing.
    was_cut: bool,
    entries: VecDeque<Entry>,
    members: BTreeMap<MemberId, (MemberState, bool)>,
    tasks: Vec<Arc<TaskReport>>,
    plans: BTreeMap<TaskName, Arc<PlanView>>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct EventStream {
    ring: Mutex<Ring>,
}

impl EventStream {
    fn ring(&self) -> MutexGuard<'_, Ring> {
        // No code panics while it holds the lock halfway through a change.
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Observes everything that the agent publishes, for as long as the agent lives.
    pub(super) async fn follow(
        self: Arc<Self>,
        mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        mut tasks: watch::Receiver<Arc<TasksSnapshot>>,
    ) {
        loop {
            let changed = tokio::select! {
                changed = cluster.changed() => changed,
                changed = tasks.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
            let (cluster, tasks) = (cluster.borrow_and_update().clone(), tasks.borrow_and_update().clone());
            self.observe(&cluster, &tasks, clock::utc());
        }
    }

    /// Adds entries for everything that has changed in the current state.
    pub fn observe(&self, cluster: &ClusterSnapshot, tasks: &TasksSnapshot, now: DateTime<Utc>) {
        let mut ring = self.ring();
        ring.leading = tasks.leading && cluster.leading;
        if !ring.leading {
            return;
        }
        let epoch = cluster.view.epoch.0;
        if ring.epoch == Some(epoch) {
            ring.see_members(cluster, now);
            ring.see_tasks(tasks, now);
            ring.see_plans(tasks, now);
        } else {
            *ring = Ring { epoch: Some(epoch), leading: true, ..Ring::default() };
            ring.begin(cluster, tasks, now);
        }
    }

    /// The entries after the given one, at most `max`. For an entry of an earlier epoch these are all stored entries.
    /// Without an entry the batch is empty, and later calls continue from it. `None`: this agent does not lead.
    pub fn after(&self, entry: Option<(u64, u64)>, max: usize) -> Option<Batch> {
        let ring = self.ring();
        let epoch = ring.epoch.filter(|_| ring.leading)?;
        let (from, gap) = match entry {
            None => (ring.newest, false),
            Some((of, number)) if of == epoch => {
                let oldest = ring.entries.front().map_or(ring.newest, |entry| entry.number - 1);
                (number.min(ring.newest), number < oldest || number > ring.newest)
            }
            Some((of, _)) => {
                let is_older = ring.former.is_some_and(|former| of < former || of == former && ring.was_cut);
                (0, is_older || ring.entries.front().is_some_and(|entry| entry.number > 1))
            }
        };
        let entries: Vec<Entry> = ring.entries.iter().filter(|entry| entry.number > from).take(max).cloned().collect();
        let upto = entries.last().map_or(ring.newest, |entry| entry.number);
        Some(Batch { epoch, entries, gap, upto })
    }
}

impl Ring {
    fn push(&mut self, happened: ClusterEvent, now: DateTime<Utc>) {
        self.newest += 1;
        self.entries.push_back(Entry { number: self.newest, at: now, happened });
        if self.entries.len() > ENTRIES_MAX {
            self.entries.pop_front();
        }
    }

    fn begin(&mut self, cluster: &ClusterSnapshot, tasks: &TasksSnapshot, now: DateTime<Utc>) {
        let all = || tasks.tasks.iter().flat_map(|task| task.events.iter().map(|event| (&task.name, event)));
        let epoch = cluster.view.epoch.0;
        let former = all().map(|(_, event)| event.epoch).filter(|of| *of < epoch).max();
        let mut ended: Vec<_> =
            all().filter(|(_, event)| Some(event.epoch) == former || event.epoch == epoch).collect();
        ended.sort_by_key(|(task, event)| (event.end_time, *task));
        // The report of a task has only its newest events, so older ones may be missing.
        let is_whole = |task: &TaskReport| {
            task.events.len() < EVENTS_SHOWN || task.events.iter().any(|event| Some(event.epoch) < former)
        };
        self.was_cut = ended.len() > FORMER_MAX || !tasks.tasks.iter().all(|task| is_whole(task));
        self.former = former;
        for (task, event) in ended.iter().skip(ended.len().saturating_sub(FORMER_MAX)) {
            self.push(ClusterEvent::Ended { task: (*task).clone(), event: (*event).clone() }, event.end_time.to_utc());
        }
        let (leader, why) = (cluster.view.observer.clone(), cluster.leader_why.clone());
        self.push(ClusterEvent::Leads { leader, why }, now);
        self.members = members(cluster);
        // The state of these members changed before this agent led. Most important is the state of the former leader.
        for (id, (state, voter)) in self.members.clone() {
            if state != MemberState::Alive {
                self.push(ClusterEvent::Member { id, state: Some(state), voter }, now);
            }
        }
        for task in &tasks.tasks {
            self.see_holds(&task.name, &[], &task.holds, now);
            if let Some(run) = reported_run(task) {
                self.push(ClusterEvent::Started { task: task.name.clone(), run: run.clone() }, now);
            }
        }
        self.tasks.clone_from(&tasks.tasks);
        // Waiting plans are reported again, so that nobody misses a plan to decide about.
        self.see_plans(tasks, now);
    }

    fn see_plans(&mut self, tasks: &TasksSnapshot, now: DateTime<Utc>) {
        let before = std::mem::replace(&mut self.plans, tasks.plans.clone());
        for (task, plan) in &tasks.plans {
            if before.get(task) != Some(plan) {
                let (task, what, plan) = (task.clone(), PlanEvent::of(plan), plan.clone());
                self.push(ClusterEvent::Plan { task, what, plan }, now);
            }
        }
        for (task, plan) in before.into_iter().filter(|(task, _)| !tasks.plans.contains_key(task)) {
            self.push(ClusterEvent::Plan { task, what: PlanEvent::Gone, plan }, now);
        }
    }

    fn see_holds(&mut self, task: &TaskName, before: &[Hold], after: &[Hold], now: DateTime<Utc>) {
        let key = |hold: &Hold| (hold.reason, hold.since_ms);
        for (holds, others, is_released) in [(before, after, true), (after, before, false)] {
            for hold in holds.iter().filter(|hold| !others.iter().any(|other| key(other) == key(hold))) {
                self.push(ClusterEvent::Hold { task: task.clone(), hold: hold.clone(), is_released }, now);
            }
        }
    }

    fn see_members(&mut self, cluster: &ClusterSnapshot, now: DateTime<Utc>) {
        let members = members(cluster);
        if members == self.members {
            return;
        }
        let before = std::mem::replace(&mut self.members, members.clone());
        for (id, (state, voter)) in &members {
            if before.get(id) != Some(&(*state, *voter)) {
                self.push(ClusterEvent::Member { id: id.clone(), state: Some(*state), voter: *voter }, now);
            }
        }
        for id in before.into_keys().filter(|id| !members.contains_key(id)) {
            self.push(ClusterEvent::Member { id, state: None, voter: false }, now);
        }
    }

    fn see_tasks(&mut self, tasks: &TasksSnapshot, now: DateTime<Utc>) {
        let before = std::mem::replace(&mut self.tasks, tasks.tasks.clone());
        // Tasks rarely change their places.
        let by_name = LazyCell::new(|| before.iter().map(|task| (&task.name, task)).collect::<BTreeMap<_, _>>());
        let mut unmatched = before.len();
        for (place, task) in tasks.tasks.iter().enumerate() {
            let in_place = before.get(place).filter(|old| Arc::ptr_eq(old, task) || old.name == task.name);
            let old = if unmatched == 0 { None } else { in_place.or_else(|| by_name.get(&task.name).copied()) };
            unmatched -= usize::from(old.is_some());
            // The report of an unchanged task is the same object.
            if old.is_some_and(|old| Arc::ptr_eq(old, task)) {
                continue;
            }
            let known: BTreeSet<_> = old.iter().flat_map(|old| old.events.iter().map(|event| event.id)).collect();
            // A task that is new in the list may have been created again, with events.
            for event in task.events.iter().rev().filter(|event| !known.contains(&event.id)) {
                self.push(ClusterEvent::Ended { task: task.name.clone(), event: event.clone() }, now);
            }
            let drift =
                |report: &TaskReport| report.drift.as_ref().and_then(|drift| drift.found.as_ref()).map(|it| it.since);
            if let Some(state) = task.drift.clone().filter(|_| old.is_none_or(|old| drift(old) != drift(task)))
                && (state.found.is_some() || old.is_some())
            {
                self.push(ClusterEvent::Drift { task: task.name.clone(), state }, now);
            }
            self.see_holds(&task.name, old.map_or(&[], |old| old.holds.as_slice()), &task.holds, now);
            let was = old.and_then(|old| old.run.as_ref());
            if let Some(check) =
                was.filter(|was| is_drift_check(was) && task.run.as_ref().is_none_or(|run| run.id != was.id))
            {
                let event = drift_check_ended(check, task, old.and_then(|old| old.drift.as_ref()), self.epoch, now);
                self.push(ClusterEvent::Ended { task: task.name.clone(), event }, now);
            }
            let Some(run) = reported_run(task) else { continue };
            if was.is_none_or(|was| was.id != run.id) {
                self.push(ClusterEvent::Started { task: task.name.clone(), run: run.clone() }, now);
            }
            if run.cancelled_by.is_some() && was.is_none_or(|was| was.id != run.id || was.cancelled_by.is_none()) {
                self.push(ClusterEvent::Cancelled { task: task.name.clone(), run: run.clone() }, now);
            }
        }
    }
}

/// The current run of a task, unless it is one of Terraform's own commands, whose end is no event of the task.
fn reported_run(task: &TaskReport) -> Option<&ActiveRun> {
    task.run.as_ref().filter(|run| run.trigger != Trigger::Terraform)
}

fn is_drift_check(run: &ActiveRun) -> bool {
    run.trigger == Trigger::DriftCheck
}

/// The end of a drift check, which is no event of its task. `before`: the result of the previous check.
fn drift_check_ended(
    check: &ActiveRun,
    task: &TaskReport,
    before: Option<&DriftState>,
    epoch: Option<u64>,
    now: DateTime<Utc>,
) -> RunEvent {
    let state = task.drift.as_ref().filter(|state| before.is_none_or(|before| before.checked != state.checked));
    let error = match state {
        Some(state) => state.error.clone(),
        None => Some("the drift check was interrupted".to_owned()),
    };
    RunEvent {
        id: check.id,
        success: error.is_none(),
        start_time: check.start_time,
        end_time: now.into(),
        error,
        epoch: epoch.unwrap_or_default(),
        trigger: check.trigger.as_str().to_owned(),
        cut_short: state.is_none().then_some(CutShort::Interrupted),
        asked_by: None,
        resources: None,
        changed: None,
        agent: check.agent.clone(),
        exit_code: None,
        revision: None,
    }
}

fn members(cluster: &ClusterSnapshot) -> BTreeMap<MemberId, (MemberState, bool)> {
    cluster.view.members.iter().map(|member| (member.id.clone(), (member.state, member.voter))).collect()
}

#[cfg(test)]
pub(super) mod tests;
