//! Chooses the instances that a chained task receives.
//!
//! The task receives the instances that its source lists, with three exceptions:
//!
//! 1. It retains a removed instance while a later task may still have it, until `remove_within` expires.
//! 2. It receives a new instance only once the earlier tasks are guaranteed to have it.
//! 3. While new instances are pending, it retains removed ones if it would otherwise have too few.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::{ChainNode, ResultsByQuery};
use crate::definition::{Data, Instance, Query, QueryResult};
use crate::ids::TaskName;
use crate::rollout::instances::{IdSet, InstanceId, Instances, difference};
use crate::rollout::progress::{InstancesByQuery, ListedInstance, Provenance, entries, ids};
use crate::rules::{Rule, Rules};

/// The maximum delay between two queries reporting the same new instance. An earlier task that has not seen an instance
/// this long after a later task is assumed not to watch it.
const RESPONSE_SKEW_MAX: Duration = Duration::from_secs(10);

/// The instances chosen for one task.
#[derive(Debug, Default)]
pub(super) struct ChosenInstances {
    pub(super) listed: InstancesByQuery,
    /// The chosen instances, in the form that runs and guards use.
    pub(super) results: ResultsByQuery,
    pub(super) instances: IdSet,
    pub(super) held_back: Vec<HeldBack>,
    /// An earlier task that may still turn out to watch an instance in the first responses.
    pub(super) undecided: Option<TaskName>,
    /// When the next [`RESPONSE_SKEW_MAX`] or `remove_within` expires.
    pub(super) expires: Option<Duration>,
    /// When the first responses arrived.
    since: Duration,
    /// The new instances that are withheld from the task, and when each appeared.
    pending_additions: BTreeMap<InstanceId, Duration>,
    /// The removed instances that the task may still have, and when each left the source.
    pending_removals: BTreeMap<InstanceId, Duration>,
    /// The instances that an earlier task has not seen, and when each appeared.
    unseen: BTreeMap<InstanceId, Duration>,
}

/// Instance changes that are waiting for another task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldBack {
    /// The task that must apply the changes first.
    pub by: TaskName,
    /// Whether the changes are removals, which wait for a later task. Additions wait for an earlier one.
    pub removes: bool,
    /// The number of instances.
    pub count: usize,
}

impl fmt::Display for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { by, removes, count } = self;
        let verb = if *removes { "remove" } else { "add" };
        let plural = if *count == 1 { "" } else { "s" };
        write!(f, "task '{by}' must {verb} {count} instance{plural} first")
    }
}

impl ChosenInstances {
    /// Returns the queries whose result changed, and whether an instance was added or removed.
    pub(super) fn differences(&self, before: &Self) -> (Vec<Query>, bool) {
        let differing =
            self.results.iter().filter(|(query, now)| before.results.get(*query).is_none_or(|it| it.data != now.data));
        (differing.map(|(query, _)| query.clone()).collect(), self.instances != before.instances)
    }

    /// Returns the time of the oldest source change that is missing from this choice.
    pub(super) fn lags_since(&self) -> Option<Duration> {
        let retained = self.pending_removals.iter().filter(|(id, _)| self.instances.contains(id));
        retained.chain(&self.pending_additions).map(|(_, since)| *since).min()
    }

    /// Whether this choice drops an instance that the task may have applied.
    pub(super) fn removes(&self) -> bool {
        self.pending_removals.keys().any(|id| !self.instances.contains(id))
    }

    fn hold_back(&mut self, by: &TaskName, removes: bool) {
        match self.held_back.iter_mut().find(|held| held.by == *by) {
            Some(held) => held.count += 1,
            None => self.held_back.push(HeldBack { by: by.clone(), removes, count: 1 }),
        }
    }

    fn expire_at(&mut self, time: Duration) {
        self.expires = Some(self.expires.map_or(time, |other| other.min(time)));
    }
}

/// The context needed to choose a task's instances.
pub(super) struct Chooser<'a> {
    pub(super) nodes: &'a BTreeMap<TaskName, ChainNode>,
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
    node: &'a ChainNode,
    /// The instances returned by the queries that this task does not share with the task being evaluated.
    other_instances: BTreeSet<InstanceId>,
}

/// The removed instances that a task retains, by key.
type RetainedInstances<'a> = BTreeMap<String, ListedInstance<'a>>;

