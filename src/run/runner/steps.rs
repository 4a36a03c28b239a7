//! Executes the steps that [`quorate_terraform::Run`] selects, from `init` to the handlers.

use std::sync::atomic::Ordering;

use quorate_core::attempt::{self, PlanSource, SavedPlan};
use quorate_core::coordinator::{OneOffResult, Plan};
use quorate_core::plan::actions::Invocation;
use quorate_core::revision::DeploymentRunKind;
use quorate_core::task::{Outcome, RunKind};
use quorate_terraform::drift::PlanInputs;
use quorate_terraform::run::is_caller_missing;
use quorate_terraform::steps::TRUNCATION_WARNING;
use quorate_terraform::{Action, StepKind, initialized};
use tracing::{debug, warn};

use super::actions::ActionTracker;
use super::attempt_error::AttemptError;
use super::fingerprint::InputHasher;
use super::first_run::FirstRunCheck;
use super::last_planner;
use super::review::{PlanReview, ReviewDecision, read_plan};
use super::state::location::StateLocation;
use super::state::migration::{Migration, StateMigration};
use super::working_dir::{WorkingDir, exit_of};

/// The steps of one run in its workspace.
#[derive(Clone, Copy)]
pub(super) struct Steps<'a> {
    pub(super) workspace: &'a WorkingDir<'a>,
    pub(super) migrator: StateMigration<'a>,
    pub(super) review: PlanReview<'a>,
    pub(super) hasher: InputHasher<'a>,
    pub(super) first_run: Option<&'a FirstRunCheck<'a>>,
}

