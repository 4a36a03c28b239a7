//! Detects the end of an outage. Failed requests back off, so that many watches do not flood a struggling Consul.
//! Meanwhile one cheap request per second, the *ping*, queries the datacenter for its leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Output, Watches};
use crate::consul::request::Endpoint;

/// The delay before each ping.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The datacenters that are pinged, by name.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<String, Outage>);

#[derive(Debug)]
struct Outage {
    /// `None` while a ping is in progress.
    next_ping: Option<Duration>,
    /// Whether a ping failed. Otherwise only individual requests are failing, and their backoff must not be reset.
    is_confirmed: bool,
}

impl Outages {
    /// Starts pinging a datacenter after a request to it failed.
    pub(super) fn start_pinging(&mut self, datacenter: String, now: Duration) {
        self.0.entry(datacenter).or_insert(Outage { next_ping: Some(now + PING_INTERVAL), is_confirmed: false });
    }

    /// Whether the last ping of this datacenter failed.
    pub(super) fn is_confirmed(&self, datacenter: &str) -> bool {
        self.0.get(datacenter).is_some_and(|outage| outage.is_confirmed)
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.0.values().filter_map(|outage| outage.next_ping).min()
    }
}

impl Watches {
    /// Sends the pings that are due.
    pub(super) fn start_pings(&mut self, now: Duration) {
        for (datacenter, outage) in &mut self.outages.0 {
            if outage.next_ping.take_if(|due| *due <= now).is_some() {
                self.outputs.push_back(Output::Ping(datacenter.clone()));
            }
        }
    }

    /// Retries a datacenter's failed requests immediately if it recovered, and otherwise pings it again.
    pub(in crate::consul) fn handle_ping(&mut self, datacenter: String, has_responded: bool, now: Duration) {
        let Some(outage) = self.outages.0.remove(&datacenter) else { return };
        let failing = self.endpoints.iter().filter(|(endpoint, endpoint_state)| {
            endpoint_state.failures.is_transient() && endpoint.is_in_datacenter(&datacenter)
        });
        let failing: Vec<Endpoint> = failing.map(|(endpoint, _)| endpoint.clone()).collect();
        if !has_responded && !failing.is_empty() {
            self.outages.0.insert(datacenter, Outage { next_ping: Some(now + PING_INTERVAL), is_confirmed: true });
        } else if outage.is_confirmed && !failing.is_empty() {
            // A Consul that has just come back may not know all instances yet.
            self.unstable_at.insert(datacenter, now);
            for endpoint in failing {
                // A request sent during the outage may hang until its timeout.
                self.cancel(&endpoint);
                if let Some(endpoint_state) = self.endpoints.get_mut(&endpoint) {
                    // Reset the backoff in case the request fails again.
                    endpoint_state.failures.attempts = 1;
                    self.schedule.set_due(&endpoint, endpoint_state, Some(now));
                }
            }
            self.handle_timeout(now);
        }
    }
}
