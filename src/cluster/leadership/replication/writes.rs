//! Quorum writes (R9): the leader sends batches, retries them, and counts the acknowledgments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Put};
use quorate_proto::{BootNonce, Epoch, MemberId, Seq, WriteVersion};

use super::recovery_parts;
use crate::Now;
use crate::collections::Collect as _;
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::registers;
use crate::output::{Event, WriteId};
use crate::settings::LeadershipMode;

/// The minimum time that a new leader waits for an acknowledgment before it abandons its recovery.
const RECOVERY_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The minimum write timeout of an active leader. Stepping down interrupts runs, so this exceeds the recovery timeout.
const WRITE_TIMEOUT_MIN: Duration = Duration::from_mins(2);

/// The maximum number of unacknowledged batches for a member that is keeping up.
const IN_FLIGHT_MAX: u64 = 16;
/// A recovery sends this many batches at a time. All at once would overflow the queues and delay the renewals.
const RECOVERY_IN_FLIGHT: usize = 4;

/// A batch that a majority has not stored yet.
#[derive(Debug, Clone, Hash)]
struct PendingBatch {
    entries: Vec<Put>,
    acks: BTreeSet<MemberId>,
    id: Option<WriteId>,
    appended_at: Duration,
    next_send: Duration,
}

/// The write-back of the merged registers (R8). The leader becomes active once it completes.
#[derive(Debug, Clone, Hash)]
struct Recovery {
    /// The last batch of the recovery. The leader becomes active once it is committed.
    last_seq: Seq,
    is_done: bool,
    /// When another voter last acknowledged a recovery batch.
    acknowledged_at: Duration,
    /// The batches up to this one are parts, which are committed together (R24).
    last_part: Seq,
    /// The process of each other voter that has acknowledged parts.
    receivers: BTreeMap<MemberId, BootNonce>,
}

/// The batches of one leadership term.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Writes {
    pub(crate) epoch: Epoch,
    pub(crate) last_seq: Seq,
    /// The highest batch up to which all batches are committed.
    pub(crate) committed: Seq,
    pending: BTreeMap<Seq, PendingBatch>,
    recovery: Recovery,
}

impl Writes {
    pub(crate) fn new(epoch: Epoch, now: Now) -> Self {
        let recovery = Recovery {
            last_seq: Seq(0),
            is_done: false,
            acknowledged_at: now.mono,
            last_part: Seq(0),
            receivers: BTreeMap::new(),
        };
        Self { epoch, last_seq: Seq(0), committed: Seq(0), pending: BTreeMap::new(), recovery }
    }

    /// Returns the version of the next batch.
    pub(crate) fn next_version(&self) -> WriteVersion {
        WriteVersion { epoch: self.epoch, seq: self.last_seq.next() }
    }

    /// Returns the batch that a member must have reached to be missing only in-flight batches.
    pub(crate) fn caught_up_threshold(&self) -> Seq {
        Seq(self.committed.0.saturating_sub(IN_FLIGHT_MAX))
    }

    /// Adds the next batch.
    pub(crate) fn append(&mut self, entries: Vec<Put>, id: Option<WriteId>, now: Now) {
        self.last_seq = self.last_seq.next();
        self.pending.insert(
            self.last_seq,
            PendingBatch { entries, acks: BTreeSet::new(), id, appended_at: now.mono, next_send: now.mono },
        );
    }

    /// Sends new and timed-out batches to the members that have not acknowledged them.
    pub(crate) fn send_due(
        &mut self,
        node: &mut Node,
        recipients: impl FnOnce(&Node) -> Vec<(MemberId, SocketAddr)>,
        now: Now,
    ) {
        if self.next_send().is_none_or(|at| now.mono < at) {
            return;
        }
        let recipients = recipients(node);
        let in_flight: BTreeSet<Seq> = self.in_flight().map(|(seq, _)| *seq).collect_set();
        // A batch waits in the same queues as those before it.
        let mut bytes = 0;
        for (seq, pending) in self.pending.iter_mut().filter(|(seq, _)| in_flight.contains(seq)) {
            bytes += registers::estimated_batch_size(&pending.entries);
            if now.mono < pending.next_send {
                continue;
            }
            let transfer_time = registers::transfer_time(bytes).min(node.timing.grant * 3);
            pending.next_send = now.mono + node.timing.retry + transfer_time;
            // A part stays pending until the last one is stored. Learners get no retries during that time.
            let voters_only = *seq <= self.recovery.last_part && pending.acks.iter().any(|id| *id != node.me.id);
            for (id, addr) in recipients.iter().filter(|(id, _)| !pending.acks.contains(id)) {
                if voters_only && node.voters().iter().all(|voter| voter.id != *id) {
                    continue;
                }
                node.send(*addr, Body::Write { epoch: self.epoch, seq: *seq, entries: pending.entries.clone() });
            }
        }
    }

