//! One attempt of a run of any kind, from its revision to its result.
//!
//! The order follows docs/internals/protocol.md, "Runs and fencing": a majority has the journal entry before anything
//! starts. The lease is checked after that, and again in the guardian immediately before the start. Files are written
//! and hashed while the journal is being written.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::text::{Keep, truncate};
use quorate_core::attempt;
use quorate_core::coordinator::{OneOffResult, Plan};
use quorate_core::definition::spec::Work;
use quorate_core::definition::{CommandReport, Fingerprint};
use quorate_core::delegation::calls::WireOutcome;
use quorate_core::task::report::RunResult;
use quorate_core::task::{ObstacleKind, Outcome, RunKind, StartAttempt};
use quorate_guardian::Spawn;
use tracing::{debug, info};

use super::attempt_error::AttemptError;
use super::command::CommandRun;
use super::files::{self, FilesRun};
use super::fingerprint::InputHasher;
use super::interruption::Interruption;
use super::module::ModuleRun;
use super::resource_changes::ChangedResources;
use super::run_context::RunContext;
use super::working_dir::WorkingDir;
use super::{RunOutcome, Runner, boot, hidden_inputs, module_warnings, speculative};

/// One attempt of a run on this agent.
pub(super) struct Attempt<'a> {
    runner: &'a Runner,
    start: &'a StartAttempt,
    /// The start time, by `Now::mono`.
    started_at: Duration,
    /// Whether the attempt is counted as a run. An inspection is not: it has no log and only reports to its caller.
    counts_as_run: bool,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(runner: &'a Runner, start: &'a StartAttempt) -> Self {
        let counts_as_run = start.kind.is_counted_in_metrics();
        Self { runner, start, started_at: clock::now().mono, counts_as_run }
    }

    pub(super) async fn run(&self) -> RunOutcome {
        let Self { runner, start, .. } = *self;
        let AttemptResult {
            outcome,
            result: mut client_result,
            fingerprint,
            counts_as_run,
            is_guardian_lost,
            exit_code,
            report,
            has_init_failed,
            has_failed_to_connect,
        } = self.attempt().await;
        if let (RunKind::Inspect, Some(OneOffResult::Plan(plan))) = (start.kind, &mut client_result) {
            plan.append(&Box::pin(hidden_inputs::warnings(runner, start)).await);
        }
        if let Some(live_log) = runner.logs.get(start.run) {
            live_log.push_message(&outcome_line(&outcome));
        }
        if !counts_as_run {
            runner.traces.record_outcome(start.run, &outcome);
        }
        let mut end = attempt::completion_report(start, outcome, fingerprint, counts_as_run, exit_code);
        if let Some(report) = report {
            end.outcome = WireOutcome::success(report);
        } else if has_init_failed && let WireOutcome::Failure(error) = end.outcome {
            end.outcome = WireOutcome::InitFailure(error);
        } else if has_failed_to_connect && let WireOutcome::Failure(error) = end.outcome {
            end.outcome = WireOutcome::ConnectFailure(error);
        }
        RunOutcome { end: (!is_guardian_lost).then_some(end), result: client_result }
    }

    /// Executes the attempt in the task directory, or in a temporary copy of it for a speculative plan.
    async fn attempt(&self) -> AttemptResult {
        let Self { runner, start, .. } = *self;
        if let Some(text) = self.preview_without_plan() {
            return AttemptResult {
                result: Some(OneOffResult::Plan(Plan { changes_present: true, text })),
                ..Outcome::Success.into()
            };
        }
        if !start.is_speculative() {
            super::pruning::record_run(runner, start).await;
            return self.run_in_directory(start).await;
        }
        let speculative_start = match speculative::create_directory(start, &runner.working_dir).await {
            Ok(speculative_start) => speculative_start,
            Err(error) => return self.not_started(error),
        };
        let result = Box::pin(self.run_in_directory(&speculative_start)).await;
        speculative::remove_directory(&speculative_start).await;
        result
    }

    /// Returns what a one-off run shows in place of a plan, if it cannot make one.
    fn preview_without_plan(&self) -> Option<String> {
        let Self { runner, start, counts_as_run, .. } = *self;
        let (Work::Command { argv }, false) = (&start.spec.work, counts_as_run) else { return None };
        if !start.spec.has_templates() {
            // An argument may be a secret, and previews end up in pipeline logs.
            return Some(format!("runs {}; a command has no plan to preview", argv.first().map_or("", String::as_str)));
        }
        let is_elsewhere = runner.state.is_clustered && start.spec.only_executor() != Some(runner.me.as_str());
        (is_elsewhere || start.kind != RunKind::Inspect)
            .then(|| "the files are not compared, because the member that has them is not available".to_owned())
    }

    /// Runs the attempt while no other one on this agent writes the same files.
    async fn run_in_directory(&self, start: &StartAttempt) -> AttemptResult {
        let runner = self.runner;
        let interruption = &runner.processes.interruptions.for_run(start.run);
        let _directory_lock = if start.spec.module().is_some() || start.spec.has_templates() {
            match interruption.run_interruptible(runner.terraform.directories.lock(&start.spec.working_dir)).await {
                Ok(lock) => Some(lock),
                Err(error) => return Outcome::from(error).into(),
            }
        } else {
            None
        };
        let mut result = self.run_with_secrets(start, interruption).await;
        if start.spec.has_templates() && start.kind.applies() {
            Box::pin(files::put_back(runner, start, &mut result.outcome)).await;
        }
        result
    }

    /// Resolves the revision and secrets, and runs with them. Both are dropped when this function returns.
    async fn run_with_secrets(&self, start: &StartAttempt, interruption: &Interruption) -> AttemptResult {
        let runner = self.runner;
        let pinned = match interruption.run_interruptible(runner.terraform.revisions.pin(start)).await.flatten() {
            Ok(pinned) => pinned,
            Err(failure @ AttemptError::Failed(_)) => return self.not_started(failure),
            Err(error) => return Outcome::from(error).into(),
        };
        let (pinned_start, revision) = pinned.unzip();
        let start = pinned_start.as_deref().unwrap_or(start);
        // The revision may come from a reload after the start of this run, and need a provider block that it added.
        let settings = runner.terraform.settings();
        let secrets = runner.environment.read_secrets(start, &settings, revision.as_deref(), interruption);
        let secrets = match Box::pin(secrets).await {
            Ok(secrets) => secrets,
            Err(error) => return self.not_started(error),
        };
        let run = RunContext {
            start,
            task_dir: &self.start.spec.working_dir,
            revision,
            secrets,
            interruption,
            resources: ChangedResources::default(),
            exit_code: Mutex::default(),
            serialized_inputs: OnceLock::new(),
            report: OnceLock::new(),
            has_init_failed: false.into(),
            has_failed_to_connect: false.into(),
            was_killed: false.into(),
            may_have_changed: start.spec.module().is_none().into(),
            may_have_lost_changes: false.into(),
            me: &runner.me,
            authority: &runner.authority,
            processes: &runner.processes,
            logs: &runner.logs,
            traces: &runner.traces,
        };
        let mut result = self.run_if_changed(&run).await;
        if run.has_lost_nothing() {
            runner.processes.exits.update(|exits| exits.record_nothing_lost(start.run));
        }
        if let Outcome::Failure(reason) | Outcome::Interrupted(reason) = &mut result.outcome {
            // Program output is already redacted, but this message may also contain values added by the agent.
            *reason = run.mask().redact_text(reason);
        }
        if let Some(changes) = run.resources.take(start.kind, &result.outcome, run.mask()) {
            runner.authority.delegated_leases.report_changes(start.run, changes).await;
        }
        let has_stopped = matches!(
            result.outcome,
            Outcome::Failure(_) | Outcome::TimedOut(_) | Outcome::Cancelled(_) | Outcome::Interrupted(_)
        );
        if has_stopped && start.kind.applies() && !run.may_have_changed.into_inner() {
            runner.authority.delegated_leases.report_nothing_changed(start.run, start.attempt).await;
        }
        let exit_code = run.exit_code.into_inner();
        AttemptResult {
            exit_code,
            report: run.report.into_inner().filter(|_| !has_stopped),
            has_init_failed: run.has_init_failed.into_inner(),
            // Each extra attempt would create credentials.
            has_failed_to_connect: run.has_failed_to_connect.into_inner() && !run.secrets.is_dynamic(),
            ..result
        }
    }

    /// Records the start metric and opens the trace. Only the leader records the metric, even for a delegated run.
    fn record_start(&self) {
        let Self { runner, start, started_at, counts_as_run } = *self;
        if counts_as_run && !runner.authority.is_delegated(start.run) {
            runner.metrics.run_started(&start.task);
        }
        runner.traces.open(start, started_at);
    }

    /// Returns the result of a run that failed to get its revision or secrets.
    fn not_started(&self, error: AttemptError) -> AttemptResult {
        self.record_start();
        AttemptResult { counts_as_run: self.counts_as_run, ..Outcome::from(error).into() }
    }

    /// Executes the run, or skips it if that is allowed and nothing changed since the last successful apply.
    async fn run_if_changed(&self, run: &RunContext<'_>) -> AttemptResult {
        let (start, task, counts_as_run) = (run.start, &run.start.task, self.counts_as_run);
        let hasher = self.hasher(run);
        // The fingerprint is needed before the start only if the run is skipped when nothing has changed.
        // An inspection needs one too, because its plan counts as an apply if it is empty and the task is then enabled.
        let is_hashed = start.kind.applies() || start.kind == RunKind::Inspect;
        let mut known_fingerprint = None;
        if attempt::may_skip(start, run.secrets.is_dynamic()) {
            match run.wait_for(hasher.fingerprint()).await {
                Ok(fingerprint) => known_fingerprint = Some(fingerprint),
                Err(error) => return Outcome::from(error).into(),
            }
        }
        let with_boot = |base: Option<Fingerprint>| attempt::fingerprint::with_boot(start, base?, boot::current());
        // Releases up to 0.5 stored a command's fingerprint without the boot. The skipped run replaces that one.
        let matches = |base| [with_boot(base), base].into_iter().any(|it| attempt::matches_last_apply(start, it));
        if let Some(fingerprint) = known_fingerprint.filter(|fingerprint| matches(*fingerprint))
            && !self.must_read_data_sources(run).await
            && Box::pin(files::are_current(run)).await
        {
            info!(task = task.as_str(), "skipping run: nothing has changed since the last apply or plan");
            return AttemptResult { fingerprint: with_boot(fingerprint), ..Outcome::Unchanged.into() };
        }
        self.record_start();
        if counts_as_run || start.kind == RunKind::Terraform {
            let trigger = start.trigger.as_str();
            let retry_suffix = if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
            let header =
                format!("run {} of {task} by {}, epoch {}: {trigger}{retry_suffix}", start.run, run.me, start.epoch);
            run.logs.begin(task, start.run).push_message(&header);
        }
        let revision = run.revision.as_ref().map(|revision| revision.id());
        if let Some(Some(id)) = revision {
            run.log_message(&format!("revision {id}"));
        }
        let execution = Box::pin(self.journal_and_execute(run, known_fingerprint.is_none() && is_hashed));
        let result = report_to_target_checks(run, execution).await;
        // A new revision's modules and provider versions are only known after `init`, so hash again.
        let known_fingerprint = if is_hashed && revision == Some(None) {
            Some(Box::pin(hasher.fingerprint()).await)
        } else {
            known_fingerprint
        };
        AttemptResult {
            fingerprint: with_boot(known_fingerprint.unwrap_or(result.fingerprint)),
            counts_as_run,
            ..result
        }
    }

    /// Whether to run despite unchanged inputs, because a data source may return a different result.
    async fn must_read_data_sources(&self, run: &RunContext<'_>) -> bool {
        let data_sources = &self.runner.terraform.revisions.data_sources;
        attempt::considers_data_sources(run.start)
            && run.wait_for(Box::pin(data_sources.queries_server(run))).await.unwrap_or(true)
    }

    /// Journals the start and prepares the run at the same time. No process starts before a majority has the journal
    /// entry.
    async fn journal_and_execute(&self, run: &RunContext<'_>, needs_fingerprint: bool) -> AttemptResult {
        let RunContext { start, authority, interruption, .. } = *run;
        interruption.start_timeout(attempt::timeout(start));
        let lease_check =
            if authority.is_delegated(start.run) { Ok(()) } else { authority.own_lease(start.epoch).map(|_| ()) };
        if let Err(error) = interruption.check().and(lease_check) {
            return Outcome::from(error).into();
        }
        let started_at = clock::now().mono;
        let elapsed = || clock::now().mono.saturating_sub(started_at);
        let journal = async {
            let span = run.span("journal");
            let result = authority.delegated_leases.begin(start.run, start.attempt).await;
            span.end(result.as_ref().err().map(String::as_str));
            (result, elapsed())
        };
        let preparation = async {
            let span = run.span("prepare");
            let work = Box::pin(self.prepare(run)).await;
            let reason = work.as_ref().err().map(|error| run.mask().redact_text(error.message()));
            span.end(reason.as_deref());
            (work, elapsed())
        };
        let compute_fingerprint = async { if needs_fingerprint { self.hasher(run).fingerprint().await } else { None } };
        let fingerprint = async { run.wait_for(compute_fingerprint).await.unwrap_or_default() };
        let ((journal_result, journal_time), (work, prepare_time), fingerprint) =
            tokio::join!(journal, preparation, fingerprint);
        if let Err(reason) = journal_result {
            return Outcome::Interrupted(reason).into();
        }
        debug!(task = start.task.as_str(), run = %start.run, journal = ?journal_time, prepared = ?prepare_time, all = ?elapsed(), "journalled and ready");
        match Box::pin(execute(start, work)).await {
            Ok((outcome, client_result)) => AttemptResult { result: client_result, fingerprint, ..outcome.into() },
            // The next leader sees the run as unfinished, and waits until it is guaranteed to have exited.
            Err(guardian_lost @ AttemptError::GuardianLost(_)) => {
                AttemptResult { is_guardian_lost: true, ..Outcome::from(guardian_lost).into() }
            }
            Err(error) => AttemptResult { fingerprint, ..Outcome::from(error).into() },
        }
    }

    /// Prepares everything before the run may start. The files are only on this agent, and have no effect until a
    /// process uses them.
    async fn prepare<'r>(&'r self, run: &'r RunContext<'r>) -> Result<PreparedWork<'r>, AttemptError> {
        let Runner { environment, terraform, state, progress, .. } = self.runner;
        match &run.start.spec.work {
            Work::Command { argv } => {
                let command = CommandRun { run, argv, environment };
                if !run.start.spec.has_templates() {
                    return Ok(PreparedWork::Command(command, Box::new(command.prepare().await?)));
                }
                let may_run_command = !argv.is_empty() && run.start.kind.applies();
                let spawn = if may_run_command { Some(Box::new(command.prepare().await?)) } else { None };
                Ok(PreparedWork::Files(FilesRun(command), spawn))
            }
            Work::Terraform(work) => {
                let module = ModuleRun { run, work, environment, terraform, state, progress };
                Ok(PreparedWork::Module(module, Box::new(Box::pin(module.prepare()).await?)))
            }
        }
    }

    fn hasher<'r>(&'r self, run: &'r RunContext<'r>) -> InputHasher<'r> {
        let Runner { environment, terraform, state, .. } = self.runner;
        InputHasher { run, environment, terraform, state }
    }
}

