//! Large values: a register that names contents is accepted only when the contents are on this disk.
//!
//! A message that names missing contents is *held*: a write is not acknowledged, a catch-up is not finished, a claim is
//! not won. The contents are requested ([`Output::Fetch`]) from the sender of the name, later from any member. When
//! they are on disk (`handle_blob`), the held message continues. So a register on a majority always has its contents
//! there (I4, I5).
//!
//! Contents that no register names any more are *loose*. They are kept for a while, because a member that is behind may
//! still request them, and a failed claim may be repeated. Then they are deleted. The store deletes the rest when it is
//! opened.
//!
//! # Not here
//!
//! The transfer and storage of contents. Values that fit into a register.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Process, Put, Register, VALUE_MAX, Value};
use quorate_proto::{BlobHash, Epoch, Seq, Stamp};

use super::{AfterPersist, Leadership, Output, Role, Rule, registers};
use crate::cluster::Now;
use crate::cluster::clock::earliest;

/// How long contents that nothing names are kept.
const UNUSED_TTL: Duration = Duration::from_secs(30);
/// After this time contents are requested again, from another member. A driver that still receives them ignores that.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Most writes held at once. Further ones are dropped: the leader repeats them, or this member catches up later.
const HELD_MAX: usize = 256;

/// Messages that wait for contents, and the members that may have the contents.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Blobs {
    writes: BTreeMap<(Epoch, Seq), HeldWrite>,
    values: Option<HeldValues>,
    wanted: BTreeMap<BlobHash, Wanted>,
    /// Contents that are here and perhaps not needed, and since when.
    loose: BTreeMap<BlobHash, Duration>,
}

#[derive(Debug, Clone, Hash)]
struct HeldWrite {
    addr: SocketAddr,
    from: Process,
    entries: Vec<Put>,
}

/// The answer to a pull, or the rest of it.
#[derive(Debug, Clone, Hash)]
pub(super) struct HeldValues {
    pub(super) addr: SocketAddr,
    pub(super) from: Process,
    pub(super) epoch: Epoch,
    /// The last batch that the leader had committed when it was asked.
    pub(super) upto: Seq,
    /// The bucket at which the next part begins. `None`: this is the last part.
    pub(super) next: Option<u8>,
    /// The pull has no other part.
    pub(super) is_whole: bool,
    /// The last batch that is known to be committed.
    pub(super) committed: Seq,
    pub(super) registers: Vec<Register>,
}

#[derive(Debug, Clone, Hash)]
struct Wanted {
    len: u32,
    /// The members that named them.
    from: BTreeSet<SocketAddr>,
    attempts: usize,
    next: Duration,
}

impl Blobs {
    #[inline]
    pub(super) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if self.wanted.is_empty() && self.loose.is_empty() {
            return None;
        }
        let wanted = self.wanted.values().map(|w| w.next).min().map(|at| (at, "ask for contents again"));
        let loose = self.loose.values().min().map(|since| (*since + UNUSED_TTL, "drop contents that nothing names"));
        earliest([wanted, loose])
    }

    /// Whether an answer from the leader of this epoch waits for contents or a commit. If so, there is no need to pull again.
    pub(super) fn holds_values_of(&self, epoch: Epoch) -> bool {
        self.values.as_ref().is_some_and(|held| held.epoch == epoch)
    }
}

impl Leadership {
    // Inputs.

    /// These contents are now completely on disk.
    pub fn handle_blob(&mut self, hash: BlobHash, now: Now) {
        self.acceptor.durable.blobs.insert(hash);
        self.storage.blobs.wanted.remove(&hash);
        self.storage.blobs.loose.insert(hash, now.mono);
        let names = |put: &Put| put.value.as_ref().and_then(Value::blob).is_some_and(|(named, _)| named == hash);
        let ready: Vec<(Epoch, Seq)> =
            self.storage.blobs.writes.iter().filter(|(_, w)| w.entries.iter().any(names)).map(|(at, _)| *at).collect();
        for at in ready {
            if let Some(HeldWrite { addr, from, entries }) = self.storage.blobs.writes.remove(&at) {
                self.handle_write(addr, &from, at.0, at.1, &entries, now);
            }
        }
        if let Some(held) = self.storage.blobs.values.take() {
            self.take_values(held, now);
        }
        if matches!(self.role, Role::Claiming(_)) {
            self.note_data(now);
            self.check_won(now);
        }
        self.advance(now);
    }

