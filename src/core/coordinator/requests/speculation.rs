//! Decides which plans are [speculative](crate::task::speculative), and runs each as a placeholder task with a
//! name such as `web@plan-1`.

use super::callers::{RequestProgress, start_one_off_in};
use super::context::Context;
use crate::coordinator::state::State;
use crate::coordinator::state::pending_requests::{DeploymentStep, OneOffPurpose};
use crate::coordinator::{ChangeError, DeployOptions, Request};
use crate::registry::Submission;
use crate::task::speculative::speculative_names;
use crate::task::{RunId, TaskName};

/// Whether a plan with these options is speculative.
pub(crate) fn is_speculative(options: &DeployOptions) -> bool {
    options.speculative && !options.auto_approve
}

/// Whether this request gets a speculative plan.
pub(crate) fn is_requested(request: &Request) -> bool {
    match request {
        Request::Forced(request) => is_requested(request),
        Request::PlanRevision { options, .. } => is_speculative(options),
        _ => false,
    }
}

/// Returns a speculative plan name, such as `web@plan-1`, that has no run from this leader or a previous one.
pub(crate) fn unused_plan_name(task: &TaskName, cx: &Context<'_>) -> Option<TaskName> {
    speculative_names(task)
        .find(|name| cx.state.tasks.view().spec(name).is_none() && !cx.recovery.has_previous_run(name))
}

/// Starts a speculative plan, unless the task already has the maximum number of them.
pub(crate) fn start(
    submission: Submission,
    step: DeploymentStep,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let Some(plan_name) = unused_plan_name(&submission.spec.name, cx) else {
        return Ok(RequestProgress::Busy(submission.spec.name));
    };
    start_one_off_in(plan_name, submission.spec.clone(), Some(submission), OneOffPurpose::Deploy(step), cx)
}

/// Returns the task or speculative plan name whose run `task cancel` cancels. Without a run ID, the task's own run takes
/// precedence over its speculative plans.
pub(super) fn cancel_target(task: &TaskName, run: Option<RunId>, state: &State) -> Result<TaskName, ChangeError> {
    let tasks = state.tasks.view();
    let mut names = std::iter::once(task.clone()).chain(speculative_names(task));
    let Some(run) = run else { return Ok(names.find(|name| tasks.has_run(name)).unwrap_or_else(|| task.clone())) };
    names.find(|name| tasks.is_current_run(name, run)).ok_or_else(|| {
        ChangeError::Conflict(format!("run {run} of task '{task}' is no longer running, so nothing was canceled"))
    })
}
