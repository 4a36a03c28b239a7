//! Control messages for leadership, replication and bootstrap (docs/internals/protocol.md).
//!
//! Every message is idempotent and may be lost, duplicated, delayed or reordered: the sender retransmits until it gets
//! a response, and the receiver never relies on order. A message is sent as one datagram if it fits, and otherwise over
//! the control connection, with the same semantics.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::autopilot::AutopilotMessage;
use crate::codec::{self, CodecError};
use crate::{BlobHash, BootNonce, ClusterId, Epoch, Instance, MemberId, Seq, WriteVersion};

/// Identifies one agent process. Election votes (promises) and leadership are given to a process, not to a member ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Process {
    /// The member ID.
    pub id: MemberId,
    /// Identifies the data directory.
    pub instance: Instance,
    /// Identifies this start of the agent.
    pub boot: BootNonce,
}

/// Transaction counts of the sender's data directory. If a process starts at a count that an earlier process with the
/// same directory already reached, it is running on an outdated copy of that directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Commits {
    /// The count just after startup, which is itself a transaction.
    pub at_startup: u64,
    /// A lower bound on the current count. It includes all transactions that the message depends on.
    pub current: u64,
}

/// The start of every control message (docs/internals/protocol.md, "Messages").
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Header {
    /// The cluster ID, or `None` until the sender's cluster is bootstrapped.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: Process,
    /// The version of the sender's `voters` register.
    pub voters: WriteVersion,
    /// The transaction counts of the sender's data directory.
    pub commits: Commits,
}

/// A whole control message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Message {
    /// The sender and its cluster.
    pub header: Header,
    /// The content.
    pub body: Body,
}

/// The compact form of [`Body::Renew`]. See [`crate::renewal`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Renewal {
    /// A hash that identifies the cluster and the sender.
    pub tag: [u8; 8],
    /// The version of the sender's voter set, as in [`Header`].
    pub voters: WriteVersion,
    /// The sender's transaction counts, as in [`Header`].
    pub commits: Commits,
    /// The leader's epoch, as in [`Body::Renew`].
    pub epoch: Epoch,
    /// The round to echo in the response, as in [`Body::Renew`].
    pub round: Round,
    /// The highest sequence number that a majority has acknowledged, as in [`Body::Renew`].
    pub committed: Seq,
}

/// The number of a claimant's or leader's (re)transmission round. Replies echo it, so that the lease is measured from
/// before *that* round was sent (R13). Strictly increases over the life of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Round(pub u64);

/// Largest value of a register, in bytes.
pub const VALUE_MAX: usize = 16 * 1024 * 1024;

/// Values up to this many bytes are sent and stored inside the register; larger ones are blobs. A larger inline value
/// can come from an older store and is accepted.
pub const INLINE_MAX: usize = 2 * 1024;

/// The contents of a register.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Value {
    /// The value itself. The replica, the pending disk write and each outgoing message share one copy.
    Inline(Arc<[u8]>),
    /// A reference to a large value. Every agent that stored the register has the contents on disk, and serves them to
    /// other agents.
    Blob {
        /// The hash of the contents.
        hash: BlobHash,
        /// The length of the contents in bytes; at most [`VALUE_MAX`].
        len: u32,
    },
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Inline(bytes.into())
    }
}

impl Value {
    /// Returns the value's length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Blob { len, .. } => usize::try_from(*len).unwrap_or(usize::MAX),
        }
    }

    /// Whether the value has zero length.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes if the value is inline.
    pub fn inline(&self) -> Option<&[u8]> {
        match self {
            Self::Inline(bytes) => Some(bytes),
            Self::Blob { .. } => None,
        }
    }

    /// Returns the hash and length if the value is a blob.
    pub fn blob(&self) -> Option<(BlobHash, u32)> {
        match self {
            Self::Inline(_) => None,
            Self::Blob { hash, len } => Some((*hash, *len)),
        }
    }
}

/// A replicated key-value entry with its version. A deleted entry (a tombstone) has no value.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Register {
    /// The key: `voters`, `run/<task>`, ...
    pub key: String,
    /// The version of the write that stored the value.
    pub version: WriteVersion,
    /// The value, or `None` for a tombstone.
    pub value: Option<Value>,
}

/// A key and its new contents (`None` deletes), as a caller requests the write. Messages have a [`Put`] instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The new contents: at most [`VALUE_MAX`] bytes.
    pub value: Option<Vec<u8>>,
}

