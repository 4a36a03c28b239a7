//! Leadership: who may lead, until when, and the data that the voters agree on. This is the protocol of
//! docs/protocol.md.
//!
//! An epoch is a Paxos ballot. A candidate first asks the voters, then claims an epoch ([`claim`]). Each voter stores
//! its promise and grants a lease ([`acceptor`]). With a majority of grants the new leader merges their registers and
//! writes them back to a majority under its own epoch. It acts only after that ([`lead`]), and for as long as a
//! majority renews the lease. The founders agree once on the first voters ([`founding`]). Membership only says who
//! *tries* to lead.
//!
//! The machine is pure: its inputs are messages, the membership and the time; its outputs are messages, durable changes
//! and events.
//!
//! # Invariants
//!
//! - A message that depends on a durable change is sent only after `handle_persisted` for that change (R2).
//! - Only this module creates a [`Lease`]. It counts from the time *before* the round that a majority answered was sent
//!   (R13).
//! - An expired epoch is never used again (R10).
//!
//! # Not here
//!
//! Failure detection (`membership`), tasks, encryption.

mod acceptor;
mod blobs;
mod claim;
mod clock_rates;
mod contention;
mod disk;
mod electorate;
#[cfg(feature = "testing")]
mod fingerprint;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
mod forgetting;
mod founding;
mod hand_over;
mod id_conflicts;
mod known_leader;
mod lead;
mod leaderships;
mod merge;
mod messages;
mod numbers;
mod outputs;
mod peer;
mod processes;
mod pull;
mod quorum;
pub mod registers;
mod release;
mod renewal;
mod replaced;
pub mod restore;
pub mod rules;
mod stale_copies;
mod succession;
pub mod tiebreaker;
mod version;
mod views;
mod voters;
mod window;
mod witness;
mod writes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Process, Round};
use quorate_proto::{BootNonce, Epoch, MemberId, Seq};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::acceptor::Acceptor;
use self::blobs::Blobs;
use self::claim::{Claiming, PreClaiming};
use self::disk::Disk;
use self::founding::FoundingMachine;
use self::known_leader::KnownLeader;
use self::lead::Leading;
pub use self::leaderships::Leaderships;
pub use self::outputs::Output;
use self::outputs::Outputs;
pub use self::peer::Peer;
use self::peer::Peers;
use self::processes::Processes;
use self::pull::LargeAnswers;
use self::release::Releases;
pub use self::release::{DeathNotice, Released};
pub use self::rules::{Rule, Rules};
use self::succession::Succession;
use self::tiebreaker::Tiebreaker;
use self::voters::Voting;
use super::lease::Lease;
use crate::cluster::Now;
use crate::cluster::clock::earliest;
use crate::cluster::durable::Durable;
use crate::cluster::output::Ticket;
use crate::cluster::settings::{LeaseTiming, Settings};

/// The present role of this agent.
#[derive(Debug, Clone, Hash)]
enum Role {
    Follower,
    PreClaiming(PreClaiming),
    Claiming(Claiming),
    Leading(Box<Leading>),
}

/// A step that waits until the changes of a ticket are on disk.
#[derive(Debug, Clone, Hash)]
enum AfterPersist {
    /// The promise of this number is durable.
    Promised(u64),
    /// Grant it to the claimant.
    Grant { to: SocketAddr, claimant: Process, epoch: Epoch, round: Round, asked: Duration },
    /// The own promise is durable: the claim may be sent (R4).
    Claim(Epoch),
    /// The batch is durable: acknowledge it.
    Ack { to: SocketAddr, epoch: Epoch, seq: Seq },
    /// The registers of a catch-up are durable.
    CaughtUp { epoch: Epoch, upto: Seq },
    /// The own batch is durable on the own disk.
    OwnAck { epoch: Epoch, seq: Seq },
    /// The accepted proposal is durable: tell the others.
    Accepted,
    /// The formed record is durable.
    Formed,
    /// The mark of a lost cluster is durable: stop.
    Replaced,
}

/// See the module.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone))]
pub struct Leadership {
    me: Process,
    settings: LeadershipSettings,
    role: Role,
    acceptor: Acceptor,
    founding: FoundingMachine,
    tiebreaker: Tiebreaker,
    storage: Storage,
    members: Members,
    election: Election,
    outputs: Outputs,
}

