//! What happens to the records and holds of a removed task. Those that concern its Terraform state outlive it.

use std::collections::BTreeMap;

use crate::coordinator::runs::applied;
use crate::coordinator::state::State;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::{Output, workspaces};
use crate::hold::Hold;
use crate::journal::Journal;
use crate::records::{self, Owner};
use crate::task::{ObstacleKind, SavedHistory, TaskName};

/// Prepares to remove a task. Retains its guard baseline with its Terraform state, and releases the holds that do
/// not concern that state.
pub(crate) fn begin(task: &TaskName, state: &mut State) {
    applied::keep_baseline(task, state);
    let released_holds: Vec<Hold> =
        state.tasks.view().task_holds(task).iter().filter(|it| !it.reason.implies_stale_state()).cloned().collect();
    state.events.record_holds(task, &released_holds, &[]);
}

/// Deletes the stored records of a task that does not exist, except its journal entry.
pub(crate) fn purge(task: &TaskName, state: &mut State) {
    state.events.record_removed(task);
    state.take_plan(task);
    applied::remove_task(task, state);
    let is_undecodable = state.term.remove(task).undecodable_key.is_some();
    state.tasks.obstacles().clear_obstacle(task, ObstacleKind::Unreadable);
    if is_undecodable || !state.tasks.view().task_holds(task).is_empty() {
        let retained: Vec<Hold> = state
            .tasks
            .view()
            .task_holds(task)
            .iter()
            .filter(|hold| hold.reason.implies_stale_state())
            .cloned()
            .collect();
        state.record_holds(task, &retained);
    }
    state
        .recorder
        .write((is_undecodable && !state.term.workspaces.contains_key(task)).then(|| records::WORKSPACE.delete(task)));
    workspaces::drop_if_blank(task, state);
    state.recorder.write(records::delete_owned(Owner::Task, task));
    delete_logs(task, state);
}

/// Deletes what a new leader finds of tasks that do not exist.
///
/// Logs are written separately from the other records, so a leader leaves them behind if it fails right after a
/// deletion, or during the first run of a task that it is creating. A restore keeps the journal entries of the tasks
/// that it removes. The entry of an interrupted run stays until that run is guaranteed to have exited (O5).
pub(crate) fn delete_leftovers(
    tasks_with_logs: &[TaskName],
    journal: &Journal,
    histories: &BTreeMap<TaskName, SavedHistory>,
    state: &mut State,
) {
    let is_gone = |task: &TaskName, state: &State| {
        !state.registry.is_known(task) && !histories.contains_key(task) && !state.term.is_undecodable(task)
    };
    for task in tasks_with_logs {
        if is_gone(task, state) {
            delete_logs(task, state);
        }
    }
    for (task, run) in &journal.0 {
        if is_gone(task, state) && !run.is_interrupted() {
            state.recorder.write(records::delete_owned(Owner::Run, task));
        }
    }
}

fn delete_logs(task: &TaskName, state: &mut State) {
    if let Some(epoch) = state.recorder.epoch() {
        state.recorder.defer(DeferredAction::Output(Output::DeleteLogs(epoch, task.clone())));
    }
}
