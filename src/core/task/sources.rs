//! The latest inputs of all tasks: the members, the source responses, and what chain ordering chose from them.
//!
//! This module determines which inputs a task receives and which are still missing. `tasks/inputs.rs` decides which
//! tasks a change triggers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::report::RunResult;
use super::task_states::TaskStates;
use super::{failing, guards};
use crate::definition::consul_query::ConsulQuery;
use crate::definition::fingerprint::digest;
use crate::definition::{
    Data, Fingerprint, Instance, Query, QueryFault, QueryResult, ResponseInfo, Site, TaskSpec, hashed_name,
};
use crate::rollout::failing::KeptByQuery;
use crate::rollout::pool_size::ServiceSizes;
use crate::rollout::wait::{PASSING, Waits};
use crate::rollout::{ChangedInputs, InstanceChanges, KeptInstances, RolloutOrder};
use crate::task::task_state::TaskState;
use crate::task::{Inputs, MemberInput, Obstacle, ObstacleKind, TaskName};

/// The latest inputs of all tasks.
#[derive(Debug, Default)]
pub(super) struct Sources {
    members: Option<Value>,
    /// A hash of the members.
    members_digest: u64,
    /// Chooses the instances and outputs of the tasks in chains.
    pub(super) order: RolloutOrder,
    /// The callers that are waiting for source data to be applied.
    pub(super) waits: Waits,
    /// The latest response to each query.
    data: BTreeMap<Query, QueryResult>,
    /// The responses with the failing instances that a task keeps, for each task that has all its responses.
    with_kept: BTreeMap<TaskName, KeptResults>,
    /// What the source knows about each of those responses.
    response_infos: BTreeMap<Query, ResponseInfo>,
    /// The queries whose next response may lack hidden instances, because an operator accepted that.
    accepted_hidden: BTreeSet<Query>,
    /// The queries whose wait for lost entries an override has ended, until their next response.
    ended_waits: BTreeSet<Query>,
    /// The queries whose source is withholding a loss until it has confirmed it.
    confirming: BTreeSet<Query>,
    /// The recent numbers of passing instances in each query's responses.
    service_sizes: BTreeMap<Query, ServiceSizes>,
    /// The name under which the agents register in Consul.
    own_service: String,
    /// The queries that are currently failing, and why.
    faults: BTreeMap<Query, QueryFault>,
    /// The number of times that each task's inputs have changed.
    versions: BTreeMap<TaskName, u64>,
}

/// One task's results for the queries of which it keeps failing instances.
pub(super) type KeptResults = BTreeMap<Query, QueryResult>;

/// The effect of storing a new input value.
pub(super) enum Update<T> {
    Unchanged,
    /// The first value arrived. This is not a trigger, and only unblocks the tasks that were waiting for it.
    First,
    /// The value changed. Contains the previous value.
    Changed(T),
}

impl Sources {
    // Updates.

    /// Stores the current members.
    pub(super) fn set_members(&mut self, members: &[MemberInput]) -> Update<Value> {
        let previous = self.members.replace(super::members::render(members));
        if previous == self.members {
            return Update::Unchanged;
        }
        self.members_digest = digest(&self.members);
        previous.map_or(Update::First, Update::Changed)
    }

    /// Stores a complete response to a query.
    pub(super) fn set_result(&mut self, query: &Query, data: &Arc<Data>, now: Duration) -> Update<QueryResult> {
        let (data, failing) = self.separate_failing(query, data);
        let cached = self.data.get(query);
        if cached.is_some_and(|cached| cached.data == data && cached.failing == failing) {
            return Update::Unchanged;
        }
        let result = QueryResult { failing, ..QueryResult::new(Arc::clone(&data), cached) };
        let previous = self.data.insert(query.clone(), result);
        self.service_sizes.entry(query.clone()).or_default().record(data.instances(), now);
        self.waits.record_result(query, previous.as_ref().map(|it| &*it.data), &data, now);
        previous.map_or(Update::First, Update::Changed)
    }

    /// Stores what the source knows about a response. Call it before [`Self::set_result`]. Returns whether the leader saw
    /// what the response lacks, if that no longer follows from the earlier responses.
    pub(super) fn set_response_info(&mut self, query: &Query, info: ResponseInfo) -> Option<bool> {
        let is_interrupted = info.follows_gap || !self.has_responded(query);
        if let Query::Consul(_) = query {
            self.own_service.clone_from(&info.own_service);
        }
        self.response_infos.insert(query.clone(), info);
        self.ended_waits.remove(query);
        if self.accepted_hidden.remove(query) { Some(true) } else { is_interrupted.then_some(false) }
    }

