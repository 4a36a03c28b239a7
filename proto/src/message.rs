//! Control messages: leadership, replication, founding (docs/protocol.md).
//!
//! Every message is idempotent and may be lost, repeated, delayed or reordered: the sender repeats it until it gets an
//! answer, and the receiver never relies on order. A message that fits goes as one datagram; a larger one goes over the
//! control connection. It means the same either way.

use bincode::{Decode, Encode};

use crate::autopilot::AutopilotMessage;
use crate::codec::{self, CodecError};
use crate::{BlobHash, BootNonce, ClusterId, Epoch, Instance, MemberId, Seq, Stamp};

/// One process of one agent: the unit that promises and leads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Process {
    /// Its name.
    pub id: MemberId,
    /// Its data directory.
    pub instance: Instance,
    /// Its start.
    pub boot: BootNonce,
}

/// How many transactions the sender's data directory has had since it was made. If a process starts at a number that an
/// earlier process of the same directory had already reached, it runs on an old copy of the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Commits {
    /// The number when the process had started. Every start is a transaction too.
    pub started: u64,
    /// A lower limit of the number now. It includes all transactions that the message depends on.
    pub now: u64,
}

/// The start of every control message (docs/protocol.md, "Messages").
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Header {
    /// `None` until the sender's cluster is founded.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: Process,
    /// Stamp of the sender's `voters` register.
    pub voters: Stamp,
    /// The transactions of the sender's data directory.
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

/// [`Body::Renew`] in few bytes, for version 2: see [`crate::renewal`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Renewal {
    /// Stands for the cluster and the sender.
    pub tag: [u8; 8],
    /// As in [`Header`].
    pub voters: Stamp,
    /// As in [`Header`].
    pub commits: Commits,
    /// As in [`Body::Renew`].
    pub epoch: Epoch,
    /// As in [`Body::Renew`].
    pub round: Round,
    /// As in [`Body::Renew`].
    pub committed: Seq,
}

/// Number of one (re)transmission round of a claimant or leader. A reply repeats it, so that the lease is
/// counted from before *that* round was sent (R13). Grows over the life of a process, never repeats.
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
    /// The value itself.
    Inline(Vec<u8>),
    /// The name of a large value. Each agent that has stored the register has the contents on its disk, and others
    /// fetch them from there.
    Blob {
        /// The hash of the contents.
        hash: BlobHash,
        /// The length of the contents in bytes; at most [`VALUE_MAX`].
        len: u32,
    },
}

impl Value {
    /// How many bytes the value has.
    pub fn len(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Blob { len, .. } => usize::try_from(*len).unwrap_or(usize::MAX),
        }
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value, if it is here.
    pub fn inline(&self) -> Option<&[u8]> {
        match self {
            Self::Inline(bytes) => Some(bytes),
            Self::Blob { .. } => None,
        }
    }

    /// Name and length of the contents, if they are elsewhere.
    pub fn blob(&self) -> Option<(BlobHash, u32)> {
        match self {
            Self::Inline(_) => None,
            Self::Blob { hash, len } => Some((*hash, *len)),
        }
    }
}

/// One register: a key, its stamp and its value; `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Register {
    /// The key: `voters`, `run/<task>`, ...
    pub key: String,
    /// The write that put it there.
    pub stamp: Stamp,
    /// Its contents.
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
    /// A key and its new contents; `None` deletes.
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
    /// Always inline, whatever the size. Callers with large values store them first and make the put themselves.
    fn from(entry: &Entry) -> Self {
        Self { key: entry.key.clone(), value: entry.value.clone().map(Value::Inline) }
    }
}

/// Why a request was refused. A refusal changes nothing at the agent that refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum RefuseReason {
    /// A promise to an equal or higher epoch stands.
    Promised,
    /// A lease granted to another agent still runs.
    LeaseRuns,
    /// The quiet period after a restart is not over (R12).
    Quiet,
    /// The sender is not a voter in the refuser's voter set (R21).
    NotAVoter,
    /// The epoch is too far ahead to be believed (R5).
    Jump,
    /// The refuser cannot write to its disk.
    Disk,
}

/// The set of voters, as the register [`VOTERS_KEY`] holds it (R17).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Voters(pub Vec<Voter>);

/// One voter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Voter {
    /// Its name.
    pub id: MemberId,
    /// The only data directory whose promises count.
    pub instance: Instance,
}

/// Up to which stamp deletions are forgotten (R22). It is stored in the register of the voters, after them, and left
/// out while no deletion is forgotten. An agent that knows no horizon cannot read a register with one. It then finds no
/// voters and never leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Horizon {
    /// A register with a stamp up to this one is out of date: its key was deleted, or written again with a higher
    /// stamp.
    pub upto: Stamp,
    /// Registers with a stamp up to this one are removed; never above `upto`.
    pub forgotten: Stamp,
}