/// Awaits an attempt, and tells the checks of its targets whether it stalled, failed or succeeded.
async fn report_to_target_checks(
    run: &RunContext<'_>,
    mut execution: impl Future<Output = AttemptResult> + Unpin,
) -> AttemptResult {
    let start = run.start;
    if !ObstacleKind::Target.blocks(start.kind) {
        return execution.await;
    }
    let record =
        |has_failed| run.processes.failed_runs().record(&start.spec.run.rollout.targets, start.epoch, has_failed);
    let limit = start.suspect_targets_after.unwrap_or(Duration::MAX);
    let result = if let Ok(result) = tokio::time::timeout(limit, &mut execution).await {
        result
    } else {
        record(true);
        execution.await
    };
    let (outcome, _) = result.outcome.result();
    if outcome.is_failure() || outcome == RunResult::Success {
        record(outcome.is_failure());
    }
    result
}

/// Work that is ready to start.
enum PreparedWork<'a> {
    Command(CommandRun<'a>, Box<Spawn>),
    Files(FilesRun<'a>, Option<Box<Spawn>>),
    Module(ModuleRun<'a>, Box<WorkingDir<'a>>),
}

/// Executes prepared work. Returns the outcome and the result for the requesting client.
async fn execute(
    start: &StartAttempt,
    work: Result<PreparedWork<'_>, AttemptError>,
) -> Result<(Outcome, Option<OneOffResult>), AttemptError> {
    let StartAttempt { task, run, epoch, trigger, kind, causes, .. } = start;
    info!(task = task.as_str(), %run, %epoch, trigger = trigger.as_str(), attempt = start.attempt, causes, "{} task", kind.as_str());
    match work? {
        PreparedWork::Command(command, spawn) => command.execute(spawn).await.map(|()| (Outcome::Success, None)),
        PreparedWork::Files(files, _) if *kind == RunKind::Inspect => {
            Box::pin(files.plan()).await.map(|plan| (Outcome::Success, Some(OneOffResult::Plan(plan))))
        }
        PreparedWork::Files(files, spawn) => Box::pin(files.execute(spawn)).await.map(|()| (Outcome::Success, None)),
        // A module run's future is large, and thousands of commands may run concurrently.
        PreparedWork::Module(module, workspace) => {
            let mut result = Box::pin(module.execute(&workspace)).await;
            Box::pin(module_warnings::report(&mut result, &workspace)).await;
            result
        }
    }
}

/// The result of an attempt.
struct AttemptResult {
    outcome: Outcome,
    result: Option<OneOffResult>,
    fingerprint: Option<Fingerprint>,
    /// Whether the attempt is counted as a run.
    counts_as_run: bool,
    is_guardian_lost: bool,
    exit_code: Option<i32>,
    report: Option<CommandReport>,
    has_init_failed: bool,
    has_failed_to_connect: bool,
}

impl From<Outcome> for AttemptResult {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            result: None,
            fingerprint: None,
            counts_as_run: false,
            is_guardian_lost: false,
            exit_code: None,
            report: None,
            has_init_failed: false,
            has_failed_to_connect: false,
        }
    }
}

/// Formats a log's last line: the outcome and the start of the reason.
fn outcome_line(outcome: &Outcome) -> String {
    /// Maximum length in bytes. The full reason appears earlier in the log.
    const MAX: usize = 400;
    let with_label = |label: &str, reason: &str| {
        let first_line = reason.trim().lines().next().unwrap_or_default();
        let first_line = truncate(first_line, MAX, Keep::Start);
        if first_line.starts_with(label) { first_line.to_owned() } else { format!("{label}: {first_line}") }
    };
    match outcome {
        Outcome::Success | Outcome::Unchanged => "success".to_owned(),
        Outcome::Planned(text) => text.clone(),
        Outcome::Drifted(text) => format!("drift: {text}"),
        Outcome::Failure(text) => with_label("failure", text),
        Outcome::Interrupted(text) => with_label("interrupted", text),
        Outcome::Cancelled(text) => with_label("cancelled", text),
        Outcome::TimedOut(text) => with_label("timed out", text),
    }
}
