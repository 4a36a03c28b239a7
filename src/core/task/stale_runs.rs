//! Runs that the cluster stopped waiting for without seeing them exit, and what follows if one was still alive.
//!
//! A leader assumes that a run has exited once its grace period expires. On a paused machine, the run can outlive that
//! deadline and undo a later apply. The run is then *stale*, and its task is out of sync until an apply that started
//! afterward succeeds.

use jiff::Timestamp;
use quorate_proto::{BootNonce, Epoch, MemberId};
use serde::{Deserialize, Serialize};

use super::report::{RunEvent, RunResult};
use super::task_state::{Moment, TaskState};
use super::{RunId, SavedHistory, Trigger};
use crate::extensible::{UnknownFields, is_default};

/// The maximum number of unconfirmed exits retained per task. Runs on dead machines never report an exit.
const ASSUMED_EXITED_MAX: usize = 4;

/// A run that is assumed to have exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AssumedExitedRun {
    pub(crate) run: RunId,
    pub(crate) agent: MemberId,
    pub(crate) epoch: Epoch,
    /// Identifies the executor's process, if the run was delegated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) boot: Option<BootNonce>,
    pub(crate) changes_resources: bool,
}

/// A task's runs that are assumed to have exited, or that outlived a later apply. They are stored in `sync/<task>`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StaleRuns {
    /// The runs that are assumed to have exited, latest first.
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "written_off")]
    pub(crate) assumed_exited: Vec<AssumedExitedRun>,
    /// The stale run that may have changed the device since the last success.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) unrepaired: Option<AssumedExitedRun>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl StaleRuns {
    /// Remembers a run until its agent reports the exit.
    pub(super) fn assume_exited(&mut self, run: AssumedExitedRun) {
        self.assumed_exited.insert(0, run);
        self.assumed_exited.truncate(ASSUMED_EXITED_MAX);
    }

    pub(crate) fn is_assumed_exited(&self, run: RunId) -> bool {
        self.assumed_exited.iter().any(|it| it.run == run)
    }
}

impl SavedHistory {
    /// Returns the latest successful apply, if it is known to have started after this run.
    pub(crate) fn success_after(&self, run: RunId) -> Option<&RunEvent> {
        // The event of a run that is assumed to have exited may be too old for the history.
        let is_known =
            self.attempts.stale_runs.is_assumed_exited(run) || self.events.iter().any(|event| event.id == run);
        let mut later_events = self.events.iter().take_while(|event| is_known && event.id != run);
        later_events.find(|event| event.result == RunResult::Success && !event.is_skipped)
    }
}

impl TaskState {
    /// Handles the reported exit of a run that was only assumed to have exited. `exited_at` is `None` if it had no
    /// process. Returns whether the run was stale, meaning that it outlived a later apply.
    pub(super) fn handle_late_exit(&mut self, run: RunId, exited_at: Option<Timestamp>, at: Moment) -> bool {
        let success_started_at = self.history.saved().success_after(run).map(|event| event.start_time);
        let current_started_at =
            self.run.as_ref().filter(|it| it.id != run && it.kind.applies()).map(|it| it.started_at);
        let has_overlapped =
            success_started_at.into_iter().chain(current_started_at).any(|started_at| Some(started_at) < exited_at);

        let stale_runs = &mut self.history.attempts_mut().stale_runs;
        let assumed_exited = stale_runs.assumed_exited.extract_if(.., |it| it.run == run).next();
        let Some(stale_run) = assumed_exited.filter(|it| it.changes_resources && has_overlapped) else { return false };
        stale_runs.unrepaired = Some(stale_run);
        if let Some(current) = &mut self.run {
            current.attempt.basis.follows_stale_runs = false;
        }
        if self.definition.runs_on_reload() {
            self.add_trigger(Trigger::Failover, None, at);
        }
        true
    }
}
