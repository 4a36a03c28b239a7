//! Chooses the instances that a chained task receives.
//!
//! The task receives the instances that its source lists, with three exceptions:
//!
//! 1. It retains a removed instance while a later task may still have it or wants to keep it (`kept.rs`), until
//!    `remove_within` expires.
//! 2. It receives a new instance only once the earlier tasks are guaranteed to have it.
//! 3. While new instances are pending, it retains removed ones if it would otherwise have too few.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::position::ChainPosition;
use super::{ChangedInputs, DependencyNode, KeptInstances, ResultsByQuery};
use crate::definition::{Data, Instance, Query, QueryResult, hashed_name};
use crate::ids::TaskName;
use crate::rollout::failing::sort;
use crate::rollout::instances::{IdSet, InstanceId, Instances, difference};
use crate::rollout::progress::{InstancesByQuery, ListedInstance, Provenance, entries, ids};
use crate::rules::{Rule, Rules};

/// The maximum delay between two queries reporting the same new instance. An earlier task that has not seen an instance
/// this long after a later task is assumed not to watch it.
const MAX_RESPONSE_SKEW: Duration = Duration::from_secs(10);

/// The instances chosen for one task.
#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "testing"), derive(PartialEq))]
pub(super) struct ChosenInstances {
    pub(super) by_query: InstancesByQuery,
    /// The chosen instances, in the form that runs and guards use.
    pub(super) results: ResultsByQuery,
    pub(super) instance_ids: IdSet,
    pub(super) deferred: Vec<DeferredChanges>,
    /// The removed instances that are retained only until their replacements arrive.
    pub(super) placeholders: BTreeSet<InstanceId>,
    /// The hashed names of the retained instances that a later task keeps although they fail.
    pub(super) kept_by_later: BTreeSet<u64>,
    /// An earlier task that may still turn out to watch an instance in the first responses.
    pub(super) undecided_upstream: Option<TaskName>,
    /// The earlier tasks that a restored task does not wait for, because they watch only sites that are down.
    pub(super) unreachable_upstream: BTreeSet<TaskName>,
    /// When the next [`MAX_RESPONSE_SKEW`] or `remove_within` expires.
    pub(super) expires_at: Option<Duration>,
    /// The instances whose presence in other tasks decides whether this task has them.
    pub(super) undecided: BTreeSet<InstanceId>,
    /// Whether it matters which queries of the earlier tasks are working.
    pub(super) reads_upstream_health: bool,
    /// When the first responses arrived.
    first_response_at: Duration,
    /// The new instances that are withheld from the task, and when each appeared.
    pending_additions: BTreeMap<InstanceId, Duration>,
    /// The removed instances that the task may still have, and when each left the source.
    pending_removals: BTreeMap<InstanceId, Duration>,
    /// The instances that an earlier task has not seen, and when each appeared.
    unseen_upstream: BTreeMap<InstanceId, Duration>,
}

/// Instance changes that are waiting for another task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeferredChanges {
    /// The task that must apply the changes first.
    pub blocking_task: TaskName,
    /// Whether the changes are removals, which wait for a later task. Additions wait for an earlier one.
    pub is_removal: bool,
    /// The number of instances.
    pub count: usize,
    /// Whether a later task has `remove_within`. That task carries the traffic, so the waiting one must not get the setting.
    pub has_later_limit: bool,
}

impl fmt::Display for DeferredChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { blocking_task, is_removal, count, .. } = self;
        let verb = if *is_removal { "remove" } else { "add" };
        let plural = if *count == 1 { "" } else { "s" };
        write!(f, "task '{blocking_task}' must {verb} {count} instance{plural} first")
    }
}

impl ChosenInstances {
    /// Records the queries whose result changed, and whether an instance was added or removed.
    pub(super) fn add_differences(&self, previous: &Self, changed: &mut ChangedInputs) {
        for (query, result) in &self.results {
            changed.compare(query, previous.results.get(query), result);
        }
        changed.instances_changed = self.instance_ids != previous.instance_ids;
    }

    /// Returns the time of the oldest source change that is missing from this choice.
    pub(super) fn deferred_since(&self) -> Option<Duration> {
        let retained = self.pending_removals.iter().filter(|(id, _)| self.instance_ids.contains(id));
        retained.chain(&self.pending_additions).map(|(_, since)| *since).min()
    }

