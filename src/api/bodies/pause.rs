//! Bodies about the pause of the cluster.

use serde::{Deserialize, Serialize};

/// The pause of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Pause"))]
pub struct PauseBody {
    /// Who paused.
    pub by: String,
    /// Why; may be empty.
    pub reason: String,
    /// Since when, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: String,
    /// When it ends by itself, in the same format; null: when somebody resumes.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub until: Option<String>,
}

/// The request `POST /v1/cluster/pause`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PauseWanted {
    /// Why, in at most 500 characters.
    #[serde(default)]
    pub reason: String,
    /// The pause ends after this time, such as `90m`; absent: when somebody resumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
}

/// Whether the cluster is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PauseStatus {
    /// No run starts by itself.
    pub paused: bool,
    /// The pause, while there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseBody>,
    /// The pause that this request has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<PauseBody>,
    /// The tasks with an active run. A pause does not end it.
    pub running: Vec<String>,
    /// Id of the request.
    pub request_id: String,
}