impl<'a> Chooser<'a> {
    /// Chooses the instances for one task. Returns `None` if a response is missing.
    pub(super) fn choose(&self, node: &'a ChainNode) -> Option<ChosenInstances> {
        let present = node.listed_instances(self.source_instances)?;
        let before = node.choice.as_ref();
        let mut choice =
            ChosenInstances { since: before.map_or(self.now, |it| it.since), ..ChosenInstances::default() };
        let leaving = removed_instances(node, &present);
        choice.pending_removals = self.first_seen_times(&leaving, before.map(|it| &it.pending_removals));
        let mut retained = self.kept_for_later_tasks(node, &leaving, &mut choice);

        let waiting = self.withheld_instances(node, &present, &retained, &mut choice);
        choice.pending_additions = self.first_seen_times(&waiting, before.map(|it| &it.pending_additions));
        if waiting.is_empty() && retained.is_empty() {
            choice.results =
                present.iter().map(|(query, _)| (query.clone(), self.result(node, query).clone())).collect_map();
            choice.instances = ids(&present);
            choice.listed = present;
            return Some(choice);
        }

        let mut chosen: Vec<ListedInstance<'_>> =
            entries(&present).filter(|it| !choice.pending_additions.contains_key(&it.id)).collect();
        if !waiting.is_empty() && !leaving.is_empty() {
            let moved = moved_instances(&leaving, &present);
            let removed = leaving.iter().filter(|it| !moved.contains(&it.id));
            retain_last_instances(
                node,
                removed.filter_map(|it| node.assign_to_query(*it)),
                &chosen,
                &waiting,
                &mut retained,
            );
        }
        chosen.extend(retained.into_values());
        self.build_results(node, &mut choice, &present, &chosen, before);
        Some(choice)
    }

