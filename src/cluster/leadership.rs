//! Leadership: who may lead, until when, and the data that the voters agree on. This is the protocol of
//! docs/protocol.md.
//!
//! An epoch is a Paxos ballot. A candidate first asks the voters, then claims an epoch. Each voter stores its promise and
//! grants a lease. With a majority of grants the new leader merges their registers and writes them back to a majority under
//! its own epoch. It acts only after that, and for as long as a majority renews the lease. Membership only says who *tries*
//! to lead.
//!
//! The machine is pure: its inputs are messages, the membership and the time; its outputs are messages, durable changes
//! and events. [`Leadership`] only passes each input to one of its parts:
//!
//! | part | decides |
//! |---|---|
//! | [`admission`] | whether a message counts at all |
//! | [`election`] | the role of this agent: claims, grants, releases, who is next |
//! | [`leading`] | what a leader does: renew, write, change the voters, hand over |
//! | [`replication`] | which registers a member stores, and how it catches up |
//! | [`voters`] | the first voters, the next ones, and conflicts of ids |
//!
//! Each part has its own fields, and borrows the [`node`]: the stored data, the peers and the outputs.
//!
//! # Invariants
//!
//! - A message that depends on a durable change is sent only after `handle_persisted` for that change (R2).
//! - Only this module creates a [`Lease`](super::Lease). It counts from the time *before* the round that a majority
//!   answered was sent (R13).
//! - An expired epoch is never used again (R10).
//!
//! # Not here
//!
//! Failure detection (`membership`), tasks, encryption.

mod admission;
mod election;
#[cfg(feature = "testing")]
mod fingerprint;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
mod leading;
mod leftovers;
mod lower_ids;
mod node;
mod quorum;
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
pub use self::election::release::{DeathNotice, Released};
use self::election::{Election, Grant, Refuse, tiebreaker};
pub use self::leading::hand_over::Postponement;
use self::leading::{Leading, Renewed};
pub use self::node::leaderships::PastLeaders;
pub use self::node::outputs::Output;
pub use self::node::peer::{Assessment, Peer};
use self::node::{AfterPersist, Node};
use self::replication::{Batch, Replication};
pub use self::rules::{Rule, Rules};
use self::voters::founding::{Found, FoundingMachine};
use self::voters::id_conflicts;
use super::Now;
use super::clock::earliest;
use super::durable::Durable;
use super::output::{Event, Ticket, WriteId};
use super::settings::Settings;
use super::tiebreaker::Answer;
use crate::RunId;
use crate::Success;

/// This agent's part in elections, leases and replication.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
pub struct Leadership {
    node: Node,
    election: Election,
    replication: Replication,
    founding: FoundingMachine,
}

impl Leadership {
    /// Creates the state machine for one process. `durable` is the stored data; `boot` is new for every process.
    pub fn new(settings: &Settings, durable: Durable, boot: BootNonce, rules: Rules, seed: [u8; 32], now: Now) -> Self {
        let mut founding = FoundingMachine::new(settings, &durable);
        let mut rng = StdRng::from_seed(seed);
        // Rounds of an earlier process with this name must not be taken for ours.
        let last_round = Round(u64::from(rng.random::<u32>() >> 4));
        let mut node = Node::new(settings, durable, boot, rules, last_round, now);
        replaced::stop_if_replaced(&mut node);
        founding.begin(&mut node, now);
        // The disk may have found contents damaged.
        node.want(node.lacks_of(node.acceptor.registers()), &[], now);
        Self { node, election: Election::new(settings, rng, now), replication: Replication::default(), founding }
    }

    // Inputs from the network.

    /// Handles a control message from `addr` that was decrypted and decoded. Its content is not trusted.
    pub fn handle_message(&mut self, addr: SocketAddr, message: Message, now: Now) {
        let Self { node, election, founding, .. } = self;
        if !admission::admits(node, election, founding, addr, &message, now) {
            return;
        }
        let Message { header, body } = message;
        // Late messages of an earlier process say nothing about its successor.
        if !node.processes.is_past(&header.from) {
            election.note_process(node, &header.from);
            if election.leading().is_some() {
                id_conflicts::note_other_instance(node, addr, &header.from, now);
            }
        }
        self.dispatch(addr, &header, body, now);
        self.advance(now);
    }

