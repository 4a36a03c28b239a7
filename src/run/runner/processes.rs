//! Starts run processes through the guardian, under the lease, and waits for them to exit.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_cluster::{Lease, Now, RunSuccess};
use quorate_core::definition::spec::Limits;
use quorate_core::health::FailedRuns;
use quorate_core::task::RunId;
use quorate_guardian::{
    Exit, ExitCause, Guardian, GuardianError, GuardianEvent, RunKey, Spawn, SpawnRejection, Stream, TerminatedProcess,
};
use quorate_report::error_summary::is_cause_on_stdout;
use tokio::sync::{mpsc, watch};

use super::attempt_error::AttemptError;
use super::interruption::{Interruption, Interruptions};
use super::mask::Mask;
use super::output_tail::OutputTail;
use crate::delegation::ExitReports;
use crate::traces::Span;

/// Bytes of a failed program's output to include in its event.
const ERROR_TAIL: usize = 2 * 1024;
/// How long a scheduled command waits for the guardian to get its success messages. A repeated run is better than one
/// that never starts.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// A callback that receives each chunk of process output, and the number of bytes dropped before it.
pub(super) type OutputCallback<'a> = &'a mut (dyn FnMut(Stream, &[u8], u64) + Send);

/// The kind of data on standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputKind {
    /// Human-readable text.
    Text,
    /// Text that includes module sources. Nested module sources may contain credentials that the agent does not know.
    ModuleSources,
    /// Terraform events, one JSON object per line.
    Events,
    /// Data that is not written to the log.
    Data,
}

/// The result of a child process. The raw output contains secrets and is only for parsing. Use [`Self::redacted_output`] for
/// display.
pub(super) struct ProcessResult {
    pub(super) exit: Exit,
    pub(super) cause: ExitCause,
    pub(super) stdout: Vec<u8>,
    /// Whether the start of `stdout` was dropped.
    pub(super) is_truncated: bool,
    pub(super) stderr: Vec<u8>,
    mask: Mask,
    /// Whether any of the run's processes was OOM-killed.
    pub(super) out_of_memory: bool,
    /// A likely cause of the failure that the output does not show.
    pub(super) advice: Option<&'static str>,
}

impl ProcessResult {
    /// Whether the process was a Terraform plan that finished and has changes.
    pub(super) fn is_plan_with_changes(&self) -> bool {
        let [stdout, stderr] = [&self.stdout, &self.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        self.exit == Exit::Code(2) && quorate_terraform::steps::has_finished_plan(&stdout, &stderr, self.is_truncated)
    }

    /// Returns standard error or, if that is empty, standard output.
    pub(super) fn raw_output(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(if self.stderr.trim_ascii().is_empty() { &self.stdout } else { &self.stderr })
    }

    /// Returns [`Self::raw_output`] without secrets.
    pub(super) fn redacted_output(&self) -> String {
        self.mask.redact_text(&self.raw_output()).trim().to_owned()
    }

    /// Appends the tail of the output to an error message.
    pub(super) fn with_tail(&self, text: &str) -> String {
        let mut output = self.redacted_output();
        // Ansible and others print their warnings to standard error, and the failure to standard output.
        let has_both = [&self.stdout, &self.stderr].iter().all(|stream| !stream.trim_ascii().is_empty());
        if has_both && is_cause_on_stdout(&String::from_utf8_lossy(&self.stdout), &output) {
            output.extend(["\n", String::from_utf8_lossy(&self.mask.redact(&self.stdout)).trim()]);
        }
        if let Some(advice) = self.advice {
            output.extend([if output.is_empty() { "" } else { "\n" }, advice]);
        }
        let tail = &output[output.ceil_char_boundary(output.len().saturating_sub(ERROR_TAIL))..];
        if tail.is_empty() { text.to_owned() } else { format!("{text}: {tail}") }
    }

    /// Fails unless the process exited on its own.
    pub(super) fn error_if_stopped(self) -> Result<Self, AttemptError> {
        if self.cause == ExitCause::Natural { Ok(self) } else { Err(AttemptError::Interrupted(self.cause.to_string())) }
    }

    /// Returns an error message if the process failed after an OOM kill caused by the run's memory limit.
    pub(super) fn oom_error(&self, limits: Limits) -> Option<String> {
        let was_oom_killed = self.out_of_memory && self.cause == ExitCause::Natural && self.exit != Exit::Code(0);
        was_oom_killed.then(|| {
            let limit = limits.memory.map_or_else(String::new, |bytes| format!(" of {} MiB", bytes >> 20));
            let last_line = self.redacted_output().lines().last().map(|line| format!("; its last line was: {line}"));
            format!(
                "out of memory: the kernel killed a process of the run, which needed more than its limit{limit} \
                 (limits.memory){}",
                last_line.unwrap_or_default()
            )
        })
    }
}

/// Starts the processes of runs, interrupts them, and receives their exits.
pub struct Processes {
    /// The guardian, which is the parent of every process.
    pub guardian: Guardian,
    /// Requests to interrupt runs.
    pub interruptions: Interruptions,
    /// The exits to report to the leader.
    pub exits: Arc<ExitReports>,
    /// The local scheduled commands whose result is not stored yet. The guardian may have to report their success.
    pub pending_successes: watch::Sender<Vec<RunSuccess>>,
    /// The runs whose success messages the guardian has received, so it can report them if the agent dies.
    pub prepared_successes: watch::Sender<BTreeSet<RunId>>,
    /// The number of attempts that have failed on this agent.
    pub failed_attempts: AtomicU64,
    failed_runs: Mutex<FailedRuns>,
    /// The channels that route guardian events to runs.
    subscribers: Mutex<BTreeMap<RunKey, mpsc::UnboundedSender<GuardianEvent>>>,
}

impl Processes {
    /// Creates an empty process table that uses this guardian.
    pub fn new(guardian: Guardian) -> Self {
        Self {
            guardian,
            interruptions: Interruptions::default(),
            exits: Arc::default(),
            pending_successes: watch::Sender::default(),
            prepared_successes: watch::Sender::default(),
            failed_attempts: AtomicU64::default(),
            failed_runs: Mutex::default(),
            subscribers: Mutex::default(),
        }
    }

