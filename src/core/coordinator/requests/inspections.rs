//! Cancels an inspection whose caller has disconnected. Its plan would go unread, and it may hold a run slot, a target
//! or a lock.

use std::time::Duration;

use tracing::info;

use crate::coordinator::runs::Runs;
use crate::coordinator::state::State;
use crate::coordinator::{CallId, ChangeError, Request, RunMode};
use crate::task::CancelReason;
use crate::task::manual::ManualRun;
use crate::task::speculative::base_task_name;

/// The maximum grace period for an abandoned inspection, which has nothing to save and only needs to release its lock.
const MAX_GRACE: Duration = Duration::from_secs(5);
const CANCEL_REASON: &str = "canceled because its caller disconnected";

impl Request {
    /// Whether the request only generates a plan for its caller.
    pub fn is_inspection(&self) -> bool {
        match self {
            Self::Forced(request) => request.is_inspection(),
            Self::Create { run, .. } | Self::SetEnabled { run, .. } => *run == RunMode::Inspect,
            Self::PlanRevision { options, .. } => !options.auto_approve,
            Self::Inspect { .. } | Self::Manual { run: ManualRun::PlanDestroy, .. } => true,
            _ => false,
        }
    }
}

/// Cancels this caller's inspection, whether it is queued, waiting or running.
pub(crate) fn abandon(caller: CallId, runs: &mut Runs, state: &mut State) {
    let callers = &mut state.term.callers;
    if callers.withdraw(caller) {
        return state.respond_unchanged(caller, Err(ChangeError::Cancelled(CANCEL_REASON.to_owned())));
    }
    let Some(task_name) = callers.one_off_task_name(caller).cloned() else { return };
    let Some((run, _)) = state.tasks.requests().cancel_one_off(&task_name, CANCEL_REASON) else { return };
    info!(task = base_task_name(&task_name), %run, "inspection {CANCEL_REASON}");
    if let Some(grace) = runs.get(run).map(|attempt| attempt.grace.min(MAX_GRACE)) {
        runs.cancel(run, CancelReason::Requested(CANCEL_REASON.to_owned()), Some(grace), state);
    }
}
