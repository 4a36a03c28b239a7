//! What happens to the records and holds of a removed task. Those that concern its Terraform state outlive it.

use super::recorder::DeferredAction;
use super::state::State;
use super::{Output, applied};
use crate::hold::Hold;
use crate::records::{self, Owner};
use crate::task::{ObstacleKind, TaskName};

/// Prepares to remove a task. Retains its guard baseline with its Terraform state, and releases the holds that do
/// not concern that state.
pub(super) fn begin(task: &TaskName, state: &mut State) {
    applied::keep_baseline(task, state);
    let released_holds: Vec<Hold> =
        state.tasks.view().task_holds(task).iter().filter(|it| !it.reason.implies_stale_state()).cloned().collect();
    state.events.record_holds(task, &released_holds, &[]);
}

/// Deletes the stored records of a task that does not exist, except its journal entry.
pub(super) fn purge(task: &TaskName, state: &mut State) {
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
    state.recorder.write(records::delete_owned(Owner::Task, task));
    if let Some(epoch) = state.recorder.epoch() {
        state.recorder.defer(DeferredAction::Output(Output::DeleteLogs(epoch, task.clone())));
    }
}
