//! Decides when a run may trust the record of its device, for tasks with `changes = true`, `refresh = false` or a
//! `template` block.
//!
//! Such a run only applies the difference, so it cannot repair a device that was reset or edited. All other runs of the
//! task do, including one that takes the place of an overdue drift correction.

use quorate_proto::Epoch;

use super::report::{RunEvent, RunResult};
use super::task_state::TaskState;
use super::{RunKind, Trigger};
use crate::definition::TaskSpec;

/// Whether the current or next attempt of a task with `changes` lists all of its instances as added.
pub(super) fn adds_all(task_state: &TaskState) -> bool {
    let trigger = task_state.run.as_ref().map(|run| run.trigger).or(task_state.pending_trigger());
    trigger == Some(Trigger::Drift)
        || task_state.run.as_ref().is_some_and(|run| run.corrects_drift)
        || task_state.is_requested()
        || task_state.history.attempts().has_stale_run()
        || !has_applied_revision(task_state)
}

/// Whether the starting attempt runs the command of its `template` blocks even if no file differs.
pub(super) fn forces_command(task_state: &TaskState) -> bool {
    let Some(run) = &task_state.run else { return false };
    task_state.definition.spec.run.templates.iter().any(|template| template.has_command)
        && (run.attempt.number > 0
            || !run.request.tickets.is_empty()
            || task_state.history.attempts().has_run_since_success()
            || task_state.history.unready().is_some()
            || !has_applied_revision(task_state))
}

/// Whether the starting attempt skips Terraform's refresh: a change triggered it, it directly follows a successful
/// apply under this leader, and nothing suggests that the state is outdated.
pub(super) fn skips_refresh(task_state: &TaskState, epoch: Epoch) -> bool {
    let Some(run) = task_state.run.as_ref().filter(|run| run.kind == RunKind::Apply) else { return false };
    let history = task_state.history.saved();
    let is_change = run.trigger.is_condition_change()
        || run.trigger == Trigger::After && run.attempt.basis.desired != history.last_success.desired;
    let previous = history.events.iter().find(|event| !event.is_skipped);
    task_state.definition.spec.run.skips_refresh
        && is_change
        && !run.corrects_drift
        && run.attempt.number == 0
        && !task_state.is_requested()
        && previous.is_some_and(|event| event.result == RunResult::Success && event.epoch == epoch.0)
        && has_applied_revision(task_state)
        && !history.attempts.has_run_since_success()
        && !history.attempts.includes_manual_edit
        && history.drift.as_ref().is_none_or(|drift| drift.detected.is_none() && drift.error.is_none())
}

/// Whether this event restarts the task's drift interval. A run that may have applied only a difference does not,
/// because frequent changes or retries would then hide drift forever.
pub(super) fn restarts_drift_interval(task: &TaskSpec, event: &RunEvent) -> bool {
    let is_incremental = |trigger: Trigger| match trigger {
        Trigger::Retry => task.run.lists_changes,
        _ if trigger.is_condition_change() || trigger == Trigger::After => {
            task.run.lists_changes || task.run.skips_refresh
        }
        _ => false,
    };
    !(event.is_skipped || event.is_interrupted() || Trigger::parse(&event.trigger).is_some_and(is_incremental))
}

fn has_applied_revision(task_state: &TaskState) -> bool {
    let applied = task_state.history.saved().last_success.desired;
    applied.is_some_and(|desired| desired.revision == task_state.definition.revision)
}
