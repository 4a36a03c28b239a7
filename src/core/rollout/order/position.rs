//! Derives each task's position in its chain from the task definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use crate::definition::{Query, TaskSpec};
use crate::ids::TaskName;
use crate::rollout::chain::Chains;

/// A task's position in its chain.
#[derive(Debug, Default)]
pub(super) struct ChainPosition {
    pub(super) after: BTreeSet<TaskName>,
    /// With `order_only`, the tasks whose outputs this task consumes. Changes to those trigger it, instead of `after`.
    pub(super) triggering_outputs: Option<BTreeSet<TaskName>>,
    /// All tasks that `after` orders before this task, directly or transitively.
    pub(super) ancestors: BTreeSet<TaskName>,
    /// The tasks whose outputs this task consumes, and their ancestors.
    pub(super) output_providers: BTreeSet<TaskName>,
    /// The tasks that directly depend on this task.
    pub(super) dependents: BTreeSet<TaskName>,
    /// The upstream and downstream tasks that have instances, if this task has some too. Tasks without instances may
    /// lie in between.
    pub(super) upstream: BTreeSet<TaskName>,
    pub(super) downstream: BTreeSet<TaskName>,
    /// The task's queries that list instances.
    pub(super) queries: Vec<Query>,
    pub(super) query_set: BTreeSet<Query>,
    /// The positions in `queries` by each service that the query names, in lower case. A regexp is under `None`.
    queries_by_service: BTreeMap<Option<String>, Vec<usize>>,
    pub(super) exports_outputs: bool,
    pub(super) is_pool: bool,
    pub(super) keeps_instances: bool,
    pub(super) per_service: bool,
    pub(super) min_instances: usize,
    pub(super) remove_within: Option<Duration>,
}

impl ChainPosition {
    fn with_queries(queries: Vec<Query>) -> Self {
        let mut queries_by_service = BTreeMap::<_, Vec<_>>::new();
        for (index, query) in queries.iter().enumerate() {
            let lower_case = |names: Vec<&String>| names.iter().map(|name| Some(name.to_ascii_lowercase())).collect();
            for name in query.service_names().map_or_else(|| vec![None], lower_case) {
                queries_by_service.entry(name).or_default().push(index);
            }
        }
        Self { query_set: queries.iter().cloned().collect_set(), queries, queries_by_service, ..Self::default() }
    }

    /// Returns the queries that [may list](Query::may_list) a service, in their order.
    pub(super) fn queries_for<'a>(&'a self, service: &str) -> impl Iterator<Item = &'a Query> + use<'a> {
        let keys = [Some(service.to_ascii_lowercase()), None];
        let indexes = keys.iter().filter_map(|key| self.queries_by_service.get(key)).flatten().copied();
        let indexes = indexes.filter(|index| self.queries[*index].may_list(service)).collect_set();
        indexes.into_iter().map(|index| &self.queries[index])
    }
}

/// Returns the positions of pools, and of tasks that have dependencies, dependents, stored outputs, `changes` or
/// kept instances.
pub(super) fn chain_positions(
    tasks: &[&TaskSpec],
    is_pool: &dyn Fn(&TaskSpec) -> bool,
) -> BTreeMap<TaskName, ChainPosition> {
    let dependencies: BTreeSet<&TaskName> = tasks.iter().flat_map(|task| task.depends_on()).collect_set();
    let is_tracked = |task: &&TaskSpec| needs_position(task) || dependencies.contains(&task.name) || is_pool(task);
    let tracked_tasks = || tasks.iter().copied().filter(is_tracked);
    let chains = Chains::new(tracked_tasks());
    let mut positions = BTreeMap::new();
    for task in tracked_tasks() {
        let position = ChainPosition {
            after: task.run.rollout.after.clone(),
            triggering_outputs: task.run.rollout.order_only.then(|| task.output_dependencies().cloned().collect_set()),
            ancestors: chains.upstream_tasks(task).map(|ancestor| ancestor.name.clone()).collect_set(),
            is_pool: is_pool(task),
            keeps_instances: task.run.keeps_instances,
            per_service: task.run.per_service,
            exports_outputs: task.run.rollout.outputs,
            min_instances: task.guards.min_instances.map_or(0, |min| usize::try_from(min).unwrap_or(usize::MAX)),
            remove_within: task.run.rollout.remove_within,
            ..ChainPosition::with_queries(tracked_queries(task))
        };
        positions.insert(task.name.clone(), position);
    }
    for task in tracked_tasks() {
        let mut providers = BTreeSet::new();
        for name in task.depends_on() {
            let Some(position) = positions.get_mut(name) else { continue };
            position.dependents.insert(task.name.clone());
            if task.output_dependencies().any(|dependency| dependency == name) {
                position.exports_outputs = true;
                providers.extend(position.ancestors.iter().chain([name]).cloned());
            }
        }
        positions.entry(task.name.clone()).or_default().output_providers = providers;
        for ancestor in positions[&task.name].ancestors.clone() {
            if !positions[&ancestor].queries.is_empty() && !positions[&task.name].queries.is_empty() {
                positions.entry(ancestor.clone()).or_default().downstream.insert(task.name.clone());
                positions.entry(task.name.clone()).or_default().upstream.insert(ancestor);
            }
        }
    }
    positions
}

/// Returns the queries whose instances are recorded as applied. Instances that only trigger a task with `changes` are
/// left out, because its command must never be told to add or remove them.
fn tracked_queries(task: &TaskSpec) -> Vec<Query> {
    let inputs = task.input_service_queries();
    let is_tracked = |query: &Query| !task.run.lists_changes || inputs.iter().any(|(input, _)| input == query);
    task.queries().into_iter().filter(Query::lists_instances).filter(is_tracked).collect()
}

/// Whether a task needs a position even if no other task depends on it.
pub(super) fn needs_position(task: &TaskSpec) -> bool {
    let needs_applied_instances =
        task.is_pool() || task.run.lists_changes || task.run.keeps_instances || task.run.per_service;
    task.run.rollout.outputs || task.depends_on().next().is_some() || needs_applied_instances
}
