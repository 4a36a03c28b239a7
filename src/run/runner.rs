//! Executes a run: write the journal, check the lease, pass the run to the guardian, wait for its end, write the
//! journal again.
//!
//! The order follows docs/protocol.md, "Runs and fencing": a majority has the journal entry before anything starts. The
//! lease is checked after that, and again in the guardian immediately before the start. A majority has the result
//! before it is reported. Files are written and hashed while the journal is being written.

mod authority;
mod command;
mod delegated;
mod exec;
mod fingerprint;
mod interruption;
mod mask;
mod module;
mod module_run;
mod output_tail;
mod prepare;
mod progress;
mod recorder;
mod review;
pub(crate) mod run_user;
mod secrets;
mod state_migration;
mod stopped;
mod terraform_tools;
mod unsaved_state;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::message::Entry;
use tokio::sync::watch;
use tracing::{debug, info};

pub(crate) use self::authority::Authority;
pub(crate) use self::delegated::DelegatedRun;
pub(crate) use self::exec::Exits;
pub(crate) use self::interruption::Interruptions;
use self::module_run::RunPurpose;
pub(crate) use self::progress::ProgressTable;
pub(crate) use self::secrets::{Environment, SecretsByRun};
use self::stopped::Stopped;
pub(crate) use self::terraform_tools::TerraformTools;
use super::delegation;
use super::logs::Logs;
use super::plans::Plans;
use super::traces::Traces;
use crate::agent::request::{ChangeError, Plan};
use crate::clock;
use crate::guardian::{Guardian, Spawn};
use crate::journal::{self, Begun, Entered};
use crate::peer::gossip::command::ProposeError;
use crate::peer::replica::Replica;
use crate::report::metrics::{Metrics, Outcome as Counted};
use crate::run::state::RunCredentials;
use crate::run::state::service::ClusterState;
use crate::task::spec::Work;
use crate::task::{Fingerprint, Outcome, RunId, Start, Trigger};
use crate::terraform::{self, ConsulAccess};

/// Executes runs. All runs share it.
pub(crate) struct Runner {
    pub(crate) me: MemberId,
    pub(crate) processes: Processes,
    pub(crate) authority: Authority,
    /// For the journal.
    pub(crate) replica: Replica,
    pub(crate) environment: Environment,
    pub(crate) terraform: TerraformTools,
    pub(crate) observers: Observers,
    pub(crate) state: StateAccess,
    /// The waiting plans.
    pub(crate) plans: Arc<Plans>,
    /// The leader's side of delegation on this agent.
    pub(crate) leader: Arc<delegation::Leader>,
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
    /// Executes a run, including both journal entries. Returns the fingerprint of its inputs too, if that is known.
    pub(crate) async fn run(&self, start: &Start) -> (Outcome, Option<Fingerprint>) {
        let RunOutcome { outcome, fingerprint, end, begun, .. } = self.carry_out(start).await;
        let journalled = self.journal_end(start, end).await;
        let outcome = journal::outcome(outcome, journalled);
        self.report_end(&start.task, start.run, begun, &outcome);
        self.observers.traces.close(|run| run != start.run);
        (outcome, fingerprint)
    }

    /// Executes a run, including the journal entry for its start. The caller must journal the end, then call
    /// [`Runner::report_end`].
    pub(crate) async fn carry_out(&self, start: &Start) -> RunOutcome {
        let mut carried = self.execute(start).await;
        carried.exit_code = self.processes.exits.take_code(start.run);
        let mask = self.mask(start.run);
        if let Outcome::Failure(why) | Outcome::Interrupted(why) = &mut carried.outcome {
            // Secrets in the output of programs are already hidden, but this text may also contain values from the
            // agent.
            *why = mask.hide_text(why);
        }
        self.environment.known.forget(start.run);
        if let Some(live) = self.observers.logs.of(start.run) {
            live.note(&ended(&carried.outcome));
        }
        carried
    }

