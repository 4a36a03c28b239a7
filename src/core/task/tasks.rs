//! The state machine for all tasks: inputs and the time go in, [`TaskOutput`]s come out.
//!
//! [`Tasks`] owns the components and lends them to the handlers. A handler updates task states and requests a
//! [`scheduling_pass`], so several inputs are batched into one change. Runs start only during a scheduling pass. Other
//! modules never access the components: they read through the [`view`] and write through the handlers.
//!
//! - **When the lease is lost**, pending triggers, timers and retries are dropped, because the next leader starts the
//!   tasks. Running processes are tracked until they exit, so that regaining the lease does not start a duplicate.
//! - **An interrupted run** is not a failure, and has an event only if it had started. If this agent is the leader, the
//!   task runs again.
//! - **A one-off run** belongs to one caller, which interprets its result. It inspects a task, or checks it before it
//!   is created or enabled. It starts like any other run and has no retries. A task that has a one-off run before it is
//!   created is *provisional*: it is hidden, but is triggered like any task, so no change during its first run is lost.

mod completion;
mod definitions;
mod executors;
mod failover;
mod histories;
mod inputs;
mod obstacles;
mod requests;
mod runs;
mod scheduling_pass;
mod view;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::{Epoch, MemberId};

use self::completion::AttemptCompletion;
use self::definitions::DefinitionHandler;
use self::executors::ExecutorHandler;
use self::failover::FailoverHandler;
pub use self::failover::{AdoptedRun, PreviousRunWait};
use self::histories::HistoryHandler;
use self::inputs::InputHandler;
use self::obstacles::ObstacleHandler;
pub use self::requests::PendingCancellation;
use self::requests::RequestHandler;
use self::runs::RunHandler;
use self::scheduling_pass::SchedulingPass;
use self::view::TasksView;
use self::wait::WaitHandler;
use super::comparison::SyncCheck;
use super::extra_attempts::UnreachableTasks;
use super::gate::Gate;
use super::holds::{AffectedTasks, Holds};
use super::manual::ManualRun;
use super::outages::OutageTracker;
use super::outbox::Outbox;
use super::report::{RunEvent, RunResult, TaskReport};
use super::scheduler::Scheduler;
use super::sources::Sources;
use super::task_state::{Moment, TaskState};
use super::task_states::TaskStates;
use super::timers::Timers;
use super::{
    Assigner, Level, Outcome, RunId, RunKind, SavedHistory, SchedulerSettings, TaskList, TaskName, TaskOutput,
};
use crate::cluster::ClusterVersion;
use crate::definition::{Fingerprint, TaskSpec};
use crate::health::Outages;
use crate::hold::Hold;
use crate::rollout::{DependencyProgress, Effect, RolloutBlocks};
use crate::rules::{Rule, Rules};

/// Why a task operation was rejected. A rejected operation has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// No such task.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The task has a running process; retry after it exits.
    #[error("task '{0}' is active and cannot be updated at this time")]
    Active(TaskName),
    /// The task is disabled; enable it first.
    #[error("task '{0}' is disabled, enable it to run it: quorate task enable {0}")]
    Disabled(TaskName),
    /// The task has no run.
    #[error("task '{0}' is not running: there is nothing to cancel{1}")]
    Idle(TaskName, String),
    /// This agent is not the leader; send the request to the leader.
    #[error("this agent is not the leader")]
    NotLeader,
}

/// All tasks of an agent.
#[derive(Debug)]
pub struct Tasks {
    /// Each task: its definition, its trigger, its run and its history.
    task_states: TaskStates,
    /// The latest task inputs.
    sources: Sources,
    /// The restrictions that the coordinator has placed on tasks.
    holds: Holds,
    /// Decides which task starts next.
    scheduler: Scheduler,
    outbox: Outbox,
    rules: Rules,
    timers: Timers,
    outages: OutageTracker,
    /// The ticket of the latest request.
    last_ticket: u64,
}

