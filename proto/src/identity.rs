//! The identity of a member, as gossip sends it.

use std::net::SocketAddr;

use bincode::{Decode, Encode};

use crate::{Generation, Instance, MemberId};

/// Longest encoded identity, in bytes: a SWIM header holds three and must leave room for one record
/// in a datagram of 1,200 bytes, or probing stops for good.
pub const IDENTITY_MAX: usize = 240;

/// Longest advertised host name ([`Identity::address`]), in bytes.
pub const ADDRESS_MAX: usize = 100;

/// The protocol versions that an agent speaks, from `min` to `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Versions {
    /// Lowest understood.
    pub min: u8,
    /// Highest understood, and the highest cluster version that it supports. The configuration can hold it down.
    pub max: u8,
}

impl Versions {
    /// The versions of this build.
    pub const OURS: Self = Self { min: 1, max: 8 };

    /// Whether a member understands the short forms: [`crate::message::Renewal`] and an Ack that names its sender by a
    /// tag.
    pub const fn has_short_forms(self) -> bool {
        self.max >= 2
    }

    /// Whether a member knows what a [`crate::message::Horizon`] is.
    pub const fn has_horizon(self) -> bool {
        self.max >= 3
    }

    /// Whether a member knows the special rules for changing voters while a witness in Consul has a vote.
    pub const fn has_tiebreaker(self) -> bool {
        self.max >= 4
    }

    /// Whether a member understands a Ping that names its sender by a tag.
    pub const fn has_short_pings(self) -> bool {
        self.max >= 5
    }
}

/// The role of an agent. A restart may change it. No safety rule depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub enum AgentRole {
    /// Votes, stores registers, and can lead.
    #[default]
    Agent,
    /// Votes and stores registers. Never leads, runs nothing.
    Witness,
}

impl AgentRole {
    /// The word in configuration, the API, the logs and the metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Witness => "witness",
        }
    }
}

/// A member as gossip sees it. Ordered by (generation, bump) within one id and instance: the higher wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Identity {
    /// Its name.
    pub id: MemberId,
    /// Its data directory.
    pub instance: Instance,
    /// The number of its start: stored on disk, and higher at each start.
    pub generation: Generation,
    /// How often it was renewed since that start. The application ignores a change of this alone.
    pub bump: u32,
    /// Where its gossip and control ports are.
    pub gossip_addr: SocketAddr,
    /// Where its HTTP API listens (as seen by others; a loopback address is of use only on its own host).
    pub api_addr: SocketAddr,
    /// `instance { address }` of CTS: the host name that is shown to people; empty: not configured.
    pub address: String,
    /// Protocol versions it speaks.
    pub versions: Versions,
    /// Software version: major, minor, patch.
    pub software: (u16, u16, u16),
    /// Its purpose.
    pub role: AgentRole,
}
