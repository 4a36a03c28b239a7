//! Keeps a pool running when one of its sources does not respond to a new leader, or to an edited query.
//!
//! The task then *falls back* to that query's instances from its last successful apply. An edited query inherits them
//! from the queries that it replaced. A site that the task has never applied has no fallback: its instances are
//! unknown, not empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::Listing;
use crate::definition::{Instance, Query};
use crate::rollout::failing::sort;
use crate::rollout::instances::Instances;
use crate::rollout::progress::InstancesByQuery;

/// How long a pool waits for a source that neither responds nor fails, for example because packets are dropped.
pub(in crate::rollout) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The queries of one pool that have no response.
#[derive(Debug, Default)]
pub(super) struct Fallbacks {
    /// When each query falls back, unless it fails earlier.
    deadlines: BTreeMap<Query, Duration>,
    active: BTreeMap<Query, Listing>,
}

impl Fallbacks {
    pub(super) fn get(&self, query: &Query) -> Option<&Listing> {
        self.active.get(query)
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &Query> {
        self.active.keys()
    }

    /// When [`Self::update`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.deadlines.values().copied().min()
    }

    /// Decides which of the `unanswered` queries fall back to their instances. Returns whether that set has changed.
    pub(super) fn update(
        &mut self,
        unanswered: BTreeMap<&Query, Instances>,
        is_failing: &dyn Fn(&Query) -> bool,
        now: Duration,
    ) -> bool {
        let old = std::mem::take(self);
        for (query, instances) in unanswered {
            let deadline = old.deadlines.get(query).copied().unwrap_or(now + RESPONSE_TIMEOUT);
            let previous = old.get(query).map(|it| &it.result);
            // A fault clears just before the first response arrives, so only a response stops a fallback.
            if previous.is_some() || is_failing(query) || deadline <= now {
                self.active.insert(query.clone(), Listing::new(instances, previous));
            } else {
                self.deadlines.insert(query.clone(), deadline);
            }
        }
        !self.active.keys().eq(old.active.keys())
    }
}

/// Returns the applied instances that `query` takes over from the queries of its site that `definition` no longer has,
/// or `None` if that site was never applied. Filters and regexps are assumed to match.
pub(super) fn inherited_instances(
    query: &Query,
    definition: &[Query],
    applied: &InstancesByQuery,
) -> Option<Instances> {
    let site = query.site();
    let mut in_site = applied.iter().filter(|(it, _)| it.site() == site).peekable();
    in_site.peek()?;
    let orphans = in_site.filter(|(it, _)| !definition.contains(it)).flat_map(|(_, it)| it.iter()).collect_map();
    let mut inherited: Vec<&Instance> = orphans.values().copied().filter(|it| query.may_list(&it.name)).collect();
    if inherited.is_empty() {
        // A service that was swapped for another stays until the instances of the new one are known.
        let is_watched = |service: &str| definition.iter().any(|it| it.may_list(service) && it.site() == site);
        inherited.extend(orphans.into_values().filter(|it| !is_watched(&it.name)));
    }
    sort(query, &mut inherited);
    Some(Instances::new(Arc::new(inherited.into_iter().cloned().collect()), None))
}