    /// Returns the response or fallback for a query from [`ChainNode::listed_instances`].
    fn result(&self, node: &'a ChainNode, query: &Query) -> &'a QueryResult {
        node.fallbacks.get(query).map_or_else(|| &self.results[query], |fallback| &fallback.result)
    }

    /// Returns the source's instances that must still be withheld from a task.
    fn withheld_instances<'b>(
        &self,
        node: &'a ChainNode,
        present: &'b InstancesByQuery,
        retained: &RetainedInstances<'_>,
        choice: &mut ChosenInstances,
    ) -> Vec<ListedInstance<'b>> {
        let earlier = self.related_tasks(node, &node.position.earlier, Rule::AdditionsForward);
        let new = match node.progress.basis {
            _ if earlier.is_empty() => IdSet::default(),
            Provenance::Restored => ids(present),
            Provenance::New | Provenance::Joined | Provenance::Success => {
                Arc::new(difference(&ids(present), &node.possibly_applied))
            }
        };
        let mut waiting = Vec::new();
        if new.is_empty() && retained.is_empty() {
            return waiting;
        }
        let kept_ids: BTreeSet<&String> = retained.values().map(|it| &it.instance.id).collect_set();
        for entry in entries(present) {
            // A moved instance keeps its key, so its new address must wait until the old one is removed.
            if kept_ids.contains(&entry.instance.id) && retained.contains_key(&entry.instance.key()) {
                waiting.push(entry);
            } else if new.contains(&entry.id)
                && let Some(by) = self.blocking_earlier_task(node, &earlier, entry, choice)
            {
                choice.hold_back(by, false);
                waiting.push(entry);
            }
        }
        waiting
    }

    /// Returns when each entry was first seen: its time in `previous`, or now.
    fn first_seen_times(
        &self,
        entries: &[ListedInstance<'_>],
        before: Option<&BTreeMap<InstanceId, Duration>>,
    ) -> BTreeMap<InstanceId, Duration> {
        let since = |id| before.and_then(|it| it.get(&id).copied()).unwrap_or(self.now);
        entries.iter().map(|it| (it.id, since(it.id))).collect_map()
    }

    /// Returns the departing instances that a later task must remove first.
    fn kept_for_later_tasks(
        &self,
        node: &'a ChainNode,
        leaving: &[ListedInstance<'a>],
        choice: &mut ChosenInstances,
    ) -> RetainedInstances<'a> {
        let mut retained = RetainedInstances::new();
        if leaving.is_empty() {
            return retained;
        }
        for later in self.related_tasks(node, &node.position.later, Rule::RemovalsBackward) {
            let irremovable = self.irremovable_instances(later.node);
            for entry in leaving.iter().filter(|it| later.node.may_have(it.id) && !irremovable.contains(&it.id)) {
                // The condition may have changed. An instance that it deliberately excludes is no longer watched.
                let is_watched =
                    |it: &ListedInstance<'_>| it.query == entry.query || !later.other_instances.contains(&it.id);
                let Some(entry) = node.assign_to_query(*entry).filter(is_watched) else { continue };
                let limit = self.removal_limit(node, later.name, entry.instance);
                match limit.map(|limit| choice.pending_removals[&entry.id].saturating_add(limit)) {
                    Some(deadline) if deadline <= self.now => continue,
                    Some(deadline) => choice.expire_at(deadline),
                    None => {}
                }
                retained.entry(entry.instance.key()).or_insert_with(|| {
                    choice.hold_back(later.name, true);
                    entry
                });
            }
        }
        retained
    }

    /// Returns the shortest `remove_within` among this task and the tasks between it and `downstream`.
    fn removal_limit(&self, node: &ChainNode, later: &TaskName, instance: &Instance) -> Option<Duration> {
        let behind = node.position.later.iter().filter_map(|name| self.nodes.get(name));
        let between = behind.chain([node]).map(|it| &it.position).filter(|position| position.later.contains(later));
        let watching = between.filter(|position| position.queries.iter().any(|query| query.may_list(&instance.name)));
        watching.filter_map(|position| position.remove_within).min()
    }

    /// Returns the old addresses of moved instances, if `min_instances` prevents this task from dropping them. The task
    /// can only replace them, so earlier tasks must not wait for it.
    fn irremovable_instances(&self, node: &ChainNode) -> BTreeSet<InstanceId> {
        let min = node.position.min_instances;
        let present = match node.listed_instances(self.source_instances) {
            Some(present) if min > 0 => present,
            _ => return BTreeSet::new(),
        };
        let moved = moved_instances(&removed_instances(node, &present), &present);
        let mut staying = BTreeSet::new();
        for entry in node.progress.possibly_applied().filter_map(|it| node.assign_to_query(it)) {
            if !moved.contains(&entry.id) && staying.insert(entry.instance.key()) && staying.len() >= min {
                return BTreeSet::new();
            }
        }
        moved
    }

    /// Returns an earlier task that must apply a new instance before this task receives it.
    fn blocking_earlier_task(
        &self,
        node: &ChainNode,
        earlier: &[RelatedTask<'a>],
        entry: ListedInstance<'_>,
        choice: &mut ChosenInstances,
    ) -> Option<&'a TaskName> {
        let ListedInstance { query, id, instance } = entry;
        // A task that is waiting for its first apply is inspected with the instances that it will receive.
        let is_awaited =
            |other: &RelatedTask<'_>| node.is_unknown() && other.node.progress.basis != Provenance::Success;
        for other in earlier.iter().filter(|other| !other.node.certainly_applied.contains(&id) && !is_awaited(other)) {
            let queries = &other.node.position.queries;
            if queries.contains(query)
                || other.other_instances.contains(&id)
                || other.node.possibly_applied.contains(&id)
            {
                return Some(other.name);
            }
            let is_similar = |it: &&Query| {
                it.source() == query.source() && it.may_list(&instance.name) && it.may_read(&instance.node_datacenter)
            };
            for similar in queries.iter().filter(is_similar) {
                let appeared = node.choice.as_ref().and_then(|it| it.unseen.get(&id).copied()).unwrap_or(self.now);
                choice.unseen.insert(id, appeared);
                if appeared + RESPONSE_SKEW_MAX > self.now {
                    choice.expire_at(appeared + RESPONSE_SKEW_MAX);
                } else if self.source_instances.contains_key(similar) && !(self.is_failing)(similar) {
                    continue;
                }
                if appeared == choice.since {
                    choice.undecided = Some(other.name.clone());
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
        node: &'a ChainNode,
        choice: &mut ChosenInstances,
        present: &InstancesByQuery,
        chosen: &[ListedInstance<'_>],
        before: Option<&ChosenInstances>,
    ) {
        let mut by_query = BTreeMap::<&Query, Vec<&Instance>>::new();
        for entries in chosen.chunk_by(|a, b| std::ptr::eq(a.query, b.query)) {
            by_query.entry(entries[0].query).or_default().extend(entries.iter().map(|it| it.instance));
        }
        for (position, (query, source)) in present.iter().enumerate() {
            let mut own = by_query.get(query).cloned().unwrap_or_default();
            let result = self.result(node, query);
            let (instances, result) = if source.equals(&own) {
                (source.clone(), result.clone())
            } else {
                sort(query, &mut own);
                let last = before.and_then(|it| it.listed.get(position).zip(it.results.get(query)));
                match last {
                    Some(((of, last), result)) if of == query && last.equals(&own) => (last.clone(), result.clone()),
                    _ => {
                        let list = Arc::new(own.into_iter().cloned().collect::<Vec<_>>());
                        let data = Arc::new(Data::Services(Arc::clone(&list)));
                        (Instances::new(list, Some(source)), QueryResult::new(data, Some(result)))
                    }
                }
            };
            choice.listed.push((query.clone(), instances));
            choice.results.insert(query.clone(), result);
        }
        choice.instances = ids(&choice.listed);
    }

    /// Looks up these earlier or later tasks. Returns none if the ordering rule is disabled.
    fn related_tasks(&self, of: &ChainNode, names: &'a BTreeSet<TaskName>, rule: Rule) -> Vec<RelatedTask<'a>> {
        if !self.rules.is_enabled(rule) {
            return Vec::new();
        }
        let other = |name| {
            let link = self.nodes.get(name)?;
            let own = link.position.queries.iter().filter(|query| !of.position.queries.contains(query));
            let sees = own
                .filter_map(|query| link.instances(query, self.source_instances))
                .flat_map(Instances::iter)
                .map(|(id, _)| id);
            Some(RelatedTask { name, node: link, other_instances: sees.collect_set() })
        };
        names.iter().filter_map(other).collect()
    }
}

/// Returns the instances that a task may have applied but its source does not list, latest version first.
fn removed_instances<'a>(node: &'a ChainNode, present: &InstancesByQuery) -> Vec<ListedInstance<'a>> {
    let removed = difference(&node.possibly_applied, &ids(present));
    if removed.is_empty() {
        return Vec::new();
    }
    node.progress.possibly_applied().filter(|it| removed.contains(&it.id)).collect()
}

/// Returns the departing instances that the source now lists with a different address or port.
fn moved_instances(leaving: &[ListedInstance<'_>], present: &InstancesByQuery) -> BTreeSet<InstanceId> {
    let ids: BTreeSet<&String> = leaving.iter().map(|it| &it.instance.id).collect_set();
    let similar = entries(present).filter(|it| ids.contains(&it.instance.id));
    let keys: BTreeSet<String> = similar.map(|it| it.instance.key()).collect_set();
    leaving.iter().filter(|it| keys.contains(&it.instance.key())).map(|it| it.id).collect_set()
}

/// Retains removed instances if their service would be empty while their replacements are pending, or if the task would
/// drop below `min_instances`. Like that guard, this counts all of the task's services together. The first rule also
/// applies per site, because the other sites in a pool may be down.
fn retain_last_instances<'a>(
    node: &ChainNode,
    removed: impl Iterator<Item = ListedInstance<'a>>,
    chosen: &[ListedInstance<'_>],
    waiting: &[ListedInstance<'_>],
    retained: &mut RetainedInstances<'a>,
) {
    let mut emptied: BTreeSet<&String> = waiting.iter().map(|it| &it.instance.name).collect_set();
    let mut emptied_in_site = waiting.iter().map(|it| (&it.instance.name, it.query.site())).collect_set();
    let mut staying = BTreeSet::new();
    for entry in chosen.iter().chain(retained.values()) {
        // A filter can list instances that take no traffic.
        if !matches!(entry.instance.status.as_str(), "critical" | "maintenance") {
            emptied.remove(&entry.instance.name);
            emptied_in_site.remove(&(&entry.instance.name, entry.query.site()));
        }
        staying.insert(entry.id);
    }
    let has_too_few = staying.len() < node.position.min_instances.max(1);
    for entry in removed {
        let service = &entry.instance.name;
        if has_too_few || emptied.contains(service) || emptied_in_site.contains(&(service, entry.query.site())) {
            retained.entry(entry.instance.key()).or_insert(entry);
        }
    }
}

/// Sorts instances in the same order as the query's source, so that equal sets produce equal results.
fn sort(query: &Query, instances: &mut [&Instance]) {
    match query {
        Query::Inventory(_) => instances.sort_by_key(|it| (&it.name, &it.node, &it.id)),
        Query::Consul(_) => instances.sort_by_key(|it| (&it.node, &it.id, &it.name)),
    }
}
