//! Autopilot messages: probes of the network paths that replication uses, and the reports that members
//! exchange with the leader. No safety rule depends on them.

use crate::bincode_derive::{Decode, Encode};
use crate::message::Voters;
use crate::{Epoch, MemberId};

/// The content of [`crate::message::Body::Autopilot`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum AutopilotMessage {
    /// Tests the path to a member with full-size packets.
    Probe {
        /// The protocol that a message of this size uses.
        protocol: Protocol,
        /// The sender's previous probe was answered, so the receiver may skip its own.
        confirmed: bool,
        /// Zero bytes that pad the message to full size.
        padding: Vec<u8>,
    },
    /// The reply to a probe. It has the same size, so it tests the opposite direction.
    Echo {
        /// The protocol of the probe.
        protocol: Protocol,
        /// Zero bytes that pad the message to full size.
        padding: Vec<u8>,
    },
    /// A member's periodic report to the leader.
    Member(MemberReport),
    /// The leader's reply to a member's report.
    Leader(LeaderReport),
    /// An agent that has not copied the cluster's data asks who has it.
    FindData,
    /// The reply of a member that has the data, with its voter set.
    HasData(Voters),
}

/// A transport protocol on the gossip port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Protocol {
    /// Carries elections, leases and small writes.
    Udp,
    /// Carries every message that does not fit a datagram.
    Tcp,
}

/// A member's report of its local state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MemberReport {
    /// Milliseconds until the member's data directory is no longer considered new. Zero for an old one.
    pub new_for_ms: u32,
    /// The member waits for the leader's permission to become ready.
    pub requests_readiness: bool,
    /// The member cannot store writes.
    pub disk_full: bool,
    /// The voters that do not respond to the member's probes.
    pub unreachable: Vec<(MemberId, Protocol)>,
    /// Whether the member reached every live voter that is not itself faulty, and so could become a voter.
    pub reaches_voters: bool,
}

/// The leader's report on the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LeaderReport {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// Whether the receiver may become ready, or what it waits for. `None` if it did not ask.
    pub readiness: Option<Result<(), String>>,
    /// Why a live member with a lower ID is not the leader.
    pub lower_id_reason: Option<String>,
    /// The replication faults, as many as fit the datagram.
    pub faults: Vec<Fault>,
}

/// Two live members cannot replicate with each other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Fault {
    /// The member that is probably at fault.
    pub member: MemberId,
    /// The member at the other end.
    pub peer: MemberId,
    /// What fails.
    pub cause: Cause,
}

/// The cause of a replication fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Cause {
    /// Probes over this protocol get no reply.
    Network(Protocol),
    /// The member responds to the leader but stores none of its writes.
    Storage,
}

impl Cause {
    /// Returns the name used in the API, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Network(Protocol::Udp) => "udp",
            Self::Network(Protocol::Tcp) => "tcp",
            Self::Storage => "storage",
        }
    }
}

impl Fault {
    /// Whether `id` is one of the two members that cannot replicate.
    pub fn involves(&self, id: &MemberId) -> bool {
        self.member == *id || self.peer == *id
    }
}
