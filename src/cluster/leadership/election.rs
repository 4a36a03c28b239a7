//! Leader election: this agent's role, its grants to other agents, and the end of its leadership term.
//!
//! [`succession`] decides when this agent may claim, [`claimant`] drives a claim from the pre-claim to the win, and
//! [`release`] ends leases early. [`consul_witness`] provides the third vote in a two-agent cluster.

mod claim;
mod claimant;
pub(super) mod consul_witness;
pub(super) mod known_leader;
mod pre_claim;
pub(super) mod release;
pub(super) mod succession;
pub(super) mod window;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::message::{Body, Header, Process, RejectReason, Round};
use rand::rngs::StdRng;

pub(crate) use self::claim::{Claiming, Grant};
pub(crate) use self::claimant::RejectionMessage;
use self::consul_witness::ConsulWitness;
use self::known_leader::KnownLeader;
use self::pre_claim::PreClaiming;
use self::release::Releases;
use self::succession::Succession;
use self::window::millis;
use super::leading::{LeadershipLost, LeadershipTerm};
use super::node::acceptor::Rejection;
use super::node::{AfterPersist, Node};
use super::{registers, version, witness};
use crate::Now;
use crate::clock::earliest;
use crate::output::{DiskFault, Event};
use crate::settings::{LeadershipMode, Settings};

/// The response of a voter that cannot store a promise now.
const DISK_REJECTION: Rejection = Rejection { reason: RejectReason::Disk, remaining: Duration::ZERO };

/// This agent's current role.
#[derive(Debug, Clone, Hash)]
pub(crate) enum Role {
    Follower,
    PreClaiming(PreClaiming),
    Claiming(Claiming),
    Leading(Box<LeadershipTerm>),
}

/// This agent's role in the election, and its grants to others.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
pub(crate) struct Election {
    role: Role,
    pub(crate) succession: Succession,
    pub(crate) releases: Releases,
    pub(crate) leader: KnownLeader,
    consul_witness: ConsulWitness,
}

impl Election {
    pub(crate) fn new(settings: &Settings, rng: StdRng, now: Now) -> Self {
        Self {
            role: Role::Follower,
            succession: Succession::new(rng, now),
            releases: Releases::default(),
            leader: KnownLeader::default(),
            consul_witness: ConsulWitness::new(settings),
        }
    }

    pub(crate) fn role(&self) -> &Role {
        &self.role
    }

    pub(crate) fn leader_state(&self) -> Option<&LeadershipTerm> {
        if let Role::Leading(leader_state) = &self.role { Some(leader_state) } else { None }
    }

    /// Returns the leader state, for a step that cannot end the leadership term.
    pub(crate) fn leader_state_mut(&mut self) -> Option<(&mut LeadershipTerm, &Succession)> {
        if let Role::Leading(leader_state) = &mut self.role { Some((leader_state, &self.succession)) } else { None }
    }

    /// Runs `step` if this agent is the leader. A failed step ends the leadership term.
    pub(crate) fn with_leader_state<T>(
        &mut self,
        node: &mut Node,
        now: Now,
        step: impl FnOnce(&mut LeadershipTerm, &mut Node, &mut Succession) -> Result<T, LeadershipLost>,
    ) -> Option<T> {
        let Role::Leading(leader_state) = &mut self.role else { return None };
        step(leader_state, node, &mut self.succession)
            .map_err(|LeadershipLost(reason)| self.lose_leadership(node, &reason, now))
            .ok()
    }

    /// Performs all work that is due after an input or a timeout.
    pub(crate) fn advance(&mut self, node: &mut Node, now: Now) {
        self.succession.track_lease_expiry(node, now);
        self.check_disk_timeout(node, now);
        let may_transfer = self.consul_witness.may_transfer_leadership(node);
        let leader_result = self.with_leader_state(node, now, |leader_state, node, succession| {
            leader_state.advance(node, succession, may_transfer, now)
        });
        if leader_result.is_none() {
            witness::update_alarm(node, false);
            if node.acceptor.has_caught_up()
                && let Some(fatal) = version::unsupported_cluster(node, node.acceptor.version())
            {
                node.outputs.event(fatal);
            }
        }
        self.advance_claim(node, now);
        consul_witness::advance(node, self, now);
    }

