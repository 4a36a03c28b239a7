//! How `after` and `module_input "outputs"` determine a task's inputs and when it is due.
//!
//! Additions flow forward and removals backward. A later task receives a new instance once the earlier tasks are
//! guaranteed to have it, and an earlier task retains a removed instance while a later task may still have it
//! (`choice.rs`). This only affects the choice of inputs, so no task waits for another task's run to finish.
//!
//! Pools are tracked here even outside of a chain, because they need the same record of applied instances
//! (`fallback.rs`). So are tasks with `changes` (`changes.rs`), `guard_mode = "keep"` (`kept.rs`) or `per_service`.
//!
//! # Invariant
//!
//! If a task is guaranteed to have an instance that a later task may have, each of its applies includes that instance.
//! The exceptions are an expired `remove_within`, and an old address that `min_instances` prevents the later task from
//! dropping.

mod affected;
mod changes;
mod choice;
mod failing;
mod fallback;
mod kept;
mod position;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::Epoch;

use self::affected::ChoiceIndex;
pub use self::changes::{ChangedInstance, InstanceChanges};
pub use self::choice::DeferredChanges;
use self::choice::{Chooser, ChosenInstances};
use self::failing::KeptListings;
pub(super) use self::fallback::RESPONSE_TIMEOUT;
use self::fallback::{Fallbacks, inherited_instances};
pub(crate) use self::kept::KeptInstances;
use self::position::{ChainPosition, chain_positions, needs_position};
use super::Outputs;
use super::instances::{IdSet, Instances};
use super::progress::{
    self, ChainAttempt, DependencyProgress, Effect, InstancesByQuery, KeepHashes, ListedInstance, Provenance,
};
use crate::definition::{Data, FailedServices, Instance, Query, QueryResult, ReportedReasons, TaskSpec, hashed_name};
use crate::extensible::UnknownFields;
use crate::ids::{RunId, TaskName};
use crate::rules::{Rule, Rules};

/// The latest response to each query.
type ResultsByQuery = BTreeMap<Query, QueryResult>;

/// The leader's view of pools, chained tasks, and tasks that export outputs.
#[derive(Debug, Default)]
pub struct RolloutOrder {
    rules: Rules,
    epoch: Epoch,
    /// Whether the chain positions reflect the current task definitions.
    has_current_positions: bool,
    are_fallbacks_disabled: bool,
    nodes: BTreeMap<TaskName, DependencyNode>,
    /// The names that tasks depend on, whether or not such a task exists.
    dependencies: BTreeSet<TaskName>,
    /// The tasks that consume outputs.
    output_consumers: Vec<TaskName>,
    /// The tasks by their [`DependencyNode::timer`].
    timers: BTreeSet<(Duration, TaskName)>,
    /// The instances in the latest response to each query of the tracked tasks.
    source_instances: BTreeMap<Query, Instances>,
    /// The instance queries of each pending one-off run of a pool, such as the plan of a deployment.
    one_offs: Vec<(TaskName, Vec<Query>)>,
    /// When inputs were last chosen. Inputs are chosen before each run starts.
    now: Duration,
    /// Tasks whose inputs must be chosen again.
    outdated: BTreeSet<TaskName>,
    index: ChoiceIndex,
    /// The last inputs of the outdated tasks that have left their chain.
    unchained_results: BTreeMap<TaskName, ResultsByQuery>,
    /// Tasks whose progress must be written, or deleted.
    unsaved: BTreeSet<TaskName>,
}

/// The ordering state of one task.
#[derive(Debug, Default)]
struct DependencyNode {
    position: ChainPosition,
    progress: DependencyProgress,
    /// What the next leader would load, if that is known.
    saved_progress: Option<DependencyProgress>,
    /// The IDs of the instances that the task is guaranteed to have and may have, cached from `progress`.
    definitely_applied: IdSet,
    possibly_applied: IdSet,
    /// The chosen inputs, or `None` while a query response is missing.
    choice: Option<ChosenInstances>,
    chosen_at: Duration,
    /// When the inputs are chosen again for the changes of later tasks since `chosen_at`.
    collects_until: Option<Duration>,
    fallbacks: Fallbacks,
    failing: KeptListings,
    /// When the inputs must be chosen again, because one of the delays above expires.
    timer: Option<Duration>,
    outputs_changed: bool,
    /// The successful runs of earlier tasks that have already triggered this task.
    notified_successes: BTreeMap<TaskName, RunId>,
    /// The input times of the current, last finished, and last successful attempts that this leader started.
    running_attempt: Option<InputTimes>,
    last_attempt: Option<InputTimes>,
    last_success: Option<InputTimes>,
}

