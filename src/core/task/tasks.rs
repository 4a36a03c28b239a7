//! The state machine for all tasks: inputs and the time go in, [`Output`]s come out.
//!
//! - **A lease begins**: every enabled task gets a trigger, in the order of the configuration. A command with a schedule
//!   gets one only if it was due while there was no leader, or if its run was interrupted. If a run of a former leader may
//!   still be alive, only its task waits for it. Unlike in CTS, a failed first run is retried like any
//!   other, because a failure never ends the process.
//! - **A lease ends**: pending triggers, timers and retries are dropped, because the next leader starts the tasks.
//!   Running processes are remembered until their end, so that a regained lease does not start a second one.
//! - **An interrupted run** is no failure, and has an event only if it had begun. If this agent leads, the task runs
//!   again.
//! - **Order**: tasks start in the order in which they become due, at most `max_parallel` at a time.
//!
//! # Steps of the wall clock
//!
//! Each moment of a schedule comes once. The clock is checked every [`CLOCK_CHECK_INTERVAL`], so after a step forward
//! over such a moment the task runs once, late by at most that. After a step back, past moments do not come again, and
//! the task waits for the next new one. Only a step back of more than three hours counts as the correction of a wrong
//! clock, and the schedule starts again from the corrected time.

mod cancel;
mod data;
mod definitions;
mod drift;
mod flow;
mod holds;
mod placement;
mod reports;
mod requests;
mod trials;
mod version;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::Epoch;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;

pub use self::cancel::Cancelling;
pub use self::placement::AdoptedRun;
use super::assigner::Assigner;
use super::consul_data::{Data, Query};
use super::history::SavedHistory;
use super::members::{self, MemberInput};
use super::output::{Level, Log, Outcome, Output, Trigger};
use super::report::CutShort;
use super::slot::{Moment, RunWait, Slot};
use super::spec::{Condition, TaskSpec};
use crate::cluster::{ClusterVersion, Now};
use crate::hold;
use crate::rules::Rules;
use crate::task::{RunId, TaskName};

/// How often the wall clock is checked while a schedule waits. Timers do not notice when somebody sets it.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Settings of this module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The most processes at the same time. With more, a new leader is ready sooner, but the load on the machine and on
    /// the used APIs is higher. 0 counts as 1.
    pub max_parallel: usize,
    /// Run every task when a new leader begins, also if nothing has changed (CTS's behaviour).
    pub take_over_all: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { max_parallel: 8, take_over_all: false }
    }
}

/// A run that a former leader started and whose end nobody saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    /// Name of the task.
    pub task: TaskName,
    /// It may live until this moment of `Now::mono` (W in docs/protocol.md, "Runs and fencing").
    pub until: Duration,
    /// The reason for waiting, as text.
    pub text: String,
}

/// Why a command to the tasks was refused. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// No such task.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The task has a current process; try again when that has ended.
    #[error("task '{0}' is active and cannot be updated at this time")]
    Active(TaskName),
    /// The task is disabled; enable it first.
    #[error("task '{0}' is disabled, enable it to run it: quorate task enable {0}")]
    Disabled(TaskName),
    /// The task has no run.
    #[error("task '{0}' is not running: there is nothing to cancel{1}")]
    Idle(TaskName, String),
    /// This agent does not lead; ask the leader.
    #[error("this agent does not lead")]
    NotLeading,
}

/// All tasks of the configuration.
#[derive(Debug)]
pub struct Tasks {
    pub(super) settings: Settings,
    pub(crate) rules: Rules,
    rng: StdRng,
    slots: Vec<Slot>,
    lease: Option<Epoch>,
    stopping: bool,
    only_trials: bool,
    is_paused: bool,
    version: ClusterVersion,
    /// The holds and marks, by task. They may be older than their task.
    holds: BTreeMap<TaskName, Vec<hold::Hold>>,
    pub(super) sources: Sources,
    outputs: VecDeque<Output>,
    /// Chooses executors; `None`: this agent runs everything.
    assigner: Option<Assigner>,
    /// The last ticket that was given out.
    tickets: u64,
    /// The last reading of the clocks.
    last: Option<Moment>,
}

