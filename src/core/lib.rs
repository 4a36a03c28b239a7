//! All decisions of Quorate, without input or output. Time, randomness and received messages are arguments, so that a
//! simulator can run this code thousands of times per second.
//!
//! `cluster` knows who is alive and who leads, and `commit` is the one path to the `records` that it stores. `coordinator`
//! makes the decisions of a leader: it asks `roster` which tasks exist, `task` when one is due, and `delegation` how long
//! another member may run it.

pub mod access;
pub mod attempt;
pub mod commit;
pub mod coordinator;
pub mod definition;
pub mod delegation;
pub mod extensible;
pub mod hold;
mod ids;
pub mod journal;
pub mod keyring;
pub mod parts;
pub mod plan;
pub mod records;
pub mod restore;
pub mod revision;
pub mod rollout;
pub mod roster;
pub mod rules;
pub mod state;
pub mod task;
pub mod workspace;

pub use quorate_cluster as cluster;
