//! Decides which services to reread when they are watched together.
//!
//! The sentinels identify a service if its checks or tags changed. For any other change they only signal that something
//! changed, and the node dump then identifies the services. Without a usable dump, all services are read (a *sweep*).
//!
//! The node dump is undocumented, so it only selects the services to read, and never supplies their data.
//!
//! Two equal hashes do not prove that a service was unchanged in between: an instance may have come and gone. So a
//! service is also reread if its last read may have seen a newer state than the older hash.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::{INTERVAL_MIN, Watches};
use crate::consul::error::ConsulError;
use crate::consul::node_dump::NodeDump;
use crate::consul::plan::{self, Kind};
use crate::consul::query_schedule::Priority;
use crate::consul::request::{Endpoint, Scope};
use crate::consul::response::{Content, changed_names};

/// The reread interval for a service that only *may* have changed, per watched service in its scope, and at least
/// `INTERVAL_MIN` in total. This bounds the read rate regardless of the number of services.
const SWEEP_INTERVAL: Duration = Duration::from_millis(1);
/// A service that changed within this window is read first, because it is the most likely to have changed again.
const RECENT_WINDOW: Duration = Duration::from_mins(10);
/// The node dump interval per instance, and at least `INTERVAL_MIN` in total. Consul needs about a quarter of this time
/// to serve the dump.
const DUMP_INTERVAL: Duration = Duration::from_micros(40);
/// A node dump with more instances than this per watched service costs Consul more than rereading all services.
const DUMP_INSTANCES_MAX: usize = 50;
/// A node dump that failed or was too large is tried again after this time.
const DUMP_RETRY: Duration = Duration::from_mins(10);

/// An endpoint's previous response.
pub(super) struct PreviousResponse {
    pub(super) content: Content,
    pub(super) index: u64,
}

/// The services that may have changed, in addition to those known to have changed.
#[derive(Clone, Copy)]
enum PossiblyChanged {
    None,
    /// Services that are being read, or whose last response has a higher index than this.
    NewerThan(u64),
    All,
}

impl Watches {
    /// Schedules reads after a response. `previous` is `None` if the two responses cannot be compared.
    pub(super) fn invalidate(&mut self, endpoint: &Endpoint, previous: Option<PreviousResponse>, now: Duration) {
        let scope = endpoint.scope();
        if matches!(endpoint, Endpoint::NodeDump(_)) {
            return self.compare_dumps(&scope, previous, now);
        }
        let Some(endpoint_state) =
            self.endpoints.get(endpoint).filter(|_| self.sentinels(&scope).any(|it| it == *endpoint))
        else {
            return;
        };
        let Some(PreviousResponse { content, index }) = previous else { return self.invalidate_scope(&scope, now) };
        if index == endpoint_state.response.index {
            return;
        }
        let (changed, possibly_changed, identifies_services) = match (&content, &endpoint_state.response.content) {
            (Content::Checks(old), Some(Content::Checks(new))) if matches!(endpoint, Endpoint::NodeChecks(_)) => {
                // The scope's node dump does not show these checks.
                let affected =
                    if old.get("") == new.get("") { PossiblyChanged::NewerThan(index) } else { PossiblyChanged::All };
                return self.schedule_rereads(&scope, &BTreeSet::new(), affected, now);
            }
            (Content::Checks(old), Some(Content::Checks(new))) => {
                let changed = changed_names(old, new);
                let node_check_changed = changed.contains("");
                (changed, PossiblyChanged::NewerThan(index), !node_check_changed)
            }
            (Content::Catalog(old), Some(Content::Catalog(new))) => {
                (changed_names(old, new), PossiblyChanged::None, false)
            }
            _ => (BTreeSet::new(), PossiblyChanged::None, false),
        };
        let possibly_changed =
            if identifies_services || self.request_dump(&scope, now) { possibly_changed } else { PossiblyChanged::All };
        self.schedule_rereads(&scope, &changed, possibly_changed, now);
    }

    /// Reads all services of the scope again.
    pub(super) fn reread_all(&mut self, scope: &Scope, now: Duration) {
        self.schedule_rereads(scope, &BTreeSet::new(), PossiblyChanged::All, now);
    }

    /// Handles a failed node dump request. Until it is retried, changes cause all services to be reread. The failure is
    /// not reported as a query error.
    pub(super) fn handle_dump_failure(&mut self, scope: &Scope, error: &ConsulError, now: Duration) {
        let endpoint = Endpoint::NodeDump(scope.clone());
        let Some(endpoint_state) = self.endpoints.get_mut(&endpoint) else { return };
        tracing::debug!(%error, again_in = ?DUMP_RETRY, "no node dump from Consul: reading all services after a change");
        (endpoint_state.request.request_id, endpoint_state.response.content, endpoint_state.request.repeat_after) =
            (None, None, None);
        self.schedule.set_due(&endpoint, endpoint_state, Some(now + DUMP_RETRY));
        self.reread_all(scope, now);
    }

