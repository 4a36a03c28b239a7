//! Read-only queries about tasks, for use by other modules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_proto::MemberId;

use crate::cluster::version::VersionTooOld;
use crate::definition::{Query, TaskSpec};
use crate::hold::Hold;
use crate::rollout::{ClosedWindow, DependencyProgress, Outputs, RolloutBlocks};
use crate::task::assigner::NoExecutor;
use crate::task::gate::Gate;
use crate::task::holds::Holds;
use crate::task::keep::{self, Keeping};
use crate::task::report::ActiveRun;
use crate::task::scheduler::Scheduler;
use crate::task::sources::Sources;
use crate::task::task_state::{Moment, ReplacedByReload, Run, TaskDefinition, TaskLifecycle, TaskState};
use crate::task::task_states::TaskStates;
use crate::task::{
    AcceptedLoss, ExecutorView, GuardedRemoval, Inputs, Next, Obstacle, ObstacleKind, RunId, RunKind, SavedHistory,
    Tag, TaskName, Trigger, guards, removal,
};

/// Read-only access to all tasks.
#[derive(Clone, Copy)]
pub(crate) struct TasksView<'a> {
    pub(super) task_states: &'a TaskStates,
    pub(super) sources: &'a Sources,
    pub(super) holds: &'a Holds,
    pub(super) scheduler: &'a Scheduler,
}

impl<'a> TasksView<'a> {
    // Definitions.

    /// Returns the task definitions in order, with their effective `enabled` flags. See [`Self::removed_specs`] for
    /// removed tasks.
    pub(crate) fn specs(self) -> impl Iterator<Item = Arc<TaskSpec>> {
        let definitions =
            self.task_states.iter().map(|task_state| &task_state.definition).filter(|definition| definition.exists());
        definitions.map(TaskDefinition::effective_spec)
    }