impl Steps<'_> {
    /// Plans a task that requires review, then applies the plan or leaves it pending approval.
    pub(super) async fn run_reviewed(
        &self,
        migration: Migration,
        saved_plan: Option<SavedPlan>,
    ) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
        let run = self.workspace.run;
        // An existing plan refers to the previous backend, and Terraform would write the state there.
        let (approved_plan, mut saved_plan) =
            if migration.origin.is_some() { (None, None) } else { (self.review.approved_plan().await?, saved_plan) };
        // The baseline would overwrite the saved plan.
        if let Some(plan) = &saved_plan
            && (self.first_run.is_some_and(FirstRunCheck::needs_baseline)
                || !plan.matches(run.wait_for(self.hasher.fingerprint()).await?))
        {
            saved_plan = None;
        }
        let is_state_missing = approved_plan.is_some()
            && self.workspace.has_cluster_state()
            && self.migrator.cluster_summary().await?.current.is_none();
        let plan_source =
            PlanSource::select(approved_plan.as_ref(), saved_plan.as_ref(), run.secrets.is_dynamic(), is_state_missing);
        if let PlanSource::Approved(plan) | PlanSource::ApprovedWithoutState(plan) = plan_source
            && last_planner::differs_from(run, plan.run).await
        {
            run.log_message("another plan ran in this directory: planning again, only to regenerate the files that data sources write");
            Box::pin(self.run(migration, RunKind::Inspect, None)).await?;
        }
        self.review.restore_plan(plan_source).await?;
        let result = self.run(migration, RunKind::Apply, Some(plan_source)).await;
        if attempt::invalidates_pending_plan(
            &result.as_ref().map_or_else(|error| error.clone().into(), |it| it.0.clone()),
        ) {
            self.review.delete_stored_plan().await;
        }
        result
    }

    /// Runs the steps and returns the outcome and the plan, if any. With `plan_source`, the run pauses for review after
    /// planning.
    pub(super) async fn run(
        &self,
        migration: Migration,
        kind: RunKind,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
        let (workspace, run, task) = (self.workspace, self.workspace.run, &self.workspace.run.start.task);
        last_planner::record(run).await?;
        let mut steps = self.build_steps(migration, kind, plan_source).await?;
        let mut pending_approval = Box::pin(self.advance(&mut steps, migration, plan_source)).await?;
        let location = StateLocation(self.migrator);
        workspace.verify_or_store_revision().await?;
        Box::pin(location.record(migration)).await?;
        if steps.plan().is_some_and(|plan| !plan.has_changes) {
            run.resources.with_collector(|it| it.handle_plan(Vec::new()));
        }
        if let Some(plan) =
            steps.plan().filter(|plan| plan.has_changes && run.deployment_role() == Some(DeploymentRunKind::Plan))
        {
            Box::pin(self.check_policy()).await?;
            if !migration.uses_copy {
                Box::pin(self.review.save_plan(plan)).await?;
            }
        }
        let actions = ActionTracker(workspace);
        if kind.applies() && pending_approval.is_none() && actions.first().is_some() {
            pending_approval = Box::pin(self.repeat_actions(migration, plan_source)).await?;
        }
        if kind.applies() && pending_approval.is_none() {
            workspace.call_handlers().await?;
            Box::pin(location.record_applied(steps.planned_checks())).await;
            if run.start.inputs.exports_outputs {
                Box::pin(super::outputs::report(workspace)).await?;
            }
        }
        if let (RunKind::DriftCheck, Some(results)) = (kind, steps.planned_checks()) {
            Box::pin(location.record_checks(results)).await;
        }
        for warning in steps.take_warnings() {
            warn!(task = task.as_str(), warning, "terraform warning");
        }
        let outcome = match (pending_approval, steps.drift()) {
            (Some(text), _) => Outcome::Planned(text),
            (None, Some(drift)) => {
                run.resources.with_collector(|it| it.handle_plan(drift.resources.clone()));
                Outcome::Drifted(drift.text.clone())
            }
            (None, None) => Outcome::Success,
        };
        let action_warning = actions.warning();
        let plan = steps.plan().map(|plan| {
            let paragraphs = [Some(&plan.text), workspace.state_warning.get(), action_warning.as_ref()];
            let text = paragraphs.into_iter().flatten().map(String::as_str).collect::<Vec<_>>().join("\n\n");
            Plan { changes_present: plan.has_changes || action_warning.is_some(), text }
        });
        Ok((outcome, plan.map(OneOffResult::Plan)))
    }

    /// Executes `steps` until they finish. Returns a description if their plan needs approval.
    async fn advance(
        &self,
        steps: &mut quorate_terraform::Run,
        migration: Migration,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<Option<String>, AttemptError> {
        let (workspace, run, task) = (self.workspace, self.workspace.run, &self.workspace.run.start.task);
        let (mut json, mut planned_actions, mut pending_approval) = (Vec::new(), None, None);
        loop {
            match steps.next() {
                Action::Done(Ok(())) => return Ok(pending_approval),
                Action::Done(Err(error)) => {
                    run.has_init_failed.store(steps.has_init_failed(), Ordering::Relaxed);
                    run.has_failed_to_connect.store(steps.has_failed_to_connect(), Ordering::Relaxed);
                    return Err(AttemptError::failed(error));
                }
                Action::MarkInitialized => {
                    if let Err(error) = initialized::mark_initialized(run.dir(), &workspace.binary) {
                        debug!(task = task.as_str(), %error, "the next run will initialize again");
                    }
                }
                Action::StatePushed(rejection) => {
                    // The record comes first, because the next step removes what points to the source.
                    Box::pin(StateLocation(self.migrator).record(migration)).await?;
                    self.migrator.finish_push(migration, rejection).await?;
                }
                Action::Wait(delay) => {
                    debug!(task = task.as_str(), "waiting for another task to create its workspace");
                    run.sleep(delay).await?;
                }
                Action::Review => {
                    let planned = planned_actions.insert(read_plan(&json)?.action_invocations);
                    Box::pin(ActionTracker(workspace).check_repetition(planned, self.review.guard)).await?;
                    pending_approval = self.review_plan(steps, std::mem::take(&mut json), plan_source).await?;
                }
                Action::Exec(step)
                    if !step.kind.is_setup()
                        && let Some(result) = Box::pin(self.migrator.check_recorded_state(migration)).await? =>
                {
                    steps.handle_exit(exit_of(&result), &result.stdout, &result.stderr);
                }
                // The planned actions must be stored before anything changes.
                Action::Exec(step) if step.kind == StepKind::Apply && ActionTracker(workspace).is_needed().await => {
                    steps.review_first();
                }
                Action::Exec(step)
                    if step.kind == StepKind::SavePlan
                        && let Some(check) = self.first_run.filter(|check| check.needs_baseline()) =>
                {
                    Box::pin(StateLocation(self.migrator).record(migration)).await?;
                    Box::pin(self.check_first_run(check, steps, plan_source)).await?;
                }
                Action::Exec(step) => {
                    if !step.kind.is_setup() {
                        Box::pin(StateLocation(self.migrator).record(migration)).await?;
                    }
                    if step.kind.applies() {
                        Box::pin(StateLocation(self.migrator).record_before_apply()).await;
                        self.migrator.record_cluster().await?;
                    }
                    if step.kind == StepKind::ApplyPlan && planned_actions.is_none() {
                        planned_actions = Some(Box::pin(self.approved_actions(plan_source)).await?);
                    }
                    self.exec(steps, step, planned_actions.as_deref().unwrap_or_default(), &mut json).await?;
                }
            }
        }
    }

    /// Plans the baseline of a first run. If that passes, a plan that only this check would review is not needed.
    async fn check_first_run(
        &self,
        check: &FirstRunCheck<'_>,
        steps: &mut quorate_terraform::Run,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<(), AttemptError> {
        let run = self.workspace.run;
        if let Some(result) = check.plan_baseline().await? {
            steps.handle_exit(exit_of(&result), &result.stdout, &result.stderr);
        } else if check.has_passed()
            && matches!(plan_source, Some(PlanSource::New))
            && !attempt::is_reviewed(run.start, run.deployment_role())
        {
            steps.skip_review();
        }
        Ok(())
    }

    /// Invokes the Terraform actions that earlier applies left incomplete. Terraform accepts only one per plan. Returns a
    /// description if such a plan needs approval.
    async fn repeat_actions(
        &self,
        migration: Migration,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<Option<String>, AttemptError> {
        let (run, actions) = (self.workspace.run, ActionTracker(self.workspace));
        if plan_source.is_some() {
            self.review.delete_stored_plan().await;
        }
        actions.store().await?;
        let has_triggers = actions.is_needed().await;
        while let Some(action) = actions.first() {
            let name = run.mask().redact_text(&action.address);
            let mut steps = self.workspace.steps(false, migration.uses_copy).invoke_only(action.clone());
            if has_triggers {
                run.log_message(&format!("repeating {name}, which did not complete in an earlier attempt"));
                match self.advance(&mut steps, migration, None).await {
                    Ok(None) if actions.first().as_ref() != Some(&action) => continue,
                    Ok(None) if action.only_follows_destroy() => {
                        return Err(actions.hold(&action, self.review.guard).await);
                    }
                    Ok(None) => {}
                    Err(AttemptError::Failed(error)) if is_caller_missing(&error) => {
                        return Err(actions.hold(&action, self.review.guard).await);
                    }
                    result => return result,
                }
            }
            if !steps.plan().is_some_and(|plan| plan.has_changes) {
                run.log_message(&format!("skipping {name}, which was removed from the module"));
                *run.exit_code.lock() = Some(0);
            }
            // Destroyed resources are missing from every plan, so they get a pass of their own.
            let mut skipped = action;
            skipped.destroyed.retain(|_, _| !has_triggers);
            actions.remove(skipped).await?;
        }
        Ok(None)
    }

    /// Returns the actions of the approved plan. Prefers the plan file, because the stored addresses may be redacted.
    async fn approved_actions(&self, plan_source: Option<PlanSource<'_>>) -> Result<Vec<Invocation>, AttemptError> {
        let (workspace, mut json) = (self.workspace, Vec::new());
        let Some(PlanSource::Approved(plan) | PlanSource::ApprovedWithoutState(plan)) = plan_source else {
            return Ok(Vec::new());
        };
        if ActionTracker(workspace).is_needed().await {
            let step = quorate_terraform::steps::step(&workspace.binary, &workspace.run.start.task, StepKind::ShowPlan);
            workspace.step(step, &workspace.env, &mut json).await?;
        }
        Ok(read_plan(&json).map_or_else(|_| plan.invocations(), |plan| plan.action_invocations))
    }

    /// Checks a deployment's plan against the policy, so that a rejected revision does not replace a working one.
    async fn check_policy(&self) -> Result<(), AttemptError> {
        let (workspace, start, mut json) = (self.workspace, self.workspace.run.start, Vec::new());
        if start.spec.run.review.policy.is_empty() {
            return Ok(());
        }
        let step = quorate_terraform::steps::step(&workspace.binary, &start.task, StepKind::ShowPlan);
        let result = workspace.step(step, &workspace.env, &mut json).await?;
        if exit_of(&result) != quorate_terraform::Exit::Code(0) {
            let message = String::from_utf8_lossy(&result.stderr);
            return Err(AttemptError::Failed(format!(
                "the plan cannot be read for the policy: {}\n\n{message}",
                result.exit
            )));
        }
        self.review.run_policy(json).await
    }

    /// Reviews the plan and passes the decision to `steps`. Returns a description if the plan needs approval.
    async fn review_plan(
        &self,
        steps: &mut quorate_terraform::Run,
        json: Vec<u8>,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<Option<String>, AttemptError> {
        let approval_reason = self.first_run.map(|check| check.approval_reason(&json)).transpose()?.flatten();
        match self.review.decide(steps.plan(), json, plan_source, approval_reason).await? {
            ReviewDecision::Apply => {
                steps.apply_plan();
                Ok(None)
            }
            ReviewDecision::NeedsApproval(text) => {
                steps.skip_apply();
                Ok(Some(text))
            }
        }
    }

    async fn build_steps(
        &self,
        migration: Migration,
        kind: RunKind,
        plan_source: Option<PlanSource<'_>>,
    ) -> Result<quorate_terraform::Run, AttemptError> {
        let (workspace, run) = (self.workspace, self.workspace.run);
        let init_needed = migration.init_needed || !workspace.try_skip_init().await?;
        let mut steps = workspace.steps(init_needed, migration.uses_copy);
        if migration.needs_push {
            steps = steps.with_previous_state();
        }
        Ok(match kind {
            RunKind::Apply | RunKind::FirstApply => match plan_source {
                None => steps,
                Some(PlanSource::Replan(plan))
                    if plan.view(None).repeats_action()
                        && let Some(action) = ActionTracker(workspace).first() =>
                {
                    steps.invoke_only(action)
                }
                Some(PlanSource::New | PlanSource::Replan(_)) => steps.with_review(),
                Some(PlanSource::Saved(plan)) => steps.with_saved_plan(plan.text.clone()),
                Some(PlanSource::Approved(_) | PlanSource::ApprovedWithoutState(_)) => steps.with_approved_plan(),
            },
            RunKind::Inspect if run.deployment_role() == Some(DeploymentRunKind::Plan) => steps.save_plan_only(),
            RunKind::Inspect => steps.plan_only(),
            RunKind::DriftCheck => {
                let fingerprint = run.wait_for(self.hasher.fingerprint()).await?;
                let inputs_unchanged = attempt::matches_last_apply(run.start, fingerprint) && !run.secrets.is_dynamic();
                steps.drift_check_only(if inputs_unchanged { PlanInputs::AsApplied } else { PlanInputs::Changed })
            }
            RunKind::Prepare | RunKind::Terraform | RunKind::Destroy | RunKind::PushState => steps.init_only(),
        })
    }

    /// Runs one step and passes its result to `steps`. `planned_actions` are the actions of the saved plan.
    async fn exec(
        &self,
        steps: &mut quorate_terraform::Run,
        step: quorate_terraform::Step,
        planned_actions: &[Invocation],
        json: &mut Vec<u8>,
    ) -> Result<(), AttemptError> {
        let prints_json = step.kind == StepKind::ShowPlan;
        let prints_plan = matches!(step.kind, StepKind::Plan | StepKind::SavePlan) && !step.emits_events;
        let mut result = if step.kind == StepKind::ApplyPlan && !planned_actions.is_empty() {
            Box::pin(ActionTracker(self.workspace).apply(step, planned_actions)).await?
        } else {
            self.workspace.step(step, &self.workspace.env, json).await?
        };
        if prints_plan && result.is_truncated {
            result.stdout.extend_from_slice(TRUNCATION_WARNING.as_bytes());
        }
        let was_stale = steps.stale_reason().is_some();
        let exit = exit_of(&result);
        let stdout = if prints_json && exit == quorate_terraform::Exit::Code(0) { &*json } else { &result.stdout };
        steps.handle_exit(exit, stdout, &result.stderr);
        if let Some(reason) = steps.stale_reason().filter(|_| !was_stale) {
            self.review.log_outdated(reason.lines().next().unwrap_or_default());
        }
        Ok(())
    }
}
