//! Supplies the decision about [failing instances](crate::rollout::failing) with what a task has applied.
//!
//! A task with a progress record keeps an instance as last applied. Any other task stores only hashed names, so it gets the
//! instance from the response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::default_guard::{Kind, seen_count};
use super::sources::Sources;
use super::task_state::{PendingOneOff, TaskState};
use super::{AcceptedLoss, Inputs, ObstacleKind};
use crate::definition::{Data, Instance, Query, QueryResult, hashed_name};
use crate::rollout::failing::{FailingInstances, KeepPolicy, sort};

/// Returns which failing instances a task keeps now, or `None` while a response is missing.
pub(super) fn decide(task_state: &TaskState, sources: &Sources, now: Duration) -> Option<FailingInstances> {
    let spec = &task_state.definition.spec;
    let policy = match KeepPolicy::of(spec) {
        KeepPolicy::WhileNonePasses if is_overridden(task_state, sources) => KeepPolicy::Off,
        policy => policy,
    };
    let response = |query: &Query| sources.latest_result(spec, query);
    decide_for(task_state, &task_state.definition.input_queries, &response, policy, sources, now)
}

/// Returns the hashed names of the failing instances that a task would keep if it had these responses.
pub(super) fn kept_with<'a>(
    task_state: &TaskState,
    response: &impl Fn(&Query) -> Option<&'a QueryResult>,
    sources: &Sources,
    now: Duration,
) -> BTreeSet<u64> {
    let definition = &task_state.definition;
    decide_for(task_state, &definition.input_queries, response, KeepPolicy::of(&definition.spec), sources, now)
        .map_or_default(|decision| decision.names().clone())
}

/// Whether an override is removing all instances: its run is pending, or has left a plan that awaits approval.
fn is_overridden(task_state: &TaskState, sources: &Sources) -> bool {
    matches!(task_state.accepted_loss(), AcceptedLoss::Instances(_))
        || task_state.history.latest_run_only_planned()
            && task_state.obstacles.iter().all(|obstacle| obstacle.kind != ObstacleKind::Rejected)
            && seen_count(task_state, Kind::Instances, sources) == 0
}

/// Gives the plan of an edit or an override the instances that the task would keep after it.
pub(super) fn adjust_plan(
    inputs: &mut Inputs,
    task_state: &TaskState,
    plan: &PendingOneOff,
    sources: &Sources,
    now: Duration,
) {
    let definition = &task_state.definition;
    let spec = &plan.spec;
    let policy = plan.keep_policy;
    let queries = spec.input_queries();
    if policy == KeepPolicy::of(&definition.spec) && queries == definition.input_queries {
        return;
    }
    let response = |query: &Query| sources.latest_result(spec, query);
    let Some(edited) = decide_for(task_state, &queries, &response, policy, sources, now) else { return };
    let is_decided = |instance: &&Instance| {
        let name = hashed_name(instance);
        task_state.failing.names().contains(&name) || edited.names().contains(&name)
    };
    for (query, data) in inputs.data.iter_mut().filter(|(query, _)| query.lists_instances()) {
        let others = data.instances().iter().filter(|instance| !is_decided(instance));
        *data = with_kept(query, others, edited.by_query().get(query).map_or(&[], Vec::as_slice), data);
    }
}

/// Merges kept instances into those that a query selects. Returns `previous` if that is the same.
pub(super) fn with_kept<'a>(
    query: &Query,
    selected: impl Iterator<Item = &'a Instance>,
    kept: &'a [Instance],
    previous: &Arc<Data>,
) -> Arc<Data> {
    let mut all: Vec<&Instance> = selected.chain(kept).collect();
    sort(query, &mut all);
    if previous.instances().iter().eq(all.iter().copied()) {
        return Arc::clone(previous);
    }
    Arc::new(Data::Services(Arc::new(all.into_iter().cloned().collect())))
}

fn decide_for<'a>(
    task_state: &TaskState,
    input_queries: &[Query],
    response: &impl Fn(&Query) -> Option<&'a QueryResult>,
    policy: KeepPolicy,
    sources: &Sources,
    now: Duration,
) -> Option<FailingInstances> {
    let queries = input_queries.iter().filter(|query| query.lists_instances());
    let responses: Vec<_> = queries.map(|query| Some((query, response(query)?))).collect::<Option<_>>()?;
    let failing = responses.iter().flat_map(|(_, result)| &result.failing);
    let failing_ids: BTreeSet<&String> = failing.map(|(_, instance)| &instance.id).collect_set();
    let may_be_failing = |instance: &&Instance| failing_ids.contains(&instance.id);
    let previous = &task_state.failing;
    if failing_ids.is_empty() {
        return Some(previous.decide(policy, &responses, |_, _| None, now));
    }
    if let Some(recorded) = sources.order.recorded_instances(task_state.name()) {
        let mut latest_versions = BTreeMap::new();
        for instance in recorded.filter(may_be_failing) {
            latest_versions.entry(hashed_name(instance)).or_insert(instance);
        }
        return Some(previous.decide(policy, &responses, |name, _| latest_versions.get(&name).copied(), now));
    }
    let applied = task_state.applied();
    let attempted = applied.instances().filter(may_be_failing).map(hashed_name).collect_set();
    let running = applied.running.and_then(|basis| basis.instances.as_ref());
    let versions = [applied.success.baseline(), running, Some(&attempted)];
    let has = |name| versions.iter().flatten().any(|names| names.contains(&name));
    Some(previous.decide(policy, &responses, |name, instance| has(name).then_some(instance), now))
}