    /// Returns the results of the attempts on each target.
    pub fn failed_runs(&self) -> MutexGuard<'_, FailedRuns> {
        self.failed_runs.lock()
    }

    /// Gives the guardian the message that reports this attempt's success if the agent dies, replacing that of an
    /// earlier attempt. Waits until the guardian has it, or a command whose agent is killed right after its start would
    /// be repeated.
    pub(super) async fn prepare_success(&self, success: RunSuccess) {
        self.withdraw_success(success.run);
        self.pending_successes.send_modify(|successes| successes.push(success));
        let mut prepared_runs = self.prepared_successes.subscribe();
        drop(tokio::time::timeout(PREPARE_TIMEOUT, prepared_runs.wait_for(|runs| runs.contains(&success.run))).await);
    }

    /// Withdraws the guardian's success report, because a leader has the run's result, none needs it, or the run can no
    /// longer succeed.
    pub(crate) fn withdraw_success(&self, run: RunId) {
        self.pending_successes.send_if_modified(|successes| successes.extract_if(.., |it| it.run == run).count() > 0);
    }

    /// Forwards a guardian event to the run that is waiting for it.
    pub fn handle(&self, run: &RunKey, event: GuardianEvent) {
        if let Some(subscriber) = self.subscribers.lock().get(run) {
            drop(subscriber.send(event));
        }
    }

    /// Closes every run's event channel after the guardian is lost.
    pub fn handle_guardian_lost(&self) {
        self.subscribers.lock().clear();
    }

    /// Subscribes to the events for a run's next process.
    pub(super) fn subscribe<'a>(&'a self, run: RunKey, interruption: &'a Interruption) -> Process<'a> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.subscribers.lock().insert(run.clone(), sender);
        Process {
            processes: self,
            run,
            events: receiver,
            interruption,
            was_killed: false,
            terminated_count: 0,
            terminated: Vec::new(),
        }
    }
}

/// One process of a run.
pub(super) struct Process<'a> {
    processes: &'a Processes,
    run: RunKey,
    events: mpsc::UnboundedReceiver<GuardianEvent>,
    interruption: &'a Interruption,
    /// Whether the process died without a chance to clean up.
    pub(super) was_killed: bool,
    /// The number of processes that this one left behind.
    pub(super) terminated_count: u32,
    /// The first of those processes.
    pub(super) terminated: Vec<TerminatedProcess>,
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.processes.subscribers.lock().remove(&self.run);
    }
}