impl Entry {
    /// Creates an entry. A `None` value deletes the key.
    pub fn new(key: impl Into<String>, value: Option<Vec<u8>>) -> Self {
        Self { key: key.into(), value }
    }
}

/// A key and its new value (`None` deletes) in a [`Body::Write`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Put {
    /// The key.
    pub key: String,
    /// The new value.
    pub value: Option<Value>,
}

impl From<&Put> for Put {
    fn from(put: &Put) -> Self {
        put.clone()
    }
}

impl From<&Entry> for Put {
    /// Stores the value inline, regardless of its size. For a large value, callers must store a blob and build the
    /// `Put` themselves.
    fn from(entry: &Entry) -> Self {
        Self { key: entry.key.clone(), value: entry.value.clone().map(Value::from) }
    }
}

/// Why a request was rejected. A rejection does not change the receiver's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum RejectReason {
    /// An equal or higher epoch was already promised.
    Promised,
    /// A lease granted to another agent has not expired.
    LeaseRuns,
    /// The quiet period after a restart has not elapsed (R12).
    Quiet,
    /// The sender is not in the receiver's voter set (R21).
    NotAVoter,
    /// The epoch is implausibly far ahead (R5).
    Jump,
    /// The receiver cannot write to its disk.
    Disk,
}

/// The set of voters, as the register [`VOTERS_KEY`] holds it (R17).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Voters(pub Vec<Voter>);

/// One voter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Voter {
    /// The member ID.
    pub id: MemberId,
    /// The only data directory whose promises are valid for this voter.
    pub instance: Instance,
}

/// The tombstone watermark: the version up to which deletions are garbage-collected (R22). It is appended to the voters
/// register, and omitted until the first collection. An agent without watermark support cannot decode such a register,
/// so it finds no voters and never becomes the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct TombstoneWatermark {
    /// A register with a version up to this one is out of date: its key was deleted, or written again with a higher
    /// version.
    pub obsolete_up_to: WriteVersion,
    /// Registers with a version up to this one are removed; never above `obsolete_up_to`.
    pub collected_up_to: WriteVersion,
}

/// Encodes the value of the [`VOTERS_KEY`] register.
pub fn encode_voters(voters: &Voters, watermark: TombstoneWatermark) -> Result<Vec<u8>, CodecError> {
    if watermark == TombstoneWatermark::default() { codec::encode(voters) } else { codec::encode(&(voters, watermark)) }
}

/// Decodes what [`encode_voters`] wrote, and accepts nothing else.
pub fn decode_voters(bytes: &[u8]) -> Result<(Voters, TombstoneWatermark), CodecError> {
    if let Ok(voters) = codec::decode_frame(bytes) {
        return Ok((voters, TombstoneWatermark::default()));
    }
    let (voters, watermark): (Voters, TombstoneWatermark) = codec::decode_frame(bytes)?;
    if watermark == TombstoneWatermark::default() || watermark.collected_up_to > watermark.obsolete_up_to {
        return Err(CodecError::NotCanonical);
    }
    Ok((voters, watermark))
}

/// The key of the voter set's register.
pub const VOTERS_KEY: &str = "voters";

/// The number of hash buckets in an anti-entropy request ([`Body::Pull`]), chosen so that the message fits a datagram.
pub const BUCKETS: usize = 64;

/// A bootstrap proposal: a pure function of the candidates that the proposer sees (F2).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Proposal {
    /// Cluster name.
    pub name: String,
    /// The configured number of initial voters.
    pub expect: u16,
    /// Hash of the sorted seed list, which is identical on all bootstrapping agents.
    pub seeds_hash: [u8; 16],
    /// The initial voters, sorted by ID. There are exactly `expect` of them.
    pub bootstrap_voters: Vec<Voter>,
}