/// The contents of the register [`VOTERS_KEY`].
pub fn encode_voters(voters: &Voters, horizon: Horizon) -> Result<Vec<u8>, CodecError> {
    if horizon == Horizon::default() { codec::encode(voters) } else { codec::encode(&(voters, horizon)) }
}

/// Decodes what [`encode_voters`] wrote, and accepts nothing else.
pub fn decode_voters(bytes: &[u8]) -> Result<(Voters, Horizon), CodecError> {
    if let Ok(voters) = codec::decode_frame(bytes) {
        return Ok((voters, Horizon::default()));
    }
    let (voters, horizon): (Voters, Horizon) = codec::decode_frame(bytes)?;
    if horizon == Horizon::default() || horizon.forgotten > horizon.upto {
        return Err(CodecError::NotCanonical);
    }
    Ok((voters, horizon))
}

/// The key of the voter set's register.
pub const VOTERS_KEY: &str = "voters";

/// Number of buckets of registers in a [`Body::Pull`], chosen so that the message fits a datagram.
pub const BUCKETS: usize = 64;

/// A founder's proposal: a pure function of the candidates it sees (F2).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Proposal {
    /// Cluster name.
    pub name: String,
    /// `expect`.
    pub expect: u16,
    /// Hash of the sorted list of seeds, the same on every founder.
    pub seeds: [u8; 16],
    /// The founders, sorted by id; exactly `expect` of them.
    pub founders: Vec<Voter>,
}

