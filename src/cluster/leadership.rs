//! Leader election, leases and replication. This module implements docs/internals/protocol.md.
//!
//! An epoch is a Paxos ballot. A candidate first polls the voters, then claims an epoch. Each voter persists its
//! promise and grants a lease. With a majority of grants, the new leader merges their registers and writes them back to
//! a majority under its own epoch. It acts only after that, and only while a majority renews the lease. Membership only
//! determines which agent *tries* to become the leader.
//!
//! The state machine is pure: its inputs are messages, the membership and the time; its outputs are messages, durable
//! changes and events. [`Leadership`] only routes each input to a component:
//!
//! | component | responsibility |
//! |---|---|
//! | [`admission`] | whether a message is accepted |
//! | [`election`] | this agent's role: claims, grants, releases, succession |
//! | [`leading`] | leader duties: renewals, writes, voter changes, leadership transfer |
//! | [`replication`] | which registers a member stores, and how it catches up |
//! | [`voters`] | bootstrap, voter selection, and ID conflicts |
//!
//! Each component has its own state, and borrows the [`node`]: the stored data, the peers and the outputs. Failure
//! detection is in `membership`. Tasks and encryption are handled outside this module.
//!
//! # Invariants
//!
//! - A message that depends on a durable change is sent only after `handle_persisted` for that change (R2).
//! - Only this module creates a [`Lease`](super::Lease). A lease is measured from *before* the leader sent the round
//!   that a majority acknowledged (R13).
//! - An expired epoch is never reused (R10).

