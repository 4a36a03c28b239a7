//! Tracks missing and unused blobs (the contents of large values).
//!
//! A missing blob is requested ([`Output::Fetch`]) from the member that sent the reference, and later from any member.
//!
//! A blob that no register references is retained for a while, because a lagging member may still
//! request it and a failed claim may be retried, and is then deleted. The store deletes any remaining unused blobs when
//! it is opened.
//!
//! The driver transfers and stores blobs, and `replication` holds the messages that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::BlobHash;
use quorate_proto::message::VALUE_MAX;

use super::outputs::Outputs;
use crate::Now;
use crate::clock::earliest;
use crate::leadership::Output;

/// How long unreferenced blobs are retained.
const UNUSED_TTL: Duration = Duration::from_secs(30);

/// The time after which a blob is requested again, from another member. A driver that is still receiving it ignores the
/// retry.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks which large values this agent must fetch, and which it can delete.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct Blobs {
    requests: BTreeMap<BlobHash, BlobRequest>,
    /// Local blobs that may be unused, and since when.
    unreferenced: BTreeMap<BlobHash, Duration>,
}

#[derive(Debug, Clone, Hash)]
struct BlobRequest {
    len: u32,
    /// The members that referenced the blob.
    referrers: BTreeSet<SocketAddr>,
    attempts: usize,
    next_attempt_at: Duration,
}

impl BlobRequest {
    /// Returns the members that may have the blob, starting with those that referenced it.
    fn sources(&self, peer_addrs: &[SocketAddr]) -> Vec<SocketAddr> {
        self.referrers.iter().chain(peer_addrs.iter().filter(|addr| !self.referrers.contains(addr))).copied().collect()
    }
}

impl Blobs {
    #[inline]
    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if self.requests.is_empty() && self.unreferenced.is_empty() {
            return None;
        }
        let fetch_timeout =
            self.requests.values().map(|w| w.next_attempt_at).min().map(|at| (at, "ask for contents again"));
        let gc_timeout =
            self.unreferenced.values().min().map(|since| (*since + UNUSED_TTL, "drop contents that nothing names"));
        earliest([fetch_timeout, gc_timeout])
    }

    /// Records missing blobs, and the members that referenced them.
    pub(super) fn add_missing(&mut self, missing: Vec<(BlobHash, u32)>, referrers: &[SocketAddr], now: Now) {
        for (hash, len) in missing {
            if usize::try_from(len).map_or(true, |len| len > VALUE_MAX) {
                continue; // No agent writes such a large value.
            }
            let new_request = BlobRequest { len, referrers: BTreeSet::new(), attempts: 0, next_attempt_at: now.mono };
            self.requests.entry(hash).or_insert(new_request).referrers.extend(referrers);
        }
    }

    pub(super) fn fetch_due(&mut self, peer_addrs: &[SocketAddr], outputs: &mut Outputs, now: Now) {
        for (hash, request) in self.requests.iter_mut().filter(|(_, request)| now.mono >= request.next_attempt_at) {
            let sources = request.sources(peer_addrs);
            request.next_attempt_at = now.mono + FETCH_TIMEOUT;
            if let Some(from) = sources.get(request.attempts % sources.len().max(1)).copied() {
                outputs.push(Output::Fetch { hash: *hash, len: request.len, from });
            }
        }
    }

    /// Records that a blob is now on disk.
    pub(crate) fn record_arrival(&mut self, hash: BlobHash, now: Now) {
        self.requests.remove(&hash);
        self.mark_unreferenced(hash, now);
    }

    /// Records a failed request. The next member is tried after `retry`, or later if all have been tried.
    pub(crate) fn record_failure(&mut self, hash: BlobHash, peer_addrs: &[SocketAddr], retry: Duration, now: Now) {
        let Some(request) = self.requests.get_mut(&hash) else { return };
        let source_count = request.sources(peer_addrs).len();
        request.attempts += 1;
        request.next_attempt_at =
            now.mono + if source_count == 0 || request.attempts % source_count == 0 { FETCH_TIMEOUT } else { retry };
    }

    /// Marks a blob as possibly unreferenced.
    pub(crate) fn mark_unreferenced(&mut self, hash: BlobHash, now: Now) {
        self.unreferenced.insert(hash, now.mono);
    }

    /// Returns the blobs to delete, and stops requesting unreferenced ones. A blob is retained while a stored value
    /// or in-flight data references it. `oldest_pending_at` is when the oldest unpersisted change was requested.
    pub(crate) fn sweep(
        &mut self,
        stored_refs: &BTreeSet<BlobHash>,
        in_flight_refs: &BTreeSet<BlobHash>,
        oldest_pending_at: Option<Duration>,
        now: Now,
    ) -> Vec<BlobHash> {
        self.requests.retain(|hash, _| in_flight_refs.contains(hash) || stored_refs.contains(hash));
        let mut unused = Vec::new();
        self.unreferenced.retain(|hash, since| {
            if stored_refs.contains(hash) {
                return false;
            }
            if now.mono < *since + UNUSED_TTL {
                return true;
            }
            // The change that replaced the blob must be on disk first. Until then, a restart would need the blob.
            if in_flight_refs.contains(hash) || oldest_pending_at.is_some_and(|requested_at| requested_at <= *since) {
                *since = now.mono; // Check again later.
                return true;
            }
            unused.push(*hash);
            false
        });
        unused
    }
}
