//! The failing instances that a task with `per_service` keeps, so that a broken check does not empty a service.
//!
//! While fewer than half of a service's instances pass their checks, the task keeps the failing ones that it may have, as
//! last applied. The earlier tasks of its chain keep them too. For all of these tasks a kept instance counts as listed, so
//! it is no pending change, and `remove_within` starts only when it is no longer kept.
//!
//! Nothing is stored: a new leader finds the instances in the task's progress, and restarts their timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::choice::sort;
use super::{DependencyNode, Listing, ResultsByQuery, RolloutOrder};
use crate::definition::{Instance, Query, hashed_name};
use crate::rollout::instances::{InstanceId, Instances};
use crate::rollout::progress::{ListedInstance, entries};

/// How long a failing instance stays while its service has a passing one. Consul lists a dead node for 72 hours, and its
/// address may be reused long before that.
const KEEP_WHILE_OTHERS_PASS: Duration = Duration::from_mins(5);

/// What one task does with failing instances.
#[derive(Debug, Default)]
pub(super) struct FailingInstances {
    own: KeepDecision,
    /// The hashed names of the instances that the task keeps, for itself or for a later task.
    kept_names: BTreeSet<u64>,
    /// The responses with those instances added, for the queries that have any.
    listings: BTreeMap<Query, Listing>,
}

/// Which of its own failing instances a task keeps.
#[derive(Debug, Default)]
struct KeepDecision {
    /// The failing instances that the task may have, kept or not.
    failures: BTreeMap<InstanceId, Failure>,
    kept: BTreeSet<InstanceId>,
    /// The services of the kept instances, in lower case.
    services: BTreeSet<String>,
    expires_at: Option<Duration>,
}

#[derive(Debug)]
struct Failure {
    /// Since when the instance has been kept while its service had a passing one.
    timer_start: Option<Duration>,
    /// The hashed names of the instances that already had its address and port when it began to fail, including its own.
    known_owners: BTreeSet<u64>,
}

/// The registered instances that a task's queries select, except those in maintenance.
#[derive(Default)]
struct Registered<'a> {
    /// The hashed names of each service's passing and failing instances.
    by_service: BTreeMap<String, Health>,
    /// The hashed names of the instances at each address and port.
    by_endpoint: BTreeMap<(&'a str, u16), BTreeSet<u64>>,
}

#[derive(Default)]
struct Health {
    passing: BTreeSet<u64>,
    failing: BTreeSet<u64>,
}

impl<'a> Registered<'a> {
    fn add(&mut self, instance: &'a Instance) {
        let name = hashed_name(instance);
        let health = self.by_service.entry(instance.name.to_lowercase()).or_default();
        if instance.is_failing() { &mut health.failing } else { &mut health.passing }.insert(name);
        self.by_endpoint.entry((&instance.address, instance.port)).or_default().insert(name);
    }
}

impl FailingInstances {
    pub(super) fn listing(&self, query: &Query) -> Option<&Listing> {
        self.listings.get(query)
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &Query> {
        self.listings.keys()
    }

    /// When the next kept instance leaves.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.own.expires_at
    }
}

impl DependencyNode {
    /// Decides which failing instances this task keeps. Returns `None` if it has none, or a response is missing.
    fn decide_failing(
        &self,
        results: &ResultsByQuery,
        source_instances: &BTreeMap<Query, Instances>,
        now: Duration,
    ) -> Option<KeepDecision> {
        let queries = &self.position.queries;
        let failing = || queries.iter().filter_map(|query| results.get(query)).flat_map(|result| &result.failing);
        failing().next()?;
        let failing_ids = failing().map(|instance| (&instance.id, &instance.address, instance.port)).collect_set();
        let may_be_failing = |entry: &ListedInstance<'_>| {
            failing_ids.contains(&(&entry.instance.id, &entry.instance.address, entry.instance.port))
        };
        let mut candidates = self.progress.possibly_applied().filter(may_be_failing).peekable();
        candidates.peek()?;

        let mut registered = Registered::default();
        for query in queries {
            self.response(query, source_instances)?.list.iter().for_each(|instance| registered.add(instance));
        }
        failing().for_each(|instance| registered.add(instance));
        let failing_names = failing().map(hashed_name).collect_set();

