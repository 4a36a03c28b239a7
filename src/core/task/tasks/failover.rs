//! Failover: a new leader inherits histories, run requests, missed scheduled runs, and unfinished runs from previous
//! leaders.
//!
//! Every enabled task is triggered, in configuration order. A scheduled command is triggered only if it was due while
//! there was no leader, or if its run was interrupted. A previous leader's run that may still be in progress blocks
//! only its own task. Unlike in CTS, a failed first run is retried like any other, because a task failure never stops
//! the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use quorate_proto::{Epoch, MemberId};

use crate::definition::Fingerprint;
use crate::definition::spec::Executor;
use crate::rollout::{DependencyProgress, Effect, RolloutOrder, Targets};
use crate::task::applied::AttemptBasis;
use crate::task::outbox::Outbox;
use crate::task::report::RunEvent;
use crate::task::scheduler::Scheduler;
use crate::task::sources::Sources;
use crate::task::task_state::{CurrentAttempt, Moment, PendingTrigger, Run, RunTickets, RunWait, TaskState};
use crate::task::task_states::TaskStates;
use crate::task::{AcceptedLoss, Level, RunId, SavedHistory, TaskName, TaskOutput, Trigger};
use crate::time;

/// A run that a previous leader started and whose exit was never observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousRunWait {
    /// Name of the task.
    pub task: TaskName,
    /// The `Now::mono` time until which the run may still be executing (W in docs/internals/protocol.md, "Runs and
    /// fencing").
    pub until: Duration,
    /// A human-readable reason for waiting.
    pub text: String,
}

/// A previous leader's run that continues under this leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedRun {
    /// The task name.
    pub task: TaskName,
    /// The run ID.
    pub run: RunId,
    /// The member that is executing the run.
    pub executor: MemberId,
    /// What triggered the run.
    pub trigger: Trigger,
    /// When the run was dispatched.
    pub started_at: Timestamp,
    /// The retry number, or 0 for the first attempt.
    pub attempt: u32,
    /// The tickets of the requests that this run fulfills. Requests made after it started get another run.
    pub tickets: Vec<u64>,
    /// [`Inputs::hash`](crate::task::Inputs::hash) at the start of the run, if the previous leader stored it.
    pub inputs_hash: Option<Fingerprint>,
    /// The hashed names of the run's instances, if the previous leader stored them.
    pub instances: Option<BTreeSet<u64>>,
}

/// Restores the task state that previous leaders left behind.
pub(crate) struct FailoverHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) sources: &'a mut Sources,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) outbox: &'a mut Outbox,
}

