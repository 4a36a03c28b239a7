//! Tracks the plans that need approval, and detects when they become stale.
//!
//! A plan is generated for a specific revision, set of inputs, Terraform state and review settings: its [`PlanBasis`].
//! While these are unchanged, the plan keeps its ID, and an approval applies it. If any of them differs or is unknown,
//! the next run generates a new plan.
//!
//! In addition, the run compares its fingerprint, which covers its agent's secrets, and Terraform compares the state
//! serial.

use std::sync::Arc;

use tracing::info;

use crate::coordinator::ChangeError;
use crate::coordinator::definitions::deployments;
use crate::coordinator::state::State;
use crate::definition::TaskSpec;
use crate::definition::review::{Approval, ReviewSettings};
use crate::records::PLAN_BASIS;
use crate::records::plans::{self, PlanBasis, PlanRecord, PlanView};
use crate::rules::Rule;
use crate::task::report::RunResult;
use crate::task::{Inputs, Outcome, RunId, RunKind, StartAttempt, TaskName, Trigger};

/// The plan that a run must apply.
#[derive(Debug, Clone)]
pub struct ApprovedPlan {
    /// The task that the plan belongs to.
    pub task: TaskName,
    /// The plan with its decision.
    pub plan: Arc<PlanView>,
    comparison: BasisMatch,
}

impl ApprovedPlan {
    /// Marks the stored plan as stale unless it may still be valid. The run then calls
    /// [`crate::attempt::check_approved`].
    pub fn for_run(&self, record: PlanRecord) -> PlanRecord {
        match (self.comparison, record.fingerprint) {
            (BasisMatch::Same, _) | (BasisMatch::Unknown, Some(_)) => record,
            (BasisMatch::Changed, _) | (BasisMatch::Unknown, None) => {
                PlanRecord { fingerprint: Some(plans::OUTDATED_FINGERPRINT), ..record }
            }
        }
    }
}

/// Whether a run has the same revision, inputs, Terraform state and review settings as a stored plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BasisMatch {
    Same,
    Changed,
    Unknown,
}

/// Returns the input hashes and review settings that this run would plan with now. The revision is left unset.
pub(super) fn basis_of(run: RunId, spec: &TaskSpec, inputs: &Inputs) -> PlanBasis {
    let is_module = spec.module().is_some();
    let data = is_module.then(|| inputs.data_hash(spec));
    let inputs = is_module.then(|| inputs.hash(spec));
    PlanBasis { plan: run, review: spec.run.review.clone(), inputs, data, revision: None, is_state_replaced: false }
}

/// Returns the short digest of the revision that a run uses or would use.
pub(crate) fn revision_digest(task: &TaskName, run: RunId, state: &State) -> Option<String> {
    let revision = state.term.revisions.for_run(run).or_else(|| state.registry.revision(task))?;
    Some(revision.digest().short().into())
}

/// Returns a placeholder with unknown inputs and revision, for a run that a previous leader started.
fn unknown_basis(plan: RunId, review: ReviewSettings) -> PlanBasis {
    PlanBasis { plan, review, inputs: None, data: None, revision: None, is_state_replaced: false }
}

/// Compares the revision, inputs and review settings of a task's stored plan with those of a run.
fn compare_basis(task: &TaskName, current: &PlanBasis, state: &State) -> BasisMatch {
    let Some(stored) = stored_plan_basis(task, state) else { return BasisMatch::Unknown };
    let revision_changed = stored.revision.is_some() && stored.revision != revision_digest(task, current.plan, state);
    if stored.is_state_replaced || stored.review != current.review || revision_changed {
        return BasisMatch::Changed;
    }
    if !state.settings.rules.is_enabled(Rule::PlanIsBoundToInputs) {
        return BasisMatch::Same;
    }
    match stored.data.zip(current.data) {
        Some((stored_hash, current_hash)) if stored_hash != current_hash => BasisMatch::Changed,
        Some(_) if stored.revision.is_some() => BasisMatch::Same,
        // This hash includes the definition.
        _ if stored.inputs.is_some() && stored.inputs == current.inputs => BasisMatch::Same,
        _ => BasisMatch::Unknown,
    }
}

/// Whether a task's plan is known to match its current revision, inputs and Terraform state.
pub(crate) fn is_current(spec: &TaskSpec, state: &State) -> bool {
    let current_basis = |plan: &Arc<PlanView>| basis_of(plan.id, spec, &state.tasks.view().inputs_for(spec));
    state
        .term
        .plan(&spec.name)
        .is_some_and(|plan| compare_basis(&spec.name, &current_basis(plan), state) == BasisMatch::Same)
}

