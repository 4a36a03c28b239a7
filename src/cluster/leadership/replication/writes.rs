//! Quorum writes (R9): the leader sends batches, repeats them, and counts the acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Put};
use quorate_proto::{Epoch, MemberId, Seq, Stamp};

use crate::Now;
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::registers;
use crate::output::{Event, WriteId};
use crate::settings::LeadershipMode;

/// Shortest time without an acknowledgement after which a new leader gives its recovery up.
const RECOVERY_MIN: Duration = Duration::from_secs(10);

/// The same for one write of an active leader. It is longer, because giving up interrupts runs.
const WRITE_MIN: Duration = Duration::from_mins(2);

/// The largest number of unanswered batches to a member that follows without a gap.
const IN_FLIGHT_MAX: u64 = 16;
/// A recovery sends this many batches at a time. All at once would overflow the queues and delay the renewals.
const RECOVERY_IN_FLIGHT: usize = 4;

/// A batch on its way to a majority.
#[derive(Debug, Clone, Hash)]
struct Pending {
    entries: Vec<Put>,
    acks: BTreeSet<MemberId>,
    id: Option<WriteId>,
    since: Duration,
    next_send: Duration,
}

/// The write-back of the merged registers (R8). The leader acts when it is done.
#[derive(Debug, Clone, Hash)]
struct Recovery {
    /// Last batch of the recovery; active when it is committed.
    last: Seq,
    is_done: bool,
    /// When another voter acknowledged a batch of the recovery last.
    acknowledged_at: Duration,
}

/// The batches of one leadership.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Writes {
    pub(crate) epoch: Epoch,
    pub(crate) last: Seq,
    /// The highest batch up to which all batches are committed.
    pub(crate) committed: Seq,
    pending: BTreeMap<Seq, Pending>,
    recovery: Recovery,
}

impl Writes {
    pub(crate) fn new(epoch: Epoch, now: Now) -> Self {
        let recovery = Recovery { last: Seq(0), is_done: false, acknowledged_at: now.mono };
        Self { epoch, last: Seq(0), committed: Seq(0), pending: BTreeMap::new(), recovery }
    }

    /// The stamp of the next batch.
    pub(crate) fn next_stamp(&self) -> Stamp {
        Stamp { epoch: self.epoch, seq: self.last.next() }
    }

    /// A member with all batches up to this one lacks at most those that may be on their way.
    pub(crate) fn nearly_committed(&self) -> Seq {
        Seq(self.committed.0.saturating_sub(IN_FLIGHT_MAX))
    }

    /// Adds the next batch.
    pub(crate) fn append(&mut self, entries: Vec<Put>, id: Option<WriteId>, now: Now) {
        self.last = self.last.next();
        self.pending
            .insert(self.last, Pending { entries, acks: BTreeSet::new(), id, since: now.mono, next_send: now.mono });
    }

    /// Sends the batches that are new, or have waited too long for an answer, to the members that lack them.
    pub(crate) fn send_due(
        &mut self,
        node: &mut Node,
        audience: impl FnOnce(&Node) -> Vec<(MemberId, SocketAddr)>,
        now: Now,
    ) {
        if self.next_send().is_none_or(|at| now.mono < at) {
            return;
        }
        let (audience, limit) = (audience(node), self.send_limit());
        // A batch waits in the same queues as those before it.
        let mut bytes = 0;
        for (seq, pending) in self.pending.iter_mut().take(limit) {
            bytes += registers::batch_weight(&pending.entries);
            if now.mono < pending.next_send {
                continue;
            }
            let transfer = registers::transfer_time(bytes).min(node.timing.grant * 3);
            pending.next_send = now.mono + node.timing.retry + transfer;
            for (_, addr) in audience.iter().filter(|(id, _)| !pending.acks.contains(id)) {
                node.send(*addr, Body::Write { epoch: self.epoch, seq: *seq, entries: pending.entries.clone() });
            }
        }
    }

