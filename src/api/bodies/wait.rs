//! The bodies about waiting for tasks, and about where an instance is.

use serde::{Deserialize, Serialize};

use super::ObstacleBody;

/// `GET /v1/wait`
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WaitBody {
    /// Id of the request.
    pub request_id: String,
    /// Id of the wait, for the parameter `resume`.
    pub id: String,
    /// Whether the caller may go on.
    pub done: bool,
    /// With `added` or `removed`: whether a source or a task has the instance, or had it lately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<bool>,
    /// Advice about a name that matches no instance, such as a close match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The tasks that the wait is about, earlier ones first.
    pub tasks: Vec<AwaitedTask>,
    /// Why no leader has answered at the end. `tasks` is from an earlier answer then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered: Option<String>,
}

/// One task of a wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AwaitedTask {
    /// Its name.
    pub name: String,
    /// Whether nothing is left to wait for.
    pub done: bool,
    /// How far it has come, for people.
    pub text: String,
    /// What is in its way, unless it is done.
    pub obstacles: Vec<ObstacleBody>,
}

/// `GET /v1/instances/{instance}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceBody {
    /// Id of the request.
    pub request_id: String,
    /// Whether a source or a task has the instance, or had it lately.
    pub seen: bool,
    /// The tasks that have it or may watch its service.
    pub tasks: Vec<InstanceTask>,
}

/// Whether one task has an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceTask {
    /// Its name.
    pub name: String,
    /// `maybe`: an apply that adds or removes it has not succeeded, or the task has it with another address or status.
    #[cfg_attr(test, schemars(extend("enum" = ["yes", "no", "maybe"])))]
    pub has: String,
    /// Whether the source of the task lists it.
    pub listed: bool,
    /// What is in the task's way, unless it agrees with its source.
    pub obstacles: Vec<ObstacleBody>,
}
