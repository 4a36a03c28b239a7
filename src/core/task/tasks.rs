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
//! - **A trial run** is for one caller, who decides afterwards what its result means. It inspects a task, or checks it
//!   before it is created or enabled. It starts like any other run and has no retries. A task that is tried before its
//!   creation is *provisional*: nobody sees it, but it is triggered like any task, so no change during its first run is lost.
//!
//! This file has the inputs. They only change [`slots`] and [`sources`], so several of them make one change. Then [`settle`] starts the runs.
//! [`gate`] finds what is in their way. [`ending`] decides what the end of an attempt means.
//!
//! # Steps of the wall clock
//!
//! Each moment of a schedule comes once. The clock is checked every [`CLOCK_CHECK_INTERVAL`], so after a step forward
//! over such a moment the task runs once, late by at most that. After a step back, past moments do not come again, and
//! the task waits for the next new one. Only a step back of more than three hours counts as the correction of a wrong
//! clock, and the schedule starts again from the corrected time. If the clock then returns, its last moment is not repeated.

mod ending;
mod gate;
mod outbox;
mod rollout;
mod settle;
mod slots;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local, Utc};
use quorate_proto::{Epoch, MemberId};
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::ending::Ending;
use self::outbox::Outbox;
use self::settle::run_id;
use self::slots::{SlotId, Slots};
pub(crate) use self::sources::Answer;
use self::sources::{Sources, concerns, follow};
use super::fingerprint::digest;
use super::history::{Basis, History};
use super::manual::ManualRun;
use super::members::{self, MemberInput};
use super::report::{ActiveRun, Activity, RunEvent, RunResult, TaskReport};
use super::resource_changes::ResourceChanges;
use super::slot::{
    Approval, Attempt, BufferState, Definition, Former, Moment, PendingTrigger, Run, RunRequest, RunWait, Slot, Step,
    Trial,
};
use super::spec::{Condition, Executor, Guards};
use super::{
    Accepted, Assigner, ChangedKind, Cron, Data, Fingerprint, Inputs, Level, MODULE_HASH, Obstacle, ObstacleKind,
    Outcome, Output, Query, RunId, RunKind, SavedHistory, TaskName, TaskSpec, Trigger,
};
use crate::cluster::version::TooOld;
use crate::cluster::{ClusterVersion, Feature};
use crate::hold::Hold;
use crate::revision::RevisionId;
use crate::rollout::{Blocks, Targets};
use crate::rules::{Rule, Rules};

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

/// A run of a former leader that goes on under this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedRun {
    /// The task.
    pub task: TaskName,
    /// The id of the run.
    pub run: RunId,
    /// Its executor.
    pub executor: MemberId,
    /// Its trigger.
    pub trigger: Trigger,
    /// When it was decided.
    pub began: DateTime<Local>,
    /// 0, or the number of the retry.
    pub attempt: u32,
    /// The promises that this run fulfils. Requests after its start have another run.
    pub tickets: Vec<u64>,
    /// [`Inputs::hash`](crate::task::Inputs::hash) at its start. `None`: its leader did not store it.
    pub inputs: Option<Fingerprint>,
    /// The hashed names of its instances, if its leader has stored them.
    pub instances: Option<BTreeSet<u64>>,
}

/// A run that ends because it was cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cancelling {
    /// Its event, if it ends at this moment.
    pub event: RunEvent,
    /// A process is under way and must be stopped; otherwise the run is over.
    pub started: bool,
    /// The trigger that runs the task again after this run.
    pub queued: Option<Trigger>,
    /// The queued run was requested and promised.
    pub promised: bool,
    /// The run before it.
    pub before: Option<RunId>,
    /// A hash of what its condition sees now.
    pub watched: Fingerprint,
    /// Its task is deleted, so nothing of the run is stored.
    pub deleted: bool,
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
    slots: Slots,
    lease: Option<Epoch>,
    stopping: bool,
    only_trials: bool,
    /// An input has changed something since [`Self::settle`].
    is_unsettled: bool,
    pause: Option<Obstacle>,
    /// The obstacles that the coordinator has found.
    placed: BTreeMap<TaskName, BTreeMap<ObstacleKind, Obstacle>>,
    version: ClusterVersion,
    /// The holds and marks, by task. They may be older than their task.
    holds: BTreeMap<TaskName, Vec<Hold>>,
    pub(super) sources: Sources,
    blocks: Blocks,
    targets: Targets,
    outbox: Outbox,
    /// Chooses executors; `None`: this agent runs everything.
    assigner: Option<Assigner>,
    /// The last ticket that was given out.
    tickets: u64,
    /// The last reading of the clocks.
    last: Option<Moment>,
}

impl Tasks {
    /// Takes the tasks in order of configuration. `seed` makes run ids and jitter: it must differ between processes.
    pub fn new(specs: Vec<TaskSpec>, settings: Settings, seed: [u8; 32]) -> Self {
        let mut tasks = Self {
            settings,
            rules: Rules::default(),
            rng: StdRng::from_seed(seed),
            slots: Slots::default(),
            lease: None,
            stopping: false,
            only_trials: false,
            is_unsettled: false,

            pause: None,
            placed: BTreeMap::new(),
            version: ClusterVersion::default(),
            holds: BTreeMap::new(),
            sources: Sources::default(),
            blocks: Blocks::default(),
            targets: Targets::default(),
            outbox: Outbox::default(),
            assigner: None,
            tickets: 0,
            last: None,
        };
        tasks.define_all(specs);
        tasks
    }

    // The leadership.

