//! The instances that a task with `guard_mode = "keep"` receives while its guard trips.
//!
//! They are the chosen instances plus the *kept* ones: the missing instances of the baseline, as last applied. The
//! baseline is the last success that no guard restricted, so an instance that was added under the guard is never kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::{Collect as _, Sort as _};

use super::{DependencyNode, RolloutOrder};
use crate::definition::{Data, Instance, Query, hashed_name};
use crate::ids::{RunId, TaskName};
use crate::rollout::failing::sort;
use crate::rollout::instances::{IdSet, Instances};
use crate::rollout::progress::{InstancesByQuery, KeepHashes, ListedInstance, Provenance, entries, ids};

/// A task's chosen instances, combined with its kept ones.
#[derive(Debug)]
pub(crate) struct KeptInstances {
    pub(super) by_query: InstancesByQuery,
    pub(super) instance_ids: IdSet,
}

impl PartialEq for KeptInstances {
    fn eq(&self, other: &Self) -> bool {
        self.instance_ids == other.instance_ids
    }
}

impl KeptInstances {
    /// Returns the query results that replace the chosen ones.
    pub(crate) fn results(&self) -> impl Iterator<Item = (Query, Arc<Data>)> {
        self.by_query.iter().map(|(query, it)| (query.clone(), Arc::new(Data::Services(Arc::clone(&it.list)))))
    }
}

/// A value that a device may require to be unique among its instances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UniqueValue<'a> {
    Id(&'a str),
    Endpoint(&'a str, u16),
}

/// The hashed names of the instances that have each value.
#[derive(Default)]
struct Owners<'a>(BTreeSet<(UniqueValue<'a>, u64)>);

impl<'a> Owners<'a> {
    fn of(entries: impl Iterator<Item = ListedInstance<'a>>) -> Self {
        let mut owners = Self::default();
        entries.for_each(|it| owners.add(it.instance));
        owners
    }

    fn add(&mut self, instance: &'a Instance) {
        let name = hashed_name(instance);
        self.0.extend(unique_values(instance).map(|value| (value, name)));
    }

    fn has_other_than(&self, name: u64, value: UniqueValue<'a>) -> bool {
        self.0.range((value, u64::MIN)..=(value, u64::MAX)).any(|(_, owner)| *owner != name)
    }

    fn is_shared(&self, value: UniqueValue<'a>) -> bool {
        self.0.range((value, u64::MIN)..=(value, u64::MAX)).nth(1).is_some()
    }
}

fn unique_values(instance: &Instance) -> [UniqueValue<'_>; 2] {
    [UniqueValue::Id(&instance.id), UniqueValue::Endpoint(&instance.address, instance.port)]
}

impl DependencyNode {
    /// Returns the instances of the baseline that are not among `present`, as last applied. Those that would be a new
    /// duplicate of one of `rivals` are displaced, and left out.
    fn missing_instances<'a: 'b, 'b>(
        &'a self,
        present: &BTreeSet<u64>,
        mut rivals: Owners<'b>,
    ) -> Vec<ListedInstance<'a>> {
        let Some(applied) = self.progress.last_applied() else { return Vec::new() };
        let baseline = self.progress.baseline.as_ref().unwrap_or(applied);
        let latest = entries(applied).map(|it| ((it.query, hashed_name(it.instance)), it)).collect_map();
        let mut missing = Vec::new();
        for entry in entries(baseline) {
            let name = hashed_name(entry.instance);
            if !present.contains(&name) {
                missing.push(*latest.get(&(entry.query, name)).unwrap_or(&entry));
            }
        }
        // Of two duplicates, the one on the device stays.
        missing.stable_sort_by_key(|it| !self.possibly_applied.contains(&it.id));
        let in_baseline = Owners::of(entries(baseline));
        missing.retain(|entry| {
            let name = hashed_name(entry.instance);
            let is_new_duplicate = |value| rivals.has_other_than(name, value) && !in_baseline.is_shared(value);
            let is_displaced = unique_values(entry.instance).into_iter().any(is_new_duplicate);
            if !is_displaced {
                rivals.add(entry.instance);
            }
            !is_displaced
        });
        missing
    }

    /// Returns the displaced instances that the task would keep again, because their duplicates have left its sources
    /// and its device.
    pub(super) fn returning_instances(&self, source_instances: &BTreeMap<Query, Instances>) -> Vec<ListedInstance<'_>> {
        let has_kept = self.position.keeps_instances && self.progress.baseline.is_some();
        let Some(discovered) = has_kept.then(|| self.listed_instances(source_instances)).flatten() else {
            return Vec::new();
        };
        let present = entries(&discovered).map(|it| hashed_name(it.instance)).collect_set();
        let rivals = Owners::of(entries(&discovered).chain(self.progress.possibly_applied()));
        let mut missing = self.missing_instances(&present, rivals);
        missing.retain(|it| !self.possibly_applied.contains(&it.id));
        missing
    }

    /// Whether the task may receive an instance that its sources do not list: it has it, or the earlier tasks do.
    pub(super) fn may_receive(&self, entry: &ListedInstance<'_>, nodes: &BTreeMap<TaskName, Self>) -> bool {
        let lacks = |earlier: &Self| {
            !earlier.definitely_applied.contains(&entry.id)
                && earlier.position.queries_for(&entry.instance.name).next().is_some()
        };
        self.possibly_applied.contains(&entry.id)
            || !self.position.upstream.iter().filter_map(|name| nodes.get(name)).any(lacks)
    }
}

