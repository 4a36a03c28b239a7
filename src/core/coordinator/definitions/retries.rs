//! Retries the revisions that failed validation, without ending `guard_mode = "keep"`.

use super::leader_info;
use crate::coordinator::state::State;
use crate::task::TaskName;

/// Retries a task's rejected revision with its next run, or once it keeps no instances.
pub(crate) fn retry_or_defer(task: &TaskName, state: &mut State) {
    let keeps_instances = state.tasks.view().may_keep_instances(task);
    state.registry.retry_or_defer(task, &leader_info(state), keeps_instances);
}

/// Starts the retries that are due, and defers a pending one if the guard has tripped before its run could start.
pub(crate) fn advance(state: &mut State) {
    let leader = leader_info(state);
    let tasks = state.tasks.view();
    state.registry.retry_due(&leader, |task| tasks.may_keep_instances(task));
    let blocked =
        state.registry.pending_retries().filter(|task| !tasks.has_run(task) && tasks.blocking_guard(task).is_some());
    for task in blocked.cloned().collect::<Vec<_>>() {
        retry_or_defer(&task, state);
    }
}