    /// Reports changes to the peers and the driver.
    pub(crate) fn publish_changes(&mut self, node: &mut Node, now: Now) {
        self.releases.resend_if_due(node, now);
        self.update_known_leader(node, now);
    }

    pub(crate) fn poll_timeout(&self, node: &Node) -> Option<(Duration, &'static str)> {
        let role_timeout = match &self.role {
            Role::PreClaiming(pre_claim) => Some(pre_claim.poll_timeout()),
            Role::Claiming(claiming) => claiming.poll_timeout(),
            Role::Leading(leader_state) => leader_state.poll_timeout(node),
            Role::Follower => self.succession.poll_timeout(node),
        };
        let is_follower = self.leader.id.is_some() && self.leader_state().is_none();
        let lease_timeout = is_follower.then(|| (node.acceptor.lease_until(), "lease of the leader ends"));
        earliest([
            role_timeout,
            self.releases.poll_timeout(),
            lease_timeout,
            node.disk_deadline().map(|deadline| (deadline, "disk timeout")),
            self.consul_witness.poll_timeout(node, self),
        ])
    }

    /// Records the process that sent a message.
    pub(crate) fn record_process(&mut self, node: &mut Node, from: &Process) {
        node.processes.record_sender(from);
        self.succession.record_process(from);
        if let Role::Leading(leader_state) = &mut self.role {
            leader_state.record_process(from);
        }
    }

    /// Emits an event if the known leader has changed.
    fn update_known_leader(&mut self, node: &mut Node, now: Now) {
        let leader = match &self.role {
            Role::Leading(leader_state) => leader_state.is_active().then(|| node.me.id.clone()),
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => {
                let is_lease_valid = node.acceptor.lease_until() > now.mono;
                let holder = node.acceptor.holder().filter(|_| is_lease_valid).map(|p| p.id.clone());
                holder.filter(|id| *id != node.me.id)
            }
        };
        if leader == self.leader.id {
            return;
        }
        let leaderless_time = self.leader.replace(leader.clone(), now);
        if let Some(leader) = &leader {
            self.releases.clear_release_reason(leader);
            self.succession.record_new_leader();
        }

        let (epoch, is_planned) = (node.acceptor.highest_epoch(), std::mem::take(&mut self.releases.is_planned));
        node.outputs.event(Event::LeaderChanged { leader, epoch, gap: leaderless_time, is_planned });
    }

    // Voting.

    pub(crate) fn handle_pre_claim(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        header: &Header,
        epoch: Epoch,
        round: Round,
        now: Now,
    ) {
        // On a slow disk, this agent's own promise outlasts its lease. Two candidates would otherwise keep outbidding
        // each other.
        let is_storing_claim = matches!(&self.role, Role::Claiming(claiming) if !claiming.is_sent());
        let verdict =
            check_claimant(node, header, epoch, now).and(if is_storing_claim { Err(DISK_REJECTION) } else { Ok(()) });
        match verdict {
            Ok(()) => {
                self.defer_to(node, &header.from.id, epoch, now);
                node.send(addr, Body::PreGrant { epoch, round });
            }
            Err(rejection) => node.send_rejection(addr, epoch, round, rejection),
        }
    }

    pub(crate) fn handle_claim(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        header: &Header,
        (epoch, round): (Epoch, Round),
        requested_lease: Duration,
        now: Now,
    ) {
        if may_claim(node, header) && !version::is_too_old(node, &header.from.id) {
            self.yield_claim_to(node, &header.from.id, epoch, now);
        }
        if let Err(rejection) = check_claimant(node, header, epoch, now) {
            node.send_rejection(addr, epoch, round, rejection);
            return;
        }
        let claimant = header.from.clone();
        match node.acceptor.promise(epoch, &claimant, requested_lease, now.mono) {
            // A repeated claim needs no write. If its promise is not on disk yet, the claimant should keep asking.
            Ok((_, changes)) if changes.is_empty() => {
                self.yield_to(node, epoch, now);
                if node.acceptor.has_durable_promise_to(epoch, &claimant) {
                    self.send_grant(node, addr, &claimant, (epoch, round), requested_lease, now);
                } else {
                    node.send(addr, Body::PreGrant { epoch, round });
                }
            }
            Ok((_, changes)) => {
                self.yield_to(node, epoch, now);
                let next_steps = vec![
                    node.promise_persisted_step(),
                    AfterPersist::Grant { to: addr, claimant, epoch, round, requested_lease },
                ];
                if node.persist_then(changes, next_steps, now).is_some() {
                    self.send_grant(node, addr, &header.from, (epoch, round), requested_lease, now);
                }
            }
            Err(rejection) => node.send_rejection(addr, epoch, round, rejection),
        }
    }