    async fn execute(&self, start: &Start) -> RunOutcome {
        let (task, begun) = (start.task.clone(), clock::now().mono);
        if let Err(stopped) = self.secrets(start).await {
            self.count_start(start);
            self.observers.traces.open(start, begun);
            return RunOutcome {
                task,
                outcome: stopped.into(),
                fingerprint: None,
                end: None,
                begun: Some(begun),
                exit_code: None,
            };
        }
        // The fingerprint is needed before the start only if the run is skipped when nothing has changed.
        let is_drift_check = start.trigger == Trigger::DriftCheck;
        let known = match start.unless.filter(|_| !is_drift_check) {
            Some(_) => match self.interruptible(start, async { Ok(self.fingerprint(start).await) }).await {
                Ok(fingerprint) => Some(fingerprint),
                Err(stopped) => {
                    return RunOutcome {
                        task,
                        outcome: stopped.into(),
                        fingerprint: None,
                        end: None,
                        begun: None,
                        exit_code: None,
                    };
                }
            },
            None => None,
        };
        if let Some(fingerprint @ Some(_)) = known
            && fingerprint == start.unless
        {
            info!(task, "not run: nothing has changed since its last successful run");
            return RunOutcome {
                task,
                outcome: Outcome::Unchanged,
                fingerprint,
                end: None,
                begun: None,
                exit_code: None,
            };
        }
        self.count_start(start);
        self.observers.traces.open(start, begun);
        let trigger = start.trigger.as_str();
        let tried = if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
        let began = format!("run {} of {task} by {}, epoch {}: {trigger}{tried}", start.run, self.me, start.epoch);
        self.observers.logs.begin(&task, start.run).note(&began);
        let purpose = if is_drift_check { RunPurpose::Drift } else { RunPurpose::Apply };
        let journalled = self.journalled(start, purpose, known.is_none() && !is_drift_check).await;
        let fingerprint = known.unwrap_or(journalled.fingerprint);
        RunOutcome {
            task,
            outcome: journalled.outcome,
            fingerprint,
            end: journalled.end,
            begun: Some(begun),
            exit_code: None,
        }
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

    /// Plans a task and changes nothing. With `prepare` it only initialises and validates the task. It is journalled
    /// like any run, because it may hold Terraform's lock.
    pub(crate) async fn inspect(&self, start: &Start, prepare: bool) -> Result<Plan, ChangeError> {
        if let Work::Command { argv } = &start.spec.work {
            let text = format!("runs {}; its changes cannot be predicted", argv.join(" "));
            return Ok(Plan { changes_present: true, text });
        }
        let purpose = if prepare { RunPurpose::Prepare } else { RunPurpose::Inspect };
        let outcome = self.inspected(start, purpose).await;
        self.processes.exits.take_code(start.run);
        self.environment.known.forget(start.run);
        outcome
    }

    async fn inspected(&self, start: &Start, purpose: RunPurpose) -> Result<Plan, ChangeError> {
        if let Err(stopped) = self.secrets(start).await {
            return Err(ChangeError::Failed(stopped.text().to_owned()));
        }
        self.observers.traces.open(start, clock::now().mono);
        let JournalledRun { mut outcome, plan, end, .. } = self.journalled(start, purpose, false).await;
        if let Outcome::Failure(why) | Outcome::Interrupted(why) = &mut outcome {
            *why = self.mask(start.run).hide_text(why);
        }
        let journalled = self.journal_end(start, end).await;
        let outcome = journal::outcome(outcome, journalled);
        self.observers.traces.over(start.run, &outcome);
        self.observers.traces.close(|run| run != start.run);
        match outcome {
            Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_) => {
                Ok(plan.map_or_else(Plan::default, |plan| Plan { changes_present: plan.changes, text: plan.text }))
            }
            Outcome::Failure(why) | Outcome::TimedOut(why) => Err(ChangeError::Failed(why)),
            Outcome::Interrupted(why) => Err(ChangeError::Failed(format!("it was interrupted: {why}"))),
            Outcome::Cancelled(by) => Err(ChangeError::Cancelled(by)),
        }
    }

    /// Journals the start and prepares the run at the same time. No process starts before a majority has the journal
    /// entry.
    async fn journalled(&self, start: &Start, purpose: RunPurpose, asks_fingerprint: bool) -> JournalledRun {
        let over = |outcome| JournalledRun { outcome, plan: None, end: None, fingerprint: None };
        let interruption = self.processes.interruptions.of(start.run);
        interruption.begin(start.spec.timeout);
        let is_lent = self.authority.is_lent(start.run);
        let live = if is_lent { Ok(()) } else { self.authority.own_lease(start.epoch).map(|_| ()) };
        if let Err(stopped) = interruption.check().and(live) {
            return over(stopped.into());
        }
        let entered = Entered {
            epoch: start.epoch,
            run: start.run.0.into_bytes(),
            agent: self.me.clone(),
            grace_ms: u64::try_from(start.spec.grace.as_millis()).unwrap_or(u64::MAX),
            finished: false,
            interrupted: false,
        };
        let begun = clock::now().mono;
        let since = || clock::now().mono.saturating_sub(begun);
        let journal = async {
            let span = self.observers.traces.span(start.run, "journal");
            let entered = self.begin(start, &entered, purpose != RunPurpose::Apply, is_lent).await;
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
            return over(Outcome::Interrupted(why));
        }
        debug!(task = start.task, run = %start.run, ?journal, ?prepared, all = ?since(), "journalled and ready");
        let mut plan = None;
        let outcome = match Box::pin(self.work(start, purpose, ready)).await {
            Ok(done) => {
                plan = done.plan;
                match (done.waits, done.drift) {
                    (Some(text), _) => Outcome::Planned(text),
                    (None, Some(text)) => Outcome::Drifted(text),
                    (None, None) => Outcome::Success,
                }
            }
            // The next leader finds the run unfinished, and waits until it is certainly over.
            Err(lost @ Stopped::Lost(_)) => return over(lost.into()),
            Err(stopped) => stopped.into(),
        };
        // A run that only checks or plans changes nothing, so the next leader need not run the task because of it.
        let is_cut_short = match &outcome {
            Outcome::Interrupted(_) | Outcome::Cancelled(_) => true,
            // A backup that took too long waits for its next time.
            Outcome::TimedOut(_) => !start.spec.runs_only_on_schedule(),
            _ => false,
        };
        let interrupted = purpose == RunPurpose::Apply && is_cut_short;
        let end = Some(Entered { finished: true, interrupted, ..entered });
        JournalledRun { outcome, plan, end, fingerprint }
    }

