//! Pulls: a claimant reads the registers of a voter (R8), or a follower catches up with the leader.
//!
//! An answer has a limited size, so a pull may have several parts. Each part begins at the bucket after the last one
//! received. The asker's own hashes cannot do that: a bucket in which it has a newer register differs even after the merge.
//!
//! A repeated request keeps its round, so that a slow answer counts. The side that answers knows the size of its answer,
//! and ignores repeats while a large one may be on its way.
//!
//! # Not here
//!
//! The use of the answers in a claim (`merge`). Answers that wait for large values (`blobs`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Register, Round};
use quorate_proto::{BootNonce, Epoch, Seq};

use super::blobs::HeldValues;
use super::known_leader::Pulling;
use super::{Leadership, Role, registers};
use crate::cluster::Now;

/// The answer to a pull may be large, so the wait for it is this many times longer than for other answers.
const PULL_RETRIES: u32 = 4;
/// An answer is at most as large as this many batches, unless one bucket alone is larger.
const BATCHES_PER_ANSWER: usize = 4;

/// The last large answer to each process: its round, and until when it may be on its way.
pub(super) type LargeAnswers = BTreeMap<BootNonce, (Round, Duration)>;

impl Leadership {
    /// Catch-up: requests the registers that this member lacks. A voter that missed a claim joins the leader this way too.
    pub(super) fn pull_from_leader(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        epoch: Epoch,
        committed: Seq,
        now: Now,
    ) {
        if self.storage.blobs.holds_values_of(epoch) || self.storage.disk.is_full() {
            return;
        }
        let wait = self.settings.timing.retry * PULL_RETRIES + registers::comparison_time(self.acceptor.registers());
        let pulling = match self.election.leader.pulling.as_ref().filter(|p| p.epoch == epoch) {
            Some(open) if now.mono < open.at + wait => return,
            Some(open) if open.from == *from => Pulling { at: now.mono, ..open.clone() },
            Some(_) | None => {
                let round = self.outputs.next_round();
                Pulling { from: from.clone(), epoch, round, first: 0, upto: committed, at: now.mono }
            }
        };
        self.send_pull(addr, pulling);
    }

    /// Requests the part after this answer, if there is one.
    pub(super) fn pull_next_part(&mut self, values: HeldValues, now: Now) {
        let HeldValues { addr, from, epoch, upto, next: Some(first), .. } = values else { return };
        let round = self.outputs.next_round();
        self.send_pull(addr, Pulling { from, epoch, round, first, upto, at: now.mono });
    }

    fn send_pull(&mut self, addr: SocketAddr, pulling: Pulling) {
        let have = registers::with_cursor(registers::index(self.acceptor.registers()), pulling.first);
        self.send(addr, Body::Pull { epoch: pulling.epoch, round: pulling.round, have });
        self.election.leader.pulling = Some(pulling);
    }

    pub(super) fn handle_pull(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        (epoch, round): (Epoch, Round),
        have: &[[u8; 12]],
        now: Now,
    ) {
        let leads = matches!(&self.role, Role::Leading(l) if l.is_active() && l.epoch() == epoch);
        if !leads && !self.acceptor.is_bound_to(epoch, from) {
            return;
        }
        let large_answers = &mut self.members.large_answers;
        large_answers.retain(|_, (_, until)| now.mono < *until);
        if large_answers.get(&from.boot).is_some_and(|(answered, _)| *answered >= round) {
            return;
        }
        let bytes_max = self.settings.rules.batch_bytes() * BATCHES_PER_ANSWER;
        let (registers, complete) = registers::differing(self.acceptor.registers(), have, bytes_max);
        let bytes = registers.iter().map(|r| registers::weight(&r.key, r.value.as_ref())).sum();
        let transfer = registers::transfer_time(bytes);
        if !transfer.is_zero() {
            large_answers.insert(from.boot, (round, now.mono + transfer));
        }
        self.send(addr, Body::Values { epoch, round, registers, complete });
    }

    pub(super) fn handle_values(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        (epoch, round): (Epoch, Round),
        registers: Vec<Register>,
        complete: bool,
        now: Now,
    ) {
        let next = (!complete).then(|| registers::next_bucket(&registers));
        if matches!(&self.role, Role::Claiming(c) if c.epoch == epoch) {
            self.merge_values(from, round, registers, next, now);
            return;
        }
        // Other values are late answers to a claim. They come from a voter, not from a leader.
        let asked = |p: &mut Pulling| p.epoch == epoch && p.round == round && p.from == *from;
        let Some(Pulling { upto, first, .. }) = self.election.leader.pulling.take_if(asked) else { return };
        if !self.storage.disk.is_full() {
            let (from, is_whole) = (from.clone(), first == 0 && complete);
            self.take_values(HeldValues { addr, from, epoch, upto, next, is_whole, committed: upto, registers }, now);
        }
    }
}

#[cfg(test)]
mod tests;
