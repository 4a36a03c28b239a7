//! The plans that wait for a person, and what makes one of them out of date.
//!
//! A run compares the inputs of its task with those of the approved plan, and Terraform compares the serial of the state.
//! Neither sees two other changes, so the [`Basis`] of a plan is stored with it:
//!
//! - The task has another `approval` or `policy`. The plan is deleted, and the next run is not skipped.
//! - A person has replaced the state, maybe by one with the same serial.
//!
//! If such a plan stays, its approval makes a new one.

use std::sync::Arc;

use tracing::info;

use super::ChangeError;
use super::state::State;
use crate::records::PLAN_BASIS;
use crate::records::plans::{self, Basis, PlanView, Record};
use crate::rules::Rule;
use crate::task::review::{Approval, Review};
use crate::task::{Fingerprint, Outcome, TaskName, TaskSpec};

/// The plan that a run must apply.
#[derive(Debug, Clone)]
pub struct ApprovedPlan {
    /// Its task.
    pub task: TaskName,
    /// The plan with its decision.
    pub plan: Arc<PlanView>,
    /// It was made for another state or under another review, so the run must make a new plan.
    pub is_outdated: bool,
}

/// Stores the plan of a run that had this review and these inputs. Both are unknown if the run is adopted. Then no policy
/// is known to have seen the plan.
pub(super) fn keep(
    task: &TaskName,
    record: &Record,
    review: Option<Review>,
    inputs: Option<Fingerprint>,
    state: &mut State,
) {
    let review = review.unwrap_or_else(|| Review { policy: Vec::new(), ..present_review(task, state) });
    // If only the answer was lost, there may already be a decision about the plan.
    if state.plans.get(task).is_some_and(|kept| kept.id == record.run) {
        return;
    }
    state.forget_plan_parts(task);
    state.plan_parts.extend(record.parts().map(|parts| (task.clone(), parts)));
    state.recorder.write(plans::keep(task, record));
    state.set_plan(task, record.shown(None));
    record_basis(task, Basis { plan: record.run, review, inputs, is_state_replaced: false }, state);
}

/// Deletes the plan of a task, if it has one.
pub(super) fn forget(task: &TaskName, state: &mut State) {
    if state.take_plan(task) {
        state.forget_plan_parts(task);
        state.recorder.write(plans::forget(task));
    }
}

/// The plan of a task, if it is approved. `review`: that of the run that asks, if it is known.
pub(super) fn approved(task: &TaskName, review: Option<&Review>, state: &State) -> Option<ApprovedPlan> {
    let plan = state.plans.get(task).filter(|plan| plan.decision.as_ref().is_some_and(|it| it.approved))?;
    let review = review.cloned().unwrap_or_else(|| present_review(task, state));
    let is_outdated = basis(task, state).is_some_and(|basis| basis.is_state_replaced || basis.review != review);
    Some(ApprovedPlan { task: task.clone(), plan: plan.clone(), is_outdated })
}

/// Refuses an approval that would overrule the guards of a task for other inputs than those of its plan.
pub(super) fn check_guards(spec: &TaskSpec, state: &State) -> Result<(), ChangeError> {
    let task = &spec.name;
    let Some(guard) = state.tasks.refusal(task) else { return Ok(()) };
    if basis(task, state).and_then(|basis| basis.inputs) == Some(state.tasks.inputs_for(spec).hash(spec)) {
        return Ok(());
    }
    Err(ChangeError::Conflict(format!(
        "the plan of task '{task}' may be for other inputs than the present ones; {guard}"
    )))
}

/// A person is about to replace or delete the state of a task.
pub(super) fn note_state_replaced(task: &TaskName, state: &mut State) {
    let Some(plan) = state.plans.get(task).filter(|_| !state.undecodable.contains_key(task)) else { return };
    let (review, inputs) =
        basis(task, state).map_or_else(|| (present_review(task, state), None), |it| (it.review.clone(), it.inputs));
    record_basis(task, Basis { plan: plan.id, review, inputs, is_state_replaced: true }, state);
}

/// A reload has changed this task. Call it before the task is triggered.
pub(super) fn handle_reload(task: &TaskName, state: &mut State) {
    if has_other_review(task, state).is_some() {
        discard(task, state);
    }
}

/// This agent has taken over, with its own files. They may be behind, so it deletes no plan whose changes its run would
/// then apply without a person.
pub(super) fn take_over(state: &mut State) {
    for (task, plan) in state.plans.clone() {
        // Only the check of a first run lets a plan wait that needs no approval. This agent makes its own check.
        let is_of_first_run = basis(&task, state).is_some_and(|it| it.review.approval == Approval::Never);
        let is_harmless = |spec: TaskSpec| {
            is_of_first_run || spec.module().is_none() || spec.run.review.approval.holds(plan.summary.destroy)
        };
        if has_other_review(&task, state).is_some_and(is_harmless) {
            discard(&task, state);
            state.recorder.end_decision();
        }
    }
}

/// An attempt that had this review has ended. Returns whether it counts: its plan does not, if a reload has changed the
/// review meanwhile.
pub(super) fn handle_end(task: &TaskName, review: &Review, outcome: &Outcome, state: &mut State) -> bool {
    let is_other = state.tasks.spec(task).is_some_and(|spec| spec.run.review != *review);
    let is_void = is_other && matches!(outcome, Outcome::Planned(_));
    // A run with a review deletes the earlier plan itself.
    if is_void || review.is_off() && !matches!(outcome, Outcome::Interrupted(_) | Outcome::Planned(_)) {
        forget(task, state);
    }
    !is_void
}

/// The definition of a task, if it has a plan that was made under another review.
fn has_other_review(task: &TaskName, state: &State) -> Option<TaskSpec> {
    if !state.plans.contains_key(task) || state.undecodable.contains_key(task) {
        return None;
    }
    state.roster.task(task).filter(|spec| {
        let has_no_plans = spec.module().is_none() || spec.run.review.approval == Approval::Never;
        has_no_plans || basis(task, state).is_some_and(|basis| basis.review != spec.run.review)
    })
}

fn discard(task: &TaskName, state: &mut State) {
    info!(task = task.as_str(), "the plan is deleted: the task has another `approval` or `policy` now");
    forget(task, state);
    state.forbid_skip(task);
}

/// `None`: there is no plan, or an older version has made it.
fn basis<'a>(task: &TaskName, state: &'a State) -> Option<&'a Basis> {
    let plan = state.plans.get(task)?;
    state.plan_bases.get(task).filter(|basis| basis.plan == plan.id && state.settings.rules.keep(Rule::PlanKeepsBasis))
}

fn present_review(task: &TaskName, state: &State) -> Review {
    state.tasks.spec(task).map(|spec| spec.run.review.clone()).unwrap_or_default()
}

fn record_basis(task: &TaskName, basis: Basis, state: &mut State) {
    state.recorder.write([PLAN_BASIS.put(task, &basis)]);
    state.plan_bases.insert(task.clone(), basis);
}
