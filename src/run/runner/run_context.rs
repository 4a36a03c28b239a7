//! What every kind of run has during one attempt: its secrets, its log, its authority, and the way to start a process.

use std::ffi::OsString;
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::clock;
use quorate_core::state::Token;
use quorate_core::task::{RunKind, Start};
use quorate_guardian::{Cause, Exit, RunKey, Spawn};
use quorate_proto::MemberId;
use tracing::{debug, warn};

use super::authority::Authority;
use super::interruption::Interruption;
use super::mask::Mask;
use super::processes::{OutputKind, ProcessResult, Processes, Told, end_span, join_trace};
use super::recorder::Recorder;
use super::resource_changes::ChangedResources;
use super::revision::RunRevision;
use super::secrets::RunSecrets;
use super::stopped::{Stopped, blocking};
use crate::logs::{Live, Logs};
use crate::traces::{Span, Traces};

/// One attempt, from the moment at which its revision and its secrets are known.
pub(super) struct RunContext<'a> {
    /// With the module and the variables of the revision.
    pub(super) start: &'a Start,
    /// The task directory. A speculative plan runs in a copy of it.
    pub(super) task_dir: &'a Path,
    pub(super) revision: Option<Arc<RunRevision>>,
    pub(super) secrets: Arc<RunSecrets>,
    pub(super) interruption: &'a Interruption,
    pub(super) resources: ChangedResources,
    /// That of its last process.
    pub(super) exit_code: Mutex<Option<i32>>,
    /// Its last process has ended without a chance to clean up.
    pub(super) was_killed: AtomicBool,
    pub(super) me: &'a MemberId,
    pub(super) authority: &'a Authority,
    pub(super) processes: &'a Processes,
    pub(super) logs: &'a Logs,
    pub(super) traces: &'a Traces,
}

impl RunContext<'_> {
    /// The part of the run in a deployment.
    pub(super) fn deploying(&self) -> Option<quorate_core::revision::Deploying> {
        self.revision.as_ref()?.deploying()
    }

    /// The directory in which the run works.
    pub(super) fn dir(&self) -> &Path {
        &self.start.spec.working_dir
    }

    /// Hides the secrets of the run.
    pub(super) fn mask(&self) -> &Mask {
        &self.secrets.mask
    }

    /// The name of the run for Terraform's state.
    pub(super) fn token(&self) -> Token {
        Token { epoch: self.start.epoch, run: self.start.run }
    }

    /// The log of the run, if it has one.
    pub(super) fn log(&self) -> Option<Arc<Live>> {
        self.logs.of(self.start.run)
    }

    /// Adds a message of the agent to the log.
    pub(super) fn note(&self, text: &str) {
        if let Some(live) = self.log() {
            live.note(text);
        }
    }

    pub(super) fn span(&self, name: &'static str) -> Span {
        self.traces.span(self.start.run, name)
    }

    /// Fails if no process of the run may start now.
    pub(super) async fn check_authority(&self) -> Result<(), Stopped> {
        self.authority.of(self.start).await.map(drop)
    }

    /// Waits for `work`, unless the run is cancelled or times out.
    pub(super) fn wait_for<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, Stopped>> {
        self.interruption.or(work)
    }

    pub(super) async fn pause(&self, time: Duration) -> Result<(), Stopped> {
        self.wait_for(tokio::time::sleep(time)).await
    }

    /// Gives the task's directory to the user of the run.
    pub(super) async fn chown_directory(&self) -> Result<(), Stopped> {
        let secrets = self.secrets.clone();
        blocking(move || secrets.chown_directory()).await
    }

    /// A process with the user, the limits and the grace of the run.
    pub(super) fn spawn(&self, argv: impl IntoIterator<Item = impl Into<OsString>>, dir: &Path) -> Spawn {
        let mut spawn = Spawn::new(RunKey::new(self.start.slot.as_str(), self.start.run.uuid()), argv, dir);
        spawn.second_interrupt = self.start.kind == RunKind::Inspect;
        spawn.launch = self.secrets.launch();
        spawn.grace = self.start.spec.grace;
        spawn.has_successor = self.authority.delegated.has_other_agents();
        spawn
    }

    /// Runs a program of the operator, with its output in the log and with a span of this name.
    pub(super) async fn exec_program(&self, mut spawn: Spawn, name: &'static str) -> Result<ProcessResult, Stopped> {
        let span = self.span(name);
        join_trace(&mut spawn.env, &span);
        let ended = self.exec(spawn, OutputKind::Text, &mut |_, _, _| {}).await;
        end_span(span, &ended, &[0]);
        ended
    }

    /// Runs one process to its end.
    pub(super) async fn exec(
        &self,
        spawn: Spawn,
        prints: OutputKind,
        told: Told<'_>,
    ) -> Result<ProcessResult, Stopped> {
        self.interruption.check()?;
        let ended = self.start_and_follow(spawn, prints, told).await;
        *self.exit_code.lock().unwrap_or_else(PoisonError::into_inner) = match &ended {
            Ok(ProcessResult { by: Cause::Itself, exit: Exit::Code(code), .. }) => Some(*code),
            // A process that was stopped has no exit code, unless it is 0.
            Ok(ProcessResult { exit: Exit::Code(0), .. }) => Some(0),
            _ => None,
        };
        let ended = ended?;
        if ended.out_of_memory && ended.exit == Exit::Code(0) {
            warn!(
                task = self.start.task.as_str(),
                "the kernel killed a process of the run because memory was short; the run was successful"
            );
        }
        match ended.over_the_limit(self.start.spec.run.limits) {
            Some(why) => Err(Stopped::Failed(why)),
            None => Ok(ended),
        }
    }

    async fn start_and_follow(
        &self,
        spawn: Spawn,
        prints: OutputKind,
        told: Told<'_>,
    ) -> Result<ProcessResult, Stopped> {
        let start = self.start;
        let mut process = self.processes.expect(spawn.run.clone(), self.interruption);
        let lease = self.authority.of(start).await?;
        let asked = clock::now();
        let pid = process.start(spawn, &lease, self.authority.start_margin, asked).await?;
        let took = clock::now().mono.saturating_sub(asked.mono);
        debug!(task = start.task.as_str(), run = %start.run, pid, ?took, "the guardian has started a process");
        let live = self.log().filter(|_| prints != OutputKind::Data);
        let mut recorder = Recorder::new(live, self.mask().clone(), prints);
        let told = &mut |stream, bytes: &[u8], lost| {
            recorder.handle(stream, bytes, lost);
            told(stream, bytes, lost);
        };
        let ended = process.follow(self.mask(), prints, told).await;
        self.was_killed.store(process.was_killed, Ordering::Relaxed);
        recorder.end();
        ended
    }
}