    /// Sends the grant once the promise is durable. The lease starts now (R12).
    pub(crate) fn send_grant(
        &mut self,
        node: &mut Node,
        to: SocketAddr,
        claimant: &Process,
        (epoch, round): (Epoch, Round),
        requested_lease: Duration,
        now: Now,
    ) {
        if !node.acceptor.has_durable_promise_to(epoch, claimant) {
            return; // A newer promise has superseded this one.
        }
        self.consul_witness.leave_solo_quorum(node);
        let lease_ms = millis(node.acceptor.extend_lease(requested_lease, now.mono));
        let index_hash = registers::index_hash(node.acceptor.registers());
        node.send(to, Body::Grant { epoch, round, lease_ms, index_hash });
        node.outputs.event(Event::GrantIssued { epoch, claimant: claimant.id.clone() });
    }

    /// Renews the lease of the leader that holds this voter's promise. Returns the lease duration.
    pub(crate) fn renew_grant(&mut self, node: &mut Node, now: Now) -> Duration {
        self.consul_witness.leave_solo_quorum(node);
        node.acceptor.extend_lease(node.timing.grant, now.mono)
    }

    /// Records that another agent is the leader of this epoch. Returns whether this agent may follow it.
    pub(crate) fn observe_leader(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        epoch: Epoch,
        now: Now,
    ) -> bool {
        if node.voting.mode == LeadershipMode::Alive && self.resolve_leader_conflict(node, addr, from, epoch, now) {
            return false;
        }
        node.acceptor.observe_epoch(epoch);
        node.record_leadership_term(epoch, now);
        true
    }

    /// Abandons this agent's older claim or leadership term after it has promised `epoch` to another agent (R10).
    pub(crate) fn yield_to(&mut self, node: &mut Node, epoch: Epoch, now: Now) {
        self.consul_witness.leave_solo_quorum(node);
        let is_superseded = match &self.role {
            Role::Leading(l) => l.epoch() < epoch,
            // Another agent may have won the same epoch.
            Role::Claiming(c) => c.epoch <= epoch,
            Role::PreClaiming(_) => true,
            Role::Follower => false,
        };
        if !is_superseded {
            return;
        }
        let reason = format!("this agent has promised epoch {epoch} to another agent");
        if matches!(self.role, Role::Leading(_)) {
            self.lose_leadership(node, &reason, now);
        } else {
            self.role = Role::Follower;
            node.outputs.event(Event::ClaimFailed { epoch, reason });
        }
    }

    /// Resolves a conflict between two leaders in `alive` mode. The lower ID wins, and needs the higher epoch. Returns
    /// `true` if this agent must not follow `from`.
    fn resolve_leader_conflict(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        epoch: Epoch,
        now: Now,
    ) -> bool {
        let has_lower_id = node.me.id < from.id;
        let Role::Leading(leader_state) = &self.role else { return false };
        let local_epoch = leader_state.epoch();
        if has_lower_id {
            if epoch >= local_epoch {
                node.acceptor.observe_epoch(epoch);
                self.lose_leadership(
                    node,
                    &format!("{} was the leader of epoch {epoch} in the meantime: a higher epoch is required", from.id),
                    now,
                );
                self.succession.cancel_backoff(now);
            } else {
                let rejection = Rejection { reason: RejectReason::Promised, remaining: Duration::ZERO };
                node.send_rejection(addr, epoch, Round(0), rejection);
            }
            return true;
        }
        if epoch < local_epoch {
            // The leader with the lower ID has an older epoch. The rejection reports the newer one, so it claims a
            // higher epoch.
            let rejection = Rejection { reason: RejectReason::Promised, remaining: Duration::ZERO };
            node.send_rejection(addr, epoch, Round(0), rejection);
        }
        self.lose_leadership(node, &format!("{} is alive and has a lower ID", from.id), now);
        let local_process = node.me.clone();
        node.acceptor.release(local_epoch, &local_process, now.mono);
        true
    }

