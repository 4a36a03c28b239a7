//! The simulator's observations of the agents. They are the input of the checkers.

use std::collections::BTreeMap;

use quorate_core::cluster::leadership::registers::Registers;
use quorate_proto::message::{self, Voter, Voters};
use quorate_proto::{ClusterId, Epoch, WriteVersion};

use super::clock::SimTime;

/// Identifies a process by host, data directory and process number. The last two are unique within a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) host: usize,
    pub(crate) disk: u32,
    pub(crate) life: u32,
}

impl std::fmt::Display for ProcessId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{} (disk {}, process {})", self.host + 1, self.disk, self.life)
    }
}

/// The register value of a user key, unique within a simulation.
pub(crate) type Value = u64;

#[derive(Debug, Clone)]
pub(crate) enum Fact<'a> {
    /// A process acted as an epoch's leader: it sent a write or renewal, or was notified that it is the leader.
    Leads { epoch: Epoch, who: ProcessId },
    /// A witness claimed an epoch, or became its leader.
    WitnessClaims { epoch: Epoch, who: ProcessId },
    /// A process abandoned its claim to an epoch.
    ClaimAbandoned { epoch: Epoch, who: ProcessId },
    /// A voter sent a grant or acknowledgment.
    VoterResponded { disk: u32, epoch: Epoch },
    /// The contents of a disk after a transaction, or when a process starts from it.
    OnDisk { disk: u32, promised: Epoch },
    /// A register was sent or stored with this version and value.
    RegisterWritten { key: &'a str, stamp: WriteVersion, value: Option<&'a message::Value> },
    /// An agent wrote a value for the first time.
    Proposed { value: Value, stamp: WriteVersion },
    /// An agent proposed these writes together.
    Batch { stamp: WriteVersion, puts: &'a [message::Put] },
    /// An agent deleted a key for the first time. The value is a unique number for the deletion.
    Deleted { key: &'a str, value: Value, stamp: WriteVersion },
    /// The write was acknowledged.
    Acknowledged { key: &'a str, value: Value },
    /// An active leader returned the value to a client, or acted upon it.
    Served { key: &'a str, value: Value, epoch: Epoch },
    /// A leader became active with these registers.
    Active { epoch: Epoch, registers: &'a Registers },
    /// An active leader's register references a blob. `on_disk` is whether the blob is on the leader's disk.
    Contents { key: &'a str, epoch: Epoch, on_disk: bool },
    /// The processes whose windows are currently open.
    Windows { open: &'a [(Epoch, ProcessId)] },
    /// A holder of this epoch changed an external resource. `live` is whether the lease was valid when checked.
    Effect { epoch: Epoch, who: ProcessId, live: bool, excused: bool },
    /// The fenced resource accepted this token.
    Accepted { token: Epoch },
    /// A leader sent a voter set for the first time. `on_disk` has each disk's voter set version at that time.
    VotersSent { stamp: WriteVersion, voters: &'a Voters, on_disk: &'a BTreeMap<Voter, WriteVersion> },
    /// A disk belongs to a cluster.
    Formed { cluster: ClusterId },
    /// The highest epoch a process knows.
    HighestEpoch { life: u32, epoch: Epoch },
    /// A lease was issued, with its remaining and maximum durations in microseconds.
    Lease { left: u64, longest: u64 },
    /// A process woke at its deadline and requested a wake-up in the past.
    PastDeadline { life: u32, reason: &'static str },
    /// A process woke at its deadline and requested a later one.
    FutureDeadline { life: u32 },
    /// A process produced an output.
    Output { life: u32 },
    /// A process reported a fatal error.
    Fatal { life: u32 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The invariant's name in docs/internals/protocol.md, "Invariants".
    pub(crate) invariant: &'static str,
    pub(crate) text: String,
    pub(crate) at: SimTime,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = std::time::Duration::from_micros(self.at);
        write!(f, "{} broken at {:.6} s: {}", self.invariant, at.as_secs_f64(), self.text)
    }
}
