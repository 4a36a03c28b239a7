//! Tracks which members can execute runs. Each change may let a waiting task start.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::MemberId;

use crate::definition::spec::Executor;
use crate::task::task_state::TaskState;
use crate::task::task_states::TaskStates;
use crate::task::{Assigner, Moment, TaskName, Trigger};

/// Updates the executors. Without delegation, its operations do nothing.
pub(crate) struct ExecutorHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) assigner: Option<&'a mut Assigner>,
}

impl ExecutorHandler<'_> {
    /// Sets the other members that execute runs.
    pub(crate) fn set_members(&mut self, available: BTreeMap<MemberId, Executor>) {
        if self.assigner.as_mut().is_some_and(|assigner| assigner.handle_members(available)) {
            self.task_states.request_scheduling();
        }
    }

    /// Triggers the tasks whose files are on a member that has started, because it may have lost them.
    pub(crate) fn handle_member_start(&mut self, member: &MemberId, at: Moment) {
        for id in self.task_states.ids() {
            let definition = &self.task_states[id].definition;
            let has_files = definition.spec.has_templates() && definition.spec.only_executor() == Some(member.as_str());
            if has_files && definition.may_run() && !definition.spec.runs_only_on_schedule() {
                self.task_states[id].add_trigger(Trigger::Failover, None, at);
                self.task_states.request_scheduling();
            }
        }
    }

    /// Sets the tasks for which each of these members is ineligible. Their runs go to other members where possible,
    /// including a run that failed before the member's fault was known, as after a leadership transfer.
    pub(crate) fn set_ineligible(&mut self, ineligible: BTreeMap<MemberId, BTreeSet<TaskName>>, at: Moment) {
        let Some(assigner) = &mut self.assigner else { return };
        if assigner.set_ineligible(ineligible) {
            self.task_states.request_scheduling();
        }
        for (member, task) in assigner.ineligible() {
            let can_move = |task_state: &TaskState| {
                task_state.has_failed_on(member)
                    && assigner.has_other_executor(task, &task_state.definition.spec.run.run_on, member, at.mono)
            };
            if let Some(id) = self.task_states.id_by_name_if(task, can_move) {
                self.task_states[id].add_trigger(Trigger::Failover, None, at);
                self.task_states.request_scheduling();
            }
        }
    }

    /// Records that a member rejected a run of this task. Other members are tried first, and this one is retried later.
    pub(crate) fn handle_rejection(&mut self, task: &str, member: &MemberId, reason: String, at: Moment) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.record_rejection(task, member, reason, at.mono);
        self.task_states.request_scheduling();
    }

    /// Lets the members that rejected a task's run receive its next one without a backoff.
    pub(crate) fn forget_rejections(&mut self, task: &str) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.forget_rejections(task);
        self.task_states.request_scheduling();
    }

    /// Sets whether a member is drained. A drained member finishes its runs and gets no new ones.
    pub(crate) fn drain(&mut self, member: &MemberId, drained: bool) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.drain(member, drained);
        self.task_states.request_scheduling();
    }
}
