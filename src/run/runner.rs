//! Executes one attempt of a run: asks the leader to write the journal, checks the lease, passes the processes to the
//! guardian, and waits for their end.
//!
//! The order follows docs/protocol.md, "Runs and fencing": a majority has the journal entry before anything starts. The
//! lease is checked after that, and again in the guardian immediately before the start. Files are written and hashed
//! while the journal is being written.

mod authority;
mod command;
mod exec;
mod fingerprint;
mod interruption;
mod manual;
mod mask;
mod module;
mod module_run;
mod output_tail;
mod prepare;
mod progress;
mod recorder;
mod resource_changes;
mod review;
mod revision;
pub(crate) mod run_user;
mod secrets;
mod state_migration;
mod state_move;
mod stopped;
mod terraform_tools;
mod unsaved_state;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::MemberId;
use tokio::sync::watch;
use tracing::{debug, info};

pub(crate) use self::authority::Authority;
pub(crate) use self::exec::Exits;
pub(crate) use self::interruption::Interruptions;
pub(crate) use self::progress::ProgressTable;
pub(crate) use self::resource_changes::Collectors;
pub(crate) use self::revision::RunRevisions;
pub(crate) use self::secrets::{Environment, SecretsByRun};
use self::stopped::Stopped;
pub(crate) use self::terraform_tools::TerraformTools;
use super::logs::Logs;
use super::traces::Traces;
use crate::clock;
use crate::coordinator::{Plan, TrialResult};
use crate::delegation::calls::RunEnd;
use crate::guardian::{Guardian, Spawn};
use crate::report::metrics::{Metrics, Outcome as Counted};
use crate::run::state::RunCredentials;
use crate::run::state::service::ClusterState;
use crate::task::manual::ManualResult;
use crate::task::spec::Work;
use crate::task::{Fingerprint, Outcome, Purpose, RunId, Start};
use crate::terraform::{self, ConsulAccess};

/// Executes runs. All runs share it.
pub(crate) struct Runner {
    pub(crate) me: MemberId,
    pub(crate) processes: Processes,
    pub(crate) authority: Authority,
    pub(crate) environment: Environment,
    pub(crate) terraform: TerraformTools,
    pub(crate) observers: Observers,
    pub(crate) state: StateAccess,
}

/// Starts the processes of runs, interrupts them, and receives their exits.
pub(crate) struct Processes {
    pub(crate) guardian: Guardian,
    pub(crate) exits: Exits,
    pub(crate) interruptions: Interruptions,
}

/// Records the progress and the results of runs for people.
pub(crate) struct Observers {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) logs: Arc<Logs>,
    pub(crate) progress: Arc<ProgressTable>,
    pub(crate) resources: Collectors,
    pub(crate) traces: Traces,
}

/// Access to Terraform's state for runs.
pub(crate) struct StateAccess {
    /// Whether the cluster keeps the state of tasks that configure no backend.
    pub(crate) kept: bool,
    /// Whether there are other agents.
    pub(crate) clustered: bool,
    pub(crate) credentials: RunCredentials,
    /// The address of the listener for runs, when it is ready.
    pub(crate) address: watch::Receiver<Option<SocketAddr>>,
    pub(crate) service: Arc<ClusterState>,
    /// The settings for the backend `consul`.
    pub(crate) consul: Option<ConsulAccess>,
}

impl Runner {
    /// Executes an attempt. The leader stores its end.
    pub(crate) async fn carry_out(&self, start: &Start) -> RunOutcome {
        let Attempted { mut outcome, found, fingerprint, counts, is_lost } = self.attempt(start).await;
        let exit_code = self.processes.exits.take_code(start.run);
        if let Outcome::Failure(why) | Outcome::Interrupted(why) = &mut outcome {
            // Secrets in the output of programs are already hidden, but this text may also contain values from the
            // agent.
            *why = self.mask(start.run).hide_text(why);
        }
        if let Some(changes) = self.observers.resources.take(start, &outcome, &self.mask(start.run)) {
            self.authority.lent.report_changes(start.run, changes).await;
        }
        self.environment.known.forget(start.run);
        self.terraform.revisions.forget(start.run);
        if let Some(live) = self.observers.logs.of(start.run) {
            live.note(&ended(&outcome));
        }
        if !counts {
            self.observers.traces.over(start.run, &outcome);
        }
        let interrupted = start.must_be_repeated(&outcome);
        let exit_code = exit_code.filter(|_| !interrupted);
        let end = RunEnd { outcome: outcome.into(), fingerprint, counts, interrupted, exit_code };
        RunOutcome { end: Some(end).filter(|_| !is_lost), found }
    }

