//! Decides which services to read again when they are watched together.
//!
//! The sentinels name a service if its checks or tags have changed. After any other change they only show that
//! something has changed. The node dump then names the services. Without a usable dump, all are read (a *sweep*).
//!
//! Consul does not document its node dump. So the dump only selects the services to read, and never supplies their data.
//!
//! Two equal hashes do not prove that a service was the same all the time in between: an instance may have come and
//! gone. So a service is also read again if its last read may have seen a newer state than the older hash.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::{INTERVAL_MIN, Watches};
use crate::consul::answer::{Content, differing};
use crate::consul::error::ConsulError;
use crate::consul::node_dump::NodeDump;
use crate::consul::plan::{self, Kind};
use crate::consul::query_schedule::Class;
use crate::consul::request::{Endpoint, Scope};

/// A service that only *may* have changed is read again after this time for each watched service in its scope, at least
/// after `INTERVAL_MIN`. So the number of reads per second is limited, however many services there are.
const SWEEP_INTERVAL: Duration = Duration::from_millis(1);
/// A service that has changed within this time is read before others that may have: it is the most likely one.
const RECENT_WINDOW: Duration = Duration::from_mins(10);
/// The time between two node dumps for each instance in them, at least `INTERVAL_MIN`. Consul needs about a quarter of
/// it.
const DUMP_INTERVAL: Duration = Duration::from_micros(40);
/// A node dump with more instances than this for each watched service costs Consul more than a sweep.
const DUMP_INSTANCES_MAX: usize = 50;
/// A node dump that failed or was too large is tried again after this time.
const DUMP_RETRY: Duration = Duration::from_mins(10);

/// The previous answer of an endpoint.
pub(super) struct Previous {
    pub(super) content: Content,
    pub(super) index: u64,
}

/// The services that may have changed, besides those that certainly have.
#[derive(Clone, Copy)]
enum Suspects {
    None,
    /// Those that are being read, or whose answer has a higher index than this.
    NewerThan(u64),
    All,
}

impl Watches {
    /// Schedules reads after an answer. `previous` is `None` if the two answers cannot be compared.
    pub(super) fn invalidate(&mut self, endpoint: &Endpoint, previous: Option<Previous>, now: Duration) {
        let scope = endpoint.scope();
        if matches!(endpoint, Endpoint::NodeDump(_)) {
            return self.compare_dumps(&scope, previous, now);
        }
        let Some(slot) = self.slots.get(endpoint).filter(|_| plan::sentinels(&scope).contains(endpoint)) else {
            return;
        };
        let Some(Previous { content, index }) = previous else { return self.start_over(&scope, now) };
        if index == slot.answer.index {
            return;
        }
        let (changed, suspects, is_explained) = match (&content, &slot.answer.content) {
            (Content::Checks(old), Some(Content::Checks(new))) => {
                let changed = differing(old, new);
                let is_of_node = changed.contains("");
                (changed, Suspects::NewerThan(index), !is_of_node)
            }
            (Content::Catalog(old), Some(Content::Catalog(new))) => (differing(old, new), Suspects::None, false),
            _ => (BTreeSet::new(), Suspects::None, false),
        };
        let suspects = if is_explained || self.request_dump(&scope, now) { suspects } else { Suspects::All };
        self.read_again(&scope, &changed, suspects, now);
    }

    /// Reads all services of the scope again.
    pub(super) fn sweep(&mut self, scope: &Scope, now: Duration) {
        self.read_again(scope, &BTreeSet::new(), Suspects::All, now);
    }

    /// A failed dump is no fault of a query: sweeps replace it for a while.
    pub(super) fn handle_dump_failure(&mut self, scope: &Scope, error: &ConsulError, now: Duration) {
        let endpoint = Endpoint::NodeDump(scope.clone());
        let Some(slot) = self.slots.get_mut(&endpoint) else { return };
        tracing::debug!(%error, again_in = ?DUMP_RETRY, "no node dump from Consul: reading all services after a change");
        (slot.request.ticket, slot.answer.content, slot.request.again) = (None, None, None);
        self.schedule.set_due(&endpoint, slot, Some(now + DUMP_RETRY));
        self.sweep(scope, now);
    }