    /// Returns the number of removed instances that this choice retains.
    pub(super) fn retained_count(&self) -> usize {
        self.pending_removals.keys().filter(|id| self.instance_ids.contains(id)).count()
    }

    /// Returns the instances of the next run: these, or those that a guard has combined with its kept ones.
    pub(super) fn or_kept<'a>(&'a self, kept: Option<&'a KeptInstances>) -> (&'a InstancesByQuery, &'a IdSet) {
        kept.map_or((&self.by_query, &self.instance_ids), |kept| (&kept.by_query, &kept.instance_ids))
    }

    /// Whether the next run drops an instance that the task may have applied.
    pub(super) fn has_removals(&self, kept: Option<&KeptInstances>) -> bool {
        self.pending_removals.keys().any(|id| !self.or_kept(kept).1.contains(id))
    }

    fn record_deferred(&mut self, blocking_task: &TaskName, is_removal: bool) {
        // Removals are recorded task by task, and there may be thousands of later tasks.
        let first_candidate = if is_removal { self.deferred.len().saturating_sub(1) } else { 0 };
        match self.deferred[first_candidate..].iter_mut().find(|it| it.blocking_task == *blocking_task) {
            Some(changes) => changes.count += 1,
            None => self.deferred.push(DeferredChanges {
                blocking_task: blocking_task.clone(),
                is_removal,
                count: 1,
                has_later_limit: false,
            }),
        }
    }

    fn expire_at(&mut self, time: Duration) {
        self.expires_at = Some(self.expires_at.map_or(time, |other| other.min(time)));
    }
}

/// The context needed to choose a task's instances.
pub(super) struct Chooser<'a> {
    pub(super) nodes: &'a BTreeMap<TaskName, DependencyNode>,
    pub(super) results: &'a ResultsByQuery,
    /// The instances in the latest response to each query.
    pub(super) source_instances: &'a BTreeMap<Query, Instances>,
    pub(super) is_failing: &'a dyn Fn(&Query) -> bool,
    pub(super) rules: Rules,
    pub(super) now: Duration,
}

/// An earlier or later task.
struct RelatedTask<'a> {
    name: &'a TaskName,
    node: &'a DependencyNode,
}

/// For each later task, the tasks with `remove_within` from the one being evaluated up to it.
#[derive(Default)]
struct RemovalLimits<'a>(BTreeMap<&'a TaskName, Vec<&'a ChainPosition>>);

impl RemovalLimits<'_> {
    /// Returns how long an instance is retained for a later task.
    fn shortest(&self, later: &TaskName, instance: &Instance) -> Option<Duration> {
        let watchers = self.0.get(later)?.iter().filter(|task| task.queries_for(&instance.name).next().is_some());
        watchers.filter_map(|task| task.remove_within).min()
    }
}

/// The removed instances that a task retains, by key.
type RetainedInstances<'a> = BTreeMap<String, ListedInstance<'a>>;

/// The displaced instances that later tasks would keep again, by task and ID.
type ReturningInstances<'a> = BTreeMap<(&'a TaskName, InstanceId), ListedInstance<'a>>;

