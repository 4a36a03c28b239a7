//! Decides which tasks apply an instance change before their default buffer period ends.
//!
//! A chain's triggers have no buffer period, so one early run starts the whole chain. All of its tasks must therefore be
//! quick, and none may depend on having its changes batched.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::report::{RunEvent, RunResult};
use super::scheduler::Scheduler;
use super::sources::Sources;
use super::task_state::TaskState;
use super::task_state::early::START_INTERVAL;
use super::task_states::{TaskStateId, TaskStates};
use crate::cluster::Feature;
use crate::definition::spec::{Approval, Buffer, Condition};
use crate::time;

/// Whether tasks run early at this cluster version.
pub(crate) fn has_early_runs(version: u8) -> bool {
    version >= Feature::EarlyRuns.since()
}

/// Decides about the tasks of one scheduling pass, and evaluates each of their chains once.
#[derive(Debug, Default)]
pub(super) struct EarlyRunCheck {
    /// Whether the chain of each visited task allows early runs.
    chains: BTreeMap<TaskStateId, bool>,
}

impl EarlyRunCheck {
    /// Whether a task's pending instance change may run early now.
    pub(super) fn allows(
        &mut self,
        id: TaskStateId,
        task_states: &TaskStates,
        sources: &Sources,
        scheduler: &Scheduler,
        now: Duration,
    ) -> bool {
        let task_state = &task_states[id];
        has_early_runs(scheduler.version.number)
            && !scheduler.blocks.has_buffer_period
            // The run in progress may yet fail, or turn out to be slow.
            && !task_state.run.as_ref().is_some_and(|run| run.kind.applies())
            && !task_state.definition.queries.iter().any(|query| sources.may_be_collapsing(query, now))
            && self.chain_allows(id, task_states, scheduler)
    }

    /// Whether a task allows early runs, and so does every task that `after` connects with it.
    fn chain_allows(&mut self, id: TaskStateId, task_states: &TaskStates, scheduler: &Scheduler) -> bool {
        let mut visited = BTreeSet::from([id]);
        let mut unchecked = vec![id];
        let is_allowed = loop {
            let Some(id) = unchecked.pop() else { break true };
            if let Some(is_allowed) = self.chains.get(&id) {
                break *is_allowed;
            }
            let task_state = &task_states[id];
            if !task_allows(task_state, scheduler) {
                break false;
            }
            let earlier = after(task_state).iter().filter_map(|name| task_states.id_by_name(name));
            let dependents = task_states.dependent_ids(task_state.name()).into_iter();
            let later = dependents.filter(|dependent| after(&task_states[*dependent]).contains(task_state.name()));
            let connected = earlier.chain(later).filter(|other| task_states[*other].definition.exists());
            unchecked.extend(connected.filter(|other| visited.insert(*other)));
        };
        self.chains.extend(visited.into_iter().map(|id| (id, is_allowed)));
        is_allowed
    }
}

fn after(task_state: &TaskState) -> &BTreeSet<super::TaskName> {
    &task_state.definition.spec.run.rollout.after
}

fn task_allows(task_state: &TaskState, scheduler: &Scheduler) -> bool {
    let spec = &task_state.definition.spec;
    let has_default_buffer = spec.buffer == Some(Buffer::DEFAULT) && !spec.run.has_written_buffer;
    // Keys are written one by one, and a `module_input` that follows a registration would trigger nothing.
    let has_only_instances = spec.inputs.is_empty()
        && spec.condition.blocks().iter().all(|block| matches!(block, Condition::Services { .. }));
    // These judge each run alone.
    let is_reviewed = spec.run.review.approval != Approval::Never || spec.guards.max_change_percent.is_some();
    let mut targets = spec.run.rollout.targets.iter().filter_map(|name| scheduler.blocks.targets.get(name));
    let is_applied = |event: &&RunEvent| event.result == RunResult::Success && !event.is_skipped;
    let latest_success = task_state.history.saved().events.iter().find(is_applied);
    has_default_buffer
        && has_only_instances
        && !is_reviewed
        && targets.all(|target| target.min_interval <= START_INTERVAL)
        && latest_success.is_some_and(|event| time::elapsed(event.start_time, event.end_time) <= START_INTERVAL)
        // Each trigger of a failing task makes several attempts.
        && !task_state.history.since_success().any(RunEvent::is_failure)
        && task_state.run.as_ref().is_none_or(|run| run.errors.is_empty())
}