    /// Returns the definitions of all tasks that may run, including those that are being created and removed ones whose
    /// process has not exited.
    pub(crate) fn all_specs(self) -> impl ExactSizeIterator<Item = &'a TaskSpec> {
        self.task_states.iter().map(|task_state| &*task_state.definition.spec)
    }

    /// Returns the definitions in [`Self::all_specs`] that use any of these queries.
    pub(crate) fn specs_using(self, queries: &BTreeSet<Query>) -> impl Iterator<Item = &'a TaskSpec> {
        let mut task_ids = BTreeSet::new();
        task_ids.extend(queries.iter().flat_map(|query| self.task_states.ids_using(query)));
        let removed = self
            .task_states
            .removed()
            .filter(|task_state| task_state.definition.queries.iter().any(|it| queries.contains(it)));
        task_ids
            .into_iter()
            .map(|id| &self.task_states[id])
            .chain(removed)
            .map(|task_state| &*task_state.definition.spec)
    }

    /// Returns the definitions in [`Self::all_specs`] that directly depend on this task.
    pub(crate) fn dependents(self, task: &'a TaskName) -> impl Iterator<Item = &'a TaskSpec> {
        self.task_states.dependent_ids(task).into_iter().map(|id| &*self.task_states[id].definition.spec)
    }

    /// Looks up a definition in [`Self::all_specs`] by name.
    pub(crate) fn spec(self, task: &str) -> Option<&'a TaskSpec> {
        Some(&self.task_states.get(task)?.definition.spec)
    }

    /// Whether the task exists only for a one-off run before it is created.
    pub(crate) fn is_provisional(self, task: &str) -> bool {
        self.task_states
            .id_by_name_if(task, |task_state| task_state.definition.stage == TaskLifecycle::Provisional)
            .is_some()
    }

    /// The removed tasks whose process has not exited yet.
    pub(crate) fn removed_specs(self) -> impl Iterator<Item = &'a Arc<TaskSpec>> {
        self.task_states
            .removed()
            .filter(|task_state| !task_state.definition.is_hidden())
            .map(|task_state| &task_state.definition.spec)
    }

    /// Checks that the cluster version supports everything that this definition uses.
    pub(crate) fn check_version(self, spec: &TaskSpec) -> Result<(), VersionTooOld> {
        self.scheduler.check_version(spec)
    }

    /// The targets and windows in the agent's configuration.
    pub(crate) fn rollout_blocks(self) -> &'a RolloutBlocks {
        &self.scheduler.blocks
    }

    // Histories.

    /// The history of a task that was created and has not been removed.
    pub(crate) fn history(self, task: &str) -> Option<&'a SavedHistory> {
        self.task_states.history(task)
    }

    /// The history under a name, including what a removed task left behind.
    pub(crate) fn history_by_name(self, task: &str) -> Option<&'a SavedHistory> {
        self.task_states.history_by_name(task)
    }

    /// All names for which [`Self::history_by_name`] returns a history.
    pub(crate) fn names_with_history(self) -> Vec<TaskName> {
        self.task_states.names_with_history()
    }

    // The runs of a task.

    /// Whether this task has a run of any kind, or waits for a one-off run.
    pub(crate) fn has_run(self, task: &str) -> bool {
        self.task_states
            .id_by_name_if(task, |task_state| task_state.run.is_some() || task_state.one_off.is_some())
            .is_some()
    }

    /// Whether this is the run that canceling the task would stop.
    pub(crate) fn is_current_run(self, task: &str, run: RunId) -> bool {
        self.task_states.get(task).is_some_and(|task_state| {
            let one_off = task_state.one_off.as_ref().map(|one_off| one_off.id);
            one_off.or(task_state.run.as_ref().map(|run| run.id)) == Some(run)
        })
    }

    /// Whether this task has a run other than a one-off run.
    pub(crate) fn has_regular_run(self, task: &str) -> bool {
        self.task_states.get(task).and_then(TaskState::regular_run).is_some()
    }

    /// Whether this task's run is a drift check.
    pub(crate) fn is_checking_drift(self, task: &str) -> bool {
        self.task_states.get(task).and_then(TaskState::regular_run).is_some_and(|run| run.kind == RunKind::DriftCheck)
    }

    /// Whether this task has a run of any kind, or is about to start one.
    pub(crate) fn is_busy(self, task: &str) -> bool {
        self.task_states.get(task).is_some_and(TaskState::is_busy)
    }

    /// The current run of a task, unless only its caller may see it.
    pub(crate) fn active_run(self, task: &str) -> Option<ActiveRun> {
        self.task_states.get(task)?.active_run()
    }

    /// The trigger of a task that no run has served yet.
    pub(crate) fn pending_trigger(self, task: &str) -> Option<Trigger> {
        self.task_states.get(task)?.pending_trigger()
    }

    // Runs by ID.

    /// Whether this run is an extra attempt that has nothing to report so far.
    pub(crate) fn is_uneventful_extra(self, run: RunId) -> bool {
        let run = self.task_states.get_by_run(run).and_then(|task_state| task_state.regular_run());
        run.is_some_and(Run::is_uneventful_extra)
    }

    /// Whether this run is in progress: it is executing, or waiting to retry.
    pub(crate) fn is_in_progress(self, run: RunId) -> bool {
        self.task_states.id_by_run(run).is_some()
    }

    /// Returns the pending and started one-off runs.
    pub(crate) fn one_off_runs(self) -> impl Iterator<Item = RunId> {
        self.task_states.one_off_ids().filter_map(|id| self.task_states[id].one_off_run())
    }

    /// Whether this run belongs to a deleted task whose name a new task now has.
    pub(crate) fn belongs_to_deleted_task(self, run: RunId) -> bool {
        self.run(run).is_some_and(|run| run.replaced == Some(ReplacedByReload::Task))
    }

    /// The hashed names of the instances that the current attempt of this run received.
    pub(crate) fn run_instances(self, run: RunId) -> Option<&'a BTreeSet<u64>> {
        self.run(run)?.attempt.basis.instances.as_ref()
    }

    /// Whether the current attempt of this run has instances that a guard keeps.
    pub(crate) fn has_kept_instances(self, run: RunId) -> bool {
        self.task_states.get_by_run(run).is_some_and(|it| self.sources.order.kept_attempt(it.name(), run).is_some())
    }

    /// The scheduled time that this run serves.
    pub(crate) fn scheduled_time(self, run: RunId, zone: &TimeZone) -> Option<Timestamp> {
        self.task_states.get_by_run(run)?.scheduled_time(zone)
    }

    fn run(self, run: RunId) -> Option<&'a Run> {
        self.task_states.get_by_run(run)?.run.as_deref()
    }

    // Obstacles.

    /// The stored holds and warnings of a task, oldest first.
    pub(crate) fn task_holds(self, task: &str) -> &'a [Hold] {
        self.holds.for_task(task)
    }

    /// A message that says why a task is held and which command releases it.
    pub(crate) fn hold_message(self, task: &str) -> Option<String> {
        Some(format!("task '{task}' is held: {}", self.holds.blocking_hold(task)?.summary()))
    }

    /// Returns the obstacles that cause a run request for this task to be rejected. The task does not have to exist.
    pub(crate) fn request_blockers(self, spec: &TaskSpec, run: RunKind, force: bool, at: Moment) -> Vec<Obstacle> {
        self.gate().request_blockers(spec, run, force, at)
    }

    /// Returns a task's next step.
    pub(crate) fn next(self, task: &str) -> Option<Next> {
        self.gate().next(self.task_states.get(task)?)
    }

    /// Returns one of a task's obstacles [for use in a message](Next::advice_for).
    pub(crate) fn advice_for(self, task: &str, obstacle: &Obstacle) -> Obstacle {
        self.next(task).map_or_else(|| obstacle.clone(), |next| next.advice_for(obstacle))
    }

    pub(super) fn gate(self) -> Gate<'a> {
        Gate { task_states: self.task_states, sources: self.sources, holds: self.holds, scheduler: self.scheduler }
    }

    /// Returns the long-lived obstacle that blocks a task's due run.
    pub(crate) fn long_lived_obstacle(self, task: &str) -> Option<&'a Obstacle> {
        self.task_states.get(task)?.long_lived_obstacle()
    }

    /// Why a task may wait indefinitely without a long-lived obstacle: no member accepts it, or an earlier task is
    /// idle.
    pub(crate) fn stall_reason(self, task: &str) -> Option<String> {
        let task_state = self.task_states.get(task)?;
        if let Some(reason) = task_state.missing_executor() {
            return Some(reason.to_string());
        }
        let obstacle = task_state.obstacles.iter().find(|it| it.kind == ObstacleKind::EarlierTask)?;
        let upstream = self.sources.order.blocking_upstream_task(task_state.name())?;
        (!self.is_busy(upstream)).then(|| obstacle.to_string())
    }

    /// Whether an obstacle of this task waits for an operator to request a run.
    pub(crate) fn needs_run_request(self, task: &str) -> bool {
        self.task_states
            .get(task)
            .is_some_and(|task_state| task_state.needs_command(|obstacle| obstacle.kind.has(Tag::AsksForRun)))
    }

    /// Whether an obstacle of this task waits for a deployment or a rollback. Most kinds that do can also have another command.
    pub(crate) fn needs_deployment(self, task: &str) -> bool {
        let deploy = format!("quorate task deploy {task}");
        let asks = |obstacle: &Obstacle| {
            obstacle.kind == ObstacleKind::RevisionRejected || obstacle.command() == Some(&deploy)
        };
        self.task_states.get(task).is_some_and(|task_state| task_state.needs_command(asks))
    }

    /// Returns the guard that stops any run which does not override it, even if a pending request does.
    pub(crate) fn blocking_guard(self, task: &str) -> Option<Obstacle> {
        let keeping = keep::decide(self.task_states.get(task)?, self.sources, self.holds);
        if matches!(keeping, Some(Keeping::Active(_))) { None } else { self.guard_violation(task) }
    }

    /// Whether the guard of a task with `guard_mode = "keep"` trips, or may trip once a new leader has the task's inputs.
    pub(crate) fn may_keep_instances(self, task: &str) -> bool {
        self.task_states.get(task).is_some_and(|task_state| {
            let is_undecided = || {
                *task_state.accepted_loss() == AcceptedLoss::Nothing && self.sources.missing_input(task_state).is_some()
            };
            task_state.definition.spec.run.keeps_instances
                && (is_undecided() || keep::decide(task_state, self.sources, self.holds).is_some())
        })
    }

    /// Why the windows of this definition forbid an apply at this time.
    pub(crate) fn closed_window(self, spec: &TaskSpec, now: Timestamp) -> Option<ClosedWindow> {
        self.scheduler.blocks.task_windows(&spec.run.rollout).blocked_at(now)
    }

    /// Why a task's guards reject its current inputs, whether or not a run is due.
    pub(crate) fn guard_violation(self, task: &str) -> Option<Obstacle> {
        guards::violation(self.task_states.get(task)?, self.sources)
    }

    /// Returns what an override of the task's guard would remove.
    pub(crate) fn removal(self, task: &str, at: Moment) -> GuardedRemoval {
        self.task_states.get(task).map_or_default(|task_state| removal::of(task_state, self.sources, at.mono))
    }

    /// How many instances a run removes by overriding the task's guards. `None` if they accept its current inputs.
    pub(crate) fn guarded_removals(self, task: &str, at: Moment) -> Option<usize> {
        let is_guarded = self.task_states.get(task)?.has_only_kept() || self.guard_violation(task).is_some();
        is_guarded.then(|| self.removal(task, at).instance_count())
    }

    /// Whether an override has ended the wait of one of a task's queries, and the response has not arrived yet.
    pub(crate) fn expects_response(self, task: &str) -> bool {
        self.task_states.get(task).is_some_and(|task_state| self.sources.expects_response(task_state))
    }

    /// The loss of instances that an operator accepted for the next attempt.
    pub(crate) fn accepted_loss(self, task: &str) -> &'a AcceptedLoss {
        self.task_states.get(task).map_or(&AcceptedLoss::Nothing, TaskState::accepted_loss)
    }

    // Inputs and outputs.

    /// Whether the response to this query is withheld because its source may be filtering results.
    pub(crate) fn is_result_withheld(self, query: &Query) -> bool {
        self.sources.is_result_withheld(query)
    }

    /// Consul's index for the latest response to this query, or 0 if there is none.
    pub(crate) fn response_index(self, query: &Query) -> u64 {
        self.sources.response_info(query).map_or(0, |info| info.index)
    }

    /// The inputs that a run with this definition would get now, as far as they are known.
    pub(crate) fn inputs_for(self, spec: &TaskSpec) -> Inputs {
        self.sources.inputs_for(spec)
    }

    /// The inputs of the task's next automatic run, with the instances that it adds and removes if the task has `changes`.
    pub(crate) fn next_inputs(self, spec: &TaskSpec) -> (Inputs, Option<crate::rollout::InstanceChanges>) {
        let task_state = self.task_states.get(&spec.name);
        let kept = task_state.and_then(|task_state| task_state.kept_inputs()?.instances.as_ref());
        let changes = task_state.and_then(|task_state| self.sources.instance_changes(task_state, kept));
        (self.sources.run_inputs(spec, kept), changes)
    }

    /// Returns the tasks that name this service or have found it through a regexp.
    pub(crate) fn tasks_with_service(self, service: &str) -> impl Iterator<Item = &'a TaskName> {
        let existing = self.task_states.iter().filter(|task_state| task_state.definition.exists());
        existing.filter(move |task_state| self.sources.has_service(task_state, service)).map(TaskState::name)
    }

    /// Whether the runs of this task store the outputs of its module.
    pub(crate) fn exports_outputs(self, task: &str) -> bool {
        self.sources.order.exports_outputs(task)
    }

    /// The module outputs from the last success of a task.
    pub(crate) fn task_outputs(self, task: &str) -> Option<&'a Arc<Outputs>> {
        self.sources.order.outputs(task)
    }

    /// What a task that is tracked like a chained one has applied.
    pub(crate) fn progress(self, task: &str) -> Option<&'a DependencyProgress> {
        self.sources.order.progress(task)
    }

    // Executors.

    /// Whether members other than the leader may execute runs.
    pub(crate) fn is_delegation_enabled(self) -> bool {
        self.scheduler.assigner.is_some()
    }

    /// The members that execute runs or are drained, sorted by ID. Empty without delegation.
    pub(crate) fn executors(self) -> Vec<ExecutorView> {
        self.scheduler.assigner().map_or_default(ExecutorView::all)
    }

    /// Whether this agent may execute the task's runs.
    pub(crate) fn may_run_locally(self, spec: &TaskSpec) -> bool {
        self.scheduler.assigner().is_none_or(|it| it.may_run_locally(&spec.run.run_on))
    }

    /// Returns the first member's reason, if all of a task's executors recently rejected a run with this name.
    pub(crate) fn rejection_by_all(self, run_name: &str, spec: &TaskSpec, now: Duration) -> Option<String> {
        match self.scheduler.assigner()?.find_for_plan(run_name, &spec.run.run_on, now) {
            Err(NoExecutor::Rejected(reason)) => Some(reason),
            _ => None,
        }
    }

    /// Whether a member other than this one is eligible to run the task.
    pub(crate) fn has_other_executor(self, spec: &TaskSpec, member: &MemberId, now: Duration) -> bool {
        self.scheduler.assigner().is_some_and(|it| it.has_other_executor(&spec.name, &spec.run.run_on, member, now))
    }
}
