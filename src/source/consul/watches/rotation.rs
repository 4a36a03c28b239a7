//! Starts over when the token changes, because Consul filters each response by the permissions of its token.
//!
//! Every query is reread before it is published again, so that its data and its permission check use the same token.
//! Entries that are missing from the first response may be hidden from the new token, like after a revocation.

use std::time::Duration;

use super::Watches;
use crate::consul::request::Endpoint;

impl Watches {
    /// Repeats the pending and the failed requests with the new credentials, and rereads every query.
    pub(in crate::consul) fn handle_new_credentials(&mut self, now: Duration) {
        let endpoints: Vec<Endpoint> = self.endpoints.keys().cloned().collect();
        for endpoint in &endpoints {
            let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { continue };
            endpoint_state.response.has_old_token = true;
            endpoint_state.response.has_gap = true;
            endpoint_state.request.omit_index = true;
            if endpoint_state.request.request_id.is_some() || endpoint_state.failures.error.is_some() {
                self.schedule.set_due(endpoint, endpoint_state, Some(now));
                self.cancel(endpoint);
            }
        }
        self.queries.withheld.mark_stale(now);
        for query in self.queries.states.keys().cloned().collect::<Vec<_>>() {
            self.queries.states.entry(query.clone()).and_modify(|it| it.inconsistent_since = Some(now));
            self.evaluate(&query, now);
        }
        self.handle_timeout(now);
    }
}
