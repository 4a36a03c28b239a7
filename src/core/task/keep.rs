//! `guard_mode = "keep"`: decides whether a task runs with its missing instances while its guard trips.
//!
//! Only automatic runs receive the [kept instances](KeptInstances). The guard, the sync check, inspections and overrides
//! use the instances that the sources list, so the guard remains an obstacle and the task remains out of sync. A run
//! under the guard changes nothing else that could move traffic, because no operator has reviewed it.

use super::holds::Holds;
use super::report::RunResult;
use super::sources::Sources;
use super::task_state::{BufferState, Moment, TaskState};
use super::{AcceptedLoss, Inputs, ObstacleKind, Trigger, guards};
use crate::definition::TaskSpec;
use crate::definition::fingerprint::digest;
use crate::definition::spec::{Approval, Condition};
use crate::rollout::{KeepHashes, KeptInstances};

/// The error of a run with kept instances whose plan needs approval.
pub(super) const PLAN_DISCARDED: &str = "the plan was discarded, because it needs approval while a guard trips";

/// What a tripped guard does to a task with `guard_mode = "keep"`.
#[derive(Debug)]
pub(super) enum Keeping {
    /// Automatic runs pass the guard.
    Active(KeptInputs),
    /// The guard blocks the task for this reason.
    Blocked(&'static str),
}

/// The inputs of the automatic runs that pass a guard.
#[derive(Debug)]
pub(super) struct KeptInputs {
    /// `None` if no instance is missing or new, as after an operator accepted fewer than `min_instances`. The run is then
    /// an ordinary one.
    pub(super) instances: Option<KeptInstances>,
    /// Whether the last success had the same inputs.
    pub(super) are_applied: bool,
}

/// Returns what a task's guard does now, or `None` if the task keeps no instances or its guard does not need an operator.
pub(super) fn decide(task_state: &TaskState, sources: &Sources, holds: &Holds) -> Option<Keeping> {
    let is_tripped = || guards::obstacle(task_state, sources).is_some_and(|guard| guard.is_long_lived());
    (task_state.definition.spec.run.keeps_instances && is_tripped())
        .then(|| kept_inputs(task_state, sources, holds).map_or_else(Keeping::Blocked, Keeping::Active))
}

fn kept_inputs(task_state: &TaskState, sources: &Sources, holds: &Holds) -> Result<KeptInputs, &'static str> {
    let (task, spec, order) = (task_state.name(), &*task_state.definition.spec, &sources.order);
    let success = &task_state.history.saved().last_success;
    let baseline = success.instances.as_ref().filter(|instances| success.baseline() == Some(instances));
    let (Some(baseline), Some(applied)) = (baseline, order.applied_hashes(task)) else {
        return Err("the instances that it has applied are unknown");
    };
    let instances = order.kept_instances(task).ok_or("the instances that it has applied are unknown")?;
    let instances = (sources.instances(spec) != *baseline || !order.deferred(task).is_empty()).then_some(instances);
    let current = hashes(spec, &sources.run_inputs(spec, instances.as_ref()));
    let are_applied = current == applied && !order.has_attempt(task);
    // With nothing to add, a run would only delete the plan that an operator is reviewing.
    let has_plan =
        holds.obstacles(task).iter().any(|it| matches!(it.kind, ObstacleKind::Approval | ObstacleKind::Rejected));
    if !writes_as_applied(task_state) {
        Err("its revision differs from the applied one")
    } else if current.kv_and_catalog != applied.kv_and_catalog {
        Err("a KV or catalog input changed")
    } else if *task_state.accepted_loss() != AcceptedLoss::Nothing || task_state.is_approved {
        Err("an operator confirmed other instances")
    } else if spec.run.review.approval == Approval::Always
        || task_state.last_run.discarded_inputs == Some(current)
        || has_plan && are_applied
    {
        Err("its plan needs approval")
    } else {
        Ok(KeptInputs { instances, are_applied })
    }
}

/// Whether a task's revision writes the same as that of its last success.
fn writes_as_applied(task_state: &TaskState) -> bool {
    let definition = &task_state.definition;
    let applied = applied_revision_number(task_state);
    applied == definition.revision.map(|key| key.number)
        || applied.is_some_and(|number| definition.revisions_with_same_effect.contains(&number))
}

/// Returns the revision number of the last success. Only its event has that of a previous leader's run.
fn applied_revision_number(task_state: &TaskState) -> Option<u64> {
    let history = task_state.history.saved();
    let from_event =
        || history.events.iter().find(|it| it.result == RunResult::Success && !it.is_skipped)?.revision_number;
    history.last_success.desired.and_then(|it| it.revision).map(|it| it.number).or_else(from_event)
}

/// Hashes the inputs of an attempt.
pub(super) fn hashes(spec: &TaskSpec, inputs: &Inputs) -> KeepHashes {
    let mut kv_and_catalog = Inputs { data: inputs.data.clone(), ..Inputs::default() };
    kv_and_catalog.data.retain(|query, _| !query.lists_instances());
    KeepHashes { all: digest(&inputs.data_hash(spec)), kv_and_catalog: digest(&kv_and_catalog.data_hash(spec)) }
}

/// Stores the result of [`decide`], and triggers the task if its inputs changed without a change to its chosen instances.
pub(super) fn store(task_state: &mut TaskState, keeping: Option<Keeping>, sources: &Sources, at: Moment) {
    let previous = task_state.kept_inputs();
    let needs_run = match &keeping {
        // An instance that waits for an earlier task already displaces its duplicate.
        Some(Keeping::Active(inputs)) => {
            !inputs.are_applied
                && !sources.order.deferred(task_state.name()).is_empty()
                && previous.is_none_or(|it| it.instances != inputs.instances)
        }
        // Once runs stop passing the guard, the withheld removals are due again.
        _ => previous.is_some() && task_state.history.saved().sync.differs_since.is_some(),
    };
    task_state.keeping = keeping;
    if needs_run
        && task_state.pending.is_none()
        && task_state.definition.may_run()
        && !task_state.is_requested()
        && !matches!(task_state.definition.spec.condition, Condition::Schedule { .. })
    {
        task_state.add_trigger(Trigger::Services, task_state.definition.spec.buffer, at);
        task_state.pending.iter_mut().for_each(|pending| pending.early = None);
    }
}

/// Whether the run that is due would only apply the kept instances again, so that its trigger can be dropped.
pub(super) fn is_only_a_loss(task_state: &TaskState) -> bool {
    let is_change = |it: Trigger| it.is_condition_change() || matches!(it, Trigger::After | Trigger::Failover);
    task_state.has_applied_kept_inputs()
        && task_state.run.is_none()
        && !task_state.is_requested()
        && task_state
            .pending
            .as_ref()
            .is_some_and(|it| is_change(it.trigger) && matches!(it.buffer_state, BufferState::Due(_)))
}