    async fn attempt(&self, start: &Start) -> Attempted {
        let (task, begun) = (&start.task, clock::now().mono);
        // An inspection is for its caller alone: it has no log and does not count as a run.
        let counts = matches!(start.purpose, Purpose::Apply | Purpose::Drift | Purpose::Destroy);
        if let (Work::Command { argv }, false) = (&start.spec.work, counts) {
            let text = format!("runs {}; its changes cannot be predicted", argv.join(" "));
            return Attempted {
                found: Some(TrialResult::Plan(Plan { changes_present: true, text })),
                ..Outcome::Success.into()
            };
        }
        let open = || {
            if counts {
                self.count_start(start);
            }
            self.observers.traces.open(start, begun);
        };
        let pinned = match self
            .interruptible(start, Box::pin(self.terraform.revisions.pin(start, &self.terraform.settings)))
            .await
        {
            Ok(pinned) => pinned,
            Err(failed @ Stopped::Failed(_)) => {
                open();
                return Attempted { counts, ..Outcome::from(failed).into() };
            }
            Err(stopped) => return Outcome::from(stopped).into(),
        };
        let start = pinned.as_ref().unwrap_or(start);
        if let Err(stopped) = self.secrets(start).await {
            open();
            return Attempted { counts, ..Outcome::from(stopped).into() };
        }
        // The fingerprint is needed before the start only if the run is skipped when nothing has changed.
        let applies = start.purpose == Purpose::Apply;
        let known = match start.unless.filter(|_| applies) {
            Some(_) => match self.interruptible(start, async { Ok(self.fingerprint(start).await) }).await {
                Ok(fingerprint) => Some(fingerprint),
                Err(stopped) => return Outcome::from(stopped).into(),
            },
            None => None,
        };
        if let Some(fingerprint @ Some(_)) = known
            && fingerprint == start.unless
        {
            info!(task = task.as_str(), "not run: nothing has changed since its last successful run");
            return Attempted { fingerprint, ..Outcome::Unchanged.into() };
        }
        open();
        if counts || start.purpose == Purpose::Terraform {
            let trigger = start.trigger.as_str();
            let tried = if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
            let began = format!("run {} of {task} by {}, epoch {}: {trigger}{tried}", start.run, self.me, start.epoch);
            self.observers.logs.begin(task, start.run).note(&began);
        }
        let revision = self.terraform.revisions.of(start.run).map(|revision| revision.id());
        if let Some(Some(id)) = revision {
            self.note(start, &format!("revision {id}"));
        }
        let attempted = self.journalled(start, known.is_none() && applies).await;
        // A draft is complete only after `init`.
        let known = if applies && revision == Some(None) { Some(self.fingerprint(start).await) } else { known };
        Attempted { fingerprint: known.unwrap_or(attempted.fingerprint), counts, ..attempted }
    }

    /// Counts a started run. Only the leader counts, even if another member executes the run.
    fn count_start(&self, start: &Start) {
        if !self.authority.is_lent(start.run) {
            self.observers.metrics.run_started(&start.task);
        }
    }

    /// Reports the end of a run after its end was journalled, or could not be.
    pub(crate) fn report_end(&self, task: &str, run: RunId, begun: Option<Duration>, outcome: &Outcome) {
        let Some(begun) = begun else { return };
        let took = clock::now().mono.saturating_sub(begun);
        let counted = match outcome {
            Outcome::Success | Outcome::Unchanged | Outcome::Drifted(_) => Counted::Success,
            Outcome::Planned(_) => Counted::Planned,
            Outcome::Failure(_) => Counted::Failure,
            Outcome::Interrupted(_) => Counted::Interrupted,
            Outcome::Cancelled(_) => Counted::Cancelled,
            Outcome::TimedOut(_) => Counted::TimedOut,
        };
        self.observers.metrics.run_finished(task, counted, took);
        self.observers.traces.over(run, outcome);
        let seconds = format!("{:.3}", took.as_secs_f64());
        if *outcome == Outcome::Success {
            info!(task, %run, seconds, "task completed");
        } else {
            // The module `task` logs the meaning of the result for people. This line is for debugging.
            debug!(task, %run, seconds, ?outcome, "run is over");
        }
    }

