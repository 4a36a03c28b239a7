//! Drives a deployment, rollback or upgrade from its plan to the run that applies it.
//!
//! The leader plans a revision without storing it. When an operator confirms the plan, a second plan verifies that it
//! is still valid. The revision is then stored, and the next apply uses the plan that the operator saw. Only the
//! revision survives a failover.

mod batch;
pub(crate) mod executor_blocks;
mod report;

use std::sync::Arc;

use jiff::Timestamp;

pub use self::report::{BatchMember, DeployOptions, DeployOutcome, Deployment};
use crate::access::Caller;
use crate::coordinator::requests::callers::{RequestProgress, start_one_off, store_request};
use crate::coordinator::requests::context::Context;
use crate::coordinator::requests::speculation;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::PlannedRevision;
use crate::coordinator::state::pending_requests::{DeploymentStep, OneOffPurpose, OneOffRun};
use crate::coordinator::{ChangeError, ChangeResponse, Plan, definitions};
use crate::definition::TaskSpec;
use crate::hold::{HoldChange, Reason};
use crate::plan::{Strictness, TerraformPlan};
use crate::registry::{Reconciler, Source, Submission, TaskRevision};
use crate::revision::{DeploymentRunKind, Digest, ReviewedPlan, RevisionCause, RevisionId};
use crate::rules::Rule;
use crate::task::{ObstacleKind, RunId, RunKind, StartAttempt, TaskError, TaskName};

/// The maximum number of revisions awaiting confirmation.
const MAX_PLANNED_REVISIONS: usize = 32;

/// Builds a new revision, and starts its plan.
pub(crate) fn plan(
    task: &TaskName,
    source: Source,
    options: &DeployOptions,
    caller: Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let submission = build_submission(task, source, options, &caller, cx)?;
    if let Some(progress) = batch::skip_response(&submission, options, cx.state)? {
        return Ok(progress);
    }
    // A member that rejected another definition must judge this one itself.
    cx.state.tasks.executors().forget_rejections(task);
    cx.state.registry.check_blocks(&submission.spec)?;
    let may_defer = options.batch.is_some_and(|member| member.has_pending_dependency);
    let step = if options.auto_approve {
        check_storable(&submission, cx)?;
        DeploymentStep::AutoApprove { caller, force: cx.force }
    } else if may_defer && let Some(reason) = batch::missing_dependency(&submission.spec, cx.state) {
        check_definition(&batch::without_dependencies(&submission.spec), cx)?;
        DeploymentStep::Validate(reason)
    } else {
        check_definition(&submission.spec, cx)?;
        DeploymentStep::Review { may_defer }
    };
    if speculation::is_speculative(options) {
        return speculation::start(submission, step, cx);
    }
    start_step(submission, step, cx)
}

/// Plans a revision again after an operator confirmed it.
pub(crate) fn confirm(
    task: &TaskName,
    id: RevisionId,
    caller: Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let PlannedRevision { id, submission, .. } = find_planned(task, id, cx.state)?.clone();
    cx.state.registry.check_base(&submission)?;
    check_storable(&submission, cx)?;
    start_step(submission, DeploymentStep::Confirm { caller, force: cx.force, id }, cx)
}

fn start_step(
    submission: Submission,
    step: DeploymentStep,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    if cx.state.tasks.view().has_run(&submission.spec.name) {
        return Ok(RequestProgress::Busy(submission.spec.name));
    }
    start_one_off(submission.spec.clone(), Some(submission), OneOffPurpose::Deploy(step), cx)
}