    fn dispatch(&mut self, addr: SocketAddr, header: &Header, body: Body, now: Now) {
        let Self { node, election, replication, founding } = self;
        let (from, sender) = (&header.from, (addr, &header.from));
        let duration = |millis: u32| Duration::from_millis(u64::from(millis));
        match body {
            Body::PreClaim { epoch, round } => election.handle_pre_claim(node, addr, header, epoch, round, now),
            Body::PreGrant { epoch, round } => election.handle_pre_grant(node, from, epoch, round, now),
            Body::Claim { epoch, lease_ms, round } => {
                election.handle_claim(node, addr, header, (epoch, round), duration(lease_ms), now);
            }
            Body::Grant { epoch, round, lease_ms, index } => {
                let grant = Grant { epoch, round, lease: duration(lease_ms), index, voters: header.voters };
                election.handle_grant(node, addr, from, grant, now);
            }
            Body::Refuse { epoch, promised, holder, remaining_ms, reason, .. } => {
                let refuse = Refuse { epoch, promised, holder, remaining: duration(remaining_ms), reason };
                election.handle_refuse(node, addr, from, refuse, now);
            }
            Body::Release { .. } => {
                let leads = election.leading().is_some_and(Leading::is_active);
                election.succession.note_farewell(node, from, &body);
                election.releases.handle_release(node, &mut election.succession, body, leads, now);
            }
            Body::LeaseEnded { epoch, ref holder, dead } => {
                election.succession.note_farewell(node, from, &body);
                election.releases.handle_lease_ended(node, epoch, holder, dead, now);
            }
            // The leader of the delegated runs of that process decides what follows.
            Body::RunsEnded { holder } if holder == *from => {
                node.outputs.event(Event::RunsEnded { id: holder.id, boot: holder.boot });
            }
            Body::RunSucceeded { run, ticket } => {
                node.outputs.event(Event::RunSucceeded(Success { run: RunId::from_bytes(run), ticket }));
            }
            Body::Renewed { epoch, round, lease_ms, clock_ms, applied } => {
                let renewed = Renewed { epoch, round, lease: duration(lease_ms), clock_ms, applied };
                election.lead(node, now, |leading, node, line| leading.handle_renewed(node, line, from, renewed, now));
            }
            Body::Ack { epoch, seq } => {
                election.lead(node, now, |leading, node, _| leading.handle_ack(node, from, epoch, seq, now));
            }
            Body::Renew { epoch, round, committed } => {
                replication.handle_renew(node, election, sender, (epoch, round), committed, now);
            }
            Body::Write { epoch, seq, entries } => {
                replication.handle_write(
                    node,
                    election,
                    Batch { addr, leader: from.clone(), epoch, seq, entries, is_relayed: false },
                    now,
                );
            }
            Body::Relay { epoch, share } => replication.relay.take_duty(node, epoch, share, now),
            Body::RelayedRenew { leader, epoch, committed } if leader.id != node.me.id => {
                replication.handle_relayed_renew(node, election, &leader, epoch, committed, now);
            }
            Body::RelayedWrite { leader, epoch, seq, entries } if leader.id != node.me.id => {
                replication.handle_write(
                    node,
                    election,
                    Batch { addr, leader, epoch, seq, entries, is_relayed: true },
                    now,
                );
            }
            Body::Pull { epoch, round, have } => {
                replication.handle_pull(node, election, sender, (epoch, round), &have, now);
            }
            Body::Values { epoch, round, registers, complete } => {
                replication.handle_values(node, election, sender, (epoch, round), (registers, complete), now);
            }
            Body::Found { name, expect, seeds, accepted, acceptances } => {
                founding.handle_found(node, addr, from, Found { name, expect, seeds, accepted, acceptances }, now);
            }
            Body::Formed { proposal } => {
                founding.handle_formed(node, &mut election.succession, header.cluster, proposal, now);
            }
            Body::Conflict { id, instance } => {
                id_conflicts::handle_notice(node, election, &id, instance, header.voters, now);
            }
            Body::OldCopy { instance, boot, known } => {
                stale_copies::handle_old_copy_notice(node, election, from, (instance, boot), known, now);
            }
            // These are meant for other clusters or for autopilot, speak for another process, or bring this agent its own news.
            Body::Autopilot(_)
            | Body::Replaced { .. }
            | Body::RunsEnded { .. }
            | Body::RelayedRenew { .. }
            | Body::RelayedWrite { .. } => {}
        }
    }

    /// Replaces the members by those that membership knows now.
    pub fn handle_members(&mut self, peers: BTreeMap<MemberId, Peer>, now: Now) {
        self.node.note_voters(now);
        self.node.peers.replace(peers, now.mono);
        self.election.succession.forget_withdrawals_of_the_past(&self.node);
        self.node.note_voters(now);
        self.advance(now);
    }

