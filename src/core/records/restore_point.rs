//! The stored moment of the last restore.

use std::collections::BTreeMap;

use quorate_proto::Epoch;
use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};
use crate::hold::Hold;
use crate::task::TaskName;

/// A restore writes this with the registers of its snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The time of the restore, in seconds since 1970.
    pub at: i64,
    /// The first epoch after it.
    pub epoch: Epoch,
    /// The holds of the snapshot, until a leader has merged them with those of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub holds: Option<BTreeMap<TaskName, Vec<Hold>>>,
    /// The fields of a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
