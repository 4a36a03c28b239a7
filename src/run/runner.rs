//! Executes runs on this agent. [`Runner`] holds the shared state, and each attempt borrows what it needs.
//!
//! | module | role in an attempt |
//! |---|---|
//! | [`attempt`] | sequences every kind of run: revision, secrets, journal, then the command or module |
//! | [`speculative`] | gives a speculative plan a copy of the task directory |
//! | [`files`] | writes the task's templates to their [`destinations`], or shows their [`file_plan`] |
//! | [`command`] | writes the input and runs the command |
//! | [`module`] | writes the workspace and coordinates the modules below |
//! | [`state`] | ensures that Terraform gets the current state, and that it is saved |
//! | [`manual`], [`steps`] | run the Terraform steps, including plan [`review`], pending [`actions`] and the [`first_run`] check |
//! | [`working_dir`] | runs one Terraform process |
//! | [`run_context`], [`processes`] | run one process of any kind, under the lease and through the guardian |
//!
//! [`standby`] prepares revisions before a run needs them, and [`machine`] detects missing prerequisites on this
//! machine. [`acceptance`] rejects an affected run if another member could execute it. [`pruning`] removes old
//! providers.

mod acceptance;
mod actions;
mod attempt;
mod attempt_error;
mod authority;
mod boot;
mod command;
mod data_sources;
mod destinations;
mod directory_locks;
mod existing_files;
pub mod file_plan;
mod files;
mod fingerprint;
mod first_run;
mod hidden_inputs;
mod inherited_secrets;
mod interruption;
mod inventory;
mod last_planner;
pub mod machine;
mod manual;
mod mask;
mod module;
mod module_warnings;
mod output_tail;
mod outputs;
mod prepare;
mod processes;
mod progress;
mod pruning;
mod recorder;
mod resource_changes;
mod review;
mod revision;
mod run_context;
pub mod run_user;
mod secrets;
mod speculative;
mod standby;
mod state;
mod steps;
mod terminated;
mod terraform_tools;
mod working_dir;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_base::clock;
use quorate_core::coordinator::{OneOffResult, success_report_for};
use quorate_core::definition::spec::TaskSpec;
use quorate_core::delegation::calls::{RunEnd, WireOutcome};
use quorate_core::rules::Rules;
use quorate_core::task::CancelReason;
use quorate_core::task::{Outcome, RunId, StartAttempt};
use quorate_guardian::RunKey;
use quorate_proto::MemberId;
use quorate_report::metrics::{Metrics, Outcome as Counted};
use quorate_terraform::template::RunTemplates;
use quorate_terraform::template::files::vault_reads;
use tracing::{debug, info};

pub use self::acceptance::AcceptError;
use self::attempt::Attempt;
pub use self::authority::RunAuthority;
pub use self::existing_files::restrict_existing_files;
pub use self::inherited_secrets::SecretVariables;
pub use self::inventory::lister;
pub use self::processes::Processes;
pub use self::progress::ProgressTable;
pub use self::pruning::prune_providers;
pub use self::revision::RunRevisions;
pub use self::secrets::Environment;
pub use self::standby::Standby;
pub use self::state::access::StateAccess;
pub use self::terraform_tools::TerraformTools;
use super::logs::Logs;
use super::traces::Traces;

/// Executes runs and holds the state that they share.
pub struct Runner {
    /// This agent's ID.
    pub me: MemberId,
    /// The agent's `working_dir`.
    pub working_dir: PathBuf,
    /// Starts and terminates the processes of runs.
    pub processes: Processes,
    /// The leases that allow runs on this agent.
    pub authority: RunAuthority,
    /// The environment that runs inherit.
    pub environment: Environment,
    /// The Terraform binary and its settings.
    pub terraform: TerraformTools,
    /// Gives runs access to their Terraform state.
    pub state: StateAccess,
    /// The client of the Consul source, once the sources have started.
    pub consul: OnceLock<quorate_source::consul::Client>,
    /// The metrics that runs update.
    pub metrics: Arc<Metrics>,
    /// Stores the output of runs.
    pub logs: Arc<Logs>,
    /// The progress of each active run.
    pub progress: Arc<ProgressTable>,
    /// Records the spans of runs.
    pub traces: Traces,
}

