//! Puts a task in sync when an operator enables it after a plan without changes, as after importing its resources.
//!
//! No run follows such a plan, so nothing else would record that the resources match the inputs. The plan counts only
//! while the revision, the inputs and the Terraform state are the ones that it was created for.

use std::time::Duration;

use crate::coordinator::runs::plans;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::EmptyPlan;
use crate::definition::Fingerprint;
use crate::records::plans::PlanBasis;
use crate::records::{self, LastApply};
use crate::registry::RevisionOutcome;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{RunId, TaskName, Trigger};

/// How long a plan counts. The device may change meanwhile, and so may a state in an external backend.
const PLAN_LIFETIME: Duration = Duration::from_mins(10);

/// Remembers the result of a plan for enabling a task. `basis` is what the plan was created for.
pub(crate) fn record_plan(
    task: &TaskName,
    basis: &PlanBasis,
    fingerprint: Option<Fingerprint>,
    is_empty: bool,
    state: &mut State,
) {
    let revision = plans::revision_digest(task, basis.plan, state);
    let expires_at = state.time.now.mono + PLAN_LIFETIME;
    state.term.entry(task).empty_plan =
        is_empty.then(|| EmptyPlan { revision, inputs: basis.inputs, fingerprint, expires_at }.into());
}

/// Records the inputs of a task that was just enabled as applied, if an empty plan covers them. `run` is the run that
/// validated the task.
pub(super) fn handle_enabled(task: &TaskName, run: RunId, requested_by: String, state: &mut State) {
    let Some(plan) = state.term.entry(task).empty_plan.take() else { return };
    let tasks = state.tasks.view();
    let Some((spec, epoch)) = tasks.spec(task).zip(state.recorder.epoch()) else { return };
    let inputs = tasks.inputs_for(spec);
    let is_current =
        plan.inputs == Some(inputs.hash(spec)) && plan.revision == plans::revision_digest(task, run, state);
    if !is_current || plan.expires_at <= state.time.now.mono {
        return;
    }
    let previous_module = tasks.history(task).and_then(|history| history.events.front()?.revision);
    let revision = state.registry.revision(task).filter(|it| !it.needs_validation());
    let (module, number) = (revision.and_then(|it| it.id()), revision.map(|it| it.number));
    let event = RunEvent {
        requested_by: Some(requested_by),
        revision: module,
        revision_number: number,
        ..RunEvent::new(run, RunResult::Success, Trigger::Request.as_str(), epoch.0, state.time.wall)
    };
    if !state.tasks.record_empty_plan(task, event, plan.fingerprint, state.time.moment()) {
        return;
    }
    if let Some(number) = number {
        state.registry.record_outcome(task, number, RevisionOutcome::Succeeded, state.time.wall.as_second());
    }
    // For the first-run check, a real apply of this module is better, because its resources are known.
    if let Some(module) = module.filter(|it| previous_module != Some(*it)) {
        let last_apply = LastApply::new(run, module, inputs, None);
        state.recorder.write([records::applied::last_apply_entry(task, Some(&last_apply))]);
    }
}