impl Process<'_> {
    /// Starts the process and returns its PID. Cancellation works even if the program never starts.
    pub(super) async fn start(
        &self,
        spawn: Spawn,
        lease: &Lease,
        margin: Duration,
        now: Now,
    ) -> Result<u32, AttemptError> {
        let spawn_future = self.processes.guardian.spawn(spawn, lease, margin, now);
        tokio::pin!(spawn_future);
        let spawn_result = tokio::select! {
            // The start is polled first, so that the guardian knows the run when it is asked to stop it.
            biased;
            result = &mut spawn_future => result,
            reason = self.interruption.triggered() => {
                self.stop(&reason);
                spawn_future.await
            }
        };
        spawn_result.map_err(|error| spawn_error(&error))
    }

    /// Stops the process. The run is treated as canceled or timed out, regardless of the exit status.
    fn stop(&self, reason: &AttemptError) {
        self.processes.withdraw_success(self.run.id().into());
        self.processes.guardian.stop(&self.run, reason.message(), self.interruption.grace());
    }

    /// Collects the process's output until it exits.
    pub(super) async fn wait_with_output(
        &mut self,
        mask: &Mask,
        output_kind: OutputKind,
        on_output: OutputCallback<'_>,
    ) -> Result<ProcessResult, AttemptError> {
        let (mut stdout, mut stderr) = (OutputTail::default(), OutputTail::default());
        let mut stop_reason = None;
        loop {
            let event = tokio::select! {
                event = self.events.recv() => event,
                reason = self.interruption.triggered(), if stop_reason.is_none() => {
                    // This also stops a process that was starting when its run was canceled.
                    self.stop(&reason);
                    stop_reason = Some(reason);
                    continue;
                }
            };
            match event {
                Some(GuardianEvent::Output { stream, bytes, dropped_bytes: lost_bytes, .. }) => {
                    on_output(stream, &bytes, lost_bytes);
                    match stream {
                        Stream::Stdout if output_kind == OutputKind::Data => {}
                        Stream::Stdout => stdout.push(&bytes, lost_bytes),
                        Stream::Stderr => stderr.push(&bytes, lost_bytes),
                    }
                }
                Some(GuardianEvent::Exited {
                    exit,
                    cause,
                    out_of_memory,
                    exited_at,
                    terminated_count,
                    terminated,
                    ..
                }) => {
                    (self.terminated_count, self.terminated) = (terminated_count, terminated);
                    self.processes.exits.update(|exits| exits.record_exit(self.run.id().into(), exited_at));
                    // SIGINT only kills Terraform before it has started its work. After a panic, it exits with 11.
                    self.was_killed = matches!(exit, Exit::Signal(_) | Exit::Code(11)) && exit != Exit::Signal(2);
                    let is_truncated = stdout.is_truncated();
                    let (stdout, stderr) = (stdout.unredacted(mask).to_vec(), stderr.unredacted(mask).to_vec());
                    return match stop_reason.filter(|_| cause != ExitCause::Natural) {
                        Some(reason) => Err(reason),
                        None => Ok(ProcessResult {
                            exit,
                            cause,
                            stdout,
                            is_truncated,
                            stderr,
                            mask: mask.clone(),
                            out_of_memory,
                            advice: None,
                        }),
                    };
                }
                Some(_) => {}
                None => return Err(AttemptError::GuardianLost("the guardian is unavailable".to_owned())),
            }
        }
    }
}

/// Sets the variables that propagate the run's trace context to a process, replacing any that the agent inherited.
pub(super) fn propagate_trace(env: &mut Vec<(OsString, OsString)>, span: &Span) {
    if let Some(traceparent) = span.traceparent() {
        env.retain(|(name, _)| name != "TRACEPARENT" && name != "TRACESTATE");
        env.push(("TRACEPARENT".into(), traceparent.into()));
    }
}

/// Ends a process's span, which never includes its output. `success_codes` lists the successful exit codes.
pub(super) fn end_span(span: Span, result: &Result<ProcessResult, AttemptError>, success_codes: &[i32]) {
    match result {
        Ok(ProcessResult { cause: ExitCause::Natural, exit: Exit::Code(code), .. }) => {
            let error = (!success_codes.contains(code)).then(|| format!("process failed with exit code {code}"));
            span.end_with(error.as_deref(), Some(*code));
        }
        Ok(ProcessResult { cause: ExitCause::Natural, exit, .. }) => {
            span.end(Some(&format!("process failed with {exit}")));
        }
        Ok(ProcessResult { cause, .. }) => span.end(Some(&cause.to_string())),
        Err(AttemptError::Failed(_)) => span.end(Some("process failed")),
        Err(reason) => span.end(Some(reason.message())),
    }
}

/// Converts the error for a process that did not start. A missing lease is not a task failure.
fn spawn_error(error: &GuardianError) -> AttemptError {
    match error {
        GuardianError::NoLease(_) | GuardianError::Rejected(SpawnRejection::LeaseExpired(_)) => {
            AttemptError::Interrupted(error.to_string())
        }
        GuardianError::Lost => AttemptError::GuardianLost(error.to_string()),
        GuardianError::Rejected(_) | GuardianError::TooLarge(_) => AttemptError::Failed(error.to_string()),
    }
}