/// Instances that take the place of a query's response for one task, in the forms for ordering and for runs.
#[derive(Debug)]
struct Listing {
    instances: Instances,
    result: QueryResult,
}

impl Listing {
    fn new(instances: Instances, previous: Option<&QueryResult>) -> Self {
        let result = QueryResult::new(Arc::new(Data::Services(Arc::clone(&instances.list))), previous);
        Self { instances, result }
    }
}

/// When an attempt got its inputs, and how current they were.
#[derive(Debug, Clone, Copy)]
struct InputTimes {
    chosen_at: Duration,
    /// The time of the oldest source change that was deferred.
    deferred_since: Option<Duration>,
    /// See [`RolloutOrder::replaced_count`].
    replaced_count: usize,
}

/// What changed when a task's inputs were recomputed.
#[derive(Debug, Default)]
pub struct ChangedInputs {
    /// The affected task.
    pub task: TaskName,
    /// The queries whose result changed for this task.
    pub queries: BTreeSet<Query>,
    /// Whether one of those results changed in more than the output of health checks.
    pub alters_inputs: bool,
    /// Whether the task gained or lost an instance, provided that other tasks in its chain also have instances.
    pub instances_changed: bool,
    /// Whether the outputs of a dependency changed.
    pub outputs_changed: bool,
    /// Whether a query started or stopped falling back to its last applied instances.
    pub fallbacks_changed: bool,
    /// Whether an earlier task has a new successful run that triggers this task.
    pub is_due: bool,
}

impl ChangedInputs {
    /// Adds a query if its result changed.
    fn compare(&mut self, query: &Query, old: Option<&QueryResult>, new: &QueryResult) {
        if old.is_none_or(|old| old.data != new.data) {
            self.queries.insert(query.clone());
            self.alters_inputs |= old.is_none_or(|old| old.digest != new.digest);
        }
    }
}

impl RolloutOrder {
    /// Loads each task's dependency state at the start of a leadership term. Records older than
    /// `restore_epoch` come from a snapshot.
    pub fn new(
        stored: BTreeMap<TaskName, DependencyProgress>,
        epoch: Epoch,
        restore_epoch: Epoch,
        rules: Rules,
    ) -> Self {
        let node = |(task, progress): (TaskName, DependencyProgress)| {
            let mut node = DependencyNode::default();
            node.load(progress, restore_epoch);
            node.saved_progress = Some(node.progress.clone());
            (task, node)
        };
        Self { rules, epoch, nodes: stored.into_iter().map(node).collect_map(), ..Self::default() }
    }

    /// Returns what a tracked task has applied.
    pub(crate) fn progress(&self, task: &str) -> Option<&DependencyProgress> {
        Some(&self.nodes.get(task)?.progress)
    }

    /// Loads the progress of one task during a leadership term, as [`Self::new`] does.
    pub(crate) fn restore(&mut self, task: &TaskName, progress: DependencyProgress, restore_epoch: Epoch) {
        self.nodes.entry(task.clone()).or_default().load(progress, restore_epoch);
        self.has_current_positions = false;
        self.update(task, |_| ());
        self.require_save(task);
    }

    /// Makes pools wait for every source. `start -once` and `-inspect` must not report success for stale data.
    pub fn disable_fallbacks(&mut self) {
        self.are_fallbacks_disabled = true;
    }

    /// Invalidates the chain positions if they depend on this task, which was added, changed or removed.
    pub fn record_definition(&mut self, task: &TaskSpec) {
        // The record of a removed task is deleted.
        self.forget_saved(&task.name);
        if needs_position(task) || self.nodes.contains_key(&task.name) || self.dependencies.contains(&task.name) {
            self.has_current_positions = false;
        }
    }

    /// Whether [`Self::compute_positions`] has been called since the last change to a chain or pool.
    pub fn has_current_positions(&self) -> bool {
        self.has_current_positions
    }

