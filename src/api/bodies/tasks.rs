//! Bodies for reading and changing task definitions.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A task with its defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TaskBody", extend("type" = "object")))]
pub struct TaskObject(pub Value);

/// `GET /v1/tasks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TasksResponse {
    /// The request ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
    /// The tasks, in configuration order.
    pub tasks: Vec<TaskObject>,
}

/// `GET /v1/tasks/{name}` and `POST /v1/tasks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskResponse {
    /// The request ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
    /// The task definition.
    pub task: TaskObject,
    /// With `hcl=true`: the same definition as a `task` block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hcl: Option<String>,
    /// With `run=inspect`: the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<TrialPlan>,
    /// With `run=inspect`: likely mistakes in the definition, and how to fix them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The result of an inspection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Run"))]
pub struct TrialPlan {
    /// What Terraform printed.
    pub plan: String,
    /// Whether the plan has any changes.
    pub changes_present: bool,
}

/// `PATCH /v1/tasks/{name}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PatchResponse {
    /// With `run=inspect`: the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspect: Option<TrialPlan>,
    /// With `run=now`: the services for which the command failed, with their reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The affected runs.
    #[serde(flatten)]
    pub runs: AffectedRuns,
}

/// Confirms that the task is marked for deletion, and identifies any run in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Deleted {
    /// The request ID.
    pub request_id: String,
    /// Whether the leader's configuration files still define the task. It stays deleted until it is recreated or edited
    /// there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_files: bool,
    /// The affected runs.
    #[serde(flatten)]
    pub runs: AffectedRuns,
}

/// The runs of a task that was changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct AffectedRuns {
    /// With `cancel=true`: the run that was canceled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_run: Option<CurrentRun>,
    /// The run that is still active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_run: Option<CurrentRun>,
}

/// A current run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ActiveRun"))]
pub struct CurrentRun {
    /// The run UUID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// The start time, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: String,
    /// The trigger.
    pub trigger: String,
    /// Who canceled it: address and agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
}

/// `POST /v1/tasks/{name}/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Cancelled {
    /// The request ID.
    pub request_id: String,
    /// The run.
    pub run: CurrentRun,
    /// The time that the process has to exit gracefully. `0s` if there is no grace period, or it already exited.
    pub ends_within: String,
    /// The run queued after this one. Null if there is none.
    pub queued: Option<Queued>,
    /// A human-readable summary.
    pub message: String,
}

/// A run that is waiting for another to finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Queued {
    /// The trigger.
    pub trigger: String,
}
