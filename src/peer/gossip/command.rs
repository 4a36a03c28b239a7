//! The commands of the agent to the gossip thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_cluster::membership::Routes;
use quorate_cluster::tiebreaker::Answer;
use quorate_cluster::{Success, Ticket};
pub use quorate_core::commit::ProposeError;
use quorate_core::commit::{Freshness, QueuePosition};
use quorate_core::coordinator::ClusterCommand;
use quorate_proto::message::{Entry, Put, Value};
use quorate_proto::seal::Ring;
use quorate_proto::{BlobHash, Epoch, Generation, MemberId, Stamp};
use tokio::sync::oneshot;

/// Commands to the core.
#[derive(Debug)]
pub enum Command {
    /// The addresses of the seeds.
    Seeds(BTreeMap<String, Vec<SocketAddr>>),
    /// The addresses that this agent may advertise.
    Routes(Routes),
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
    /// The large values of a write are on disk, or cannot be stored.
    Prepared {
        /// The write.
        place: QueuePosition,
        /// Its entries, or the error of the disk.
        puts: Result<Vec<Put>, ProposeError>,
        /// The stored contents.
        blobs: Vec<BlobHash>,
        /// Number of this message, see `peer::blobs`.
        install: u64,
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
    /// The registers with this prefix, without tombstones, as this agent has them. The leader leaves out
    /// what is not committed.
    Read {
        /// The prefix of the keys.
        prefix: String,
        /// Maximum number of bytes of a small value.
        most: usize,
        /// Whether it waits for writes that are under way.
        freshness: Freshness,
        /// The caller.
        reply: oneshot::Sender<Reading>,
    },
    /// A decision of the coordinator.
    Cluster(ClusterCommand),
    /// The scheduled commands here whose end is not stored.
    Unstored(Vec<Success>),
    /// No run is alive here, and none will start.
    NothingRuns,
    /// Encrypt and decrypt with these keys from now on.
    Ring(Ring),
    /// Remove a voter that leaves for good.
    RemoveVoter(MemberId, oneshot::Sender<Result<(), String>>),
    /// End the thread at once without a goodbye: the process must neither vote nor lead any more (rule R6).
    Halt,
}

/// Registers as the core has them, and the files with their large values.
#[derive(Debug)]
pub struct Reading {
    /// Key, stamp, value, and whether its contents are here, which is always so while this agent leads. Tombstones are
    /// left out.
    pub registers: Vec<(String, Stamp, Value, bool)>,
    /// The files.
    pub files: quorate_store::Blobs,
}
