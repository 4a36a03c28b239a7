//! Passes the failing instances that a task [keeps](crate::rollout::failing) to its chain.
//!
//! For the keeping task they count as listed. With `per_service` they also do for its earlier tasks, so `remove_within`
//! starts only when they are no longer kept. Otherwise the earlier tasks retain them like removed instances, but stay in
//! sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

use super::{DependencyNode, Listing, ResultsByQuery, RolloutOrder};
use crate::definition::{Instance, Query, hashed_name};
use crate::ids::TaskName;
use crate::rollout::failing::{KeptByQuery, sort};
use crate::rollout::instances::{IdSet, InstanceId, Instances};
use crate::rollout::progress::{InstancesByQuery, Provenance, entries, ids};

/// The failing instances that count as listed for one task.
#[derive(Debug, Default)]
pub(super) struct KeptListings {
    /// The instances that the task keeps for itself.
    own: InstancesByQuery,
    pub(super) own_ids: IdSet,
    /// The hashed names of those, and of the ones that it has for a later task with `per_service`.
    names: BTreeSet<u64>,
    /// The responses with all those instances added, for the queries that have any.
    listings: BTreeMap<Query, Listing>,
}

impl KeptListings {
    pub(super) fn listing(&self, query: &Query) -> Option<&Listing> {
        self.listings.get(query)
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &Query> {
        self.listings.keys()
    }
}

impl DependencyNode {
    /// Adds the task's own kept instances to its responses, and those in `for_later` that it may have and that are not
    /// listed anyway.
    fn list_kept(
        &mut self,
        mut for_later: BTreeSet<InstanceId>,
        results: &ResultsByQuery,
        source_instances: &BTreeMap<Query, Instances>,
    ) {
        let mut previous = std::mem::take(&mut self.failing.listings);
        self.failing.names.clear();
        if for_later.is_empty() && self.failing.own.is_empty() {
            return;
        }
        let Some(responses) = self.listed_instances(source_instances) else { return };
        for_later.retain(|id| responses.iter().chain(&self.failing.own).all(|(_, it)| !it.id_set.contains(id)));
        let mut kept_by_query = BTreeMap::<&Query, Vec<&Instance>>::new();
        let latest_versions = self.progress.possibly_applied().filter(|entry| for_later.remove(&entry.id));
        let own_names = entries(&self.failing.own).map(|entry| hashed_name(entry.instance)).collect_set();
        let for_later = latest_versions.filter(|entry| !own_names.contains(&hashed_name(entry.instance)));
        for entry in for_later.filter_map(|entry| self.assign_to_query(entry)).chain(entries(&self.failing.own)) {
            kept_by_query.entry(entry.query).or_default().push(entry.instance);
        }
        let names = kept_by_query.values().flatten().copied().map(hashed_name).collect_set();
        let mut listings = BTreeMap::new();
        for (query, response) in &responses {
            let Some(mut all) = kept_by_query.remove(query) else { continue };
            all.extend(response.list.iter());
            sort(query, &mut all);
            let listing =
                previous.remove(query).filter(|listing| listing.instances.equals(&all)).unwrap_or_else(|| {
                    let list = Arc::new(all.into_iter().cloned().collect());
                    Listing::new(Instances::new(list, Some(response)), results.get(query))
                });
            listings.insert(query.clone(), listing);
        }
        self.failing.names = names;
        self.failing.listings = listings;
    }
}

impl RolloutOrder {
    /// Sets the failing instances that a task keeps for itself.
    pub(crate) fn set_kept_failing(&mut self, task: &TaskName, kept: &KeptByQuery) {
        let Some(failing) = self.nodes.get_mut(task).map(|node| &mut node.failing) else { return };
        if failing.own.iter().map(|(query, instances)| (query, &*instances.list)).eq(kept) {
            return;
        }
        failing.own = kept.iter().map(|(query, it)| (query.clone(), Instances::new(it.clone().into(), None))).collect();
        failing.own_ids = ids(&failing.own);
        self.invalidate_chain(task);
    }

    /// Adds the kept instances to the responses of the outdated tasks.
    pub(super) fn update_kept_listings(&mut self, results: &ResultsByQuery) {
        for task in &self.outdated {
            let keepers = self.later_nodes(task).filter(|later| later.position.per_service);
            let for_later = keepers.flat_map(|keeper| keeper.failing.own_ids.iter()).copied().collect_set();
            if let Some(node) = self.nodes.get_mut(task) {
                node.list_kept(for_later, results, &self.source_instances);
            }
        }
    }

    fn later_nodes(&self, task: &str) -> impl Iterator<Item = &DependencyNode> {
        let names = self.nodes.get(task).into_iter().flat_map(|node| &node.position.downstream);
        names.filter_map(|name| self.nodes.get(name))
    }

    /// Whether a task has instances that its sources do not select, and that a later task may have too.
    pub(crate) fn retains_for_later(&self, task: &str) -> bool {
        self.nodes.get(task).is_some_and(|node| {
            node.choice.as_ref().is_some_and(|choice| choice.retained_count() > choice.placeholders.len())
                || self.later_nodes(task).any(|later| !later.possibly_applied.is_disjoint(&node.failing.own_ids))
        })
    }

    /// Returns the hashed names of the failing instances that a chained task keeps, for itself or for a later task.
    pub(crate) fn kept_failing(&self, task: &str) -> impl Iterator<Item = u64> {
        self.nodes.get(task).into_iter().flat_map(|node| {
            let retained = node.choice.iter().flat_map(|choice| &choice.kept_by_later);
            node.failing.names.iter().chain(retained).copied()
        })
    }

    /// Returns the instances that a task may have, latest version first, if it has a record of them.
    pub(crate) fn recorded_instances(&self, task: &str) -> Option<impl Iterator<Item = &Instance>> {
        let progress = &self.nodes.get(task)?.progress;
        (progress.provenance != Provenance::New).then(|| progress.possibly_applied().map(|entry| entry.instance))
    }
}
