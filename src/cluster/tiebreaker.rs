//! The requests of two agents to the witness in Consul that has the third vote (`witness "consul"`).
//!
//! The register names the voters that have every acknowledged write. It has no data and no lease. It changes only by a
//! check-and-set on the index of an earlier read, so if two agents try to take it at the same time, one of them
//! succeeds.

use quorate_proto::message::Voter;
use quorate_proto::{BootNonce, ClusterId, Epoch, Stamp};

/// The contents of the register.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Record {
    /// The cluster that uses the register.
    pub cluster: ClusterId,
    /// Since when the cluster uses the register. Records of an earlier use do not count.
    pub generation: Stamp,
    /// The voters that have every acknowledged write.
    pub members: Vec<Voter>,
    /// The highest epoch that the writer knew, for people.
    pub epoch: Epoch,
    /// The process that wrote the record, and the number of its request. So no two records are equal: Consul keeps the
    /// index when a value stays the same.
    pub writer: (BootNonce, u64),
}

/// One request to the register.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// A consistent read, which never returns an older state (`?consistent`).
    Read,
    /// A check-and-set.
    Swap {
        /// The index of the earlier read; 0: the key did not exist.
        index: u64,
        /// The new record.
        record: Record,
    },
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The result of a read.
    Read {
        /// The index of the last change; 0: the key does not exist.
        index: u64,
        /// The contents.
        found: Found,
    },
    /// Whether the check-and-set was successful.
    Swapped(bool),
    /// No answer, or an error, with a text for people. The change may have been made.
    Failed(String),
}

/// The contents of the register.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Found {
    /// The key does not exist.
    Nothing,
    /// A record.
    Record(Record),
    /// Something else, with a description of the problem.
    Unreadable(String),
}
