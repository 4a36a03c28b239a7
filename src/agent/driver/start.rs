//! The preparations for the start of an agent, and the errors that prevent it.

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_peer::address;
use quorate_proto::{BootNonce, Instance};
use quorate_source::consul::ConsulError;
use quorate_store::OpenError;

/// Why an agent did not start. None of its parts runs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("open the data directory {}", path.display())]
    Store {
        /// Its path.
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
    #[error("end the runs that the last agent of this data directory left")]
    Leftovers(#[source] std::io::Error),
    /// The guardian cannot be started.
    #[error("start the guardian from {}", exe.display())]
    Guardian {
        /// The path of this program.
        exe: PathBuf,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// A thread cannot be started.
    #[error("start a thread")]
    Thread(#[source] std::io::Error),
    /// The settings of Consul do not work.
    #[error("set up the Consul client")]
    Consul(#[source] ConsulError),
    /// The `telemetry` block, or the environment variables that replace it.
    #[error("set up traces (telemetry): {0}")]
    Telemetry(quorate_report::telemetry::ExporterSetupError),
    /// A `notify` block does not work.
    #[error("set up notify {name:?}: {why}")]
    Notify {
        /// Its name.
        name: String,
        /// The reason.
        why: String,
    },
}

/// All randomness of one process, drawn once at start.
#[derive(Debug, Clone)]
pub struct Seeds {
    /// For a new data directory.
    pub instance: Instance,
    /// The boot nonce of this process.
    pub boot: BootNonce,
    /// For small random numbers, such as pauses before retries.
    pub session: [u8; 8],
    /// For the sessions of the datagrams of this process.
    pub sealing: [u8; 32],
    /// For the sessions of the datagrams that its guardian may send.
    pub death_notices_sealing: [u8; 32],
    /// For the cluster core.
    pub core: [u8; 32],
    /// For the module `task`.
    pub tasks: [u8; 32],
}

/// The version of this program.
pub(super) fn software() -> (u16, u16, u16) {
    let part = |text: &str| text.parse().unwrap_or(0);
    let mut parts = env!("CARGO_PKG_VERSION").split('.').map(part);
    let mut next = || parts.next().unwrap_or(0);
    (next(), next(), next())
}
