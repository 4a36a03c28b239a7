//! Starts manual runs and handles their results.
//!
//! A task is disabled before its destroy run is journaled, so no leader recreates the resources, regardless of that
//! run's outcome. If the run rejects the destroy request, the task is enabled again.

use tracing::info;

use super::callers::RequestProgress;
use super::context::Context;
use crate::access::Caller;
use crate::coordinator::state::pending_requests::{ManualRequest, OneOffPurpose, OneOffRun};
use crate::coordinator::workspaces::{self, renames};
use crate::coordinator::{ChangeError, OneOffResult};
use crate::definition::spec::RunOn;
use crate::rules::Rule;
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::{Outcome, TaskError, TaskName};

/// Starts a manual run. The caller gets a response when the run finishes.
pub(super) fn begin(
    task: TaskName,
    run: ManualRun,
    caller: Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let spec = cx.task(&task)?;
    if spec.module().is_none() {
        return Err(ChangeError::Invalid(format!("task '{task}' runs a command: it has no module and no state")));
    }
    if let ManualRun::MoveState { from } = &run
        && cx.state.settings.stores_terraform_state
    {
        return Err(ChangeError::Conflict(format!(
            "the cluster has no Terraform state for '{from}': see `quorate state list`. {}",
            ManualRun::other_backend_hint(from)
        )));
    }
    if let ManualRun::MoveState { from } = &run
        && let Some(hold) = cx.state.unsaved_holds(from).first()
    {
        return Err(ChangeError::Conflict(format!("the state of '{from}' cannot be moved yet: {}", hold.summary())));
    }
    cx.check_one_off_allowed(&spec)?;
    if run.uses_providers() {
        // The leader executes it, whatever `run_on` says.
        let mut local_spec = spec.clone();
        local_spec.run.run_on = RunOn::default();
        cx.state.registry.check_blocks(&local_spec)?;
    }
    let disabled_task = spec.enabled && matches!(run, ManualRun::Destroy { .. });
    let time = cx.state.time;
    let id = match cx.state.tasks.begin_manual(spec, run.clone(), caller.to_stored(), time.moment()) {
        Err(TaskError::Active(_)) => {
            return Err(ChangeError::Active(format!(
                "task '{task}' is active: wait for its run to finish, or cancel it (quorate task cancel {task})"
            )));
        }
        result => result?,
    };
    if disabled_task && cx.state.settings.rules.is_enabled(Rule::DisableBeforeDestroy) {
        cx.set_enabled(&task, false, &caller)?;
    }
    Ok(RequestProgress::AwaitingOneOff(
        id,
        OneOffRun::new(task, OneOffPurpose::Manual(ManualRequest { caller, run, disabled_task }), None),
    ))
}

impl ManualRequest {
    /// Returns the response for a finished manual run, and re-enables the task if a destroy was rejected. `is_outdated`
    /// means that another request changed the task during the run.
    pub(super) fn handle_result(
        &self,
        task: &TaskName,
        outcome: Outcome,
        run_result: Option<OneOffResult>,
        is_outdated: bool,
        cx: &mut Context<'_>,
    ) -> Result<ManualResult, ChangeError> {
        let result = if let Some(OneOffResult::Manual(result)) = run_result { Some(result) } else { None };
        let rejection = match (result, outcome) {
            (Some(ManualResult::Rejected(reason)), _) => ChangeError::Failed(reason),
            (Some(ManualResult::Conflict(reason)), _) => ChangeError::Conflict(reason),
            (Some(result @ ManualResult::Output(_)), _) => return Ok(result),
            (Some(result), Outcome::Success) => return self.handle_success(task, is_outdated, cx).map(|()| result),
            (_, outcome) => return ChangeError::check_outcome(outcome).and(Err(ChangeError::LeadershipLost)),
        };
        if self.disabled_task && !is_outdated {
            // The task runs if its inputs have changed meanwhile.
            cx.set_enabled(task, true, &self.caller)?;
            cx.state.tasks.definitions().handle_reload([task], cx.state.time.moment());
        }
        Err(rejection)
    }

    /// Records a successful run's effect on the Terraform state, and deletes the task if the caller requested it.
    fn handle_success(&self, task: &TaskName, is_outdated: bool, cx: &mut Context<'_>) -> Result<(), ChangeError> {
        if let ManualRun::MoveState { from } = &self.run {
            workspaces::record_moved(from, task, cx.state);
            renames::record_state_deleted(from, Some(task), cx);
        }
        let ManualRun::Destroy { deletes_task, .. } = &self.run else { return Ok(()) };
        info!(task = task.as_str(), by = self.caller.to_stored(), "task resources destroyed");
        workspaces::record_destroyed(task, cx.state);
        match (deletes_task, is_outdated) {
            (true, false) => cx.delete(task, &self.caller),
            (true, true) if cx.state.registry.has(task) => Err(ChangeError::Conflict(format!(
                "the resources were destroyed, but task '{task}' was changed in the meantime, so it was not deleted"
            ))),
            (false, true) if cx.state.registry.task(task).is_some_and(|spec| spec.enabled) => {
                Err(ChangeError::Conflict(format!(
                    "the resources were destroyed, but task '{task}' was enabled in the meantime, so its \
                     next run creates them again"
                )))
            }
            _ => Ok(()),
        }
    }
}
