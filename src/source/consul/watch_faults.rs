//! Finds the faults of this agent's watches that the probe cannot run into, because it uses reserved file descriptors and
//! gets small responses. A query that Consul rejects is not among them, because it would fail on any agent.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate_core::definition::consul_query::ConsulQuery;

use super::client::Client;
use super::error::ConsulError;
use super::plan;
use super::probe::Failures;
use super::request::Endpoint;

/// How many of the timed-out queries one check reads again.
const REREADS_MAX: usize = 4;

/// The watches that get no response although the probe passes.
#[derive(Debug, Default)]
pub(super) struct WatchFaults {
    /// The watches that had timed out at the previous check.
    suspects: BTreeSet<ConsulQuery>,
    /// The queries that kept timing out, and have not been read since.
    timed_out: Failures,
}

impl WatchFaults {
    /// Adds the watcher's `faults` to the probe's `failures`. A timeout outlasts its watch until a read succeeds, or a
    /// former leader would look healthy and take leadership back.
    pub(super) async fn add_to(
        &mut self,
        failures: &mut Failures,
        faults: Failures,
        queries: &BTreeSet<ConsulQuery>,
        client: &Client,
    ) {
        self.timed_out.retain(|query, _| queries.contains(query));
        let needs_read = |query: &ConsulQuery| {
            !failures.contains_key(query) && !faults.get(query).is_some_and(ConsulError::is_unanswered)
        };
        let unread = self.timed_out.iter().filter(|(query, _)| needs_read(query)).take(REREADS_MAX);
        if !join_all(unread.map(|(query, error)| times_out(client, query, error))).await.contains(&true) {
            self.timed_out.retain(|query, _| !needs_read(query));
        }
        self.record(failures, faults);
    }

    fn record(&mut self, failures: &mut Failures, faults: Failures) {
        let previous_suspects = std::mem::take(&mut self.suspects);
        for (query, error) in faults {
            if matches!(error, ConsulError::OpenFileLimit(_)) {
                failures.insert(query, error);
            } else if error.is_unanswered() && !failures.contains_key(&query) {
                self.timed_out.extend(previous_suspects.contains(&query).then(|| (query.clone(), error)));
                self.suspects.insert(query);
            }
        }
        for (query, error) in &self.timed_out {
            failures.entry(query.clone()).or_insert_with(|| error.clone());
        }
    }
}

/// Whether reading the data of a query that failed with `error` still gets no response.
async fn times_out(client: &Client, query: &ConsulQuery, error: &ConsulError) -> bool {
    let endpoint = match (query, error) {
        (ConsulQuery::Service(query), _) => Endpoint::for_service(query),
        (ConsulQuery::Kv(query), _) => Endpoint::Kv(query.clone()),
        (ConsulQuery::Services(regexp), ConsulError::Service(name, _)) => Endpoint::for_regexp_match(regexp, name),
        (ConsulQuery::Services(_) | ConsulQuery::Catalog(_), _) => plan::catalog(query),
    };
    match client.exchange(client.get(&endpoint, None), &endpoint).await {
        Ok((status, body)) => !status.is_success() && client.response_error(status, &body).is_unanswered(),
        Err(error) => error.is_unanswered(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::definition::consul_query::KvQuery;

    use super::*;

    /// Returns whether each of a series of passing probes fails because of the watch's error at that time.
    fn fails<const N: usize>(errors: [Option<&ConsulError>; N]) -> [bool; N] {
        let mut watch_faults = WatchFaults::default();
        errors.map(|error| {
            let mut failures = Failures::new();
            let faults = error.map(|error| (ConsulQuery::Kv(KvQuery::default()), error.clone()));
            watch_faults.record(&mut failures, faults.into_iter().collect());
            !failures.is_empty()
        })
    }

    #[test]
    fn a_watch_fails_the_check_only_if_it_keeps_timing_out() {
        let timeout = ConsulError::Unreachable { address: "c".into(), why: "timed out".into(), is_closed: false };
        assert_eq!(fails([Some(&timeout), None, Some(&timeout), Some(&timeout)]), [false, false, false, true]);
        let in_regexp = ConsulError::Service("web".into(), timeout.into());
        assert_eq!(fails([Some(&in_regexp); 2]), [false, true]);
        for status in [400, 403, 500] {
            assert_eq!(fails([Some(&ConsulError::Response { status, body: String::new() }); 3]), [false; 3]);
        }
    }
}