impl FailoverHandler<'_> {
    // Before the lease.

    /// Replaces the task histories with those that previous leaders stored. `interrupted` lists the tasks whose latest
    /// run was interrupted. They run again even if nothing changed.
    pub(crate) fn restore(&mut self, histories: BTreeMap<TaskName, SavedHistory>, interrupted: &BTreeSet<TaskName>) {
        self.task_states.restore_histories(histories);
        for task_state in self.task_states.iter_mut() {
            task_state.requests.inherited_request = None;
            task_state.history.attempts_mut().needs_repeat = interrupted.contains(task_state.name());
        }
    }

    /// Records a run request that a previous leader accepted under this ticket. The run starts under the next lease.
    /// `requested_by` is the caller's display name.
    pub(crate) fn restore_run_request(
        &mut self,
        task: &str,
        ticket: u64,
        requested_by: Option<String>,
        accepted_loss: AcceptedLoss,
    ) {
        if let Some(requests) = self.task_states.id_by_name(task).map(|id| &mut self.task_states[id].requests) {
            requests.inherited_request = Some((ticket, requested_by));
            requests.guard_override = Some((ticket, accepted_loss));
        }
    }

    /// Replaces the chain progress and target usage with what previous leaders stored.
    pub(crate) fn restore_rollout(&mut self, order: RolloutOrder, targets: Targets) {
        self.sources.order = order;
        self.scheduler.targets = targets;
    }

    /// Restores the chain progress of a task that has returned to the configuration files.
    pub(crate) fn restore_progress(&mut self, task: &TaskName, progress: DependencyProgress, restore_epoch: Epoch) {
        self.sources.order.restore(task, progress, restore_epoch);
        self.task_states.request_scheduling();
    }

    /// Initializes the assigner for a new leader. The first map has the last executor of each task, and `live_members`
    /// lists the live members. The second map has the members that have already reported as executors; they do not
    /// report again.
    pub(crate) fn begin_delegation(
        &mut self,
        last_executors: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        live_members: BTreeSet<MemberId>,
        reported_executors: BTreeMap<MemberId, Executor>,
        at: Moment,
    ) {
        let Some(assigner) = &mut self.scheduler.assigner else { return };
        for task_state in self.task_states.iter_mut() {
            task_state.last_run.executor = last_executors.get(task_state.name()).cloned();
        }
        assigner.start_term(last_executors, drained, live_members, at.mono);
        assigner.handle_members(reported_executors);
    }

    /// Counts the previous leader's delegated runs against their executors' capacity until they are adopted.
    pub(crate) fn reserve_capacity(&mut self, runs: BTreeMap<RunId, MemberId>) {
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.set_inherited_runs(runs);
        }
    }

    // With the lease.

    /// Makes tasks wait for their unfinished runs, and triggers those that a new leader must run.
    pub(super) fn begin(&mut self, unfinished_runs: Vec<PreviousRunWait>, at: Moment) {
        for PreviousRunWait { task, until, text } in unfinished_runs {
            let Some(task_state) = self.task_states.get_mut(&task) else {
                self.outbox.log(
                    Level::Warn,
                    &task,
                    None,
                    "task has an unfinished run but is not configured".to_owned(),
                );
                continue;
            };
            self.outbox.log(Level::Info, &task, None, format!("task is waiting: {text}"));
            let until = task_state.previous_run_wait.as_ref().map_or(until, |wait| wait.until.max(until));
            task_state.previous_run_wait = Some(RunWait::new(until, text, at));
        }
        if !self.scheduler.only_one_offs {
            for task_state in self.task_states.iter_mut() {
                trigger_first_run(task_state, self.outbox, at);
            }
        }
        self.task_states.request_scheduling();
    }

    // Runs of previous leaders.

    /// Takes over a previous leader's run until its result is reported. Returns `false` if the task no longer exists or
    /// has another run.
    pub(crate) fn adopt(&mut self, adopted_run: AdoptedRun, epoch: Epoch, at: Moment) -> bool {
        let AdoptedRun { task, run, executor, trigger, started_at, attempt, tickets, inputs_hash, instances } =
            adopted_run;
        let Some(id) = self.task_states.id_by_name_if(&task, |task_state| task_state.run.is_none()) else {
            return false;
        };
        let task_state = &mut self.task_states[id];
        task_state.previous_run_wait = None;
        let run_tickets = task_state.requests.tickets.extract_if(.., |it| tickets.contains(it)).collect();
        let has_pending_request = task_state.definition.enabled && !task_state.requests.tickets.is_empty();
        let requested_by = if has_pending_request {
            task_state.requests.requested_by.clone()
        } else {
            task_state.requests.requested_by.take()
        };
        let basis = AttemptBasis {
            instances: instances.or_else(|| task_state.history.saved().last_success.instances.clone()),
            ..AttemptBasis::default()
        };
        task_state.run = Some(Box::new(Run {
            attempt: CurrentAttempt { number: attempt, basis, ..CurrentAttempt::default() },
            request: RunTickets { tickets: run_tickets, requested_by },
            ..Run::new(run, trigger, epoch, started_at)
        }));
        if trigger != Trigger::DriftCheck {
            drop_missed_tick(task_state);
            task_state.last_run.inherited_run_inputs = inputs_hash;
        }
        if has_pending_request {
            task_state.pending = Some(PendingTrigger::due(Trigger::Request, at.mono));
        }
        // The start of a later attempt is unknown.
        let elapsed = Duration::try_from(at.wall - started_at).ok().filter(|_| attempt == 0);
        task_state.set_stall_timer(elapsed.unwrap_or_default(), at);
        task_state.last_run.executor = Some(executor.clone());
        let text = format!("run continues on {executor} under epoch {epoch}");
        self.outbox.log(Level::Info, &task, Some(run), text);
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.assign(&task, run, executor);
        }
        self.task_states.reindex(id);
        self.task_states.request_scheduling();
        true
    }

    /// Makes a task wait for a previous leader's run, which may be executing until `until`.
    pub(crate) fn wait_for_previous_run(&mut self, task: &str, executor: &MemberId, until: Duration, at: Moment) {
        if let Some(id) = self.task_states.id_by_name_if(task, |task_state| task_state.run.is_none()) {
            self.task_states[id].previous_run_wait =
                Some(RunWait::new(until, format!("waiting for the previous run on {executor}"), at));
        }
        self.task_states.request_scheduling();
    }

    /// Stops a task from waiting for a previous leader's run that is known to have exited.
    pub(crate) fn end_wait_for_previous_run(&mut self, task: &str) {
        if self.task_states.id_by_name(task).and_then(|id| self.task_states[id].previous_run_wait.take()).is_some() {
            self.task_states.request_scheduling();
        }
    }

    /// Releases the targets of a previous leader's run that is guaranteed to have exited. A success is recorded in the
    /// task's chain.
    pub(crate) fn release_previous_run(&mut self, task: &TaskName, run: RunId, has_succeeded: bool) {
        if self.scheduler.targets.release(run) || has_succeeded {
            self.task_states.request_scheduling();
        }
        if has_succeeded {
            self.sources.order.end_attempt(task, run, Effect::Applied);
        }
    }

    /// Records the event of a previous leader's run whose exit was never observed. Returns whether the event is new.
    pub(crate) fn record_previous_run(&mut self, task: &str, event: RunEvent) -> bool {
        let Ok(id) = self.task_states.existing_id(task) else { return false };
        let task_state = &mut self.task_states[id];
        let mut basis = AttemptBasis::default();
        if self.sources.order.may_have_kept(task) {
            // A success with kept instances must not release the guard.
            basis.instances.clone_from(&task_state.history.saved().last_success.instances);
            basis.outdated_since = task_state.history.saved().sync.differs_since;
        }
        let is_new = task_state.history.record_once(event, basis);
        if is_new && task_state.history.take_dirty() {
            self.outbox.push(TaskOutput::HistoryChanged(task_state.name().clone()));
            self.outbox.signal_changed();
        }
        is_new
    }

    /// Records that a previous leader's scheduled command succeeded and served the request with this ticket. The task
    /// then runs only for a later request or scheduled time. Returns whether the event is new.
    pub(crate) fn record_late_success(
        &mut self,
        task: &str,
        mut event: RunEvent,
        ticket: Option<u64>,
        at: Moment,
    ) -> bool {
        let is_scheduled = |task_state: &TaskState| {
            task_state.definition.exists() && task_state.definition.spec.runs_only_on_schedule()
        };
        let Some(id) = self.task_states.id_by_name_if(task, is_scheduled) else {
            return self.record_previous_run(task, event);
        };
        event.tickets.extend(ticket);
        event.requested_by = ticket.and_then(|ticket| self.task_states[id].requests.complete_inherited(ticket));
        let is_new = self.record_previous_run(task, event);
        drop_repeat(&mut self.task_states[id], at);
        is_new
    }
}

