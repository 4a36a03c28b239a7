//! The per-attempt context common to all kinds of runs: secrets, log, lease and process spawning.

use std::ffi::OsString;
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::{clock, runtime, script};
use quorate_core::definition::CommandReport;
use quorate_core::state::Token;
use quorate_core::task::{InputsDocument, RunKind, SerializedFields, StartAttempt};
use quorate_guardian::{Exit, ExitCause, RunKey, Spawn};
use quorate_proto::MemberId;
use quorate_terraform::StepKind;
use tracing::{debug, warn};

use super::attempt_error::{AttemptError, blocking};
use super::authority::RunAuthority;
use super::interruption::Interruption;
use super::mask::Mask;
use super::processes::{OutputCallback, OutputKind, ProcessResult, Processes, end_span, propagate_trace};
use super::recorder::Recorder;
use super::resource_changes::ChangedResources;
use super::revision::RunRevision;
use super::secrets::RunSecrets;
use super::terminated;
use crate::logs::{LiveLog, Logs};
use crate::traces::{Span, Traces};

/// Timeout for checking the line endings of a script that failed.
const SCRIPT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The context of an attempt whose revision and secrets are resolved.
pub(super) struct RunContext<'a> {
    /// The run, with the revision's module and variables.
    pub(super) start: &'a StartAttempt,
    /// The task directory. A speculative plan runs in a copy of it.
    pub(super) task_dir: &'a Path,
    pub(super) revision: Option<Arc<RunRevision>>,
    pub(super) secrets: Arc<RunSecrets>,
    pub(super) interruption: &'a Interruption,
    pub(super) resources: ChangedResources,
    /// The exit code of the last process.
    pub(super) exit_code: Mutex<Option<i32>>,
    /// Set by [`Self::inputs_document`].
    pub(super) serialized_inputs: OnceLock<SerializedFields>,
    /// The report of a command whose success is incomplete.
    pub(super) report: OnceLock<CommandReport>,
    /// Whether the attempt fails because `init` did.
    pub(super) has_init_failed: AtomicBool,
    /// Whether the attempt fails because its command or Terraform could not connect.
    pub(super) has_failed_to_connect: AtomicBool,
    /// Whether the last process died without a chance to clean up.
    pub(super) was_killed: AtomicBool,
    /// Whether the attempt may have begun a change. Only Terraform's output can rule that out.
    pub(super) may_have_changed: AtomicBool,
    /// Whether an apply may have made a change that the stored state does not have.
    pub(super) may_have_lost_changes: AtomicBool,
    pub(super) me: &'a MemberId,
    pub(super) authority: &'a RunAuthority,
    pub(super) processes: &'a Processes,
    pub(super) logs: &'a Logs,
    pub(super) traces: &'a Traces,
}

