//! The commands of the agent to the gossip thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::message::{Entry, Put, Value};
use quorate_proto::seal::Ring;
use quorate_proto::{BlobHash, Epoch, Generation, MemberId, Stamp};
use tokio::sync::oneshot;

use crate::cluster::Ticket;
use crate::cluster::tiebreaker::Answer;
use crate::store;

/// Commands to the core.
#[derive(Debug)]
pub enum Command {
    /// The addresses of the seeds.
    Seeds(BTreeMap<String, Vec<SocketAddr>>),
    /// A control message that came over a control connection; answers go to `from`.
    Frame {
        /// The peer's gossip address.
        from: SocketAddr,
        /// The message.
        bytes: Vec<u8>,
    },
    /// These changes are on disk.
    Persisted(Ticket),
    /// The adopted generation is on disk.
    Generation(Generation),
    /// Write registers on a majority, under the leadership of this epoch and no other.
    Propose(Epoch, Vec<Entry>, oneshot::Sender<Result<(), ProposeError>>),
    /// The same, but only for registers whose newest write is still the given one. The others stay as they are, which
    /// is no error.
    Replace(Epoch, Vec<(Stamp, Entry)>, oneshot::Sender<Result<(), ProposeError>>),
    /// The large values of a proposal are on disk.
    Prepared {
        /// The epoch of the leadership.
        epoch: Epoch,
        /// The entries to propose.
        puts: Vec<Put>,
        /// See `peer::blobs::Proposal::only`.
        only: BTreeMap<String, Stamp>,
        /// The stored contents.
        blobs: Vec<BlobHash>,
        /// Number of this message, see `peer::blobs`.
        install: u64,
        /// Gets the answer.
        reply: oneshot::Sender<Result<(), ProposeError>>,
    },
    /// These contents have arrived from another member and are on disk.
    Blob {
        /// The hash of the contents.
        hash: BlobHash,
        /// Number of this message, see `peer::blobs`.
        install: u64,
    },
    /// These contents could not be fetched from this member.
    BlobFailed {
        /// The hash of the contents.
        hash: BlobHash,
        /// The gossip address of the member.
        from: SocketAddr,
        /// The peer does not have them.
        gone: bool,
    },
    /// The answer of the witness in Consul to a request.
    Tiebreaker {
        /// The number of the request.
        id: u64,
        /// The answer.
        answer: Answer,
    },
    /// The disk is full. The text is for people.
    DiskFull(String),
    /// The disk has free space again.
    DiskOk,
    /// Stored data cannot be read: the process ends (rule R6).
    Damaged(String),
    /// The registers with this prefix, without tombstones, as this agent has them on its disk.
    Read {
        /// The prefix of the keys.
        prefix: String,
        /// Maximum number of bytes of a small value.
        most: usize,
        /// The caller.
        reply: oneshot::Sender<Reading>,
    },
    /// Hand over the leadership.
    StepDown {
        /// A text for people.
        why: String,
        /// This process never leads again.
        leaving: bool,
    },
    /// Whether this leader has active runs, for which a hand-over to a lower id waits.
    ActiveRuns(bool),
    /// The hand-over may continue, because no run is alive here.
    RunsStopped,
    /// Give up the lease for good, for this reason. Runs may still be ending.
    EndLease(String),
    /// No run of the lost epoch is alive.
    RunsEnded(Epoch),
    /// No run is alive here, and none will start.
    NothingRuns,
    /// Encrypt and decrypt with these keys from now on.
    Ring(Ring),
    /// Remove a voter that leaves for good.
    RemoveVoter(MemberId, oneshot::Sender<Result<(), String>>),
    /// Say goodbye and end the thread.
    Leave,
    /// End the thread at once without a goodbye: the process must neither vote nor lead any more (rule R6).
    Halt,
}

/// Why a write was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written.
    #[error("this agent does not lead under that epoch any more")]
    NotLeader,
    /// Nothing was written: too large, or the disk is full.
    #[error("refused: {0}")]
    Refused(String),
    /// The write may or may not have taken effect.
    #[error("the leadership ended before a majority had acknowledged the write; its outcome is unknown")]
    Unknown,
}

/// Registers as the core has them, and the files with their large values.
#[derive(Debug)]
pub struct Reading {
    /// Key, stamp, value, and whether its contents are here, which is always so while this agent leads. Tombstones are
    /// left out.
    pub registers: Vec<(String, Stamp, Value, bool)>,
    /// The files.
    pub files: store::Blobs,
}
