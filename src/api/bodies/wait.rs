//! Bodies for waiting on tasks and looking up instances.

use serde::{Deserialize, Serialize};

use super::{Explanation, InstanceRun, NextBody, ObstacleBody, PerServiceBody};

/// `GET /v1/wait`
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WaitBody {
    /// The request ID.
    pub request_id: String,
    /// ID of the wait, for the parameter `resume`.
    pub id: String,
    /// Whether the wait is complete.
    pub done: bool,
    /// With `added` or `removed`: whether a source or a task has the instance, or had it recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<bool>,
    /// Advice about a name that matches no instance, such as a close match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The awaited tasks, in dependency order.
    pub tasks: Vec<AwaitedTask>,
    /// Why no leader responded at the end of the wait. If set, `tasks` is from an earlier response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered: Option<String>,
}

/// A task being waited on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AwaitedTask {
    /// The task name.
    pub name: String,
    /// Whether nothing is left to wait for.
    pub done: bool,
    /// A human-readable progress description.
    pub text: String,
    /// The task's obstacles, unless it is done.
    pub obstacles: Vec<ObstacleBody>,
    /// The services whose failing instances the task keeps, and what its command reported.
    #[serde(default, skip_serializing_if = "PerServiceBody::is_empty")]
    pub per_service: PerServiceBody,
    /// What happens next, unless the task is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextBody>,
}

/// `GET /v1/instances/{instance}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceBody {
    /// The request ID.
    pub request_id: String,
    /// Whether a source or a task has the instance, or had it recently.
    pub seen: bool,
    /// The tasks that have it or may watch its service.
    pub tasks: Vec<InstanceTask>,
    /// With `explain`: each matching instance. `tasks` is then empty unless there is exactly one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Explanation>,
}

/// Whether one task has an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceTask {
    /// The task name.
    pub name: String,
    /// `maybe`: an apply that adds or removes it has not succeeded, the task has it with another address or status, or
    /// the device cannot use it yet.
    #[cfg_attr(test, schemars(extend("enum" = ["yes", "no", "maybe"])))]
    pub has: String,
    /// Whether the source of the task lists it.
    pub listed: bool,
    /// With `explain`: whether the task keeps it although it is failing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// The task's obstacles, unless it matches its source.
    pub obstacles: Vec<ObstacleBody>,
    /// With `explain`: the task's next step, unless it matches its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextBody>,
    /// With `explain` and the operate role: why the last run failed, unless the task matches its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_summary: Option<String>,
    /// With `explain`: what the task's command reported about it or its service. The reason needs the operate role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported: Option<String>,
    /// With `explain` and the operate role: why the task does not select the instance, apart from its health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded: Option<String>,
    /// With `explain`: the latest runs that added and removed the instance, as far as runs name it. Latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<InstanceRun>,
}
