//! The identity of a member, as gossip sends it.

use std::net::SocketAddr;

use bincode::{Decode, Encode};

use crate::{Generation, Instance, MemberId};

/// Maximum size of an encoded identity, in bytes. A SWIM header holds three and must leave room for one record in a
/// 1,200-byte datagram, or probing stops permanently.
pub const IDENTITY_MAX: usize = 240;

/// Longest advertised host name ([`Identity::address`]), in bytes.
pub const ADDRESS_MAX: usize = 100;

/// The protocol versions that an agent speaks, from `min` to `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Versions {
    /// The lowest supported cluster version.
    pub min: u8,
    /// The highest supported protocol and cluster version. The configuration can cap it.
    pub max: u8,
}

impl Versions {
    /// The versions of this build.
    pub const SUPPORTED: Self = Self { min: 11, max: 14 };
}

/// The role of an agent. A restart may change it. No safety rule depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub enum AgentRole {
    /// Votes, stores registers, and can become the leader.
    #[default]
    Agent,
    /// Votes and stores registers, but never becomes the leader or runs tasks.
    Witness,
}

impl AgentRole {
    /// Returns the name used in the configuration, API, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Witness => "witness",
        }
    }
}

/// A member's gossip identity. For the same ID and instance, the higher (generation, bump) takes precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Identity {
    /// The member ID.
    pub id: MemberId,
    /// Identifies the member's data directory.
    pub instance: Instance,
    /// A persisted number that increases at each start.
    pub generation: Generation,
    /// The number of identity renewals since startup. The application ignores a change to this field alone.
    pub bump: u32,
    /// The address for gossip and control connections.
    pub gossip_addr: SocketAddr,
    /// The advertised HTTP API address. A loopback address is usable only on the member's own host.
    pub api_addr: SocketAddr,
    /// The display host name (CTS's `instance { address }`). Empty if not configured.
    pub address: String,
    /// The supported protocol versions.
    pub versions: Versions,
    /// Software version: major, minor, patch.
    pub software: (u16, u16, u16),
    /// Whether the member is a full agent or a witness.
    pub role: AgentRole,
}
