//! A module run's prepared directory, and the Terraform processes that run in it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use quorate_base::runtime;
use quorate_core::plan::filter::PlanFilter;
use quorate_core::state::CONTENT_MAX;
use quorate_core::state::holds::mebibytes;
use quorate_core::task::RunKind;
use quorate_guardian::{Exit, Spawn, Stream};
use quorate_terraform::apply_effects::ApplyEffects;
use quorate_terraform::directory::Directory;
use quorate_terraform::revision::{LinkedCodeSnapshot, LockFile, ProviderStore, Providers, TerraformCli};
use quorate_terraform::{PLAN_FILE, SelectedBackend, StepKind, durable, initialized, last_backend, private_files};
use tokio::sync::OnceCell;
use tracing::{debug, warn};

use super::attempt_error::{AttemptError, blocking};
use super::module_warnings;
use super::processes::{OutputKind, ProcessResult, end_span, propagate_trace};
use super::progress::{OutputListener, ProgressTable};
use super::run_context::RunContext;
use super::state::access::StateAccessGuard;
use super::state::lock::{LockOutcome, StateLock};
use super::state::record::StateRecord;
use super::state::{lost, push};
use super::terraform_tools::TerraformTools;

/// How much of the output of `init` is searched for the providers that it installed.
const INIT_OUTPUT_MAX: usize = 1 << 20;
/// Maximum size of a JSON plan that is held in memory in full, and that the guardian can pipe to a policy program.
const JSON_MAX: usize = 7 << 20;
/// The file in the task directory from which a policy program reads a plan that is too large to pipe.
pub(super) const JSON_FILE: &str = "quorate.tfplan.json";

/// A run's prepared directory, and everything that Terraform needs to run there.
pub(super) struct WorkingDir<'a> {
    pub(super) run: &'a RunContext<'a>,
    pub(super) terraform: &'a TerraformTools,
    pub(super) progress: &'a ProgressTable,
    pub(super) state: SelectedBackend,
    /// Access to the state in the cluster, or `None` with an external backend.
    pub(super) cluster_state: Option<StateAccessGuard<'a>>,
    pub(super) binary: quorate_terraform::Binary,
    pub(super) program: TerraformCli,
    pub(super) env: Vec<(String, String)>,
    pub(super) handlers: Vec<quorate_terraform::handler::Handler>,
    pub(super) is_initialized: bool,
    /// Whether the run validates its module, because no earlier one has.
    pub(super) is_candidate: bool,
    /// What [`module_warnings::check_candidate`] found.
    pub(super) provider_check: OnceCell<Result<(), AttemptError>>,
    /// Whether the run has found the recorded state in its backend.
    pub(super) is_state_checked: AtomicBool,
    /// Whether the latest apply process was killed.
    pub(super) was_apply_killed: AtomicBool,
    /// What the latest apply process reported.
    pub(super) effects: Mutex<ApplyEffects>,
    pub(super) record: StateRecord,
    /// A warning for the plan about a state that the run does not use.
    pub(super) state_warning: OnceLock<String>,
    /// The state lock on which a step failed.
    pub(super) blocking_lock: OnceLock<quorate_core::workspace::usage::LockAdvice>,
    /// The lock file before the run's first `init`.
    pub(super) initial_lock_file: OnceLock<Arc<LockFile>>,
}

