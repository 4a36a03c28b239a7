//! The gate is the only place that computes a task's obstacles. The scheduler, requests and reports use its results.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Sort as _;

use super::holds::Holds;
use super::obstacle::Waiver;
use super::scheduler::Scheduler;
use super::sources::Sources;
use super::task_state::{BufferState, Moment, TaskState};
use super::task_states::{TaskStateId, TaskStates};
use super::{
    Next, Obstacle, ObstacleKind, Outcome, RunKind, TaskName, TaskReport, Trigger, default_guard, guards, keep, next,
};
use crate::definition::{CommandReport, ReportedReasons, UnreadyInstances};
use crate::definition::{TaskSpec, duration};
use crate::rollout::{ClosedWindow, DeferredChanges, TargetWait};

/// The maximum time that a task waits for the tasks whose outputs it reads. This limits the impact of a hung run.
const UPSTREAM_WAIT_MAX: Duration = Duration::from_mins(10);

/// How many of the tasks that must apply a change first are named in an obstacle.
const DEFERRED_SHOWN: usize = 5;

/// All state that obstacles are derived from. Any change to it must mark the affected tasks as dirty.
#[derive(Clone, Copy)]
pub(super) struct Gate<'a> {
    pub(super) task_states: &'a TaskStates,
    pub(super) sources: &'a Sources,
    pub(super) holds: &'a Holds,
    pub(super) scheduler: &'a Scheduler,
}

/// Updates a task's obstacles and its position in the target queues. Returns whether the obstacles changed.
pub(super) fn update(
    id: TaskStateId,
    task_states: &mut TaskStates,
    sources: &Sources,
    holds: &Holds,
    scheduler: &mut Scheduler,
    at: Moment,
) -> bool {
    task_states.update(id, |task_state| default_guard::observe(task_state, sources));
    let keeping = keep::decide(&task_states[id], sources, holds);
    if keeping.is_some() || task_states[id].keeping.is_some() {
        task_states.update(id, |task_state| keep::store(task_state, keeping, sources, at));
    }
    let find_and_store = |task_states: &mut TaskStates, scheduler: &Scheduler| {
        let gate = Gate { task_states, sources, holds, scheduler };
        let obstacles = gate.find_obstacles(&task_states[id], at);
        let next_window = gate.next_window(&task_states[id], at);
        task_states.update(id, |task_state| {
            task_state.stale_sites = sources.stale_sites(task_state);
            store_obstacles(task_state, obstacles, next_window, at)
        })
    };
    let mut has_changed = find_and_store(task_states, scheduler);
    // Only a task without other obstacles waits for its targets, and that wait is an obstacle too.
    if scheduler.queue_for_targets(&task_states[id]) {
        has_changed |= find_and_store(task_states, scheduler);
    }
    has_changed
}

