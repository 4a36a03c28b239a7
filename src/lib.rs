//! Quorate runs network automation tasks on a cluster of agents, and keeps running them when agents fail.
//!
//! This crate contains the command line. It re-exports the other crates (see ARCHITECTURE.md) for the binaries, the
//! integration tests and the fuzz targets.

pub mod cli;

pub use quorate_agent as agent;
pub use quorate_api as api;
pub use quorate_base::{build_commit, clock};
pub use quorate_config as config;
pub use quorate_core::{access, cluster, coordinator, definition, health, journal, records, state, task};
pub use quorate_daemon as daemon;
pub use quorate_guardian as guardian;
pub use quorate_peer as peer;
pub use quorate_report as report;
pub use quorate_run as run;
pub use quorate_source as source;
pub use quorate_store as store;
pub use quorate_terraform as terraform;