/// Body of a control message. U = urgent and small, T = may be large.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Body {
    /// U, claimant to voters: "would you grant this epoch?" Changes nothing (R5).
    PreClaim {
        /// The epoch it would claim.
        epoch: Epoch,
        /// Repeated in the answer.
        round: Round,
    },
    /// U: answer to [`Body::PreClaim`]: yes.
    PreGrant {
        /// As asked.
        epoch: Epoch,
        /// As asked.
        round: Round,
    },
    /// U, claimant to voters: promise me this epoch (phase 1a). Sent only after the claimant's own promise is durable
    /// (R4).
    Claim {
        /// The epoch.
        epoch: Epoch,
        /// Length of the lease asked for, in milliseconds; the grantor grants the smaller of this and its own.
        lease_ms: u32,
        /// Repeated in the answer.
        round: Round,
    },
    /// U: the promise is durable, the lease runs (phase 1b).
    Grant {
        /// As claimed.
        epoch: Epoch,
        /// As claimed.
        round: Round,
        /// D that this voter counts from sending this grant.
        lease_ms: u32,
        /// Hash over the voter's register index: equal to the claimant's means nothing to pull.
        index: [u8; 16],
    },
    /// U: no; a claimant or leader whose epoch is below `promised` steps down (R10).
    Refuse {
        /// The epoch that was refused.
        epoch: Epoch,
        /// As in the request; zero for a refused write.
        round: Round,
        /// Highest epoch promised here.
        promised: Epoch,
        /// The agent that has this promise, if there is one.
        holder: Option<MemberId>,
        /// The rest of the lease or quiet period here, in milliseconds.
        remaining_ms: u32,
        /// Why.
        reason: RefuseReason,
    },
    /// U, leader to voters and learners: extends the lease; says "I lead".
    Renew {
        /// Its epoch.
        epoch: Epoch,
        /// Repeated in the answer.
        round: Round,
        /// Highest `seq` that a majority has acknowledged.
        committed: Seq,
    },
    /// U: the lease is extended.
    Renewed {
        /// As asked.
        epoch: Epoch,
        /// As asked.
        round: Round,
        /// D that this voter counts from sending this.
        lease_ms: u32,
        /// Sender's monotonic clock in milliseconds, for the clock rate check (docs/protocol.md, "Special cases").
        clock_ms: u64,
        /// Highest `seq` of this epoch up to which this member has applied every batch.
        applied: Seq,
    },
    /// T, leader to voters and learners: phase 2. One batch has one stamp and is applied in one transaction.
    Write {
        /// The leader's epoch.
        epoch: Epoch,
        /// Number of the batch, counting from 1 in this epoch.
        seq: Seq,
        /// The registers.
        entries: Vec<Put>,
    },
    /// T: the batch is on this voter's disk (R2).
    Ack {
        /// As written.
        epoch: Epoch,
        /// As written.
        seq: Seq,
    },
    /// U, leader to all: "I no longer act and nothing of mine runs" (R16). True for ever about this epoch and boot.
    Release {
        /// Its epoch.
        epoch: Epoch,
        /// Whose release it is: a guardian may send it for its dead agent (docs/protocol.md, "Runs and fencing").
        holder: Process,
        /// The member that should claim at once (hand-over); `None`: the rule decides.
        successor: Option<MemberId>,
        /// The holder's process has ended or is ending: it is no candidate until it starts again.
        leaving: bool,
    },
    /// T, claimant or learner: send the registers of every bucket whose hash differs from the one listed. A key's
    /// bucket is the first byte of its hash modulo the number of buckets, so the size of this request does not depend
    /// on the number of registers.
    Pull {
        /// The claimant's epoch, or the epoch it knows.
        epoch: Epoch,
        /// Repeated in the answer.
        round: Round,
        /// The asker's hash over the (key, stamp) of each bucket, [`BUCKETS`] of them. A cursor may follow: each of its
        /// bytes is the number of the first bucket that the asker wants.
        have: Vec<[u8; 12]>,
    },
    /// T: answer to [`Body::Pull`]. Values keep their stamp.
    Values {
        /// As asked.
        epoch: Epoch,
        /// As asked.
        round: Round,
        /// The registers of the buckets that differ, as many as fit one message well.
        registers: Vec<Register>,
        /// Whether that is all of them; if not, the asker takes these and asks again.
        complete: bool,
    },
    /// U, founder to all members: I am fresh and look for these (F1); with the proposal I accepted (F3), if I have.
    Found {
        /// Cluster name.
        name: String,
        /// `expect`.
        expect: u16,
        /// Hash of the seed list.
        seeds: [u8; 16],
        /// The one proposal accepted in this data directory's life.
        accepted: Option<Proposal>,
        /// Ids of founders known to have accepted that same proposal, the sender included.
        acceptances: Vec<MemberId>,
    },
    /// U: the cluster is formed (F4). Answer to [`Body::Found`] from a member that knows it.
    Formed {
        /// The proposal that all its founders accepted.
        proposal: Proposal,
    },
    /// U: two agents claim one id (docs/protocol.md, "Special cases"). The receiver has lost the id and exits.
    Conflict {
        /// The id.
        id: MemberId,
        /// The instance that keeps the id.
        instance: Instance,
    },
    /// U, to one process: its peers know another process for its data directory (docs/protocol.md, "Special cases").
    /// Either this process runs on an old copy, or two processes run on copies of one directory. Its messages are
    /// ignored, and it stops.
    OldCopy {
        /// The data directory.
        instance: Instance,
        /// The process that is meant. Any other one ignores this.
        boot: BootNonce,
        /// How many commits the sender knows of; zero: another process with the same directory is alive.
        known: u64,
    },
    /// U, leader or its guardian to all: "I do not act any more; my runs may still be ending" (R16). Frees the leases
    /// granted to it, like [`Body::Release`], which follows when nothing runs. True for ever about this epoch and boot.
    LeaseEnded {
        /// Its epoch.
        epoch: Epoch,
        /// The holder of the lease.
        holder: Process,
        /// Its process has ended, as its guardian has seen (docs/protocol.md, "Runs and fencing").
        dead: bool,
    },
    /// U, guardian to all: the process has ended, and nothing is left of the runs that it started for any leader. True
    /// for ever about this boot. Agents that do not know this message drop it, and wait as long as they would without
    /// it.
    RunsEnded {
        /// The process that has ended. Only a message with this process in its header is believed.
        holder: Process,
    },
    /// U, to an agent that is no known member: the sender's cluster has restored a snapshot (docs/protocol.md, S5). An
    /// agent of a cluster that it replaces stops for good.
    Replaced {
        /// The clusters that it replaces.
        lost: Vec<ClusterId>,
        /// Its first epoch after the restore.
        epoch: Epoch,
    },
    /// U, leader to a learner, with each round: pass my renewals and batches on. Never answered.
    Relay {
        /// The leader's epoch.
        epoch: Epoch,
        /// The learners that get them.
        share: Share,
    },
    /// U, relay to learners: a [`Body::Renew`] of the leader. Never answered.
    RelayedRenew {
        /// The sender of the renewal.
        leader: Process,
        /// As in the renewal.
        epoch: Epoch,
        /// As in the renewal.
        committed: Seq,
    },
    /// T, relay to learners: a [`Body::Write`] of the leader, whose large values the relay has. Never answered.
    RelayedWrite {
        /// The sender of the batch.
        leader: Process,
        /// As in the batch.
        epoch: Epoch,
        /// As in the batch.
        seq: Seq,
        /// As in the batch.
        entries: Vec<Put>,
    },
    /// U, an agent or its guardian to the voters, and these to each other: a scheduled command has ended with status 0,
    /// and no majority may have stored that (O16). Never answered.
    RunSucceeded {
        /// The id of the run.
        run: [u8; 16],
        /// The newest request that it has served.
        ticket: Option<u64>,
    },
    /// U or T, between members that announce version 8: a probe or a report.
    Autopilot(AutopilotMessage),
}

/// One of several shares of the learners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Share {
    /// Which one, counting from 0.
    pub index: u8,
    /// How many there are.
    pub of: u8,
}

impl Share {
    /// Whether the learner with this data directory belongs to it.
    pub fn contains(self, learner: Instance) -> bool {
        learner.0[0].checked_rem(self.of) == Some(self.index)
    }
}
