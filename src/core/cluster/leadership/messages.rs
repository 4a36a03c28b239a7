//! Passes each received message to its state machine, and sends the answers of the voter.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::message::{Body, Header, Message, Process, Put, RefuseReason, Round};
use quorate_proto::{Seq, Stamp};

use super::acceptor::Refusal;
use super::founding::OTHER_CLUSTER;
use super::window::millis;
use super::{AfterPersist, Leadership, Role, Rule, registers};
use crate::cluster::Now;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;

/// A refusal delays the next claim by at most this many own lease lengths. Other agents may grant longer leases.
const WAIT_MAX: u32 = 8;

impl Leadership {
    /// Handles a control message from `addr` that was decrypted and decoded. Its content is not trusted.
    pub fn handle_message(&mut self, addr: SocketAddr, message: Message, now: Now) {
        let Message { header, body } = message;
        // The same id in another cluster of this name is no conflict: only an alarm tells of that cluster.
        let is_foreign = header.cluster.zip(self.acceptor.durable.cluster).is_some_and(|(theirs, ours)| theirs != ours);
        if is_foreign {
            self.handle_other_cluster(addr, &header, &body, now);
        }
        if header.from.id == self.me.id && !is_foreign {
            self.handle_own_id(addr, &header, &body, now);
            return;
        }
        if !self.is_of_our_cluster(addr, &header, &body, now) {
            return;
        }
        if !self.are_numbers_plausible(addr, &header, &body, now) {
            return;
        }
        if !self.is_on_newest_copy(addr, &header, &body, now) {
            return;
        }
        // Late messages of an earlier process say nothing about its successor.
        if !self.members.processes.is_past(&header.from) {
            self.note_process(&header.from);
            self.note_other_instance(addr, &header.from, now);
        }
        self.dispatch(addr, &header, body, now);
        self.advance(now);
    }

    /// Founding messages may come from every agent with this cluster name, all others only from members of the cluster.
    fn is_of_our_cluster(&mut self, addr: SocketAddr, header: &Header, body: &Body, now: Now) -> bool {
        match (header.cluster, self.acceptor.durable.cluster) {
            (Some(theirs), Some(ours)) if theirs != ours => {
                let text = format!(
                    "{} ({addr}) belongs to another cluster of the same name ({theirs}, ours is {ours}): nothing is \
                     exchanged; rename one cluster, or delete the data directories of the wrong one, whose agents then join",
                    header.from.id
                );
                self.passing_alarm(&format!("{OTHER_CLUSTER}{}", header.from.id), text, now);
                false
            }
            (Some(_), None) if !matches!(body, Body::Found { .. } | Body::Formed { .. } | Body::Conflict { .. }) => {
                self.ask_to_join(addr, now);
                false
            }
            (None, _) => matches!(body, Body::Found { .. } | Body::Formed { .. } | Body::Conflict { .. }),
            (Some(_), _) => {
                self.clear_alarm_about(OTHER_CLUSTER, &header.from.id);
                true
            }
        }
    }

    fn dispatch(&mut self, addr: SocketAddr, header: &Header, body: Body, now: Now) {
        let from = &header.from;
        match body {
            Body::PreClaim { epoch, round } => self.handle_pre_claim(addr, header, epoch, round, now),
            Body::PreGrant { epoch, round } => self.handle_pre_grant(from, epoch, round, now),
            Body::Claim { epoch, lease_ms, round } => {
                self.handle_claim(addr, header, epoch, Duration::from_millis(u64::from(lease_ms)), round, now);
            }
            Body::Grant { epoch, round, lease_ms, index } => {
                let lease = Duration::from_millis(u64::from(lease_ms));
                self.handle_grant(addr, from, header.voters, epoch, round, lease, index, now);
            }
            Body::Refuse { epoch, promised, holder, remaining_ms, reason, .. } => {
                // Asking again too early does no harm, but believing any number would.
                let remaining =
                    Duration::from_millis(u64::from(remaining_ms)).min(self.settings.timing.grant * WAIT_MAX);
                self.acceptor.hear(promised);
                let waits = matches!(reason, RefuseReason::LeaseRuns | RefuseReason::Quiet);
                let passed_on = waits && self.pass_release_on(addr, from, promised);
                let epochs = (epoch, promised);
                if !passed_on && !self.settle_contention(from, epochs, holder.as_ref(), (reason, remaining), now) {
                    self.handle_refuse(from, epoch, promised, remaining, reason, now);
                }
            }
            Body::Renew { epoch, round, committed } => self.handle_renew(addr, from, epoch, round, committed, now),
            Body::Renewed { .. } => self.handle_renewed(from, &body, now),
            Body::Write { epoch, seq, entries } => self.handle_write(addr, from, epoch, seq, &entries, now),
            Body::Ack { epoch, seq } => self.handle_ack(from, epoch, seq, now),
            Body::Release { epoch, holder, successor, leaving } => {
                self.handle_release(epoch, &holder, successor, leaving, now);
            }
            Body::LeaseEnded { epoch, holder, dead } => self.handle_lease_ended(epoch, &holder, dead, now),
            Body::RunsEnded { holder } => self.handle_runs_ended(&header.from, &holder),
            // It is meant for agents of other clusters.
            Body::Replaced { .. } => {}
            Body::Pull { epoch, round, have } => self.handle_pull(addr, from, (epoch, round), &have, now),
            Body::Values { epoch, round, registers, complete } => {
                self.handle_values(addr, from, (epoch, round), registers, complete, now);
            }
            Body::Found { name, expect, seeds, accepted, acceptances } => {
                let found = super::founding::Found { name, expect, seeds, accepted, acceptances };
                self.handle_found(addr, from, found, now);
            }
            Body::Formed { proposal } => self.handle_formed(header.cluster, proposal, now),
            Body::Conflict { id, instance } => self.handle_id_conflict_notice(&id, instance, header.voters, now),
            Body::OldCopy { instance, boot, known } => self.handle_old_copy_notice(from, instance, boot, known, now),
        }
    }

