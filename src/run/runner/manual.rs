//! The steps of a manual run, which either runs a Terraform CLI command or destroys a task's resources.

use quorate_core::plan::{Strictness, TerraformPlan};
use quorate_core::revision::Digest;
use quorate_core::task::manual::{DestroyPlan, ManualResult, ManualRun, TerraformCommand, TerraformCommandOutput};
use quorate_core::task::report::FAILED_WITH;
use quorate_core::task::{Outcome, RunKind};
use quorate_guardian::Exit;
use quorate_terraform::run::needs_init;
use quorate_terraform::{Action, StepKind};

use super::attempt_error::{AttemptError, blocking};
use super::review::read_plan;
use super::state::migration::Migration;
use super::state::rename::StateMove;
use super::steps::Steps;
use super::working_dir::exit_of;

/// Maximum standard output in bytes. After JSON escaping, it must fit in a response between agents.
const STDOUT_MAX: usize = 6 << 20;

/// A manual run in its prepared workspace.
pub(super) struct ManualRunner<'a> {
    pub(super) steps: Steps<'a>,
    pub(super) migration: Migration,
}

impl ManualRunner<'_> {
    pub(super) async fn run(&self, run: &ManualRun) -> Result<(Outcome, ManualResult), AttemptError> {
        let result = match run {
            ManualRun::Terraform(command) => self.command(command).await,
            ManualRun::MoveState { from: source_task } => {
                self.prepare(Migration { init_needed: true, ..self.migration }).await?;
                StateMove { workspace: self.steps.workspace, access: self.steps.migrator.backend_access(), source_task }
                    .run()
                    .await
            }
            ManualRun::PlanDestroy => {
                self.plan().await.map(|(steps, plan)| (Outcome::Success, self.describe(&steps, &plan)))
            }
            ManualRun::Destroy { plan, .. } => self.destroy(plan).await,
            ManualRun::PushUnsaved { .. } => unreachable!("a push finds the state by itself"),
        };
        self.steps.review.remove_plan().await;
        result
    }

    /// Initializes the directory if needed. A run that only shows the state may do so although it is not the recorded one.
    async fn prepare(&self, migration: Migration) -> Result<(), AttemptError> {
        Box::pin(self.steps.run(migration, RunKind::Prepare, None)).await?;
        let start = self.steps.workspace.run.start;
        if !start.manual.as_ref().is_some_and(|run| run.writes_state() || run.uses_providers()) {
            return Ok(());
        }
        match Box::pin(self.steps.migrator.check_recorded_state(migration)).await? {
            None => Ok(()),
            Some(result) if !migration.init_needed && needs_init(&result.redacted_output(), false) => {
                Box::pin(self.prepare(Migration { init_needed: true, ..migration })).await
            }
            Some(result) => Err(AttemptError::Failed(result.with_tail(StepKind::StatePull.as_str()))),
        }
    }

    async fn command(&self, command: &TerraformCommand) -> Result<(Outcome, ManualResult), AttemptError> {
        let workspace = self.steps.workspace;
        self.prepare(self.migration).await?;
        let (args, redacted_command) = (command.args().collect::<Vec<_>>(), command.redacted_command_line());
        let mut result = workspace.command(&args, &redacted_command, None).await?;
        let init_just_ran = self.migration.init_needed || !workspace.is_initialized;
        if result.0.exit != Exit::Code(0) && needs_init(&result.0.raw_output(), init_just_ran) {
            self.prepare(Migration { init_needed: true, ..self.migration }).await?;
            result = workspace.command(&args, &redacted_command, None).await?;
        }
        let ((result, stdout), mask) = (result, workspace.run.mask());
        if stdout.len() > STDOUT_MAX {
            let (name, limit) = (command.name(), STDOUT_MAX >> 20);
            let advice = "use `quorate state pull` to print the full state";
            return Err(AttemptError::Failed(format!("terraform {name} printed more than {limit} MiB; {advice}")));
        }
        let exit_code = match result.exit {
            Exit::Code(code) => code,
            Exit::Signal(signal) => 128 + signal,
        };
        let data_mask = &workspace.run.secrets.data_mask;
        let json = command.prints_json().then(|| data_mask.redact_documents(&stdout)).flatten();
        let mut output = TerraformCommandOutput {
            stdout: json.unwrap_or_else(|| data_mask.redact_text(&String::from_utf8_lossy(&stdout))),
            stderr: mask.redact_text(&String::from_utf8_lossy(&result.stderr)),
            exit_code,
        };
        if command.name() == "state pull" && output.stdout.contains(quorate_core::definition::spec::REDACTED) {
            output.stderr += "Warning: secrets are redacted in this state, so it is not a backup. Do not push it.\n";
        }
        if command.name() == "force-unlock" && workspace.state.backend.kind == "pg" {
            let task = &workspace.run.start.task;
            let advice = quorate_terraform::state_lock::advice_for_pg(task, &workspace.state.backend, &workspace.env);
            output.stderr += &mask.redact_text(&format!("Warning: {}: {}\n", advice.text, advice.command));
        }
        let outcome = if command.is_success_code(exit_code) {
            Outcome::Success
        } else {
            Outcome::Failure(format!("terraform {}{FAILED_WITH}{}", command.name(), result.exit))
        };
        Ok((outcome, ManualResult::Output(output)))
    }

    /// Creates the destroy plan and runs the policy check. The returned run is paused before its apply.
    async fn plan(&self) -> Result<(quorate_terraform::Run, TerraformPlan), AttemptError> {
        let Steps { workspace, review, .. } = self.steps;
        self.prepare(self.migration).await?;
        let mut steps = workspace.steps(false, self.migration.uses_copy).with_review();
        let json = self.advance(&mut steps).await?;
        let mut plan = TerraformPlan::default();
        if let Some(json) = json {
            plan = review.redact_secrets(&read_plan(&json)?)?;
            review.run_policy(json).await?;
        }
        Ok((steps, plan))
    }

    fn strictness(&self) -> Strictness<'_> {
        Strictness::Objects { task: &self.steps.review.run.start.task }
    }

    /// Describes a destroy plan for the caller, including the ID needed to confirm it.
    fn describe(&self, steps: &quorate_terraform::Run, plan: &TerraformPlan) -> ManualResult {
        ManualResult::Plan(DestroyPlan {
            id: plan.digest(self.strictness()).into(),
            text: steps.plan().map_or_default(|plan| plan.text.clone()),
            resources: plan.managed_resources().map(|resource| resource.address.clone()).collect(),
        })
    }

    async fn destroy(&self, plan_id: &str) -> Result<(Outcome, ManualResult), AttemptError> {
        let Steps { workspace, review, .. } = self.steps;
        let confirmed_digest = Digest::try_from(plan_id.to_owned()).ok();
        let (mut steps, plan) = match self.plan().await {
            Ok((_, plan))
                if !confirmed_digest
                    .is_some_and(|confirmed_digest| plan.matches(confirmed_digest, self.strictness())) =>
            {
                let reason = "nothing was destroyed: the task's resources do not match that plan. Create a new plan";
                return Ok((Outcome::Unchanged, ManualResult::Conflict(reason.to_owned())));
            }
            Err(AttemptError::Failed(reason)) => {
                let reason = workspace.run.mask().redact_text(&format!("nothing was destroyed: {reason}"));
                return Ok((Outcome::Unchanged, ManualResult::Rejected(reason)));
            }
            plan_result => plan_result?,
        };
        let result = self.describe(&steps, &plan);
        // A pending plan assumes that the resources still exist.
        review.delete_stored_plan().await;
        steps.apply_plan();
        self.advance(&mut steps).await?;
        let dir = workspace.run.dir().to_owned();
        blocking(move || quorate_terraform::backend_http::record_cluster(&dir, None)).await?;
        workspace.call_handlers().await?;
        Ok((Outcome::Success, result))
    }

    /// Runs steps until the run finishes or its plan needs review. Returns that plan as JSON.
    async fn advance(&self, steps: &mut quorate_terraform::Run) -> Result<Option<Vec<u8>>, AttemptError> {
        let workspace = self.steps.workspace;
        let mut json = Vec::new();
        loop {
            match steps.next() {
                Action::Done(result) => {
                    return result.map(|()| None).map_err(AttemptError::failed);
                }
                Action::Review => return Ok(Some(json)),
                Action::MarkInitialized | Action::StatePushed(_) => {}
                Action::Wait(delay) => workspace.run.sleep(delay).await?,
                Action::Exec(mut step) => {
                    if step.kind == StepKind::SavePlan {
                        step.argv.push("-destroy".into());
                    }
                    let result = workspace.step(step, &workspace.env, &mut json).await?;
                    steps.handle_exit(exit_of(&result), &result.stdout, &result.stderr);
                }
            }
        }
    }
}
