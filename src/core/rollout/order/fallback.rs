//! Keeps a pool running when one of its sources does not respond to a new leader.
//!
//! The task then *falls back* to that query's instances from its last successful apply. A query that the task has never
//! applied has no fallback: its instances are unknown, not empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::definition::{Data, Query, QueryResult};
use crate::rollout::instances::Instances;
use crate::rollout::progress::InstancesByQuery;

/// How long a pool waits for a source that neither responds nor fails, for example because packets are dropped.
pub(in crate::rollout) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The queries of one pool that have no response.
#[derive(Debug, Default)]
pub(super) struct Fallbacks {
    /// When each query falls back, unless it fails earlier.
    deadlines: BTreeMap<Query, Duration>,
    active: BTreeMap<Query, Fallback>,
}

/// The last applied instances of one query, in the forms for ordering and for runs.
#[derive(Debug)]
pub(super) struct Fallback {
    pub(super) instances: Instances,
    pub(super) result: QueryResult,
}

impl Fallbacks {
    pub(super) fn get(&self, query: &Query) -> Option<&Fallback> {
        self.active.get(query)
    }

    /// When [`Self::update`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.deadlines.values().copied().min()
    }

    /// Decides which of the `applied` queries fall back. Returns whether that set has changed.
    pub(super) fn update(
        &mut self,
        applied: Option<&InstancesByQuery>,
        has_no_response: &dyn Fn(&Query) -> bool,
        is_failing: &dyn Fn(&Query) -> bool,
        now: Duration,
    ) -> bool {
        let old = std::mem::take(self);
        for (query, instances) in applied.into_iter().flatten().filter(|(query, _)| has_no_response(query)) {
            let deadline = old.deadlines.get(query).copied().unwrap_or(now + RESPONSE_TIMEOUT);
            let previous = old.get(query).map(|it| &it.result);
            // A fault clears just before the first response arrives, so only a response stops a fallback.
            if previous.is_some() || is_failing(query) || deadline <= now {
                let result = QueryResult::new(Arc::new(Data::Services(Arc::clone(&instances.list))), previous);
                self.active.insert(query.clone(), Fallback { instances: instances.clone(), result });
            } else {
                self.deadlines.insert(query.clone(), deadline);
            }
        }
        !self.active.keys().eq(old.active.keys())
    }
}
