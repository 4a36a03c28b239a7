//! Decides which task may use one of the `max_parallel` slots of an agent that executes all runs itself.
//!
//! The tasks of one hung device can hold every slot until their timeout. Once the slots have been held for [`JAM_TIME`],
//! *spare slots* open for the tasks that appear to use another device.

use std::time::Duration;

use super::SchedulerSettings;
use super::task_state::TaskState;
use super::task_states::{TaskStateId, TaskStates};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;

/// How long the same runs must hold all regular slots before the spare ones open.
const JAM_TIME: Duration = Duration::from_secs(30);

/// Returns the first ready task for which there is a slot.
pub(super) fn next_to_start(
    task_states: &TaskStates,
    settings: SchedulerSettings,
    now: Duration,
) -> Option<TaskStateId> {
    let used = task_states.process_count();
    let mut ready = task_states.ready_ids();
    if used < regular_slots(settings) {
        ready.next()
    } else if used < regular_slots(settings) + settings.spare_slots && is_jammed(task_states, settings, now) {
        ready.find(|id| uses_other_device(&task_states[*id], task_states))
    } else {
        None
    }
}

/// Whether the end of a run would bring a ready task closer to a slot that it may use.
pub(super) fn would_free_slot_for(
    waiting: &TaskState,
    task_states: &TaskStates,
    settings: SchedulerSettings,
    now: Duration,
) -> bool {
    task_states.process_count() <= regular_slots(settings)
        || !is_jammed(task_states, settings, now)
        || uses_other_device(waiting, task_states)
}

/// Returns when the spare slots open, if no run in a regular slot ends until then.
pub(super) fn spare_slots_open_at(task_states: &TaskStates, settings: SchedulerSettings) -> Option<Duration> {
    let (started_at, _) = task_states.processes().nth(regular_slots(settings) - 1)?;
    (settings.spare_slots > 0).then_some(started_at + JAM_TIME)
}

fn regular_slots(settings: SchedulerSettings) -> usize {
    settings.max_parallel.max(1)
}

fn is_jammed(task_states: &TaskStates, settings: SchedulerSettings, now: Duration) -> bool {
    spare_slots_open_at(task_states, settings).is_some_and(|at| at <= now)
}

fn uses_other_device(waiting: &TaskState, task_states: &TaskStates) -> bool {
    task_states.processes().all(|(_, running)| !would_hang_with(waiting.next_spec(), &running.definition.spec))
}

/// Whether a task has the program of another task, or all of its providers.
fn would_hang_with(task: &TaskSpec, other: &TaskSpec) -> bool {
    match (&task.work, &other.work) {
        (Work::Command { argv }, Work::Command { argv: other }) => argv.first() == other.first(),
        (Work::Terraform(work), Work::Terraform(other)) if other.providers.is_empty() => work.providers.is_empty(),
        (Work::Terraform(work), Work::Terraform(other)) => other.providers.iter().all(|it| work.providers.contains(it)),
        _ => false,
    }
}
