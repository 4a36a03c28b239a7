//! One process of a run: the guardian starts it under the lease, and this module waits for its end.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Mutex;
use tokio::sync::mpsc;
use tracing::{debug, warn};

use super::Runner;
use super::interruption::Interruption;
use super::mask::Mask;
use super::output_tail::OutputTail;
use super::recorder::Recorder;
use super::stopped::Stopped;
use crate::clock;
use crate::cluster::{Lease, Now};
use crate::guardian::{Cause, Exit, GuardianError, Notice, Refusal, RunKey, Spawn, Stream};
use crate::run::traces::Span;
use crate::task::spec::Limits;
use crate::task::{RunId, Start};

/// The kind of data on standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputKind {
    /// Text for people.
    Text,
    /// Terraform's events: one JSON object in each line.
    Events,
    /// Data that is not written to the log.
    Data,
}

/// The result of a child process. Its output has secrets: it is for parsers, and [`Self::said`] is for people.
pub(super) struct ProcessResult {
    pub(super) exit: Exit,
    pub(super) by: Cause,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
    mask: Mask,
    /// The kernel killed a process of the run because memory was short.
    pub(super) out_of_memory: bool,
}

impl ProcessResult {
    /// Its standard error or, if that is empty, its standard output; without secrets.
    pub(super) fn said(&self) -> String {
        let said = if self.stderr.trim_ascii().is_empty() { &self.stdout } else { &self.stderr };
        String::from_utf8_lossy(&self.mask.hide(said)).trim().to_owned()
    }

    /// The error of a failed process, if the kernel killed a process of the run because of the memory limit.
    fn over_the_limit(&self, limits: Limits) -> Option<String> {
        let killed = self.out_of_memory && self.by == Cause::Itself && self.exit != Exit::Code(0);
        killed.then(|| {
            let limit = limits.memory.map_or_else(String::new, |bytes| format!(" of {} MiB", bytes >> 20));
            let last = self.said().lines().last().map(|line| format!("; its last line was: {line}"));
            format!(
                "out of memory: the kernel killed a process of the run, which needed more than its limit{limit} \
                 (limits.memory){}",
                last.unwrap_or_default()
            )
        })
    }
}

/// The receivers of the guardian's notices, by run, and the end of the last process of each run.
#[derive(Debug, Default)]
pub(crate) struct Exits {
    waiting: Mutex<BTreeMap<RunKey, mpsc::UnboundedSender<Notice>>>,
    codes: Mutex<BTreeMap<RunId, i32>>,
}

impl Exits {
    /// Passes a notice of the guardian to the run that waits for it.
    pub(crate) fn handle(&self, run: &RunKey, notice: Notice) {
        let waiting = self.waiting.lock().ok().and_then(|map| map.get(run).cloned());
        if let Some(waiting) = waiting {
            drop(waiting.send(notice));
        }
    }

    fn wait_for(&self, run: &RunKey) -> mpsc::UnboundedReceiver<Notice> {
        let (sender, receiver) = mpsc::unbounded_channel();
        if let Ok(mut map) = self.waiting.lock() {
            map.insert(run.clone(), sender);
        }
        receiver
    }

    fn forget(&self, run: &RunKey) {
        if let Ok(mut map) = self.waiting.lock() {
            map.remove(run);
        }
    }

    /// Stores the exit code of an ended process. A process that was stopped has none, unless it is 0.
    fn note_code(&self, run: RunId, ended: &Result<ProcessResult, Stopped>) {
        let Ok(mut codes) = self.codes.lock() else { return };
        match ended {
            Ok(ProcessResult { by: Cause::Itself, exit: Exit::Code(code), .. }) => codes.insert(run, *code),
            Ok(ProcessResult { exit: Exit::Code(0), .. }) => codes.insert(run, 0),
            _ => codes.remove(&run),
        };
    }

    /// The exit code of the last process of a run that is over.
    pub(super) fn take_code(&self, run: RunId) -> Option<i32> {
        self.codes.lock().ok()?.remove(&run)
    }

    /// The guardian is gone, so no run gets another notice.
    pub(crate) fn clear(&self) {
        if let Ok(mut map) = self.waiting.lock() {
            map.clear();
        }
    }
}

impl Runner {
    /// Runs one process to its end. `told` gets the output as it comes, each time with the number of lost bytes before
    /// it.
    pub(super) async fn exec(
        &self,
        spawn: Spawn,
        start: &Start,
        prints: OutputKind,
        told: &mut (dyn FnMut(Stream, &[u8], u64) + Send),
    ) -> Result<ProcessResult, Stopped> {
        let interruption = self.processes.interruptions.of(start.run);
        interruption.check()?;
        let run = spawn.run.clone();
        let mut notices = self.processes.exits.wait_for(&run);
        let lease = self.authority.of(start).await;
        let asked = clock::now();
        let ended = match lease {
            Ok(lease) => match self.start_process(spawn, &lease, asked, &interruption).await {
                Ok(pid) => {
                    let took = clock::now().mono.saturating_sub(asked.mono);
                    debug!(task = start.task.as_str(), run = %start.run, pid, ?took, "the guardian has started a process");
                    let mask = self.mask(start.run);
                    let live = self.observers.logs.of(start.run).filter(|_| prints != OutputKind::Data);
                    let mut recorder = Recorder::new(live, mask.clone(), prints == OutputKind::Events);
                    let told = &mut |stream, bytes: &[u8], lost| {
                        recorder.handle(stream, bytes, lost);
                        told(stream, bytes, lost);
                    };
                    let ended = self.follow(&run, &mut notices, &interruption, &mask, prints, told).await;
                    recorder.end();
                    ended
                }
                Err(error) => Err(not_started(&error)),
            },
            Err(stopped) => Err(stopped),
        };
        self.processes.exits.forget(&run);
        self.processes.exits.note_code(start.run, &ended);
        let ended = ended?;
        if ended.out_of_memory && ended.exit == Exit::Code(0) {
            warn!(
                task = start.task.as_str(),
                "the kernel killed a process of the run because memory was short; the run was successful"
            );
        }
        match ended.over_the_limit(start.spec.run.limits) {
            Some(why) => Err(Stopped::Failed(why)),
            None => Ok(ended),
        }
    }

