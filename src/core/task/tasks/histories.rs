//! Corrects the history of a task after something other than the end of a run, such as a replaced state or a late exit.

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::task::history::History;
use crate::task::stale_runs::AssumedExitedRun;
use crate::task::task_states::TaskStates;
use crate::task::{Moment, RunId, SavedHistory, SeenNamesByQuery, TaskName};

/// Updates histories in memory. The caller persists the changes.
pub(crate) struct HistoryHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
}

impl HistoryHandler<'_> {
    /// Prevents the next run from being skipped, even if its inputs match the last success. Returns whether the history
    /// changed.
    pub(crate) fn forbid_skip(&mut self, task: &str) -> bool {
        self.task_states.history_mut(task).is_some_and(History::clear_fingerprint)
    }

    /// Marks the last success as outdated, because an operator is about to change the state.
    pub(crate) fn record_state_edited(&mut self, task: &str) {
        if let Some(history) = self.task_states.history_mut(task) {
            history.record_state_edited();
            self.task_states.request_scheduling();
        }
    }

    /// Lets a task that a reload triggered run after a failover, even though its latest run was canceled. Returns
    /// whether there was a cancellation to clear.
    pub(crate) fn clear_cancellation(&mut self, task: &str) -> bool {
        let Some(task_state) = self.task_states.get_mut(task) else { return false };
        task_state.definition.runs_on_reload() && task_state.run.is_none() && task_state.history.clear_cancellation()
    }

    /// Adds a hint to the obstacle of a failed run, if that is the latest run in the history.
    pub(crate) fn set_advice(&mut self, task: &str, run: RunId, advice: String) {
        if let Some(task_state) = self.task_states.get_mut(task)
            && task_state.history.latest().is_some_and(|event| event.id == run)
        {
            task_state.last_run.advice = Some((run, advice));
        }
    }

    /// Tracks a run whose exit was never observed, until its agent reports it. Returns whether the task exists.
    pub(crate) fn assume_exited(&mut self, task: &str, run: AssumedExitedRun) -> bool {
        let Some(history) = self.task_states.history_mut(task) else { return false };
        history.attempts_mut().stale_runs.assume_exited(run);
        true
    }

    /// Handles the reported exit of a run that was only assumed to have exited. `exited_at` is `None` if it had no
    /// process. Returns whether the run was stale, meaning that it outlived a later apply.
    pub(crate) fn handle_late_exit(
        &mut self,
        task: &str,
        run: RunId,
        exited_at: Option<Timestamp>,
        at: Moment,
    ) -> bool {
        let was_stale =
            self.task_states.get_mut(task).is_some_and(|task_state| task_state.handle_late_exit(run, exited_at, at));
        if was_stale {
            self.task_states.request_scheduling();
        }
        was_stale
    }

    /// Clears the instances of the last success, because the Terraform state was deleted or moved. The task need not
    /// exist.
    pub(crate) fn clear_applied_instances(&mut self, task: &TaskName) {
        self.task_states.edit_history(task, |history| history.last_success_mut().instances = None);
    }

    /// Gives a task that has returned to the configuration files its last success and its sync status.
    pub(crate) fn resume(&mut self, task: &str, earlier: SavedHistory) {
        let Some(history) = self.task_states.history_mut(task) else { return };
        let success = history.last_success_mut();
        success.desired = earlier.last_success.desired;
        success.instances = earlier.last_success.instances;
        *history.sync_mut() = earlier.sync;
        self.task_states.request_scheduling();
    }

    /// Sets the guard baseline that a task inherits with its state. The task need not exist.
    pub(crate) fn set_inherited_baseline(&mut self, task: &TaskName, baseline: Option<BTreeSet<u64>>) {
        self.task_states.edit_history(task, |history| history.last_success_mut().inherited_baseline = baseline);
    }

    /// Sets the service, node and key names that the latest attempt saw in its inputs. The task need not exist.
    pub(crate) fn set_seen_input_names(&mut self, task: &TaskName, names: SeenNamesByQuery) {
        self.task_states.edit_history(task, |history| history.attempts_mut().latest.seen_names = names);
    }
}
