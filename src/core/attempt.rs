//! The decisions of the agent that executes an attempt: whether it is needed, which plan it applies, and what it reports.
//!
//! The runner and the simulator both call this code. They only read files, start processes and talk to the leader.

pub mod fingerprint;
mod review;
mod saved_plans;

pub use self::review::{Outdated, PlanSource, Verdict, check_approved, ends_waiting_plan, is_reviewed};
pub use self::saved_plans::{SAVED_BYTES_MAX, SavedPlan, SavedPlans};
use crate::definition::Fingerprint;
use crate::delegation::calls::RunEnd;
use crate::task::manual::ManualRun;
use crate::task::{Outcome, RunKind, Start};

/// Whether an edit of the leader's module counts with this attempt. A check for drift, a destruction and most commands of
/// Terraform are about what is applied.
pub fn takes_edits(start: &Start) -> bool {
    start.manual.as_ref().is_none_or(ManualRun::takes_edits) && start.kind != RunKind::DriftCheck
}

/// Whether the fingerprint decides if this attempt is needed. It leaves out dynamic secrets, which are new in each run.
pub fn may_skip(start: &Start, has_dynamic_secrets: bool) -> bool {
    start.skip_if_fingerprint.is_some()
        && start.kind.applies()
        && !(has_dynamic_secrets && start.trigger.is_of_condition())
}

/// Whether a data source that asks a server keeps this attempt from being skipped. A trigger of the condition says that
/// something has changed out there, and the module may read what its variables lack.
pub fn minds_data_sources(start: &Start) -> bool {
    start.trigger.is_of_condition() && !start.spec.run.ignores_data_sources
}

/// Whether the last success had this fingerprint. An unknown one counts as changed.
pub fn is_as_applied(start: &Start, fingerprint: Option<Fingerprint>) -> bool {
    fingerprint.is_some() && fingerprint == start.skip_if_fingerprint
}

/// What the leader hears about the end of an attempt. The other arguments are those of [`RunEnd`].
pub fn end(
    start: &Start,
    outcome: Outcome,
    fingerprint: Option<Fingerprint>,
    counts: bool,
    exit_code: Option<i32>,
) -> RunEnd {
    let is_cut_short = match outcome {
        Outcome::Interrupted(_) | Outcome::Cancelled(_) => true,
        // A backup that took too long waits for its next time.
        Outcome::TimedOut(_) => !start.spec.runs_only_on_schedule(),
        _ => false,
    };
    let interrupted = start.kind.applies() && is_cut_short;
    RunEnd {
        outcome: outcome.into(),
        fingerprint,
        counts,
        interrupted,
        exit_code: if interrupted { None } else { exit_code },
    }
}
