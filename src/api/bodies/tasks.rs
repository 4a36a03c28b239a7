//! Bodies about the definitions of tasks, and about changes of them.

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
    /// Id of the request.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
    /// In order of configuration.
    pub tasks: Vec<TaskObject>,
}

/// `GET /v1/tasks/{name}` and `POST /v1/tasks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskResponse {
    /// Id of the request.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
    /// The task.
    pub task: TaskObject,
    /// With `run=inspect`: the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<TrialPlan>,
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
    /// Its runs.
    #[serde(flatten)]
    pub runs: AffectedRuns,
}

/// The task is marked for deletion; if it runs, the run is named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Deleted {
    /// Id of the request.
    pub request_id: String,
    /// The leader's files still define the task. It stays deleted until it is created again, or changed in the files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_files: bool,
    /// Its runs.
    #[serde(flatten)]
    pub runs: AffectedRuns,
}

/// The runs of a task that was changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct AffectedRuns {
    /// With `cancel=true`: the run that was cancelled.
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
    /// UUID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: String,
    /// The trigger.
    pub trigger: String,
    /// Who cancelled it: address and agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
}

/// `POST /v1/tasks/{name}/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Cancelled {
    /// Id of the request.
    pub request_id: String,
    /// The run.
    pub run: CurrentRun,
    /// Time for the process to end by itself; `0s`: none, or it has ended.
    pub ends_within: String,
    /// What runs the task again after this run; null: nothing.
    pub queued: Option<Queued>,
    /// The same as text.
    pub message: String,
}

/// A run that waits for the end of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Queued {
    /// Its trigger.
    pub trigger: String,
}