/// Whether `plan` is a task's stored plan, and the run that generated it has not finished. The notification and the
/// run's log already ask for an approval by then.
pub(crate) fn is_from_active_run(task: &TaskName, plan: RunId, state: &State) -> bool {
    state.term.plan(task).is_some_and(|stored| stored.id == plan)
        && state.tasks.view().active_run(task).is_some_and(|run| run.id == plan)
}

/// Returns whether a run that is about to start is needed. A run that would only regenerate the pending plan is not.
pub(crate) fn handle_start(start: &mut StartAttempt, state: &mut State) -> bool {
    if start.writes_state() {
        state.term.drop_empty_plan(&start.task);
    }
    if start.kind == RunKind::Terraform && start.writes_state() {
        record_state_replaced(&start.task, state);
    }
    if start.kind != RunKind::Apply {
        return true;
    }
    let Some(plan) = state.term.plan(&start.task) else { return true };
    let comparison = compare_basis(&start.task, &basis_of(start.run, &start.spec, &start.inputs), state);
    // A new plan might not need approval, whereas the previous leader would have waited for one.
    if comparison == BasisMatch::Changed && start.trigger != Trigger::Failover {
        start.skip_if_fingerprint = None;
    }
    let may_keep_plan = match &plan.decision {
        // Only the run can detect whether these triggers changed any secrets or files.
        None => !matches!(start.trigger, Trigger::Failover | Trigger::Reload),
        Some(decision) => !decision.approved && start.trigger.is_condition_change(),
    };
    let last_run = state.tasks.view().history(&start.task).and_then(|history| history.events.front());
    let is_repeat =
        start.tickets.is_empty() && start.attempt == 0 && last_run.is_some_and(|it| it.result == RunResult::Planned);
    !(comparison == BasisMatch::Same && may_keep_plan && is_repeat)
}

/// Stores a run's plan with the revision, inputs and review settings that it was generated for. These are unknown for a
/// run inherited from the previous leader, so its plan is not assumed to have passed any policy.
pub(super) fn store(task: &TaskName, record: &PlanRecord, basis: Option<PlanBasis>, state: &mut State) {
    let basis = basis.unwrap_or_else(|| {
        unknown_basis(record.run, ReviewSettings { policy: Vec::new(), ..current_review(task, state) })
    });
    // If this is a retry after a lost reply, the plan may already be approved or rejected.
    if state.term.plan(task).is_some_and(|stored| stored.id == record.run) {
        return;
    }
    state.delete_plan_parts(task);
    state.term.entry(task).plan_parts = record.parts();
    state.recorder.write(plans::store(task, record));
    // The revision digest may have changed since the run started, because `terraform init` adds modules and provider
    // versions.
    record_basis(task, PlanBasis { revision: revision_digest(task, record.run, state), ..basis }, state);
    state.set_plan(task, record.view(None));
}

/// Deletes the plan of a task, if it has one.
pub(super) fn delete_plan(task: &TaskName, state: &mut State) {
    if state.take_plan(task) {
        state.recorder.write(plans::delete(task));
    }
}

/// Deletes a task's plan if it only repeats a Terraform action.
pub(crate) fn delete_action_plan(task: &TaskName, state: &mut State) {
    if state.term.plan(task).is_some_and(|plan| plan.repeats_action()) {
        delete_plan(task, state);
        super::applied::forbid_skip(task, state);
    }
}

/// Returns a task's plan if it is approved. `current_basis` has the requesting run's inputs and review settings, if
/// known.
pub(crate) fn approved_plan(task: &TaskName, current_basis: Option<&PlanBasis>, state: &State) -> Option<ApprovedPlan> {
    let plan = state.term.plan(task).filter(|plan| plan.is_approved())?;
    let current_basis = current_basis.cloned().unwrap_or_else(|| unknown_basis(plan.id, current_review(task, state)));
    Some(ApprovedPlan {
        task: task.clone(),
        plan: plan.clone(),
        comparison: compare_basis(task, &current_basis, state),
    })
}

/// Rejects an approval that would override a task's guards for inputs other than those in its plan.
pub(crate) fn check_guards(spec: &TaskSpec, state: &State) -> Result<(), ChangeError> {
    let task = &spec.name;
    let Some(guard) = state.tasks.view().guard_violation(task) else { return Ok(()) };
    if is_current(spec, state) {
        return Ok(());
    }
    Err(ChangeError::Conflict(format!("the plan for task '{task}' may not match the current inputs; {guard}")))
}

