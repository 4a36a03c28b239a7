//! Runs a Terraform module: writes the workspace, locates the state, runs the steps, and ensures that the state is
//! saved.

use std::sync::OnceLock;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::OneOffResult;
use quorate_core::definition::spec::TerraformWork;
use quorate_core::task::manual::{ManualResult, ManualRun};
use quorate_core::task::{Outcome, RunKind};
use quorate_terraform::revision::TerraformCli;
use quorate_terraform::{SelectedBackend, durable, initialized, trace_log, workspace};

use super::actions::ActionTracker;
use super::attempt_error::{AttemptError, blocking};
use super::fingerprint::{InputHasher, module_inputs};
use super::first_run::{self, FirstRunCheck};
use super::manual::ManualRunner;
use super::progress::ProgressTable;
use super::review::PlanReview;
use super::run_context::RunContext;
use super::secrets::Environment;
use super::state::access::StateAccess;
use super::state::location::StateLocation;
use super::state::migration::StateMigration;
use super::state::push::StatePush;
use super::state::record::StateRecord;
use super::state::unsaved::StateGuard;
use super::steps::Steps;
use super::terraform_tools::TerraformTools;
use super::working_dir::{WorkingDir, os_env};

/// One attempt of a module task.
#[derive(Clone, Copy)]
pub(super) struct ModuleRun<'a> {
    pub(super) run: &'a RunContext<'a>,
    pub(super) work: &'a TerraformWork,
    pub(super) environment: &'a Environment,
    pub(super) terraform: &'a TerraformTools,
    pub(super) state: &'a StateAccess,
    pub(super) progress: &'a ProgressTable,
}