    // Ending a leadership term.

    /// Steps down immediately (R10). Leases granted to this agent are left to expire.
    pub(crate) fn lose_leadership(&mut self, node: &mut Node, reason: &str, now: Now) {
        let Role::Leading(leader_state) = std::mem::replace(&mut self.role, Role::Follower) else { return };
        for id in leader_state.writes().proposals() {
            node.outputs.event(Event::OutcomeUnknown(id));
        }
        self.succession.back_off(node, Duration::ZERO, now);
        if leader_state.is_active() {
            self.releases.lost_epoch = Some(leader_state.epoch());
            let (epoch, is_planned) = (leader_state.epoch(), self.releases.is_planned);
            node.outputs.event(Event::LeaseLost { epoch, reason: reason.to_owned(), is_planned });
        } else {
            node.outputs.event(Event::ClaimFailed { epoch: leader_state.epoch(), reason: reason.to_owned() });
        }
    }

    /// Steps down immediately, and prevents this process from claiming again.
    pub(crate) fn retire(&mut self, node: &mut Node, reason: &str, now: Now) {
        self.succession.retired = true;
        self.lose_leadership(node, reason, now);
        self.role = Role::Follower;
    }

    /// Transfers leadership to the next candidate if this agent is the leader. With `leaving`, this agent never claims
    /// again.
    pub(crate) fn step_down(&mut self, node: &mut Node, reason: &str, leaving: bool, now: Now) {
        self.succession.retired |= leaving;
        if leaving && !matches!(self.role, Role::Leading(_)) {
            // Release an unfinished claim, if any. Never release the current leader's epoch, or an earlier epoch of
            // this agent whose runs may still be terminating (R16).
            let claimed_epoch = match &self.role {
                Role::Claiming(claiming) if claiming.is_sent() => claiming.epoch,
                Role::Claiming(_) | Role::Follower | Role::PreClaiming(_) | Role::Leading(_) => Epoch(0),
            };
            self.role = Role::Follower;
            self.releases.send(node, &mut self.succession, claimed_epoch, None, true, now);
        }
        self.with_leader_state(node, now, |leader_state, node, succession| {
            leader_state.start_transfer(node, succession, None, reason)
        });
    }

    /// Completes the leadership transfer, which is safe once all of this agent's runs have exited (R16).
    pub(crate) fn finish_transfer(&mut self, node: &mut Node, now: Now) {
        let Some((epoch, transfer)) = self.leader_state().and_then(|it| Some((it.epoch(), it.transfer()?))) else {
            return;
        };
        // The successor may have stopped or lost its data directory while the transfer waited for runs.
        let successor = transfer.successor.clone().filter(|id| self.succession.candidates(node).contains(&id));
        self.releases.is_planned = true;
        self.lose_leadership(node, "this agent released its lease", now);
        self.releases.lost_epoch = None;
        let retired = self.succession.retired;
        if !retired {
            self.succession.withdraw(node, &node.me, Some(now.mono + node.timing.settle));
        }
        self.releases.send(node, &mut self.succession, epoch, successor, retired, now);
    }

    /// Gives up the lease while runs may still be terminating, so that peers need not wait for it to expire. This
    /// process never becomes the leader again. Call `runs_ended` once all runs have exited.
    pub(crate) fn end_lease(&mut self, node: &mut Node, reason: &str, now: Now) {
        self.succession.retired = true;
        match &self.role {
            Role::Leading(leader_state) => {
                let (epoch, holder) = (leader_state.epoch(), node.me.clone());
                self.lose_leadership(node, reason, now);
                node.acceptor.release(epoch, &holder, now.mono);
                self.succession.withdraw(node, &holder, None);
                self.releases.begin_sending(node, Body::LeaseEnded { epoch, holder, dead: false }, now);
            }
            Role::PreClaiming(_) | Role::Claiming(_) => self.fail_claim(node, reason, Duration::ZERO, now),
            Role::Follower => {}
        }
    }

