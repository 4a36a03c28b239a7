//! What an agent reports about the configuration that it has loaded. None of it affects the cluster's health.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::revision::Digest;

/// How an agent's loaded configuration relates to its files, and the blocks that it would use as the leader.
///
/// Provider blocks and inventories are neither listed nor hashed: they differ between agents on purpose, and any
/// argument may be a weak secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigReport {
    /// The latest reload, if it failed.
    pub failed_reload: Option<FailedReload>,
    /// The keys whose changes await a restart, as of the latest successful reload.
    pub needs_restart: Vec<String>,
    /// The hash of each target and window: see [`RolloutBlocks::digests`](crate::rollout::RolloutBlocks::digests).
    pub blocks: BTreeMap<String, Digest>,
}

/// A reload that changed nothing. It omits the error, which quotes the files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedReload {
    /// When the reload failed, in Unix seconds.
    pub at: i64,
    /// The `config check` command for the agent's files.
    pub check_command: String,
}