    /// Replaces what autopilot knows about the other members.
    pub fn handle_assessment(&mut self, assessment: Assessment, now: Now) {
        if self.node.assessment != assessment {
            self.node.assessment = assessment;
            self.advance(now);
        }
    }

    /// Sets the addresses of the configured seeds, and the own gossip address.
    pub fn handle_seeds(&mut self, seeds: BTreeMap<String, Vec<SocketAddr>>, own: SocketAddr, now: Now) {
        self.founding.handle_seeds(seeds, own);
        self.advance(now);
    }

    /// An agent that is no known member has sent from this address. It is new, or belongs to a lost cluster.
    pub fn handle_stranger(&mut self, addr: SocketAddr, id: &MemberId, instance: Instance) {
        replaced::handle_stranger(&mut self.node, addr, id, instance);
    }

    /// Gossip has heard two live agents with one id. Returns false if neither of them is a voter.
    pub fn handle_id_conflict(&mut self, id: &MemberId, both: [(Instance, SocketAddr); 2], now: Now) -> bool {
        id_conflicts::handle_conflict(&mut self.node, &mut self.election, id, both, now)
    }

    /// Handles the answer of the witness in Consul to the request with this number.
    pub fn handle_tiebreaker(&mut self, id: u64, answer: Answer, now: Now) {
        if tiebreaker::handle_answer(&mut self.node, &mut self.election, id, answer, now) {
            self.advance(now);
        }
    }

    // Inputs from the disk and the clock.

    /// The changes of this ticket are on disk.
    pub fn handle_persisted(&mut self, ticket: Ticket, now: Now) {
        let Self { node, election, founding, .. } = self;
        for step in node.disk.finish(ticket) {
            match node.take_step(step) {
                Some(AfterPersist::Grant { to, claimant, epoch, round, asked }) => {
                    election.grant(node, to, &claimant, (epoch, round), asked, now);
                }
                Some(AfterPersist::Claim(epoch)) => election.start_claim(node, epoch, now),
                Some(AfterPersist::OwnAck { epoch, seq }) => {
                    election.lead(node, now, |leading, node, _| leading.handle_own_ack(node, epoch, seq, now));
                }
                Some(AfterPersist::Accepted) => founding.handle_accepted(node, now),
                Some(AfterPersist::Formed) => founding.handle_formed_durable(node),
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

    /// These contents are now completely on disk.
    pub fn handle_blob(&mut self, hash: BlobHash, now: Now) {
        self.replication.handle_blob(&mut self.node, &mut self.election, hash, now);
        self.election.handle_blob(&mut self.node, now);
        self.advance(now);
    }

    /// A request for contents to this address failed. `gone`: the member there does not have them.
    pub fn handle_blob_failed(&mut self, hash: BlobHash, from: SocketAddr, gone: bool, now: Now) {
        self.replication.handle_blob_failed(&mut self.node, hash, from, gone, now);
        self.advance(now);
    }

    /// The disk is full; `why` is for people. Writes that are under way wait.
    pub fn handle_disk_full(&mut self, why: &str, now: Now) {
        if self.node.disk.fill(why, &mut self.node.outputs) {
            self.election.handle_disk_full(&mut self.node, now);
            self.advance(now);
        }
    }

    /// The disk has free space again, and the writes that waited are on disk.
    pub fn handle_disk_ok(&mut self, now: Now) {
        self.node.disk.free(&mut self.node.outputs, now);
        self.advance(now);
    }

    /// A deadline of `poll_timeout` has passed. A call without a deadline does no harm.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance(now);
    }

    /// The wall clock jumped against the other clocks: this machine was frozen or moved, or somebody set the clock. The
    /// lease is suspended until a renewal sent from now on is answered (docs/protocol.md, "Special cases").
    pub fn distrust_clock(&mut self, now: Now) {
        if let Some((leading, _)) = self.election.leading_mut() {
            leading.suspend(&mut self.node, now);
        }
        self.advance(now);
    }

    // Commands.

    /// Writes registers under the own leadership. `None` when this agent does not lead. During a hand-over it still
    /// accepts writes, because the ends of runs must be recorded. The contents that the registers name must be here.
    pub fn propose<'a, P>(&mut self, entries: &'a [P], now: Now) -> Option<WriteId>
    where
        Put: From<&'a P>,
    {
        let Self { node, election, .. } = self;
        election.lead(node, now, |leading, _, _| leading.watch_window(now))?;
        let entries: Vec<Put> = entries.iter().map(Put::from).collect();
        let stamp = election.leading().filter(|leading| leading.is_active())?.writes().next_stamp();
        if !node.lacks(stamp, &entries).is_empty() {
            return None;
        }
        let id = node.outputs.next_write();
        election.lead(node, now, |leading, node, _| leading.write(node, entries, Some(id), now));
        self.advance(now);
        Some(id)
    }

    /// Removes a voter that wants to leave for good, before it goes (docs/protocol.md, "Voter changes"). Only a leader
    /// can do this, and the last voter stays. The removal is done when `voters` lacks the member. If the leadership
    /// ends before, the request is forgotten, so the caller must check and ask again.
    pub fn remove_voter(&mut self, id: &MemberId, now: Now) -> Result<(), &'static str> {
        let leading = self.election.leading_mut().filter(|_| self.node.acceptor.voters().is_some());
        let (leading, _) = leading.ok_or("this agent does not lead")?;
        if leading.remove_voter(&self.node, id)? {
            self.advance(now);
        }
        Ok(())
    }

