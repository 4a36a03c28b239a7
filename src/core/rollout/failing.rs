//! Decides which failing instances a task keeps, so that a broken health check empties no pool.
//!
//! A task keeps the failing instances that it has while none of their group passes. With a `regexp` or `per_service`,
//! each service is a group. All `names` form one group, so that a backup service takes over. With `per_service`, they
//! also stay for a limited time while fewer than half of the service's recent pool passes.
//!
//! Nothing is stored. A new leader finds the instances in what the task has applied, and restarts the timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::pool_size::RecentPool;
use crate::definition::spec::Guards;
use crate::definition::{Instance, Query, QueryResult, TaskSpec};

/// How long a failing instance stays while its service has a passing one, and how far back the recent pool reaches.
/// Consul lists a dead node for 72 hours, and its address may be reused long before that.
const WINDOW: Duration = Duration::from_mins(5);

/// The kept instances, under each query that lists them as failing.
pub(crate) type KeptByQuery = BTreeMap<Query, Vec<Instance>>;

/// Which failing instances a task keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepPolicy {
    /// None, because `min_instances` or `max_change_percent` replaces the default.
    Off,
    /// Those of a group in which no instance passes.
    WhileNonePasses,
    /// Also those of a service of which fewer than half pass.
    PerService,
}

impl KeepPolicy {
    pub(crate) fn of(spec: &TaskSpec) -> Self {
        if spec.run.per_service {
            Self::PerService
        } else if spec.guards == Guards::default() {
            Self::WhileNonePasses
        } else {
            Self::Off
        }
    }
}

/// The failing instances that one task keeps.
#[derive(Debug, Default)]
pub(crate) struct FailingInstances {
    by_query: KeptByQuery,
    /// The hashed names of the kept instances.
    names: BTreeSet<u64>,
    /// Since when each instance has been kept while its service had a passing one. An expired entry remains until the task
    /// has removed its instance.
    timers: BTreeMap<u64, Duration>,
    /// The most instances that passed or were kept at once within the [`WINDOW`], by service in lower case. Only
    /// `per_service` needs them.
    recent_pools: Arc<BTreeMap<String, RecentPool>>,
    /// The digests of the responses, if they alone gave `recent_pools` their current sizes. Every scheduling pass decides
    /// again, and most find the same responses.
    counted_digests: Vec<u64>,
    expires_at: Option<Duration>,
    has_released: bool,
}

/// The distinct instances of one service, across all blocks and sites of a task.
#[derive(Debug, Default)]
struct ServiceHealth {
    passing: BTreeSet<u64>,
    failing: BTreeSet<u64>,
    /// The failing ones that the task has.
    applied: BTreeSet<u64>,
}

impl FailingInstances {
    /// Returns the decision that follows this one. `responses` has all of the task's input queries for instances.
    /// `applied_version` returns the form in which to keep a failing instance, or `None` if the task does not have it.
    pub(crate) fn decide<'a>(
        &self,
        policy: KeepPolicy,
        responses: &[(&'a Query, &'a QueryResult)],
        applied_version: impl Fn(u64, &'a Instance) -> Option<&'a Instance>,
        now: Duration,
    ) -> Self {
        let has_named_passing = responses.iter().any(|(query, result)| !query.is_regexp() && !result.data.is_empty());
        let may_keep = |query: &Query| match policy {
            KeepPolicy::Off => false,
            KeepPolicy::WhileNonePasses => query.is_regexp() || !has_named_passing,
            KeepPolicy::PerService => true,
        };
        let mut next = Self::default();
        let mut candidates = Vec::new();
        for (query, result) in responses {
            for (name, failing) in &result.failing {
                candidates.extend(applied_version(*name, failing).map(|instance| (*query, *name, instance)));
            }
        }
        let was_kept = |name: &u64| self.names.contains(name);
        let still_failing = candidates.iter().map(|(_, name, _)| *name).filter(was_kept).collect_set();
        candidates.retain(|(query, ..)| may_keep(query));
        if !candidates.is_empty() {
            next = self.decide_among(&candidates, policy, responses, now);
        } else if policy == KeepPolicy::PerService {
            let digests: Vec<_> = responses.iter().map(|(_, result)| result.digest).collect();
            next.recent_pools = if self.counted_digests == digests {
                Arc::clone(&self.recent_pools)
            } else {
                self.decide_among(&[], policy, responses, now).recent_pools
            };
            next.counted_digests = digests;
        }
        // An override or an expired timer is no sign of a recovery.
        let is_released = |name: &u64| !next.names.contains(name) && !next.timers.contains_key(name);
        next.has_released = policy != KeepPolicy::Off && still_failing.iter().any(is_released);
        next
    }