impl RunContext<'_> {
    /// Records that the attempt fails because of this step, and returns the heading of its error, as CTS words it.
    pub(super) fn record_failed_step(&self, step: StepKind) -> String {
        self.has_init_failed.store(step == StepKind::Init, Ordering::Relaxed);
        format!("error tf-{} for '{}'", step.as_str(), self.start.task)
    }

    /// Returns a command's inputs, which are serialized once for its fingerprint and its input.
    pub(super) fn inputs_document(&self) -> InputsDocument<'_> {
        self.serialized_inputs
            .get_or_init(|| self.start.inputs.document(&self.start.spec).serialize_fields())
            .document()
    }

    /// Returns the run's role in a deployment, if any.
    pub(super) fn deployment_role(&self) -> Option<quorate_core::revision::DeploymentRunKind> {
        self.revision.as_ref()?.deployment_role()
    }

    /// Returns the run's working directory.
    pub(super) fn dir(&self) -> &Path {
        &self.start.spec.working_dir
    }

    /// Returns the mask that redacts the run's secrets in logs, errors and notifications.
    pub(super) fn mask(&self) -> &Mask {
        self.secrets.mask()
    }

    /// Returns the token that identifies the run in Terraform state requests.
    pub(super) fn token(&self) -> Token {
        Token { epoch: self.start.epoch, run: self.start.run }
    }

    pub(super) fn may_have_lost_changes(&self) -> bool {
        self.may_have_lost_changes.load(Ordering::Relaxed)
    }

    /// Whether the attempt can prevent or withdraw its run's lost-apply warning.
    pub(super) fn has_lost_nothing(&self) -> bool {
        quorate_core::attempt::may_withdraw_warning(self.start) && !self.may_have_lost_changes()
    }

    /// Returns the run log, if the run has one.
    pub(super) fn log(&self) -> Option<Arc<LiveLog>> {
        self.logs.get(self.start.run)
    }

    /// Appends an agent message to the run log.
    pub(super) fn log_message(&self, text: &str) {
        if let Some(live_log) = self.log() {
            live_log.push_message(text);
        }
    }

    pub(super) fn span(&self, name: &'static str) -> Span {
        self.traces.span(self.start.run, name)
    }

    /// Fails if no process of the run may start now.
    pub(super) async fn check_authority(&self) -> Result<(), AttemptError> {
        self.authority.lease_for(self.start).await.map(drop)
    }

    /// Waits for `work`, unless the run is canceled or times out.
    pub(super) fn wait_for<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, AttemptError>> {
        self.interruption.run_interruptible(work)
    }

    pub(super) async fn sleep(&self, delay: Duration) -> Result<(), AttemptError> {
        self.wait_for(tokio::time::sleep(delay)).await
    }

    /// Changes the owner of the task directory to the run's user.
    pub(super) async fn chown_directory(&self) -> Result<(), AttemptError> {
        let secrets = self.secrets.clone();
        blocking(move || secrets.chown_directory()).await
    }

    /// Creates a spawn request with the run's user, limits and grace period.
    pub(super) fn spawn_request(&self, argv: impl IntoIterator<Item = impl Into<OsString>>, dir: &Path) -> Spawn {
        let mut spawn = Spawn::new(RunKey::new(self.start.run_name.as_str(), self.start.run.uuid()), argv, dir);
        spawn.second_interrupt = matches!(self.start.kind, RunKind::Inspect | RunKind::DriftCheck);
        spawn.launch = self.secrets.launch();
        spawn.grace = self.start.spec.grace;
        spawn.has_successor = self.authority.delegated_leases.has_other_agents();
        spawn
    }

    /// Runs an operator-supplied program in a span called `name`, writing its output to the run log.
    pub(super) async fn exec_program(
        &self,
        mut spawn: Spawn,
        name: &'static str,
    ) -> Result<ProcessResult, AttemptError> {
        let span = self.span(name);
        propagate_trace(&mut spawn.env, &span);
        let (argv, path) = (spawn.argv.clone(), spawn.env.iter().rfind(|(name, _)| name == "PATH").cloned());
        let mut result = self.exec(spawn, OutputKind::Text, &mut |_, _, _| {}).await;
        end_span(span, &result, &[0]);
        let has_crlf = async || {
            let check = move || script::has_crlf(&argv, &path.unwrap_or_default().1);
            // The script's file system may hang.
            tokio::time::timeout(SCRIPT_CHECK_TIMEOUT, runtime::spawn_blocking(check)).await == Ok(true)
        };
        match &mut result {
            Ok(ProcessResult { cause: ExitCause::Natural, exit, advice, .. }) if *exit != Exit::Code(0) => {
                *advice = has_crlf().await.then_some(script::CRLF_ADVICE);
            }
            Err(AttemptError::Failed(reason)) => {
                reason.extend(has_crlf().await.then(|| format!("\n{}", script::CRLF_ADVICE)));
            }
            _ => {}
        }
        result
    }

    /// Runs one process to completion.
    pub(super) async fn exec(
        &self,
        spawn: Spawn,
        output_kind: OutputKind,
        on_output: OutputCallback<'_>,
    ) -> Result<ProcessResult, AttemptError> {
        self.was_killed.store(false, Ordering::Relaxed);
        self.interruption.check()?;
        let result = self.spawn_and_wait(spawn, output_kind, on_output).await;
        *self.exit_code.lock() = match &result {
            Ok(ProcessResult { cause: ExitCause::Natural, exit: Exit::Code(code), .. }) => Some(*code),
            // A process that was stopped has no exit code, unless it is 0.
            Ok(ProcessResult { exit: Exit::Code(0), .. }) => Some(0),
            _ => None,
        };
        let result = result?;
        if result.out_of_memory && result.exit == Exit::Code(0) {
            warn!(
                task = self.start.task.as_str(),
                "the run succeeded, but the kernel killed one of its processes: out of memory"
            );
        }
        match result.oom_error(self.start.spec.run.limits) {
            Some(reason) => Err(AttemptError::Failed(reason)),
            None => Ok(result),
        }
    }

    async fn spawn_and_wait(
        &self,
        spawn: Spawn,
        output_kind: OutputKind,
        on_output: OutputCallback<'_>,
    ) -> Result<ProcessResult, AttemptError> {
        let start = self.start;
        let mut process = self.processes.subscribe(spawn.run.clone(), self.interruption);
        let lease = self.authority.lease_for(start).await?;
        let requested_at = clock::now();
        let pid = process.start(spawn, &lease, self.authority.start_margin, requested_at).await?;
        let elapsed = clock::now().mono.saturating_sub(requested_at.mono);
        debug!(task = start.task.as_str(), run = %start.run, pid, took = ?elapsed, "the guardian has started a process");
        let live_log = self.log().filter(|_| output_kind != OutputKind::Data);
        let mut recorder = Recorder::new(live_log, self.mask().clone(), output_kind);
        let on_output = &mut |stream, bytes: &[u8], lost_bytes| {
            recorder.handle(stream, bytes, lost_bytes);
            on_output(stream, bytes, lost_bytes);
        };
        let result = process.wait_with_output(self.mask(), output_kind, on_output).await;
        self.was_killed.store(process.was_killed, Ordering::Relaxed);
        recorder.finish();
        if process.terminated_count > 0 {
            Box::pin(terminated::report(self, &process.terminated, process.terminated_count as usize)).await;
        }
        result
    }
}