    /// A request for contents to this address failed. `gone`: the member there does not have them.
    pub fn handle_blob_failed(&mut self, hash: BlobHash, from: SocketAddr, gone: bool, now: Now) {
        let named = |r: &Register| r.value.as_ref().and_then(Value::blob).is_some_and(|(named, _)| named == hash);
        if gone
            && self
                .storage
                .blobs
                .values
                .as_ref()
                .is_some_and(|held| held.addr == from && held.registers.iter().any(named))
        {
            // The leader has replaced that value since. The new one is pulled at its next renewal.
            self.storage.blobs.values = None;
        }
        let around = self.sources(hash).len();
        if let Some(wanted) = self.storage.blobs.wanted.get_mut(&hash) {
            wanted.attempts += 1;
            let pause =
                if around == 0 || wanted.attempts % around == 0 { FETCH_TIMEOUT } else { self.settings.timing.retry };
            wanted.next = now.mono + pause;
        }
        self.advance(now);
    }

    // Inside.

    /// Whether these contents are here.
    fn is_here(&self, value: Option<&Value>) -> bool {
        let Some((hash, _)) = value.and_then(Value::blob) else { return true };
        self.acceptor.durable.blobs.contains(&hash) || !self.keeps(Rule::ContentsFirst)
    }

    /// The contents that a batch would need and that are not here.
    pub(super) fn lacks(&self, stamp: Stamp, entries: &[Put]) -> Vec<(BlobHash, u32)> {
        let newer = |key: &String| self.acceptor.registers().get(key).is_none_or(|(had, _)| *had < stamp);
        let missing = entries.iter().filter(|put| !self.is_here(put.value.as_ref()) && newer(&put.key));
        missing.filter_map(|put| put.value.as_ref()?.blob()).collect()
    }

    /// The contents that the merged registers of a claim name and that are not here.
    pub(super) fn claim_lacks(&self) -> Vec<(BlobHash, u32)> {
        let Role::Claiming(claiming) = &self.role else { return Vec::new() };
        if !self.keeps(Rule::ContentsFirst) {
            return Vec::new();
        }
        let here = &self.acceptor.durable.blobs;
        registers::blobs(&claiming.merged).into_iter().filter(|(hash, _)| !here.contains(hash)).collect()
    }

    /// Holds a write until the contents that it names are here.
    pub(super) fn hold_write(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        at: (Epoch, Seq),
        entries: &[Put],
        missing: Vec<(BlobHash, u32)>,
        now: Now,
    ) {
        if self.storage.blobs.writes.len() >= HELD_MAX && !self.storage.blobs.writes.contains_key(&at) {
            return;
        }
        let held = HeldWrite { addr, from: from.clone(), entries: entries.to_vec() };
        self.storage.blobs.writes.insert(at, held);
        self.want(missing, &[addr], now);
    }

    /// Stores those registers of an answer to a pull whose contents are here, and holds the rest.
    ///
    /// An answer that is stored in pieces may split a batch (R9). That does no harm if a majority has the whole batch. So
    /// the registers of other batches are held too, until they are committed.
    pub(super) fn take_values(&mut self, mut values: HeldValues, now: Now) {
        let all = std::mem::take(&mut values.registers);
        let newer = |r: &Register| self.acceptor.registers().get(&r.key).is_none_or(|(had, _)| *had < r.stamp);
        let lacks_contents = |r: &Register| !self.is_here(r.value.as_ref()) && newer(r);
        let missing: Vec<_> =
            all.iter().filter(|r| lacks_contents(r)).filter_map(|r| r.value.as_ref()?.blob()).collect();
        let committed = Stamp { epoch: values.epoch, seq: values.committed };
        let may_split = |r: &Register| (!values.is_whole || !missing.is_empty()) && r.stamp > committed && newer(r);
        let (waiting, ready): (Vec<_>, Vec<_>) = all.into_iter().partition(|r| lacks_contents(r) || may_split(r));
        let HeldValues { addr, ref from, epoch, upto, next, .. } = values;
        let Ok(changes) = self.acceptor.catch_up(epoch, ready, from) else { return };
        self.yield_to(epoch, now);
        let mut after = vec![self.promised()];
        if waiting.is_empty() && next.is_none() {
            after.push(AfterPersist::CaughtUp { epoch, upto });
        }
        self.persist(changes, after, now);
        if waiting.is_empty() {
            self.pull_next_part(values, now);
        } else {
            self.storage.blobs.values = Some(HeldValues { registers: waiting, ..values });
            self.want(missing, &[addr], now);
        }
    }

    /// The leader has committed its batches up to this one. Stores the held registers that waited for that.
    pub(super) fn take_committed_values(&mut self, epoch: Epoch, committed: Seq, now: Now) {
        let has_space = !self.storage.disk.is_full();
        let waits = |held: &mut HeldValues| has_space && held.epoch == epoch && held.committed < committed;
        if let Some(held) = self.storage.blobs.values.take_if(waits) {
            self.take_values(HeldValues { committed, ..held }, now);
        }
    }

