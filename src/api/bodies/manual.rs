//! Bodies about Terraform's own commands on a task, and about inspecting and destroying it.

use serde::{Deserialize, Serialize};

/// `POST /v1/tasks/{name}/terraform`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TerraformWanted {
    /// The words after `terraform`.
    pub args: Vec<String>,
}

/// The result of a command of Terraform. Secrets that the agent knows are hidden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TerraformResult {
    /// The task.
    pub task: String,
    /// The id of the run.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// Terraform's exit code; for a signal, 128 and its number.
    pub exit_code: i32,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
    /// Id of the request.
    pub request_id: String,
}

/// `POST /v1/tasks/{name}/destroy`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DestroyResult {
    /// The task.
    pub task: String,
    /// The id of the plan.
    pub plan: String,
    /// The plan as Terraform prints it.
    pub text: String,
    /// The addresses of the resources that it destroys.
    pub resources: Vec<String>,
    /// Whether the plan was applied.
    pub destroyed: bool,
    /// Whether the task was deleted too.
    pub deleted: bool,
    /// The id of the run that applied the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: Option<String>,
    /// Id of the request.
    pub request_id: String,
}

/// `POST /v1/tasks/{name}/inspect`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InspectResult {
    /// The task.
    pub task: String,
    /// Whether a run would change anything.
    pub changes_present: bool,
    /// The plan as Terraform prints it.
    pub plan: String,
    /// Id of the request.
    pub request_id: String,
}
