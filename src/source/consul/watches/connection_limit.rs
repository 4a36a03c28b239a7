//! Consul limits the connections from one address (`limits { http_max_conns_per_client }`) and refuses those above the
//! limit. Other programs use some of them too, so the agent cannot know how many it may open. If Consul refuses some,
//! all services are watched together for some time, which takes few connections. Then the configured number is tried
//! again.

use std::time::Duration;

use super::{BACKOFF, READS_MAX, Watches};
use crate::consul::plan::{self, Kind};
use crate::consul::request::Endpoint;

/// The initial duration of the fallback, in which all services share a few blocking queries. Doubles with each
/// fallback, because hitting the limit again delays changes by about two seconds and also affects other programs on
/// this machine.
const FALLBACK_INITIAL: Duration = Duration::from_mins(10);
/// The maximum fallback duration. The backoff resets if the configured number works for longer than this.
const FALLBACK_MAX: Duration = Duration::from_hours(4);
/// The number of services that are still watched individually during a fallback. Watching them together would need as
/// many connections, for three watches and the reads.
const FALLBACK_WATCHES_MAX: usize = 3 + READS_MAX;

/// Limits how many services get their own blocking query. See [`plan::endpoints`].
#[derive(Debug)]
pub(super) struct ConnectionLimit {
    configured_max: Option<usize>,
    /// When Consul last responded.
    responded_at: Option<Duration>,
    /// When the current fallback expires.
    fallback_until: Option<Duration>,
    /// The duration of the next fallback.
    next_fallback: Duration,
    /// When the last fallback expired.
    fallback_ended_at: Duration,
}

impl ConnectionLimit {
    pub(super) fn new(configured_max: Option<usize>) -> Self {
        Self {
            configured_max,
            responded_at: None,
            fallback_until: None,
            next_fallback: FALLBACK_INITIAL,
            fallback_ended_at: Duration::ZERO,
        }
    }

    pub(super) fn max_individual_watches(&self) -> Option<usize> {
        let fallback_max = self.fallback_until.map(|_| FALLBACK_WATCHES_MAX);
        self.configured_max.into_iter().chain(fallback_max).min()
    }

    pub(super) fn handle_response(&mut self, now: Duration) {
        self.responded_at = Some(now);
    }

    /// Whether [`Self::max_individual_watches`] changed because the fallback expired.
    pub(super) fn handle_timeout(&mut self, now: Duration) -> bool {
        let is_expired = self.fallback_until.is_some_and(|until| until <= now);
        if is_expired {
            (self.fallback_until, self.fallback_ended_at) = (None, now);
        }
        is_expired
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.fallback_until
    }

    /// Lowers [`Self::max_individual_watches`], and returns for how long.
    fn start_fallback(&mut self, now: Duration) -> Duration {
        let was_stable = now.saturating_sub(self.fallback_ended_at) > FALLBACK_MAX;
        let duration = if was_stable { FALLBACK_INITIAL } else { self.next_fallback };
        self.next_fallback = duration.saturating_mul(2).min(FALLBACK_MAX);
        self.fallback_until = Some(now + duration);
        duration
    }
}

impl Watches {
    /// Handles a failure that looks like a refused connection. In an outage all requests fail, so this is treated as a
    /// connection limit only if Consul responded to another request since the first refusal, and then refuses a new
    /// one. A wrong guess only costs extra requests.
    pub(super) fn handle_refused_connection(&mut self, endpoint: &Endpoint, now: Duration) {
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        let first_refused_at = *endpoint_state.failures.refused_at.get_or_insert(now);
        let Some(responded_at) = self.limit.responded_at.filter(|responded_at| first_refused_at < *responded_at) else {
            return;
        };
        if endpoint_state.request.started_at < responded_at {
            // The next request shows whether it is a limit. After a long outage it would be a minute away.
            let due = endpoint_state.due().map(|due| due.min(now + BACKOFF));
            self.schedule.set_due(endpoint, endpoint_state, due);
            return;
        }
        if self.limit.fallback_until.is_some() || !self.can_save_connections() {
            return;
        }
        let duration = self.limit.start_fallback(now);
        tracing::warn!(
            again_in = ?duration,
            "Consul's connection limit for this machine appears to be reached: all services are now watched \
             together, which uses fewer connections but more requests; raise `limits {{ \
             http_max_conns_per_client }}` in Consul, or set a lower `watch_connections`"
        );
        self.rebuild_watches(now);
    }

    /// Whether sharing blocking queries among services would use fewer connections than are in use now.
    fn can_save_connections(&self) -> bool {
        let mut shared_plan =
            plan::endpoints(&self.queries.compiled, Some(FALLBACK_WATCHES_MAX), |endpoint| self.content(endpoint));
        self.add_node_checks(&mut shared_plan);
        let shared_watch_count = shared_plan.values().filter(|kind| **kind == Kind::Watch).count();
        shared_watch_count < self.endpoints.values().filter(|endpoint_state| endpoint_state.kind == Kind::Watch).count()
    }
}
