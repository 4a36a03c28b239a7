//! Pulls (anti-entropy requests): a claimant reads a voter's registers (R8), or a follower catches up with the leader.
//!
//! Responses are limited in size, so they are paginated. Each page starts at the hash bucket after the last one
//! received. The requester's hashes cannot serve as this cursor, because a bucket in which it has a newer register
//! still differs after the merge.
//!
//! A retried request keeps its round, so that a slow response is still accepted. The responder knows the size of its
//! response, and ignores retries while a large one may be in flight.
//!
//! `election::claim` uses the responses in a claim, and `replication` buffers those that wait for blobs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Register, Round};
use quorate_proto::{BootNonce, Epoch, Seq};

use super::{CatchUpPage, Replication, Sender};
use crate::Now;
use crate::leadership::election::{Election, Role};
use crate::leadership::node::Node;
use crate::leadership::registers;

/// The timeout of a catch-up request, in retry intervals. The response may be much larger than other messages.
const PULL_RETRIES: u32 = 4;

/// The maximum response size in batches, unless a single bucket is larger.
const BATCHES_PER_RESPONSE: usize = 4;

/// The last large response to each process: its round, and until when it may be in flight.
pub(crate) type LargeResponses = BTreeMap<BootNonce, (Round, Duration)>;

/// A pending catch-up request. Only the matching response is treated as coming from the leader.
#[derive(Debug, Clone, Hash)]
pub(super) struct PendingPull {
    from: Process,
    epoch: Epoch,
    round: Round,
    /// The hash bucket at which this page starts.
    first_bucket: u8,
    /// The last batch that was committed when the first page was requested. The response is complete up to that batch.
    upto: Seq,
    sent_at: Duration,
}

impl Replication {
    /// Requests the registers that this member is missing. A voter that missed a claim also joins the leader this way.
    pub(crate) fn pull_from_leader(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        epoch: Epoch,
        committed: Seq,
        now: Now,
    ) {
        if self.buffered_page.as_ref().is_some_and(|page| page.epoch == epoch) || node.disk.has_fault() {
            return;
        }
        let timeout = node.timing.retry * PULL_RETRIES + registers::comparison_time(node.acceptor.registers());
        let pending_pull = match self.pending_pull.as_ref().filter(|p| p.epoch == epoch) {
            Some(pending) if now.mono < pending.sent_at + timeout => return,
            Some(pending) if pending.from == *from => PendingPull { sent_at: now.mono, ..pending.clone() },
            Some(_) | None => {
                let round = node.outputs.next_round();
                PendingPull { from: from.clone(), epoch, round, first_bucket: 0, upto: committed, sent_at: now.mono }
            }
        };
        self.send_pull(node, addr, pending_pull);
    }

    /// Requests the next page of catch-up data, if there is one.
    pub(super) fn pull_next_page(&mut self, node: &mut Node, page: CatchUpPage, now: Now) {
        let CatchUpPage { addr, from, epoch, upto, next_bucket: Some(first_bucket), .. } = page else { return };
        let round = node.outputs.next_round();
        self.send_pull(node, addr, PendingPull { from, epoch, round, first_bucket, upto, sent_at: now.mono });
    }

    fn send_pull(&mut self, node: &mut Node, addr: SocketAddr, pending_pull: PendingPull) {
        let bucket_hashes =
            registers::with_cursor(registers::bucket_hashes(node.acceptor.registers()), pending_pull.first_bucket);
        node.send(addr, Body::Pull { epoch: pending_pull.epoch, round: pending_pull.round, bucket_hashes });
        self.pending_pull = Some(pending_pull);
    }

    /// Responds to a peer's bucket hashes with one page of the registers that differ.
    pub(crate) fn handle_pull(
        &mut self,
        node: &mut Node,
        election: &Election,
        (addr, from): Sender<'_>,
        (epoch, round): (Epoch, Round),
        bucket_hashes: &[[u8; 12]],
        now: Now,
    ) {
        let is_leader = election
            .leader_state()
            .is_some_and(|leader_state| leader_state.is_active() && leader_state.epoch() == epoch);
        if !is_leader && !node.acceptor.has_durable_promise_to(epoch, from) {
            return;
        }
        let large_responses = &mut self.large_responses;
        large_responses.retain(|_, (_, until)| now.mono < *until);
        if large_responses.get(&from.boot).is_some_and(|(last_round, _)| *last_round >= round) {
            return;
        }
        let bytes_max = node.rules.batch_bytes() * BATCHES_PER_RESPONSE;
        let (registers, complete) = registers::differing_registers(node.acceptor.registers(), bucket_hashes, bytes_max);
        let bytes = registers.iter().map(|r| registers::estimated_size(&r.key, r.value.as_ref())).sum();
        let transfer_time = registers::transfer_time(bytes);
        if !transfer_time.is_zero() {
            large_responses.insert(from.boot, (round, now.mono + transfer_time));
        }
        node.send(addr, Body::Values { epoch, round, registers, complete });
    }

    /// Handles one page of registers that this agent requested for a claim or to catch up.
    pub(crate) fn handle_values(
        &mut self,
        node: &mut Node,
        election: &mut Election,
        (addr, from): Sender<'_>,
        (epoch, round): (Epoch, Round),
        (registers, complete): (Vec<Register>, bool),
        now: Now,
    ) {
        let next_bucket = (!complete).then(|| registers::next_bucket(&registers));
        if matches!(election.role(), Role::Claiming(c) if c.epoch == epoch) {
            election.handle_values(node, from, round, registers, next_bucket, now);
            return;
        }
        // Any other values are late responses to a claim, and come from a voter rather than a leader.
        let matches_request = |p: &mut PendingPull| p.epoch == epoch && p.round == round && p.from == *from;
        let Some(PendingPull { upto, first_bucket, .. }) = self.pending_pull.take_if(matches_request) else { return };
        if !node.disk.has_fault() {
            let (from, is_only_page) = (from.clone(), first_bucket == 0 && complete);
            self.store_page(
                node,
                election,
                CatchUpPage { addr, from, epoch, upto, next_bucket, is_only_page, committed: upto, registers },
                now,
            );
        }
    }
}

#[cfg(test)]
mod tests;
