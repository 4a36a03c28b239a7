//! Rules for tasks that are deployed in a batch, for example by `task deploy -task-dir`.
//!
//! A pipeline sends every task on every merge, so tasks whose files have not changed must be skipped.

use super::{BatchMember, DeployOptions, DeployOutcome};
use crate::coordinator::requests::callers::RequestProgress;
use crate::coordinator::state::State;
use crate::coordinator::{ChangeError, ChangeResponse, definitions};
use crate::definition::TaskSpec;
use crate::definition::spec::ModuleInput;
use crate::registry::{RegistryError, Secrets, Submission, TaskRevision};
use crate::task::TaskName;
use crate::task::report::RunEvent;

/// Sets `outputs = true`, so that a later task can be planned before it exists. A task that already stores its outputs
/// without this key is left unchanged.
pub(super) fn enable_outputs(spec: &mut TaskSpec, state: &State) {
    let has_outputs_key = state.registry.revision(&spec.name).is_some_and(|it| it.spec.run.rollout.outputs);
    if has_outputs_key || !state.tasks.view().exports_outputs(&spec.name) {
        spec.run.rollout.outputs = true;
    }
}

/// Returns the response for a task that its batch skips, or `None` if the task must be planned. The deployment is still
/// recorded, unless the request is only for a plan.
pub(super) fn skip_response(
    submission: &Submission,
    options: &DeployOptions,
    state: &mut State,
) -> Result<Option<RequestProgress>, ChangeError> {
    let task = &submission.spec.name;
    let Some(member) = options.batch else { return Ok(None) };
    let Some(outcome) = reason_to_skip(submission, member, state) else {
        check_rollback_ended(submission, state)?;
        return if member.record_only { Err(RegistryError::Superseded(task.clone()).into()) } else { Ok(None) };
    };
    let mut deployment = super::unstored_deployment(submission, outcome);
    deployment.new_revision = deployment.old_revision.clone().unwrap_or(deployment.new_revision);
    if !options.auto_approve {
        return Ok(Some(RequestProgress::Unchanged(ChangeResponse::Deployment(deployment))));
    }
    definitions::commits::check_latest(submission, state)?;
    state.registry.record_deployed(submission, state.time.wall.as_second());
    definitions::store(task, state);
    Ok(Some(RequestProgress::Changed(ChangeResponse::Deployment(deployment))))
}

/// Rejects an edit of a task that was rolled back, because it may still contain that change. Only the revision's own code
/// ends the rollback.
fn check_rollback_ended(submission: &Submission, state: &State) -> Result<(), RegistryError> {
    let (name, uploaded) = (&submission.spec.name, &submission.revision);
    let task = state.registry.entry(name);
    let is_reverted = task.latest().is_some_and(|latest| {
        latest.digest() == uploaded.digest()
            || uploaded.uploaded_code_digest.is_some() && uploaded.uploaded_code_digest == latest.uploaded_code_digest
    });
    if is_reverted || task.rolled_back_revision().is_none() {
        Ok(())
    } else {
        Err(RegistryError::RolledBack(name.clone()))
    }
}

/// Returns why a batch skips this task, if it does.
fn reason_to_skip(submission: &Submission, member: BatchMember, state: &State) -> Option<DeployOutcome> {
    let latest = submission.base_revision()?;
    if !latest.defines_same_as(&submission.revision) {
        return is_rolled_back(&submission.revision, member, state).then_some(DeployOutcome::RolledBack);
    }
    let current_spec = state.registry.task(&submission.spec.name)?;
    let secrets = Secrets::split(&current_spec).1;
    if secrets != Secrets::split(&submission.spec).1 || latest.rejection.is_some() {
        return None;
    }
    // Changing secrets does not create a revision, so an earlier successful run of this revision may have used
    // different ones.
    let has_applied_secrets =
        secrets == Secrets::default() || member.record_only || is_settled(&current_spec.name, state);
    let is_applied = state.registry.entry(&current_spec.name).has_succeeded(latest.number) && has_applied_secrets;
    (is_applied || super::reason_not_to_run(&current_spec).is_some()).then_some(DeployOutcome::Unchanged)
}

/// Whether a task's last run applied its changes and no requested run is pending.
fn is_settled(task: &TaskName, state: &State) -> bool {
    let last_run = state.tasks.view().history(task).and_then(|history| history.events.front());
    let has_pending_work =
        state.term.get(task).is_some_and(|it| !it.request_tickets.is_empty()) || state.term.plan(task).is_some();
    last_run.is_some_and(RunEvent::is_success) && !has_pending_work
}

/// Whether the task was rolled back since it last received new files, and the uploaded revision does not modify those
/// files.
fn is_rolled_back(uploaded: &TaskRevision, member: BatchMember, state: &State) -> bool {
    let task = state.registry.entry(&uploaded.spec.name);
    let Some(rolled_back) = task.rolled_back_revision() else { return false };
    let is_unedited =
        uploaded.uploaded_code_digest.is_some() && uploaded.uploaded_code_digest == rolled_back.uploaded_code_digest;
    let mut uploaded = uploaded.clone();
    if member.provides_outputs {
        uploaded.spec.run.rollout.outputs = rolled_back.spec.run.rollout.outputs;
    }
    let has_same_code = member.same_code_as.is_some() && member.same_code_as == rolled_back.id();
    is_unedited || uploaded.has_same_files(rolled_back) || has_same_code && rolled_back.has_same_block(&uploaded.spec)
}

/// Describes a task or outputs that are needed to plan this definition but do not exist yet.
pub(super) fn missing_dependency(spec: &TaskSpec, state: &State) -> Option<String> {
    if let Some(task) = spec.depends_on().find(|task| !state.registry.has(task)) {
        return Some(format!("task '{task}' does not exist yet"));
    }
    let task = spec.output_dependencies().find(|task| state.tasks.view().task_outputs(task).is_none())?;
    Some(format!("task '{task}' has no outputs yet"))
}

/// Returns the definition without its references to other tasks, so that the rest can be validated.
pub(super) fn without_dependencies(spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    spec.run.rollout.after.clear();
    spec.inputs.retain(|input| !matches!(input, ModuleInput::Outputs(_)));
    spec
}
