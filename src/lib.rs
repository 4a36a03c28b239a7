//! Quorate runs network-automation tasks on exactly one of N agents, and keeps running them when agents die.
//!
//! The modules are listed by layer, the lowest first (see ARCHITECTURE.md).

// Layer 1: pure logic, a crate of its own.
pub use quorate_core::{
    access, attempt, cluster, commit, coordinator, definition, delegation, hold, journal, keyring, plan, records,
    restore, revision, rollout, roster, rules, state, task, workspace,
};

// Layer 1: the clocks, users' text and secrets, and trust in certificates.
pub mod build_commit;
pub mod clock;
pub mod listener;
pub mod plain_text;
pub mod secret;
pub mod text_file;
pub mod tls;

// Between layers 1 and 2: HTTP clients.
pub mod http_client;

// Layer 2: drivers for disk, processes and network. These modules do not use each other.
pub mod guardian;
pub mod report;
pub mod source;
pub mod store;
pub mod terraform;

// Layer 3: this agent among the others.
pub mod peer;

// Layer 4: runs.
pub mod run;

// Layer 5: the running agent.
pub mod agent;

// Layers 6 and 7: interfaces to people and other programs.
pub mod api;
pub mod config;

// Layer 8: the process of an agent.
pub mod daemon;

// Layer 9: commands.
pub mod cli;

#[cfg(test)]
mod generated;
#[cfg(test)]
mod samples;