    /// Sets the failing instances that a task keeps, or `None` while one of its responses is missing. Returns the previous
    /// results, unless either decision is missing.
    pub(super) fn set_kept(&mut self, task: &TaskName, kept: Option<&KeptByQuery>) -> Option<KeptResults> {
        self.order.set_kept_failing(task, kept.unwrap_or(&KeptByQuery::new()));
        let previous = self.with_kept.remove(task);
        let merge = |(query, kept): (&Query, &Vec<Instance>)| {
            let response = &self.data[query];
            let old = previous.as_ref().and_then(|results| results.get(query)).unwrap_or(response);
            let data = failing::with_kept(query, response.data.instances().iter(), kept, &old.data);
            (query.clone(), QueryResult::new(data, Some(old)))
        };
        self.with_kept.insert(task.clone(), kept?.iter().map(merge).collect_map());
        previous
    }

    pub(super) fn set_confirming(&mut self, query: &Query, is_confirming: bool) {
        if is_confirming {
            self.confirming.insert(query.clone());
        } else {
            self.confirming.remove(query);
        }
    }

    /// Counts what the next responses to these queries lack as removed on purpose.
    pub(super) fn accept_hidden(&mut self, queries: &[Query]) {
        self.accepted_hidden.extend(queries.iter().cloned());
    }

    /// Returns those of these queries that wait for lost entries, and expects a response to each.
    pub(super) fn end_waits(&mut self, queries: &[Query]) -> BTreeSet<Query> {
        let is_waiting = |query: &&Query| self.faults.get(query).is_some_and(QueryFault::has_lost_entries);
        let waiting = queries.iter().filter(is_waiting).cloned().collect_set();
        self.ended_waits.extend(waiting.iter().cloned());
        waiting
    }

    /// Stores the failing queries. Returns both the previously and the currently failing ones.
    pub(super) fn set_faults(&mut self, faults: BTreeMap<Query, QueryFault>) -> Vec<Query> {
        if !self.faults.keys().eq(faults.keys()) {
            self.order.record_faults();
        }
        self.ended_waits.retain(|query| faults.get(query).is_none_or(QueryFault::has_lost_entries));
        let previous = std::mem::replace(&mut self.faults, faults);
        previous.into_keys().chain(self.faults.keys().cloned()).collect()
    }

    /// Recomputes the inputs of chained tasks. The task states provide what each task had applied before it joined its
    /// chain.
    pub(super) fn update_chain_inputs(&mut self, task_states: &TaskStates, now: Duration) -> Vec<ChangedInputs> {
        let may_have = |task: &TaskName| {
            let history = task_states.get(task)?.history.saved();
            let has_succeeded = history.events.iter().any(|event| event.result == RunResult::Success);
            has_succeeded.then_some(|instance: &Instance| history.last_success.may_have(instance))
        };
        self.order.set_one_offs(task_states.one_off_ids().map(|id| task_states[id].next_spec()));
        let changes = self.order.choose(&self.data, &|query| self.faults.contains_key(query), may_have, now);
        for change in &changes {
            if !change.queries.is_empty() || change.outputs_changed {
                self.increment_version(&change.task);
            }
        }
        changes
    }

    /// See [`RolloutOrder::find_outdated_choice`].
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn find_outdated_choice(&self) -> Option<&TaskName> {
        self.order.find_outdated_choice(&self.data, &|query| self.faults.contains_key(query))
    }

    /// Increments the version of a task's inputs.
    pub(super) fn increment_version(&mut self, task: &TaskName) {
        *self.versions.entry(task.clone()).or_default() += 1;
    }

    /// Drops a removed task, also from its chain.
    pub(super) fn remove_task(&mut self, task: &TaskSpec) {
        self.versions.remove(&task.name);
        self.with_kept.remove(&task.name);
        self.order.record_definition(task);
    }

    /// Drops the responses to all queries except these.
    pub(super) fn retain(&mut self, queries: &BTreeSet<Query>) {
        self.data.retain(|query, _| queries.contains(query));
        self.response_infos.retain(|query, _| queries.contains(query));
        self.accepted_hidden.retain(|query| queries.contains(query));
        self.ended_waits.retain(|query| queries.contains(query));
        self.confirming.retain(|query| queries.contains(query));
        self.service_sizes.retain(|query, _| queries.contains(query));
        self.waits.retain(queries);
    }

