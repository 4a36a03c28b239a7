//! The body about a held or marked task.

use serde::{Deserialize, Serialize};

/// A reason why a task does not apply, or a mark that asks a person to look at it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Hold"))]
pub struct HoldBody {
    /// For example `unsaved-state`, `state-too-large`, `plan-too-large`, `lost-apply` or `state-near-limit`.
    pub reason: String,
    /// True: the task does not apply. False: it is only marked, and goes on.
    pub held: bool,
    /// What happened and what to check.
    pub text: String,
    /// The command that releases it.
    pub command: String,
    /// Since when, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: String,
    /// UUID of the run that caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// The agent of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
}
