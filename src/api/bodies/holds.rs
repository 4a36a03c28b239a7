//! The body for a task's holds and warnings.

use serde::{Deserialize, Serialize};

use super::ResourceChangeBody;

/// A hold that blocks a task's applies, or a warning for an operator to review.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Hold"))]
pub struct HoldBody {
    /// For example `unsaved-state`, `state-too-large`, `plan-too-large`, `lost-apply` or `state-near-limit`.
    pub reason: String,
    /// Whether applies are blocked. If false, this is only a warning.
    pub held: bool,
    /// What happened and what to check.
    pub text: String,
    /// The command that releases it.
    pub command: String,
    /// When the hold was placed, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: String,
    /// UUID of the run that caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// The agent of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The resources that the run may have changed, creations first. Only for callers with the operate role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<ResourceChangeBody>,
    /// How many are not in `resources`.
    #[serde(default, skip_serializing_if = "quorate_core::extensible::is_default")]
    pub more_resources: u64,
}