        let mut decision = KeepDecision::default();
        let mut applied_names = None;
        for entry in candidates {
            let name = hashed_name(entry.instance);
            let service = entry.instance.name.to_lowercase();
            let owners = &registered.by_endpoint[&(entry.instance.address.as_str(), entry.instance.port)];
            let is_same_registration = |health: &&Health| owners.contains(&name) && !health.passing.contains(&name);
            let Some(health) = registered.by_service.get(&service).filter(is_same_registration) else { continue };

            let previous = self.failing.own.failures.get(&entry.id);
            let known_owners = previous.map_or_else(
                || {
                    let applied = applied_names.get_or_insert_with(|| self.last_applied_names());
                    let is_known = |owner: &&u64| failing_names.contains(owner) || applied.contains(owner);
                    owners.iter().filter(is_known).copied().collect_set()
                },
                |failure| failure.known_owners.clone(),
            );
            let is_needed = health.passing.len() < health.failing.len() && owners.is_subset(&known_owners);
            let timer_start = (is_needed && !health.passing.is_empty())
                .then(|| previous.and_then(|failure| failure.timer_start).unwrap_or(now));
            let expires_at = timer_start.map(|start| start + KEEP_WHILE_OTHERS_PASS);
            if is_needed && expires_at.is_none_or(|expires_at| now < expires_at) {
                decision.kept.insert(entry.id);
                decision.services.insert(service);
                decision.expires_at = decision.expires_at.into_iter().chain(expires_at).min();
            }
            decision.failures.insert(entry.id, Failure { timer_start, known_owners });
        }
        Some(decision)
    }

    /// Returns the hashed names of the instances in the last successful apply.
    pub(super) fn last_applied_names(&self) -> BTreeSet<u64> {
        self.progress
            .last_applied()
            .into_iter()
            .flat_map(entries)
            .map(|entry| hashed_name(entry.instance))
            .collect_set()
    }

    /// Adds the instances in `kept` to the task's responses, if it may have them and they are not listed anyway.
    fn list_kept(
        &mut self,
        mut kept: BTreeSet<InstanceId>,
        results: &ResultsByQuery,
        source_instances: &BTreeMap<Query, Instances>,
    ) {
        let mut previous = std::mem::take(&mut self.failing.listings);
        self.failing.kept_names.clear();
        if kept.is_empty() {
            return;
        }
        let Some(responses) = self.listed_instances(source_instances) else { return };
        kept.retain(|id| responses.iter().all(|(_, response)| !response.id_set.contains(id)));
        let mut kept_by_query = BTreeMap::<&Query, Vec<&Instance>>::new();
        let latest_versions = self.progress.possibly_applied().filter(|entry| kept.remove(&entry.id));
        for entry in latest_versions.filter_map(|entry| self.assign_to_query(entry)) {
            kept_by_query.entry(entry.query).or_default().push(entry.instance);
        }
        let kept_names = kept_by_query.values().flatten().copied().map(hashed_name).collect_set();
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
        self.failing.kept_names = kept_names;
        self.failing.listings = listings;
    }
}

impl RolloutOrder {
    /// Updates the failing instances that the outdated tasks keep, and those of their earlier tasks.
    pub(super) fn update_failing(&mut self, results: &ResultsByQuery) {
        for task in self.outdated.clone() {
            let Some(node) = self.nodes.get_mut(&task) else { continue };
            let decision = node.decide_failing(results, &self.source_instances, self.now).unwrap_or_default();
            if std::mem::replace(&mut node.failing.own, decision).kept != node.failing.own.kept {
                self.invalidate_chain(&task);
            }
        }
        for task in &self.outdated {
            let Some(node) = self.nodes.get(task) else { continue };
            let keepers = node.position.downstream.iter().filter_map(|name| self.nodes.get(name)).chain([node]);
            let kept = keepers.flat_map(|keeper| &keeper.failing.own.kept).copied().collect_set();
            if let Some(node) = self.nodes.get_mut(task) {
                node.list_kept(kept, results, &self.source_instances);
            }
        }
    }

    /// Returns the hashed names of the failing instances that a task keeps, for itself or for a later task.
    pub(crate) fn kept_failing(&self, task: &str) -> impl Iterator<Item = u64> {
        self.nodes.get(task).into_iter().flat_map(|node| &node.failing.kept_names).copied()
    }

    /// Returns the services whose failing instances a task with `per_service` keeps.
    pub(crate) fn services_with_kept_failing(&self, task: &str) -> impl Iterator<Item = &String> {
        self.nodes.get(task).into_iter().flat_map(|node| &node.failing.own.services)
    }
}