/// The body of a control message. Urgent messages are small and time-critical. Bulk messages may be large.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Body {
    /// Urgent, from a candidate for leader to the voters: a pre-vote that checks whether they would grant this epoch.
    /// Changes no state (R5).
    PreClaim {
        /// The epoch to be claimed.
        epoch: Epoch,
        /// Echoed in the response.
        round: Round,
    },
    /// Urgent: a positive response to [`Body::PreClaim`], or to a repeated [`Body::Claim`] whose promise is not on disk yet.
    PreGrant {
        /// Echoed from the request.
        epoch: Epoch,
        /// Echoed from the request.
        round: Round,
    },
    /// Urgent, from a candidate for leader to the voters: requests their vote (a promise) for this epoch, as in Paxos
    /// phase 1a. Sent only after the candidate's own promise is durable (R4).
    Claim {
        /// The epoch.
        epoch: Epoch,
        /// The requested lease duration in milliseconds. The voter grants the smaller of this and its own.
        lease_ms: u32,
        /// Echoed in the response.
        round: Round,
    },
    /// Urgent: the voter's promise is durable and the lease has started (Paxos phase 1b).
    Grant {
        /// Echoed from the request.
        epoch: Epoch,
        /// Echoed from the request.
        round: Round,
        /// The lease duration D, which the voter measures from when it sends this grant.
        lease_ms: u32,
        /// A hash of the voter's register index. If it equals the candidate's, there are no registers to fetch.
        index_hash: [u8; 16],
    },
    /// Urgent: rejects a request. A candidate or leader whose epoch is below `promised` steps down (R10).
    Refuse {
        /// The epoch that was rejected.
        epoch: Epoch,
        /// As in the request; zero for a rejected write.
        round: Round,
        /// The highest epoch that the sender has promised.
        promised: Epoch,
        /// The agent that this epoch was promised to, if any.
        holder: Option<MemberId>,
        /// The sender's remaining lease or quiet period, in milliseconds.
        remaining_ms: u32,
        /// The reason for the rejection.
        reason: RejectReason,
    },
    /// Urgent, from the leader to voters and learners: asserts leadership and extends the lease.
    Renew {
        /// The leader's epoch.
        epoch: Epoch,
        /// Echoed in the response.
        round: Round,
        /// Highest `seq` that a majority has acknowledged.
        committed: Seq,
    },
    /// Urgent: the lease is extended.
    Renewed {
        /// Echoed from the request.
        epoch: Epoch,
        /// Echoed from the request.
        round: Round,
        /// The lease duration D, which the voter measures from when it sends this response.
        lease_ms: u32,
        /// Sender's monotonic clock in milliseconds, for the clock rate check (docs/internals/protocol.md, "Special
        /// cases").
        clock_ms: u64,
        /// Highest `seq` of this epoch up to which this member has applied every batch.
        applied: Seq,
    },
    /// Bulk, from the leader to voters and learners: replicates a batch of writes (Paxos phase 2). A batch has one
    /// version and is applied in one transaction.
    Write {
        /// The leader's epoch.
        epoch: Epoch,
        /// Number of the batch, counting from 1 in this epoch.
        seq: Seq,
        /// The registers.
        entries: Vec<Put>,
    },
    /// Bulk: the batch is on this voter's disk (R2).
    Ack {
        /// Echoed from the request.
        epoch: Epoch,
        /// Echoed from the request.
        seq: Seq,
    },
    /// Urgent, from the leader to all members: the lease holder has stepped down and its runs have exited (R16).
    /// Permanently true for this epoch and process.
    Release {
        /// The released epoch.
        epoch: Epoch,
        /// The process that held the lease. A guardian may send the release for its dead agent
        /// (docs/internals/protocol.md, "Runs and fencing").
        holder: Process,
        /// The member that should claim immediately in a leadership transfer. If `None`, the normal election rule
        /// applies.
        successor: Option<MemberId>,
        /// Whether the holder has exited or is exiting. If so, it is not a candidate until it restarts.
        leaving: bool,
    },
    /// Bulk, from a candidate or learner: an anti-entropy request for the registers of every bucket whose hash differs
    /// from the one listed. A key's bucket is the first byte of its hash modulo the number of buckets, so the size of
    /// this request does not depend on the number of registers.
    Pull {
        /// The epoch that the sender is claiming, or the latest one that it knows.
        epoch: Epoch,
        /// Echoed in the response.
        round: Round,
        /// The requester's [`BUCKETS`] hashes, each over one bucket's (key, version) pairs. An optional cursor follows,
        /// in which every byte is the index of the first requested bucket.
        bucket_hashes: Vec<[u8; 12]>,
    },
    /// Bulk: the response to [`Body::Pull`]. Values keep their version.
    Values {
        /// Echoed from the request.
        epoch: Epoch,
        /// Echoed from the request.
        round: Round,
        /// The registers of the differing buckets, up to the message size budget.
        registers: Vec<Register>,
        /// Whether these are all the differing registers. If not, the requester applies them and requests the rest.
        complete: bool,
    },
    /// Urgent, from a bootstrapping agent to all members: announces a new agent and its bootstrap settings (F1), with
    /// the proposal that it accepted, if any (F3).
    Found {
        /// Cluster name.
        name: String,
        /// The configured number of initial voters.
        expect: u16,
        /// Hash of the seed list.
        seeds_hash: [u8; 16],
        /// The accepted proposal. A data directory only ever accepts one.
        accepted: Option<Proposal>,
        /// The agents known to have accepted the same proposal, including the sender.
        acceptances: Vec<MemberId>,
    },
    /// Urgent: the cluster is already bootstrapped (F4). A response to [`Body::Found`].
    Formed {
        /// The proposal that all initial voters accepted.
        proposal: Proposal,
    },
    /// Urgent: two agents have the same ID (docs/internals/protocol.md, "Special cases"). The receiver has lost the ID
    /// and exits.
    Conflict {
        /// The contested ID.
        id: MemberId,
        /// The data directory of the agent that keeps the ID.
        instance: Instance,
    },
    /// Urgent, to one process: peers know of another process with its data directory (docs/internals/protocol.md,
    /// "Special cases"). Either the receiver is running on an outdated copy of the directory, or two processes are
    /// running on copies of it. The receiver's messages are ignored, and it stops.
    OldCopy {
        /// The data directory.
        instance: Instance,
        /// The target process. Any other process ignores the message.
        boot: BootNonce,
        /// The directory's transaction count as the sender knows it, or zero if another process with the same directory
        /// is alive.
        known_commits: u64,
    },
    /// Urgent, from the leader or its guardian to all members: the lease holder has stepped down, but its runs may
    /// still be terminating (R16). Frees the leases granted to it, like [`Body::Release`], which follows once the runs
    /// exit. Permanently true for this epoch and process.
    LeaseEnded {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The holder of the lease.
        holder: Process,
        /// Whether the guardian saw the holder's process exit (docs/internals/protocol.md, "Runs and fencing").
        dead: bool,
    },
    /// Urgent, from a guardian to all members: the agent process has exited, as have all runs that it started for any
    /// leader. Permanently true for this process. Agents that do not support this message drop it and wait for the
    /// timeout instead.
    RunsEnded {
        /// The process that exited. The message is trusted only if its header has the same process.
        holder: Process,
    },
    /// Urgent, to an agent that is not a known member: the sender's cluster restored a snapshot
    /// (docs/internals/protocol.md, S5). An agent of a replaced cluster stops permanently.
    Replaced {
        /// The replaced clusters.
        replaced_clusters: Vec<ClusterId>,
        /// The first epoch after the restore.
        epoch: Epoch,
    },
    /// Urgent, from the leader to a learner, every round: instructs it to relay lease renewals and write batches. Has
    /// no response.
    Relay {
        /// The leader's epoch.
        epoch: Epoch,
        /// The learners to relay to.
        shard: LearnerShard,
    },
    /// Urgent, from a relay to learners: forwards the leader's [`Body::Renew`]. Has no response.
    RelayedRenew {
        /// The sender of the renewal.
        leader: Process,
        /// The leader's epoch.
        epoch: Epoch,
        /// The highest sequence number that a majority has acknowledged.
        committed: Seq,
    },
    /// Bulk, from a relay to learners: forwards the leader's [`Body::Write`], whose blobs the relay has stored. Has no
    /// response.
    RelayedWrite {
        /// The sender of the batch.
        leader: Process,
        /// The leader's epoch.
        epoch: Epoch,
        /// The batch's sequence number.
        seq: Seq,
        /// The registers to write.
        entries: Vec<Put>,
    },
    /// Urgent, from an agent or guardian to the voters, and between voters: a scheduled command exited with status 0,
    /// but a majority may not have stored the result (O16). Has no response.
    RunSucceeded {
        /// The ID of the run.
        run: [u8; 16],
        /// The latest request that the run served.
        ticket: Option<u64>,
    },
    /// Urgent or bulk: a network probe or a health report.
    Autopilot(AutopilotMessage),
}

/// One shard of the learners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LearnerShard {
    /// The zero-based shard index.
    pub index: u8,
    /// The total number of shards.
    pub count: u8,
}

impl LearnerShard {
    /// Whether the learner with this data directory is in the shard.
    pub fn contains(self, learner: Instance) -> bool {
        learner.0[0].checked_rem(self.count) == Some(self.index)
    }
}
