//! The contents of large values that this agent lacks, and those that it may not need any more.
//!
//! Missing contents are requested ([`Output::Fetch`]) from the sender of the name, later from any member.
//!
//! Contents that no register names any more are *loose*. They are kept for a while, because a member that is behind may
//! still request them, and a failed claim may be repeated. Then they are deleted. The store deletes the rest when it is
//! opened.
//!
//! # Not here
//!
//! The transfer and storage of contents. The messages that wait for them (`replication`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::BlobHash;
use quorate_proto::message::VALUE_MAX;

use super::outputs::Outputs;
use crate::Now;
use crate::clock::earliest;
use crate::leadership::Output;

/// How long contents that nothing names are kept.
const UNUSED_TTL: Duration = Duration::from_secs(30);

/// After this time contents are requested again, from another member. A driver that still receives them ignores that.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks which large values this agent must fetch, and which it can delete.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct Blobs {
    wanted: BTreeMap<BlobHash, Wanted>,
    /// Contents that are here and perhaps not needed, and since when.
    loose: BTreeMap<BlobHash, Duration>,
}

#[derive(Debug, Clone, Hash)]
struct Wanted {
    len: u32,
    /// The members that named them.
    from: BTreeSet<SocketAddr>,
    attempts: usize,
    next: Duration,
}

impl Wanted {
    /// The members that may have the contents. Those that named them come first.
    fn sources(&self, others: &[SocketAddr]) -> Vec<SocketAddr> {
        self.from.iter().chain(others.iter().filter(|addr| !self.from.contains(addr))).copied().collect()
    }
}

impl Blobs {
    #[inline]
    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if self.wanted.is_empty() && self.loose.is_empty() {
            return None;
        }
        let wanted = self.wanted.values().map(|w| w.next).min().map(|at| (at, "ask for contents again"));
        let loose = self.loose.values().min().map(|since| (*since + UNUSED_TTL, "drop contents that nothing names"));
        earliest([wanted, loose])
    }

    /// Notes missing contents, and the members that named them.
    pub(super) fn want(&mut self, missing: Vec<(BlobHash, u32)>, from: &[SocketAddr], now: Now) {
        for (hash, len) in missing {
            if usize::try_from(len).map_or(true, |len| len > VALUE_MAX) {
                continue; // No agent writes such a large value.
            }
            let fresh = Wanted { len, from: BTreeSet::new(), attempts: 0, next: now.mono };
            self.wanted.entry(hash).or_insert(fresh).from.extend(from);
        }
    }

    pub(super) fn fetch_due(&mut self, others: &[SocketAddr], outputs: &mut Outputs, now: Now) {
        for (hash, wanted) in self.wanted.iter_mut().filter(|(_, wanted)| now.mono >= wanted.next) {
            let sources = wanted.sources(others);
            wanted.next = now.mono + FETCH_TIMEOUT;
            if let Some(from) = sources.get(wanted.attempts % sources.len().max(1)).copied() {
                outputs.push(Output::Fetch { hash: *hash, len: wanted.len, from });
            }
        }
    }

    /// These contents are on disk now.
    pub(crate) fn note_arrival(&mut self, hash: BlobHash, now: Now) {
        self.wanted.remove(&hash);
        self.loosen(hash, now);
    }

    /// A request failed. The next member is asked after `retry`, or later if all of them have been asked.
    pub(crate) fn note_failure(&mut self, hash: BlobHash, others: &[SocketAddr], retry: Duration, now: Now) {
        let Some(wanted) = self.wanted.get_mut(&hash) else { return };
        let around = wanted.sources(others).len();
        wanted.attempts += 1;
        wanted.next = now.mono + if around == 0 || wanted.attempts % around == 0 { FETCH_TIMEOUT } else { retry };
    }

    /// Perhaps nothing names these contents any more.
    pub(crate) fn loosen(&mut self, hash: BlobHash, now: Now) {
        self.loose.insert(hash, now.mono);
    }

    /// Returns the contents to delete, and stops asking for those that nothing names. `kept`: named by a register. `busy`:
    /// named by something on its way to one. `oldest`: when the oldest change that is not on disk was requested.
    pub(crate) fn sweep(
        &mut self,
        kept: &BTreeSet<BlobHash>,
        busy: &BTreeSet<BlobHash>,
        oldest: Option<Duration>,
        now: Now,
    ) -> Vec<BlobHash> {
        self.wanted.retain(|hash, _| busy.contains(hash) || kept.contains(hash));
        let mut unused = Vec::new();
        self.loose.retain(|hash, since| {
            if kept.contains(hash) {
                return false;
            }
            if now.mono < *since + UNUSED_TTL {
                return true;
            }
            // The change that replaced them must be on disk first. Until then a restart would need them.
            if busy.contains(hash) || oldest.is_some_and(|asked| asked <= *since) {
                *since = now.mono; // Checked again later, not at once.
                return true;
            }
            unused.push(*hash);
            false
        });
        unused
    }
}