mod admission;
mod departures;
mod election;
#[cfg(feature = "testing")]
mod fingerprint;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
mod leading;
mod lower_ids;
mod node;
mod quorum;
mod recovery_marker;
pub mod registers;
mod replication;
pub mod restore;
pub mod rules;
mod version;
mod views;
mod voters;
mod witness;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Header, Message, Put, Round, Voter};
use quorate_proto::{BlobHash, BootNonce, Epoch, Instance, MemberId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::admission::{replaced, stale_copies};
pub use self::election::release::{DeathNotification, ReleasedEpochs};
use self::election::{Election, Grant, RejectionMessage, consul_witness};
pub use self::leading::transfer::Postponement;
use self::leading::{LeadershipTerm, RenewalAck};
pub use self::node::disk::DISK_TIMEOUT;
pub use self::node::leaderships::PastLeaders;
pub use self::node::outputs::Output;
pub use self::node::peer::{Assessment, Peer};
use self::node::{AfterPersist, Node};
use self::replication::{Batch, Replication};
pub use self::rules::{Rule, Rules};
pub use self::voters::RemoveVoterError;
use self::voters::bootstrap::{BootstrapMachine, BootstrapMessage};
use self::voters::id_conflicts;
use super::Now;
use super::clock::earliest;
use super::consul_witness::WitnessResponse;
use super::durable::Durable;
use super::output::{DiskFault, Event, Ticket, WriteId};
use super::settings::Settings;
use crate::RunId;
use crate::RunSuccess;

/// This agent's part in elections, leases and replication.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
pub struct Leadership {
    node: Node,
    election: Election,
    replication: Replication,
    bootstrap: BootstrapMachine,
}

impl Leadership {
    /// Creates the state machine for one process. `durable` is the stored data; `boot` is new for every process.
    pub fn new(settings: &Settings, durable: Durable, boot: BootNonce, rules: Rules, seed: [u8; 32], now: Now) -> Self {
        let mut bootstrap = BootstrapMachine::new(settings, &durable);
        let mut rng = StdRng::from_seed(seed);
        // Start at a random round, so that responses to this agent's previous process are not mistaken for current
        // ones.
        let last_round = Round(u64::from(rng.random::<u32>() >> 4));
        let mut node = Node::new(settings, durable, boot, rules, last_round, now);
        replaced::stop_if_replaced(&mut node);
        bootstrap.begin(&mut node, now);
        // The store may have found corrupt blobs.
        node.request_blobs(node.missing_blobs(node.acceptor.registers()), &[], now);
        Self { node, election: Election::new(settings, rng, now), replication: Replication::default(), bootstrap }
    }

    // Inputs from the network.

    /// Handles a control message from `addr` that was decrypted and decoded. Its content is not trusted.
    pub fn handle_message(&mut self, addr: SocketAddr, message: Message, now: Now) {
        let Self { node, election, bootstrap, .. } = self;
        if !admission::admit(node, election, bootstrap, addr, &message, now) {
            return;
        }
        let Message { header, body } = message;
        // Late messages of an earlier process say nothing about its successor.
        if !node.processes.is_superseded(&header.from) {
            election.record_process(node, &header.from);
            if election.leader_state().is_some() {
                id_conflicts::detect_duplicate_id(node, addr, &header.from, now);
            }
        }
        self.dispatch(addr, &header, body, now);
        self.advance(now);
    }

    fn dispatch(&mut self, addr: SocketAddr, header: &Header, body: Body, now: Now) {
        let Self { node, election, replication, bootstrap } = self;
        let (from, sender) = (&header.from, (addr, &header.from));
        let duration = |millis: u32| Duration::from_millis(u64::from(millis));
        match body {
            Body::PreClaim { epoch, round } => election.handle_pre_claim(node, addr, header, epoch, round, now),
            Body::PreGrant { epoch, round } => election.handle_pre_grant(node, from, epoch, round, now),
            Body::Claim { epoch, lease_ms, round } => {
                election.handle_claim(node, addr, header, (epoch, round), duration(lease_ms), now);
            }
            Body::Grant { epoch, round, lease_ms, index_hash } => {
                let grant =
                    Grant { epoch, round, lease: duration(lease_ms), index_hash, voters_version: header.voters };
                election.handle_grant(node, addr, from, grant, now);
            }
            Body::Refuse { epoch, promised, holder, remaining_ms, reason, .. } => {
                let rejection = RejectionMessage { epoch, promised, holder, remaining: duration(remaining_ms), reason };
                election.handle_rejection(node, addr, from, rejection, now);
            }
            Body::Release { .. } => {
                let is_leader = election.leader_state().is_some_and(LeadershipTerm::is_active);
                election.succession.record_retirement(node, from, &body);
                election.releases.handle_release(node, &mut election.succession, body, is_leader, now);
            }
            Body::LeaseEnded { epoch, ref holder, dead } => {
                election.succession.record_retirement(node, from, &body);
                election.releases.handle_lease_ended(node, epoch, holder, dead, now);
            }
            // The leader that delegated runs to that process decides what happens to them.
            Body::RunsEnded { holder } if holder == *from => {
                node.outputs.event(Event::RunsEnded { id: holder.id, boot: holder.boot });
            }
            Body::RunSucceeded { run, ticket } => {
                node.outputs.event(Event::RunSucceeded(RunSuccess { run: RunId::from_bytes(run), ticket }));
            }
            Body::Renewed { epoch, round, lease_ms, clock_ms, applied } => {
                let renewal_ack = RenewalAck { epoch, round, lease: duration(lease_ms), clock_ms, applied };
                election.with_leader_state(node, now, |leader_state, node, succession| {
                    leader_state.handle_renewed(node, succession, from, renewal_ack, now)
                });
            }
            Body::Ack { epoch, seq } => {
                election.with_leader_state(node, now, |leader_state, node, _| {
                    leader_state.handle_ack(node, from, epoch, seq, now)
                });
            }
            Body::Renew { epoch, round, committed } => {
                replication.handle_renew(node, election, sender, (epoch, round), committed, now);
            }
            Body::Write { epoch, seq, entries } => {
                let batch = Batch { addr, leader: from.clone(), epoch, seq, entries, is_relayed: false };
                replication.handle_write(node, election, batch, now);
            }
            Body::Relay { epoch, shard: assignment } => {
                replication.relay.accept_assignment(node, epoch, assignment, now);
            }
            Body::RelayedRenew { leader, epoch, committed } if leader.id != node.me.id => {
                replication.handle_relayed_renew(node, election, &leader, epoch, committed, now);
            }
            Body::RelayedWrite { leader, epoch, seq, entries } if leader.id != node.me.id => {
                let batch = Batch { addr, leader, epoch, seq, entries, is_relayed: true };
                replication.handle_write(node, election, batch, now);
            }
            Body::Pull { epoch, round, bucket_hashes: peer_index } => {
                replication.handle_pull(node, election, sender, (epoch, round), &peer_index, now);
            }
            Body::Values { epoch, round, registers, complete } => {
                replication.handle_values(node, election, sender, (epoch, round), (registers, complete), now);
            }
            Body::Found { name, expect, seeds_hash, accepted, acceptances } => {
                let message = BootstrapMessage { name, expect, seeds_hash, accepted, acceptances };
                bootstrap.handle_bootstrap(node, addr, from, message, now);
            }
            Body::Formed { proposal } => {
                bootstrap.handle_formed(node, &mut election.succession, header.cluster, proposal, now);
            }
            Body::Conflict { id, instance } => {
                id_conflicts::handle_notification(node, election, &id, instance, header.voters, now);
            }
            Body::OldCopy { instance, boot, known_commits } => {
                stale_copies::handle_stale_copy_notification(
                    node,
                    election,
                    from,
                    (instance, boot),
                    known_commits,
                    now,
                );
            }
            // These messages are for other clusters or autopilot, report on another process, or relay this agent's own
            // messages.
            Body::Autopilot(_)
            | Body::Replaced { .. }
            | Body::RunsEnded { .. }
            | Body::RelayedRenew { .. }
            | Body::RelayedWrite { .. } => {}
        }
    }

    /// Replaces the peers with the current member list.
    pub fn handle_members(&mut self, peers: BTreeMap<MemberId, Peer>, now: Now) {
        self.node.track_voters(now);
        self.node.peers.replace(peers, now.mono);
        self.election.succession.prune_stale_withdrawals(&self.node);
        self.node.track_voters(now);
        self.advance(now);
    }

    /// Replaces what autopilot knows about the other members.
    pub fn handle_assessment(&mut self, assessment: Assessment, now: Now) {
        if self.node.assessment != assessment {
            self.node.assessment = assessment;
            self.advance(now);
        }
    }

    /// Sets the addresses of the configured seeds, and the local gossip address.
    pub fn handle_seeds(&mut self, seeds: BTreeMap<String, Vec<SocketAddr>>, local_addr: SocketAddr, now: Now) {
        self.bootstrap.handle_seeds(seeds, local_addr);
        self.advance(now);
    }

    /// Handles traffic from an unknown agent, which is either new or belongs to a lost cluster.
    pub fn handle_unknown_agent(&mut self, addr: SocketAddr) {
        replaced::handle_unknown_agent(&mut self.node, addr);
    }

    /// Handles two live agents that gossip the same ID. Returns `false` if neither is a voter.
    pub fn handle_id_conflict(&mut self, id: &MemberId, claimants: [(Instance, SocketAddr); 2], now: Now) -> bool {
        id_conflicts::handle_conflict(&mut self.node, &mut self.election, id, claimants, now)
    }

    /// Handles the Consul witness's response to request `id`.
    pub fn handle_witness_response(&mut self, id: u64, response: WitnessResponse, now: Now) {
        if consul_witness::handle_response(&mut self.node, &mut self.election, id, response, now) {
            self.advance(now);
        }
    }

    // Disk and clock inputs.

    /// Resumes the steps that were waiting for this ticket's changes to be persisted.
    pub fn handle_persisted(&mut self, ticket: Ticket, now: Now) {
        let Self { node, election, bootstrap, .. } = self;
        for step in node.disk.finish_write(ticket, &mut node.outputs, now) {
            match node.run_step(step) {
                Some(AfterPersist::Grant { to, claimant, epoch, round, requested_lease }) => {
                    election.send_grant(node, to, &claimant, (epoch, round), requested_lease, now);
                }
                Some(AfterPersist::Claim(epoch)) => election.start_claim(node, epoch, now),
                Some(AfterPersist::LocalAck { epoch, seq }) => {
                    election.with_leader_state(node, now, |leader_state, node, _| {
                        leader_state.handle_own_ack(node, epoch, seq, now)
                    });
                }
                Some(AfterPersist::Accepted) => bootstrap.handle_accepted(node, now),
                Some(AfterPersist::Formed) => bootstrap.handle_formed_durable(node),
                Some(AfterPersist::Replaced) => replaced::stop_if_replaced(node),
                Some(
                    AfterPersist::Promised(_)
                    | AfterPersist::Ack { .. }
                    | AfterPersist::Receipt { .. }
                    | AfterPersist::Applied { .. }
                    | AfterPersist::CaughtUp { .. },
                )
                | None => {}
            }
        }
        self.advance(now);
    }

    /// Records that a blob is now completely on disk.
    pub fn handle_blob(&mut self, hash: BlobHash, now: Now) {
        self.replication.handle_blob(&mut self.node, &mut self.election, hash, now);
        self.election.handle_blob(&mut self.node, now);
        self.advance(now);
    }

    /// Handles a failed blob request. The flag is set if the member at `from` does not have the blob.
    pub fn handle_blob_failed(&mut self, hash: BlobHash, from: SocketAddr, is_missing: bool, now: Now) {
        self.replication.handle_blob_failed(&mut self.node, hash, from, is_missing, now);
        self.advance(now);
    }

    /// Handles a disk that rejects writes. In-progress writes remain pending.
    pub fn handle_disk_fault(&mut self, fault: DiskFault, now: Now) {
        self.election.handle_disk_fault(&mut self.node, fault, now);
        self.advance(now);
    }

    /// Steps down if the disk is still full and another voter could store the blob.
    pub(crate) fn handle_blob_rejected(&mut self, now: Now) {
        if self.node.disk.has_fault() && self.election.leader_state().is_some_and(|term| !term.decides_alone()) {
            self.resign("its disk is full, so only another leader can store what its runs write", now);
        }
    }

    /// Records that the disk accepts writes again.
    pub fn handle_disk_ok(&mut self, now: Now) {
        self.node.disk.clear_fault(&mut self.node.outputs, now);
        self.advance(now);
    }

    /// Requests a probe if this voter's disk has been idle, so that a fault shows before its vote is needed.
    pub(crate) fn probe_idle_disk(&mut self, now: Now) {
        if self.node.disk.needs_probe(now) && self.node.is_voter() {
            let ticket = self.node.disk.begin_probe(now);
            self.node.outputs.push(Output::Persist { ticket, changes: Vec::new() });
        }
    }

    /// Handles an expired `poll_timeout` deadline. Spurious calls are harmless.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance(now);
    }

    /// Suspends the lease until a new renewal is acknowledged, because the wall clock jumped relative to the other
    /// clocks: the machine was frozen or migrated, or its clock was set (docs/internals/protocol.md, "Special cases").
    pub fn handle_clock_jump(&mut self, now: Now) {
        if let Some((leader_state, _)) = self.election.leader_state_mut() {
            leader_state.suspend(&mut self.node, now);
        }
        self.advance(now);
    }

    // Commands.

    /// Writes replicated key-value entries in this agent's leadership term. Returns `None` if this agent is not the
    /// leader. Writes are still accepted during a leadership transfer, because run results must be recorded. Referenced
    /// blobs must be stored locally.
    pub fn propose<'a, P>(&mut self, entries: &'a [P], now: Now) -> Option<WriteId>
    where
        Put: From<&'a P>,
    {
        let Self { node, election, .. } = self;
        election.with_leader_state(node, now, |leader_state, _, _| leader_state.check_lease(now))?;
        let entries: Vec<Put> = entries.iter().map(Put::from).collect();
        let write_version =
            election.leader_state().filter(|leader_state| leader_state.is_active())?.writes().next_version();
        if !node.missing_blobs_for_batch(write_version, &entries).is_empty() {
            return None;
        }
        let id = node.outputs.next_write();
        election.with_leader_state(node, now, |leader_state, node, _| leader_state.write(node, entries, Some(id), now));
        self.advance(now);
        Some(id)
    }

    /// Removes a voter before it leaves permanently (docs/internals/protocol.md, "Voter changes"). Only the leader can
    /// do this, and it never removes the last voter. The removal is complete when `voters` no longer lists the member.
    /// The request is lost if the leadership term ends first, so the caller must check and retry.
    pub fn remove_voter(&mut self, id: &MemberId, now: Now) -> Result<(), RemoveVoterError> {
        let leader_state = self.election.leader_state_mut().filter(|_| self.node.acceptor.voters().is_some());
        let (leader_state, _) = leader_state.ok_or(RemoveVoterError::NotLeader)?;
        if leader_state.remove_voter(&self.node, id)? {
            self.advance(now);
        }
        Ok(())
    }

    /// Like [`Self::remove_voter`], but fails while the replacement learner is still fetching data. Also
    /// records that a learner is leaving.
    pub fn replace_voter(&mut self, id: &MemberId, now: Now) -> Result<(), RemoveVoterError> {
        self.retire_learner(id, now);
        if let Some((leader_state, succession)) = self.election.leader_state_mut()
            && !leader_state.prepare_replacement(&self.node, succession, id, now)
        {
            return Err(RemoveVoterError::ReplacementNotReady);
        }
        self.remove_voter(id, now)
    }

    /// Retires the member with this ID and removes its vote, if it is unresponsive. Only the leader does this, so the
    /// caller must check and retry.
    pub fn remove_lost_voter(&mut self, id: &MemberId, now: Now) {
        if !self.node.is_member_live(id) {
            self.retire_learner(id, now);
        }
        let node = &self.node;
        let is_lost = |voter: &&Voter| voter.id == *id && *id != node.me.id && !node.peers.is_voter_live(voter);
        let voter = node.acceptor.voters().and_then(|(_, voters)| voters.0.iter().find(is_lost));
        if let (Some((leader_state, succession)), Some(voter)) = (self.election.leader_state_mut(), voter) {
            leader_state.remove_lost_voter(node, succession, voter.clone(), now);
            self.advance(now);
        }
    }

    fn retire_learner(&mut self, id: &MemberId, now: Now) {
        let Self { node, election, .. } = self;
        election.with_leader_state(node, now, |leader_state, node, _| leader_state.retire_learner(node, id, now));
        self.advance(now);
    }

    /// Transfers leadership to the next candidate if this agent is the leader. With `leaving`, this agent never claims
    /// again.
    pub fn step_down(&mut self, reason: &str, leaving: bool, now: Now) {
        self.election.step_down(&mut self.node, reason, leaving, now);
        self.advance(now);
    }

    /// Transfers leadership to this voter if this agent is the leader. If it is no candidate, the next one takes over.
    pub fn transfer_to(&mut self, successor: &MemberId, reason: &str, now: Now) {
        self.election.with_leader_state(&mut self.node, now, |leader_state, node, succession| {
            leader_state.start_transfer(node, succession, Some(successor), reason)
        });
        self.advance(now);
    }

    /// Postpones a leadership transfer to a lower ID for the given reason. `None` means that the reason has cleared.
    pub fn postpone_transfer(&mut self, postponement: Option<Postponement>, now: Now) {
        if let Some((leader_state, _)) = self.election.leader_state_mut() {
            leader_state.postpone_transfer(postponement);
        }
        self.advance(now);
    }

    /// Completes the leadership transfer, which is safe once all of this agent's runs have exited (R16).
    pub fn runs_stopped(&mut self, now: Now) {
        self.election.finish_transfer(&mut self.node, now);
        self.advance(now);
    }

    /// Gives up the lease while runs may still be terminating. This process never becomes the leader again. Call
    /// `runs_ended` once all runs have exited.
    pub fn end_lease(&mut self, reason: &str, now: Now) {
        self.election.end_lease(&mut self.node, reason, now);
        self.advance(now);
    }

    /// Steps down without waiting for runs, and lets another agent claim first. Call `runs_ended` once all runs have
    /// exited.
    pub fn resign(&mut self, reason: &str, now: Now) {
        self.election.resign(&mut self.node, reason, now);
        self.advance(now);
    }

    /// Reports that this agent's runs from a lost epoch have exited, so that the current leader need not wait for them
    /// (R16).
    pub fn runs_ended(&mut self, epoch: Epoch, now: Now) {
        self.election.runs_ended(&mut self.node, epoch, now);
        self.advance(now);
    }

    /// Sends [`Self::runs_ended_message`] from the agent process, after it has lost its guardian and terminated all
    /// runs. The process starts no more runs.
    pub fn report_runs_ended(&mut self) {
        let (message, receivers) = self.runs_ended_message();
        for to in receivers {
            self.node.outputs.push(Output::Send { to, message: message.clone() });
        }
    }

    // Outputs.

    /// The next output, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.node.outputs.queue.pop_front()
    }

    /// When to call `handle_timeout`, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        let Self { node, election, bootstrap, .. } = self;
        if node.outputs.has_fatal_error {
            return None;
        }
        earliest([
            bootstrap.poll_timeout(),
            election.poll_timeout(node),
            node.blobs.poll_timeout(),
            node.outputs.poll_alarm_timeout(),
        ])
    }

    /// Performs all work that is due after an input or a timeout.
    fn advance(&mut self, now: Now) {
        let Self { node, election, replication, bootstrap } = self;
        bootstrap.advance(node, &mut election.succession, now);
        election.advance(node, now);
        replication.advance(node, election.role(), now);
        election.publish_changes(node, now);
        node.outputs.expire_alarms(now);
    }
}

#[cfg(test)]
mod tests;