/// Resumes a deployment whose one-off run finished with this plan or error.
pub(crate) fn finish_step(
    step: DeploymentStep,
    run: RunId,
    submission: Submission,
    plan: Result<Plan, ChangeError>,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let deployment = match (step, plan) {
        (DeploymentStep::Review { may_defer: true }, Err(ChangeError::Failed(error)))
            if !submission.revision.needs_validation() =>
        {
            let reason = format!("its plan failed, possibly because the earlier tasks are not deployed yet: {error}");
            unstored_deployment(&submission, DeployOutcome::Deferred(reason))
        }
        (_, Err(error)) => return Err(error),
        (DeploymentStep::Validate(reason), Ok(_)) => unstored_deployment(&submission, DeployOutcome::Deferred(reason)),
        (DeploymentStep::Review { .. }, Ok(plan)) => {
            keep_for_confirmation(PlannedRevision::new(run, submission, &plan), plan, cx.state)
        }
        (DeploymentStep::AutoApprove { caller, force }, Ok(plan)) => {
            let unchanged = unstored_deployment(&submission, DeployOutcome::Unchanged);
            if unchanged.is_new() || !is_upgrade(&submission) {
                cx.force = force;
                return store_and_run(PlannedRevision::new(run, submission, &plan), Some(plan), &caller, cx);
            }
            Deployment { plan: Some(plan), ..unchanged }
        }
        (DeploymentStep::Confirm { caller, force, id }, Ok(plan)) => {
            let reviewed = find_planned(&submission.spec.name, id, cx.state)?.clone();
            reviewed.check_still_valid(&submission, &plan)?;
            cx.force = force;
            return store_and_run(reviewed, None, &caller, cx);
        }
    };
    Ok(RequestProgress::Unchanged(ChangeResponse::Deployment(deployment)))
}

impl PlannedRevision {
    /// Derives the ID from the run, so that two plans of the same revision have different IDs.
    fn new(run: RunId, submission: Submission, plan: &Plan) -> Self {
        let actions = TerraformPlan::from_text(&plan.text).digest(Strictness::Actions);
        Self { id: Digest::of(&run).short(), submission, plan: ReviewedPlan { run, actions } }
    }

    /// Checks that a second plan has the same inputs and actions as this one.
    fn check_still_valid(&self, replanned: &Submission, plan: &Plan) -> Result<(), ChangeError> {
        let (changed_part, advice) = if self.submission.inputs != replanned.inputs {
            (
                "inputs",
                ". If they keep changing, add -auto-approve to `quorate task deploy` or `quorate task rollback` to apply the latest",
            )
        } else if TerraformPlan::from_text(&plan.text).matches(self.plan.actions, Strictness::Actions) {
            return Ok(());
        } else {
            ("resources", "")
        };
        let task = &replanned.spec.name;
        Err(ChangeError::Conflict(format!(
            "nothing was deployed, because the {changed_part} of task '{task}' have changed since the plan: plan it again{advice}"
        )))
    }
}

/// Builds the revision that a caller requested.
fn build_submission(
    task: &TaskName,
    mut source: Source,
    options: &DeployOptions,
    caller: &Caller,
    cx: &Context<'_>,
) -> Result<Submission, ChangeError> {
    let state = &*cx.state;
    let is_upgrade = matches!(source, Source::Upgrade);
    state.check_decodable(task)?;
    if is_upgrade && cx.task(task)?.module().is_none() {
        return Err(ChangeError::Invalid(format!("task '{task}' runs a command: only a module can be upgraded")));
    }
    if definitions::uses_local_config(state) {
        return Err(ChangeError::Invalid("the cluster does not store revisions in `alive` mode".to_owned()));
    }
    if let Source::Uploaded { spec, .. } = &mut source
        && options.batch.is_some_and(|member| member.provides_outputs)
    {
        batch::enable_outputs(spec, state);
    }
    let mut submission = state.registry.plan(task, source, caller.to_stored(), &definitions::leader_info(state))?;
    submission.directory.clone_from(&options.directory);
    submission.recorded_commit.clone_from(&options.recorded_commit);
    let revision = Arc::make_mut(&mut submission.revision);
    revision.message.clone_from(&options.message);
    revision.change_id.clone_from(&options.change_id);
    revision.uploaded_code_digest = options.sent_code;
    // A rollback keeps the Git commit of the files that it restores.
    revision.commit = options.commit.clone().or(revision.commit.take());
    Ok(submission)
}

fn is_upgrade(submission: &Submission) -> bool {
    submission.revision.cause == RevisionCause::Upgrade
}

/// Builds the response for a revision that is not stored.
fn unstored_deployment(submission: &Submission, outcome: DeployOutcome) -> Deployment {
    let old_revision = submission.base_revision().cloned();
    Deployment {
        id: RevisionId::default(),
        old_revision,
        new_revision: submission.revision.clone(),
        plan: None,
        ticket: None,
        outcome,
    }
}

