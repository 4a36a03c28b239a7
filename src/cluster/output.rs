//! All outputs of the cluster core.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::{BlobHash, BootNonce, Epoch, MemberId};

use super::durable::Change;
use super::lease::Lease;
use super::tiebreaker::Request;
use super::view::MemberChange;
use crate::RunId;

/// Names one [`Output::Persist`], to be repeated in `handle_persisted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Names one proposed write, to recognise its [`Event::Committed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// A scheduled command has ended with status 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Success {
    /// The run.
    pub run: RunId,
    /// The newest request that it has served.
    pub ticket: Option<u64>,
}

/// An action that the driver must do, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Seal and send. A message too large for a datagram goes over the control connection to the same address.
    Transmit {
        /// The peer's gossip address.
        to: SocketAddr,
        /// Plain bytes, first byte the kind (see `quorate_proto::seal`).
        plain: Vec<u8>,
    },
    /// Write all of it in one transaction, fsync, then call `handle_persisted(ticket)`. Nothing that depends on it
    /// leaves the core before that (R2). While the disk is full it waits (`handle_disk_full`). If it fails otherwise: stop
    /// the process (R6).
    Persist {
        /// The number of the request.
        ticket: Ticket,
        /// The changes.
        changes: Vec<Change>,
    },
    /// Get the contents of a large value from a peer's control port, store them, then call `handle_blob(hash)`; or
    /// `handle_blob_failed`. A timer repeats this output: the driver must not start a second transfer of the same
    /// contents.
    Fetch {
        /// The hash of the contents.
        hash: BlobHash,
        /// The length in bytes.
        len: u32,
        /// The peer's gossip address.
        from: SocketAddr,
    },
    /// No register names these contents any more, also not on disk: remove them.
    DropBlob {
        /// The hash of the contents.
        hash: BlobHash,
    },
    /// Ask the witness in Consul, which has the third vote of two agents, then call `handle_tiebreaker`. A new request
    /// replaces the one before, whose answer is not needed any more.
    Ask {
        /// The number of the request.
        id: u64,
        /// The request.
        request: Request,
    },
    /// An event for other modules.
    Event(Event),
}