impl Runner {
    /// Executes an attempt. The leader stores the result.
    pub async fn execute(&self, start: &StartAttempt) -> RunOutcome {
        let attempt = Attempt::new(self, start);
        self.processes.exits.update(|exits| exits.begin(&start.run_name, start.run, start.attempt, start.epoch));
        if let Some(success) = success_report_for(start, Rules::default()) {
            self.processes.prepare_success(success).await;
        }
        let outcome = attempt.run().await;
        if matches!(
            outcome.end,
            Some(RunEnd {
                outcome: WireOutcome::Failure(_)
                    | WireOutcome::InitFailure(_)
                    | WireOutcome::ConnectFailure(_)
                    | WireOutcome::TimedOut(_),
                ..
            })
        ) {
            self.processes.failed_attempts.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }

    /// Exports the traces of finished runs and discards their tracking state.
    pub fn close(&self, is_open: impl Fn(RunId) -> bool) {
        self.traces.close(&is_open);
        // `is_open` takes locks, so it is not called while this one is held.
        let pending_successes = self.processes.pending_successes.borrow().clone();
        pending_successes.iter().filter(|it| !is_open(it.run)).for_each(|it| self.processes.withdraw_success(it.run));
    }

    /// Cancels a run: sends SIGINT to its current process, then SIGKILL after the run's grace period or `grace`. No
    /// further step starts.
    pub fn cancel(&self, task: &str, run: RunId, reason: &CancelReason, grace: Option<Duration>) {
        self.processes.interruptions.for_run(run).cancel(reason.clone(), grace);
        self.processes.guardian.stop(&RunKey::new(task, run.uuid()), reason.message(), grace);
    }

    /// Returns all of a run's strings that may contain templates.
    pub fn templates(&self, spec: &TaskSpec) -> RunTemplates {
        RunTemplates { vault_reads: vault_reads(spec), ..self.environment.templates(spec, &self.terraform.settings()) }
    }

    /// Writes the directories of disabled tasks. See [`prepare`].
    pub async fn prepare_disabled(&self, tasks: Vec<TaskSpec>) {
        prepare::write_disabled_tasks(tasks, &self.terraform, &self.environment, &self.state).await;
    }

    /// Reports unsaved Terraform states left on disk. See [`state::unsaved::report_orphaned`].
    pub async fn report_unsaved_states(&self, tasks: Vec<TaskSpec>, working_dir: PathBuf) {
        state::unsaved::report_orphaned(self, tasks, working_dir).await;
    }

    /// Records a finished run in metrics, traces and logs, after its journal write has succeeded or failed.
    pub fn report_end(&self, task: &str, run: RunId, started_at: Option<Duration>, outcome: &Outcome) {
        let Some(started_at) = started_at else { return };
        let duration = clock::now().mono.saturating_sub(started_at);
        let metric_outcome = match outcome {
            Outcome::Success | Outcome::Unchanged | Outcome::Drifted(_) => Counted::Success,
            Outcome::Planned(_) => Counted::Planned,
            Outcome::Failure(_) => Counted::Failure,
            Outcome::Interrupted(_) => Counted::Interrupted,
            Outcome::Cancelled(_) => Counted::Cancelled,
            Outcome::TimedOut(_) => Counted::TimedOut,
        };
        self.metrics.run_finished(task, metric_outcome, duration);
        self.traces.record_outcome(run, outcome);
        let seconds = format!("{:.3}", duration.as_secs_f64());
        if *outcome == Outcome::Success {
            info!(task, %run, seconds, "task completed");
        } else {
            // The `task` module logs the result for operators. This line is for debugging.
            debug!(task, %run, seconds, ?outcome, "run finished");
        }
    }
}

/// The result of an attempt, for its leader.
#[derive(Debug)]
pub struct RunOutcome {
    /// How the attempt finished. `None` if the guardian was lost, so a process may still be alive.
    pub end: Option<RunEnd>,
    /// The result for the client that requested the run.
    pub result: Option<OneOffResult>,
}
