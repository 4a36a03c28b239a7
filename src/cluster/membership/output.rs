//! The outputs of membership: events, and actions for the driver.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::{Generation, Instance, MemberId};

/// A change of a member or of this agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A member is alive: it is new, has returned, or restarted before its absence was detected.
    Up {
        /// The member's ID.
        id: MemberId,
        /// Whether the member's process has changed since it was last seen.
        restarted: bool,
    },
    /// A member does not respond to probes.
    Suspect {
        /// The member's ID.
        id: MemberId,
    },
    /// A suspect proved that it is alive.
    Refuted {
        /// The member's ID.
        id: MemberId,
    },
    /// A member did not refute a suspicion, or is known to have exited.
    Down {
        /// The member's ID.
        id: MemberId,
    },
    /// A member left cleanly.
    Left {
        /// The member's ID.
        id: MemberId,
    },
    /// Two live processes with different data directories use one ID. Repeated while the conflict lasts, at most every
    /// 10 s.
    Conflict {
        /// The duplicate ID.
        id: MemberId,
        /// The two data directories.
        instances: [Instance; 2],
        /// The address that each process advertises.
        addresses: [SocketAddr; 2],
    },
    /// Two live processes use one ID and one data directory, or copies of it. Repeated like a conflict.
    DuplicateProcess {
        /// The duplicate ID.
        id: MemberId,
        /// The data directory.
        instance: Instance,
        /// The generation of each process.
        generations: [Generation; 2],
        /// The address that each process advertises.
        addresses: [SocketAddr; 2],
    },
    /// Peers considered this agent down, so it rejoins with a renewed identity, usually after a pause or partition.
    Renewed {
        /// The new rejoin counter.
        bump: u32,
    },
    /// This agent stalled, because its process or machine was paused.
    Late {
        /// The duration of the pause.
        delay: Duration,
    },
    /// Probing stopped because of a bug, and was restarted.
    Rebuilt,
}

/// An action that the caller must perform, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Encrypt and send as one datagram.
    Transmit {
        /// The peer's gossip address, or a seed's.
        to: SocketAddr,
        /// At most [`super::PACKET_MAX`] bytes.
        payload: Vec<u8>,
    },
    /// An event for the layers above.
    Event(Event),
    /// Make this generation durable, then call [`super::Membership::handle_generation`] with it (G8).
    AdoptGeneration(Generation),
    /// All leave rounds were sent. This is the last output.
    Left,
}
