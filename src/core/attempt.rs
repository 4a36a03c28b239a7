//! Decision logic for the agent that executes an attempt: whether to skip it, which plan to apply, and what to report.
//!
//! Shared by the runner and the simulator, which only add file access, process execution and communication with the
//! leader.

pub mod fingerprint;
mod review;
mod saved_plans;

use std::time::Duration;

pub use self::review::{PlanSource, StalePlanReason, Verdict, check_approved, invalidates_pending_plan, is_reviewed};
pub use self::saved_plans::{SAVED_BYTES_MAX, SavedPlan, SavedPlans};
use crate::definition::Fingerprint;
use crate::delegation::calls::RunEnd;
use crate::task::manual::ManualRun;
use crate::task::{Outcome, RunKind, StartAttempt};

/// Whether this attempt picks up edits to the module on the leader. Drift checks, destroys and most Terraform commands
/// operate on what is already applied.
pub fn picks_up_edits(start: &StartAttempt) -> bool {
    start.manual.as_ref().is_none_or(ManualRun::includes_module_edits) && start.kind != RunKind::DriftCheck
}

/// Returns the attempt's timeout. A push has its own, because the task waits for a backend that may hang.
pub fn timeout(start: &StartAttempt) -> Option<Duration> {
    if start.kind == RunKind::PushState { Some(Duration::from_mins(5)) } else { start.spec.timeout }
}

/// Whether an earlier attempt of this run has left its apply open, so that it may have lost changes.
pub fn follows_open_attempt(start: &StartAttempt) -> bool {
    start.workspace.as_ref().and_then(|it| it.usage.open_apply.as_ref()).is_some_and(|apply| apply.run == start.run)
}

/// Whether this attempt prevents or withdraws its run's lost-apply warning if it loses nothing itself.
pub fn may_withdraw_warning(start: &StartAttempt) -> bool {
    (start.kind.applies() || start.kind == RunKind::Destroy)
        && start.workspace.is_some()
        && !start.spec.run.holds_lost_apply
        && !follows_open_attempt(start)
}

/// Whether this attempt may be skipped based on its fingerprint. The fingerprint excludes dynamic secrets, which change
/// on every run.
pub fn may_skip(start: &StartAttempt, has_dynamic_secrets: bool) -> bool {
    start.skip_if_fingerprint.is_some()
        && start.kind.applies()
        && !start.forces_command
        && !(has_dynamic_secrets && start.trigger.is_condition_change())
}

/// Whether an attempt runs its command after it has written its templates. `files_need_command` is whether it changed
/// a file, or an earlier attempt did and no command has succeeded since.
pub fn runs_command(start: &StartAttempt, files_need_command: bool) -> bool {
    let has_block_command = start.spec.run.templates.iter().any(|template| template.has_command);
    start.spec.has_own_command() || has_block_command && (files_need_command || start.forces_command)
}

/// Whether a remote data source prevents skipping this attempt. A condition trigger signals an external change, and the
/// module may read data that is not in its variables.
pub fn considers_data_sources(start: &StartAttempt) -> bool {
    start.trigger.is_condition_change() && start.spec.module().is_some() && !start.spec.run.ignores_data_sources
}

/// Whether `fingerprint` matches the last successful run. An unknown fingerprint is treated as changed.
pub fn matches_last_apply(start: &StartAttempt, fingerprint: Option<Fingerprint>) -> bool {
    fingerprint.is_some() && fingerprint == start.skip_if_fingerprint
}

/// Whether an error of a command or of Terraform says that no connection was made, in the words of OpenSSH, Go or curl.
/// "Connection refused" alone may also come from a remote command, after a login.
pub fn is_connect_error(error: &str) -> bool {
    ["ssh: connect to host", "dial tcp", "Failed to connect to"].iter().any(|phrase| error.contains(phrase))
}

/// Returns the warning for a run that left these processes listening on a port, if there are any.
pub fn killed_listener_warning(listeners: &[String]) -> Option<String> {
    (!listeners.is_empty()).then(|| {
        format!(
            "a run left {} listening in the background. Quorate terminates such processes, so the service may be \
             down. Start a daemon outside of the task, and reload it with `systemctl reload`, a signal or its control \
             socket",
            listeners.join(", ")
        )
    })
}

/// Builds the report of a finished attempt for the leader. See [`RunEnd`] for the arguments after `start`.
pub fn completion_report(
    start: &StartAttempt,
    outcome: Outcome,
    fingerprint: Option<Fingerprint>,
    counts_in_metrics: bool,
    exit_code: Option<i32>,
) -> RunEnd {
    let was_aborted = match outcome {
        Outcome::Interrupted(_) | Outcome::Cancelled(_) => true,
        // A schedule-only task that timed out, such as a backup, waits for its next scheduled time.
        Outcome::TimedOut(_) => !start.spec.runs_only_on_schedule(),
        _ => false,
    };
    let interrupted = start.kind.applies() && was_aborted;
    RunEnd {
        outcome: outcome.into(),
        fingerprint,
        counts_in_metrics,
        interrupted,
        exit_code: if interrupted { None } else { exit_code },
    }
}
