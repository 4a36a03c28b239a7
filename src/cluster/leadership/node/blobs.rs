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
    from: BTreeSet<SocketAddr>,
    attempts: usize,
    next: Duration,
}

impl BlobRequest {
    /// Returns the members that may have the blob, starting with those that referenced it.
    fn sources(&self, others: &[SocketAddr]) -> Vec<SocketAddr> {
        self.from.iter().chain(others.iter().filter(|addr| !self.from.contains(addr))).copied().collect()
    }
}

impl Blobs {
    #[inline]
    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if self.requests.is_empty() && self.unreferenced.is_empty() {
            return None;
        }
        let wanted = self.requests.values().map(|w| w.next).min().map(|at| (at, "ask for contents again"));
        let loose =
            self.unreferenced.values().min().map(|since| (*since + UNUSED_TTL, "drop contents that nothing names"));
        earliest([wanted, loose])
    }

    /// Records missing blobs, and the members that referenced them.
    pub(super) fn add_missing(&mut self, missing: Vec<(BlobHash, u32)>, from: &[SocketAddr], now: Now) {
        for (hash, len) in missing {
            if usize::try_from(len).map_or(true, |len| len > VALUE_MAX) {
                continue; // No agent writes such a large value.
            }
            let fresh = BlobRequest { len, from: BTreeSet::new(), attempts: 0, next: now.mono };
            self.requests.entry(hash).or_insert(fresh).from.extend(from);
        }
    }

    pub(super) fn fetch_due(&mut self, others: &[SocketAddr], outputs: &mut Outputs, now: Now) {
        for (hash, wanted) in self.requests.iter_mut().filter(|(_, wanted)| now.mono >= wanted.next) {
            let sources = wanted.sources(others);
            wanted.next = now.mono + FETCH_TIMEOUT;
            if let Some(from) = sources.get(wanted.attempts % sources.len().max(1)).copied() {
                outputs.push(Output::Fetch { hash: *hash, len: wanted.len, from });
            }
        }
    }

    /// Records that a blob is now on disk.
    pub(crate) fn record_arrival(&mut self, hash: BlobHash, now: Now) {
        self.requests.remove(&hash);
        self.mark_unreferenced(hash, now);
    }

    /// Records a failed request. The next member is tried after `retry`, or later if all have been tried.
    pub(crate) fn record_failure(&mut self, hash: BlobHash, others: &[SocketAddr], retry: Duration, now: Now) {
        let Some(wanted) = self.requests.get_mut(&hash) else { return };
        let around = wanted.sources(others).len();
        wanted.attempts += 1;
        wanted.next = now.mono + if around == 0 || wanted.attempts % around == 0 { FETCH_TIMEOUT } else { retry };
    }

    /// Marks a blob as possibly unreferenced.
    pub(crate) fn mark_unreferenced(&mut self, hash: BlobHash, now: Now) {
        self.unreferenced.insert(hash, now.mono);
    }

    /// Returns the blobs to delete, and stops requesting unreferenced ones. A blob is retained while a stored value
    /// or in-flight data references it. `oldest_pending_at` is when the oldest unpersisted change was requested.
    pub(crate) fn sweep(
        &mut self,
        kept: &BTreeSet<BlobHash>,
        busy: &BTreeSet<BlobHash>,
        oldest: Option<Duration>,
        now: Now,
    ) -> Vec<BlobHash> {
        self.requests.retain(|hash, _| busy.contains(hash) || kept.contains(hash));
        let mut unused = Vec::new();
        self.unreferenced.retain(|hash, since| {
            if kept.contains(hash) {
                return false;
            }
            if now.mono < *since + UNUSED_TTL {
                return true;
            }
            // The change that replaced the blob must be on disk first. Until then, a restart would need the blob.
            if busy.contains(hash) || oldest.is_some_and(|asked| asked <= *since) {
                *since = now.mono; // Check again later.
                return true;
            }
            unused.push(*hash);
            false
        });
        unused
    }
}