    /// Journals the start and prepares the run at the same time. No process starts before a majority has the journal
    /// entry.
    async fn journalled(&self, start: &Start, asks_fingerprint: bool) -> Attempted {
        let interruption = self.processes.interruptions.of(start.run);
        interruption.begin(start.spec.timeout);
        let is_lent = self.authority.is_lent(start.run);
        let live = if is_lent { Ok(()) } else { self.authority.own_lease(start.epoch).map(|_| ()) };
        if let Err(stopped) = interruption.check().and(live) {
            return Outcome::from(stopped).into();
        }
        let begun = clock::now().mono;
        let since = || clock::now().mono.saturating_sub(begun);
        let journal = async {
            let span = self.observers.traces.span(start.run, "journal");
            let entered = self.authority.lent.begin(start.run, start.attempt).await;
            span.end(entered.as_ref().err().map(String::as_str));
            (entered, since())
        };
        let ready = async {
            let span = self.observers.traces.span(start.run, "prepare");
            let ready = Box::pin(self.prepare(start)).await;
            let why = ready.as_ref().err().map(|stopped| self.mask(start.run).hide_text(stopped.text()));
            span.end(why.as_deref());
            (ready, since())
        };
        let asked = async { if asks_fingerprint { self.fingerprint(start).await } else { None } };
        let fingerprint = async { self.interruptible(start, async { Ok(asked.await) }).await.unwrap_or_default() };
        let ((written, journal), (ready, prepared), fingerprint) = tokio::join!(journal, ready, fingerprint);
        if let Err(why) = written {
            self.discard(start, ready);
            return Outcome::Interrupted(why).into();
        }
        debug!(task = start.task.as_str(), run = %start.run, ?journal, ?prepared, all = ?since(), "journalled and ready");
        let mut found = None;
        let outcome = match Box::pin(self.work(start, ready)).await {
            Ok(FinishedRun { manual: Some((outcome, result)), .. }) => {
                found = Some(TrialResult::Manual(result));
                outcome
            }
            Ok(done) => {
                found =
                    done.plan.map(|plan| TrialResult::Plan(Plan { changes_present: plan.changes, text: plan.text }));
                match (done.waits, done.drift) {
                    (Some(text), _) => Outcome::Planned(text),
                    (None, Some(text)) => Outcome::Drifted(text),
                    (None, None) => Outcome::Success,
                }
            }
            // The next leader finds the run unfinished, and waits until it is certainly over.
            Err(lost @ Stopped::Lost(_)) => return Attempted { is_lost: true, ..Outcome::from(lost).into() },
            Err(stopped) => stopped.into(),
        };
        Attempted { found, fingerprint, ..outcome.into() }
    }

    /// Prepares everything before the run may start. The files are only on this agent, and have no effect until a
    /// process uses them.
    async fn prepare(&self, start: &Start) -> Result<Ready, Stopped> {
        match &start.spec.work {
            Work::Command { argv } => Ok(Ready::Command(self.prepare_command(start, argv).await?)),
            Work::Terraform(work) => Ok(Ready::Module(Box::new(Box::pin(self.prepare_module(start, work)).await?))),
        }
    }

    /// Cleans up after a run that may not start.
    fn discard(&self, start: &Start, ready: Result<Ready, Stopped>) {
        if let Ok(Ready::Module(module)) = ready {
            self.close(start, &module);
        }
    }

    async fn work(&self, start: &Start, ready: Result<Ready, Stopped>) -> Result<FinishedRun, Stopped> {
        let Start { task, run, epoch, trigger, purpose, .. } = start;
        info!(task = task.as_str(), %run, %epoch, trigger = trigger.as_str(), attempt = start.attempt, "{} task", purpose.as_str());
        match ready? {
            Ready::Command(spawn) => self.command(start, spawn).await.map(|()| FinishedRun::default()),
            // The future of a module is large, and thousands of commands may run at the same time.
            Ready::Module(ready) => Box::pin(self.module(start, *ready, *purpose)).await,
        }
    }
}

/// The last line of a log: the result and the beginning of the reason.
fn ended(outcome: &Outcome) -> String {
    /// Limit in bytes. The complete reason is above in the log.
    const MAX: usize = 400;
    let why = |word: &str, why: &str| {
        let first = why.trim().lines().next().unwrap_or_default();
        let first = &first[..first.floor_char_boundary(MAX)];
        if first.starts_with(word) { first.to_owned() } else { format!("{word}: {first}") }
    };
    match outcome {
        Outcome::Success | Outcome::Unchanged => "success".to_owned(),
        Outcome::Planned(text) => text.clone(),
        Outcome::Drifted(text) => format!("drift: {text}"),
        Outcome::Failure(text) => why("failure", text),
        Outcome::Interrupted(text) => why("interrupted", text),
        Outcome::Cancelled(text) => why("cancelled", text),
        Outcome::TimedOut(text) => why("timed out", text),
    }
}

/// The result of an attempt, for its leader.
#[derive(Debug)]
pub(crate) struct RunOutcome {
    /// `None`: the guardian is gone, so a process may still be alive.
    pub(crate) end: Option<RunEnd>,
    /// What its caller gets.
    pub(crate) found: Option<TrialResult>,
}

/// The result of an attempt, before secrets are hidden in it.
struct Attempted {
    outcome: Outcome,
    found: Option<TrialResult>,
    fingerprint: Option<Fingerprint>,
    /// See [`RunEnd::counts`].
    counts: bool,
    is_lost: bool,
}

impl From<Outcome> for Attempted {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, found: None, fingerprint: None, counts: false, is_lost: false }
    }
}

/// The result of a run that was not interrupted.
#[derive(Debug, Default)]
struct FinishedRun {
    plan: Option<terraform::Plan>,
    /// The text about its plan, for people, if that waits for approval.
    waits: Option<String>,
    /// The drift that it found, as text.
    drift: Option<String>,
    /// The end of a manual run.
    manual: Option<(Outcome, ManualResult)>,
}

/// Work that is ready to start.
enum Ready {
    Command(Box<Spawn>),
    Module(Box<module_run::PreparedWorkspace>),
}
