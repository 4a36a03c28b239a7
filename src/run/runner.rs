//! Executes runs on this agent. [`Runner`] has what all runs share, and each attempt borrows its parts from it.
//!
//! | module | what it does for one attempt |
//! |---|---|
//! | [`attempt`] | the order for every kind of run: revision, secrets, journal, then one of the next two |
//! | [`speculative`] | gives a speculative plan a copy of the task directory |
//! | [`command`] | writes the input and runs the command |
//! | [`module`] | writes the workspace, and joins the next four |
//! | [`unsaved_state`], [`state_search`], [`state_migration`] | make sure that Terraform gets the current state, and that it is saved |
//! | [`manual`], [`steps`] | the steps of Terraform, with the [`review`] of a plan and the check of a [`first_run`] |
//! | [`working_dir`] | one process of Terraform |
//! | [`run_context`], [`processes`] | one process of any kind, under the lease and through the guardian |
//!
//! [`standby`] prepares the revisions before any run needs them, and [`machine`] finds what a run would lack here.
//! [`acceptance`] refuses such a run if another member could take it.

mod acceptance;
mod attempt;
mod authority;
mod command;
mod data_sources;
mod directory_locks;
mod fingerprint;
mod first_run;
mod interruption;
mod inventory;
mod last_planner;
pub mod machine;
mod manual;
mod mask;
mod module;
mod output_tail;
mod outputs;
mod prepare;
mod processes;
mod progress;
mod recorder;
mod resource_changes;
mod review;
mod revision;
mod run_context;
pub mod run_user;
mod secrets;
mod speculative;
mod standby;
mod state_access;
mod state_location;
mod state_lock;
mod state_migration;
mod state_move;
mod state_record;
mod state_search;
mod steps;
mod stopped;
mod terraform_tools;
mod unsaved_state;
mod working_dir;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_core::coordinator::{TrialResult, success_of};
use quorate_core::definition::spec::TaskSpec;
use quorate_core::delegation::calls::RunEnd;
use quorate_core::rules::Rules;
use quorate_core::task::{Outcome, RunId, Start};
use quorate_guardian::RunKey;
use quorate_proto::MemberId;
use quorate_report::metrics::{Metrics, Outcome as Counted};
use quorate_terraform::template::RunTexts;
use tracing::{debug, info};

pub use self::acceptance::AcceptError;
use self::attempt::Attempt;
pub use self::authority::Authority;
pub use self::inventory::lister;
pub use self::processes::Processes;
pub use self::progress::ProgressTable;
pub use self::revision::RunRevisions;
pub use self::secrets::Environment;
pub use self::standby::Standby;
pub use self::state_access::StateAccess;
pub use self::terraform_tools::TerraformTools;
use super::logs::Logs;
use super::traces::Traces;

/// Executes runs. All runs share it.
pub struct Runner {
    /// This agent's ID.
    pub me: MemberId,
    /// The agent's `working_dir`.
    pub working_dir: PathBuf,
    /// Starts and terminates the processes of runs.
    pub processes: Processes,
    /// The leases that allow runs on this agent.
    pub authority: Authority,
    /// The environment that runs inherit.
    pub environment: Environment,
    /// The Terraform binary and its settings.
    pub terraform: TerraformTools,
    /// Gives runs access to their Terraform state.
    pub state: StateAccess,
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
    /// Executes an attempt. The leader stores its end.
    pub async fn carry_out(&self, start: &Start) -> RunOutcome {
        let attempt = Attempt::new(self, start);
        self.processes.exits.update(|exits| exits.begin(&start.slot, start.run, start.attempt, start.epoch));
        if let Some(success) = success_of(start, Rules::default()) {
            self.processes.prepare_success(success).await;
        }
        attempt.carry_out().await
    }

    /// Sends the traces of the runs that are over, and forgets these runs.
    pub fn close(&self, is_open: impl Fn(RunId) -> bool) {
        self.traces.close(&is_open);
        // `is_open` takes locks, so it is not called while this one is held.
        let unstored = self.processes.unstored.borrow().clone();
        unstored.iter().filter(|it| !is_open(it.run)).for_each(|it| self.processes.withdraw_success(it.run));
    }

    /// Ends a run: SIGINT to its current process, then SIGKILL after its grace, or after this one. No further step
    /// starts.
    pub fn cancel(&self, task: &str, run: RunId, by: &str, grace: Option<Duration>) {
        self.processes.interruptions.of(run).cancel(by, grace);
        self.processes.guardian.stop(&RunKey::new(task, run.uuid()), by, grace);
    }

    /// All texts of a run that may be templates.
    pub fn texts(&self, spec: &TaskSpec) -> RunTexts {
        self.environment.texts(spec, &self.terraform.settings)
    }

    /// See [`prepare`].
    pub async fn prepare_disabled(&self, tasks: Vec<TaskSpec>) {
        prepare::disabled(tasks, &self.terraform, &self.environment, &self.state).await;
    }

    /// See [`unsaved_state::deliver_left_behind`].
    pub async fn report_unsaved_states(&self, tasks: Vec<TaskSpec>, working_dir: PathBuf) {
        if self.state.kept && self.terraform.settings.backend.is_none() {
            unsaved_state::deliver_left_behind(tasks, working_dir, &self.state.service, &self.me).await;
        }
    }

    /// Reports the end of a run after its end was journalled, or could not be.
    pub fn report_end(&self, task: &str, run: RunId, begun: Option<Duration>, outcome: &Outcome) {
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
        self.metrics.run_finished(task, counted, took);
        self.traces.over(run, outcome);
        let seconds = format!("{:.3}", took.as_secs_f64());
        if *outcome == Outcome::Success {
            info!(task, %run, seconds, "task completed");
        } else {
            // The module `task` logs the meaning of the result for people. This line is for debugging.
            debug!(task, %run, seconds, ?outcome, "run is over");
        }
    }
}

/// The result of an attempt, for its leader.
#[derive(Debug)]
pub struct RunOutcome {
    /// `None`: the guardian is gone, so a process may still be alive.
    pub end: Option<RunEnd>,
    /// What its caller gets.
    pub found: Option<TrialResult>,
}
