//! Decides when a source is read again for callers that wait. All callers share these reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::definition::Query;

/// The shortest time between two reads of a query. Callers that come meanwhile share the next one.
const INTERVAL: Duration = Duration::from_millis(500);
/// A read without an answer is asked for again after this time.
const RETRY: Duration = Duration::from_secs(3);

/// How fresh the answer to each query is.
#[derive(Debug, Default)]
pub(super) struct QueryFreshness {
    queries: BTreeMap<Query, Times>,
    due: BTreeSet<Query>,
}

#[derive(Debug, Default)]
struct Times {
    changed: Option<Duration>,
    /// When the newest read was asked for.
    asked: Option<Duration>,
    /// When the newest read that has an answer was asked for.
    fresh: Option<Duration>,
}

impl QueryFreshness {
    pub(super) fn note_change(&mut self, query: &Query, now: Duration) {
        self.queries.entry(query.clone()).or_default().changed = Some(now);
    }

    pub(super) fn note_fresh(&mut self, query: &Query, asked: Duration) {
        if let Some(times) = self.queries.get_mut(query) {
            times.fresh = times.fresh.max(Some(asked));
        }
    }

    pub(super) fn retain(&mut self, watched: &BTreeSet<Query>) {
        self.queries.retain(|query, _| watched.contains(query));
    }

    /// Whether all these queries were read after `since`. Asks for the missing reads.
    pub(super) fn require(&mut self, queries: &[&Query], since: Duration, now: Duration) -> bool {
        let mut are_fresh = true;
        for &query in queries {
            let times = self.queries.entry(query.clone()).or_default();
            if times.changed.is_some() && times.fresh >= Some(since) {
                continue;
            }
            are_fresh = false;
            let pause = if times.fresh == times.asked { INTERVAL } else { RETRY };
            if times.asked.is_none_or(|asked| asked + pause <= now) {
                times.asked = Some(now);
                self.due.insert(query.clone());
            }
        }
        are_fresh
    }

    pub(super) fn last_change(&self, queries: &[&Query]) -> Option<Duration> {
        queries.iter().filter_map(|query| self.queries.get(*query)?.changed).max()
    }

    pub(super) fn take_due(&mut self) -> BTreeSet<Query> {
        std::mem::take(&mut self.due)
    }
}