/// Retains a plan until an operator confirms it, and returns the response that contains it.
fn keep_for_confirmation(planned: PlannedRevision, plan: Plan, state: &mut State) -> Deployment {
    let response = Deployment {
        id: planned.id,
        plan: Some(plan),
        ..unstored_deployment(&planned.submission, DeployOutcome::Planned)
    };
    if state.term.planned_revisions.len() >= MAX_PLANNED_REVISIONS {
        state.term.planned_revisions.pop_front();
    }
    state.term.planned_revisions.push_back(planned);
    response
}

/// Finds a plan that is awaiting confirmation. The API also lets a caller confirm an upgrade by its module ID.
fn find_planned<'a>(task: &TaskName, id: RevisionId, state: &'a State) -> Result<&'a PlannedRevision, ChangeError> {
    let has_id =
        |it: &PlannedRevision| it.id == id || is_upgrade(&it.submission) && it.submission.revision.id() == Some(id);
    state.term.planned_revisions.iter().rfind(|it| it.submission.spec.name == *task && has_id(it)).ok_or_else(|| {
        ChangeError::Conflict(format!(
            "the current leader has no plan for revision {id} of task '{task}' against the current Terraform \
             state: plan it again"
        ))
    })
}

/// Checks a definition against the other tasks and the leader's configuration.
fn check_definition(spec: &TaskSpec, cx: &Context<'_>) -> Result<(), ChangeError> {
    super::rollout::check_definition(spec, cx.state)?;
    cx.state.check_version(spec)?;
    if cx.state.registry.has(&spec.name) { cx.check_exclusive_use(spec) } else { cx.check_can_create(spec) }
}

/// Checks that a revision may be stored now.
fn check_storable(submission: &Submission, cx: &Context<'_>) -> Result<(), ChangeError> {
    let spec = &submission.spec;
    check_definition(spec, cx)?;
    super::commits::check_latest(submission, cx.state)?;
    if submission.revision.cause == RevisionCause::Rollback && !cx.force {
        check_keeps_window(spec, cx.state)?;
    }
    Ok(())
}

/// Rejects a definition that would let the task apply while the current definition's window is closed.
fn check_keeps_window(rollback_spec: &TaskSpec, state: &State) -> Result<(), ChangeError> {
    let task = &rollback_spec.name;
    let now = state.time.wall;
    let closed_window = |spec: &TaskSpec| state.tasks.view().closed_window(spec, now);
    let Some(current_closure) = state.registry.task(task).as_ref().and_then(closed_window) else { return Ok(()) };
    let never = Timestamp::MAX;
    let opens_at = closed_window(rollback_spec).map_or(now, |window| window.until.unwrap_or(never));
    if opens_at >= current_closure.until.unwrap_or(never) {
        return Ok(());
    }
    Err(ChangeError::Conflict(format!(
        "this rollback would bypass the closed window of task '{task}': {}, and the earlier revision has \
         different windows. To roll back anyway, add -force to `quorate task rollback {task}` (in the API: force=true)",
        current_closure.reason
    )))
}

/// Returns why a new revision does not trigger a run of this task, or `None` if it does.
fn reason_not_to_run(spec: &TaskSpec) -> Option<String> {
    if spec.enabled {
        spec.runs_only_on_schedule().then(|| "the task runs at its next scheduled time".to_owned())
    } else {
        Some(format!("the task is disabled: quorate task enable {}", spec.name))
    }
}

