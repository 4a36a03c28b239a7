//! Bodies for pending plans and drift.

use serde::{Deserialize, Serialize};

use super::ResourceChangeBody;

/// A successful repeat whose log is retained. It is not in the list of runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RepeatOutput {
    /// The run ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// When the repeat finished, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub end_time: String,
}

/// The result of a drift check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Drift"))]
pub struct DriftBody {
    /// When the check finished, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub checked: String,
    /// Whether the task is a command. It checks nothing, and `checked` is the time of its last successful repeat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// The latest repeat whose command printed anything. Only in responses for named tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_output: Option<RepeatOutput>,
    /// The detected drift. Null if there is none.
    pub found: Option<DriftSeen>,
    /// The run that corrected the drift that the check had found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrected: Option<DriftCorrection>,
    /// Why the check failed. If set, `found` is from the previous check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The cause from `error`, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_summary: Option<String>,
}

/// A run that corrected drift.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct DriftCorrection {
    /// The run ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// When the run finished, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
}

/// A difference between the real resources and what the last run applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct DriftSeen {
    /// When it was first seen, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: String,
    /// UUID of the last drift check. Its log has the whole plan.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// The human-readable difference.
    pub text: String,
    /// Up to 50 of the resources that differ, for callers with the operate role.
    pub resources: Vec<ResourceChangeBody>,
    /// How many are not in `resources`.
    pub more_resources: u64,
}

/// A plan without its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Plan"))]
pub struct PlanBody {
    /// The UUID of the run that created the plan.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// When it was created, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub made: String,
    /// The agent that created the plan.
    pub agent: String,
    /// The epoch.
    pub epoch: u64,
    /// The trigger of that run.
    pub trigger: String,
    /// A summary of its changes.
    pub summary: PlanSummary,
    /// The decision. Absent while the plan awaits approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<PlanDecision>,
}

/// How many resources a plan changes; a replacement is one to add and one to destroy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct PlanSummary {
    /// Created.
    pub add: u64,
    /// Changed in place.
    pub change: u64,
    /// Destroyed.
    pub destroy: u64,
    /// Outputs whose value changes.
    pub outputs: u64,
    /// Moved to another address.
    pub moved: u64,
    /// Imported.
    pub imported: u64,
    /// Removed from the state, and not destroyed.
    pub forgotten: u64,
    /// `+3 ~1 -0`, or `2 moved, 1 imported` if only the state changes.
    pub text: String,
}

/// The decision about a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct PlanDecision {
    /// True if approved, false if rejected.
    pub approved: bool,
    /// The caller that decided.
    pub by: String,
    /// The decision time, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
}

/// `GET /v1/tasks/{name}/plan`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanText {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// The plan metadata.
    pub plan: PlanBody,
    /// The action for each resource, destructive actions first.
    pub resources: Vec<ResourceChangeBody>,
    /// Terraform's human-readable plan output.
    pub text: String,
    /// The changes in the format of `terraform show -json`, without sensitive values.
    #[cfg_attr(test, schemars(extend("type" = "object")))]
    pub changes: serde_json::Value,
}

/// `POST /v1/tasks/{name}/approve` and `/reject`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanDecided {
    /// The request ID.
    pub request_id: String,
    /// The plan with the decision.
    pub plan: PlanBody,
    /// The handle for `GET /v1/runs?task=NAME&request=HANDLE`. Absent if there is no run, or not all agents are upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}
