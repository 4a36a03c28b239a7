//! Puts a task in sync when an operator enables it after a plan without changes, as after importing its resources.
//!
//! No run follows such a plan, so nothing else would record that the resources match the inputs. The plan counts only
//! while the revision, the inputs and the Terraform state are the ones that it was created for.

use std::time::Duration;

use super::leader_state::EmptyPlan;
use super::plans;
use super::state::State;
use crate::records::plans::PlanBasis;
use crate::task::{RunId, TaskName};

/// How long a plan counts. The device may change meanwhile, and so may a state in an external backend.
const PLAN_LIFETIME: Duration = Duration::from_mins(10);

/// Remembers the result of a plan for enabling a task. `basis` is what the plan was created for.
pub(super) fn record_plan(task: &TaskName, basis: &PlanBasis, is_empty: bool, state: &mut State) {
    let revision = plans::revision_digest(task, basis.plan, state);
    let expires_at = state.time.now.mono + PLAN_LIFETIME;
    state.term.entry(task).empty_plan =
        is_empty.then(|| EmptyPlan { revision, inputs: basis.inputs, expires_at }.into());
}

/// Records the inputs of a task that was just enabled as applied, if an empty plan covers them. `run` is the run that
/// validated the task.
pub(super) fn handle_enabled(task: &TaskName, run: RunId, requested_by: String, state: &mut State) {
    let Some(plan) = state.term.entry(task).empty_plan.take() else { return };
    let tasks = state.tasks.view();
    let inputs = tasks.spec(task).map(|spec| tasks.inputs_for(spec).hash(spec));
    let is_current = plan.inputs == inputs && plan.revision == plans::revision_digest(task, run, state);
    if is_current && state.time.now.mono < plan.expires_at {
        state.tasks.record_empty_plan(task, run, requested_by, state.time.moment());
    }
}
