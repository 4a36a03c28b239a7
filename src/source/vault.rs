//! Vault: reads secrets, and keeps the token and the leases of dynamic secrets alive.

pub mod client;
mod generated;
mod lease;
mod probe;
mod renewal;
pub mod settings;
pub mod token;

pub use client::{Client, Secret, VaultError};
pub use lease::Lease;
pub use probe::{Access, Probe};
pub use settings::Settings;