    fn decide_among(
        &self,
        candidates: &[(&Query, u64, &Instance)],
        policy: KeepPolicy,
        responses: &[(&Query, &QueryResult)],
        now: Duration,
    ) -> Self {
        let services = count_services(responses, candidates.iter().map(|(_, name, _)| *name).collect_set());
        let mut free_endpoints = candidates.iter().map(|(.., it)| (&it.address, it.port)).collect_set();
        for passing in responses.iter().flat_map(|(_, result)| result.data.instances()).filter(|it| it.port != 0) {
            free_endpoints.remove(&(&passing.address, passing.port));
        }
        let mut next = Self::default();
        for &(query, name, instance) in candidates {
            let service_name = instance.name.to_lowercase();
            let service = &services[&service_name];
            if !service.applied.contains(&name) || !free_endpoints.contains(&(&instance.address, instance.port)) {
                continue;
            }
            let passing = service.passing.len();
            if passing > 0 {
                let recent_pool = self.recent_pools.get(&service_name);
                let size = recent_pool.map_or(passing + service.applied.len(), |pool| pool.size(now));
                if policy != KeepPolicy::PerService || passing * 2 >= size.min(passing + service.failing.len()) {
                    continue;
                }
                let started_at = self.timers.get(&name).copied().unwrap_or(now);
                next.timers.insert(name, started_at);
                if started_at + WINDOW <= now {
                    continue;
                }
                let peaks = recent_pool.into_iter().flat_map(RecentPool::expiries);
                next.expires_at =
                    peaks.filter(|until| now < *until).chain([started_at + WINDOW]).chain(next.expires_at).min();
            }
            next.names.insert(name);
            next.by_query.entry(query.clone()).or_default().push(instance.clone());
        }
        if policy == KeepPolicy::PerService {
            for name in services.keys().chain(self.recent_pools.keys()).collect_set() {
                let size =
                    services.get(name).map_or(0, |it| it.passing.len() + it.applied.intersection(&next.names).count());
                let mut pool = self.recent_pools.get(name).cloned().unwrap_or_default();
                pool.record(size, WINDOW, now);
                if pool.size(now) > 0 {
                    Arc::make_mut(&mut next.recent_pools).insert(name.clone(), pool);
                }
            }
        }
        next
    }

    pub(crate) fn by_query(&self) -> &KeptByQuery {
        &self.by_query
    }

    /// Returns the hashed names of the kept instances.
    pub(crate) fn names(&self) -> &BTreeSet<u64> {
        &self.names
    }

    /// Returns the services that have a kept instance, in lower case.
    pub(crate) fn services(&self) -> BTreeSet<String> {
        self.by_query.values().flatten().map(|instance| instance.name.to_lowercase()).collect_set()
    }

    /// Returns once whether an instance that still fails is no longer kept. Its recovery may be only seconds away.
    pub(crate) fn take_release(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Returns when the decision may change without a new response.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.expires_at
    }

    /// Stops keeping any instance, because a response is missing. The timers and recent pools continue.
    pub(crate) fn suspend(&mut self) {
        *self = Self {
            timers: std::mem::take(&mut self.timers),
            recent_pools: std::mem::take(&mut self.recent_pools),
            ..Self::default()
        };
    }
}

/// Groups the instances by service, in lower case. One that passes for any query does not count as failing.
fn count_services(responses: &[(&Query, &QueryResult)], mut applied: BTreeSet<u64>) -> BTreeMap<String, ServiceHealth> {
    let mut passing = BTreeMap::<&str, Vec<u64>>::new();
    for (name, instance) in responses.iter().flat_map(|(_, result)| result.named_instances()) {
        passing.entry(&instance.name).or_default().push(name);
    }
    let mut services = BTreeMap::<String, ServiceHealth>::new();
    for (service, names) in passing {
        services.entry(service.to_lowercase()).or_default().passing.append(&mut names.into_iter().collect_set());
    }
    for (name, instance) in responses.iter().flat_map(|(_, result)| &result.failing) {
        let service = services.entry(instance.name.to_lowercase()).or_default();
        if !service.passing.contains(name) {
            service.failing.insert(*name);
            service.applied.extend(applied.take(name));
        }
    }
    services
}

/// Sorts instances in the same order as the query's source, so that equal sets produce equal results.
pub(crate) fn sort(query: &Query, instances: &mut [&Instance]) {
    match query {
        Query::Inventory(_) => instances.sort_by_key(|it| (&it.name, &it.node, &it.id)),
        Query::Consul(_) => instances.sort_by_key(|it| (&it.node, &it.id, &it.name)),
    }
}