/// The newest inputs from the cluster and from Consul.
#[derive(Debug, Default)]
pub(super) struct Sources {
    pub(super) members: Option<Value>,
    /// The last answer to each query.
    data: BTreeMap<Query, Arc<Data>>,
    /// Queries that fail at the moment, and why.
    faults: BTreeMap<Query, String>,
}

impl Tasks {
    /// Takes the tasks in order of configuration. `seed` makes run ids and jitter: it must differ between processes.
    pub fn new(specs: Vec<TaskSpec>, settings: Settings, seed: [u8; 32]) -> Self {
        let mut tasks = Self {
            settings,
            rules: Rules::default(),
            rng: StdRng::from_seed(seed),
            slots: Vec::new(),
            lease: None,
            stopping: false,
            only_trials: false,
            is_paused: false,
            version: ClusterVersion::default(),
            holds: BTreeMap::new(),
            sources: Sources::default(),
            outputs: VecDeque::new(),
            assigner: None,
            tickets: 0,
            last: None,
        };
        tasks.define_all(specs);
        tasks
    }

    /// This agent leads from now on: every enabled task runs once, unless nothing it depends on has changed. A command
    /// with a schedule does not. A task that was due while there was no leader runs in any case.
    pub fn handle_lease(&mut self, epoch: Epoch, unfinished: Vec<Unfinished>, now: Now, wall: DateTime<Local>) {
        self.handle_lease_with(epoch, unfinished, BTreeMap::new(), now, wall);
    }

