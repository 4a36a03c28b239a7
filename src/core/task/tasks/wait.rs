//! Collects the task state that [`crate::rollout::wait`] needs to respond to its callers.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use quorate_proto::Epoch;

use crate::access::{Role, ScopedRoles};
use crate::definition::spec::Condition;
use crate::definition::{Instance, PodEndpoints, Presence, Query, SourceId, TaskSpec};
use crate::rollout::chain::has_instances;
use crate::rollout::device::{Device, InstanceList, RoutingFields, routing_fields};
use crate::rollout::preview::{AppliedInstances, empty_service_warnings};
use crate::rollout::wait::{
    self, Candidates, Goal, InstanceLocation, InstanceName, LastListing, PoolQuery, TaskWaitInfo, WaitError, WaitPoll,
    WaitStatus,
};
use crate::task::explain::{KnownInstances, TaskInstances};
use crate::task::holds::Holds;
use crate::task::run_search::TaskRuns;
use crate::task::sources::Sources;
use crate::task::task_state::{Moment, TaskState};
use crate::task::task_states::TaskStates;
use crate::task::{ChangeAction, StartAttempt};

/// Handles `task wait` requests and instance lookups.
pub(crate) struct WaitHandler<'a> {
    pub(super) epoch: Option<Epoch>,
    pub(super) task_states: &'a TaskStates,
    pub(super) holds: &'a Holds,
    pub(super) sources: &'a mut Sources,
}