impl<'g> Gate<'g> {
    /// Returns a task's obstacles, sorted by kind.
    fn find_obstacles(&self, task_state: &TaskState, at: Moment) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        if task_state.definition.is_removed() {
            return obstacles;
        }
        let task = task_state.name();
        if !task_state.definition.enabled {
            obstacles
                .push(ObstacleKind::Disabled.cleared_by(format!("quorate task enable {task}"), "the task is disabled"));
        }
        if let Err(reason) = self.scheduler.check_version(&task_state.definition.spec) {
            obstacles.push(ObstacleKind::ClusterVersion.self_clearing(reason.to_string()));
        }
        if let Some(wait) = &task_state.previous_run_wait {
            obstacles.push(wait.obstacle.clone());
        }
        if let Some(until) = task_state.parked_until
            && until.mono > at.mono
            && self.scheduler.is_leader()
        {
            let text = format!("the task is parked: its last {} runs failed", task_state.failures_toward_parking());
            obstacles.push(ObstacleKind::Parked.until(until.wall, text));
        }
        obstacles.extend(self.sources.missing_input(task_state));
        obstacles.extend(self.sources.failing_query(task_state));
        if task_state.input_view.is_checking_state() {
            obstacles.push(ObstacleKind::NoInputs.self_clearing("checking whether the task has a Terraform state"));
        } else {
            obstacles.extend(
                guards::obstacle(task_state, self.sources).or_else(|| guards::only_kept(task_state, self.sources)),
            );
        }
        obstacles.extend(task_state.conflicts.obstacle());
        obstacles.extend(self.rollout_obstacles(task_state, at));
        obstacles.extend(self.holds.obstacles(task));
        obstacles.stable_sort_by_key(|obstacle| obstacle.kind);
        obstacles
    }

    /// Returns the obstacles that cause a run request for this task to be rejected. The task does not have to exist.
    pub(super) fn request_blockers(&self, spec: &TaskSpec, run: RunKind, force: bool, at: Moment) -> Vec<Obstacle> {
        let mut obstacles = match self.task_states.existing_id(&spec.name) {
            Ok(id) => self.find_obstacles(&self.task_states[id], at),
            Err(_) => self.find_obstacles(&TaskState::new(spec.clone(), None), at),
        };
        let is_waived = |kind: ObstacleKind| match kind.waiver() {
            // The request may be the one that enables the task.
            Waiver::None => kind == ObstacleKind::Disabled && spec.enabled,
            Waiver::Request | Waiver::AcceptLoss => true,
            Waiver::Force => force,
        };
        obstacles.retain(|it| it.kind.blocks(run) && it.is_long_lived() && !is_waived(it.kind));
        obstacles
    }

    /// Returns the outcome for a pending one-off run that could wait forever on an operator, a failing source, an
    /// executor or another task.
    pub(super) fn reject_one_off(&self, task_state: &TaskState) -> Option<Outcome> {
        task_state.one_off.as_ref()?;
        if let Some(obstacle) = task_state.long_lived_obstacle() {
            return Some(Outcome::Cancelled(format!("the run did not start: {obstacle}")));
        }
        let no_executor =
            task_state.missing_executor().map(|reason| format!("no member can execute the run: {reason}"));
        self.sources
            .missing_input_error(task_state)
            .or(no_executor)
            .or_else(|| self.unsatisfiable_dependency(task_state))
            .map(Outcome::Failure)
    }

    /// Returns the tasks that must start or stop waiting for a task whose outputs they read, because that task's state
    /// changed.
    pub(super) fn tasks_with_stale_upstream_wait(&self, at: Moment) -> impl Iterator<Item = TaskStateId> {
        let is_outdated = move |task_state: &TaskState| {
            !task_state.definition.is_removed()
                && self.upstream_wait_obstacle(task_state, at).as_ref() != current_upstream_wait(task_state)
        };
        self.sources.order.output_consumers().filter_map(move |task| self.task_states.id_by_name_if(task, is_outdated))
    }

    /// Returns the obstacles caused by a task's targets, windows, chain and the report of its command.
    fn rollout_obstacles(&self, task_state: &TaskState, at: Moment) -> impl Iterator<Item = Obstacle> {
        let task = task_state.name();
        let spec = task_state.next_spec();
        let order = &self.sources.order;
        let mut missing = self.scheduler.blocks.undefined_blocks(&spec.run.rollout);
        missing.extend(
            spec.depends_on().filter(|it| self.task_states.existing_id(it).is_err()).map(|it| format!("task {it:?}")),
        );
        let wait_message =
            |milestone: &str, other: &TaskName| format!("waiting for the first {milestone} of task '{other}'");
        let upstream_wait = order.blocking_upstream_task(task).map(|other| wait_message("success", other));
        let upstream_wait = upstream_wait
            .or_else(|| order.upstream_awaiting_response(task).map(|other| wait_message("instances", other)));
        [
            (!missing.is_empty()).then(|| {
                let text = format!(
                    "the leader's configuration files must define {}, which the task references",
                    missing.join(" and ")
                );
                ObstacleKind::Undefined.cleared_by(super::RELOAD_COMMAND, text)
            }),
            self.scheduler
                .blocks
                .task_windows(&spec.run.rollout)
                .blocked_at(at.wall)
                .map(|closed| window_obstacle(task, closed)),
            self.missing_outputs(task_state)
                .map(|other| ObstacleKind::NoOutputs.self_clearing(wait_message("outputs", other))),
            upstream_wait.map(|text| ObstacleKind::EarlierTask.self_clearing(text)),
            self.scheduler
                .targets
                .wait_reason(task, &self.scheduler.blocks.targets, at.mono)
                .map(|(wait, target)| target_obstacle(target, wait, at)),
            self.upstream_wait_obstacle(task_state, at),
            report_obstacle(order.service_failures(task), task_state.history.unready()),
            deferred_obstacle(order.deferred(task), spec.run.rollout.remove_within),
        ]
        .into_iter()
        .flatten()
    }

    /// Makes a task wait for an upstream task whose outputs it reads and that is about to apply the same change.
    /// Without `after`, the upstream run must have started or be able to start now.
    fn upstream_wait_obstacle(&self, task_state: &TaskState, at: Moment) -> Option<Obstacle> {
        let pending = task_state.pending.as_ref()?;
        let remaining = (pending.first_fired_at + UPSTREAM_WAIT_MAX).saturating_sub(at.mono);
        if task_state.is_requested() || task_state.run.is_some() || remaining.is_zero() {
            return None;
        }
        let order = &self.sources.order;
        let applies_same_change = |other: &TaskState| {
            let has_same_trigger = next_triggers(other).any(|trigger| trigger == pending.trigger);
            let shares_query = || {
                let watched_queries = other.definition.spec.condition.queries();
                task_state.definition.spec.condition.queries().iter().any(|query| watched_queries.contains(query))
            };
            let is_same_cause = match pending.trigger {
                Trigger::Reload | Trigger::Members => has_same_trigger,
                Trigger::Failover => has_same_trigger && other.applied().difference().is_some(),
                // A run that changes nothing may wait for minutes.
                _ if other.has_applied_inputs() && !task_state.has_applied_inputs() => false,
                trigger => trigger.is_condition_change() && shares_query(),
            };
            is_same_cause || order.share_pending_trigger(task_state.name(), other.name())
        };
        let mut upstream_tasks =
            order.upstream_tasks_to_wait_for(task_state.name(), task_state.kept_instances(), pending.first_fired_at);
        let runs_first = |other: &TaskState| {
            is_about_to_run(other)
                && applies_same_change(other)
                && (order.is_after(task_state.name(), other.name()) || self.is_in_progress(other, task_state))
        };
        let upstream = upstream_tasks.find(|it| self.task_states.id_by_name_if(it, runs_first).is_some())?;
        let text = format!("task '{upstream}' applies the same change first, so that this task gets the new outputs");
        // A recomputed time would differ slightly and be treated as a change.
        let until = current_upstream_wait(task_state).and_then(Obstacle::until).filter(|until| *until > at.wall);
        Some(ObstacleKind::EarlierTask.until(until.unwrap_or(at.plus(remaining).wall), text))
    }

    /// Whether an upstream task is running or can start now, or is only waiting for another upstream task that is or
    /// can.
    fn is_in_progress(&self, upstream: &TaskState, consumer: &TaskState) -> bool {
        let mut visited = BTreeSet::new();
        let mut stack = vec![upstream];
        while let Some(task_state) = stack.pop() {
            if !visited.insert(task_state.name())
                || !is_about_to_run(task_state)
                || has_independent_delay(task_state, consumer)
            {
                continue;
            }
            let Some(pending) = task_state.pending.as_ref().filter(|_| current_upstream_wait(task_state).is_some())
            else {
                return true;
            };
            let upstream_tasks = self.sources.order.upstream_tasks_to_wait_for(
                task_state.name(),
                task_state.kept_instances(),
                pending.first_fired_at,
            );
            stack.extend(upstream_tasks.filter_map(|task| self.task_states.get(task)));
        }
        false
    }

    /// Returns when one of the task's windows next opens or closes.
    fn next_window(&self, task_state: &TaskState, at: Moment) -> Option<Timestamp> {
        self.scheduler.blocks.task_windows(&task_state.next_spec().run.rollout).next_change(at.wall)
    }

    /// Returns why a task's one-off run would wait forever for another task.
    fn unsatisfiable_dependency(&self, task_state: &TaskState) -> Option<String> {
        let kind = task_state.one_off.as_ref()?.kind;
        let without_outputs =
            if ObstacleKind::NoOutputs.blocks(kind) { self.missing_outputs(task_state) } else { None };
        let (other, problem) = match without_outputs {
            Some(other) if !self.sources.order.exports_outputs(other) => {
                return Some(format!("task '{other}' does not store its outputs yet: set `outputs = true` in it"));
            }
            Some(other) => (other, "has no outputs"),
            None if kind.applies() => {
                (self.sources.order.blocking_upstream_task(task_state.name())?, "has not succeeded")
            }
            None => return None,
        };
        let will_run =
            |it: &TaskState| (it.run.is_some() || it.pending.is_some()) && it.long_lived_obstacle().is_none();
        let is_scheduled = self.task_states.id_by_name_if(other, will_run).is_some() && !self.scheduler.only_one_offs;
        (!is_scheduled).then(|| format!("task '{other}' {problem} yet, and must run first"))
    }

    /// Returns the task whose first success or outputs an obstacle of this kind waits for.
    pub(super) fn task_waited_for(&self, task_state: &TaskState, kind: ObstacleKind) -> Option<&'g TaskState> {
        self.task_states.get(match kind {
            ObstacleKind::NoOutputs => self.missing_outputs(task_state)?,
            ObstacleKind::EarlierTask => self.sources.order.blocking_upstream_task(task_state.name())?,
            _ => return None,
        })
    }

    /// Builds a task's report. Only the leader knows its next step.
    pub(super) fn report(self, task_state: &TaskState) -> TaskReport {
        task_state.report(self.holds.for_task(task_state.name()), self.next(task_state), &self.sources.order)
    }

    /// Returns a task's next step, if this agent schedules the task.
    pub(super) fn next(self, task_state: &TaskState) -> Option<Next> {
        let is_scheduled =
            self.scheduler.is_leader() && !self.scheduler.only_one_offs && task_state.definition.exists();
        is_scheduled.then(|| next::decide(task_state, self))
    }

    /// Returns the first task whose outputs this task needs but which has not stored any.
    fn missing_outputs<'a>(&self, task_state: &'a TaskState) -> Option<&'a TaskName> {
        task_state.next_spec().output_dependencies().find(|task| self.sources.order.outputs(task).is_none())
    }
}