/// The settings that this machine uses.
#[derive(Debug, Clone)]
struct LeadershipSettings {
    voting: Voting,
    timing: LeaseTiming,
    rules: Rules,
    /// The highest cluster version that this agent announces.
    version: u8,
}

/// The other members and their processes.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
struct Members {
    peers: Peers,
    processes: Processes,
    large_answers: LargeAnswers,
}

/// The current leader, its possible successors, and the released epochs.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
struct Election {
    leader: KnownLeader,
    succession: Succession,
    releases: Releases,
}

/// The work that waits for large values or for this agent's disk.
#[derive(Debug)]
#[cfg_attr(feature = "testing", derive(Clone, Hash))]
struct Storage {
    blobs: Blobs,
    disk: Disk,
}

impl Leadership {
    /// Creates the state machine for one process. `durable` is the stored data; `boot` is new for every process.
    pub fn new(settings: &Settings, durable: Durable, boot: BootNonce, rules: Rules, seed: [u8; 32], now: Now) -> Self {
        let me = Process { id: durable.id.clone(), instance: durable.instance, boot };
        let founding = FoundingMachine::new(settings, &durable);
        let mut rng = StdRng::from_seed(seed);
        // Rounds of an earlier process with this name must not be taken for ours.
        let last_round = Round(u64::from(rng.random::<u32>() >> 4));
        let disk = Disk::new(durable.commits);
        let mut machine = Self {
            me,
            settings: LeadershipSettings {
                voting: Voting::new(settings),
                timing: settings.timing.lease.clone(),
                rules,
                version: version::announced(settings.version, &durable.registers),
            },
            role: Role::Follower,
            acceptor: Acceptor::new(durable, settings.timing.lease.grant, rules, now.mono).of(settings.role),
            founding,
            tiebreaker: Tiebreaker::new(settings),
            storage: Storage { blobs: Blobs::default(), disk },
            members: Members {
                peers: Peers::default(),
                processes: Processes::default(),
                large_answers: LargeAnswers::new(),
            },
            election: Election {
                leader: KnownLeader::default(),
                succession: Succession::new(rng, now),
                releases: Releases::default(),
            },
            outputs: Outputs::new(last_round),
        };
        machine.stop_if_replaced();
        machine.begin_founding(now);
        machine.want_damaged(now);
        machine
    }

    // Inputs.

    /// Replaces the members by those that membership knows now.
    pub fn handle_members(&mut self, peers: BTreeMap<MemberId, Peer>, now: Now) {
        self.note_voters(now);
        self.members.peers.replace(peers, now.mono);
        self.forget_withdrawals_of_the_past();
        self.note_voters(now);
        self.advance(now);
    }

    /// The changes of this ticket are on disk.
    pub fn handle_persisted(&mut self, ticket: Ticket, now: Now) {
        for after in self.storage.disk.finish(ticket) {
            self.handle_after(after, now);
        }
        self.advance(now);
    }

    /// A deadline of `poll_timeout` has passed. A call without a deadline does no harm.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance(now);
    }

    /// The wall clock jumped against the other clocks: this machine was frozen or moved, or somebody set the clock. The
    /// lease is suspended until a renewal sent from now on is answered (docs/protocol.md, "Special cases").
    pub fn distrust_clock(&mut self, now: Now) {
        self.suspend_lease(now);
        self.advance(now);
    }

    // Answers.

    /// The next output, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.queue.pop_front()
    }

    /// When to call `handle_timeout`, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        if self.outputs.ended {
            return None;
        }
        earliest([
            self.founding.poll_timeout(),
            self.poll_claim_timeout(),
            self.poll_lead_timeout(),
            self.election.releases.poll_timeout(),
            self.poll_follow_timeout(),
            self.storage.blobs.poll_timeout(),
            self.poll_tiebreaker_timeout(),
            self.poll_disk_timeout(),
            self.outputs.poll_alarm_timeout(),
        ])
    }

    // Inside.

    /// Does everything that is due after a change or after some time.
    fn advance(&mut self, now: Now) {
        self.advance_founding(now);
        self.watch_lease(now);
        self.watch_disk(now);
        self.advance_leading(now);
        self.advance_claim(now);
        self.advance_tiebreaker(now);
        self.advance_blobs(now);
        self.repeat_release(now);
        self.follow_leader(now);
        self.outputs.end_alarms(now);
    }
}

#[cfg(test)]
mod tests;