impl<'a> Chooser<'a> {
    /// Chooses the instances for one task. Returns `None` if a response is missing.
    pub(super) fn choose(&self, node: &'a DependencyNode) -> Option<ChosenInstances> {
        let discovered = node.listed_instances(self.source_instances)?;
        let previous = node.choice.as_ref();
        let mut choice = ChosenInstances {
            first_response_at: previous.map_or(self.now, |it| it.first_response_at),
            unreachable_upstream: self.unreachable_upstream(node),
            reads_upstream_health: node.progress.provenance == Provenance::Restored,
            // A kept instance returns only if the earlier tasks have it.
            undecided: node.progress.baseline.iter().flat_map(entries).map(|entry| entry.id).collect_set(),
            ..ChosenInstances::default()
        };
        // A task that has only kept instances is in sync while a later task has them too.
        choice.undecided.extend(node.failing.own_ids.iter());
        let discovered_ids = ids(&discovered);
        let returning = self.returning_for_downstream(node, &mut choice);
        let mut departing = removed_instances(node, &discovered_ids);
        departing.extend(returning.values().filter(|it| !node.possibly_applied.contains(&it.id)));
        choice.pending_removals = self.first_seen_times(&departing, previous.map(|it| &it.pending_removals));
        let mut retained = self.retained_for_downstream(node, &departing, &returning, &mut choice);

        let withheld = self.withheld_instances(node, &discovered, &discovered_ids, &retained, &mut choice);
        choice.pending_additions = self.first_seen_times(&withheld, previous.map(|it| &it.pending_additions));
        if withheld.is_empty() && retained.is_empty() {
            choice.results =
                discovered.iter().map(|(query, _)| (query.clone(), self.result(node, query).clone())).collect_map();
            choice.instance_ids = discovered_ids;
            choice.by_query = discovered;
            return Some(choice);
        }

        let mut chosen: Vec<ListedInstance<'_>> =
            entries(&discovered).filter(|it| !choice.pending_additions.contains_key(&it.id)).collect();
        if !withheld.is_empty() && !departing.is_empty() {
            let moved = moved_instances(&departing, &discovered);
            let removed = departing.iter().filter(|it| !moved.contains(&it.id));
            let for_downstream = retained.values().map(|it| it.id).collect_set();
            retain_last_instances(
                node,
                removed.filter_map(|it| node.assign_to_query(*it)),
                &chosen,
                &withheld,
                &mut retained,
            );
            choice.placeholders = &retained.values().map(|it| it.id).collect_set() - &for_downstream;
        }
        chosen.extend(retained.into_values());
        self.build_results(node, &mut choice, &discovered, &chosen, previous);
        Some(choice)
    }