    /// Requests contents, unless a request is already under way.
    pub(super) fn want(&mut self, missing: Vec<(BlobHash, u32)>, from: &[SocketAddr], now: Now) {
        for (hash, len) in missing {
            if usize::try_from(len).map_or(true, |len| len > VALUE_MAX) {
                continue; // No agent writes such a large value.
            }
            let fresh = Wanted { len, from: BTreeSet::new(), attempts: 0, next: now.mono };
            let wanted = self.storage.blobs.wanted.entry(hash).or_insert(fresh);
            wanted.from.extend(from);
        }
        self.ask(now);
    }

    /// The members that may have these contents. Those that named them come first.
    fn sources(&self, hash: BlobHash) -> Vec<SocketAddr> {
        let named = self.storage.blobs.wanted.get(&hash).map(|w| w.from.clone()).unwrap_or_default();
        let others = self.reachable().into_iter().filter(|addr| !named.contains(addr));
        named.iter().copied().chain(others).collect()
    }

    fn ask(&mut self, now: Now) {
        let due: Vec<BlobHash> =
            self.storage.blobs.wanted.iter().filter(|(_, w)| now.mono >= w.next).map(|(hash, _)| *hash).collect();
        for hash in due {
            let sources = self.sources(hash);
            let Some(wanted) = self.storage.blobs.wanted.get_mut(&hash) else { continue };
            wanted.next = now.mono + FETCH_TIMEOUT;
            if let Some(from) = sources.get(wanted.attempts % sources.len().max(1)).copied() {
                let len = wanted.len;
                self.output(Output::Fetch { hash, len, from });
            }
        }
    }

    pub(super) fn advance_blobs(&mut self, now: Now) {
        for hash in self.acceptor.take_replaced() {
            self.storage.blobs.loose.insert(hash, now.mono);
        }
        let due = self.storage.blobs.poll_timeout().is_some_and(|(at, _)| at <= now.mono);
        if !due {
            return;
        }
        let promised = self.acceptor.promised();
        self.storage.blobs.writes.retain(|(epoch, _), _| *epoch >= promised);
        self.storage.blobs.values.take_if(|held| held.epoch < promised);
        let kept = registers::blobs(self.acceptor.registers());
        let (kept, busy) = (kept.into_iter().map(|(hash, _)| hash).collect::<BTreeSet<_>>(), self.named_on_the_way());
        self.storage.blobs.wanted.retain(|hash, _| busy.contains(hash) || kept.contains(hash));
        self.drop_loose(&kept, &busy, now);
        self.ask(now);
    }

    /// Contents that are not named by a register here yet, but by a held or pending write or by a claim.
    fn named_on_the_way(&self) -> BTreeSet<BlobHash> {
        let held = self.storage.blobs.writes.values().flat_map(|w| &w.entries);
        let pending = match &self.role {
            Role::Leading(leading) => leading.pending_puts(),
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => Vec::new(),
        };
        let puts = held.chain(pending).filter_map(|put| put.value.as_ref()?.blob());
        let values = self.storage.blobs.values.iter().flat_map(|held| &held.registers);
        let values = values.filter_map(|register| register.value.as_ref()?.blob());
        let claimed = match &self.role {
            Role::Claiming(claiming) => registers::blobs(&claiming.merged),
            Role::Follower | Role::PreClaiming(_) | Role::Leading(_) => BTreeSet::new(),
        };
        puts.chain(values).chain(claimed).map(|(hash, _)| hash).collect()
    }

    fn drop_loose(&mut self, kept: &BTreeSet<BlobHash>, busy: &BTreeSet<BlobHash>, now: Now) {
        // The change that replaced them must be on disk first. Until then a restart would need them.
        let oldest = self.storage.disk.oldest();
        let due = |since: Duration| now.mono >= since + UNUSED_TTL && oldest.is_none_or(|asked| asked > since);
        let mut dropped = Vec::new();
        for (hash, since) in &mut self.storage.blobs.loose {
            if kept.contains(hash) {
                dropped.push((*hash, false));
            } else if busy.contains(hash) || !due(*since) {
                // Checked again later, not at once.
                if now.mono >= *since + UNUSED_TTL {
                    *since = now.mono;
                }
            } else {
                dropped.push((*hash, true));
            }
        }
        for (hash, gone) in dropped {
            self.storage.blobs.loose.remove(&hash);
            if gone && self.acceptor.durable.blobs.remove(&hash) {
                self.output(Output::DropBlob { hash });
            }
        }
    }

    /// At the start: contents that registers name and that the disk does not have (it found them damaged).
    pub(super) fn want_damaged(&mut self, now: Now) {
        let here = &self.acceptor.durable.blobs;
        let missing = registers::blobs(self.acceptor.registers());
        let missing = missing.into_iter().filter(|(hash, _)| !here.contains(hash)).collect();
        self.want(missing, &[], now);
    }
}
