//! Quorate's decision logic, free of I/O. Time, randomness and received messages are arguments, so that a simulator can
//! run this code thousands of times per second.
//!
//! | module | responsibility |
//! |---|---|
//! | [`coordinator`] | combines the other modules for one agent: failover, requests, runs and write ordering |
//! | [`task`] | when a task runs, what blocks it, and what follows from a run's result |
//! | [`definition`], `ids` | task definitions, schedules, queries and input types; task names and run IDs |
//! | [`registry`], [`revision`] | which tasks exist, and when changed files take effect; a revision's module |
//! | [`rollout`] | targets, change windows, chains, pool fallbacks and `task wait` |
//! | [`attempt`] | on the executing agent: whether to skip a run, which plan to apply, and whether it needs approval |
//! | [`plan`], [`resource_changes`] | whether a plan matches the reviewed one; the counts and addresses of changes |
//! | [`journal`], [`delegation`] | which run is active on which agent; how long another member may execute it |
//! | [`state`], [`parts`] | Terraform state stored in the cluster; chunking of large states and plans |
//! | [`workspace`] | where a task's Terraform state is, and whether an unsaved state is pushed |
//! | [`hold`] | the persisted reasons that block a task's applies |
//! | [`health`] | what an agent cannot do, the cluster's health, and readiness |
//! | [`access`], [`keyring`] | tokens and roles; gossip encryption keys |
//! | [`records`], [`extensible`] | the schema of each register; preserving the fields of later releases |
//! | [`commit`] | all access to the registers: when a write is proposed and when a read is served |
//! | [`restore`] | what a snapshot contains, and how a restore transforms it |
//! | [`time`] | parsing and formatting of wall-clock times |
//! | [`version_13`] | the messages of agents below cluster version 14 |
//! | [`rules`] | the rules that the simulator can disable |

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
pub mod time;
pub mod version_13;
pub mod workspace;

pub use quorate_cluster as cluster;