    // The voter.

    /// Whether a claim of this sender is worth considering: it is a voter here, or knows a newer voter set (R7).
    fn may_claim(&self, header: &Header) -> bool {
        self.settings.voting.mode == LeadershipMode::Alive
            || header.voters > self.acceptor.voters_stamp()
            || self.voters().iter().any(|v| v.id == header.from.id && v.instance == header.from.instance)
    }

    fn handle_pre_claim(&mut self, addr: SocketAddr, header: &Header, epoch: Epoch, round: Round, now: Now) {
        let verdict = self.check_claimant(header, epoch, now);
        match verdict {
            Ok(()) => {
                self.let_go_first(&header.from.id, epoch, now);
                self.send(addr, Body::PreGrant { epoch, round });
            }
            Err(refusal) => self.refuse(addr, epoch, round, refusal),
        }
    }

    fn check_claimant(&self, header: &Header, epoch: Epoch, now: Now) -> Result<(), Refusal> {
        if self.storage.disk.is_full() {
            return Err(Refusal { reason: RefuseReason::Disk, remaining: Duration::ZERO });
        }
        if !self.may_claim(header) {
            return Err(Refusal { reason: RefuseReason::NotAVoter, remaining: Duration::ZERO });
        }
        self.check_version(&header.from.id)?;
        self.acceptor.would_promise(epoch, &header.from, now.mono)
    }

    fn handle_claim(
        &mut self,
        addr: SocketAddr,
        header: &Header,
        epoch: Epoch,
        asked: Duration,
        round: Round,
        now: Now,
    ) {
        if self.may_claim(header) && !self.is_too_old(&header.from.id) {
            self.give_way_to(&header.from.id, epoch, now);
        }
        if let Err(refusal) = self.check_claimant(header, epoch, now) {
            self.refuse(addr, epoch, round, refusal);
            return;
        }
        let claimant = header.from.clone();
        match self.acceptor.promise(epoch, &claimant, asked, now.mono) {
            Ok((_, changes)) => {
                self.yield_to(epoch, now);
                let after = vec![self.promised(), AfterPersist::Grant { to: addr, claimant, epoch, round, asked }];
                self.persist(changes, after, now);
            }
            Err(refusal) => self.refuse(addr, epoch, round, refusal),
        }
    }

    /// The promise is durable, so the grant may be sent. The lease counts from now (R12).
    pub(super) fn grant(
        &mut self,
        to: SocketAddr,
        claimant: &Process,
        epoch: Epoch,
        round: Round,
        asked: Duration,
        now: Now,
    ) {
        if !self.acceptor.is_bound_to(epoch, claimant) {
            return; // A newer promise came meanwhile.
        }
        self.decide_together();
        let lease_ms = millis(self.acceptor.extend(asked, now.mono));
        let index = registers::index_hash(self.acceptor.registers());
        self.send(to, Body::Grant { epoch, round, lease_ms, index });
        self.event(Event::GrantGiven { epoch, to: claimant.id.clone() });
    }

    pub(super) fn refuse(&mut self, to: SocketAddr, epoch: Epoch, round: Round, refusal: Refusal) {
        let body = Body::Refuse {
            epoch,
            round,
            promised: self.acceptor.promised(),
            holder: self.acceptor.holder().map(|p| p.id.clone()),
            remaining_ms: millis(refusal.remaining),
            reason: refusal.reason,
        };
        self.send(to, body);
    }