    /// Returns the result that has the [`DependencyNode::listed_instances`] of a query.
    fn result(&self, node: &'a DependencyNode, query: &Query) -> &'a QueryResult {
        let listing = node.failing.listing(query).or_else(|| node.fallbacks.get(query));
        listing.map_or_else(|| &self.results[query], |listing| &listing.result)
    }

    /// Whether a query is failing, or the task falls back for it.
    fn is_stale(&self, node: &DependencyNode, query: &Query) -> bool {
        (self.is_failing)(query) || node.fallbacks.get(query).is_some()
    }

    /// Returns the earlier tasks whose sites are all down, if this task was restored and has a site that is up.
    fn unreachable_upstream(&self, node: &DependencyNode) -> BTreeSet<TaskName> {
        if node.progress.provenance != Provenance::Restored {
            return BTreeSet::new();
        }
        let [stale_sites, live_sites] = [true, false].map(|is_stale| {
            node.position.queries.iter().filter(|it| self.is_stale(node, it) == is_stale).map(Query::site).collect_set()
        });
        let is_down = |query: &Query| {
            let is_silent = !self.results.contains_key(query) && stale_sites.contains(&query.site());
            !live_sites.contains(&query.site()) && (is_silent || (self.is_failing)(query))
        };
        let is_unreachable = |name: &&TaskName| {
            !live_sites.is_empty() && self.nodes.get(*name).is_some_and(|it| it.position.queries.iter().all(is_down))
        };
        node.position.upstream.iter().filter(is_unreachable).cloned().collect_set()
    }

    /// Returns the source's instances that must still be withheld from a task.
    fn withheld_instances<'b>(
        &self,
        node: &'a DependencyNode,
        discovered: &'b InstancesByQuery,
        discovered_ids: &IdSet,
        retained: &RetainedInstances<'_>,
        choice: &mut ChosenInstances,
    ) -> Vec<ListedInstance<'b>> {
        let new_ids = match node.progress.provenance {
            _ if node.position.upstream.is_empty() => IdSet::default(),
            Provenance::Restored => Arc::clone(discovered_ids),
            Provenance::New | Provenance::Joined | Provenance::Success => {
                Arc::new(difference(discovered_ids, &node.possibly_applied))
            }
        };
        choice.undecided.extend(new_ids.iter());
        let mut withheld = Vec::new();
        if new_ids.is_empty() && retained.is_empty() {
            return withheld;
        }
        let upstream_tasks = self.related_tasks(&node.position.upstream, Rule::AdditionsForward);
        let retained_ids: BTreeSet<&String> = retained.values().map(|it| &it.instance.id).collect_set();
        for entry in entries(discovered) {
            // A moved instance keeps its key, so its new address must wait until the old one is removed.
            if retained_ids.contains(&entry.instance.id) && retained.contains_key(&entry.instance.key()) {
                withheld.push(entry);
            } else if new_ids.contains(&entry.id)
                && let Some(blocking_task) = self.blocking_upstream_task(node, &upstream_tasks, entry, choice)
            {
                choice.record_deferred(blocking_task, false);
                withheld.push(entry);
            }
        }
        withheld
    }

    /// Returns when each entry was first seen: its time in `previous`, or now.
    fn first_seen_times(
        &self,
        entries: &[ListedInstance<'_>],
        previous: Option<&BTreeMap<InstanceId, Duration>>,
    ) -> BTreeMap<InstanceId, Duration> {
        let first_seen = |id| previous.and_then(|it| it.get(&id).copied()).unwrap_or(self.now);
        entries.iter().map(|it| (it.id, first_seen(it.id))).collect_map()
    }

    /// Returns the displaced instances that this task must add again, so that a later task can keep them. With a
    /// `remove_within`, no removed instance returns.
    fn returning_for_downstream(
        &self,
        node: &'a DependencyNode,
        choice: &mut ChosenInstances,
    ) -> ReturningInstances<'a> {
        let mut returning = ReturningInstances::new();
        let mut limits = None;
        for (name, later) in node.position.downstream.iter().filter_map(|name| self.nodes.get_key_value(name)) {
            for entry in later.returning_instances(self.source_instances) {
                choice.undecided.insert(entry.id);
                if node.position.query_set.contains(entry.query)
                    && limits.get_or_insert_with(|| self.removal_limits(node)).shortest(name, entry.instance).is_none()
                    && node.may_receive(&entry, self.nodes)
                {
                    returning.insert((name, entry.id), entry);
                }
            }
        }
        returning
    }

    /// Returns the departing instances that a later task must remove first.
    fn retained_for_downstream(
        &self,
        node: &'a DependencyNode,
        departing: &[ListedInstance<'a>],
        returning: &ReturningInstances<'a>,
        choice: &mut ChosenInstances,
    ) -> RetainedInstances<'a> {
        let mut retained = RetainedInstances::new();
        if departing.is_empty() || node.position.downstream.is_empty() {
            return retained;
        }
        choice.undecided.extend(departing.iter().map(|entry| entry.id));
        let limits = self.removal_limits(node);
        let positions = departing.iter().zip(0..).map(|(entry, position)| (entry.id, position)).collect_set();
        let downstream_tasks = self.related_tasks(&node.position.downstream, Rule::RemovalsBackward);
        let keepers: Vec<_> =
            downstream_tasks.iter().map(|later| &later.node.failing.own_ids).filter(|kept| !kept.is_empty()).collect();
        for downstream in &downstream_tasks {
            let candidates = if downstream.node.progress.provenance == Provenance::Restored || !returning.is_empty() {
                (0..departing.len()).collect_set()
            } else {
                let shared_ids = downstream.node.possibly_applied.intersection(&choice.undecided);
                let shared = shared_ids.flat_map(|id| positions.range((*id, 0)..=(*id, usize::MAX)));
                shared.map(|(_, position)| *position).collect_set()
            };
            if candidates.is_empty() {
                continue;
            }
            let irremovable = self.irremovable_instances(downstream.node);
            let is_needed = |it: &&ListedInstance<'_>| {
                downstream.node.may_have(it) && !irremovable.contains(&it.id)
                    || returning.contains_key(&(downstream.name, it.id))
            };
            for entry in candidates.into_iter().map(|position| &departing[position]).filter(is_needed) {
                // The condition may have changed. An instance that it deliberately excludes is no longer watched.
                let is_watched = |it: &ListedInstance<'_>| {
                    it.query == entry.query || !downstream.node.lists_apart_from(node, it, self.source_instances)
                };
                let Some(entry) = node.assign_to_query(*entry).filter(is_watched) else { continue };
                let limit = limits.shortest(downstream.name, entry.instance);
                match limit.map(|limit| choice.pending_removals[&entry.id].saturating_add(limit)) {
                    Some(deadline) if deadline <= self.now => continue,
                    Some(deadline) => choice.expire_at(deadline),
                    None => {}
                }
                retained.entry(entry.instance.key()).or_insert_with(|| {
                    if keepers.iter().any(|kept| kept.contains(&entry.id)) {
                        choice.kept_by_later.insert(hashed_name(entry.instance));
                    } else {
                        choice.record_deferred(downstream.name, true);
                    }
                    entry
                });
            }
        }
        let has_later_limit = downstream_tasks.iter().any(|later| later.node.position.remove_within.is_some());
        choice.deferred.iter_mut().for_each(|changes| changes.has_later_limit = has_later_limit);
        retained
    }

    fn removal_limits(&self, node: &'a DependencyNode) -> RemovalLimits<'a> {
        let mut limits = RemovalLimits::default();
        for between in node.position.downstream.iter().filter_map(|name| self.nodes.get(name)).chain([node]) {
            if between.position.remove_within.is_some() {
                for later in &between.position.downstream {
                    limits.0.entry(later).or_default().push(&between.position);
                }
            }
        }
        limits
    }

    /// Returns the old addresses of moved instances that this task can only replace, so that earlier tasks must not wait
    /// for their removal: `min_instances` prevents it, or the task's command fails for their service.
    fn irremovable_instances(&self, node: &DependencyNode) -> BTreeSet<InstanceId> {
        let min = node.position.min_instances;
        let failures = node.progress.service_failures.as_ref();
        let discovered = match node.listed_instances(self.source_instances) {
            Some(discovered) if min > 0 || failures.is_some() => discovered,
            _ => return BTreeSet::new(),
        };
        let mut departing = removed_instances(node, &ids(&discovered));
        let moved = moved_instances(&departing, &discovered);
        let is_live = |it: &ListedInstance<'_>| !node.position.is_pool || !self.is_stale(node, it.query);
        let live = node.progress.possibly_applied().filter_map(|it| node.assign_to_query(it)).filter(is_live);
        let mut keys = BTreeSet::new();
        let remaining = live.filter(|it| !moved.contains(&it.id) && keys.insert(it.instance.key()));
        if remaining.take(min).count() < min {
            return moved;
        }
        let failed = failures.iter().flat_map(|it| it.reasons.keys()).map(|name| name.to_lowercase()).collect_set();
        departing.retain(|it| moved.contains(&it.id) && failed.contains(&it.instance.name.to_lowercase()));
        departing.iter().map(|it| it.id).collect_set()
    }

    /// Returns an earlier task that must apply a new instance before this task receives it.
    fn blocking_upstream_task(
        &self,
        node: &DependencyNode,
        upstream_tasks: &[RelatedTask<'a>],
        entry: ListedInstance<'_>,
        choice: &mut ChosenInstances,
    ) -> Option<&'a TaskName> {
        let ListedInstance { query, id, instance } = entry;
        for other in upstream_tasks.iter().filter(|other| !other.node.definitely_applied.contains(&id)) {
            let is_exempt = if choice.unreachable_upstream.contains(other.name) {
                // An outage removes nothing that the snapshot has.
                node.possibly_applied.contains(&id)
            } else {
                // A task that is waiting for its first apply is inspected with the instances that it will receive.
                node.has_unknown_instances() && other.node.progress.provenance != Provenance::Success
            };
            if is_exempt {
                continue;
            }
            if other.node.position.query_set.contains(query)
                || other.node.possibly_applied.contains(&id)
                || other.node.lists_apart_from(node, &entry, self.source_instances)
            {
                return Some(other.name);
            }
            let is_similar =
                |it: &&Query| it.source() == query.source() && it.may_cover_datacenter(&instance.node_datacenter);
            for similar_query in other.node.position.queries_for(&instance.name).filter(is_similar) {
                let appeared_at =
                    node.choice.as_ref().and_then(|it| it.unseen_upstream.get(&id).copied()).unwrap_or(self.now);
                choice.unseen_upstream.insert(id, appeared_at);
                if appeared_at + MAX_RESPONSE_SKEW > self.now {
                    choice.expire_at(appeared_at + MAX_RESPONSE_SKEW);
                } else {
                    choice.reads_upstream_health = true;
                    if self.source_instances.contains_key(similar_query) && !(self.is_failing)(similar_query) {
                        continue;
                    }
                }
                if appeared_at == choice.first_response_at {
                    choice.undecided_upstream = Some(other.name.clone());
                }
                return Some(other.name);
            }
        }
        None
    }

    /// Builds the query results of a choice. Most equal the source's response or the previous result, and share its
    /// allocation.
    fn build_results(
        &self,
        node: &'a DependencyNode,
        choice: &mut ChosenInstances,
        discovered: &InstancesByQuery,
        chosen: &[ListedInstance<'_>],
        previous: Option<&ChosenInstances>,
    ) {
        let mut by_query = BTreeMap::<&Query, Vec<&Instance>>::new();
        for entries in chosen.chunk_by(|a, b| std::ptr::eq(a.query, b.query)) {
            by_query.entry(entries[0].query).or_default().extend(entries.iter().map(|it| it.instance));
        }
        for (position, (query, source)) in discovered.iter().enumerate() {
            let mut selected = by_query.get(query).cloned().unwrap_or_default();
            let result = self.result(node, query);
            let (instances, result) = if source.equals(&selected) {
                (source.clone(), result.clone())
            } else {
                sort(query, &mut selected);
                let previous_entry = previous.and_then(|it| it.by_query.get(position).zip(it.results.get(query)));
                match previous_entry {
                    Some(((old_query, old_instances), result))
                        if old_query == query && old_instances.equals(&selected) =>
                    {
                        (old_instances.clone(), result.clone())
                    }
                    _ => {
                        let list = Arc::new(selected.into_iter().cloned().collect::<Vec<_>>());
                        let data = Arc::new(Data::Services(Arc::clone(&list)));
                        (Instances::new(list, Some(source)), QueryResult::new(data, Some(result)))
                    }
                }
            };
            choice.by_query.push((query.clone(), instances));
            choice.results.insert(query.clone(), result);
        }
        choice.instance_ids = ids(&choice.by_query);
    }

    /// Looks up these earlier or later tasks. Returns none if the ordering rule is disabled.
    fn related_tasks(&self, names: &'a BTreeSet<TaskName>, rule: Rule) -> Vec<RelatedTask<'a>> {
        if !self.rules.is_enabled(rule) {
            return Vec::new();
        }
        names.iter().filter_map(|name| Some(RelatedTask { name, node: self.nodes.get(name)? })).collect()
    }
}

/// Returns the instances that a task may have applied but its source does not list, latest version first.
fn removed_instances<'a>(node: &'a DependencyNode, discovered_ids: &IdSet) -> Vec<ListedInstance<'a>> {
    let removed = difference(&node.possibly_applied, discovered_ids);
    if removed.is_empty() {
        return Vec::new();
    }
    node.progress.possibly_applied().filter(|it| removed.contains(&it.id)).collect()
}