    /// This agent leads from now on: every enabled task runs once, unless nothing it depends on has changed. A command
    /// with a schedule does not. A task that was due while there was no leader runs in any case.
    pub fn handle_lease(&mut self, epoch: Epoch, unfinished: Vec<Unfinished>, at: Moment) {
        self.forget_lease();
        self.lease = Some(epoch);
        // Every leader gives different tickets.
        self.tickets = self.tickets.max(epoch.0.wrapping_shl(32));
        for Unfinished { task, until, text } in unfinished {
            match self.slots.named(&task).map(|id| &mut self.slots[id]) {
                Some(slot) => {
                    let until = slot.former_run.as_ref().map_or(until, |hold| hold.until.max(until));
                    slot.former_run = Some(RunWait::new(until, text.clone(), at));
                    self.outbox.log(Level::Info, &task, None, format!("waits: {text}"));
                }
                None => {
                    self.outbox.log(Level::Warn, &task, None, "has an unfinished run but is not configured".to_owned());
                }
            }
        }
        self.is_unsettled = true;
        if self.only_trials {
            return;
        }
        for slot in self.slots.iter_mut() {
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
            if let Some(tick) = missed {
                slot.require_run(tick);
            }
            slot.ask(if missed.is_some() { Trigger::Schedule } else { Trigger::TakeOver }, None, at);
            if let Some(tick) = missed {
                slot.schedule.last_tick = Some(tick);
                // The unfinished run of a task that waits may be the run of this tick.
                if slot.former_run.is_none() {
                    let text = format!("was due at {tick} while there was no leader: it runs now");
                    self.outbox.log(Level::Info, slot.name(), None, text);
                }
            }
        }
    }

    /// Replaces the histories of the tasks by those that former leaders stored. Call it before [`Tasks::handle_lease`].
    /// `interrupted`: tasks whose newest run was interrupted. They run again, even if nothing has changed.
    pub fn restore(&mut self, mut kept: BTreeMap<TaskName, SavedHistory>, interrupted: &BTreeSet<TaskName>) {
        for slot in self.slots.iter_mut() {
            slot.history.restore(kept.remove(slot.name()).unwrap_or_default());
            slot.stored_sync = slot.history.kept().sync.clone();
            slot.inputs.stale = true;
            slot.requests.promised = None;
            slot.last_run.interrupted = interrupted.contains(slot.name());
            // If the end of a cancelled run was not stored on a majority, this leader adds its event.
            slot.history_changed = slot.history.record_cancelled();
        }
    }

    /// A former leader promised a run of this task under this ticket; the next lease starts it. `by` is for people.
    pub fn note_promise(&mut self, task: &str, ticket: u64, by: Option<String>, accepted: Accepted) {
        if let Some(requests) = self.slots.named(task).map(|id| &mut self.slots[id].requests) {
            (requests.promised, requests.overruling) = (Some((ticket, by)), Some((ticket, accepted)));
        }
    }

    /// A run of a former leader is over, and nobody saw its end. Adds it to the events of its task. Returns whether it
    /// is new.
    pub fn note_cut_off(&mut self, task: &str, event: RunEvent) -> bool {
        let Ok(id) = self.existing(task) else { return false };
        let slot = &mut self.slots[id];
        let is_news = slot.history.record_cut_off(event, Basis::default());
        if is_news {
            self.outbox.push(Output::Recorded(slot.name().clone()));
            self.outbox.changed();
        }
        is_news
    }

    /// The same for a scheduled command that has succeeded, and has served the request with this ticket. Its task runs only
    /// for a later request or tick.
    pub fn note_late_success(&mut self, task: &str, mut event: RunEvent, ticket: Option<u64>, at: Moment) -> bool {
        let is_scheduled = |slot: &Slot| slot.definition.exists() && slot.definition.spec.runs_only_on_schedule();
        let Some(id) = self.slots.named_if(task, is_scheduled) else { return self.note_cut_off(task, event) };
        event.tickets.extend(ticket);
        event.asked_by = ticket.and_then(|ticket| self.slots[id].requests.serve_former(ticket));
        let is_news = self.note_cut_off(task, event);
        self.slots[id].drop_repeat(at);
        is_news
    }

    /// A hand-over begins. Current runs may end, but nothing new starts, not even retries.
    pub fn stop_starting(&mut self) {
        (self.stopping, self.is_unsettled) = (true, true);
        self.slots.touch_all();
    }

    /// This agent leads no longer: nothing starts until the next `handle_lease`.
    pub fn handle_lease_lost(&mut self) {
        self.placed.clear();
        self.forget_lease();
    }

    fn forget_lease(&mut self) {
        self.lease = None;
        self.stopping = false;
        self.slots.iter_mut().for_each(Slot::forget);
        let provisional = self.slots.iter().filter(|slot| slot.definition.provisional);
        for task in provisional.map(|slot| slot.name().clone()).collect::<Vec<_>>() {
            self.undefine(&task);
        }
        self.outbox.changed();
    }

    /// Nothing but trial runs starts from now on, and they start on this agent.
    pub fn start_only_trials(&mut self) {
        self.only_trials = true;
    }

    // Definitions.

    /// Takes over a new configuration. A task with a known name keeps its events and its run. Its new settings apply
    /// from its next start, and `enabled` at once. A new task waits for its first
    /// trigger. A removed task starts nothing more and disappears when its process has ended.
    pub fn replace(&mut self, specs: Vec<TaskSpec>, at: Moment) {
        self.catch_up(at);
        self.define_all(specs);
    }

    /// Like [`Self::replace`] with one more task at the end. It does not copy or compare the other tasks.
    pub fn add(&mut self, spec: TaskSpec, at: Moment) {
        self.catch_up(at);
        self.define(spec);
    }

    /// Like [`Self::replace`] without this task, which may be provisional.
    pub fn remove(&mut self, task: &str, at: Moment) {
        self.catch_up(at);
        self.undefine(task);
    }

    /// A change is made at the present time: ticks up to now belong to the old schedules, later ones to the new.
    fn catch_up(&mut self, at: Moment) {
        if self.rules.keep(Rule::ScheduleFromNow) {
            self.pass_time(at);
        }
        self.is_unsettled = true;
    }

    fn define_all(&mut self, specs: Vec<TaskSpec>) {
        let mut names = BTreeSet::new();
        for spec in specs {
            if names.insert(spec.name.clone()) {
                self.define(spec);
            } else {
                self.outbox.log(
                    Level::Error,
                    &spec.name,
                    None,
                    "is configured twice, the second is ignored".to_owned(),
                );
            }
        }
        for id in self.slots.ids() {
            if names.contains(self.slots[id].name()) {
                continue;
            }
            let slot = self.slots.remove(id);
            if slot.definition.provisional && !slot.definition.removed {
                self.slots.push(slot);
            } else {
                self.retire(slot);
            }
        }
        self.forget_removed();
    }

