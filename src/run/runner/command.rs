//! Runs a command, with its input on standard input and in a file.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use quorate_core::attempt::is_connect_error;
use quorate_core::definition::{CommandReport, FailedServices, UnreadyInstances};
use quorate_core::rules::Rules;
use quorate_core::task::StartAttempt;
use quorate_core::task::report::FAILED_WITH;
use quorate_guardian::{Exit, ExitCause, Spawn};
use quorate_terraform::directory::Directory;
use tracing::warn;

use super::attempt_error::{AttemptError, blocking};
use super::run_context::RunContext;
use super::secrets::Environment;

/// Name of the input file in the task directory.
const INPUT_FILE: &str = "input.json";
/// Maximum size of piped input. Larger input does not fit in a guardian message, so the input file is used as standard
/// input.
const PIPED_INPUT_MAX: usize = 6 << 20;

/// One attempt of a command task.
#[derive(Clone, Copy)]
pub(super) struct CommandRun<'a> {
    pub(super) run: &'a RunContext<'a>,
    pub(super) argv: &'a [String],
    pub(super) environment: &'a Environment,
}

impl CommandRun<'_> {
    /// Writes the input and prepares the process.
    pub(super) async fn prepare(&self) -> Result<Spawn, AttemptError> {
        let (run, start) = (self.run, self.run.start);
        let (dir, secrets) = (run.dir().to_owned(), run.secrets.clone());
        let bytes = start.document_with(run.inputs_document()).to_bytes();
        let piped_input = (bytes.len() <= PIPED_INPUT_MAX).then(|| bytes.clone());
        // The file is for operators, and for programs that do not read standard input. It is private because it may
        // contain secrets.
        let write = move || {
            let result = Directory::open(&dir).and_then(|directory| directory.replace(INPUT_FILE, &bytes));
            result.map_err(|error| error.to_string()).and_then(|_| secrets.chown_directory())
        };
        blocking(write).await?;
        let mut spawn = run.spawn_request(self.argv, Path::new("."));
        spawn.env = self.environment.for_run(&start.spec, &run.secrets);
        run.wait_for(run.secrets.redact_environment(spawn.env.clone(), Path::new("."))).await??;
        spawn.env.push(("QUORATE_INPUT".into(), absolute(&run.dir().join(INPUT_FILE)).into()));
        spawn.env.extend(start.scheduled_time().map(|time| ("QUORATE_SCHEDULED_TIME".into(), time.into())));
        if let Some(input) = piped_input {
            spawn.stdin = input;
        } else {
            spawn.launch.input = Some(absolute(&run.dir().join(INPUT_FILE)).into_os_string().into_encoded_bytes());
        }
        Ok(spawn)
    }

    /// Runs the prepared process to completion.
    pub(super) async fn execute(&self, spawn: Box<Spawn>) -> Result<(), AttemptError> {
        let program = self.argv.first().map_or("", String::as_str);
        self.run.secrets.share_leases();
        let result = self.run.exec_program(*spawn, "command").await;
        self.redact_secret_outputs().await;
        let result = result?;
        let stdout = String::from_utf8_lossy(&result.stdout);
        let redact = |text: &str| self.run.mask().redact_text(text);
        let failed = match (&result.cause, result.exit) {
            (ExitCause::Natural, Exit::Code(0)) => None,
            (ExitCause::Natural, Exit::Code(1)) if let Some(failed) = self.failed_services(&stdout, redact) => {
                Some(failed)
            }
            (ExitCause::Natural, exit) => {
                let stderr = String::from_utf8_lossy(&result.stderr);
                let has_failed_to_connect = stderr.trim_end().lines().next_back().is_some_and(is_connect_error);
                self.run.has_failed_to_connect.store(has_failed_to_connect, Ordering::Relaxed);
                return Err(AttemptError::Failed(result.with_tail(&format!("{program}{FAILED_WITH}{exit}"))));
            }
            (_, Exit::Code(status)) if self.run.start.is_success_after_stop(status, Rules::default()) => None,
            (cause, _) => return Err(AttemptError::Interrupted(cause.to_string())),
        };
        let report = CommandReport { failed, unready: UnreadyInstances::parse(&stdout, redact) };
        if let Some(summary) = report.summary() {
            let start = self.run.start;
            warn!(task = start.task.as_str(), run = %start.run, reasons = ?report.reasons(), "{summary}");
            self.run.log_message(&format!("warning: {summary}"));
            self.run.report.get_or_init(|| report);
        }
        Ok(())
    }

    /// Returns the report of a command that failed for some services only, if its task allows that.
    fn failed_services(&self, stdout: &str, redact: impl Fn(&str) -> String) -> Option<FailedServices> {
        let start = self.run.start;
        if !start.spec.run.per_service {
            return None;
        }
        let instances = start.inputs.data.values().flat_map(|data| data.instances());
        FailedServices::parse(stdout, instances, redact)
    }

    /// Redacts other tasks' sensitive outputs from the input file, which remains on disk for operators.
    async fn redact_secret_outputs(&self) {
        let (start, dir) = (self.run.start, self.run.dir().to_owned());
        if start.inputs.outputs.values().all(|outputs| outputs.sensitive.is_empty()) {
            return;
        }
        let redacted_input = StartAttempt { inputs: start.inputs.redacted(), ..start.clone() }.document().to_bytes();
        if let Err(error) = blocking(move || Directory::open(&dir)?.replace(INPUT_FILE, &redacted_input)).await {
            self.run.log_message(&format!("{INPUT_FILE} still has sensitive outputs: {}", error.message()));
        }
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
