//! The plans that wait for a person, and what makes one of them out of date.
//!
//! A run compares the inputs of its task with those of the approved plan, and Terraform compares the serial of the state.
//! Neither sees two other changes, so the [`Basis`] of a plan is stored with it:
//!
//! - The task has another `approval` or `policy`. The plan is deleted, and the next run is not skipped.
//! - A person has replaced the state, maybe by one with the same serial. The plan stays, and its approval makes a new one.

use std::sync::Arc;

use tracing::info;

use super::state::State;
use crate::records::PLAN_BASIS;
use crate::records::plans::{self, Basis, PlanView, Record};
use crate::rules::Rule;
use crate::task::review::{Approval, Review};
use crate::task::{TaskName, TaskSpec};

/// The plan that a run must apply.
#[derive(Debug, Clone)]
pub struct ApprovedPlan {
    /// Its task.
    pub task: TaskName,
    /// The plan with its decision.
    pub plan: Arc<PlanView>,
    /// A person has replaced the state since, so the run must make a new plan.
    pub is_state_replaced: bool,
}

/// Stores the plan of a run that had this review.
pub(super) fn keep(task: &TaskName, record: &Record, review: Review, state: &mut State) {
    // If only the answer was lost, there may already be a decision about the plan.
    if state.plans.get(task).is_some_and(|kept| kept.id == record.run) {
        return;
    }
    state.forget_plan_parts(task);
    state.plan_parts.extend(record.parts().map(|parts| (task.clone(), parts)));
    state.recorder.write(plans::keep(task, record));
    state.set_plan(task, record.shown(None));
    record_basis(task, Basis { plan: record.run, review, is_state_replaced: false }, state);
}

/// Deletes the plan of a task, if it has one.
pub(super) fn forget(task: &TaskName, state: &mut State) {
    if state.take_plan(task) {
        state.forget_plan_parts(task);
        state.recorder.write(plans::forget(task));
    }
}

/// The plan of a task, if it is approved.
pub(super) fn approved(task: &TaskName, state: &State) -> Option<ApprovedPlan> {
    let plan = state.plans.get(task).filter(|plan| plan.decision.as_ref().is_some_and(|it| it.approved))?;
    let is_state_replaced = basis(task, state).is_some_and(|basis| basis.is_state_replaced);
    Some(ApprovedPlan { task: task.clone(), plan: plan.clone(), is_state_replaced })
}

/// A person is about to replace or delete the state of a task.
pub(super) fn note_state_replaced(task: &TaskName, state: &mut State) {
    let Some(plan) = state.plans.get(task).filter(|_| !state.undecodable.contains_key(task)) else { return };
    let present = || state.roster.task(task).map(|spec| spec.run.review).unwrap_or_default();
    let review = basis(task, state).map_or_else(present, |basis| basis.review.clone());
    record_basis(task, Basis { plan: plan.id, review, is_state_replaced: true }, state);
}

/// Deletes the plans whose tasks have another review now. Call it before these tasks are triggered.
pub(super) fn forget_all_of_other_reviews(state: &mut State) {
    for task in state.plans.keys().cloned().collect::<Vec<_>>() {
        if forget_of_other_review(&task, state) {
            state.recorder.end_decision();
        }
    }
}

/// The same for one task. Returns whether it had such a plan.
pub(super) fn forget_of_other_review(task: &TaskName, state: &mut State) -> bool {
    let is_other = |spec: TaskSpec| {
        let has_no_plans = spec.module().is_none() || spec.run.review.approval == Approval::Never;
        has_no_plans || basis(task, state).is_some_and(|basis| basis.review != spec.run.review)
    };
    let has_plan = state.plans.contains_key(task) && !state.undecodable.contains_key(task);
    if !has_plan || !state.roster.task(task).is_some_and(is_other) {
        return false;
    }
    info!(task = task.as_str(), "the plan is deleted: the task has another `approval` or `policy` now");
    forget(task, state);
    state.forbid_skip(task);
    true
}

/// `None`: there is no plan, or an older version has made it.
fn basis<'a>(task: &TaskName, state: &'a State) -> Option<&'a Basis> {
    let plan = state.plans.get(task)?;
    state.plan_bases.get(task).filter(|basis| basis.plan == plan.id && state.settings.rules.keep(Rule::PlanKeepsBasis))
}

fn record_basis(task: &TaskName, basis: Basis, state: &mut State) {
    state.recorder.write([PLAN_BASIS.put(task, &basis)]);
    state.plan_bases.insert(task.clone(), basis);
}