    /// Drops all responses, faults and active waits.
    pub(super) fn clear_results(&mut self) {
        self.data.clear();
        self.order.invalidate_all();
        self.response_infos.clear();
        self.with_kept.clear();
        self.accepted_hidden.clear();
        self.ended_waits.clear();
        self.service_sizes.clear();
        self.faults.clear();
        self.waits = Waits::default();
    }

    // Lookups.

    /// Whether the response to this query is withheld because its source may be filtering results.
    pub(super) fn is_result_withheld(&self, query: &Query) -> bool {
        self.faults.get(query).is_some_and(|fault| fault.may_be_filtered)
    }

    /// Whether a query's latest response may be one step of a larger loss, which a guard should see as a whole.
    pub(super) fn may_be_collapsing(&self, query: &Query, now: Duration) -> bool {
        self.confirming.contains(query) || self.service_sizes.get(query).is_some_and(|sizes| sizes.has_halved(now))
    }

    /// Returns the query result used by runs, guards and the sync check.
    pub(super) fn result(&self, spec: &TaskSpec, query: &Query) -> Option<&QueryResult> {
        let latest = self.latest_result(spec, query)?;
        let with_kept = || self.with_kept.get(&spec.name)?.get(query);
        Some(self.order.result(&spec.name, query).or_else(with_kept).unwrap_or(latest))
    }

    /// Returns the source's latest response to this query.
    pub(super) fn response(&self, query: &Query) -> Option<&QueryResult> {
        self.data.get(query)
    }

    /// Returns the source's latest response, before chain ordering. For an unresponsive pool source, returns what the
    /// task last applied.
    pub(super) fn latest_result(&self, spec: &TaskSpec, query: &Query) -> Option<&QueryResult> {
        self.data.get(query).or_else(|| self.order.fallback(&spec.name, query).filter(|_| spec.is_pool()))
    }

    /// Returns the responses to these queries that wait for lost entries.
    pub(super) fn withheld_results(&self, queries: &[Query]) -> BTreeMap<Query, QueryResult> {
        let withheld = |query: &Query| {
            let (data, failing) = self.separate_failing(query, self.faults.get(query)?.incomplete_data.as_ref()?);
            Some((query.clone(), QueryResult { failing, ..QueryResult::new(data, None) }))
        };
        queries.iter().filter_map(withheld).collect_map()
    }

    /// Whether a task names this service, or has found it through a regexp, now or in its latest attempt.
    pub(super) fn has_service(&self, task_state: &TaskState, service: &str) -> bool {
        let is_same = |name: &String| name.eq_ignore_ascii_case(service);
        let lists = |result: &QueryResult| {
            let failing = result.failing.iter().map(|(_, instance)| instance);
            result.data.instances().iter().chain(failing).any(|instance| is_same(&instance.name))
                || matches!(&*result.data, Data::Catalog(services) if services.keys().any(is_same))
        };
        let has = |query: &Query| match query.service_names() {
            Some(names) => names.into_iter().any(is_same),
            None => self.response(query).is_some_and(lists),
        };
        let seen_names = &task_state.history.attempts().latest.seen_names;
        task_state.definition.queries.iter().any(has)
            || seen_names.iter().flat_map(|(_, names)| &names.services).any(is_same)
    }

    /// Returns what the source knows about its latest response to this query.
    pub(super) fn response_info(&self, query: &Query) -> Option<&ResponseInfo> {
        self.response_infos.get(query)
    }

    /// Whether the response that ends a wait for lost entries has not arrived yet.
    pub(super) fn expects_response(&self, task_state: &TaskState) -> bool {
        task_state.definition.queries.iter().any(|query| self.ended_waits.contains(query))
    }

    /// Whether a service in a query's result shows that the query still finds something. Consul and the agents register
    /// themselves, so a regexp that matches them would never be empty.
    pub(super) fn counts(&self, query: &Query, service: &str) -> bool {
        !matches!(query, Query::Consul(ConsulQuery::Services(_) | ConsulQuery::Catalog(_)))
            || service != "consul" && !service.eq_ignore_ascii_case(&self.own_service)
    }

    /// Returns the hashed names of the instances that a task's run would receive, and that [count](Self::counts).
    pub(super) fn counted_inputs(&self, task_state: &TaskState) -> impl Iterator<Item = u64> {
        task_state.definition.input_queries.iter().flat_map(move |query| {
            let instances =
                self.result(&task_state.definition.spec, query).into_iter().flat_map(QueryResult::named_instances);
            instances.filter(move |(_, instance)| self.counts(query, &instance.name)).map(|(name, _)| name)
        })
    }