/// Stores a task's obstacles and the next time that one appears or clears. Returns whether they changed.
fn store_obstacles(
    task_state: &mut TaskState,
    obstacles: Vec<Obstacle>,
    next_window: Option<Timestamp>,
    at: Moment,
) -> bool {
    task_state.next_obstacle_change =
        obstacles.iter().filter_map(Obstacle::until).chain(next_window).filter(|end| *end > at.wall).min();
    let has_cleared = |kind: &ObstacleKind| obstacles.iter().all(|it| it.kind != *kind);
    if task_state.forceable_obstacles().iter().any(has_cleared) {
        catch_up_schedule(task_state, at);
    }
    let has_changed = task_state.obstacles != obstacles;
    task_state.obstacles = obstacles;
    has_changed
}

/// Replaces a pending trigger with the scheduled run that the task missed during a pause or outside its window.
/// Otherwise the run could be skipped, and the scheduled run would be lost.
fn catch_up_schedule(task_state: &mut TaskState, at: Moment) {
    if let Some(tick) = task_state.schedule.missed_tick(&task_state.history, at)
        && let Some(pending) = &mut task_state.pending
        && matches!(pending.trigger, Trigger::Failover | Trigger::Reload | Trigger::DriftCheck)
    {
        pending.trigger = Trigger::Schedule;
        task_state.schedule.last_tick = Some(tick);
        task_state.record_tick(tick);
    }
}