impl WaitHandler<'_> {
    /// Returns the progress of the tasks that a caller is waiting for. This starts no run.
    pub(crate) fn poll(&mut self, request: &WaitPoll, at: Moment) -> Result<WaitStatus, WaitError> {
        let mut waits = std::mem::take(&mut self.sources.waits);
        let existing = self.task_states.iter().filter(|task_state| task_state.definition.exists());
        let specs: Vec<_> = existing.map(|task_state| &*task_state.definition.spec).collect();
        let status = wait::select(request, &specs).and_then(|selected| {
            let ids = selected.iter().filter_map(|spec| self.task_states.id_by_name(&spec.name));
            let task_states: Vec<_> = ids.map(|id| &self.task_states[id]).collect();
            let candidates = request.goal.instance().map_or_default(|_| self.candidates_with_history(&task_states));
            let name = request.goal.instance().map(|name| waits.resolve(name, &candidates));
            let mut facts: Vec<_> =
                task_states.iter().map(|task_state| self.facts(task_state, name.as_ref())).collect();
            if name.as_ref().is_some_and(InstanceName::may_be_unknown_pod) {
                for (facts, task_state) in facts.iter_mut().zip(&task_states) {
                    let seems_removed = facts.presence == Presence::Absent && !facts.is_current;
                    if seems_removed && waits.has_unnamed_pod(&self.candidates(&[task_state])) {
                        facts.presence = Presence::Unknown;
                    }
                }
            }
            let status = waits.poll(request, name.as_ref(), &facts, &candidates, at.mono)?;
            let was_removed =
                !status.is_seen && task_states.iter().any(|task_state| has_named_removal(task_state, request));
            Ok(if was_removed { WaitStatus { is_seen: true, hint: None, ..status } } else { status })
        });
        self.sources.waits = waits;
        status
    }

    /// Takes the queries that must be refreshed before the pending waits can complete.
    pub(crate) fn poll_refresh(&mut self) -> BTreeSet<Query> {
        self.sources.waits.poll_refresh()
    }

    /// Records that the response to this query is no older than the refresh requested at the given time.
    pub(crate) fn record_fresh(&mut self, query: &Query, requested_at: Duration) {
        self.sources.waits.record_fresh(query, requested_at);
    }

    /// Stores the pods behind an inventory's instances, so that callers can refer to an instance by its pod.
    pub(crate) fn record_pods(&mut self, source: SourceId, endpoints: PodEndpoints) {
        self.sources.waits.record_pods(source, endpoints);
    }

    /// Returns which of a caller's tasks have an instance.
    pub(crate) fn locate(&self, name: &InstanceName, roles: &ScopedRoles) -> Result<Vec<InstanceLocation>, WaitError> {
        let visible =
            self.task_states.iter().filter(|it| it.definition.exists() && roles.allows_task(Role::Read, it.name()));
        let task_states: Vec<_> = visible.collect();
        let name = self.sources.waits.resolve(name, &self.candidates(&task_states));
        let facts: Vec<_> = task_states.iter().map(|task_state| self.facts(task_state, Some(&name))).collect();
        let has_service = |task: &str, service: &str| {
            self.task_states.get(task).is_some_and(|task_state| self.sources.has_service(task_state, service))
        };
        self.sources.waits.locate(&name, &facts, roles, has_service)
    }

    /// Returns what the selected tasks know about each instance with this name. Without patterns, selects all tasks that
    /// have instances.
    pub(crate) fn explain(
        &self,
        name: &InstanceName,
        patterns: Vec<String>,
        roles: ScopedRoles,
    ) -> Result<KnownInstances, WaitError> {
        let existing = self.task_states.iter().filter(|task_state| task_state.definition.exists());
        let mut specs: Vec<_> = existing.map(|task_state| &*task_state.definition.spec).collect();
        let request = WaitPoll { id: String::new(), goal: Goal::Applied, patterns, roles, was_seen: false };
        if !request.patterns.is_empty() {
            specs = wait::select(&request, &specs)?;
        }
        specs.retain(|spec| has_instances(spec) && request.roles.allows_task(name.required_role(), &spec.name));
        let task_states: Vec<_> = specs.iter().filter_map(|spec| self.task_states.get(&spec.name)).collect();
        let waits = &self.sources.waits;
        let candidates = self.candidates(&task_states);
        let name = waits.resolve(name, &candidates);
        let facts: Vec<_> = task_states.iter().map(|task_state| self.facts(task_state, Some(&name))).collect();
        let hint = waits.check_explainable(&name, &request, &facts, &candidates)?;
        let task_instances = |(task_state, facts): (&&TaskState, &TaskWaitInfo<'_>)| {
            let queries: Vec<_> = facts.queries.iter().copied().filter(|query| query.lists_instances()).collect();
            let results: Vec<_> =
                queries.iter().filter_map(|query| self.sources.latest_result(facts.spec, query)).collect();
            let services = results.iter().flat_map(|result| result.data.instances()).map(|instance| &instance.name);
            let device = self.device(task_state, |instance| name.matches(instance));
            let located = device.locate(&facts.listed, |instance| name.matches(instance)).into_iter();
            TaskInstances {
                task: facts.spec.name.clone(),
                services: services.collect_set().into_iter().cloned().collect(),
                has_all_results: results.len() == queries.len(),
                located: located
                    .map(|(instance, presence, is_listed)| (instance.clone(), presence, is_listed))
                    .collect(),
                kept_failing: self
                    .sources
                    .order
                    .kept_failing(&facts.spec.name)
                    .chain(task_state.failing.names().iter().copied())
                    .collect_set(),
                departed: waits.departed(&name, &queries),
                other_presence: device.presence(|_| false, &[]),
                queries: queries.into_iter().cloned().collect(),
            }
        };
        let tasks = task_states.iter().zip(&facts).map(task_instances).collect();
        Ok(KnownInstances { name, roles: request.roles, tasks, hint })
    }

    /// Lists up to `limit` of a task's instances, each with whether a wait would consider it applied.
    pub(crate) fn instances(&self, task: &str, limit: usize) -> InstanceList {
        let Some(task_state) = self.task_states.get(task) else { return InstanceList::default() };
        let definition = &task_state.definition;
        let queries = definition.queries.iter().filter(|query| query.lists_instances());
        let sources: Vec<_> =
            queries.map(|query| Some(self.sources.latest_result(&definition.spec, query)?.data.instances())).collect();
        // A task that stopped watching instances keeps its old baseline.
        let baseline = task_state.history.saved().last_success.baseline().filter(|_| !sources.is_empty());
        self.device(task_state, |_| true).list(&sources, baseline.unwrap_or(&BTreeSet::new()), limit)
    }

    /// Returns the paragraphs that a command's plan has about the instances of this attempt.
    pub(crate) fn preview(&self, start: &StartAttempt) -> Vec<String> {
        let latest = |spec: &TaskSpec, query: &Query| Some(self.sources.latest_result(spec, query)?.data.instances());
        // A task that stopped watching instances keeps its old baseline.
        let task_state =
            self.task_states.get(&start.task).filter(|it| it.definition.queries.iter().any(Query::lists_instances));
        if task_state.is_none() && !start.spec.queries().iter().any(Query::lists_instances) {
            return Vec::new();
        }
        let applied = task_state.map_or_else(AppliedInstances::default, |it| AppliedInstances {
            versions: self.device(it, |_| true).versions,
            baseline: it.history.saved().last_success.baseline(),
            listed: it
                .definition
                .queries
                .iter()
                .filter_map(|query| latest(&it.definition.spec, query))
                .flatten()
                .collect(),
        });
        let planned: Vec<_> = start.inputs.data.values().flat_map(|data| data.instances()).collect();
        let mut paragraphs = vec![applied.describe_changes(&planned)];
        paragraphs.extend(empty_service_warnings(&start.spec, |query| latest(&start.spec, query)));
        paragraphs
    }

    /// The instances that these tasks may have, and those that their sources list.
    fn candidates<'a>(&'a self, task_states: &[&'a TaskState]) -> Candidates<'a> {
        let mut queries = BTreeSet::new();
        let mut instances = Vec::new();
        for task_state in task_states {
            let new_queries = task_state.definition.queries.iter().filter(|query| queries.insert(*query));
            let results =
                new_queries.filter_map(|query| self.sources.latest_result(&task_state.definition.spec, query));
            instances.extend(results.flat_map(|result| result.data.instances()));
            instances
                .extend(task_state.applied().instances().chain(self.sources.order.possibly_applied(task_state.name())));
        }
        Candidates {
            tasks: task_states.iter().map(|task_state| task_state.name().as_str()).collect(),
            queries,
            instances,
            ..Candidates::default()
        }
    }

    /// Like [`Self::candidates`], with the removals that this leader may not have seen.
    fn candidates_with_history<'a>(&'a self, task_states: &[&'a TaskState]) -> Candidates<'a> {
        let mut candidates = self.candidates(task_states);
        for events in task_states.iter().map(|task_state| &task_state.history.saved().events) {
            let own_runs = events.iter().take_while(|event| Some(Epoch(event.epoch)) == self.epoch).count();
            // The first run of a term applies what changed before it.
            let earlier_runs = events.iter().skip(own_runs.saturating_sub(1));
            for changes in earlier_runs.filter_map(|event| event.input_changes.as_deref()) {
                candidates.removed_ids.extend(changes.removed_ids());
                candidates.services_with_unlisted_removals.extend(changes.services_with_unlisted_removals());
            }
        }
        candidates
    }

    /// What a task has applied and what its sources list. With a name, also whether the task has that instance.
    fn facts<'a>(&'a self, task_state: &'a TaskState, name: Option<&InstanceName>) -> TaskWaitInfo<'a> {
        let order = &self.sources.order;
        let applied = task_state.applied();
        let spec = &*task_state.definition.spec;
        let watched_queries = spec.condition.queries().into_iter().collect_set();
        let queries: Vec<&Query> = task_state
            .definition
            .queries
            .iter()
            .filter(|it| it.lists_instances() || watched_queries.contains(it))
            .collect();
        let results = queries.iter().filter_map(|query| self.sources.latest_result(spec, query));
        let current_instances = results.flat_map(|result| result.data.instances());

        let kept = task_state.failing.by_query().values().flatten();
        // Instances from a `module_input` do not put a task out of sync, so they are compared here.
        let has_inputs = queries.iter().all(|query| watched_queries.contains(query))
            || applied.inputs_taken_at().is_some()
                && routing_field_set(applied.instances()) == routing_field_set(current_instances.clone().chain(kept));
        let is_in_sync = applied.difference().is_none() && order.deferred(task_state.name()).is_empty();
        let mut facts = TaskWaitInfo {
            spec,
            pool: if spec.is_pool() {
                queries.iter().map(|query| self.pool_query(spec, query, name)).collect()
            } else {
                Vec::new()
            },
            queries: queries.clone(),
            is_current: is_in_sync && has_inputs,
            is_incomplete: task_state.conflicts.obstacle().is_some()
                || task_state.has_report(order)
                || task_state.has_only_kept(),
            may_have_diverged: self.may_have_diverged(task_state),
            is_untriggered: is_in_sync && !has_inputs,
            inputs_captured_at: applied.inputs_taken_at(),
            deferred_since: order.deferred_since(task_state.name()),
            listed: Vec::new(),
            applied: Vec::new(),
            presence: Presence::Unknown,
        };
        let Some(name) = name else { return facts };

        let device = self.device(task_state, |it| name.matches(it));
        facts.listed = current_instances.filter(|it| name.matches(it)).collect();
        facts.presence = device.presence(|it| name.matches(it), &facts.listed);
        facts.applied = device.instances().filter(|it| name.matches(it)).collect();
        facts
    }

    fn pool_query<'a>(&self, spec: &TaskSpec, query: &'a Query, name: Option<&InstanceName>) -> PoolQuery<'a> {
        let instances = self.sources.latest_result(spec, query).map(|result| result.data.instances());
        let lacks_pod_names = matches!(query, Query::Inventory(_)) && !self.sources.has_responded(query);
        let listing = match (instances, name) {
            (None, _) => LastListing::Missing,
            (Some(source_instances), Some(name)) if source_instances.iter().any(|it| name.matches(it)) => {
                LastListing::Listed
            }
            (Some(source_instances), Some(name))
                if lacks_pod_names
                    && name.may_be_unknown_pod()
                    && source_instances.iter().any(Instance::may_be_pod) =>
            {
                LastListing::UnnamedPods
            }
            _ => LastListing::NotListed,
        };
        PoolQuery { query, is_stale: self.sources.is_stale(spec, query), listing }
    }

    /// What a task's device may have. Instances that are not relevant may be omitted.
    fn device<'a>(&'a self, task_state: &'a TaskState, is_relevant: impl Fn(&Instance) -> bool) -> Device<'a> {
        // The cluster stores the instances of a chain, so a new leader knows them too.
        let versions = match self.sources.order.applied(task_state.name(), is_relevant) {
            Some(possible) => {
                let certain = possible.iter().filter(|(_, is_certain)| *is_certain).map(|(it, _)| *it).collect();
                vec![Some(possible.into_iter().map(|(it, _)| it).collect()), Some(certain)]
            }
            None => task_state.applied().versions(),
        };
        Device {
            versions,
            rendered: self.rendered(task_state),
            unready: task_state.history.unready(),
            may_have_diverged: self.may_have_diverged(task_state),
        }
    }

    fn may_have_diverged(&self, task_state: &TaskState) -> bool {
        task_state.history.attempts().has_stale_run() || self.holds.may_have_stale_state(task_state.name())
    }

    /// The instances of the last successful apply in the order of their `condition` blocks, if there are several.
    fn rendered(&self, task_state: &TaskState) -> Vec<&Instance> {
        let condition = &task_state.definition.spec.condition;
        if !condition.has_multiple_blocks() {
            return Vec::new();
        }
        let is_rendered = |block: &&Condition| matches!(block, Condition::Services { use_as_module_input: true, .. });
        let queries = condition.blocks().iter().filter(is_rendered).flat_map(Condition::queries);
        let applied = self.sources.order.last_applied(task_state.name()).collect_map();
        queries.filter_map(|query| applied.get(&query).copied()).flatten().collect()
    }
}

/// Whether a stored run names the removal that a caller waits for. A new leader may know the instance from nothing else.
fn has_named_removal(task_state: &TaskState, request: &WaitPoll) -> bool {
    let Goal::Removed(name) = &request.goal else { return false };
    let runs = TaskRuns::new(&task_state.history.saved().events);
    runs.causes()
        .any(|cause| cause.change == ChangeAction::Removed && cause.has_name(name, task_state.name(), &request.roles))
}

fn routing_field_set<'a>(instances: impl Iterator<Item = &'a Instance>) -> BTreeSet<RoutingFields<'a>> {
    instances.map(routing_fields).collect_set()
}