impl Tasks {
    /// Creates the state machine from tasks in configuration order. `seed` generates run IDs and jitter, so it must
    /// differ between processes.
    pub fn new(specs: Vec<TaskSpec>, settings: SchedulerSettings, seed: [u8; 32]) -> Self {
        let mut tasks = Self {
            rules: Rules::default(),
            task_states: TaskStates::default(),
            sources: Sources::default(),
            holds: Holds::default(),
            scheduler: Scheduler::new(settings, seed),
            outbox: Outbox::default(),
            timers: Timers::default(),
            outages: OutageTracker::default(),
            last_ticket: 0,
        };
        tasks.definitions().define_all(specs);
        tasks
    }

    /// Sets the safety rules in force. Only tests turn any of them off.
    pub(crate) fn with_rules(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    /// Allows only one-off runs from now on, and runs them on this agent.
    pub(crate) fn start_only_one_offs(&mut self, overrides_guards: bool) {
        self.scheduler.only_one_offs = true;
        self.scheduler.overrides_guards = overrides_guards;
    }

    /// Returns a read-only view of the tasks.
    pub(crate) fn view(&self) -> TasksView<'_> {
        TasksView {
            task_states: &self.task_states,
            sources: &self.sources,
            holds: &self.holds,
            scheduler: &self.scheduler,
        }
    }

    // Handlers.