/// Returns the departing instances that the source now lists with a different address or port.
fn moved_instances(departing: &[ListedInstance<'_>], discovered: &InstancesByQuery) -> BTreeSet<InstanceId> {
    let ids: BTreeSet<&String> = departing.iter().map(|it| &it.instance.id).collect_set();
    let same_id_entries = entries(discovered).filter(|it| ids.contains(&it.instance.id));
    let keys: BTreeSet<String> = same_id_entries.map(|it| it.instance.key()).collect_set();
    departing.iter().filter(|it| keys.contains(&it.instance.key())).map(|it| it.id).collect_set()
}

/// Retains removed instances if their service would be empty while their replacements are pending, or if the task would
/// drop below `min_instances`. Like that guard, this counts all of the task's services together. The first rule also
/// applies per site, because the other sites in a pool may be down.
fn retain_last_instances<'a>(
    node: &DependencyNode,
    removed: impl Iterator<Item = ListedInstance<'a>>,
    chosen: &[ListedInstance<'_>],
    withheld: &[ListedInstance<'_>],
    retained: &mut RetainedInstances<'a>,
) {
    let mut emptied_services: BTreeSet<&String> = withheld.iter().map(|it| &it.instance.name).collect_set();
    let mut emptied_in_site = withheld.iter().map(|it| (&it.instance.name, it.query.site())).collect_set();
    let mut remaining = BTreeSet::new();
    for entry in chosen.iter().chain(retained.values()) {
        // A filter can list instances that take no traffic.
        if !matches!(entry.instance.status.as_str(), "critical" | "maintenance") {
            emptied_services.remove(&entry.instance.name);
            emptied_in_site.remove(&(&entry.instance.name, entry.query.site()));
        }
        remaining.insert(entry.id);
    }
    let has_too_few = remaining.len() < node.position.min_instances.max(1);
    for entry in removed {
        let service = &entry.instance.name;
        if has_too_few || emptied_services.contains(service) || emptied_in_site.contains(&(service, entry.query.site()))
        {
            retained.entry(entry.instance.key()).or_insert(entry);
        }
    }
}