/// An event. The driver logs all events and acts on some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A member was seen for the first time or came back.
    MemberUp {
        /// The member.
        id: MemberId,
        /// True when it is a newer process than the one known before.
        restarted: bool,
    },
    /// A member does not answer probes.
    MemberSuspect {
        /// The member.
        id: MemberId,
    },
    /// A suspected member proved that it is alive.
    MemberRefuted {
        /// The member.
        id: MemberId,
    },
    /// A member is down.
    MemberDown {
        /// The member.
        id: MemberId,
    },
    /// A member left cleanly.
    MemberLeft {
        /// The member.
        id: MemberId,
    },
    /// The view shows another state of a member, or its vote has changed. Views may be skipped, and these events are not.
    MemberChanged(MemberChange),
    /// The guardian of a dead leader says that its process has ended and that nothing of its runs is left.
    ProcessEnded {
        /// The member.
        id: MemberId,
    },
    /// The guardian of a dead executor says that nothing of its delegated runs is left.
    RunsEnded {
        /// The executor.
        id: MemberId,
        /// The process of the executor.
        boot: BootNonce,
    },
    /// A member or its guardian tells of a success.
    RunSucceeded(Success),
    /// Others considered this agent down, so it joins again with the same id.
    IdentityRenewed {
        /// How often this has happened to this process.
        bump: u32,
    },
    /// This agent did not run for a while: a pause of the process or the machine.
    Late {
        /// How long.
        by: Duration,
    },
    /// The founding made a step, or is stuck: text for people.
    Founding {
        /// The text.
        text: String,
    },
    /// The cluster is formed, or this agent joined it as a learner.
    Formed {
        /// Ids of the voters.
        voters: Vec<MemberId>,
    },
    /// This agent asks for an epoch.
    Claiming {
        /// The epoch.
        epoch: Epoch,
        /// Why now.
        why: String,
    },
    /// A voter granted this agent's claim.
    Granted {
        /// Which epoch.
        epoch: Epoch,
        /// The voter.
        by: MemberId,
    },
    /// This voter granted another agent's claim.
    GrantGiven {
        /// Which epoch.
        epoch: Epoch,
        /// The claimant.
        to: MemberId,
    },
    /// A claim or pre-claim of this agent failed.
    ClaimFailed {
        /// Which epoch.
        epoch: Epoch,
        /// Why.
        why: String,
    },
    /// This agent gave its claim up: another agent claims the same epoch and has the lower id.
    ClaimGivenUp {
        /// Which epoch.
        epoch: Epoch,
        /// Why.
        why: String,
    },
    /// While this agent leads: the agent `by` has released this epoch, so nothing of its runs under it is left.
    Released {
        /// Which epoch.
        epoch: Epoch,
        /// The agent that released it.
        by: MemberId,
        /// Whether the agent is exiting or dead, and so will report nothing else about these runs.
        is_final: bool,
    },
    /// This agent leads: its state is recovered on a majority, it may act.
    LeaseGained(Lease),
    /// The window in which it may act now ends later.
    LeaseExtended(Lease),
    /// The clock jumped: start nothing until the next `LeaseExtended`.
    LeaseSuspended {
        /// Of which epoch.
        epoch: Epoch,
    },
    /// This agent leads no longer. Stop everything at once.
    LeaseLost {
        /// Of which epoch.
        epoch: Epoch,
        /// Why.
        why: String,
    },
    /// The known leader has changed. It may be this agent, or there may be none.
    LeaderChanged {
        /// The leader, if there is one.
        leader: Option<MemberId>,
        /// Highest epoch seen.
        epoch: Epoch,
        /// The time since the end of the last known leader, if there is a new one.
        gap: Option<Duration>,
    },
    /// This agent shall stop starting runs, finish or stop those it has, and then call `runs_stopped`.
    HandOver {
        /// The successor, if there is one.
        successor: Option<MemberId>,
        /// Why.
        why: String,
        /// No run may be interrupted for it. An agent with active runs calls `postpone_hand_over` instead, and again when
        /// none is left.
        after_runs: bool,
    },
    /// The witness in Consul names only this agent: it decides without the other voter.
    DecidesAlone,
    /// The other voter has all data, and both decide together again.
    DecidesWith {
        /// The other voter.
        other: MemberId,
    },
    /// A write is on a majority.
    Committed(WriteId),
    /// A write will not be acknowledged by this leadership; whether it took effect is unknown.
    Unknown(WriteId),
    /// A message had an impossible number. It was ignored.
    Odd {
        /// The sender.
        from: MemberId,
        /// Which number: a fixed word, for counters.
        number: &'static str,
        /// A description with advice for the operator. `None`: this was reported a short time ago.
        text: Option<String>,
    },
    /// While this agent leads: the names of so many deleted keys are forgotten on a majority (R22).
    Forgot {
        /// How many.
        keys: usize,
    },
    /// The disk is full: this agent neither votes nor leads until the disk has free space.
    DiskFull {
        /// Which disk, and how much is missing, for people.
        why: String,
    },
    /// The disk has free space again.
    DiskOk,
    /// A live member cannot replicate.
    ReplicationFails {
        /// The member that is probably at fault.
        id: MemberId,
        /// The peers, addresses and protocol, and what to check.
        text: String,
    },
    /// A replication fault is no longer observed.
    ReplicationFaultCleared {
        /// The member to which it was attributed.
        id: MemberId,
    },
    /// There are learners, and no majority that could give them a vote.
    LearnersStranded {
        /// Who they are and what to do, for people.
        advice: String,
    },
    /// The voters have changed, as this agent knows them.
    VotersChanged {
        /// The new ones.
        added: Vec<MemberId>,
        /// The former ones.
        removed: Vec<MemberId>,
        /// All present ones.
        voters: Vec<MemberId>,
    },
    /// No other agent has answered since this process started.
    Unanswered {
        /// Advice for the operator.
        advice: &'static str,
    },
    /// A clock rate, an address or an id is not as it must be: text for people.
    Alarm {
        /// The text.
        text: String,
    },
    /// Stop the process: the reason is final.
    Fatal {
        /// The text.
        text: String,
    },
}