impl WorkingDir<'_> {
    /// Whether the cluster stores the state.
    pub(super) fn has_cluster_state(&self) -> bool {
        self.cluster_state.is_some()
    }

    /// Returns what the latest apply process reported.
    pub(super) fn effects(&self) -> MutexGuard<'_, ApplyEffects> {
        self.effects.lock()
    }

    /// Creates the state machine that selects the steps. With `uses_copy`, they use a local copy of the state.
    pub(super) fn steps(&self, init_needed: bool, uses_copy: bool) -> quorate_terraform::Run {
        let steps = quorate_terraform::Run::new(self.binary.clone(), &self.run.start.task, init_needed);
        let steps = steps.with_redaction(self.run.secrets.clone());
        if !self.state.has_workspaces() || uses_copy { steps.without_workspaces() } else { steps }
    }

    /// Runs one step to completion. Nothing is planned until the directory is verified against the stored revision, and
    /// a step that read a modified module interrupts the run. `output` receives the output of a step that prints data.
    pub(super) async fn step(
        &self,
        step: quorate_terraform::Step,
        env: &[(String, String)],
        output: &mut Vec<u8>,
    ) -> Result<ProcessResult, AttemptError> {
        let kind = step.kind;
        if kind == StepKind::Validate {
            // Terraform would only report the arguments that the block has.
            module_warnings::check_candidate(self).await?;
        } else if !kind.is_setup() {
            self.verify_or_store_revision().await?;
        }
        let has_check = kind == StepKind::Apply && self.write_module_check().await?;
        let result = Box::pin(self.step_with_repairs(step, env, output)).await;
        if has_check {
            let dir = self.run.dir().to_owned();
            if let Err(error) = blocking(move || LinkedCodeSnapshot::remove_check(&dir)).await {
                debug!(
                    task = self.run.start.task.as_str(),
                    reason = error.message(),
                    "failed to remove the module check; the next run removes it"
                );
            }
        }
        let result = result?;
        if let Some(revision) = &self.run.revision
            && kind.needs_module_recheck(exit_of(&result), &result.stdout)
        {
            self.run.wait_for(revision.check_not_overwritten(&self.program)).await??;
        }
        Ok(result)
    }

    /// Makes the next `terraform apply` verify that modules used directly from their source directories are unchanged.
    /// Returns whether there are any such modules.
    async fn write_module_check(&self) -> Result<bool, AttemptError> {
        let Some(revision) = &self.run.revision else { return Ok(false) };
        let code = revision.code_in_place(&self.program).await?;
        if code.is_empty() {
            return Ok(false);
        }
        let dir = self.run.dir().to_owned();
        blocking(move || code.write_check(&dir)).await?;
        self.run.chown_directory().await?;
        Ok(true)
    }

    /// Runs a step, and retries it after releasing a stale state lock or an outdated provider version pin.
    async fn step_with_repairs(
        &self,
        mut step: quorate_terraform::Step,
        env: &[(String, String)],
        output: &mut Vec<u8>,
    ) -> Result<ProcessResult, AttemptError> {
        if step.kind == StepKind::Init && self.initial_lock_file.get().is_none() {
            let dir = self.run.dir().to_owned();
            let lock_file = blocking(move || LockFile::read(&dir)).await.unwrap_or_default();
            self.initial_lock_file.get_or_init(|| lock_file.into());
        }
        if step.kind == StepKind::Validate {
            Box::pin(self.install_state_providers(env)).await?;
        }
        if step.kind == StepKind::Validate && self.run.start.inputs.exports_outputs {
            super::outputs::export(self).await?;
        }
        if let Some(parallelism) = self.run.start.spec.run.rollout.parallelism {
            step.set_parallelism(parallelism);
        }
        if self.run.start.skips_refresh {
            step.skip_refresh();
        }
        if step.kind.locks_state()
            && let Some(mut lock) = StateLock::if_needed(self)
        {
            loop {
                lock.record_holder().await;
                let result = Box::pin(self.run_process(step.clone(), env, output)).await;
                if let LockOutcome::Continue(result) = Box::pin(lock.handle_exit(result)).await? {
                    return Ok(result);
                }
            }
        }
        let mut result = Box::pin(self.step_with_provider_repair(step, env, output)).await?;
        if let Some(lock) = StateLock::if_needed(self) {
            Box::pin(lock.explain(&mut result)).await;
        }
        Ok(result)
    }

    /// Repeats `init` with the task's state, if an earlier `init` unpinned a provider. That one may have read another
    /// workspace, and a provider that the module has dropped must still destroy its resources in the pinned version.
    async fn install_state_providers(&self, env: &[(String, String)]) -> Result<(), AttemptError> {
        let Some(lock_file) = self.initial_lock_file.get().cloned() else { return Ok(()) };
        let dir = self.run.dir().to_owned();
        if !blocking(move || lock_file.restore_removed(&dir)).await? {
            return Ok(());
        }
        self.run.chown_directory().await?;
        let init = quorate_terraform::steps::step(&self.binary, &self.run.start.task, StepKind::Init);
        let result = self.step_with_provider_repair(init, env, &mut Vec::new()).await?;
        if result.exit == Exit::Code(0) {
            Ok(())
        } else {
            Err(AttemptError::Failed(result.with_tail(&self.run.record_failed_step(StepKind::Init))))
        }
    }

    /// Runs a step, and retries an `init` that failed because of an outdated provider version.
    async fn step_with_provider_repair(
        &self,
        step: quorate_terraform::Step,
        env: &[(String, String)],
        output: &mut Vec<u8>,
    ) -> Result<ProcessResult, AttemptError> {
        use StepKind::Init;
        let revision = self.run.revision.as_ref().filter(|_| step.kind == Init);
        if let Some(revision) = revision {
            revision.record_init();
        }
        if step.kind == Init
            && let Some(result) = Box::pin(self.init_offline(step.clone(), env)).await?
        {
            return Ok(result);
        }
        // Only a new revision may change provider versions, and only where a changed constraint requires it.
        let may_unlock = step.kind == Init && revision.is_none_or(|revision| revision.id().is_none());
        loop {
            let result = self.run_process(step.clone(), env, output).await?;
            if !may_unlock || result.exit == Exit::Code(0) {
                return Ok(result);
            }
            let (dir, message) = (self.run.dir().to_owned(), String::from_utf8_lossy(&result.stderr).into_owned());
            let secrets = self.run.secrets.clone();
            let unlock = move || {
                let unlocked_providers = quorate_terraform::revision::unlock_outdated(&dir, &message).ok()?;
                secrets
                    .chown_directory()
                    .ok()
                    .filter(|()| !unlocked_providers.is_empty())
                    .map(|()| unlocked_providers.join(", "))
            };
            let Some(unlocked_providers) = runtime::spawn_blocking(unlock).await else { return Ok(result) };
            self.run.log_message(&format!(
                "the version constraints have changed: choosing a new version of {unlocked_providers}"
            ));
        }
    }

    /// Runs `init` with the prefetched providers. Returns `None` if `init` must query the registries, after preparing
    /// the directory for that.
    async fn init_offline(
        &self,
        mut step: quorate_terraform::Step,
        env: &[(String, String)],
    ) -> Result<Option<ProcessResult>, AttemptError> {
        let arguments = self.stored_providers().await.map_or_default(|providers| providers.arguments());
        if !arguments.is_empty() {
            step.argv.extend(arguments);
            let result = self.run_process(step, env, &mut Vec::new()).await?;
            if result.exit == Exit::Code(0) || !result.raw_output().contains("provider") {
                return Ok(Some(result));
            }
            self.run.log_message("the prefetched providers are not sufficient: querying their sources");
        }
        let (dir, program) = (self.run.dir().to_owned(), self.program.clone());
        blocking(move || Providers::unlink(&dir, &program)).await?;
        self.run.chown_directory().await.map(|()| None)
    }

    /// Returns the revision's providers that this agent has: prefetched, or retained for a rollback. Only `init` can tell
    /// whether they suffice, because the lock file may list a provider under both Terraform's and OpenTofu's registry.
    async fn stored_providers(&self) -> Option<Providers> {
        if let Some(prefetched) = self.run.revision.as_ref()?.providers() {
            return Some(prefetched.clone());
        }
        let user = self.run.secrets.account.as_ref().map(|account| account.user.uid);
        let (store, dir) = (ProviderStore::new(&self.terraform.standby_dir, user), self.run.dir().to_owned());
        blocking(move || store.find_stored(&dir)).await.ok()
    }

    /// Whether the steps can skip `init`. For a prepared revision with its state in the cluster, `init` would only
    /// record the backend. This function does that instead, and exports the outputs as the steps after `init` would.
    pub(super) async fn try_skip_init(&self) -> Result<bool, AttemptError> {
        let is_prepared = self.run.revision.as_ref().is_some_and(|revision| revision.is_prepared());
        if self.is_initialized || !(is_prepared && self.has_cluster_state() && self.program.has_default_data_dir()) {
            return Ok(self.is_initialized);
        }
        if self.run.start.inputs.exports_outputs {
            super::outputs::export(self).await?;
        }
        let (dir, binary) = (self.run.dir().to_owned(), self.binary.clone());
        let record_backend = blocking(move || {
            last_backend::record_cluster_backend(&dir).and_then(|()| initialized::mark_initialized(&dir, &binary))
        });
        let is_recorded = record_backend.await.is_ok();
        self.run.chown_directory().await.map(|()| is_recorded)
    }

    /// Runs an operator's command and returns its output. Only the caller gets the output, because it may reveal the
    /// state and logs are readable with a lower role. `logged_command` is the command as logged. `workspace` overrides
    /// the task's workspace.
    pub(super) async fn command(
        &self,
        args: &[&str],
        logged_command: &str,
        workspace: Option<&str>,
    ) -> Result<(ProcessResult, Vec<u8>), AttemptError> {
        // Another workspace's lock does not belong to this task.
        let (Some(mut lock), None) = (StateLock::if_needed(self), workspace) else {
            return self.command_once(args, logged_command, workspace).await;
        };
        loop {
            lock.record_holder().await;
            let (result, stdout) = match self.command_once(args, logged_command, None).await {
                Ok((result, stdout)) => (Ok(result), stdout),
                Err(error) => (Err(error), Vec::new()),
            };
            if let LockOutcome::Continue(result) = Box::pin(lock.handle_exit(result)).await? {
                return Ok((result, stdout));
            }
        }
    }

    /// Runs a command once, without state lock handling.
    pub(super) async fn command_once(
        &self,
        args: &[&str],
        logged_command: &str,
        workspace: Option<&str>,
    ) -> Result<(ProcessResult, Vec<u8>), AttemptError> {
        let run = self.run;
        run.log_message(&run.mask().redact_text(&format!("terraform {logged_command}")));
        let mut argv = vec![self.binary.path.clone().into_os_string()];
        argv.extend(args.iter().map(Into::into));
        if let (["plan" | "refresh" | "import", ..], Some(limit)) = (args, run.start.spec.run.rollout.parallelism) {
            argv.insert(2, format!("-parallelism={limit}").into());
        }
        let mut spawn = run.spawn_request(argv, run.dir());
        spawn.env = os_env(&self.env);
        spawn.env.extend(workspace.map(|name| ("TF_WORKSPACE".into(), name.into())));
        let span = run.span("terraform");
        propagate_trace(&mut spawn.env, &span);
        let mut stdout = Vec::new();
        let result = self.capture_output(spawn, false, &mut stdout).await;
        end_span(span, &result, &[0]);
        self.restrict_files().await;
        self.flush_local_state().await;
        Ok((result?.error_if_stopped()?, stdout))
    }

    /// Verifies the directory against the stored revision, or stores a new revision with what `init` installed.
    pub(super) async fn verify_or_store_revision(&self) -> Result<(), AttemptError> {
        module_warnings::check_candidate(self).await?;
        let Some(revision) = &self.run.revision else { return Ok(()) };
        for line in self.run.wait_for(revision.verify_or_store(self.program.clone())).await?? {
            self.run.log_message(&line);
        }
        revision.code_in_place(&self.program).await?;
        revision.begin_writing(&self.program).await
    }

    /// Calls the provider handlers after an apply.
    pub(super) async fn call_handlers(&self) -> Result<(), AttemptError> {
        for handler in &self.handlers {
            self.run.check_authority().await?;
            let call = handler.run(&self.env, self.run.dir(), &self.terraform.called_handlers);
            self.run.wait_for(call).await?.map_err(AttemptError::failed)?;
        }
        Ok(())
    }

    /// Runs one Terraform process, and records its output, progress and trace span.
    async fn run_process(
        &self,
        step: quorate_terraform::Step,
        env: &[(String, String)],
        output: &mut Vec<u8>,
    ) -> Result<ProcessResult, AttemptError> {
        let (run, task, kind, has_json_events) = (self.run, &self.run.start.run_name, step.kind, step.emits_events);
        debug!(task = task.as_str(), step = kind.as_str(), "terraform");
        run.log_message(kind.as_str());
        if kind.applies() {
            run.secrets.share_leases();
        }
        let mut spawn = run.spawn_request(step.argv, run.dir());
        spawn.env = os_env(env);
        let span = run.span(kind.as_str());
        propagate_trace(&mut spawn.env, &span);
        // Tasks that share a cache initialize sequentially. The wait is cancelable, because the other task may hang.
        let init_lock = match kind {
            StepKind::Init => run.wait_for(self.terraform.caches.init_lock(env)).await?,
            _ => None,
        };
        let variable = init_lock.as_ref().and_then(|guard| guard.variable);
        if let Some((name, value)) = variable {
            spawn.env.retain(|(key, _)| key != name);
            spawn.env.push((name.into(), value.into()));
        }
        // A speculative plan's directory does not outlive it.
        let is_lasting_init = kind == StepKind::Init && !run.start.is_speculative();
        if is_lasting_init {
            self.flush_init(|dir, _| durable::begin_init(dir)).await?;
        } else if kind.applies() {
            push::begin_apply(self).await?;
        } else if kind == StepKind::SavePlan {
            // Terraform would create a file that every user can read.
            let dir = run.dir().to_owned();
            blocking(move || Directory::open(&dir)?.replace(PLAN_FILE, b"")).await?;
            run.chown_directory().await?;
        }
        let is_data = matches!(kind, StepKind::ShowPlan | StepKind::StatePull | StepKind::Output);
        let listener =
            OutputListener::new(task, kind, has_json_events, self.terraform.settings().log && !is_data, self.progress);
        let mut listener = listener.with_mask(run.mask().clone()).with_collector(&run.resources);
        let plan = listener.subscribe_to_plan();
        let mut init_stdout = Vec::new();
        let execution = async {
            let result = if is_data {
                self.capture_output(spawn, kind == StepKind::ShowPlan, output).await
            } else {
                let output_kind = match kind {
                    StepKind::Init => OutputKind::ModuleSources,
                    _ if has_json_events => OutputKind::Events,
                    _ => OutputKind::Text,
                };
                run.exec(spawn, output_kind, &mut |stream, bytes, lost_bytes| {
                    if init_lock.is_some() && stream == Stream::Stdout && init_stdout.len() < INIT_OUTPUT_MAX {
                        init_stdout.extend_from_slice(bytes);
                    }
                    listener.handle(stream, bytes, lost_bytes);
                })
                .await
            };
            (result, listener.planned_at(), listener.finish())
        };
        let ((result, planned_at, effects), ()) = tokio::join!(execution, lost::record_plan(self, plan));
        self.restrict_files().await;
        if let Some(planned_at) = planned_at {
            span.add_child("plan", planned_at);
        }
        // Exit code 2 of `plan` means that there are changes.
        end_span(span, &result, if kind.as_str() == "plan" { &[0, 2] } else { &[0] });
        if kind.applies() {
            lost::record_end(self, effects, &result);
            Box::pin(lost::record_creations(self)).await;
            push::end_apply(self, &result).await;
        }
        let has_succeeded = result.as_ref().is_ok_and(|process| process.exit == Exit::Code(0));
        if let Some(lock) = init_lock.filter(|_| !has_succeeded)
            && let Err(error) = blocking(move || {
                lock.remove_new_packages(&String::from_utf8_lossy(&init_stdout)).map_err(|error| error.to_string())
            })
            .await
        {
            warn!(
                task = task.as_str(),
                reason = error.message(),
                "failed to remove a failed init's packages from the plugin cache"
            );
        }
        if is_lasting_init && !matches!(result, Err(AttemptError::GuardianLost(_))) {
            self.flush_init(durable::finish_init).await?;
        } else if kind.writes_state() {
            self.flush_local_state().await;
        }
        result?.error_if_stopped()
    }

    async fn flush_init(&self, flush: fn(&Path, &TerraformCli) -> io::Result<()>) -> Result<(), AttemptError> {
        let (dir, program) = (self.run.dir().to_owned(), self.program.clone());
        blocking(move || flush(&dir, &program).map_err(|error| format!("failed to flush {}: {error}", dir.display())))
            .await
    }

    /// Returns the state file, if the backend is `local` and the run may write to it.
    pub(super) fn local_state_path(&self) -> Option<PathBuf> {
        let start = self.run.start;
        durable::local_state_path(self.run.dir(), &self.state.backend, &start.task).filter(|_| start.writes_state())
    }

    /// Removes other users' access to what Terraform wrote. A failure fails no run.
    async fn restrict_files(&self) {
        let dir = self.run.dir().to_owned();
        let local_state = self.local_state_path();
        if let Err(error) = blocking(move || private_files::restrict(&dir, local_state.as_deref())).await {
            warn!(
                task = self.run.start.task.as_str(),
                reason = error.message(),
                "failed to make Terraform's files private"
            );
        }
    }

    /// Flushes the state of a `local` backend. A failure does not undo what Terraform did, so it fails no run.
    async fn flush_local_state(&self) {
        if let Some(path) = self.local_state_path()
            && let Err(error) = blocking(move || durable::flush_local_state(&path)).await
        {
            warn!(task = self.run.start.task.as_str(), reason = error.message(), "failed to flush the local state");
        }
    }

    /// Runs a process whose output is not logged, such as `show -json` (`is_plan`) or `state pull`. `output` receives
    /// the output. For a large plan it only receives the changes, and the policy program reads the full plan from
    /// [`JSON_FILE`].
    async fn capture_output(
        &self,
        mut spawn: Spawn,
        is_plan: bool,
        output: &mut Vec<u8>,
    ) -> Result<ProcessResult, AttemptError> {
        let start = self.run.start;
        let mut file: io::Result<Option<File>> = Ok(None);
        if is_plan && start.kind != RunKind::DriftCheck && !start.spec.run.review.policy.is_empty() {
            let dir = self.run.dir().to_owned();
            let create_file =
                runtime::spawn_blocking(move || Directory::open_existing(&dir)?.create(JSON_FILE).map(Some));
            file = create_file.await;
        }
        spawn.lossless = true;
        let limit = if is_plan { JSON_MAX } else { CONTENT_MAX };
        let (mut json, mut filter, mut size) = (Vec::new(), PlanFilter::default(), 0);
        let mut has_gaps = false;
        let collect = &mut |stream, bytes: &[u8], lost_bytes| {
            if stream != Stream::Stdout {
                return;
            }
            has_gaps |= lost_bytes > 0;
            size += bytes.len();
            if size <= limit {
                json.extend_from_slice(bytes);
            } else if is_plan {
                for chunk in [std::mem::take(&mut json).as_slice(), bytes] {
                    filter.push(chunk);
                    if let Ok(Some(open_file)) = &mut file
                        && let Err(error) = open_file.write_all(chunk)
                    {
                        file = Err(error);
                    }
                }
            }
        };
        let result = self.run.exec(spawn, OutputKind::Data, collect).await?;
        if has_gaps {
            return Err(AttemptError::Failed("part of Terraform's output was lost".to_owned()));
        }
        if size > limit && !is_plan {
            let (size, limit) = (mebibytes(size as u64), mebibytes(limit as u64));
            return Err(AttemptError::Failed(format!("the state size is {size}, and the limit is {limit}")));
        }
        file.map_err(|error| AttemptError::Failed(format!("cannot write {JSON_FILE} for the policy: {error}")))?;
        *output = if size <= limit { json } else { filter.finish() };
        Ok(result)
    }
}

/// Converts an environment to the guardian's representation.
pub(super) fn os_env(env: &[(String, String)]) -> Vec<(OsString, OsString)> {
    env.iter().map(|(name, value)| (name.into(), value.into())).collect()
}

/// Converts an exit status for [`quorate_terraform::Run`].
pub(super) fn exit_of(result: &ProcessResult) -> quorate_terraform::Exit {
    match result.exit {
        Exit::Code(code) => quorate_terraform::Exit::Code(code),
        Exit::Signal(signal) => quorate_terraform::Exit::Signal(signal),
    }
}