    /// Returns the pending batches that may be in flight, possibly with duplicates. During a recovery, these are the
    /// first few that each voter is missing.
    fn in_flight(&self) -> impl Iterator<Item = (&Seq, &PendingBatch)> {
        let limit = if self.recovery.is_done { usize::MAX } else { RECOVERY_IN_FLIGHT };
        let unacked_batches = self.recovery.receivers.keys().flat_map(move |voter| {
            self.pending.iter().filter(move |(_, pending)| !pending.acks.contains(voter)).take(limit)
        });
        self.pending.iter().take(limit).chain(unacked_batches)
    }

    /// When a batch must be sent next.
    pub(crate) fn next_send(&self) -> Option<Duration> {
        self.in_flight().map(|(_, pending)| pending.next_send).min()
    }

    /// Records a voter's acknowledgment of a batch.
    pub(crate) fn record_ack(&mut self, node: &Node, voter: &Process, seq: Seq, now: Now) {
        let is_local = voter.id == node.me.id;
        if self.is_part(seq) && is_local {
            for (_, part) in self.pending.range_mut(..=seq) {
                part.acks.insert(voter.id.clone());
            }
        } else if self.is_part(seq) && self.pending.contains_key(&seq) {
            self.record_process(voter);
            self.recovery.receivers.insert(voter.id.clone(), voter.boot);
        }
        let Some(pending) = self.pending.get_mut(&seq) else { return };
        if pending.acks.insert(voter.id.clone()) && !self.recovery.is_done && !is_local {
            self.recovery.acknowledged_at = now.mono;
        }
    }

    /// Commits a pending batch if this quorum has stored it. Returns whether it did.
    pub(crate) fn commit(&mut self, node: &mut Node, seq: Seq, quorum: &Quorum) -> bool {
        if self.is_part(seq) {
            return self.commit_parts(quorum);
        }
        let Some(&PendingBatch { id, .. }) = self.pending.get(&seq).filter(|it| quorum.is_met_by(&it.acks)) else {
            return false;
        };
        self.pending.remove(&seq);
        self.advance_committed();
        if let Some(id) = id {
            node.outputs.event(Event::Committed(id));
        }
        true
    }

    fn advance_committed(&mut self) {
        self.committed = self.pending.keys().next().map_or(self.last_seq, |first| Seq(first.0 - 1));
    }

    // The recovery.

    /// Adds the parts of a recovery as the first batches.
    pub(crate) fn append_parts(&mut self, parts: impl ExactSizeIterator<Item = Vec<Put>>, now: Now) {
        assert_eq!(self.last_seq, Seq(0), "the recovery is the first write of an epoch");
        self.recovery.last_part = Seq(parts.len() as u64);
        for mut part in parts {
            part.push(recovery_parts::header(self.epoch, self.recovery.last_part));
            self.append(part, None, now);
        }
    }

    /// Whether this batch is a recovery part, whose acknowledgment alone does not imply that it is on disk.
    pub(crate) fn is_part(&self, seq: Seq) -> bool {
        (Seq(1)..=self.recovery.last_part).contains(&seq)
    }

    /// Discards a restarted voter's acknowledgments of recovery parts, which its previous process had only in memory.
    pub(crate) fn record_process(&mut self, from: &Process) {
        let Some(boot) = self.recovery.receivers.get_mut(&from.id).filter(|boot| **boot != from.boot) else { return };
        *boot = from.boot;
        for (_, part) in self.pending.range_mut(..=self.recovery.last_part) {
            part.acks.remove(&from.id);
        }
    }

