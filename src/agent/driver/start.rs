//! Agent startup inputs and errors.

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_peer::address;
use quorate_proto::{BootNonce, Instance};
use quorate_source::consul::ConsulError;
use quorate_store::OpenError;

/// An error that prevents the agent from starting. No component is left running.
///
/// Each message is a verb phrase, which the daemon prefixes with "failed to".
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("open the data directory {}", path.display())]
    Store {
        /// The data directory.
        path: PathBuf,
        /// The error.
        #[source]
        source: OpenError,
    },
    /// The gossip or control port cannot be bound.
    #[error("bind {addr} for {what}{}", address::listen_hint(.source))]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// UDP or TCP.
        what: &'static str,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// Processes of an earlier agent's runs may still be alive.
    #[error("terminate runs left by the previous agent in this data directory")]
    OrphanedRuns(#[source] std::io::Error),
    /// The guardian cannot be started.
    #[error("start the guardian from {}", exe.display())]
    Guardian {
        /// The path of the agent binary.
        exe: PathBuf,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// A thread cannot be started.
    #[error("start a thread")]
    Thread(#[source] std::io::Error),
    /// The Consul settings are invalid.
    #[error("set up the Consul client")]
    Consul(#[source] ConsulError),
    /// The `telemetry` block or its equivalent environment variables are invalid.
    #[error("set up traces (telemetry): {0}")]
    Telemetry(quorate_report::telemetry::ExporterSetupError),
    /// A `notify` block is invalid.
    #[error("set up notify {name:?}: {why}")]
    Notify {
        /// The block's label.
        name: String,
        /// The reason.
        why: String,
    },
}

/// All random seeds of a process, generated once at startup.
#[derive(Debug, Clone)]
pub struct Seeds {
    /// The instance ID to use if the data directory is new.
    pub instance: Instance,
    /// The boot nonce of this process.
    pub boot: BootNonce,
    /// Seed for minor randomness, such as retry jitter.
    pub session: [u8; 8],
    /// Seed for this process's datagram sessions.
    pub encryption: [u8; 32],
    /// Seed for the guardian's datagram sessions.
    pub guardian_encryption: [u8; 32],
    /// Seed for the cluster core.
    pub core: [u8; 32],
    /// Seed for the `task` module.
    pub tasks: [u8; 32],
}

/// Returns the version of the agent binary.
pub(super) fn binary_version() -> (u16, u16, u16) {
    let parse_part = |text: &str| text.parse().unwrap_or(0);
    let mut parts = env!("CARGO_PKG_VERSION").split('.').map(parse_part);
    let mut next = || parts.next().unwrap_or(0);
    (next(), next(), next())
}