/// Returns the triggers of a task's current and next run.
fn next_triggers(task_state: &TaskState) -> impl Iterator<Item = Trigger> {
    task_state
        .regular_run()
        .map(|run| run.trigger)
        .into_iter()
        .chain(task_state.pending.as_ref().map(|pending| pending.trigger))
}

/// Whether a task is on its first attempt, or is only waiting for its turn.
fn is_about_to_run(task_state: &TaskState) -> bool {
    let is_transient = |it: &Obstacle| {
        matches!(it.kind, ObstacleKind::Target | ObstacleKind::FormerRun)
            || Some(it) == current_upstream_wait(task_state)
    };
    next_triggers(task_state).any(|trigger| trigger != Trigger::DriftCheck)
        && task_state.regular_run().is_none_or(|run| run.errors.is_empty())
        && task_state.missing_executor().is_none()
        && task_state.blocking_obstacles(RunKind::Apply).all(is_transient)
}

/// Whether an upstream task's run is waiting for something that would not also delay the task that reads its outputs.
fn has_independent_delay(upstream: &TaskState, consumer: &TaskState) -> bool {
    let run = upstream.regular_run().filter(|run| run.trigger != Trigger::DriftCheck);
    if run.is_some() && upstream.is_started() {
        return false;
    }
    let (upstream_settings, consumer_settings) = (&upstream.next_spec().run, &consumer.next_spec().run);
    let is_due =
        run.is_some() || upstream.pending.as_ref().is_some_and(|it| matches!(it.buffer_state, BufferState::Due(_)));
    let is_independent = |obstacle: &Obstacle| match obstacle.kind {
        ObstacleKind::Target => !upstream_settings.rollout.targets.is_subset(&consumer_settings.rollout.targets),
        _ => Some(obstacle) != current_upstream_wait(upstream),
    };
    let waits_for_other_executors =
        upstream.no_executor_reason.is_some() && upstream_settings.run_on != consumer_settings.run_on;
    !is_due || waits_for_other_executors || upstream.blocking_obstacles(RunKind::Apply).any(is_independent)
}