/// Marks a task's last successful run and its plans as stale, because an operator is about to modify or delete its
/// Terraform state.
pub(crate) fn record_state_replaced(task: &TaskName, state: &mut State) {
    state.tasks.histories().record_state_edited(task);
    deployments::drop_task_plans(task, state);
    state.term.drop_empty_plan(task);
    if state.term.is_undecodable(task) {
        return;
    }
    let Some(plan) = state.term.plan(task) else { return };
    let basis =
        stored_plan_basis(task, state).cloned().unwrap_or_else(|| unknown_basis(plan.id, current_review(task, state)));
    record_basis(task, PlanBasis { is_state_replaced: true, ..basis }, state);
}

/// Deletes the plan of a task whose `approval` or `policy` has changed. Call it before the task is triggered.
pub(crate) fn handle_reload(task: &TaskName, state: &mut State) {
    if spec_if_review_changed(task, state).is_some() {
        discard(task, state);
    }
}

/// Publishes the stored plans after a failover, and deletes those generated under a different `approval` or `policy`.
/// Because the leader's configuration may be stale, a plan is retained if the next run would otherwise apply its
/// changes without approval.
pub(crate) fn recover(state: &mut State) {
    for (task, plan) in state.term.plans.clone() {
        state.update_plan_obstacles(&task);
        // Only the first-run check holds back a plan that needs no approval. This agent repeats that check itself.
        let is_first_run_plan = stored_plan_basis(&task, state).is_some_and(|it| it.review.approval == Approval::Never);
        let is_safe_to_discard = |spec: TaskSpec| {
            is_first_run_plan || spec.module().is_none() || spec.run.review.approval.is_required(plan.summary.destroy)
        };
        if spec_if_review_changed(&task, state).is_some_and(is_safe_to_discard) {
            discard(&task, state);
            state.recorder.end_decision();
        }
    }
}

/// Deletes the plan that a finished attempt made stale. Returns `false` if the attempt's own plan is stale, because a
/// reload changed `approval` or `policy` during the run.
pub(super) fn handle_end(task: &TaskName, review: &ReviewSettings, outcome: &Outcome, state: &mut State) -> bool {
    let review_changed = state.tasks.view().spec(task).is_some_and(|spec| spec.run.review != *review);
    let is_obsolete = review_changed && matches!(outcome, Outcome::Planned(_));
    // A run with `approval` or `policy` deletes the earlier plan itself.
    if is_obsolete || review.is_off() && !matches!(outcome, Outcome::Interrupted(_) | Outcome::Planned(_)) {
        delete_plan(task, state);
    }
    !is_obsolete
}

/// Returns a task's definition if its plan was generated under different review settings.
fn spec_if_review_changed(task: &TaskName, state: &State) -> Option<TaskSpec> {
    if state.term.plan(task).is_none() || state.term.is_undecodable(task) {
        return None;
    }
    state.registry.task(task).filter(|spec| {
        let needs_no_approval = spec.module().is_none() || spec.run.review.approval == Approval::Never;
        needs_no_approval || stored_plan_basis(task, state).is_some_and(|basis| basis.review != spec.run.review)
    })
}

/// Deletes a plan, and makes sure that the next run is not skipped.
fn discard(task: &TaskName, state: &mut State) {
    info!(task = task.as_str(), "plan deleted because the task's `approval` or `policy` changed");
    delete_plan(task, state);
    super::applied::forbid_skip(task, state);
}

/// Returns the revision, inputs and review settings that a task's stored plan was generated for, or `None` if there is
/// no plan or an older version generated it.
fn stored_plan_basis<'a>(task: &TaskName, state: &'a State) -> Option<&'a PlanBasis> {
    let plan = state.term.plan(task)?;
    state
        .term
        .get(task)?
        .plan_basis
        .as_ref()
        .filter(|basis| basis.plan == plan.id && state.settings.rules.is_enabled(Rule::StalePlanIsRejected))
}

fn current_review(task: &TaskName, state: &State) -> ReviewSettings {
    state.tasks.view().spec(task).map_or_default(|spec| spec.run.review.clone())
}

/// Persists the revision, inputs and review settings that a task's plan was generated for.
fn record_basis(task: &TaskName, basis: PlanBasis, state: &mut State) {
    state.recorder.write([PLAN_BASIS.put(task, &basis)]);
    state.term.entry(task).plan_basis = Some(basis);
}