impl<'a> ModuleRun<'a> {
    /// Writes the workspace.
    pub(super) async fn prepare(&self) -> Result<WorkingDir<'a>, AttemptError> {
        let Self { run, environment, terraform, progress, .. } = *self;
        let (secrets, work) = (&run.secrets, run.secrets.work(self.work));
        let (mut state, cluster_state) = run.wait_for(self.state.open(run)).await??;
        let binary = run.wait_for(terraform.binary(&environment.agent_env)).await?.map_err(AttemptError::failed)?;
        let (secrets_copy, work_copy) = (secrets.clone(), work.clone());
        state.env.extend(
            blocking(move || workspace::env_values(&secrets_copy.spec, &work_copy, &secrets_copy.settings)).await?,
        );
        state.env.extend(workspace::secret_outputs(&run.start.inputs.outputs).map_err(AttemptError::failed)?);
        super::outputs::configure_export(run).await?;
        let mut env = environment.for_terraform(secrets, work, &state.env);
        if run.start.is_speculative() {
            // That directory may be shared with the task's runs, and it points to the real backend.
            env.retain(|(name, _)| name != "TF_DATA_DIR");
        }
        run.wait_for(secrets.redact_environment(os_env(&env), run.dir())).await??;
        let program = TerraformCli::new(binary.kind, &env);
        let (is_initialized, log_lines) = loop {
            match (self.write_files(&binary, &program, &state).await?, &run.revision) {
                (None, Some(revision)) => run.wait_for(revision.fetch()).await??,
                (result, _) => break result.unwrap_or_default(),
            }
        };
        for line in log_lines {
            run.log_message(&line);
        }
        let agent_env =
            environment.agent_env.iter().filter_map(|(k, v)| Some((k.to_str()?.to_owned(), v.to_str()?.to_owned())));
        let mut handler_env = agent_env.collect_map();
        handler_env.extend(secrets.env_vars.clone());
        let handlers = quorate_terraform::handler::for_task(&secrets.settings, work, &handler_env)
            .map_err(AttemptError::failed)?;
        Ok(WorkingDir {
            run,
            terraform,
            progress,
            state,
            cluster_state,
            binary,
            program,
            env,
            handlers,
            is_initialized,
            // `-once` and `alive` mode have no revisions, and only the latter has tasks that must keep running.
            is_candidate: run.revision.as_ref().map_or(!self.state.is_clustered, |revision| revision.id().is_none()),
            provider_check: tokio::sync::OnceCell::new(),
            is_state_checked: false.into(),
            was_apply_killed: false.into(),
            effects: parking_lot::Mutex::default(),
            record: StateRecord::new(run.start),
            state_warning: OnceLock::new(),
            blocking_lock: OnceLock::new(),
            initial_lock_file: OnceLock::new(),
        })
    }

    /// Writes the workspace files. Returns whether the directory is initialized and lines for the run log, or `None` if
    /// the revision's files must be fetched first.
    async fn write_files(
        &self,
        binary: &quorate_terraform::Binary,
        program: &TerraformCli,
        state: &SelectedBackend,
    ) -> Result<Option<(bool, Vec<String>)>, AttemptError> {
        let (run, program) = (self.run, program.clone());
        let (secrets, revision, inputs) = (run.secrets.clone(), run.revision.clone(), module_inputs(&run.start.inputs));
        let (dir, work, binary, state) =
            (run.dir().to_owned(), secrets.work(self.work).clone(), binary.clone(), state.clone());
        let write = move || {
            durable::discard_unfinished_init(&dir, &program)
                .map_err(|error| AttemptError::Failed(format!("failed to reset {}: {error}", dir.display())))?;
            workspace::write(&dir, &secrets.spec, &work, &inputs, &binary, &secrets.settings, &state)
                .map_err(AttemptError::failed)?;
            if secrets.settings.persist_log
                && let Err(error) = trace_log::rotate(&dir)
            {
                tracing::warn!(task = secrets.spec.name.as_str(), %error, "failed to rotate the trace log");
            }
            let Some(log_lines) = revision.map_or(Ok(Some(Vec::new())), |revision| revision.install(&program))? else {
                return Ok(None);
            };
            let workspace = state.has_workspaces().then_some(secrets.spec.name.as_str());
            let is_initialized =
                program.has_default_data_dir() && initialized::is_initialized(&dir, workspace, &binary);
            secrets.chown_directory().map(|()| Some((is_initialized, log_lines))).map_err(AttemptError::Failed)
        };
        runtime::spawn_blocking(write).await
    }

    /// Runs the module. Returns the outcome, and the plan or command output for the client that requested the run.
    pub(super) async fn execute(
        &self,
        workspace: &WorkingDir<'_>,
    ) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
        let Self { run, environment, terraform, state, .. } = *self;
        let (service, hasher) = (&state.service, InputHasher { run, environment, terraform, state });
        let guard = StateGuard { run, workspace, service };
        let migrator = StateMigration { run, workspace, access: state };
        let review = PlanReview { run, env: &workspace.env, service, hasher, guard };
        if run.start.is_speculative() {
            return Box::pin(self.run_speculative_plan(Steps { workspace, migrator, review, hasher, first_run: None }))
                .await;
        }
        // If the cluster does not track this task's state location, the leader cannot detect two tasks that share a
        // state URL. Lock the URL, so that the second run sees the first run's resources.
        let _url_lock = match migrator.backend_access().url {
            Some(url) if run.start.workspace.is_none() => Some(run.wait_for(terraform.state_urls.lock(url)).await?),
            _ => None,
        };
        let first_run = FirstRunCheck::if_needed(workspace).await?;
        let errored_mtime = Box::pin(guard.check_state_is_current()).await?;
        let outcome =
            Box::pin(self.run_with_state(Steps { workspace, migrator, review, hasher, first_run: first_run.as_ref() }))
                .await;
        if let Some(revision) = &run.revision {
            revision.end_writing().await;
        }
        migrator.clean_up().await;
        match outcome {
            Err(error) => Err(Box::pin(guard.save_state_or_hold(migrator, errored_mtime, error)).await),
            result => result,
        }
    }

    /// Runs a speculative plan against a copy of the state, so no state has to be locked, saved or restored.
    async fn run_speculative_plan(&self, steps: Steps<'_>) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
        let migration = Box::pin(steps.migrator.find_state()).await?;
        super::last_planner::record_speculative(steps.workspace).await?;
        let outcome = steps.run(migration, self.run.start.kind, None).await;
        if let Some(revision) = &self.run.revision {
            revision.end_writing().await;
        }
        outcome
    }

    /// Locates the Terraform state, then runs the steps for this kind of run.
    async fn run_with_state(&self, steps: Steps<'_>) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
        let (start, deployment_role) = (self.run.start, self.run.deployment_role());
        if let Some(ManualRun::PushUnsaved { run, agent }) = &start.manual {
            let result = Box::pin(StatePush(steps.migrator).push_held(steps, *run, agent)).await?;
            return Ok((Outcome::Success, Some(OneOffResult::Manual(ManualResult::Unsaved(result)))));
        }
        let revision_id = self.run.revision.as_ref().and_then(|revision| revision.id());
        let saved_plan = self.terraform.saved_plans.lock().await.begin(start, revision_id, deployment_role);
        let migration = Box::pin(steps.migrator.find_state()).await?;
        if let Some(manual_run) = &start.manual {
            let (outcome, result) = Box::pin(ManualRunner { steps, migration }.run(manual_run)).await?;
            Box::pin(StateLocation(steps.migrator).record_version()).await;
            return Ok((outcome, Some(OneOffResult::Manual(result))));
        }
        let actions = ActionTracker(steps.workspace);
        if start.kind.applies() {
            actions.load().await?;
        }
        let is_reviewed = quorate_core::attempt::is_reviewed(start, deployment_role) || steps.first_run.is_some();
        let outcome = if is_reviewed {
            Box::pin(steps.run_reviewed(migration, saved_plan)).await
        } else {
            steps.run(migration, start.kind, None).await
        };
        if start.kind.applies() || deployment_role.is_some() || start.kind == RunKind::DriftCheck {
            steps.review.remove_plan().await;
        }
        if start.kind.applies() && matches!(outcome, Ok((Outcome::Success, _))) {
            first_run::record_applied(steps.workspace).await;
        }
        if matches!(outcome, Err(AttemptError::Failed(_))) {
            Box::pin(StateLocation(steps.migrator).record_after_failure()).await;
        }
        outcome.map_err(|error| actions.explain(error))
    }
}