    /// Recomputes the chain positions from the complete list of tasks.
    pub fn compute_positions(&mut self, tasks: &[&TaskSpec]) {
        self.has_current_positions = true;
        // The removal of a site can be rolled back until it is applied.
        let is_pool = |task: &TaskSpec| {
            task.is_pool() || self.last_applied(&task.name).map(|(query, _)| query.site()).collect_set().len() > 1
        };
        let mut positions = chain_positions(tasks, &is_pool);
        let watched: BTreeSet<&Query> = positions.values().flat_map(|position| &position.queries).collect_set();
        self.source_instances.retain(|query, _| watched.contains(query));
        self.dependencies = tasks.iter().flat_map(|task| task.depends_on()).cloned().collect_set();
        let consumers = positions.iter().filter(|(_, position)| !position.output_providers.is_empty());
        self.output_consumers = consumers.map(|(task, _)| task.clone()).collect();
        self.timers.retain(|(_, task)| positions.contains_key(task));
        for (task, node) in self.nodes.extract_if(.., |task, _| !positions.contains_key(task)) {
            self.index.replace(&task, node.choice.as_ref(), None);
            self.unchained_results.extend(node.choice.map(|choice| (task.clone(), choice.results)));
            self.outdated.insert(task.clone());
            self.unsaved.insert(task);
        }
        while let Some((task, position)) = positions.pop_first() {
            let is_new = !self.nodes.contains_key(&task);
            let upstream_successes = self.triggering_successes(&position);
            let node = self.nodes.entry(task.clone()).or_default();
            // The successes of a task without dependents may not be stored yet.
            self.unsaved.extend((!position.dependents.is_empty()).then(|| task.clone()));
            node.position = position;
            if is_new {
                // Runs that succeeded before the task was added do not trigger it.
                node.notified_successes.clone_from(&upstream_successes);
                self.update(&task, |progress| progress.handled_successes = upstream_successes);
            }
            self.outdated.insert(task);
        }
    }

    /// Schedules the fallbacks of all pools for reevaluation, because the set of failing queries changed.
    pub fn record_faults(&mut self) {
        self.outdated.extend(self.nodes.iter().filter(|(_, node)| node.position.is_pool).map(|(task, _)| task.clone()));
    }

