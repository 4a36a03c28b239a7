//! Decides when to refresh a source for waiting callers. All callers share these reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::definition::Query;
use crate::rollout::order::RESPONSE_TIMEOUT;

/// The minimum interval between reads of a query. Callers that arrive in between share the next read.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a response before retrying a read.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks how fresh each query's response is.
#[derive(Debug, Default)]
pub(super) struct QueryFreshness {
    queries: BTreeMap<Query, QueryTimes>,
    due: BTreeSet<Query>,
}

#[derive(Debug, Default)]
struct QueryTimes {
    changed_at: Option<Duration>,
    /// When the latest read was requested.
    requested_at: Option<Duration>,
    /// When the latest completed read was requested.
    fresh_as_of: Option<Duration>,
    /// When the oldest read since the last response was requested.
    unanswered_since: Option<Duration>,
}

impl QueryFreshness {
    pub(super) fn record_change(&mut self, query: &Query, now: Duration) {
        let times = self.queries.entry(query.clone()).or_default();
        times.changed_at = Some(now);
        times.unanswered_since = None;
    }

    pub(super) fn record_fresh(&mut self, query: &Query, requested_at: Duration) {
        if let Some(times) = self.queries.get_mut(query) {
            times.fresh_as_of = times.fresh_as_of.max(Some(requested_at));
            times.unanswered_since = None;
        }
    }

    pub(super) fn retain(&mut self, watched: &BTreeSet<Query>) {
        self.queries.retain(|query, _| watched.contains(query));
    }

    /// Returns whether all these queries were read after `since`, and requests any missing reads.
    pub(super) fn ensure_fresh(&mut self, queries: &[&Query], since: Duration, now: Duration) -> bool {
        let mut are_fresh = true;
        for &query in queries {
            let times = self.queries.entry(query.clone()).or_default();
            if times.changed_at.is_some() && times.fresh_as_of >= Some(since) {
                continue;
            }
            are_fresh = false;
            let delay = if times.fresh_as_of == times.requested_at { MIN_READ_INTERVAL } else { RETRY_TIMEOUT };
            if times.requested_at.is_none_or(|requested_at| requested_at + delay <= now) {
                // No read was requested for a while, so the source may have recovered unnoticed.
                times
                    .unanswered_since
                    .take_if(|_| times.requested_at.is_some_and(|requested_at| requested_at + RESPONSE_TIMEOUT < now));
                times.unanswered_since.get_or_insert(now);
                times.requested_at = Some(now);
                self.due.insert(query.clone());
            }
        }
        are_fresh
    }

    /// Whether reads of a query have had no response for [`RESPONSE_TIMEOUT`]. The source may take much longer to
    /// report an error.
    pub(super) fn is_unresponsive(&self, query: &Query, now: Duration) -> bool {
        self.queries.get(query).and_then(|it| it.unanswered_since).is_some_and(|since| since + RESPONSE_TIMEOUT <= now)
    }

    pub(super) fn last_change(&self, queries: &[&Query]) -> Option<Duration> {
        queries.iter().filter_map(|query| self.queries.get(*query)?.changed_at).max()
    }

    pub(super) fn take_due(&mut self) -> BTreeSet<Query> {
        std::mem::take(&mut self.due)
    }
}
