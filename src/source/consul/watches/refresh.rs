//! Reads queries again on request, and reports when their data is no older than that request.
//!
//! A blocking query proves nothing while it waits: its connection may be dead.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::definition::consul_query::ConsulQuery;

use super::{ConfirmationPeriod, Output, Watches};

/// A pending refresh.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refresh {
    /// The request time on the caller's clock, which is returned to the caller.
    requested_at: Duration,
    start_time: Duration,
    /// When all of the query's endpoints had responded again.
    reread_at: Option<Duration>,
}

impl Watches {
    /// Rereads these queries. A refresh in progress continues, so that later ones cannot starve it.
    pub(in crate::consul) fn refresh(&mut self, queries: BTreeSet<ConsulQuery>, requested_at: Duration, now: Duration) {
        for query in queries {
            self.queries.refreshes.entry(query).or_insert(Refresh { requested_at, start_time: now, reread_at: None });
        }
        self.handle_timeout(now);
    }

    /// Schedules the missing requests of these queries, and reports their completed refreshes.
    pub(super) fn advance_refreshes(&mut self, queries: Vec<ConsulQuery>, now: Duration) {
        for query in queries {
            let Some(mut refresh) = self.queries.refreshes.remove(&query) else { continue };
            let period = ConfirmationPeriod { since: refresh.start_time, until: refresh.start_time };
            if refresh.reread_at.is_none() && self.is_confirmed(&query, &self.sources(&query), period, now) {
                refresh.reread_at = Some(now);
            }
            let Some(query_state) = self.queries.states.get(&query) else { continue };
            let is_withheld = self.queries.unconfirmed.contains(&query) || self.queries.withheld.contains(&query);
            match (&query_state.published, refresh.reread_at) {
                (Some(data), Some(reread_at)) if !is_withheld || query_state.current_at >= reread_at => {
                    self.outputs.push_back(Output::Refreshed {
                        query,
                        data: data.clone(),
                        requested_at: refresh.requested_at,
                    });
                }
                _ => drop(self.queries.refreshes.insert(query, refresh)),
            }
        }
    }
}