    /// Whether the source has responded to this query since this agent became the leader.
    pub(super) fn has_responded(&self, query: &Query) -> bool {
        self.data.contains_key(query)
    }

    /// Whether a task has data for this query that its source does not confirm.
    pub(super) fn is_stale(&self, spec: &TaskSpec, query: &Query) -> bool {
        (self.faults.contains_key(query) || !self.has_responded(query)) && self.latest_result(spec, query).is_some()
    }

    /// The number of distinct instances in the latest responses to these queries, before chain ordering. `None` if no
    /// query lists instances, or one of them has no response.
    pub(super) fn discovered_count(&self, queries: &[Query]) -> Option<usize> {
        let results = queries.iter().filter(|query| query.lists_instances()).map(|query| self.data.get(query));
        match results.collect::<Option<Vec<_>>>()?.as_slice() {
            [] => None,
            [result] => Some(result.hashes.len()),
            results => Some(results.iter().flat_map(|it| &it.hashes).map(|(name, _)| *name).collect_set().len()),
        }
    }

    /// The sites with a stale query of this task, if it is a pool.
    pub(super) fn stale_sites(&self, task_state: &TaskState) -> Vec<Site> {
        let spec = &task_state.definition.spec;
        if !spec.is_pool() {
            return Vec::new();
        }
        let stale_queries = task_state.definition.queries.iter().filter(|query| self.is_stale(spec, query));
        stale_queries.map(Query::site).collect_set().into_iter().collect()
    }

    /// Hashed names of the instances that only stale queries of this task list, if it is a pool.
    pub(super) fn stale_instances(&self, spec: &TaskSpec) -> BTreeSet<u64> {
        let (stale, live): (Vec<_>, Vec<_>) = spec.queries().into_iter().partition(|query| self.is_stale(spec, query));
        if stale.is_empty() || !spec.is_pool() {
            return BTreeSet::new();
        }
        let names = |queries: &[Query]| {
            let results = queries.iter().flat_map(|query| [self.result(spec, query), self.latest_result(spec, query)]);
            results.flatten().flat_map(|it| &it.hashes).map(|(name, _)| *name).collect_set()
        };
        &names(&stale) - &names(&live)
    }

    /// Returns a counter that increases with each change to a task's inputs, even one that reverts the previous change.
    pub(super) fn version(&self, task: &str) -> u64 {
        self.versions.get(task).copied().unwrap_or_default()
    }

    /// Returns a hash of the current data that a task's condition watches, for the sync check. Health check output is
    /// excluded.
    pub(super) fn digest(&self, spec: &TaskSpec) -> u64 {
        let members = if spec.condition.watches_members() { self.members_digest } else { 0 };
        let queries = spec.condition.queries();
        let results = queries.iter().filter_map(|query| self.result(spec, query)).map(|it| it.digest_for(spec));
        if spec.condition.has_multiple_blocks() {
            // A sum would not change when data moves from one block to another.
            digest(&results.chain([members]).collect::<Vec<_>>())
        } else {
            results.fold(members, u64::wrapping_add)
        }
    }

    /// Returns the latest known inputs for a task with this definition.
    pub(super) fn inputs_for(&self, spec: &TaskSpec) -> Inputs {
        let data = spec.queries().into_iter().filter_map(|query| {
            let data = Arc::clone(&self.result(spec, &query)?.data);
            Some((query, data))
        });
        let outputs =
            spec.output_dependencies().filter_map(|task| Some((task.clone(), self.order.outputs(task)?.clone())));
        let exports_outputs = spec.run.rollout.outputs || self.order.exports_outputs(&spec.name);
        Inputs {
            members: if spec.uses_members() { self.members.clone() } else { None },
            data: data.collect_map(),
            outputs: outputs.collect_map(),
            exports_outputs,
            own_outputs: None,
        }
    }

    /// Like [`Self::inputs_for`], with `kept` in place of the listed instances.
    pub(super) fn run_inputs(&self, spec: &TaskSpec, kept: Option<&KeptInstances>) -> Inputs {
        let mut inputs = self.inputs_for(spec);
        inputs.data.extend(kept.into_iter().flat_map(KeptInstances::results));
        inputs
    }

