//! Bodies about snapshots.

pub use quorate_store::snapshot::Header as SnapshotHeader;
use serde::{Deserialize, Serialize};

/// `POST /v1/snapshot/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotChecked {
    /// The name of the cluster that would restore it.
    pub cluster_name: String,
    /// What a person should know before the restore.
    pub warnings: Vec<String>,
    /// Id of the request.
    pub request_id: String,
}

/// `PUT /v1/snapshot`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotRestored {
    /// The epoch of the cluster now.
    pub epoch: u64,
    /// The number of restored registers.
    pub registers: u64,
    /// Id of the request.
    pub request_id: String,
}