    /// Defines a task, which comes after all others. It keeps what a task of this name had.
    fn define(&mut self, spec: TaskSpec) -> SlotId {
        self.sources.order.undefine();
        let cron = self.cron_of(&spec);
        let Some(before) = self.slots.named(&spec.name) else { return self.slots.push(Slot::new(spec, cron)) };
        let mut slot = self.slots.remove(before);
        if slot.definition.removed {
            // This is another task with the same name. It inherits only the process that has not ended.
            slot.history = History::default();
            slot.run.iter_mut().for_each(|run| run.former = Some(Former::Task));
        }
        let old = &slot.definition.spec;
        let is_same_schedule = old.runs_only_on_schedule() && old.condition == spec.condition;
        if let Some(last) = self.last.filter(|_| spec.runs_only_on_schedule() && !is_same_schedule) {
            slot.drop_former_triggers(last);
        }
        slot.definition.enabled = spec.enabled;
        if let Some(last) = self.last.filter(|_| !slot.definition.enabled) {
            slot.drop_pending(last);
        }
        slot.set_spec(spec);
        slot.schedule.set(cron);
        (slot.definition.removed, slot.definition.provisional) = (false, false);
        self.slots.push(slot)
    }

    fn undefine(&mut self, task: &str) {
        let Some(id) = self.slots.named_if(task, |slot| !slot.definition.removed) else { return };
        let slot = self.slots.remove(id);
        self.retire(slot);
        self.forget_removed();
    }

    /// Refuses the requests for a removed task. Its slot stays at the end while it has a process.
    fn retire(&mut self, mut slot: Slot) {
        self.placed.remove(slot.name());
        self.sources.order.undefine();
        self.targets.leave_queue(slot.name());
        slot.requests.refuse("the task is gone");
        if let Some(trial) = slot.trial.take() {
            let outcome = Outcome::Interrupted("the task is gone".to_owned());
            self.outbox.push(Output::Tried { run: trial.id, outcome });
        }
        self.outbox.report_served(&mut slot);
        if slot.is_started() {
            slot.forget();
            slot.definition.removed = true;
            self.slots.push(slot);
        }
    }

    /// Drops the inputs and the executors of tasks that are gone.
    pub(crate) fn forget_removed(&mut self) {
        let asked = self.queries();
        self.sources.data.retain(|query, _| asked.contains(query));
        if let Some(assigner) = &mut self.assigner {
            assigner.forget(|task| self.slots.named(task).is_some());
        }
    }