/// Triggers a task's first run under this leader: for a missed scheduled time, or else for the failover.
fn trigger_first_run(task_state: &mut TaskState, outbox: &mut Outbox, at: Moment) {
    let inherited_request = task_state.requests.inherited_request.take();
    task_state.restore_last_start(at);
    if !task_state.definition.may_run() {
        return task_state.requests.complete(inherited_request.map(|(ticket, _)| ticket), Some("the task is disabled"));
    }
    let needs_run = task_state.history.attempts().needs_repeat || inherited_request.is_some();
    if let Some((ticket, requested_by)) = inherited_request {
        task_state.requests.add([ticket], requested_by);
    }
    task_state.schedule.resume(&task_state.history, at.wall);
    if let Some(tick) = task_state.schedule.missed_tick(&task_state.history, at) {
        task_state.record_tick(tick);
        task_state.schedule.last_tick = Some(tick);
        task_state.add_trigger(Trigger::Schedule, None, at);
        // If the task is waiting for an unfinished run, that run may be the one for this scheduled time.
        if task_state.previous_run_wait.is_none() {
            let text =
                format!("task was due at {} while there was no leader, running it now", time::in_zone(tick, at.zone));
            outbox.log(Level::Info, task_state.name(), None, text);
        }
    } else if needs_run || !task_state.definition.spec.runs_only_on_schedule() {
        task_state.add_trigger(Trigger::Failover, None, at);
    }
}

/// Drops the missed scheduled run found at failover, because a run inherited from the previous leader covers it. A
/// scheduled command then has nothing left to do. Any other task runs afterward only if its inputs changed.
fn drop_missed_tick(task_state: &mut TaskState) {
    task_state.history.sync_mut().tick = None;
    if task_state.definition.spec.runs_only_on_schedule() {
        task_state.pending = None;
    } else if let Some(pending) = task_state.pending.as_mut().filter(|pending| pending.trigger == Trigger::Schedule) {
        pending.trigger = Trigger::Failover;
    }
}

/// Cancels the repeat of a previous leader's run that turned out to have succeeded. Requests and later scheduled times
/// still trigger the task.
fn drop_repeat(task_state: &mut TaskState, at: Moment) {
    task_state.history.attempts_mut().needs_repeat = false;
    task_state.history.sync_mut().tick = None;
    if task_state.pending.take().is_none() {
        return;
    }
    let missed_tick = task_state.schedule.missed_tick(&task_state.history, at);
    task_state.schedule.last_tick = task_state.schedule.last_tick.max(missed_tick);
    if let Some(tick) = missed_tick {
        task_state.record_tick(tick);
        task_state.add_trigger(Trigger::Schedule, None, at);
    } else if !task_state.requests.tickets.is_empty() {
        task_state.add_trigger(Trigger::Request, None, at);
    }
}