    /// Returns the instances that the current or next attempt must add and remove, if the task has `changes`.
    pub(super) fn instance_changes(
        &self,
        task_state: &TaskState,
        kept: Option<&KeptInstances>,
    ) -> Option<InstanceChanges> {
        self.order.instance_changes(&task_state.definition.spec, kept, super::incremental::adds_all(task_state))
    }

    /// Returns an obstacle for the first input that a task is missing.
    pub(super) fn missing_input(&self, task_state: &TaskState) -> Option<Obstacle> {
        if task_state.definition.spec.uses_members() && self.members.is_none() {
            return Some(ObstacleKind::NoInputs.self_clearing("waiting for the initial member list"));
        }
        let queries = task_state.next_queries();
        let Some(query) = queries.iter().find(|query| self.result(task_state.next_spec(), query).is_none()) else {
            // A task with several sites keeps applying without one of them.
            let waits = task_state.requests.needs_current_inputs
                && queries.iter().any(|query| self.faults.contains_key(query))
                && self.stale_sites(task_state).is_empty();
            return waits
                .then(|| ObstacleKind::NoInputs.self_clearing("waiting for current data to replace the lost state"));
        };
        let reason = self.faults.get(query).map_or_default(|reason| format!(": {reason}"));
        Some(
            ObstacleKind::NoInputs
                .self_clearing(format!("waiting for the first response from {} for {query}{reason}", query.source())),
        )
    }

    /// Returns an obstacle that lists a task's stale sites and its first failing query.
    pub(super) fn failing_query(&self, task_state: &TaskState) -> Option<Obstacle> {
        let sites: Vec<String> = self.stale_sites(task_state).iter().map(ToString::to_string).collect();
        let stale_message = (!sites.is_empty()).then(|| format!("the data from {} is stale", sites.join(" and ")));
        let fault = task_state.definition.queries.iter().find_map(|query| self.faults.get_key_value(query));
        let cause =
            fault.map(|(query, reason)| format!("no current data from {} for {query}: {reason}", query.source()));
        let text = stale_message.into_iter().chain(cause).reduce(|stale, cause| format!("{stale}: {cause}"))?;
        Some(match fault {
            Some((_, fault)) if fault.has_lost_entries() => Obstacle {
                alerts_when_overdue: true,
                ..ObstacleKind::SourceFailing.cleared_by(guards::override_command(task_state.name()), text)
            },
            _ => ObstacleKind::SourceFailing.self_clearing(text),
        })
    }

    /// Returns why a task's missing response may never arrive.
    pub(super) fn missing_input_error(&self, task_state: &TaskState) -> Option<String> {
        let queries = task_state.next_queries();
        let mut missing = queries.iter().filter(|query| self.result(task_state.next_spec(), query).is_none());
        missing.find_map(|query| {
            Some(format!("unable to retrieve data from {}: {query}: {}", query.source(), self.faults.get(query)?))
        })
    }

    /// Returns a hash of everything that a task's condition watches, to detect any trigger after a cancellation.
    pub(super) fn watched_data_fingerprint(&self, spec: &TaskSpec) -> Fingerprint {
        let mut hasher = blake3::Hasher::new();
        for query in spec.condition.queries() {
            hasher.update(format!("{query}={:?};", self.result(spec, &query).map(|it| &it.data)).as_bytes());
        }
        if spec.condition.watches_members() {
            hasher.update(format!("{:?}", self.members).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    /// Hashed names of all instances that a task uses or watches.
    pub(super) fn instances(&self, spec: &TaskSpec) -> BTreeSet<u64> {
        spec.queries()
            .iter()
            .filter_map(|query| self.result(spec, query))
            .flat_map(|it| &it.hashes)
            .map(|(name, _)| *name)
            .collect_set()
    }

    /// Splits a response into the data for tasks and the [`QueryResult::failing`] instances.
    fn separate_failing(&self, query: &Query, data: &Arc<Data>) -> (Arc<Data>, Vec<(u64, Instance)>) {
        let (failing, selected): (Vec<_>, Vec<_>) = data.instances().iter().partition(|instance| instance.is_failing);
        if failing.is_empty() {
            return (Arc::clone(data), Vec::new());
        }
        let as_passing = |instance: &Instance| {
            (hashed_name(instance), Instance { status: PASSING.to_owned(), is_failing: false, ..instance.clone() })
        };
        let selected = Data::Services(Arc::new(selected.into_iter().cloned().collect()));
        let counted = failing.into_iter().filter(|instance| self.counts(query, &instance.name));
        (Arc::new(selected), counted.map(as_passing).collect())
    }
}
