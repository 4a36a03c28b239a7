//! All outputs of the cluster core.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::{BlobHash, BootNonce, Epoch, MemberId};

use super::consul_witness::Request;
use super::durable::Change;
use super::lease::Lease;
use super::view::MemberChange;
use crate::RunId;

/// Identifies one [`Output::Persist`], and is passed back to `handle_persisted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a proposed write in its [`Event::Committed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// A scheduled command that exited with status 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunSuccess {
    /// The run that succeeded.
    pub run: RunId,
    /// The latest request that the run served.
    pub ticket: Option<u64>,
}

/// An action that the driver must perform, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Encrypt and send. A message too large for a datagram uses the control connection to the same address.
    Transmit {
        /// The peer's gossip address.
        to: SocketAddr,
        /// The unencrypted message, whose first byte is its kind (see `quorate_proto::seal`).
        plaintext: Vec<u8>,
    },
    /// Write all changes in one transaction, fsync, then call `handle_persisted(ticket)`. The core emits nothing that
    /// depends on them before that (R2). While the disk is full, the write waits (`handle_disk_fault`). On any other
    /// failure, stop the process (R6). Without changes, this is a *probe*: sync a small write that is not a transaction,
    /// and wait after any failure.
    Persist {
        /// The request ID.
        ticket: Ticket,
        /// The changes to persist.
        changes: Vec<Change>,
    },
    /// Fetch a blob from a peer's control port, store it, then call `handle_blob(hash)` or `handle_blob_failed`. A
    /// timer repeats this output, so the driver must not start a second transfer of the same blob.
    Fetch {
        /// The hash of the blob.
        hash: BlobHash,
        /// The length in bytes.
        len: u32,
        /// The peer's gossip address.
        from: SocketAddr,
    },
    /// Delete a blob that no register references, in memory or on disk.
    DropBlob {
        /// The hash of the blob.
        hash: BlobHash,
    },
    /// Query the Consul witness, then call `handle_consul_witness`. A new request supersedes the previous one, whose
    /// response is no longer needed.
    QueryWitness {
        /// The request ID.
        id: u64,
        /// The operation to perform on the witness.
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
        /// The member's ID.
        id: MemberId,
        /// Whether the member has restarted since it was last seen.
        restarted: bool,
    },
    /// A member does not respond to probes.
    MemberSuspect {
        /// The member's ID.
        id: MemberId,
    },
    /// A suspected member proved that it is alive.
    MemberRefuted {
        /// The member's ID.
        id: MemberId,
    },
    /// A member is down.
    MemberDown {
        /// The member's ID.
        id: MemberId,
    },
    /// A member left cleanly.
    MemberLeft {
        /// The member's ID.
        id: MemberId,
    },
    /// A member's state or voter status changed. Unlike views, these events are never skipped.
    MemberChanged(MemberChange),
    /// A dead leader's guardian reported that the agent process and all its runs have exited.
    ProcessEnded {
        /// The member's ID.
        id: MemberId,
    },
    /// A dead executor's guardian reported that all its delegated runs have exited.
    RunsEnded {
        /// The executor.
        id: MemberId,
        /// The process of the executor.
        boot: BootNonce,
    },
    /// A member or its guardian reported a successful run.
    RunSucceeded(RunSuccess),
    /// Peers considered this agent down, so it is rejoining with the same ID.
    IdentityRenewed {
        /// How often this has happened to this process.
        bump: u32,
    },
    /// This agent stalled, because its process or machine was paused.
    Late {
        /// The duration of the pause.
        delay: Duration,
    },
    /// Bootstrap made progress, or is stuck.
    Bootstrap {
        /// A human-readable description.
        text: String,
    },
    /// The cluster is formed, or this agent joined it as a learner.
    Formed {
        /// The IDs of the initial voters.
        voters: Vec<MemberId>,
    },
    /// This agent is claiming an epoch.
    Claiming {
        /// The claimed epoch.
        epoch: Epoch,
        /// Why a new leader is needed.
        reason: String,
    },
    /// A voter granted this agent's claim.
    Granted {
        /// The granted epoch.
        epoch: Epoch,
        /// The voter.
        voter: MemberId,
    },
    /// This voter granted another agent's claim.
    GrantIssued {
        /// The granted epoch.
        epoch: Epoch,
        /// The claimant.
        claimant: MemberId,
    },
    /// A claim or pre-claim of this agent failed.
    ClaimFailed {
        /// The claimed epoch.
        epoch: Epoch,
        /// Why the claim failed.
        reason: String,
    },
    /// This agent abandoned its claim, because an agent with a lower ID claims the same epoch.
    ClaimAbandoned {
        /// The abandoned epoch.
        epoch: Epoch,
        /// Why the claim was abandoned.
        reason: String,
    },
    /// An agent released an epoch, so all its runs under that epoch have exited. Emitted only on the leader.
    Released {
        /// The released epoch.
        epoch: Epoch,
        /// The agent that released it.
        holder: MemberId,
        /// Whether the agent is exiting or dead, and so will report nothing else about these runs.
        is_final: bool,
    },
    /// This agent became the leader, and may act because a majority stores its recovered state.
    LeaseGained(Lease),
    /// This agent's lease was extended.
    LeaseExtended(Lease),
    /// The clock jumped: start nothing until the next `LeaseExtended`.
    LeaseSuspended {
        /// The epoch of the suspended lease.
        epoch: Epoch,
    },
    /// This agent is no longer the leader, and must stop all work immediately.
    LeaseLost {
        /// The epoch of the lost lease.
        epoch: Epoch,
        /// Why the lease was lost.
        reason: String,
        /// Whether this agent released the lease to complete a leadership transfer.
        is_planned: bool,
    },
    /// The known leader has changed. It may be this agent, or there may be none.
    LeaderChanged {
        /// The leader, if there is one.
        leader: Option<MemberId>,
        /// Highest epoch seen.
        epoch: Epoch,
        /// The time since the end of the last known leader, if there is a new one.
        gap: Option<Duration>,
        /// Whether the previous leader released its lease in a leadership transfer.
        is_planned: bool,
    },
    /// A leadership transfer started. This agent must start no more runs, finish or stop the active ones, and then call
    /// `runs_stopped`.
    TransferLeadership {
        /// The successor, if there is one.
        successor: Option<MemberId>,
        /// The reason for the transfer.
        reason: String,
        /// Whether the transfer must not interrupt runs. An agent with active runs calls `postpone_transfer` instead,
        /// and again once they have finished.
        wait_for_runs: bool,
    },
    /// The Consul witness lists only this agent, which now forms a quorum without the other voter.
    SoloModeEntered,
    /// The other voter has all data, so a quorum requires both voters again.
    SoloModeExited {
        /// The other voter.
        peer: MemberId,
    },
    /// A majority has stored a write.
    Committed(WriteId),
    /// A write will not be acknowledged in this leadership term, and its outcome is unknown.
    OutcomeUnknown(WriteId),
    /// A message was ignored because it contained an implausible number.
    ImplausibleNumber {
        /// The sender.
        from: MemberId,
        /// The kind of number, as a counter label.
        number: &'static str,
        /// A description with advice for the operator, or `None` if the problem was reported recently.
        text: Option<String>,
    },
    /// A majority has garbage-collected tombstones (R22). Emitted only on the leader.
    TombstonesCollected {
        /// The number of collected tombstones.
        keys: usize,
    },
    /// The disk stores no writes, so this agent cannot vote or become the leader.
    DiskFailed(DiskFault),
    /// The disk stores writes again after this fault.
    DiskRecovered(DiskFault),
    /// Writes have become slow, or fast again.
    DiskSpeedChanged {
        /// Whether writes are slow now.
        is_slow: bool,
        /// How long the last write took.
        latency: Duration,
    },
    /// A live member cannot replicate.
    ReplicationFaultDetected {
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
    /// There are learners, but no quorum that could promote them.
    LearnersStranded {
        /// The affected learners, and advice for the operator.
        advice: String,
    },
    /// The voters have changed, as this agent knows them.
    VotersChanged {
        /// The voters that joined the set.
        added: Vec<MemberId>,
        /// The voters that left the set.
        removed: Vec<MemberId>,
        /// All current voters.
        voters: Vec<MemberId>,
    },
    /// The agent has joined or rejoined its cluster with the configured `join` and `contacts`. Store them.
    JoinAddressesAccepted,
    /// No other agent has responded since this process started.
    NoPeerResponse {
        /// Advice for the operator.
        advice: &'static str,
    },
    /// There is a problem with a clock rate, an address or an ID.
    Alarm {
        /// A human-readable description.
        text: String,
    },
    /// An unrecoverable error, after which the process must stop.
    Fatal {
        /// A human-readable description.
        text: String,
    },
}

/// Why the local disk stores no writes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum DiskFault {
    /// The disk is full. Contains a description of the disk and the missing space.
    #[error("{0}")]
    Full(String),
    /// A probe failed with this error, for example because the file system is read-only.
    #[error("the data directory is not writable: {0}")]
    Unwritable(String),
    /// No pending write has finished for this long.
    #[error("the disk containing the data directory has finished no write for {0:?}")]
    Hung(Duration),
}

impl DiskFault {
    /// Describes the fault without details, as a phrase that follows the agent's name.
    pub fn summary(&self) -> &'static str {
        match self {
            Self::Full(_) => "has a full disk",
            Self::Unwritable(_) => "cannot write to its disk",
            Self::Hung(_) => "has an unresponsive disk",
        }
    }
}