    fn cron_of(&mut self, spec: &TaskSpec) -> Option<Cron> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        match Cron::in_zone(cron, timezone.as_deref()) {
            Ok(cron) => Some(cron),
            Err(error) => {
                self.outbox.log(Level::Error, &spec.name, None, format!("has an invalid schedule: {error}"));
                None
            }
        }
    }

    // Members, data and time.

    /// Sets the present members, at the latest before a lease begins. If they have changed, tasks with the condition
    /// `members` run. Other tasks that use the members get the newest ones at their next start.
    pub fn handle_members(&mut self, members: &[MemberInput], at: Moment) {
        let before = self.sources.members.replace(members::render(members));
        if before == self.sources.members {
            return;
        }
        self.sources.members_digest = digest(&self.sources.members);
        for id in self.slots.ids() {
            if !self.slots[id].definition.takes_members() {
                continue;
            }
            let slot = &mut self.slots[id];
            slot.inputs.stale |= before.is_some();
            let watches =
                matches!(slot.definition.spec.condition, Condition::Members { .. }) && slot.definition.enabled;
            if watches && before.is_some() && self.lease.is_some() {
                slot.ask(Trigger::Members, slot.definition.spec.buffer, at);
            }
        }
        self.is_unsettled = true;
    }

    /// Handles a complete new answer. If it differs from the one before, the tasks run whose condition it concerns.
    /// Other tasks that use it get it at their next start. A first answer only lets tasks start that wait for it.
    pub fn handle_data(&mut self, query: &Query, data: &Arc<Data>, at: Moment) {
        if self.sources.data.get(query).is_some_and(|known| known.data == *data) {
            return;
        }
        self.slots.tried().collect::<Vec<_>>().into_iter().for_each(|id| self.slots.touch(id));
        let answer = Answer::new(Arc::clone(data), self.sources.data.get(query));
        let before = self.sources.data.insert(query.clone(), answer).map(|it| it.data);
        for id in self.slots.users(query) {
            self.slots.touch(id);
            let (order, task) = (&mut self.sources.order, self.slots[id].name());
            order.note_answer(task);
            // A task in a chain is triggered by what is chosen for it.
            let Some(before) = before.as_ref().filter(|_| order.answer(task, query).is_none()) else { continue };
            let slot = &mut self.slots[id];
            slot.inputs.stale = true;
            if slot.definition.enabled
                && self.lease.is_some()
                && let Some(trigger) = concerns(&slot.definition.spec.condition, query, before, data)
            {
                slot.ask(trigger, slot.definition.spec.buffer.or_else(|| follow(&slot.definition.spec)), at);
            }
        }
        self.choose_inputs(true, at);
        self.is_unsettled = true;
    }

    /// Sets the queries that fail at the moment, and why, for people. Their last answers stay valid.
    pub fn handle_faults(&mut self, faults: BTreeMap<Query, super::Fault>) {
        let before = std::mem::replace(&mut self.sources.faults, faults);
        for query in before.keys().chain(self.sources.faults.keys()) {
            for id in self.slots.users(query) {
                self.slots.touch(id);
                self.sources.order.note_answer(self.slots[id].name());
            }
        }
        self.is_unsettled = true;
    }

    /// Forgets all answers. Their watches have ended, so the answers would become outdated without notice.
    pub fn forget_data(&mut self) {
        self.sources.data.clear();
        self.sources.faults.clear();
        self.slots.touch_all();
    }

    /// Sets the cluster version, whether this agent leads or not. Tasks that waited for it keep their triggers.
    pub fn handle_version(&mut self, version: &ClusterVersion) {
        if self.version != *version {
            self.version = version.clone();
            self.slots.touch_all();
            self.is_unsettled = true;
        }
    }

    /// Time has passed.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.review(at);
    }

    /// When `handle_timeout` is due, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.lease?;
        let last = self.last?;
        let ticks = self.slots.next_tick().map(|next| {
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
        let target = self.targets.poll_timeout().map(|at| (at, "min_interval over"));
        let order = self.sources.order.poll_timeout().map(|at| (at, "all answers have come"));
        self.slots.next_timer().into_iter().chain(ticks).chain(place).chain(target).chain(order).min()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.pop()
    }

    // Requests of people.

    /// Enables or disables a task. Disabling drops a pending trigger, but a current process goes on to its end.
    /// Enabling starts nothing until the next trigger.
    pub fn set_enabled(&mut self, task: &str, enabled: bool, at: Moment) -> Result<(), TaskError> {
        self.lease.ok_or(TaskError::NotLeading)?;
        let id = self.existing(task)?;
        let slot = &mut self.slots[id];
        if slot.definition.enabled == enabled {
            return Ok(());
        }
        slot.definition.enabled = enabled;
        // People disable a module to edit its state.
        slot.history.sync().is_state_edited = slot.definition.spec.module().is_some();
        slot.drop_pending(at);
        self.outbox.log(Level::Info, slot.name(), None, if enabled { "enabled" } else { "disabled" }.to_owned());
        self.is_unsettled = true;
        Ok(())
    }

    /// Runs a task at once. If it has a process, it runs once more afterwards. Between two attempts, the next attempt
    /// begins now. Returns a ticket: [`Output::Served`](crate::task::Output::Served) says how the run ended. The ticket
    /// is forgotten when the lease ends. `by`: who requests the run, for people and for its event. During a hand-over
    /// the run does not start, so the caller must store the request for the next leader.
    pub fn trigger(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        self.request(task, by, |_| true, at)
    }

    /// The same for a person who has said yes to a plan. The request accepts a loss only if that inspection has shown it.
    pub fn trigger_confirmed(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        let inspected = self.confirm_plan(task, at.wall)?;
        self.request(task, by, |left| inspected.is_none_or(|shown| shown == left), at)
    }

    /// The same for a request that accepts no loss, so the guards can stop its run.
    pub fn trigger_guarded(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        self.confirm_plan(task, at.wall)?;
        self.request(task, by, |_| false, at)
    }

    /// Puts a task behind, because only the next run applies a confirmed plan. Returns the hash of that plan's instances.
    fn confirm_plan(&mut self, task: &str, wall: DateTime<Local>) -> Result<Option<u64>, TaskError> {
        self.lease.ok_or(TaskError::NotLeading)?;
        let id = self.existing(task)?;
        self.slots[id].require_run(wall);
        Ok(self.slots[id].history.sync().inspected.take())
    }

    /// `accepts`: whether the request overrules the guards when the instances with this hash are left.
    fn request(
        &mut self,
        task: &str,
        by: Option<String>,
        accepts: impl FnOnce(u64) -> bool,
        at: Moment,
    ) -> Result<u64, TaskError> {
        self.lease.ok_or(TaskError::NotLeading)?;
        let id = self.existing(task)?;
        let slot = &mut self.slots[id];
        if !slot.definition.enabled {
            return Err(TaskError::Disabled(task.into()));
        }
        self.tickets += 1;
        slot.requests.add([self.tickets], by);
        // A person who asks while all is well has not accepted a loss that comes before a later attempt.
        if self.sources.refusal(slot).is_some() {
            let left = self.sources.instances(&slot.definition.spec);
            slot.requests.overruling = accepts(digest(&left)).then_some((self.tickets, Accepted::Instances(left)));
        }
        slot.end_back_off(at);
        if slot.run.is_none() || slot.is_started() {
            slot.ask(Trigger::Request, None, at);
        }
        self.is_unsettled = true;
        Ok(self.tickets)
    }

    /// The configuration of these tasks is new or has changed. They run, so that their resources follow it, and do
    /// not wait because of the failures of the old one. A command with a schedule waits for its next time.
    pub fn handle_reload<'a>(&mut self, tasks: impl IntoIterator<Item = &'a TaskName>, at: Moment) {
        if self.lease.is_none() {
            return;
        }
        for task in tasks {
            let follows = |slot: &Slot| slot.definition.exists() && !slot.definition.spec.runs_only_on_schedule();
            let Some(slot) = self.slots.named_if(task, follows).map(|id| &mut self.slots[id]) else { continue };
            slot.require_run(at.wall);
            // An adopted run does not serve this, even with the present inputs.
            slot.last_run.adopted_inputs = None;
            if slot.definition.enabled {
                slot.parked = None;
                slot.end_back_off(at);
                slot.ask(Trigger::Reload, None, at);
            }
        }
        self.is_unsettled = true;
    }

    /// A task has a new revision that nothing triggers. It is behind until its next run.
    pub fn put_behind(&mut self, task: &str, wall: DateTime<Local>) {
        if let Ok(id) = self.existing(task) {
            self.slots[id].require_run(wall);
            self.unsettle(task);
        }
    }

    /// Sets the number and the time of a task's revision, if there is an earlier one to go back to.
    pub fn set_revised(&mut self, task: &str, revised: Option<(u64, i64)>) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.definition.revised != revised) {
            self.slots[id].definition.revised = revised;
        }
    }

    /// A person is about to change the state of a task.
    pub fn note_state_edited(&mut self, task: &str) {
        if let Ok(id) = self.existing(task) {
            self.slots[id].history.sync().is_state_edited = true;
            self.unsettle(task);
        }
    }

    /// The last success of a task no longer shows that a run has nothing to do. Returns whether its history has changed.
    pub fn forget_fingerprint(&mut self, task: &str) -> bool {
        self.existing(task).is_ok_and(|id| self.slots[id].history.forget_fingerprint())
    }

    /// A task gets the trigger of a reload. Returns whether its newest run is over and was cancelled: the next leader must not
    /// take that as a reason to leave the task alone.
    pub fn end_cancellation(&mut self, task: &str) -> bool {
        let runs = |slot: &Slot| slot.definition.runs_at_reload() && slot.run.is_none();
        self.slots.named_if(task, runs).is_some_and(|id| self.slots[id].history.end_cancellation())
    }

    /// Ends the run of a task. `by`: who asks, for people. The caller stops the process, if there is one, and reports
    /// its end as usual. A second call changes nothing.
    pub fn cancel(&mut self, task: &str, by: &str, at: Moment) -> Result<Cancelling, TaskError> {
        self.lease.ok_or(TaskError::NotLeading)?;
        let id = self.slots.named(task).ok_or_else(|| TaskError::Unknown(task.into()))?;
        let watched = self.sources.watched(&self.slots[id].definition.spec);
        let slot = &mut self.slots[id];
        let before = slot.history.newest().map(|event| event.id);
        let pending = slot.pending.as_ref().filter(|_| slot.definition.is_wanted()).map(|pending| pending.trigger);
        let Some(run) = &mut slot.run else {
            return Err(TaskError::Idle(task.into(), self.why_idle(id)));
        };
        let by = run.cancelled.get_or_insert_with(|| by.to_owned()).clone();
        let cancelling = Cancelling {
            event: run.event(RunResult::Cancelled, Some(by.clone()), at.wall),
            started: matches!(run.step, Step::Started),
            queued: pending,
            promised: !slot.requests.tickets.is_empty(),
            before,
            watched,
            deleted: slot.definition.removed || run.former == Some(Former::Task),
        };
        if !cancelling.started {
            let run = run.id;
            self.ending(id, run, at).cut_short(RunResult::Cancelled, &by);
        }
        self.is_unsettled = true;
        Ok(cancelling)
    }

    fn why_idle(&self, id: SlotId) -> String {
        match self.slots[id].activity() {
            Activity::Waiting { why, .. } => format!(" (it waits: {why})"),
            Activity::Buffering(_) => " (its trigger is in the buffer period)".to_owned(),
            Activity::Idle | Activity::Running(_) | Activity::Retrying(_) => String::new(),
        }
    }

    // Trial runs.

    /// Asks for a trial run with this definition. An unknown task becomes provisional, until [`Tasks::confirm`] or
    /// [`Tasks::remove`]. [`Output::Tried`] has the result, unless the lease ends before the run starts.
    pub fn begin_trial(
        &mut self,
        spec: TaskSpec,
        kind: RunKind,
        by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.begin(spec, kind, None, by, at)
    }

    /// Asks for a manual run, which is a trial run too.
    pub fn begin_manual(&mut self, spec: TaskSpec, run: ManualRun, by: String, at: Moment) -> Result<RunId, TaskError> {
        self.begin(spec, run.kind(), Some(run), Some(by), at)
    }

    fn begin(
        &mut self,
        spec: TaskSpec,
        kind: RunKind,
        manual: Option<ManualRun>,
        by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.lease.filter(|_| !self.stopping).ok_or(TaskError::NotLeading)?;
        let is_busy = |slot: &Slot| match slot.name() {
            name if *name == spec.name => {
                slot.run.is_some() || slot.trial.is_some() || slot.former_run.is_some() && !self.only_trials
            }
            name => slot.definition.provisional && name.eq_ignore_ascii_case(&spec.name),
        };
        if self.slots.iter().any(is_busy) {
            return Err(TaskError::Active(spec.name));
        }
        let id = self.existing(&spec.name).unwrap_or_else(|_| {
            let id = self.define(spec.clone());
            self.slots[id].definition.provisional = true;
            id
        });
        let run = run_id(&mut self.rng);
        let trigger = if self.only_trials { Trigger::TakeOver } else { Trigger::Request };
        let trigger = manual.as_ref().map_or(trigger, ManualRun::trigger);
        // The request was admitted, so it passes what is in its way now.
        let forced = self.forceable(&spec.name, at);
        // The trial run goes first. It may have an executor, so it needs its targets.
        self.slots[id].unplaced = None;
        self.slots[id].trial =
            Some(Trial { id: run, kind, trigger, manual, spec: spec.into(), by, since: at.mono, forced });
        self.slots.reindex(id);
        self.is_unsettled = true;
        Ok(run)
    }

    /// A provisional task is created. It keeps the event of its first run and the triggers that came meanwhile.
    pub fn confirm(&mut self, task: &str) {
        let Some(id) = self.slots.named_if(task, |slot| !slot.definition.removed) else { return };
        let mut slot = self.slots.remove(id);
        slot.definition.provisional = false;
        self.sources.order.undefine();
        if !self.rules.keep(Rule::FirstRunSeesChanges) {
            slot.pending = None;
        }
        self.slots.push(slot);
        self.is_unsettled = true;
    }

    /// Cancels the trial run of a task. Returns it, and whether the caller must stop its process.
    pub fn cancel_trial(&mut self, task: &str, by: &str) -> Option<(RunId, bool)> {
        let id = self.slots.named(task)?;
        let slot = &mut self.slots[id];
        if let Some(run) = slot.run.as_mut().filter(|run| run.kind.is_trial()) {
            run.cancelled.get_or_insert_with(|| by.to_owned());
            return Some((run.id, true));
        }
        let run = slot.trial.as_ref()?.id;
        self.outbox.drop_trial(slot, Outcome::Cancelled(by.to_owned()));
        Some((run, false))
    }

    // Runs.

    /// The present attempt of a run was in the journal and has ended. Call this before [`Tasks::handle_run_finished`];
    /// without it an interrupted run counts as never begun.
    pub fn note_end(
        &mut self,
        run: RunId,
        executor: MemberId,
        exit_code: Option<i32>,
        fingerprint: Option<Fingerprint>,
        wall: DateTime<Local>,
    ) {
        let Some(id) = self.started(run) else { return };
        let slot = &mut self.slots[id];
        let (before, module) = (slot.history.unchanged_since(), slot.definition.spec.module());
        let Some(here) = &mut slot.run else { return };
        (here.attempt.executor, here.attempt.exit_code) = (Some(executor), exit_code);
        (here.attempt.ended, here.attempt.basis.fingerprint) = (Some(wall), fingerprint);
        if let (Some(changed), Some(module), Some(before), Some(now)) = (&here.changed, module, before, fingerprint)
            && before[..MODULE_HASH] != now[..MODULE_HASH]
            && !changed.names.iter().any(|change| change.kind == ChangedKind::Module)
        {
            here.changed = Some(Arc::new(changed.and_module(module)));
        }
    }

    /// The present attempt of a run uses this revision. `None`: it has a draft.
    pub fn note_revision(&mut self, run: RunId, revision: Option<RevisionId>) {
        let Some(slot) = self.slots.of_run(run).map(|id| &mut self.slots[id]) else { return };
        let is_same = revision.is_some() && slot.history.newest().is_some_and(|before| before.revision == revision);
        let Some(here) = &mut slot.run else { return };
        here.attempt.revision = revision;
        if let Some(changed) = here.changed.as_mut().filter(|_| is_same) {
            *changed = Arc::new(changed.without_revision(&slot.definition.spec));
        }
    }

    /// The present attempt of a run has changed these resources, or has found them drifted. Call this before its end.
    pub fn note_resources(&mut self, run: RunId, changes: ResourceChanges) {
        if let Some(here) = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_mut()) {
            here.resources = Some(here.resources.take().unwrap_or_default().and(changes));
        }
    }

    /// The present attempt of a run has used up an approved plan. Call this before its end.
    pub fn note_approval_used(&mut self, run: RunId) {
        if let Some(here) = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_mut()) {
            here.approval = Approval::Used;
        }
    }

    /// A process that a [`Output::Start`] asked for has ended, or could not be started. Once per `Start`.
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, at: Moment) {
        self.release_capacity(run, &outcome);
        let Some(id) = self.started(run) else {
            let text = "the end of a run that is not active was reported".to_owned();
            return self.outbox.log(Level::Warn, &TaskName::default(), Some(run), text);
        };
        self.end_rollout(id, &outcome);
        self.ending(id, run, at).handle(outcome);
        if self.slots[id].definition.removed {
            // A removed task keeps no events, but a request may wait for the end of its run.
            self.outbox.report_served(&mut self.slots.remove(id));
        }
        self.is_unsettled = true;
    }

    fn ending(&mut self, id: SlotId, run: RunId, at: Moment) -> Ending<'_> {
        let Self { slots, lease, assigner, rng, outbox, holds, .. } = self;
        let holds = holds.get(slots[id].name()).map_or(&[][..], Vec::as_slice);
        Ending { slot: &mut slots[id], holds, run, at, lease: *lease, assigner: assigner.as_ref(), rng, outbox }
    }

    // What keeps a task from starting.

    /// The unfinished run of this task is known to be over, so the task may start.
    pub fn handle_unfinished_over(&mut self, task: &str) {
        self.is_unsettled |= self.slots.named(task).and_then(|id| self.slots[id].former_run.take()).is_some();
    }

    /// Replaces all holds by those that former leaders stored. Call it before [`Tasks::handle_lease`].
    pub fn restore_holds(&mut self, holds: BTreeMap<TaskName, Vec<Hold>>) {
        self.holds = holds;
        self.slots.touch_all();
    }

    /// Replaces the holds of a task. A released task keeps its triggers, and runs again if its last run had failed.
    pub fn set_holds(&mut self, task: &str, holds: Vec<Hold>, at: Moment) {
        let is_released = self.held(task).is_some() && !holds.iter().any(|hold| hold.blocks);
        if holds.is_empty() {
            self.holds.remove(task);
        } else {
            self.holds.insert(task.into(), holds);
        }
        let slot = self.slots.named(task).map(|id| &mut self.slots[id]).filter(|slot| slot.definition.is_wanted());
        if let Some(slot) = slot.filter(|slot| is_released && slot.run.is_none() && slot.pending.is_none())
            && slot.history.newest().is_some_and(|event| event.is_failure() || event.is_interrupted())
        {
            slot.ask(Trigger::Request, None, at);
        }
        self.is_unsettled = true;
    }

    // Executors.

    /// Members execute runs from now on.
    pub fn delegate_with(&mut self, assigner: Assigner) {
        self.assigner = Some(assigner);
        self.slots.touch_all();
    }

    /// A new leadership begins. `homes`: the last executor of each task. `alive`: the members. `here`: the members that
    /// have already reported that they execute runs; they do not report again. Call this before
    /// [`Tasks::handle_lease`].
    pub fn begin_delegation(
        &mut self,
        homes: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        alive: BTreeSet<MemberId>,
        here: BTreeMap<MemberId, Executor>,
        at: Moment,
    ) {
        let Some(assigner) = &mut self.assigner else { return };
        for slot in self.slots.iter_mut() {
            slot.last_run.home = homes.get(slot.name()).cloned();
        }
        assigner.begin(homes, drained, alive, at.mono);
        assigner.handle_members(here);
    }

    /// Sets the list of other members that execute runs.
    pub fn handle_executors(&mut self, here: BTreeMap<MemberId, Executor>) {
        let Some(assigner) = &mut self.assigner else { return };
        self.is_unsettled |= assigner.handle_members(here);
    }

    /// A member refuses a run of this task; the reason is for people. Other members are asked, and this one again
    /// later.
    pub fn handle_refusal(&mut self, task: &str, member: &MemberId, why: String, at: Moment) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.refused(task, member, why, at.mono);
        self.is_unsettled = true;
    }

    /// A member takes no new runs, or takes them again. Runs under way come to their end.
    pub fn drain(&mut self, id: &MemberId, drained: bool) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.drain(id, drained);
        self.is_unsettled = true;
    }

    /// A run is over: its member has free capacity again.
    fn release_capacity(&mut self, run: RunId, outcome: &Outcome) {
        let Some(assigner) = &mut self.assigner else { return };
        let slot = self.slots.of_run(run).map(|id| &self.slots[id]);
        if let Some(slot) = slot.filter(|_| !matches!(outcome, Outcome::Interrupted(_))) {
            assigner.taken(slot.name(), run);
        }
        assigner.finished(run);
    }

    /// Takes over a run of a former leader, until its end is reported. False: the task is gone or has another run.
    pub fn adopt(&mut self, adopted: AdoptedRun, epoch: Epoch, at: Moment) -> bool {
        let AdoptedRun { task, run, executor, trigger, began, attempt, tickets, inputs, instances } = adopted;
        let Some(id) = self.slots.named_if(&task, |slot| slot.run.is_none()) else { return false };
        let slot = &mut self.slots[id];
        slot.former_run = None;
        let (own, others) = std::mem::take(&mut slot.requests.tickets).into_iter().partition(|it| tickets.contains(it));
        slot.requests.tickets = others;
        let is_promised = slot.definition.enabled && !slot.requests.tickets.is_empty();
        let asked_by = if is_promised { slot.requests.asked_by.clone() } else { slot.requests.asked_by.take() };
        let basis = Basis { instances: instances.or_else(|| slot.history.applied().cloned()), ..Basis::default() };
        slot.run = Some(Run {
            attempt: Attempt { number: attempt, basis, ..Attempt::default() },
            request: RunRequest { tickets: own, asked_by },
            ..Run::new(run, trigger, epoch, began)
        });
        if trigger != Trigger::DriftCheck {
            slot.skip_ticks();
            slot.last_run.adopted_inputs = inputs;
        }
        if is_promised {
            slot.pending = Some(PendingTrigger {
                trigger: Trigger::Request,
                first: at.mono,
                buffer_state: BufferState::Due(at.mono),
            });
        }
        slot.last_run.home = Some(executor.clone());
        let text = format!("continues on {executor} under epoch {epoch}");
        self.outbox.log(Level::Info, &task, Some(run), text);
        if let Some(assigner) = &mut self.assigner {
            assigner.assign(&task, run, executor);
        }
        self.slots.reindex(id);
        self.is_unsettled = true;
        true
    }

    /// A run of a former leader may be alive until `until`, so its task waits.
    pub fn hold_until(&mut self, task: &str, executor: &MemberId, until: Duration, at: Moment) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.run.is_none()) {
            self.slots[id].former_run = Some(RunWait::new(until, format!("waiting for the run of {executor}"), at));
        }
        self.is_unsettled = true;
    }

    // Questions.

    /// The reports about all tasks, in the order of the configuration. Removed tasks come last, until their process has
    /// ended. For a task without changes, the report is the same object as before.
    pub fn reports(&mut self) -> Arc<[Arc<TaskReport>]> {
        self.slots.reports(|slot| slot.report(self.holds.get(slot.name()).map_or(&[], Vec::as_slice)))
    }

    /// The same reports, all built again.
    #[cfg(test)]
    pub(super) fn uncached_reports(&self) -> Vec<TaskReport> {
        self.slots.iter().map(|slot| slot.report(self.holds(slot.name()))).collect()
    }

    /// Makes the next input look at every task.
    #[cfg(test)]
    pub(super) fn touch_all(&mut self) {
        self.slots.touch_all();
    }

    /// The number of tasks that the next input looks at in any case.
    #[cfg(test)]
    pub(super) fn touched(&self) -> usize {
        self.slots.touched().len()
    }

    /// The definitions of the tasks in their order, with the enabled flags that apply.
    /// [`Self::being_removed`] has the removed ones.
    pub fn specs(&self) -> impl Iterator<Item = Arc<TaskSpec>> {
        let present = self.slots.iter().map(|slot| &slot.definition).filter(|definition| definition.exists());
        present.map(|Definition { spec, enabled, .. }| {
            if spec.enabled == *enabled {
                Arc::clone(spec)
            } else {
                Arc::new(TaskSpec { enabled: *enabled, ..TaskSpec::clone(spec) })
            }
        })
    }

    /// Removed tasks whose process has not ended yet.
    pub fn being_removed(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        let removed = self.slots.removed().map(|slot| &slot.definition);
        removed.filter(|definition| !definition.provisional).map(|definition| &definition.spec)
    }

    /// The definitions of all tasks that may run: also provisional ones, and removed ones whose process has not ended.
    pub fn all_specs(&self) -> impl Iterator<Item = &TaskSpec> {
        self.slots.iter().map(|slot| &*slot.definition.spec)
    }

    /// One of [`Self::all_specs`].
    pub fn spec(&self, task: &str) -> Option<&TaskSpec> {
        self.slots.named(task).map(|id| &*self.slots[id].definition.spec)
    }

    /// The history of a task, to be stored for the next leader; `None`: there is no such task.
    pub fn kept(&self, task: &str) -> Option<&SavedHistory> {
        self.existing(task).ok().map(|id| self.slots[id].history.kept())
    }

    /// All queries to Consul that the tasks need, each once. Also those of disabled tasks, so that they can start at
    /// once.
    pub fn queries(&self) -> BTreeSet<Query> {
        let tried = self.slots.tried().flat_map(|id| self.slots[id].next_queries().into_owned());
        self.slots.queries().cloned().chain(tried).collect()
    }

    /// Whether the answer to this query is held back, because its source may hide data.
    pub fn is_hidden(&self, query: &Query) -> bool {
        self.sources.faults.get(query).is_some_and(|fault| fault.is_hidden)
    }

    /// The newest inputs of a task with this definition, as far as they are known.
    pub fn inputs_for(&self, spec: &TaskSpec) -> Inputs {
        self.sources.inputs_for(spec)
    }

    /// The holds and marks of a task, oldest first.
    pub fn holds(&self, task: &str) -> &[Hold] {
        self.holds.get(task).map_or(&[], Vec::as_slice)
    }

    /// Why this task may not apply, and the command that releases it, for people. `None`: it is not held.
    pub fn held(&self, task: &str) -> Option<String> {
        let hold = self.holds(task).iter().rfind(|hold| hold.blocks)?;
        Some(format!("task '{task}' is held: {}", hold.line()))
    }

    /// The assigner, with delegation.
    pub fn assigner(&self) -> Option<&Assigner> {
        self.assigner.as_ref()
    }

    /// Checks that the cluster version allows the runs of this task.
    pub fn check_version(&self, spec: &TaskSpec) -> Result<(), TooOld> {
        let needs_member = self.assigner.as_ref().is_some_and(|it| !it.may_run_here(&spec.run.run_on));
        let needs = [
            (matches!(spec.condition, Condition::Schedule { timezone: Some(_), .. }), Feature::TimeZone),
            (!spec.run.rollout.is_default() || spec.depends_on().next().is_some(), Feature::Rollout),
            (spec.run.review.is_on(), Feature::Approval),
            (spec.uses_inventory(), Feature::Inventory),
            (needs_member, Feature::Delegation),
        ];
        needs.into_iter().filter(|(is_needed, _)| *is_needed).try_for_each(|(_, feature)| self.version.require(feature))
    }

    /// Whether this task has a run, or is about to start one.
    pub fn is_busy(&self, task: &str) -> bool {
        let is_about_to =
            |slot: &Slot| slot.pending.is_some() && !slot.stopped_by(RunKind::Apply).any(Obstacle::is_lasting);
        self.has_run(task) || self.slots.named_if(task, |slot| is_about_to(slot) || slot.former_run.is_some()).is_some()
    }

    /// Whether this name belongs to a task that is tried before its creation.
    pub fn is_provisional(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.definition.provisional && !slot.definition.removed).is_some()
    }

    /// The run that the report about this task shows.
    pub fn active_run(&self, task: &str) -> Option<ActiveRun> {
        self.slots[self.slots.named(task)?].active_run()
    }

    /// Whether the newest event of this task is the success of this run.
    pub fn has_succeeded(&self, task: &str, run: RunId) -> bool {
        self.kept(task).and_then(|kept| kept.events.front()).is_some_and(|event| event.id == run && event.is_success())
    }

    /// What the open requests of this task accept, if it has guards.
    pub fn accepted(&self, task: &str) -> Option<&Accepted> {
        let id = self.slots.named_if(task, |slot| slot.definition.spec.guards != Guards::default())?;
        Some(self.slots[id].accepted())
    }

    /// The instances that the resources in the state of this name are for, as far as a guard has noted them.
    pub fn baseline(&self, task: &str) -> Option<&BTreeSet<u64>> {
        self.sources.baselines.get(task).or_else(|| self.kept(task)?.applied.as_ref()).filter(|it| !it.is_empty())
    }

    /// The state of this task is gone, so its guards have nothing to compare with.
    pub fn forget_applied(&mut self, task: &str) {
        if let Some(id) = self.slots.named(task)
            && self.slots[id].history.forget_applied()
        {
            self.slots.touch(id);
        }
    }

    /// Replaces the baselines that removed tasks have left.
    pub fn restore_baselines(&mut self, baselines: BTreeMap<TaskName, BTreeSet<u64>>) {
        self.sources.baselines = baselines;
    }

    /// Replaces one of them. Returns whether there was or is one.
    pub fn set_baseline(&mut self, task: &TaskName, baseline: Option<BTreeSet<u64>>) -> bool {
        let matters = self.sources.baselines.remove(task).is_some() || baseline.is_some();
        self.sources.baselines.extend(baseline.map(|it| (task.clone(), it)));
        if let Some(id) = self.slots.named(task).filter(|_| matters) {
            self.slots.touch(id);
        }
        matters
    }

    /// Why its guards refuse the present inputs of this task, also if nothing has triggered it.
    pub fn refusal(&self, task: &str) -> Option<Obstacle> {
        self.sources.refusal(&self.slots[self.slots.named(task)?])
    }

    /// The trigger of this task that no run has served.
    pub fn pending_trigger(&self, task: &str) -> Option<Trigger> {
        Some(self.slots[self.slots.named(task)?].pending.as_ref()?.trigger)
    }

    /// Whether this task has an active run.
    pub fn is_running(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.own_run().is_some()).is_some()
    }

    /// Whether this task has a run of any kind, or waits for a trial run.
    pub fn has_run(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.run.is_some() || slot.trial.is_some()).is_some()
    }

    /// Whether this run is not over: it has a process, or another attempt follows.
    pub fn is_open(&self, run: RunId) -> bool {
        self.slots.of_run(run).is_some()
    }

    /// Whether this run goes on, and a new task has the name of its deleted one.
    pub fn is_of_deleted_task(&self, run: RunId) -> bool {
        let run = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_ref());
        run.is_some_and(|run| run.former == Some(Former::Task))
    }

    /// The trial runs that wait or run.
    pub fn trials(&self) -> impl Iterator<Item = RunId> {
        self.slots.tried().filter_map(|id| self.slots[id].trial_run())
    }

    /// The hashed names of the instances that the present attempt of a run has.
    pub fn instances_of(&self, run: RunId) -> Option<&BTreeSet<u64>> {
        self.slots[self.slots.of_run(run)?].run.as_ref()?.attempt.basis.instances.as_ref()
    }

    /// The number of current processes.
    pub fn running(&self) -> usize {
        self.slots.started()
    }

    /// [`tick`](super::Start::tick) of a current run. Ask after [`Tasks::note_cut_off`] has added the run that it repeats.
    pub fn tick_of(&self, run: RunId) -> Option<DateTime<Utc>> {
        let slot = &self.slots[self.slots.of_run(run)?];
        slot.tick_of(slot.own_run()?).map(|tick| tick.to_utc())
    }

    /// The slot of a task that is neither removed nor provisional.
    fn existing(&self, task: &str) -> Result<SlotId, TaskError> {
        self.slots.named_if(task, |slot| slot.definition.exists()).ok_or_else(|| TaskError::Unknown(task.into()))
    }

    /// The slot in which this run has a process.
    fn started(&self, run: RunId) -> Option<SlotId> {
        self.slots.of_run(run).filter(|id| self.slots[*id].is_started())
    }
}