    /// How many of the oldest pending batches may be on their way.
    fn send_limit(&self) -> usize {
        if self.recovery.is_done { usize::MAX } else { RECOVERY_IN_FLIGHT }
    }

    /// When a batch must be sent next.
    pub(crate) fn next_send(&self) -> Option<Duration> {
        self.pending.values().take(self.send_limit()).map(|pending| pending.next_send).min()
    }

    /// A voter has stored this batch.
    pub(crate) fn note_ack(&mut self, node: &Node, voter: &MemberId, seq: Seq, now: Now) {
        let Some(pending) = self.pending.get_mut(&seq) else { return };
        if pending.acks.insert(voter.clone()) && !self.recovery.is_done && *voter != node.me.id {
            self.recovery.acknowledged_at = now.mono;
        }
    }

    /// Commits a pending batch if this quorum has stored it. Returns whether it did.
    pub(crate) fn commit(&mut self, node: &mut Node, seq: Seq, quorum: &Quorum) -> bool {
        let Some(&Pending { id, .. }) = self.pending.get(&seq).filter(|it| quorum.is_met_by(&it.acks)) else {
            return false;
        };
        self.pending.remove(&seq);
        self.committed = self.pending.keys().next().map_or(self.last, |first| Seq(first.0 - 1));
        if let Some(id) = id {
            node.outputs.event(Event::Committed(id));
        }
        true
    }

    // The recovery.

    /// So many batches after the last one belong to the recovery.
    pub(crate) fn extend_recovery(&mut self, batches: usize) {
        self.recovery.last = Seq(self.last.0 + batches as u64);
    }

    /// Whether the recovery can end, because all of its batches are committed.
    pub(crate) fn is_written_back(&self) -> bool {
        !self.recovery.is_done && self.committed >= self.recovery.last
    }

    pub(crate) fn end_recovery(&mut self) {
        self.recovery.is_done = true;
    }

    pub(crate) fn is_recovered(&self) -> bool {
        self.recovery.is_done
    }

    // What is not committed.

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether no write is under way. A leader that hands over may still wait for its runs, for a long time.
    pub(crate) fn has_committed_all(&self) -> bool {
        self.recovery.is_done && self.is_idle()
    }

    pub(crate) fn pending_batches(&self) -> Vec<Seq> {
        self.pending.keys().copied().collect()
    }

    pub(crate) fn pending_puts(&self) -> impl Iterator<Item = &Put> {
        self.pending.values().flat_map(|pending| &pending.entries)
    }

    /// The proposals that wait for their outcome.
    pub(crate) fn proposals(&self) -> impl Iterator<Item = WriteId> {
        self.pending.values().filter_map(|pending| pending.id)
    }

    /// When the oldest proposal that is not committed was made.
    pub(crate) fn oldest_proposal(&self) -> Option<Duration> {
        self.pending.values().find(|write| write.id.is_some()).map(|write| write.since)
    }

    /// Since when a batch waits without any progress.
    pub(crate) fn waits_since(&self) -> Option<Duration> {
        self.pending.values().map(|pending| pending.since.max(self.recovery.acknowledged_at)).min()
    }

    /// When the writes have waited too long for the other voters. `None`: nothing waits for them.
    pub(crate) fn stall_at(&self, node: &Node, quorum: &Quorum) -> Option<Duration> {
        let (_, oldest) = self.pending.first_key_value()?;
        let needs_others = node.voting.mode == LeadershipMode::Quorum && !node.is_tiebreaker_in_use();
        let (since, limit) = if self.recovery.is_done {
            (oldest.since, WRITE_MIN)
        } else {
            (
                self.recovery.acknowledged_at,
                RECOVERY_MIN + registers::transfer_time(registers::batch_weight(&oldest.entries)),
            )
        };
        (needs_others && !quorum.is_single()).then(|| since + limit.max(node.timing.grant * 8))
    }
}