impl RolloutOrder {
    /// Returns a task's chosen and kept instances, or `None` if the instances of its baseline are unknown.
    pub(crate) fn kept_instances(&self, task: &str) -> Option<KeptInstances> {
        let node = self.nodes.get(task).filter(|node| node.progress.provenance == Provenance::Success)?;
        let choice = node.choice.as_ref()?;
        // The kept instances take the place of the placeholders, which may have been added under the guard.
        let chosen = || entries(&choice.by_query).filter(|it| !choice.placeholders.contains(&it.id));
        let applied = node.progress.last_applied()?;
        // An instance that moved is not missing. An earlier task may be waiting for its old address to go.
        let discovered = node.listed_instances(&self.source_instances)?;
        let listed = || entries(&discovered).chain(chosen());
        let present = listed().map(|it| hashed_name(it.instance)).collect_set();
        // An earlier task may be unable to add a new instance while it retains the duplicate, so that leaves first.
        let mut remaining = node.missing_instances(&present, Owners::of(listed()));
        remaining.retain(|it| node.may_receive(it, &self.nodes));
        // The order must not empty the device, so its last instances stay until it may receive others.
        let baseline = node.progress.baseline.as_ref().unwrap_or(applied);
        if remaining.is_empty() && chosen().next().is_none() && entries(baseline).next().is_some() {
            remaining = entries(applied).filter(|it| !present.contains(&hashed_name(it.instance))).collect();
        }
        let mut kept = BTreeMap::<&Query, Vec<&Instance>>::new();
        for entry in remaining {
            kept.entry(entry.query).or_default().push(entry.instance);
        }
        let combine = |(query, _): &(Query, Instances)| {
            let listed = chosen().filter(|it| it.query == query).map(|it| it.instance);
            let mut all: Vec<&Instance> = listed.chain(kept.remove(query).unwrap_or_default()).collect();
            sort(query, &mut all);
            let instances = match applied.iter().find(|(it, _)| it == query).map(|(_, it)| it) {
                Some(previous) if previous.equals(&all) => previous.clone(),
                previous => Instances::new(Arc::new(all.into_iter().cloned().collect()), previous),
            };
            (query.clone(), instances)
        };
        let by_query: InstancesByQuery = choice.by_query.iter().map(combine).collect();
        Some(KeptInstances { instance_ids: ids(&by_query), by_query })
    }

    /// Whether a task's device may have kept instances, so that only a run without them puts the task in sync.
    pub(crate) fn may_have_kept(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| node.progress.may_have_kept())
    }

    /// Returns the input hashes of this run's current attempt, if it has kept instances.
    pub(crate) fn kept_attempt(&self, task: &str, run: RunId) -> Option<KeepHashes> {
        self.nodes.get(task)?.progress.attempt.as_ref().filter(|it| it.run == run && it.keeps_baseline)?.hashes
    }

    /// Whether a task's current attempt, or else its last success, has kept instances.
    pub(crate) fn latest_has_kept(&self, task: &str) -> bool {
        let Some(DependencyNode { progress, .. }) = self.nodes.get(task) else { return false };
        progress.attempt.as_ref().map_or(progress.baseline.is_some(), |attempt| attempt.keeps_baseline)
    }

    /// Returns the number of instances in a task's last success, if that had kept instances.
    pub(crate) fn count_with_kept(&self, task: &str) -> Option<usize> {
        let progress = &self.nodes.get(task)?.progress;
        progress.baseline.as_ref().and(progress.last_applied()).map(|applied| ids(applied).len())
    }

    /// Returns the input hashes of a task's last success.
    pub(crate) fn applied_hashes(&self, task: &str) -> Option<KeepHashes> {
        self.nodes.get(task)?.progress.hashes
    }

    /// Whether a task has an attempt whose outcome is not known yet.
    pub(crate) fn has_attempt(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| node.progress.attempt.is_some())
    }
}