    /// Reports that this agent's runs from a lost epoch have exited, so that the current leader need not wait for them
    /// (R16).
    pub(crate) fn runs_ended(&mut self, node: &mut Node, epoch: Epoch, now: Now) {
        let is_leader = matches!(&self.role, Role::Leading(leader_state) if leader_state.epoch() >= epoch);
        if !is_leader
            && epoch > Epoch(0)
            && epoch <= node.acceptor.highest_epoch()
            && self.releases.lost_epoch == Some(epoch)
        {
            self.releases.lost_epoch = None;
            self.releases.release_without_leaving(node, &mut self.succession, epoch, now);
        }
    }

    /// Steps down without waiting for runs, and lets another agent claim first.
    pub(crate) fn resign(&mut self, node: &mut Node, reason: &str, now: Now) {
        if self.leader_state().is_some() && !self.succession.retired {
            self.succession.withdraw_temporarily(node, now);
        }
        self.abort_term(node, reason, now);
    }

    /// Ends the leadership term. It is released now if it has started no runs, and otherwise by `runs_ended`.
    fn abort_term(&mut self, node: &mut Node, reason: &str, now: Now) {
        let Some((epoch, was_active)) = self.leader_state().map(|it| (it.epoch(), it.is_active())) else { return };
        self.lose_leadership(node, reason, now);
        if !was_active {
            self.releases.release_without_leaving(node, &mut self.succession, epoch, now);
        }
    }

    /// Gives up the claim or the leadership, because the disk stores no writes. In-progress writes remain pending.
    pub(crate) fn handle_disk_fault(&mut self, node: &mut Node, fault: DiskFault, now: Now) {
        let (is_hung, reason) = (matches!(fault, DiskFault::Hung(_)), format!("it {}", fault.summary()));
        if !node.disk.set_fault(fault, &mut node.outputs) {
            return;
        }
        match &self.role {
            // No other agent could take over, and the writes may still finish.
            Role::Leading(leader_state) if is_hung && leader_state.decides_alone() => {}
            // A transfer would wait for runs, which may be waiting for the same disk.
            Role::Leading(_) if is_hung => self.resign(node, &reason, now),
            // Runs can finish gracefully, because their results only need the other voters' disks.
            Role::Leading(_) => {
                self.with_leader_state(node, now, |leader_state, node, succession| {
                    leader_state.start_transfer(node, succession, None, &reason)
                });
            }
            Role::PreClaiming(_) | Role::Claiming(_) => self.fail_claim(node, &reason, node.timing.grant, now),
            Role::Follower => {}
        }
    }

    /// Detects a hung disk. A disk that rejects writes starts a leadership transfer that waits for writes, so this also
    /// steps down if the other voters cannot commit those writes alone.
    fn check_disk_timeout(&mut self, node: &mut Node, now: Now) {
        if node.disk_deadline().is_some_and(|deadline| now.mono >= deadline) {
            self.handle_disk_fault(node, DiskFault::Hung(node.disk_timeout()), now);
        }
        let timeout = self.leader_state().and_then(|leader_state| leader_state.poll_disk_timeout(node));
        if timeout.is_some_and(|(deadline, _)| now.mono >= deadline) {
            self.abort_term(node, "its disk rejects writes, and no majority can store them", now);
        }
    }
}

/// Whether the sender may claim: it is in the local voter set, or has a newer voter set (R7).
fn may_claim(node: &Node, header: &Header) -> bool {
    node.voting.mode == LeadershipMode::Alive
        || header.voters > node.acceptor.voters_version()
        || node.voters().iter().any(|v| v.id == header.from.id && v.instance == header.from.instance)
}

/// Checks whether this voter would grant `epoch` to the sender.
fn check_claimant(node: &Node, header: &Header, epoch: Epoch, now: Now) -> Result<(), Rejection> {
    if node.disk.has_fault() {
        return Err(DISK_REJECTION);
    }
    if !may_claim(node, header) {
        return Err(Rejection { reason: RejectReason::NotAVoter, remaining: Duration::ZERO });
    }
    version::check_claimant(node, &header.from.id)?;
    node.acceptor.check_promise(epoch, &header.from, now.mono)
}