    /// Sets the definitions of the pending one-off runs, whose queries need fallbacks too.
    pub(crate) fn set_one_offs<'a>(&mut self, definitions: impl Iterator<Item = &'a TaskSpec>) {
        let queries = |task: &TaskSpec| task.queries().into_iter().filter(Query::lists_instances).collect();
        let pools = definitions.filter(|task| task.is_pool() && self.nodes.contains_key(&task.name));
        let one_offs: Vec<_> = pools.map(|task| (task.name.clone(), queries(task))).collect();
        if one_offs != self.one_offs {
            self.outdated.extend(one_offs.iter().chain(&self.one_offs).map(|(task, _)| task.clone()));
            self.one_offs = one_offs;
        }
    }

    /// Records that an attempt started with the chosen instances, or with `kept`. A destroy attempt has no instances.
    pub(crate) fn begin_attempt(
        &mut self,
        task: &TaskName,
        run: RunId,
        is_destroy: bool,
        kept: Option<&KeptInstances>,
        hashes: Option<KeepHashes>,
    ) {
        let Some(node) = self.nodes.get_mut(task) else { return };
        let (deferred_since, replaced_count) = match kept {
            // The removals are withheld since an unknown time, and the guard still compares with the same apply.
            Some(_) => (Some(Duration::ZERO), node.last_success.map_or(0, |it| it.replaced_count)),
            None => (node.choice.as_ref().and_then(ChosenInstances::deferred_since), node.next_replaced_count()),
        };
        node.running_attempt = Some(InputTimes { chosen_at: self.now, deferred_since, replaced_count });
        let node = &self.nodes[task];
        let instances = match &node.choice {
            Some(choice) if !is_destroy => choice.or_kept(kept).0.clone(),
            _ => Vec::new(),
        };
        let attempt = ChainAttempt {
            run,
            instances,
            upstream_successes: self.triggering_successes(&node.position),
            outputs: None,
            hashes,
            keeps_baseline: kept.is_some(),
            failed_services: None,
            unknown: UnknownFields::default(),
        };
        self.update(task, |progress| progress.begin_attempt(attempt));
    }

    /// Records the outputs that an attempt read.
    pub fn record_outputs(&mut self, task: &TaskName, run: RunId, outputs: Outputs) {
        self.update(task, |progress| {
            if let Some(attempt) = progress.attempt.as_mut().filter(|attempt| attempt.run == run) {
                attempt.outputs = Some(Arc::new(outputs));
            }
        });
    }

    /// Records the services for which an attempt failed. Call it just before the attempt ends as applied.
    pub(crate) fn record_failed_services(&mut self, task: &str, run: RunId, failed: FailedServices) {
        let attempt = self.nodes.get_mut(task).and_then(|node| node.progress.attempt.as_mut());
        if let Some(attempt) = attempt.filter(|attempt| attempt.run == run) {
            attempt.failed_services = Some(failed);
        }
    }

    /// Returns what the command of a task reported as failed in its last success.
    pub(crate) fn service_failures(&self, task: &str) -> Option<&ReportedReasons> {
        self.nodes.get(task)?.progress.service_failures.as_ref()
    }

    /// Records that an attempt finished. A previous leader may have started it.
    pub fn end_attempt(&mut self, task: &TaskName, run: RunId, effect: Effect) {
        if self.nodes.get(task).and_then(|node| node.progress.attempt.as_ref()).is_some_and(|it| it.run == run) {
            let old_outputs = self.outputs(task).cloned();
            self.update(task, |progress| progress.end_attempt(effect));
            self.nodes.entry(task.clone()).and_modify(|node| node.record_end(effect));
            if self.outputs(task) != old_outputs.as_ref() {
                for dependent in self.nodes[task].position.dependents.clone() {
                    self.nodes.entry(dependent).and_modify(|node| node.outputs_changed = true);
                }
            }
        }
    }

    /// Recomputes the inputs that may have changed. For a task that succeeded before it joined its chain,
    /// `applied_filter` returns a predicate for the instances that it may have applied.
    pub(crate) fn choose<Filter: Fn(&Instance) -> bool>(
        &mut self,
        results: &ResultsByQuery,
        is_failing: &dyn Fn(&Query) -> bool,
        applied_filter: impl Fn(&TaskName) -> Option<Filter>,
        now: Duration,
    ) -> Vec<ChangedInputs> {
        self.outdated.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, task)| task.clone()));
        self.now = now;
        self.refresh_source_instances(results);
        let changed_pools = self.update_fallbacks(results, is_failing);
        self.update_kept_listings(results);
        for task in self.outdated.clone() {
            let new_node = self.nodes.get(&task).filter(|node| node.progress.provenance == Provenance::New);
            if let Some(node) = new_node
                && let Some(may_have_applied) = applied_filter(&task)
                && let Some(current_instances) = node.listed_instances(&self.source_instances)
            {
                let possibly_applied = progress::group_by_query(
                    progress::entries(&current_instances).filter(|it| may_have_applied(it.instance)),
                );
                self.update(&task, |progress| progress.join_chain(possibly_applied));
            }
        }
        let mut changes = Vec::new();
        while let Some(task) = self.outdated.pop_first() {
            let chooser = self.chooser(results, is_failing);
            let evaluation =
                self.nodes.get(&task).map(|node| (chooser.choose(node), self.triggering_successes(&node.position)));
            let fallbacks_changed = changed_pools.contains(&task);
            let mut changed = ChangedInputs { task, fallbacks_changed, ..ChangedInputs::default() };
            // A task that leaves its chain receives the changes that were deferred.
            for (query, old) in self.unchained_results.remove(&changed.task).unwrap_or_default() {
                changed.compare(&query, Some(&old), results.get(&query).unwrap_or(&old));
            }
            if let Some((node, (choice, successes))) = self.nodes.get_mut(&changed.task).zip(evaluation) {
                if let Some((choice, previous)) = choice.as_ref().zip(node.choice.as_ref()) {
                    choice.add_differences(previous, &mut changed);
                }
                changed.instances_changed &= !node.position.upstream.is_empty() || !node.position.downstream.is_empty();
                changed.outputs_changed = std::mem::take(&mut node.outputs_changed);
                changed.is_due = has_new_success(&successes, &node.notified_successes);
                self.index.replace(&changed.task, node.choice.as_ref(), choice.as_ref());
                node.choice = choice;
                node.chosen_at = now;
                node.collects_until = None;
                node.notified_successes = successes;
                self.reset_timer(&changed.task);
            }
            changes.push(changed);
        }
        changes
    }

    /// Returns the next deadline for recomputing inputs, on the `Now::mono` clock.
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the next record to persist. A `None` value means that the record must be deleted. A record lists all
    /// instances, so it is omitted while the next leader would learn nothing from it.
    pub fn poll_unsaved(&mut self) -> Option<(TaskName, Option<&DependencyProgress>)> {
        let nodes = &self.nodes;
        let task = std::iter::from_fn(|| self.unsaved.pop_first())
            .find(|task| !nodes.get(task).is_some_and(DependencyNode::is_saved))?;
        let progress = self.nodes.get_mut(&task).map(|node| &*node.saved_progress.insert(node.progress.clone()));
        Some((task, progress))
    }

    /// Has a task's record persisted now, whatever changed.
    pub(crate) fn require_save(&mut self, task: &TaskName) {
        self.forget_saved(task);
        self.unsaved.extend(self.nodes.contains_key(task).then(|| task.clone()));
    }

    /// Has a task's record persisted with its next update, because the store may not have the previous one.
    pub(crate) fn forget_saved(&mut self, task: &str) {
        if let Some(node) = self.nodes.get_mut(task) {
            node.saved_progress = None;
        }
    }

    /// Returns the query result that a task receives in place of the source's response.
    pub(crate) fn result(&self, task: &str, query: &Query) -> Option<&QueryResult> {
        self.nodes.get(task)?.choice.as_ref()?.results.get(query)
    }

    /// Returns a pool's last applied instances for a query that has no response.
    pub(crate) fn fallback(&self, task: &str, query: &Query) -> Option<&QueryResult> {
        Some(&self.nodes.get(task)?.fallbacks.get(query)?.result)
    }

    /// Returns the changes that a task may not apply yet.
    pub fn deferred(&self, task: &str) -> &[DeferredChanges] {
        self.nodes.get(task).and_then(|node| node.choice.as_ref()).map_or(&[], |choice| &choice.deferred)
    }

    /// Returns the removed instances that a task retains only until their replacements arrive.
    pub(crate) fn placeholders(&self, task: &str) -> impl Iterator<Item = &Instance> {
        let node = self.nodes.get(task).filter(|_| self.rules.is_enabled(Rule::PlaceholdersAreMissing));
        node.and_then(|node| node.choice.as_ref()).into_iter().flat_map(|choice| {
            let entries = progress::entries(&choice.by_query);
            entries.filter(|entry| choice.placeholders.contains(&entry.id)).map(|entry| entry.instance)
        })
    }

    /// Returns the time of the oldest change that was deferred in a task's last successful run, or zero if unknown.
    pub fn deferred_since(&self, task: &str) -> Option<Duration> {
        self.nodes.get(task)?.last_success.map_or(Some(Duration::ZERO), |times| times.deferred_since)
    }

    /// Returns how many removed instances a pool's last successful run retained alongside their replacements. Zero if a
    /// previous leader started that run.
    pub(crate) fn replaced_count(&self, task: &str) -> usize {
        self.nodes.get(task).and_then(|node| node.last_success).map_or(0, |it| it.replaced_count)
    }

    /// Returns the instances that a task may have applied, each with whether it is guaranteed to be applied with that
    /// status. Returns `None` if no successful run is known.
    pub fn applied(&self, task: &str, filter: impl Fn(&Instance) -> bool) -> Option<Vec<(&Instance, bool)>> {
        let node = self.nodes.get(task).filter(|node| node.progress.provenance == Provenance::Success)?;
        let matching: Vec<_> = node.progress.possibly_applied().filter(|it| filter(it.instance)).collect();
        let statuses = matching.iter().map(|it| (it.id, &it.instance.status)).collect_map();
        let changed =
            matching.iter().filter(|it| *statuses[&it.id] != it.instance.status).map(|it| it.id).collect_set();
        let is_certain =
            |it: &ListedInstance<'_>| node.definitely_applied.contains(&it.id) && !changed.contains(&it.id);
        Some(matching.iter().map(|it| (it.instance, is_certain(it))).collect())
    }

    /// Returns all instances that a chained task may have applied, including duplicates.
    pub fn possibly_applied(&self, task: &str) -> impl Iterator<Item = &Instance> {
        self.nodes.get(task).into_iter().flat_map(|node| node.progress.possibly_applied()).map(|it| it.instance)
    }

    /// The instances of a pool's last successful apply, by query.
    pub fn last_applied(&self, task: &str) -> impl Iterator<Item = (&Query, &[Instance])> {
        let listed = self.nodes.get(task).and_then(|node| node.progress.last_applied());
        listed.into_iter().flatten().map(|(query, instances)| (query, instances.list.as_slice()))
    }

    /// Returns the hashed names of the instances in [`Self::last_applied`].
    pub(crate) fn last_applied_names(&self, task: &str) -> BTreeSet<u64> {
        self.last_applied(task).flat_map(|(_, instances)| instances).map(hashed_name).collect_set()
    }

    /// Returns the tasks that consume outputs.
    pub fn output_consumers(&self) -> impl Iterator<Item = &TaskName> {
        self.output_consumers.iter()
    }

    /// Returns the tasks that may run before a task triggered at `triggered_at`: those whose outputs it consumes, and
    /// their ancestors. Each gets one attempt, so continuous changes cannot starve the task. None of them may delay a
    /// removal.
    pub(crate) fn upstream_tasks_to_wait_for(
        &self,
        task: &str,
        kept: Option<&KeptInstances>,
        triggered_at: Duration,
    ) -> impl Iterator<Item = &TaskName> {
        let node = self.nodes.get(task).filter(|node| !node.choice.as_ref().is_some_and(|it| it.has_removals(kept)));
        let has_tried =
            move |node: &DependencyNode| node.last_attempt.is_some_and(|times| times.chosen_at >= triggered_at);
        let providers = node.into_iter().flat_map(|node| &node.position.output_providers);
        providers.filter(move |name| !self.nodes.get(*name).is_none_or(has_tried))
    }

    /// Whether `after` orders `task` after `earlier`, directly or transitively.
    pub fn is_after(&self, task: &str, earlier: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| node.position.ancestors.contains(earlier))
    }

    /// Whether both tasks have a run pending because of the same successful run of an earlier task.
    pub fn share_pending_trigger(&self, task: &str, other: &str) -> bool {
        let Some((node, other)) = self.nodes.get(task).zip(self.nodes.get(other)) else { return false };
        let mut shared = self.triggering_successes(&node.position);
        shared.retain(|task, _| other.position.ancestors.contains(task));
        has_new_success(&shared, &node.progress.handled_successes)
            && has_new_success(&self.triggering_successes(&other.position), &other.progress.handled_successes)
    }

    /// Returns the earlier task that blocks a task's first apply. The task's applied instances are unknown, so any
    /// choice could remove some that are in use.
    pub fn blocking_upstream_task(&self, task: &str) -> Option<&TaskName> {
        let node = self.nodes.get(task).filter(|node| node.has_unknown_instances())?;
        let is_blocking = |name: &&TaskName| match self.nodes.get(*name).map(|earlier| earlier.progress.provenance) {
            Some(Provenance::Success) => false,
            Some(Provenance::Joined | Provenance::Restored) => {
                node.position.upstream.contains(*name)
                    && !node.choice.as_ref().is_some_and(|it| it.unreachable_upstream.contains(*name))
            }
            Some(Provenance::New) | None => true,
        };
        node.position.after.union(&node.position.upstream).find(is_blocking)
    }

    /// Returns the earlier task whose query responses a first apply needs in order to determine which instances both
    /// tasks watch.
    pub fn upstream_awaiting_response(&self, task: &str) -> Option<&TaskName> {
        self.nodes.get(task).filter(|node| node.has_unknown_instances())?.choice.as_ref()?.undecided_upstream.as_ref()
    }

    /// Whether an earlier task's success has triggered this task since its latest attempt started.
    pub fn has_pending_trigger(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| {
            has_new_success(&self.triggering_successes(&node.position), node.progress.preceding_successes())
        })
    }

    /// Whether the task must run even if its inputs are unchanged since its last successful run.
    pub fn must_run(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| {
            node.is_missing_outputs()
                || has_new_success(&self.triggering_successes(&node.position), &node.progress.handled_successes)
        })
    }

    /// Returns the tasks whose outputs or instances are unknown but needed by their dependents.
    pub fn tasks_needed_by_dependents(&self) -> BTreeSet<TaskName> {
        let lacks_instances = |node: &DependencyNode| {
            !node.position.downstream.is_empty() && node.progress.provenance != Provenance::Success
        };
        let missing = self.nodes.iter().filter(|(_, node)| node.is_missing_outputs() || lacks_instances(node));
        missing.filter(|(_, node)| !node.position.dependents.is_empty()).map(|(task, _)| task.clone()).collect_set()
    }

    /// Returns a hash of the instances chosen for a task, if other tasks in its chain also have instances.
    pub fn shared_instances_digest(&self, task: &str) -> Option<u64> {
        let node = self
            .nodes
            .get(task)
            .filter(|node| !node.position.upstream.is_empty() || !node.position.downstream.is_empty())?;
        Some(node.choice.as_ref()?.instance_ids.iter().copied().fold(0, u64::wrapping_add))
    }

    /// Whether the runs of this task export the outputs of its module.
    pub fn exports_outputs(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| node.position.exports_outputs)
    }

    /// Returns the outputs of a task's last successful run.
    pub fn outputs(&self, task: &str) -> Option<&Arc<Outputs>> {
        self.nodes.get(task)?.progress.outputs.as_ref()
    }

    /// Updates the fallbacks of the outdated pools. Returns the pools in which a fallback started or stopped.
    fn update_fallbacks(
        &mut self,
        results: &ResultsByQuery,
        is_failing: &dyn Fn(&Query) -> bool,
    ) -> BTreeSet<TaskName> {
        let is_enabled = !self.are_fallbacks_disabled && self.rules.is_enabled(Rule::StaleSourceKeepsInstances);
        let mut changed = BTreeSet::new();
        for task in &self.outdated {
            let Some(DependencyNode { position, progress, fallbacks, .. }) = self.nodes.get_mut(task) else {
                continue;
            };
            let mut unanswered = BTreeMap::new();
            if let Some(applied) = progress.last_applied().filter(|_| is_enabled && position.is_pool) {
                // If its site responds to another query, an edited query is slow or wrong, so the task waits for it.
                let is_site_up = |query: &Query| {
                    let is_healthy = |it: &Query| results.contains_key(it) && !is_failing(it);
                    position.queries.iter().any(|it| is_healthy(it) && it.site() == query.site())
                };
                let one_offs = self.one_offs.iter().filter(|(name, _)| name == task).map(|(_, queries)| queries);
                for definition in one_offs.chain([&position.queries]) {
                    for query in definition.iter().filter(|query| !results.contains_key(query)) {
                        let instances = match applied.iter().find(|(it, _)| it == query) {
                            Some((_, instances)) => Some(instances.clone()),
                            None if fallbacks.get(query).is_none() && is_site_up(query) => None,
                            None => inherited_instances(query, definition, applied),
                        };
                        unanswered.extend(instances.map(|it| (query, it)));
                    }
                }
            }
            if fallbacks.update(unanswered, is_failing, self.now) {
                changed.insert(task.clone());
            }
        }
        for task in &changed {
            self.invalidate_chain(task);
        }
        changed
    }

    /// Recomputes a task's timer after its inputs were chosen.
    fn reset_timer(&mut self, task: &TaskName) {
        let Some(node) = self.nodes.get_mut(task) else { return };
        if let Some(at) = node.timer {
            self.timers.remove(&(at, task.clone()));
        }
        node.timer = node.poll_timeout();
        self.timers.extend(node.timer.map(|at| (at, task.clone())));
    }

    /// Updates the cached instance lists from the latest query responses. A new response marks every task that uses it
    /// as outdated, so the lists of the other tasks are current. The tasks that its instances affect become outdated too.
    fn refresh_source_instances(&mut self, results: &ResultsByQuery) {
        let mut affected = Vec::new();
        let outdated_nodes = self.outdated.iter().filter_map(|task| self.nodes.get(task));
        for query in outdated_nodes.flat_map(|node| &node.position.queries) {
            let cached = self.source_instances.get(query);
            let latest = match results.get(query).map(|result| &*result.data) {
                Some(Data::Services(list)) if cached.is_some_and(|old| Arc::ptr_eq(&old.list, list)) => continue,
                Some(Data::Services(list)) => Some(Instances::new(Arc::clone(list), cached)),
                _ if cached.is_none() => continue,
                _ => None,
            };
            let [old_ids, new_ids] =
                [cached, latest.as_ref()].map(|instances| instances.map_or_default(|it| Arc::clone(&it.id_set)));
            affected.extend(self.index.affected_by(&old_ids, &new_ids));
            match latest {
                Some(instances) => self.source_instances.insert(query.clone(), instances),
                None => self.source_instances.remove(query),
            };
        }
        self.outdated.extend(affected);
    }

    /// Returns the runs that a task must follow with a run of its own: the latest success of each task in `after`, or
    /// with `order_only` the latest one that changed the outputs that it consumes.
    fn triggering_successes(&self, position: &ChainPosition) -> BTreeMap<TaskName, RunId> {
        let (tasks, run): (_, fn(&DependencyProgress) -> Option<RunId>) = match &position.triggering_outputs {
            Some(producers) => (producers, |progress| progress.outputs_changed_by),
            None => (&position.after, |progress| progress.success),
        };
        tasks.iter().filter_map(|task| Some((task.clone(), run(&self.nodes.get(task)?.progress)?))).collect_map()
    }

    fn chooser<'a>(&'a self, results: &'a ResultsByQuery, is_failing: &'a dyn Fn(&Query) -> bool) -> Chooser<'a> {
        let Self { nodes, source_instances, rules, now, .. } = self;
        Chooser { nodes, results, source_instances, is_failing, rules: *rules, now: *now }
    }
}

