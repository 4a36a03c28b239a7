//! Slows down the requests to a datacenter that rejects some because of a rate limit.
//!
//! The limit is unknown and shared with other clients, so each rejection doubles the interval between requests, and each
//! response shortens it. A rejection says nothing about Consul's data: the request is repeated, and nothing is
//! invalidated. Queries fail only if the rejections persist.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{INTERVAL_MIN, WATCH_BACKOFF_MAX, Watches};
use crate::consul::error::ConsulError;
use crate::consul::plan::Kind;
use crate::consul::query_schedule::Priority;
use crate::consul::request::Endpoint;

/// The interval after the first rejection, and its range. Below the minimum, requests are no longer paced.
const PACE_INITIAL: Duration = Duration::from_millis(10);
const PACE_MIN: Duration = Duration::from_millis(1);
const PACE_MAX: Duration = Duration::from_millis(250);
/// How many consecutive rejections are tolerated for one endpoint, and for a datacenter. Each takes a few seconds.
const ENDPOINT_REJECTIONS_MAX: u32 = 5;
const DATACENTER_REJECTIONS_MAX: u32 = 16;
const REQUESTS_PER_DUMP: u32 = 20;
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// The datacenters whose requests are paced.
#[derive(Debug, Default)]
pub(super) struct RateLimits {
    paces: BTreeMap<String, Pace>,
    next_warning: Duration,
}

/// The request rate of one datacenter.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The earliest start of the next request.
    pub(super) next_request: Duration,
    /// Watches and reads take turns, because the watches of a busy catalog could use up the whole rate.
    pub(super) prefers_read: bool,
    interval: Duration,
    /// When the interval last grew. Requests that started earlier say nothing about the new interval.
    slowed_at: Option<Duration>,
    /// The rejections since the last response. Concurrent ones count once.
    rejections: u32,
}

impl RateLimits {
    pub(super) fn pace(&self, datacenter: &str) -> Option<&Pace> {
        self.paces.get(datacenter)
    }

    /// The minimum interval between node dumps, which have priority and would otherwise starve the service reads.
    pub(super) fn dump_interval(&self, datacenter: &str) -> Duration {
        self.pace(datacenter).map_or(Duration::ZERO, |pace| pace.interval * REQUESTS_PER_DUMP)
    }

    pub(super) fn record_request(&mut self, datacenter: &str, kind: Kind, now: Duration) {
        if let Some(pace) = self.paces.get_mut(datacenter) {
            (pace.next_request, pace.prefers_read) = (now + pace.interval, kind == Kind::Watch);
        }
    }

    pub(super) fn record_response(&mut self, datacenter: &str) {
        let Some(pace) = self.paces.get_mut(datacenter) else { return };
        (pace.interval, pace.rejections) = (pace.interval * 9 / 10, 0);
        if pace.interval < PACE_MIN {
            self.paces.remove(datacenter);
        }
    }

    /// Slows down, and returns the datacenter's consecutive rejections.
    fn record_rejection(&mut self, datacenter: &str, started_at: Duration, now: Duration) -> u32 {
        if now >= self.next_warning {
            self.next_warning = now + WARNING_INTERVAL;
            tracing::warn!(
                "Consul's request rate limit is reached, so changes are read more slowly; raise `limits.rpc_rate` or \
                 `limits.request_limits` in Consul, or the rate limit of its proxy"
            );
        }
        let pace = self.paces.entry(datacenter.to_owned()).or_default();
        if pace.slowed_at < Some(started_at) {
            pace.interval = (pace.interval * 2).clamp(PACE_INITIAL, PACE_MAX);
            (pace.slowed_at, pace.next_request) = (Some(now), now + pace.interval);
            pace.rejections = pace.rejections.saturating_add(1);
        }
        pace.rejections
    }
}

impl Watches {
    /// Schedules the repetition of a request that a rate limit rejected.
    pub(super) fn handle_rate_limit(&mut self, endpoint: &Endpoint, error: &ConsulError, now: Duration) {
        let base_wait = self.jitter(INTERVAL_MIN, 2);
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        let (request, rejections) = (&mut endpoint_state.request, &mut endpoint_state.failures.rate_limited);
        let wait = base_wait.saturating_mul(1 << (*rejections).min(6)).min(WATCH_BACKOFF_MAX);
        *rejections = rejections.saturating_add(1);
        let in_datacenter = self.rate_limits.record_rejection(endpoint.datacenter(), request.started_at, now);
        let is_persistent = *rejections > ENDPOINT_REJECTIONS_MAX || in_datacenter > DATACENTER_REJECTIONS_MAX;
        (request.request_id, request.repeat_after) = (None, None);
        // Only a response clears an error, so the next request must not block.
        request.omit_index = !request.was_blocking() || is_persistent;
        self.schedule.set_priority(endpoint, endpoint_state, Priority::Urgent);
        self.schedule.set_due(endpoint, endpoint_state, Some(now + wait));
        match endpoint {
            _ if !is_persistent => {}
            Endpoint::NodeDump(scope) => self.handle_dump_failure(scope, error, now),
            _ => self.record_error(endpoint, error, now),
        }
    }
}
