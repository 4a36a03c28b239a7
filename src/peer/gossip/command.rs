//! Commands from the agent to the gossip thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_cluster::consul_witness::WitnessResponse;
use quorate_cluster::leadership::RemoveVoterError;
use quorate_cluster::membership::Routes;
use quorate_cluster::{DiskFault, RunSuccess, Ticket};
pub use quorate_core::commit::ProposeError;
use quorate_core::commit::{Freshness, QueuePosition};
use quorate_core::coordinator::ClusterCommand;
use quorate_proto::message::{Entry, Put, Value};
use quorate_proto::seal::Ring;
use quorate_proto::{BlobHash, Epoch, Generation, MemberId, WriteVersion};
use tokio::sync::oneshot;

/// Commands to the gossip thread.
#[derive(Debug)]
pub enum Command {
    /// The addresses of the seeds.
    Seeds(BTreeMap<String, Vec<SocketAddr>>),
    /// The addresses that this agent may advertise.
    Routes(Routes),
    /// A message received over a control connection. Replies go to `from`.
    Frame {
        /// The peer's gossip address.
        from: SocketAddr,
        /// The message.
        bytes: Vec<u8>,
    },
    /// These changes are on disk.
    Persisted(Ticket),
    /// This agent's new gossip generation number is on disk.
    GenerationPersisted(Generation),
    /// Writes registers to a majority, only within the leadership term of this epoch.
    Propose(Epoch, Vec<Entry>, oneshot::Sender<Result<(), ProposeError>>),
    /// Like `Propose`, but writes only the registers that still have the specified version. The others are skipped
    /// without an error.
    Replace(Epoch, Vec<(WriteVersion, Entry)>, oneshot::Sender<Result<(), ProposeError>>),
    /// A write's blobs were persisted, or failed to persist.
    Prepared {
        /// The write's queue position.
        position: QueuePosition,
        /// The write's entries, or the disk error.
        puts: Result<Vec<Put>, ProposeError>,
        /// The stored blobs.
        blobs: Vec<BlobHash>,
        /// The sequence number of this notification. See `peer::blobs`.
        sequence: u64,
    },
    /// A blob was fetched from another member and persisted.
    BlobStored {
        /// The hash of the contents.
        hash: BlobHash,
        /// The sequence number of this notification. See `peer::blobs`.
        sequence: u64,
    },
    /// Fetching a blob from a member failed.
    BlobFailed {
        /// The hash of the contents.
        hash: BlobHash,
        /// The gossip address of the member.
        from: SocketAddr,
        /// Whether the peer does not have the blob.
        is_missing: bool,
    },
    /// The Consul witness's response to a request.
    WitnessResponse {
        /// The request ID.
        id: u64,
        /// The response.
        response: WitnessResponse,
    },
    /// The disk rejects writes.
    DiskFault(DiskFault),
    /// The disk accepts writes again.
    DiskOk,
    /// Stored data is unreadable, so the process must exit (R6).
    DataCorrupted(String),
    /// Reads this agent's replica of the entries with this key prefix, excluding deleted ones. The leader omits
    /// uncommitted writes.
    Read {
        /// The prefix of the keys.
        prefix: String,
        /// Maximum number of bytes to return per inline value.
        max_bytes: usize,
        /// Whether the read waits for in-flight writes.
        freshness: Freshness,
        /// Receives the result.
        reply: oneshot::Sender<RegisterSnapshot>,
    },
    /// A decision of the coordinator.
    Cluster(ClusterCommand),
    /// The local scheduled command runs whose results are not persisted yet.
    UnpersistedRuns(Vec<RunSuccess>),
    /// No run is in progress locally, and none will start.
    AllRunsEnded,
    /// Encrypt and decrypt with these keys from now on.
    SetKeyring(Ring),
    /// Removes a voter that is leaving permanently.
    RemoveVoter(MemberId, oneshot::Sender<Result<(), RemoveVoterError>>),
    /// Stops the thread immediately, without a leave message, because the process must no longer vote or be the leader
    /// (R6).
    Halt,
}

/// A snapshot of replicated key-value entries, with access to their blobs.
#[derive(Debug)]
pub struct RegisterSnapshot {
    /// Key, version, value, and whether the contents are available locally (always true on the leader). Tombstones are
    /// omitted.
    pub registers: Vec<(String, WriteVersion, Value, bool)>,
    /// The blob files.
    pub files: quorate_store::Blobs,
}
