//! Reads the cluster status from an agent that sees a leader, if there is one.
//!
//! Each agent serves its own view, and does not mark it as stale. To an agent that is cut off, a working cluster looks
//! like an outage.

use quorate_api::Endpoint;
use quorate_api::endpoints::GET_CLUSTER;
use quorate_core::health::HealthStatus;
use serde_json::Value;

use super::Client;
use crate::cli::client_error::ClientError;

impl Client {
    /// Reads the cluster status at `endpoint`, and passes it to `build_report`, which may send more reads. Starts over if
    /// one of those fails over, so that a report and its long-poll index come from one agent.
    pub(in crate::cli) fn with_cluster_view<T>(
        &self,
        mut endpoint: Endpoint,
        build_report: impl Fn(Value) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        for _ in 1..self.agents.count() {
            let view = self.call(endpoint.clone())?;
            let agent = self.agent();
            if has_leader(&view) || !self.runtime.block_on(self.agents.find_leader(agent)) {
                let report = build_report(view);
                if std::ptr::eq(agent, self.agent()) {
                    return report;
                }
            }
            endpoint = endpoint.without("index");
        }
        build_report(self.call(endpoint)?)
    }

    /// Sends a read that each agent serves from its own view, and whose response does not show whether it has a leader.
    pub(in crate::cli) fn read_local_view(&self, endpoint: &Endpoint) -> Result<Value, ClientError> {
        let read = || self.call(endpoint.clone());
        if self.can_fail_over() { self.with_cluster_view(GET_CLUSTER, |_| read()) } else { read() }
    }
}

/// Whether the agent sees a leader with a quorum.
fn has_leader(view: &Value) -> bool {
    !view["leader"].is_null() && view["health"]["status"] != HealthStatus::Unavailable.as_str()
}