    /// Writes the start to the journal on a majority. For a run with lent authority, the leader does that.
    async fn begin(&self, start: &Start, entered: &Entered, only_looks: bool, is_lent: bool) -> Result<(), String> {
        if is_lent {
            return self.authority.lent.begin(start.run).await;
        }
        let entries = entered.entry(&start.task).into_iter().chain(begun(start, only_looks).entry(&start.task));
        self.replica.propose(entered.epoch, entries.collect()).await.map_err(|error| error.to_string())
    }

    /// Journals the end of a run separately from its event.
    async fn journal_end(&self, start: &Start, end: Option<Entered>) -> Result<(), ProposeError> {
        let Some(end) = end else { return Ok(()) };
        let span = self.observers.traces.span(start.run, "event");
        let entered = self.write_journal(&end, &start.task).await;
        span.end(entered.as_ref().err().map(ToString::to_string).as_deref());
        entered
    }

    async fn write_journal(&self, entered: &Entered, task: &str) -> Result<(), ProposeError> {
        let entries: Vec<Entry> = entered.entry(task).into_iter().collect();
        self.replica.propose(entered.epoch, entries).await
    }

    /// Prepares everything before the run may start. The files are only on this agent, and have no effect until a
    /// process uses them.
    async fn prepare(&self, start: &Start) -> Result<Ready, Stopped> {
        match &start.spec.work {
            Work::Command { argv } => Ok(Ready::Command(self.prepare_command(start, argv).await?)),
            Work::Terraform(work) => Ok(Ready::Module(Box::new(self.prepare_module(start, work).await?))),
        }
    }

    /// Cleans up after a run that may not start.
    fn discard(&self, start: &Start, ready: Result<Ready, Stopped>) {
        if let Ok(Ready::Module(module)) = ready {
            self.close(start, &module);
        }
    }

    async fn work(
        &self,
        start: &Start,
        purpose: RunPurpose,
        ready: Result<Ready, Stopped>,
    ) -> Result<FinishedRun, Stopped> {
        let (task, run, epoch, trigger) = (&start.task, &start.run, start.epoch, &start.trigger);
        info!(task, %run, %epoch, trigger = trigger.as_str(), attempt = start.attempt, "{} task", purpose.as_str());
        match ready? {
            Ready::Command(spawn) => self.command(start, spawn).await.map(|()| FinishedRun::default()),
            Ready::Module(ready) => self.module(start, *ready, purpose).await,
        }
    }
}

/// The journal entry for a run that starts now.
pub(crate) fn begun(start: &Start, only_looks: bool) -> Begun {
    let (run, trigger) = (start.run.0.into_bytes(), start.trigger.as_str().to_owned());
    Begun { run, trigger, at: clock::utc().timestamp_micros(), only_looks }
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

/// The result of a run, before its end is journalled.
#[derive(Debug)]
pub(crate) struct RunOutcome {
    pub(crate) task: String,
    pub(crate) outcome: Outcome,
    pub(crate) fingerprint: Option<Fingerprint>,
    /// The journal entry for the end; `None`: nothing started, or a process may still be alive.
    pub(crate) end: Option<Entered>,
    /// When it began; `None`: it was not needed.
    pub(crate) begun: Option<Duration>,
    /// The exit code of its last process, if that was not stopped or killed.
    pub(crate) exit_code: Option<i32>,
}

impl RunOutcome {
    /// The result of a run whose code in this agent panicked.
    pub(crate) fn broken(task: String, why: &tokio::task::JoinError) -> Self {
        Self::not_begun(task, why.to_string())
    }

    /// Nothing of the run has begun; the reason is for people.
    pub(crate) fn not_begun(task: String, why: String) -> Self {
        Self { task, outcome: Outcome::Interrupted(why), fingerprint: None, end: None, begun: None, exit_code: None }
    }
}

/// The result of a run with any purpose, before its end is journalled.
struct JournalledRun {
    outcome: Outcome,
    plan: Option<terraform::Plan>,
    end: Option<Entered>,
    fingerprint: Option<Fingerprint>,
}

/// The result of a run that was not interrupted.
#[derive(Debug, Default)]
struct FinishedRun {
    plan: Option<terraform::Plan>,
    /// The text about its plan, for people, if that waits for approval.
    waits: Option<String>,
    /// The drift that it found, as text.
    drift: Option<String>,
}

/// Work that is ready to start.
enum Ready {
    Command(Box<Spawn>),
    Module(Box<module_run::PreparedWorkspace>),
}