    /// Like [`Self::remove_voter`], but it refuses while the learner that would take the place still fetches data.
    pub fn replace_voter(&mut self, id: &MemberId, now: Now) -> Result<(), &'static str> {
        if let Some((leading, succession)) = self.election.leading_mut()
            && !leading.prepare_replacement(&self.node, succession, id, now)
        {
            return Err("its replacement does not have all data yet");
        }
        self.remove_voter(id, now)
    }

    /// Removes the voter with this id if it does not answer. Only a leader does this; the caller checks and asks again.
    pub fn remove_lost_voter(&mut self, id: &MemberId, now: Now) {
        let node = &self.node;
        let is_lost = |voter: &&Voter| voter.id == *id && *id != node.me.id && !node.peers.has_voter(voter);
        let voter = node.acceptor.voters().and_then(|(_, voters)| voters.0.iter().find(is_lost));
        if let (Some((leading, succession)), Some(voter)) = (self.election.leading_mut(), voter) {
            leading.remove_lost_voter(node, succession, voter.clone(), now);
            self.advance(now);
        }
    }

    /// Hands the leadership to the next candidate, if this agent leads. With `leaving`, it never claims again.
    pub fn step_down(&mut self, why: &str, leaving: bool, now: Now) {
        self.election.step_down(&mut self.node, why, leaving, now);
        self.advance(now);
    }

    /// The answer to a hand-over `after_runs`: this agent keeps leading for that reason. `None`: the reason has cleared.
    pub fn postpone_hand_over(&mut self, postponement: Option<Postponement>, now: Now) {
        if let Some((leading, _)) = self.election.leading_mut() {
            leading.postpone_hand_over(postponement);
        }
        self.advance(now);
    }

    /// No run of this agent is left, so the hand-over can be completed (R16).
    pub fn runs_stopped(&mut self, now: Now) {
        self.election.finish_hand_over(&mut self.node, now);
        self.advance(now);
    }

    /// Gives the lease up while runs may still be ending. This process never leads again. `runs_ended` follows when
    /// nothing runs.
    pub fn end_lease(&mut self, why: &str, now: Now) {
        self.election.end_lease(&mut self.node, why, now);
        self.advance(now);
    }

    /// The runs of an epoch that this agent has lost have ended, so the present leader need not wait for them (R16).
    pub fn runs_ended(&mut self, epoch: Epoch, now: Now) {
        self.election.runs_ended(&mut self.node, epoch, now);
        self.advance(now);
    }

    /// Sends [`Self::runs_ended_message`] from the process itself, after it has lost its guardian and ended all runs. It
    /// starts no more runs.
    pub fn tell_runs_ended(&mut self) {
        let (message, receivers) = self.runs_ended_message();
        for to in receivers {
            self.node.outputs.push(Output::Send { to, message: message.clone() });
        }
    }

    // Answers.

    /// The next output, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.node.outputs.queue.pop_front()
    }

    /// When to call `handle_timeout`, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        let Self { node, election, founding, .. } = self;
        if node.outputs.ended {
            return None;
        }
        earliest([
            founding.poll_timeout(),
            election.poll_timeout(node),
            node.blobs.poll_timeout(),
            node.outputs.poll_alarm_timeout(),
        ])
    }

    /// Does everything that is due after a change or after some time.
    fn advance(&mut self, now: Now) {
        let Self { node, election, replication, founding } = self;
        founding.advance(node, &mut election.succession, now);
        election.advance(node, now);
        replication.advance(node, election.role(), now);
        election.report(node, now);
        node.outputs.end_alarms(now);
    }
}

#[cfg(test)]
mod tests;
