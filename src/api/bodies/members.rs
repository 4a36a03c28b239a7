//! Bodies for the removal of members.

use serde::{Deserialize, Serialize};

/// The request `POST /v1/cluster/force-leave`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ForceLeaveWanted {
    /// The member that is down.
    pub member: String,
}

/// `POST /v1/cluster/leave` and `POST /v1/cluster/force-leave`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Left {
    /// The agent that left.
    pub left: String,
    /// The voters afterward; empty in mode `alive`.
    pub voters: Vec<String>,
    /// How many more voters can fail afterward; absent in mode `alive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses_survived: Option<usize>,
    /// Set if the cluster now tolerates fewer failures than before, or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The request ID.
    pub request_id: String,
}