    fn handle_renew(&mut self, addr: SocketAddr, from: &Process, epoch: Epoch, round: Round, committed: Seq, now: Now) {
        if self.settings.voting.mode == LeadershipMode::Alive && self.contend(addr, from, epoch, now) {
            return;
        }
        self.acceptor.hear(epoch);
        self.note_leadership(epoch, now);
        let stale = epoch < self.acceptor.promised();
        if self.acceptor.is_bound_to(epoch, from) {
            self.decide_together();
            let lease_ms = millis(self.acceptor.extend(self.settings.timing.grant, now.mono));
            let clock_ms = u64::try_from(now.mono.as_millis()).unwrap_or(u64::MAX);
            let applied = self.acceptor.applied();
            self.send(addr, Body::Renewed { epoch, round, lease_ms, clock_ms, applied });
            self.take_committed_values(epoch, committed, now);
            if applied < committed {
                self.pull_from_leader(addr, from, epoch, committed, now);
            }
        } else if stale {
            self.refuse(addr, epoch, round, Refusal { reason: RefuseReason::Promised, remaining: Duration::ZERO });
        } else if self.acceptor.holder() != Some(from) || epoch > self.acceptor.promised() {
            self.pull_from_leader(addr, from, epoch, committed, now);
        }
    }

    pub(super) fn handle_write(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        epoch: Epoch,
        seq: Seq,
        entries: &[Put],
        now: Now,
    ) {
        if self.settings.voting.mode == LeadershipMode::Alive && self.contend(addr, from, epoch, now) {
            return;
        }
        self.acceptor.hear(epoch);
        self.note_leadership(epoch, now);
        if self.storage.disk.is_full() {
            return; // Neither stored nor refused: the leader repeats it, or this member catches up.
        }
        let missing = self.lacks(Stamp { epoch, seq }, entries);
        if epoch >= self.acceptor.promised() && !missing.is_empty() {
            self.hold_write(addr, from, (epoch, seq), entries, missing, now);
            return;
        }
        match self.acceptor.write(epoch, seq, entries, from) {
            Ok(changes) => {
                self.yield_to(epoch, now);
                self.persist(changes, vec![self.promised(), AfterPersist::Ack { to: addr, epoch, seq }], now);
            }
            Err(refusal) => self.refuse(addr, epoch, Round(0), refusal),
        }
    }

    fn handle_refuse(
        &mut self,
        from: &Process,
        epoch: Epoch,
        promised: Epoch,
        remaining: Duration,
        reason: RefuseReason,
        now: Now,
    ) {
        match &self.role {
            Role::Leading(leading) if leading.epoch() == epoch && promised > epoch => {
                self.lose(&format!("{} has promised the newer epoch {promised}", from.id), now);
            }
            Role::Leading(_) => {}
            Role::PreClaiming(_) | Role::Claiming(_) | Role::Follower => {
                self.handle_claim_refused(from, epoch, promised, remaining, reason, now);
            }
        }
    }

    /// This agent has just promised `epoch` to another one. That ends its own older claim or leadership (R10).
    pub(super) fn yield_to(&mut self, epoch: Epoch, now: Now) {
        self.decide_together();
        let below = match &self.role {
            Role::Leading(l) => l.epoch() < epoch,
            // Another agent has won an equal one.
            Role::Claiming(c) => c.epoch <= epoch,
            Role::PreClaiming(_) => true,
            Role::Follower => false,
        };
        if !below {
            return;
        }
        let why = format!("this agent has promised epoch {epoch} to another");
        if matches!(self.role, Role::Leading(_)) {
            self.lose(&why, now);
        } else {
            self.role = Role::Follower;
            self.event(Event::ClaimFailed { epoch, why });
        }
    }

    /// Two leaders met in mode `alive`. The lower id stays and needs the higher epoch. True: do not follow `from`.
    fn contend(&mut self, addr: SocketAddr, from: &Process, epoch: Epoch, now: Now) -> bool {
        let lower = self.me.id < from.id;
        let Role::Leading(leading) = &self.role else { return false };
        let mine = leading.epoch();
        if lower {
            if epoch >= mine {
                self.acceptor.hear(epoch);
                self.lose(&format!("{} led under epoch {epoch} meanwhile: a higher one is needed", from.id), now);
                self.election.succession.backoff_until = now.mono;
            } else {
                let refusal = Refusal { reason: RefuseReason::Promised, remaining: Duration::ZERO };
                self.refuse(addr, epoch, Round(0), refusal);
            }
            return true;
        }
        if epoch < mine {
            // The lower id leads under an older epoch. The refusal names the newer epoch, so it claims a higher one.
            let refusal = Refusal { reason: RefuseReason::Promised, remaining: Duration::ZERO };
            self.refuse(addr, epoch, Round(0), refusal);
        }
        self.lose(&format!("{} is alive and has the lower id", from.id), now);
        let me = self.me.clone();
        self.acceptor.release(mine, &me, now.mono);
        true
    }

    pub(super) fn keeps(&self, rule: Rule) -> bool {
        self.settings.rules.keep(rule)
    }
}