    /// Adds, changes and removes tasks.
    pub(crate) fn definitions(&mut self) -> DefinitionHandler<'_> {
        DefinitionHandler {
            task_states: &mut self.task_states,
            sources: &mut self.sources,
            holds: &mut self.holds,
            scheduler: &mut self.scheduler,
            timers: &mut self.timers,
            outbox: &mut self.outbox,
            rules: self.rules,
        }
    }

    /// Handles new inputs from the cluster and the sources.
    pub(crate) fn inputs(&mut self) -> InputHandler<'_> {
        InputHandler { task_states: &mut self.task_states, sources: &mut self.sources, scheduler: &self.scheduler }
    }

    /// Handles run requests from clients.
    pub(crate) fn requests(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            task_states: &mut self.task_states,
            sources: &self.sources,
            holds: &self.holds,
            scheduler: &mut self.scheduler,
            outbox: &mut self.outbox,
            last_ticket: &mut self.last_ticket,
        }
    }

    /// Restores the state that previous leaders left behind.
    pub(crate) fn failover(&mut self) -> FailoverHandler<'_> {
        FailoverHandler {
            task_states: &mut self.task_states,
            sources: &mut self.sources,
            scheduler: &mut self.scheduler,
            outbox: &mut self.outbox,
        }
    }

    /// Handles callers that wait for tasks.
    pub(crate) fn waits(&mut self) -> WaitHandler<'_> {
        WaitHandler {
            epoch: self.scheduler.lease,
            task_states: &self.task_states,
            holds: &self.holds,
            sources: &mut self.sources,
        }
    }

    /// Blocks and unblocks tasks.
    pub(crate) fn obstacles(&mut self) -> ObstacleHandler<'_> {
        ObstacleHandler { task_states: &mut self.task_states, holds: &mut self.holds }
    }

    /// Tracks the members that execute runs.
    pub(crate) fn executors(&mut self) -> ExecutorHandler<'_> {
        ExecutorHandler { task_states: &mut self.task_states, assigner: self.scheduler.assigner.as_mut() }
    }

    /// Records facts about the current attempt of this run.
    pub(crate) fn run(&mut self, id: RunId) -> RunHandler<'_> {
        RunHandler {
            id,
            task_states: &mut self.task_states,
            order: &mut self.sources.order,
            targets: &mut self.scheduler.targets,
        }
    }

    /// Corrects task histories.
    pub(crate) fn histories(&mut self) -> HistoryHandler<'_> {
        HistoryHandler { task_states: &mut self.task_states }
    }

    // Inputs that affect several components.

    /// Lets this assigner choose a member for each run from now on.
    pub fn enable_delegation(&mut self, assigner: Assigner) {
        self.scheduler.assigner = Some(assigner);
        self.task_states.mark_all_dirty();
    }

    /// Sets the cluster version, whether or not this agent is the leader. Tasks that were waiting for it keep their
    /// triggers.
    pub(crate) fn handle_version(&mut self, version: &ClusterVersion) {
        if self.scheduler.version != *version {
            self.scheduler.version = version.clone();
            self.task_states.request_pass_for_all();
        }
    }

    /// Sets the targets and windows from this agent's configuration files.
    pub(crate) fn set_rollout_blocks(&mut self, blocks: RolloutBlocks) {
        if self.scheduler.blocks != blocks {
            self.scheduler.blocks = blocks;
            self.scheduler.targets.handle_limits_changed();
            self.task_states.request_pass_for_all();
        }
    }

    /// Handles what the latest checks of a member could not use. `None` is this agent, whether or not it is the leader.
    pub(crate) fn handle_outages(&mut self, member: Option<&MemberId>, outages: &Outages, at: Moment) {
        // The reports bring this agent's own result only seconds later.
        if let Some(mut successors) = self.holds.successors().cloned() {
            successors.failing_targets.extend(outages.targets.iter().cloned());
            self.holds.set_successors(Some(successors));
        }
        // Other members matter only if they execute runs.
        let is_relevant = member.is_none() || self.scheduler.assigner.is_some();
        if is_relevant && self.outages.record(member, outages, at.mono) && self.scheduler.is_leader() {
            self.task_states.request_scheduling();
        }
    }

    /// Starts a leadership term. Every enabled task runs once, unless nothing it depends on has changed.
    pub fn handle_lease(&mut self, epoch: Epoch, unfinished_runs: Vec<PreviousRunWait>, at: Moment) {
        self.clear_lease_state();
        self.scheduler.lease = Some(epoch);
        self.outages.begin_term(at.mono);
        // Tickets must be unique across leaders.
        self.last_ticket = self.last_ticket.max(epoch.0.wrapping_shl(32));
        self.failover().begin(unfinished_runs, at);
    }

    /// Drops all triggers, timers and obstacles of this leadership term. No run starts until the next `handle_lease`.
    pub(crate) fn handle_lease_lost(&mut self) {
        self.holds.clear_all_tasks();
        self.clear_lease_state();
    }

    /// Drops the triggers, timers and not-yet-created placeholder tasks of the last lease.
    fn clear_lease_state(&mut self) {
        self.scheduler.lease = None;
        self.scheduler.unreachable = UnreachableTasks::default();
        self.holds.end_transfer();
        self.task_states.iter_mut().for_each(TaskState::end_lease);
        self.definitions().remove_provisional();
        self.outbox.signal_changed();
    }

    /// Requests a one-off run with this definition. The task does not have to exist. [`TaskOutput::OneOffFinished`]
    /// reports the result, unless the lease is lost before the run starts.
    pub(crate) fn begin_one_off(
        &mut self,
        spec: TaskSpec,
        kind: RunKind,
        requested_by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.begin_one_off_as(spec.name.clone(), spec, kind, requested_by, at)
    }

    /// Requests a one-off run under this name: the task's own, or a [speculative](super::speculative) plan's
    /// placeholder name.
    pub(crate) fn begin_one_off_as(
        &mut self,
        run_name: TaskName,
        spec: TaskSpec,
        kind: RunKind,
        requested_by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.requests().check_can_queue_one_off(&run_name)?;
        let id = self.definitions().task_for_one_off(&TaskSpec { name: run_name, ..spec.clone() });
        Ok(self.requests().queue_one_off(id, spec, kind, None, requested_by, at))
    }

    /// Requests a manual run, which is a kind of one-off run.
    pub(crate) fn begin_manual(
        &mut self,
        spec: TaskSpec,
        run: ManualRun,
        requested_by: String,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.requests().check_can_queue_one_off(&spec.name)?;
        let id = self.definitions().task_for_one_off(&spec);
        Ok(self.requests().queue_one_off(id, spec, run.kind(), Some(run), Some(requested_by), at))
    }

    /// Records a task's current revision and inputs as applied, because a plan for them had no changes. `event` is added
    /// as a skipped run. Returns `false` after an unsuccessful run: work may be left that no plan shows, such as the
    /// commit on a firewall, so the task stays out of sync until it runs.
    pub(crate) fn record_empty_plan(
        &mut self,
        task: &TaskName,
        event: RunEvent,
        fingerprint: Option<Fingerprint>,
        at: Moment,
    ) -> bool {
        let is_settled = |it: &TaskState| {
            it.run.is_none()
                && !it.history.attempts().has_unknown_effects()
                && it.history.latest().is_none_or(|event| event.result == RunResult::Success)
        };
        let Some(id) = self.task_states.id_by_name_if(task, is_settled) else { return false };
        let task_state = &mut self.task_states[id];
        let sync_check = SyncCheck { sources: &self.sources, rules: self.rules };
        let mut basis = sync_check.attempt_basis(task_state, &task_state.definition.spec, None, at);
        basis.fingerprint = fingerprint;
        let spec = &task_state.definition.spec;
        let hashes = spec.run.keeps_instances.then(|| super::keep::hashes(spec, &self.sources.inputs_for(spec)));
        self.sources.order.begin_attempt(task, event.id, false, None, hashes);
        self.sources.order.end_attempt(task, event.id, Effect::Confirmed);
        task_state.history.record_unneeded(event, basis);
        self.task_states.request_scheduling();
        true
    }

    /// Finishes an attempt whose process exited or failed to start. Call it once for each [`TaskOutput::Start`].
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, at: Moment) {
        self.scheduler.release_executor(run, self.task_states.get_by_run(run).map(TaskState::name), &outcome);
        let Some(id) = self.task_states.id_by_started_run(run) else {
            let text = "received a result for a run that is not active".to_owned();
            return self.outbox.log(Level::Warn, &TaskName::default(), Some(run), text);
        };
        let task_state = &mut self.task_states[id];
        let is_held = self.holds.blocking_hold(task_state.name()).is_some();
        let kept_inputs = self.sources.order.kept_attempt(task_state.name(), run);
        let mut completion = AttemptCompletion {
            task_state,
            is_held,
            kept_inputs,
            run,
            at,
            scheduler: &mut self.scheduler,
            outbox: &mut self.outbox,
        };
        completion.end_rollout(&outcome, &mut self.sources.order);
        completion.handle(outcome);
        if self.task_states[id].definition.is_removed() {
            // A removed task retains no events, but a request may be waiting for its run to finish.
            let mut task_state = self.task_states.remove(id);
            self.outbox.report_completed_requests(&mut task_state);
            self.task_states.retain_history(task_state.name().clone(), task_state.history);
        }
        self.task_states.request_scheduling();
    }

    // Time and outputs.

    /// Acts on the inputs so far. Call it before [`Self::poll_output`].
    pub fn process_changes(&mut self, at: Moment) {
        self.collect_changes();
        if self.task_states.needs_pass() {
            let at = if self.rules.is_enabled(Rule::ScheduleFromNow) {
                at
            } else {
                self.timers.last_checked_at().unwrap_or(at)
            };
            self.scheduling_pass().run(at);
        }
    }

    /// Handles the timers and scheduled runs that are due.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.collect_changes();
        self.scheduling_pass().run(at);
    }

    /// Requests a scheduling pass over the tasks whose holds changed.
    fn collect_changes(&mut self) {
        match self.holds.take_affected() {
            AffectedTasks::Tasks(tasks) => tasks.iter().for_each(|task| self.task_states.request_pass_for(task)),
            AffectedTasks::All => self.task_states.request_pass_for_all(),
        }
    }

    fn scheduling_pass(&mut self) -> SchedulingPass<'_> {
        SchedulingPass {
            task_states: &mut self.task_states,
            sources: &mut self.sources,
            holds: &self.holds,
            scheduler: &mut self.scheduler,
            timers: &mut self.timers,
            outages: &mut self.outages,
            outbox: &mut self.outbox,
            rules: self.rules,
        }
    }

    /// When `handle_timeout` is due, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if !self.scheduler.is_leader() {
            return None;
        }
        let capacity = self.scheduler.poll_timeout(self.timers.last_checked_at()?.mono);
        let order = self.sources.order.poll_timeout().map(|at| (at, "chain ordering timer"));
        let outages = self.outages.poll_timeout().map(|at| (at, "end of an outage"));
        [self.timers.poll_timeout(&self.task_states), capacity, order, outages].into_iter().flatten().min()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<TaskOutput> {
        self.outbox.pop()
    }

    /// Whether a [`TaskOutput::OneOffFinished`] is waiting to be polled.
    pub(crate) fn has_one_off_result(&self) -> bool {
        self.outbox.has_one_off_result()
    }

    /// The next task in a chain whose progress must be stored, or deleted if it is `None`.
    pub(crate) fn poll_unsaved_progress(&mut self) -> Option<(TaskName, Option<&DependencyProgress>)> {
        self.sources.order.poll_unsaved()
    }

    /// Records that the progress from [`Self::poll_unsaved_progress`] was not stored.
    pub(crate) fn record_progress_dropped(&mut self, task: &str) {
        self.sources.order.forget_saved(task);
    }

    /// Returns the reports for all tasks, in configuration order. Removed tasks are listed last until their process
    /// exits. An unchanged task reuses its previous report object.
    pub fn reports(&mut self) -> TaskList<TaskReport> {
        self.reports_and_specs().0
    }

    /// Returns [`Self::reports`] and the matching definitions, with their effective `enabled` flags.
    pub(crate) fn reports_and_specs(&mut self) -> (TaskList<TaskReport>, TaskList<TaskSpec>) {
        let Self { task_states, sources, holds, scheduler, .. } = self;
        task_states.reports_and_specs(|task_states, task_state| {
            Gate { task_states, sources, holds, scheduler }.report(task_state)
        })
    }

    /// Builds reports from stored histories and holds, for an agent with no known leader.
    pub fn last_known_reports(
        specs: Vec<TaskSpec>,
        histories: BTreeMap<TaskName, SavedHistory>,
        holds: &BTreeMap<TaskName, Vec<Hold>>,
    ) -> TaskList<TaskReport> {
        // No run starts here, so the seed is never used.
        let mut tasks = Self::new(specs, SchedulerSettings::default(), [0; 32]);
        tasks.failover().restore(histories, &BTreeSet::new());
        for (task, holds) in holds {
            tasks.holds.set(task, holds);
        }
        tasks.reports()
    }
}

#[cfg(any(test, feature = "testing"))]
impl Tasks {
    /// Returns a task of a chain whose instances differ from those that choosing for all tasks again would give it.
    pub fn find_outdated_choice(&self) -> Option<&TaskName> {
        self.sources.find_outdated_choice().filter(|_| self.scheduler.is_leader())
    }
}

/// For the tests that compare the indexes and cached reports with the tasks themselves.
#[cfg(test)]
impl Tasks {
    pub(super) fn task_states(&self) -> &TaskStates {
        &self.task_states
    }

    pub(super) fn uncached_reports(&self) -> Vec<TaskReport> {
        self.task_states.iter().map(|task_state| self.view().gate().report(task_state)).collect()
    }

    pub(super) fn mark_all_dirty(&mut self) {
        self.scheduler.assigner.iter_mut().for_each(Assigner::mark_all_freed);
        self.task_states.mark_all_dirty();
    }
}