impl DependencyNode {
    fn load(&mut self, progress: DependencyProgress, restore_epoch: Epoch) {
        self.notified_successes = progress.preceding_successes().clone();
        let is_restored = progress.epoch < restore_epoch.0;
        self.progress = progress;
        self.update(if is_restored { DependencyProgress::mark_restored } else { |_: &mut DependencyProgress| () });
    }

    /// Whether the stored record tells the next leader all that the current one would. Only its dependents care which
    /// run was a task's latest success.
    fn is_saved(&self) -> bool {
        self.saved_progress.as_ref().is_some_and(|saved| {
            (self.progress.success == saved.success || self.position.dependents.is_empty())
                && self.progress.adds_nothing_to(saved)
        })
    }

    fn update(&mut self, change: impl FnOnce(&mut DependencyProgress)) {
        change(&mut self.progress);
        (self.definitely_applied, self.possibly_applied) = self.progress.bounds();
    }

    fn poll_timeout(&self) -> Option<Duration> {
        let choice = self.choice.as_ref().and_then(|it| it.expires_at);
        [choice, self.collects_until, self.fallbacks.poll_timeout()].into_iter().flatten().min()
    }

    /// Returns the instances in the response to one of the task's queries, or in its fallback. Failing ones that the task keeps count as listed.
    fn instances<'a>(
        &'a self,
        query: &Query,
        source_instances: &'a BTreeMap<Query, Instances>,
    ) -> Option<&'a Instances> {
        let with_kept = self.failing.listing(query).map(|listing| &listing.instances);
        with_kept.or_else(|| source_instances.get(query)).or_else(|| Some(&self.fallbacks.get(query)?.instances))
    }

    /// Returns the instances that the task's queries list, or `None` if a response is missing.
    fn listed_instances(&self, source_instances: &BTreeMap<Query, Instances>) -> Option<InstancesByQuery> {
        self.position
            .queries
            .iter()
            .map(|query| Some((query.clone(), self.instances(query, source_instances)?.clone())))
            .collect()
    }

    /// Assigns an applied instance to the query that listed it, or to its successor if the condition changed. A query
    /// that falls back is the last resort, because it retains every instance that is applied under it.
    fn assign_to_query<'a>(&'a self, entry: ListedInstance<'a>) -> Option<ListedInstance<'a>> {
        let successors = || self.position.queries_for(&entry.instance.name);
        let same_query = self.position.query_set.get(entry.query);
        let query = same_query.or_else(|| successors().min_by_key(|query| self.fallbacks.get(query).is_some()))?;
        Some(ListedInstance { query, ..entry })
    }

    /// Whether an instance is listed by one of the task's queries that `other` does not have.
    fn lists_apart_from(
        &self,
        other: &Self,
        entry: &ListedInstance<'_>,
        source_instances: &BTreeMap<Query, Instances>,
    ) -> bool {
        // An edited query may list the instances of the service that it replaced.
        let replaced = self.fallbacks.queries().chain(self.failing.queries());
        self.position.queries_for(&entry.instance.name).chain(replaced).any(|query| {
            self.instances(query, source_instances).is_some_and(|instances| instances.id_set.contains(&entry.id))
                && self.position.query_set.contains(query)
                && !other.position.query_set.contains(query)
        })
    }

    fn record_end(&mut self, effect: Effect) {
        self.last_attempt = self.running_attempt.take();
        if matches!(effect, Effect::Applied | Effect::Confirmed) {
            self.last_success = self.last_attempt;
        }
    }

    /// Returns [`RolloutOrder::replaced_count`] for a run with the current choice.
    fn next_replaced_count(&self) -> usize {
        let choice = self.choice.as_ref().filter(|it| self.position.is_pool && it.retained_count() > 0);
        let Some((choice, applied)) = choice.zip(self.progress.last_applied()) else { return 0 };
        let already_replaced = self.last_success.map_or(0, |it| it.replaced_count);
        let surplus = (choice.instance_ids.len() + already_replaced).saturating_sub(progress::ids(applied).len());
        surplus.min(choice.retained_count())
    }

    /// Whether the task may have applied an instance. After a restore, that is any instance of its sites.
    fn may_have(&self, entry: &ListedInstance<'_>) -> bool {
        let covers = |query: &Query| {
            query.source() == entry.query.source() && query.may_cover_datacenter(&entry.instance.node_datacenter)
        };
        self.possibly_applied.contains(&entry.id)
            || self.progress.provenance == Provenance::Restored && self.position.queries.iter().any(covers)
    }

    /// Whether the task's applied instances are unknown, because it is new or was restored from a snapshot.
    fn has_unknown_instances(&self) -> bool {
        matches!(self.progress.provenance, Provenance::New | Provenance::Restored)
    }

    fn is_missing_outputs(&self) -> bool {
        self.position.exports_outputs && self.progress.outputs.is_none()
    }
}

fn has_new_success(successes: &BTreeMap<TaskName, RunId>, handled: &BTreeMap<TaskName, RunId>) -> bool {
    successes.iter().any(|(task, run)| handled.get(task) != Some(run))
}