    /// Invalidates everything in the scope, because Consul may now have different data under the same indexes.
    fn invalidate_scope(&mut self, scope: &Scope, now: Duration) {
        let endpoint = Endpoint::NodeDump(scope.clone());
        self.cancel(&endpoint);
        if let Some(endpoint_state) = self.endpoints.get_mut(&endpoint) {
            endpoint_state.response.content = None;
            self.schedule.request(&endpoint, endpoint_state, INTERVAL_MIN, now);
        }
        for (endpoint, endpoint_state) in &mut self.endpoints {
            // A first read has no earlier response to differ from.
            endpoint_state.response.has_gap |= endpoint_state.kind == Kind::Read
                && endpoint_state.response.content.is_some()
                && matches!(endpoint, Endpoint::Service { scope: endpoint_scope, .. } if endpoint_scope == scope);
        }
        self.reread_all(scope, now);
    }

    /// Schedules a request for Consul's node dump. Returns `false` if there is no usable earlier dump to compare it
    /// with.
    fn request_dump(&mut self, scope: &Scope, now: Duration) -> bool {
        let endpoint = Endpoint::NodeDump(scope.clone());
        let Some(Content::NodeDump(dump)) = self.content(&endpoint) else { return false };
        let is_usable = self.has_usable_dump(scope);
        let interval = if is_usable { scaled_interval(DUMP_INTERVAL, dump.instances) } else { DUMP_RETRY };
        let interval = interval.max(self.rate_limits.dump_interval(&scope.datacenter));
        let Some(endpoint_state) = self.endpoints.get_mut(&endpoint) else { return false };
        self.schedule.request(&endpoint, endpoint_state, interval, now);
        is_usable
    }

    /// Whether the next node dump can identify the services that changed. Otherwise a change rereads all of them.
    pub(super) fn has_usable_dump(&self, scope: &Scope) -> bool {
        matches!(self.content(&Endpoint::NodeDump(scope.clone())), Some(Content::NodeDump(dump))
            if dump.instances <= self.watched_service_count(scope) * DUMP_INSTANCES_MAX)
    }

    fn compare_dumps(&mut self, scope: &Scope, previous: Option<PreviousResponse>, now: Duration) {
        let new = self.content(&Endpoint::NodeDump(scope.clone()));
        let (Some(PreviousResponse { content: Content::NodeDump(old), index }), Some(Content::NodeDump(new))) =
            (previous, new)
        else {
            return self.reread_all(scope, now);
        };
        let mut changed = changed_names(&old.services, &new.services);
        changed.extend(self.missing_from_dump(new, scope));
        self.schedule_rereads(scope, &changed, PossiblyChanged::NewerThan(index), now);
    }

    /// Returns the catalog services that are missing from the dump.
    fn missing_from_dump(&self, dump: &NodeDump, scope: &Scope) -> Vec<String> {
        let [catalog, ..] = plan::sentinels(scope);
        let Some(Content::Catalog(services)) = self.content(&catalog) else { return Vec::new() };
        services.keys().filter(|name| !dump.services.contains_key(*name)).cloned().collect()
    }

    pub(super) fn watched_service_count(&self, scope: &Scope) -> usize {
        self.endpoints
            .keys()
            .filter(|it| matches!(it, Endpoint::Service { scope: endpoint_scope, .. } if endpoint_scope == scope))
            .count()
    }

    /// Schedules rereads of the services that changed and, at a lower priority, of those that may have changed.
    fn schedule_rereads(
        &mut self,
        scope: &Scope,
        changed: &BTreeSet<String>,
        possibly_changed: PossiblyChanged,
        now: Duration,
    ) {
        let sweep_interval = scaled_interval(SWEEP_INTERVAL, self.watched_service_count(scope));
        // Consul matches names case-insensitively, and returns them as they were registered.
        let changed: BTreeSet<String> = changed.iter().map(|name| name.to_lowercase()).collect_set();
        for (endpoint, endpoint_state) in
            self.endpoints.iter_mut().filter(|(_, endpoint_state)| endpoint_state.kind == Kind::Read)
        {
            let Endpoint::Service { scope: endpoint_scope, name, .. } = endpoint else { continue };
            let is_urgent = !changed.is_empty() && changed.contains(&name.to_lowercase());
            let may_have_changed = match possibly_changed {
                PossiblyChanged::None => false,
                PossiblyChanged::NewerThan(index) => {
                    endpoint_state.response.index > index || endpoint_state.request.request_id.is_some()
                }
                PossiblyChanged::All => true,
            };
            if !(is_urgent || may_have_changed) || endpoint_scope != scope {
                continue;
            }
            let is_recent = endpoint_state
                .response
                .changed_at
                .is_some_and(|changed_at| now.saturating_sub(changed_at) < RECENT_WINDOW);
            if is_urgent {
                self.schedule.set_priority(endpoint, endpoint_state, Priority::Urgent);
            } else if is_recent && !endpoint_state.is_urgent() {
                self.schedule.set_priority(endpoint, endpoint_state, Priority::Recent);
            }
            self.schedule.request(endpoint, endpoint_state, if is_urgent { INTERVAL_MIN } else { sweep_interval }, now);
        }
    }
}

/// Returns `count` times `per_item`, but at least `INTERVAL_MIN`.
fn scaled_interval(per_item: Duration, count: usize) -> Duration {
    per_item.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX)).max(INTERVAL_MIN)
}
