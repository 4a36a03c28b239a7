//! Decides which drift checks and repeats are interrupted for another run.
//!
//! A check is read-only and has no caller, so it yields whenever a run needs its task, target or capacity. The check of
//! a shared address repairs a device, so it yields only to its own task. A repeat may have done half of its work, so it is
//! interrupted only if it is stalled and the next run can complete that work.

use std::time::Duration;

use quorate_cluster::collections::Sort as _;

use super::outbox::Outbox;
use super::scheduler::Scheduler;
use super::task_state::{BufferState, Moment, Run, TaskState};
use super::task_states::TaskStates;
use super::{NoExecutor, RunKind, TaskOutput, Trigger};

/// The maximum delay before an interrupted check is repeated.
const REPEAT_DELAY: Duration = Duration::from_mins(1);

/// The number of queued runs that a scheduling pass considers.
const QUEUE_HEAD_LEN: usize = 64;

/// Interrupts the checks that delay a run. Call it after starting all runs that can start.
pub(super) fn interrupt_blocking_checks(
    task_states: &mut TaskStates,
    scheduler: &Scheduler,
    outbox: &mut Outbox,
    at: Moment,
) {
    let mut checks: Vec<_> = task_states.drift_check_ids().collect();
    if checks.is_empty() {
        return;
    }
    let queue_head = task_states.ready_ids().map(|id| &task_states[id]).take(QUEUE_HEAD_LEN);
    let mut queued: Vec<_> = queue_head.filter(|waiting| interrupts_checks(waiting)).collect();
    // A queued run needs the capacity of only one check, preferably one that is already stopping.
    checks.stable_sort_by_key(|id| !task_states[*id].run.as_ref().is_some_and(|run| run.is_preempted));
    checks.retain(|id| {
        let check = &task_states[*id];
        if check.checks_shared_address() {
            return has_due_apply(check);
        }
        let successor = queued.iter().position(|waiting| needs_capacity_of(waiting, check, task_states, scheduler, at));
        successor.map(|index| queued.remove(index)).is_some()
            || has_due_apply(check)
            || blocks_target(check, task_states, scheduler, at)
    });
    for id in checks {
        task_states.update(id, |task_state| interrupt(task_state, outbox));
    }
}

/// Interrupts a task's drift check, if one is in progress.
pub(super) fn interrupt(task_state: &mut TaskState, outbox: &mut Outbox) {
    if let Some(run) = task_state.run.as_mut().filter(|run| run.kind == RunKind::DriftCheck && !run.is_preempted) {
        run.is_preempted = true;
        outbox.push(TaskOutput::Preempt(run.id));
    }
}

/// Interrupts a task's stalled repeat if the task can run again at once, or its stalled drift check.
pub(super) fn interrupt_stalled(task_state: &mut TaskState, scheduler: &Scheduler, outbox: &mut Outbox, at: Moment) {
    if task_state.has_hung_check() {
        interrupt(task_state, outbox);
    }
    if !task_state.has_stalled_repeat() || !can_run_again(task_state, scheduler, at) {
        return;
    }
    let is_unstopped = |run: &&mut Run| !run.is_preempted && run.cancelled_by.is_none() && run.replaced.is_none();
    let Some(run) = task_state.run.as_deref_mut().filter(is_unstopped) else { return };
    run.attempt.stall_check_at = scheduler.targets.cooldown_until(run.id, &scheduler.blocks.targets, at.mono);
    if run.attempt.stall_check_at.is_none() {
        run.is_preempted = true;
        outbox.push(TaskOutput::Preempt(run.id));
    }
}

/// Whether a task could start an apply as soon as its current run has exited, apart from `min_interval`.
fn can_run_again(task_state: &TaskState, scheduler: &Scheduler, at: Moment) -> bool {
    let spec = &task_state.definition.spec;
    let is_buffering = task_state.pending.as_ref().is_some_and(|it| !matches!(it.buffer_state, BufferState::Due(_)));
    task_state.definition.may_run()
        && task_state.blocking_obstacles(RunKind::Apply).next().is_none()
        && (!is_buffering || task_state.has_only_noise())
        // A window may close while the process exits.
        && task_state.next_obstacle_change.is_none_or(|change| change > at.plus(spec.grace).wall)
        && scheduler.assigner().is_none_or(|it| it.find_for_plan(&spec.name, &spec.run.run_on, at.mono).is_ok())
}

/// Returns when to repeat a task's current check, if it was interrupted for another run or had stalled.
pub(super) fn repeat_at(task_state: &TaskState, at: Moment) -> Option<Duration> {
    let interval = task_state.definition.spec.run.drift?.every;
    let delay = if task_state.has_hung_check() { Duration::ZERO } else { interval.min(REPEAT_DELAY) };
    task_state.run.as_ref()?.is_preempted.then(|| at.mono + delay)
}

/// Whether a task would start an apply if its check finished now. A change that alters no input waits for the check.
fn has_due_apply(task_state: &TaskState) -> bool {
    let trigger = task_state.pending.as_ref().filter(|pending| pending.trigger != Trigger::DriftCheck);
    trigger.is_some_and(|pending| matches!(pending.buffer_state, BufferState::Due(_)))
        && !task_state.has_only_noise()
        && task_state.blocking_obstacles(RunKind::Apply).next().is_none()
}

/// Whether a task's due run interrupts the checks of other tasks. Otherwise, check output could stop all of them.
fn interrupts_checks(waiting: &TaskState) -> bool {
    !waiting.is_check_or_repeat_due() && !waiting.is_skip_due()
}

/// Whether a check holds a target that another kind of run is waiting for.
fn blocks_target(check: &TaskState, task_states: &TaskStates, scheduler: &Scheduler, at: Moment) -> bool {
    let Some(run) = &check.run else { return false };
    let mut waiting = scheduler.targets.blocked_by(run.id, &scheduler.blocks.targets, at.mono);
    waiting.any(|task| task_states.get(task).is_some_and(interrupts_checks))
}

/// Whether a ready task could start on the agent that executes a check, if that agent had free capacity.
fn needs_capacity_of(
    waiting: &TaskState,
    check: &TaskState,
    task_states: &TaskStates,
    scheduler: &Scheduler,
    at: Moment,
) -> bool {
    let Some(assigner) = scheduler.assigner() else {
        return scheduler.slots.would_free_one_for(waiting, check, task_states);
    };
    let Some(executor) = &check.last_run.executor else { return false };
    matches!(waiting.no_executor_reason, Some(NoExecutor::AtCapacity(_)))
        && assigner.is_full_candidate(waiting.name(), &waiting.next_spec().run.run_on, executor, at.mono)
}
