//! The functions that answer requests, and what they have in common.

pub(super) mod access;
pub(super) mod answer;
pub(super) mod approve;
pub(super) mod call;
pub(super) mod cancel;
pub(super) mod cluster;
pub(super) mod create;
pub(super) mod error;
pub(super) mod events;
pub(super) mod executors;
pub(super) mod keyring;
pub(super) mod patch;
pub(super) mod query;
pub(super) mod readiness;
pub(super) mod refusal;
pub(super) mod reload;
pub(super) mod runs;
pub(super) mod schema;
pub(super) mod state;
pub(super) mod tasks;
pub(super) mod time;
pub(super) mod tokens;