    /// The same, but these tasks are blocked from the start, each for its reason: see [`Tasks::block`].
    pub fn handle_lease_with(
        &mut self,
        epoch: Epoch,
        unfinished: Vec<Unfinished>,
        blocked: BTreeMap<TaskName, String>,
        now: Now,
        wall: DateTime<Local>,
    ) {
        let at = Moment { mono: now.mono, wall };
        self.handle_lease_lost();
        for (task, why) in blocked {
            self.block(&task, Some(why));
        }
        self.lease = Some(epoch);
        // Every leader gives different tickets.
        self.tickets = self.tickets.max(epoch.0.wrapping_shl(32));
        for Unfinished { task, until, text } in unfinished {
            match self.slots.iter_mut().find(|slot| *slot.name() == task) {
                Some(slot) => {
                    let until = slot.obstacles.hold.as_ref().map_or(until, |hold| hold.until.max(until));
                    slot.obstacles.hold = Some(RunWait { until, text: text.clone() });
                    self.log(Level::Info, &task, None, format!("waits: {text}"));
                }
                None => self.log(Level::Warn, &task, None, "has an unfinished run but is not configured".to_owned()),
            }
        }
        if self.only_trials {
            return self.settle(true, at);
        }
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            let promised = slot.requests.promised.take();
            if !slot.definition.is_wanted() {
                slot.requests.serve(promised.map(|(ticket, _)| ticket), Some("the task is disabled"));
                continue;
            }
            slot.continue_schedule(at.wall);
            let missed = slot.missed_tick(at.wall);
            let is_due = missed.is_some() || slot.last_run.interrupted || promised.is_some();
            if slot.definition.spec.runs_only_on_schedule() && !is_due {
                continue;
            }
            if let Some((ticket, by)) = promised {
                slot.requests.add([ticket], by);
            }
            slot.ask(if missed.is_some() { Trigger::Schedule } else { Trigger::TakeOver }, None, at);
            if let Some(tick) = missed {
                slot.schedule.last_tick = Some(tick);
                // The unfinished run of a task that waits may be the run of this tick.
                if slot.obstacles.hold.is_none() {
                    let text = format!("was due at {tick} while there was no leader: it runs now");
                    let name = slot.name().clone();
                    self.log(Level::Info, &name, None, text);
                }
            }
        }
        self.settle(true, at);
    }

    /// Replaces the histories of the tasks by those that former leaders stored. Call it before [`Tasks::handle_lease`].
    /// `interrupted`: tasks whose newest run was interrupted. They run again, even if nothing has changed.
    pub fn restore(&mut self, mut kept: BTreeMap<TaskName, SavedHistory>, interrupted: &BTreeSet<TaskName>) {
        for slot in &mut self.slots {
            slot.history.restore(kept.remove(slot.name()).unwrap_or_default());
            slot.inputs.stale = true;
            slot.requests.promised = None;
            slot.last_run.interrupted = interrupted.contains(slot.name());
            // If the end of a cancelled run was not stored on a majority, this leader adds its event.
            slot.reporting.history_changed = slot.history.record_cancelled();
        }
    }

    /// The history of a task, to be stored for the next leader; `None`: there is no such task.
    pub fn kept(&self, task: &str) -> Option<&SavedHistory> {
        self.slots.iter().find(|slot| slot.name() == task && slot.definition.exists()).map(|slot| slot.history.kept())
    }

    /// This agent leads no longer: nothing starts until the next `handle_lease`.
    pub fn handle_lease_lost(&mut self) {
        self.lease = None;
        self.stopping = false;
        self.slots.iter_mut().for_each(Slot::forget);
        let provisional = self.slots.iter().filter(|slot| slot.definition.provisional);
        for task in provisional.map(|slot| slot.name().clone()).collect::<Vec<_>>() {
            self.undefine(&task);
        }
        self.changed();
    }

    /// Sets the present members, whether this agent leads or not. If they have changed, tasks with the condition
    /// `members` run. Other tasks that use the members get the newest ones at their next start.
    pub fn handle_members(&mut self, members: &[MemberInput], now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let rendered = members::render(members);
        let differs = self.sources.members.as_ref().is_some_and(|before| *before != rendered);
        let first = self.sources.members.is_none();
        if differs {
            self.slots
                .iter_mut()
                .filter(|slot| slot.definition.takes_members())
                .for_each(|slot| slot.inputs.stale = true);
        }
        if differs && self.lease.is_some() {
            let watches = |slot: &&mut Slot| {
                matches!(slot.definition.spec.condition, Condition::Members { .. }) && slot.definition.enabled
            };
            for slot in self.slots.iter_mut().filter(watches) {
                slot.ask(Trigger::Members, slot.definition.spec.buffer, at);
            }
        }
        self.sources.members = Some(rendered);
        self.settle(differs || first, at);
    }

    /// Time has passed.
    pub fn handle_timeout(&mut self, now: Now, wall: DateTime<Local>) {
        self.settle(false, Moment { mono: now.mono, wall });
    }

    /// When `handle_timeout` is due, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.lease?;
        let last = self.last?;
        let ticks = self.slots.iter().filter_map(|slot| slot.schedule.next).min().map(|next| {
            let wait = (next - last.wall).to_std().unwrap_or_default();
            if wait > CLOCK_CHECK_INTERVAL {
                (CLOCK_CHECK_INTERVAL, "look at the wall clock")
            } else {
                (wait, "schedule")
            }
        });
        let ticks = ticks.map(|(wait, why)| (last.mono.saturating_add(wait), why));
        let place = self.assigner.as_ref().and_then(|it| it.poll_timeout(last.mono));
        let place = place.map(|at| (at, "full for too long"));
        self.slots.iter().flat_map(Slot::deadlines).chain(ticks).chain(place).min()
    }

    /// A process that a [`Output::Start`] asked for has ended, or could not be started. Once per `Start`.
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        self.release_capacity(run, &outcome);
        let is_it = |slot: &Slot| slot.is_started() && slot.run.as_ref().is_some_and(|here| here.id == run);
        let Some(index) = self.slots.iter().position(is_it) else {
            self.log(Level::Warn, "", Some(run), "the end of a run that is not active was reported".to_owned());
            return;
        };
        match self.slots[index].after_cancel(outcome) {
            outcome if self.slots[index].own_run().is_none() => self.tried(index, run, outcome, at),
            Outcome::Cancelled(by) => self.cut_short(index, run, CutShort::Cancelled, &by, at),
            outcome if self.slots[index].is_checking() => self.checked(index, run, outcome, at),
            Outcome::Success | Outcome::Drifted(_) => {
                self.slots[index].conclude(true, None, at);
                self.slots[index].last_run.interrupted = false;
                self.log_at(index, Level::Info, run, "run succeeded".to_owned());
            }
            Outcome::Planned(text) => {
                self.slots[index].conclude(true, Some(CutShort::Planned), at);
                self.slots[index].last_run.interrupted = false;
                self.log_at(index, Level::Info, run, text);
            }
            Outcome::Unchanged => {
                let tickets = self.slots[index].run.take().map(|run| run.request.tickets).unwrap_or_default();
                self.slots[index].requests.serve(tickets, None);
                self.slots[index].last_run.interrupted = false;
                self.log_at(
                    index,
                    Level::Info,
                    run,
                    "not needed: nothing has changed since the last successful run".to_owned(),
                );
            }
            Outcome::Interrupted(why) => self.interrupted(index, run, &why, at),
            Outcome::Failure(cause) => self.failed(index, run, &cause, at),
            Outcome::TimedOut(text) => self.cut_short(index, run, CutShort::TimedOut, &text, at),
        }
        // A removed task keeps no events, but a request may wait for the end of its run.
        for slot in self.slots.iter_mut().filter(|slot| slot.definition.removed) {
            report_served(slot, &mut self.outputs);
        }
        self.slots.retain(|slot| !slot.definition.removed || slot.is_started());
        self.settle(true, at);
    }

    /// A hand-over begins. Current runs may end, but nothing new starts, not even retries.
    pub fn stop_starting(&mut self) {
        self.stopping = true;
        self.changed();
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The number of current processes.
    pub fn running(&self) -> usize {
        self.slots.iter().filter(|slot| slot.is_started()).count()
    }

    fn index(&self, task: &str) -> Result<usize, TaskError> {
        let found = self.slots.iter().position(|slot| slot.name() == task && slot.definition.exists());
        found.ok_or_else(|| TaskError::Unknown(task.into()))
    }

    fn changed(&mut self) {
        if self.outputs.back() != Some(&Output::Changed) {
            self.outputs.push_back(Output::Changed);
        }
    }

    fn log_at(&mut self, index: usize, level: Level, run: RunId, text: String) {
        let task = self.slots[index].name().clone();
        self.log(level, &task, Some(run), text);
    }

    fn log(&mut self, level: Level, task: &str, run: Option<RunId>, text: String) {
        // Each event is one line, also if the output of a failed program has several.
        let text = if text.contains('\n') { text.split_whitespace().collect::<Vec<_>>().join(" ") } else { text };
        self.outputs.push_back(Output::Log(Log { level, task: task.into(), run, text }));
    }
}

/// Reports the tickets whose run is over. `Recorded` follows, so that answers can wait until the history is stored.
fn report_served(slot: &mut Slot, outputs: &mut VecDeque<Output>) {
    slot.reporting.history_changed |= !slot.requests.served.is_empty();
    for (ticket, error) in slot.requests.served.drain(..) {
        outputs.push_back(Output::Served { ticket, task: slot.definition.spec.name.clone(), error });
    }
    if std::mem::take(&mut slot.reporting.history_changed) {
        outputs.push_back(Output::Recorded(slot.definition.spec.name.clone()));
    }
}
