//! The record of the last snapshot restore.

use std::collections::BTreeMap;

use quorate_proto::Epoch;
use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};
use crate::hold::Hold;
use crate::task::TaskName;

/// Describes a restore. Written together with the snapshot's registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The time of the restore, in Unix seconds. The first leader after the restore advances it to its own start.
    pub at: i64,
    /// The first epoch after the restore.
    pub epoch: Epoch,
    /// The snapshot's holds, until a leader merges them with the cluster's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub holds: Option<BTreeMap<TaskName, Vec<Hold>>>,
    /// Fields written by a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
