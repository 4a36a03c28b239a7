//! Quorate's decision logic, free of I/O. Time, randomness and received messages are arguments, so that a simulator can
//! run this code thousands of times per second.
//!
//! `cluster` tracks membership and leadership, and all access to its stored `records` goes through `commit`.
//! `coordinator` makes the leader's decisions. It uses `registry` for which tasks exist, `task` for when a task is due,
//! and `delegation` for how long another member may run it.

pub mod access;
pub mod attempt;
pub mod commit;
pub mod coordinator;
pub mod definition;
pub mod delegation;
pub mod extensible;
pub mod health;
pub mod hold;
mod ids;
pub mod journal;
pub mod keyring;
pub mod parts;
pub mod plan;
pub mod records;
pub mod registry;
pub mod resource_changes;
pub mod restore;
pub mod revision;
pub mod rollout;
pub mod rules;
pub mod state;
pub mod task;
pub mod workspace;

pub use quorate_cluster as cluster;