/// Returns the obstacle from [`Gate::upstream_wait_obstacle`], which is the only one of its kind with a deadline.
fn current_upstream_wait(task_state: &TaskState) -> Option<&Obstacle> {
    task_state.obstacles.iter().find(|it| it.kind == ObstacleKind::EarlierTask && it.until().is_some())
}

/// One obstacle has the whole report, because a notification and a wait show only a task's first.
fn report_obstacle(failures: Option<&ReportedReasons>, unready: Option<&UnreadyInstances>) -> Option<Obstacle> {
    let kind = if failures.is_some() { ObstacleKind::FailedServices } else { ObstacleKind::UnreadyInstances };
    Some(kind.self_clearing(CommandReport::describe(failures, unready)?))
}

/// Returns the obstacle for instance changes that other tasks in the chain must apply first.
fn deferred_obstacle(changes: &[DeferredChanges], remove_within: Option<Duration>) -> Option<Obstacle> {
    let mut text = changes
        .iter()
        .take(DEFERRED_SHOWN)
        .map(ToString::to_string)
        .reduce(|all, next| format!("{all}, and {next}"))?;
    if changes.len() > DEFERRED_SHOWN {
        text = format!("{text}; in all, it waits for {} tasks", changes.len());
    }
    Some(ObstacleKind::Order.self_clearing(match remove_within {
        _ if !changes.iter().any(|it| it.is_removal) => text,
        Some(limit) => format!("{text}; `remove_within` limits this wait to {}", duration::show(limit)),
        None if changes.iter().any(|changes| changes.has_later_limit) => text,
        None => format!("{text}; to limit this wait, set `remove_within` in the task that carries the traffic"),
    }))
}

/// Returns the obstacle for a task whose windows are closed.
fn window_obstacle(task: &TaskName, ClosedWindow { reason, until, is_exact }: ClosedWindow) -> Obstacle {
    match until {
        Some(until) if is_exact => ObstacleKind::Window.until(until, reason),
        _ => ObstacleKind::Window.cleared_by(
            format!("quorate task run -force {task}"),
            reason + ", and no upcoming opening was found. `-force` overrides the window",
        ),
    }
}

/// Returns the obstacle for a task that is waiting for this target.
fn target_obstacle(target: &str, wait: TargetWait, at: Moment) -> Obstacle {
    let kind = ObstacleKind::Target;
    match wait {
        TargetWait::Queued => kind.self_clearing(format!("other tasks are ahead in the queue for target '{target}'")),
        TargetWait::Busy(tasks) => kind.self_clearing(format!("target '{target}' is in use by {}", tasks.join(", "))),
        TargetWait::Interval(until) => {
            let text = format!("the min_interval of target '{target}' has not elapsed since its last run started");
            kind.until(at.plus(until.saturating_sub(at.mono)).wall, text)
        }
    }
}
