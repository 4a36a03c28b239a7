//! Request handlers. The route table lists each handler and checks the caller's permission first.
//!
//! A handler receives the request as a [`call::Call`], and the responding agent's state as [`call::LeaderContext`] or
//! [`call::AgentContext`].

pub(super) mod access;
mod activity;
pub(super) mod agent;
pub(super) mod approve;
pub(super) mod attention;
pub(super) mod call;
pub(super) mod cancel;
pub(super) mod cluster;
pub(super) mod deploy;
mod diff;
pub(super) mod error;
pub(super) mod events;
pub(super) mod executors;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod hidden;
pub(super) mod history;
pub(super) mod instances;
pub(super) mod inventories;
pub(super) mod keyring;
pub(super) mod manual;
pub(super) mod members;
pub(super) mod ownership;
pub(super) mod patch;
pub(super) mod pause;
pub(super) mod peers;
pub(super) mod programs;
pub(super) mod query;
pub(super) mod refusal;
pub(super) mod rendered;
mod rolled_back;
pub(super) mod rollout;
pub(super) mod run_list;
pub(super) mod runs;
pub(super) mod schema;
pub(super) mod snapshot;
pub(super) mod state;
pub(super) mod state_move;
pub(super) mod state_resources;
pub(super) mod status;
pub(super) mod tasks;
pub(super) mod time;
pub(super) mod tokens;
pub(super) mod upgrade;
pub(super) mod wait;
