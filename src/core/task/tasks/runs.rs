//! Records details of an attempt while it is in progress.

use jiff::Timestamp;
use quorate_proto::MemberId;

use crate::definition::{CommandReport, Fingerprint};
use crate::resource_changes::ResourceChanges;
use crate::revision::RevisionId;
use crate::rollout::{Outputs, RolloutOrder, Targets};
use crate::task::task_state::ApprovalUse;
use crate::task::task_states::TaskStates;
use crate::task::{Moment, RunId, TaskName};

/// Updates the current attempt of one run. If the run has finished, all operations do nothing.
pub(crate) struct RunHandler<'a> {
    pub(super) id: RunId,
    pub(super) task_states: &'a mut TaskStates,
    pub(super) order: &'a mut RolloutOrder,
    pub(super) targets: &'a mut Targets,
}

impl RunHandler<'_> {
    /// Records that the attempt entered the journal, so it is not skipped. The `min_interval` of its targets starts now.
    pub(crate) fn record_started(&mut self, at: Moment) {
        if self.targets.record_started(self.id, at.mono) {
            self.task_states.request_scheduling();
        }
        let Some(id) = self.task_states.id_by_run(self.id) else { return };
        self.task_states.update(id, |task_state| {
            if task_state.run.as_ref().is_some_and(|run| run.kind.applies()) {
                task_state.last_run.started_at = Some(at);
            }
        });
    }

    /// Has the attempt stored in its task's progress, even with the same instances, because the next leader may get its
    /// result.
    pub(crate) fn record_may_outlive_leader(&mut self, task: &TaskName) {
        self.order.require_save(task);
    }

    /// Records whether the attempt failed to connect, just before it finishes.
    pub(crate) fn record_connect_failure(&mut self, has_failed: bool) {
        if let Some(run) = self.task_states.run_mut(self.id) {
            run.attempt.has_failed_to_connect = has_failed;
            run.is_extra &= has_failed;
        }
    }

    /// Sets the number of the revision that the attempt uses. Returns whether it changed.
    pub(crate) fn set_revision_number(&mut self, number: Option<u64>) -> bool {
        let Some(run) = self.task_states.run_mut(self.id) else { return false };
        std::mem::replace(&mut run.attempt.revision_number, number) != number
    }

    /// Records the module that the attempt uses, for the event of the run. `None` means that the module is not
    /// validated yet.
    pub(crate) fn record_module(&mut self, module: Option<RevisionId>) {
        if let Some(task_state) = self.task_states.get_by_run_mut(self.id) {
            task_state.record_revision(module);
        }
    }

    /// Records that the attempt uses the task's current revision, even if that was created after the attempt started.
    pub(crate) fn record_uses_current_revision(&mut self) {
        if let Some(task_state) = self.task_states.get_by_run_mut(self.id) {
            task_state.record_uses_current_revision();
        }
    }

    /// Records that the attempt consumed an approved plan.
    pub(crate) fn use_approval(&mut self) {
        if let Some(run) = self.task_states.run_mut(self.id) {
            run.approval = ApprovalUse::Used;
        }
    }

    /// Adds resources that the attempt changed or found drifted.
    pub(crate) fn add_resources(&mut self, changes: ResourceChanges) {
        if let Some(run) = self.task_states.run_mut(self.id) {
            run.resources = Some(run.resources.take().unwrap_or_default().merge(changes));
        }
    }

    /// Records the listening processes that the attempt left behind, and that were terminated.
    pub(crate) fn record_killed_listeners(&mut self, listeners: Vec<String>) {
        if let Some(run) = self.task_states.run_mut(self.id) {
            run.killed_listeners = listeners;
        }
    }

    /// Records that the attempt with this number left the device as it was.
    pub(crate) fn record_nothing_changed(&mut self, number: u32) {
        if let Some(run) = self.task_states.run_mut(self.id).filter(|run| run.attempt.number == number) {
            run.attempt.has_changed_nothing = true;
        }
    }

    /// Records what the attempt's command reported, just before it finishes as a success.
    pub(crate) fn record_report(&mut self, task: &TaskName, report: CommandReport) {
        let Some(run) = self.task_states.run_mut(self.id) else { return };
        run.attempt.service_failure = report.summary();
        run.attempt.basis.unready = report.unready.map(std::sync::Arc::new);
        if let Some(failed) = report.failed {
            self.order.record_failed_services(task, self.id, failed);
        }
    }

    /// Records the fingerprint of a skipped attempt, which its executor found equivalent to the last success.
    pub(crate) fn record_skipped(&mut self, fingerprint: Fingerprint) {
        if let Some(task_state) = self.task_states.get_by_run_mut(self.id) {
            task_state.history.replace_fingerprint(fingerprint);
        }
    }

    /// Records the module outputs that the attempt read.
    pub(crate) fn record_outputs(&mut self, task: &TaskName, outputs: Outputs) {
        self.order.record_outputs(task, self.id, outputs);
    }

    /// Records how the process exited. Without this call, an interrupted run counts as never started.
    pub(crate) fn record_process_exit(
        &mut self,
        executor: MemberId,
        exit_code: Option<i32>,
        fingerprint: Option<Fingerprint>,
        wall: Timestamp,
    ) {
        if let Some(task_state) = self.task_states.get_by_run_mut(self.id) {
            task_state.record_process_exit(executor, exit_code, fingerprint, wall);
        }
    }
}