    /// Commits a multi-batch recovery if a quorum has acknowledged every part. Returns whether it did.
    fn commit_parts(&mut self, quorum: &Quorum) -> bool {
        let last_part = self.recovery.last_part;
        let Some(mut complete_voters) = self.pending.get(&last_part).map(|part| part.acks.clone()) else {
            return false;
        };
        complete_voters.retain(|voter| self.pending.range(..last_part).all(|(_, part)| part.acks.contains(voter)));
        if !quorum.is_met_by(&complete_voters) {
            return false;
        }
        self.pending = self.pending.split_off(&last_part.next());
        self.recovery.receivers.clear();
        self.advance_committed();
        true
    }

    /// Whether a voter has received all but the last part of a multi-batch recovery, and so is about to store them.
    fn is_storing_parts(&self) -> bool {
        let has_all_parts =
            |voter| self.pending.range(..self.recovery.last_part).all(|(_, part)| part.acks.contains(voter));
        self.recovery.receivers.keys().any(has_all_parts)
    }

    /// Marks the next `batches` batches as part of the recovery.
    pub(crate) fn extend_recovery(&mut self, batches: usize) {
        self.recovery.last_seq = Seq(self.last_seq.0 + batches as u64);
    }

    /// Whether the recovery can end, because all of its batches are committed.
    pub(crate) fn is_written_back(&self) -> bool {
        !self.recovery.is_done && self.committed >= self.recovery.last_seq
    }

    pub(crate) fn end_recovery(&mut self) {
        self.recovery.is_done = true;
    }

    pub(crate) fn is_recovered(&self) -> bool {
        self.recovery.is_done
    }

    // Uncommitted writes.

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the recovery has finished and no write is in progress. This can be true during a leadership transfer.
    pub(crate) fn has_committed_all(&self) -> bool {
        self.recovery.is_done && self.is_idle()
    }

    pub(crate) fn pending_batches(&self) -> Vec<Seq> {
        self.pending.keys().copied().collect()
    }

    pub(crate) fn pending_puts(&self) -> impl Iterator<Item = &Put> {
        self.pending.values().flat_map(|pending| &pending.entries)
    }

    /// Returns the IDs of the proposed writes that are still pending.
    pub(crate) fn proposals(&self) -> impl Iterator<Item = WriteId> {
        self.pending.values().filter_map(|pending| pending.id)
    }

    /// Returns when the oldest uncommitted write was proposed.
    pub(crate) fn oldest_proposal(&self) -> Option<Duration> {
        self.pending.values().find(|write| write.id.is_some()).map(|write| write.appended_at)
    }

    /// Returns the time since which a batch that the leader has stored has made no progress.
    pub(crate) fn waiting_for_others_since(&self, leader: &MemberId) -> Option<Duration> {
        let stored = self.pending.values().find(|pending| pending.acks.contains(leader))?;
        Some(stored.appended_at.max(self.recovery.acknowledged_at))
    }

    /// Returns when the pending writes time out, or `None` if no write is waiting for other voters.
    pub(crate) fn write_deadline(&self, node: &Node, quorum: &Quorum) -> Option<Duration> {
        let (_, oldest) = self.pending.first_key_value()?;
        let needs_peer_acks = node.voting.mode == LeadershipMode::Quorum && !node.uses_consul_witness();
        let (since, timeout) = if self.recovery.is_done {
            (oldest.appended_at, WRITE_TIMEOUT_MIN)
        } else if self.is_storing_parts() {
            let bytes = self.pending.len() * node.rules.batch_bytes();
            (
                self.recovery.acknowledged_at,
                WRITE_TIMEOUT_MIN.min(RECOVERY_TIMEOUT_MIN + registers::transfer_time(bytes)),
            )
        } else {
            (
                self.recovery.acknowledged_at,
                RECOVERY_TIMEOUT_MIN + registers::transfer_time(registers::estimated_batch_size(&oldest.entries)),
            )
        };
        let timeout = timeout.max(node.timing.grant * 8) + node.disk.write_allowance();
        (needs_peer_acks && !quorum.is_single()).then(|| since + timeout)
    }
}
