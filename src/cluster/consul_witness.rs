//! Requests to the Consul witness (`witness "consul"`), the third vote in a two-agent cluster.
//!
//! The register lists the voters that have every acknowledged write. It has no data and no lease. It changes only by a
//! check-and-set on the index of an earlier read, so only one of two concurrent attempts to take it succeeds.

use quorate_proto::message::Voter;
use quorate_proto::{BootNonce, ClusterId, Epoch, WriteVersion};

/// The value of the Consul witness key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Record {
    /// The cluster that uses the key.
    pub cluster: ClusterId,
    /// The version since which the cluster has used the key. Records of an earlier generation are ignored.
    pub generation: WriteVersion,
    /// The voters that have every acknowledged write.
    pub members: Vec<Voter>,
    /// The highest epoch that the writer knew. Informational only.
    pub epoch: Epoch,
    /// The writing process and its request number. These make each record unique, because Consul does not advance the
    /// index for an unchanged value.
    pub writer: (BootNonce, u64),
}

/// A request for the Consul witness key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// A consistent read, which never returns an older state (`?consistent`).
    Read,
    /// A check-and-set.
    Swap {
        /// The index of the earlier read, or 0 if the key did not exist.
        index: u64,
        /// The new record.
        record: Record,
    },
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum WitnessResponse {
    /// The result of a read.
    Read {
        /// The index of the last change, or 0 if the key does not exist.
        index: u64,
        /// The contents.
        contents: WitnessContents,
    },
    /// Whether the check-and-set was successful.
    Swapped(bool),
    /// A timeout or an error, with a human-readable message. The change may still have been applied.
    Failed(String),
}

/// What a read of the Consul witness key found.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum WitnessContents {
    /// The key does not exist.
    Missing,
    /// A record.
    Record(Record),
    /// A value that is not a valid record, with a description of the problem.
    Unreadable(String),
}