    /// Starts a process. It can be cancelled even if its program never starts.
    async fn start_process(
        &self,
        spawn: Spawn,
        lease: &Lease,
        asked: Now,
        interruption: &Interruption,
    ) -> Result<u32, GuardianError> {
        let run = spawn.run.clone();
        let begun = self.processes.guardian.spawn(spawn, lease, self.authority.start_margin, asked);
        tokio::pin!(begun);
        tokio::select! {
            // The start is polled first, so that the guardian knows the run when it is asked to stop it.
            biased;
            begun = &mut begun => return begun,
            stopped = interruption.triggered() => {
                self.processes.guardian.stop(&run, stopped.text(), interruption.grace());
            }
        }
        begun.await
    }

    async fn follow(
        &self,
        run: &RunKey,
        notices: &mut mpsc::UnboundedReceiver<Notice>,
        interruption: &Interruption,
        mask: &Mask,
        prints: OutputKind,
        told: &mut (dyn FnMut(Stream, &[u8], u64) + Send),
    ) -> Result<ProcessResult, Stopped> {
        let (mut stdout, mut stderr) = (OutputTail::default(), OutputTail::default());
        let mut cut_short = None;
        loop {
            let notice = tokio::select! {
                notice = notices.recv() => notice,
                stopped = interruption.triggered(), if cut_short.is_none() => {
                    // This also stops a process that was starting when its run was cancelled.
                    self.processes.guardian.stop(run, stopped.text(), interruption.grace());
                    cut_short = Some(stopped);
                    continue;
                }
            };
            match notice {
                Some(Notice::Output { stream, bytes, lost, .. }) => {
                    told(stream, &bytes, lost);
                    match stream {
                        Stream::Stdout if prints == OutputKind::Data => {}
                        Stream::Stdout => stdout.push(&bytes, lost),
                        Stream::Stderr => stderr.push(&bytes, lost),
                    }
                }
                Some(Notice::Exited { exit, by, out_of_memory, .. }) => {
                    let (stdout, stderr) = (stdout.printed(mask).to_vec(), stderr.printed(mask).to_vec());
                    return match cut_short.filter(|_| by != Cause::Itself) {
                        Some(stopped) => Err(stopped),
                        None => Ok(ProcessResult { exit, by, stdout, stderr, mask: mask.clone(), out_of_memory }),
                    };
                }
                Some(_) => {}
                None => return Err(Stopped::Lost("the guardian is gone".to_owned())),
            }
        }
    }
}

/// Sets the variables with which a process joins the trace of its run. They replace those that the agent itself was
/// started with.
pub(super) fn join_trace(env: &mut Vec<(OsString, OsString)>, span: &Span) {
    if let Some(traceparent) = span.traceparent() {
        env.retain(|(name, _)| name != "TRACEPARENT" && name != "TRACESTATE");
        env.push(("TRACEPARENT".into(), traceparent.into()));
    }
}

/// Ends the span of a process. The span does not contain the output. `good`: the exit codes that mean success.
pub(super) fn end_span(span: Span, ended: &Result<ProcessResult, Stopped>, good: &[i32]) {
    match ended {
        Ok(ProcessResult { by: Cause::Itself, exit: Exit::Code(code), .. }) => {
            let error = (!good.contains(code)).then(|| format!("it ended with exit code {code}"));
            span.end_with(error.as_deref(), Some(*code));
        }
        Ok(ProcessResult { by: Cause::Itself, exit, .. }) => span.end(Some(&format!("it ended with {exit}"))),
        Ok(ProcessResult { by, .. }) => span.end(Some(&by.to_string())),
        Err(Stopped::Failed(_)) => span.end(Some("it failed")),
        Err(stopped) => span.end(Some(stopped.text())),
    }
}

/// The error for a process that did not start. If the authority was missing, this is no failure of the task.
fn not_started(error: &GuardianError) -> Stopped {
    match error {
        GuardianError::NoLease(_) | GuardianError::Refused(Refusal::NoAuthority(_)) => {
            Stopped::Interrupted(error.to_string())
        }
        GuardianError::Lost => Stopped::Lost(error.to_string()),
        GuardianError::Refused(_) | GuardianError::TooLarge(_) => Stopped::Failed(error.to_string()),
    }
}