    /// Consul may have other data under the same indexes now, so nothing that is known counts.
    fn start_over(&mut self, scope: &Scope, now: Duration) {
        let endpoint = Endpoint::NodeDump(scope.clone());
        self.cancel(&endpoint);
        if let Some(slot) = self.slots.get_mut(&endpoint) {
            slot.answer.content = None;
            self.schedule.request(&endpoint, slot, INTERVAL_MIN, now);
        }
        self.sweep(scope, now);
    }

    /// Schedules the next dump. Returns `false` if there is no usable one to compare it with.
    fn request_dump(&mut self, scope: &Scope, now: Duration) -> bool {
        let endpoint = Endpoint::NodeDump(scope.clone());
        let Some(Content::NodeDump(dump)) = self.content(&endpoint) else { return false };
        let is_usable = dump.instances <= self.watched(scope) * DUMP_INSTANCES_MAX;
        let pause = if is_usable { times(DUMP_INTERVAL, dump.instances) } else { DUMP_RETRY };
        let Some(slot) = self.slots.get_mut(&endpoint) else { return false };
        self.schedule.request(&endpoint, slot, pause, now);
        is_usable
    }

    fn compare_dumps(&mut self, scope: &Scope, previous: Option<Previous>, now: Duration) {
        let new = self.content(&Endpoint::NodeDump(scope.clone()));
        let (Some(Previous { content: Content::NodeDump(old), index }), Some(Content::NodeDump(new))) = (previous, new)
        else {
            return self.sweep(scope, now);
        };
        let mut changed = differing(&old.services, &new.services);
        changed.extend(self.missing_in(new, scope));
        self.read_again(scope, &changed, Suspects::NewerThan(index), now);
    }

    /// The services of the catalog about which the dump says nothing.
    fn missing_in(&self, dump: &NodeDump, scope: &Scope) -> Vec<String> {
        let [catalog, ..] = plan::sentinels(scope);
        let Some(Content::Catalog(all)) = self.content(&catalog) else { return Vec::new() };
        all.keys().filter(|name| !dump.services.contains_key(*name)).cloned().collect()
    }

    pub(super) fn watched(&self, scope: &Scope) -> usize {
        self.slots.keys().filter(|it| matches!(it, Endpoint::Service { scope: own, .. } if own == scope)).count()
    }

    fn read_again(&mut self, scope: &Scope, changed: &BTreeSet<String>, suspects: Suspects, now: Duration) {
        let sweep = times(SWEEP_INTERVAL, self.watched(scope));
        // Consul ignores the case of a name in a request, and answers with the name as it was registered.
        let changed: BTreeSet<String> = changed.iter().map(|name| name.to_lowercase()).collect_set();
        for (endpoint, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.kind == Kind::Read) {
            let Endpoint::Service { scope: own, name, .. } = endpoint else { continue };
            let is_urgent = !changed.is_empty() && changed.contains(&name.to_lowercase());
            let is_suspect = match suspects {
                Suspects::None => false,
                Suspects::NewerThan(index) => slot.answer.index > index || slot.request.ticket.is_some(),
                Suspects::All => true,
            };
            if !(is_urgent || is_suspect) || own != scope {
                continue;
            }
            let is_recent = slot.answer.changed.is_some_and(|changed| now.saturating_sub(changed) < RECENT_WINDOW);
            if is_urgent {
                self.schedule.set_rank(endpoint, slot, Class::Urgent);
            } else if is_recent && !slot.is_urgent() {
                self.schedule.set_rank(endpoint, slot, Class::Recent);
            }
            self.schedule.request(endpoint, slot, if is_urgent { INTERVAL_MIN } else { sweep }, now);
        }
    }
}

/// `count` times `each`, at least `INTERVAL_MIN`.
fn times(each: Duration, count: usize) -> Duration {
    each.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX)).max(INTERVAL_MIN)
}