/// Stores a planned revision and requests its run. `plan` is included in the response.
fn store_and_run(
    planned: PlannedRevision,
    plan: Option<Plan>,
    caller: &Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let task = &planned.submission.spec.name.clone();
    let now = cx.state.time.moment();
    if cx.leadership.is_transferring() {
        return Err(ChangeError::NotLeader);
    }
    let mut registry = cx.state.registry.clone();
    let mut adoption = cx.state.adoption.clone();
    let old_revision = registry.entry(task).latest().cloned();
    Reconciler::new(&mut registry, &mut adoption, &definitions::leader_info(cx.state)).submit(&planned.submission)?;
    check_storable(&planned.submission, cx)?;
    let new_revision = registry.revision(task).cloned().ok_or_else(|| TaskError::Unknown(task.clone()))?;
    let spec = registry.spec_of(&new_revision);
    let skip_reason = reason_not_to_run(&spec);
    if skip_reason.is_none() && !cx.state.tasks.view().needs_deployment(task) {
        // A new revision may clear other obstacles, so only a pause rejects it. A suggested command works even during a
        // pause.
        let blockers = cx.state.tasks.view().request_blockers(&spec, RunKind::Apply, cx.force, now);
        if let Some(pause) = blockers.iter().find(|it| it.kind == ObstacleKind::Paused) {
            return Err(ChangeError::blocked_by(task, pause));
        }
    }
    cx.state.registry = registry;
    cx.state.adoption = adoption;
    definitions::apply_registry_changes(skip_reason.is_none().then_some(task), cx.runs, cx.recovery, cx.state);
    cx.state.change_holds(task, &HoldChange::Release(Reason::OutdatedFiles));
    let mut deployment =
        Deployment { id: planned.id, old_revision, new_revision, plan, ticket: None, outcome: DeployOutcome::Planned };
    if let Some(reason) = skip_reason {
        deployment.outcome = DeployOutcome::NotRun(reason);
        return Ok(RequestProgress::Changed(ChangeResponse::Deployment(deployment)));
    }
    let ticket = cx.state.tasks.requests().apply_plan(task, Some(caller.to_stored()), now)?;
    store_request(task, ticket, caller, cx);
    cx.state.term.entry(task).confirmed_plan = Some(planned.into());
    deployment.ticket = Some(ticket);
    Ok(RequestProgress::AwaitingRun(task.clone(), ticket, Some(deployment)))
}

/// Returns the role that an attempt with this revision has in a deployment, if any.
pub(super) fn deployment_role(
    start: &StartAttempt,
    revision: &TaskRevision,
    one_off: Option<&OneOffRun>,
    state: &State,
) -> Option<DeploymentRunKind> {
    if let Some(one_off) = one_off {
        return match one_off.purpose {
            OneOffPurpose::Deploy(DeploymentStep::Review { .. } | DeploymentStep::AutoApprove { .. }) => {
                Some(DeploymentRunKind::Plan)
            }
            OneOffPurpose::Deploy(DeploymentStep::Confirm { .. }) => Some(DeploymentRunKind::Check),
            _ => None,
        };
    }
    if !start.kind.applies() || !state.settings.rules.is_enabled(Rule::DeploymentAppliesPlan) {
        return None;
    }
    let PlannedRevision { submission, plan, .. } = state.term.get(&start.task)?.confirmed_plan.as_deref()?;
    let has_same_inputs = submission.inputs == Some(start.inputs.data_hash(&start.spec));
    (has_same_inputs && submission.revision.digest() == revision.digest()).then_some(DeploymentRunKind::Apply(*plan))
}

/// Consumes the confirmed plan when its attempt is journaled. Until then, an executor may still reject the attempt.
pub(crate) fn consume_confirmed_plan(task: &TaskName, run: RunId, state: &mut State) {
    if let Some(DeploymentRunKind::Apply(reviewed)) = state.term.revisions.deployment_role(run) {
        state.term.entry(task).confirmed_plan.take_if(|confirmed| confirmed.plan == reviewed);
    }
}

/// Drops the confirmed plan with this ID because its caller is no longer waiting. A run that starts hours later
/// generates its own plan.
pub(crate) fn drop_confirmed(task: &TaskName, id: RevisionId, state: &mut State) {
    if let Some(task_state) = state.term.get_mut(task) {
        task_state.confirmed_plan.take_if(|confirmed| confirmed.id == id);
    }
}

/// Drops a task's plans when an operator modifies its Terraform state.
pub(crate) fn drop_task_plans(task: &TaskName, state: &mut State) {
    state.term.planned_revisions.retain(|it| it.submission.spec.name != *task);
    if let Some(task_state) = state.term.get_mut(task) {
        task_state.confirmed_plan = None;
    }
}
