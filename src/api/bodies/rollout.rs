//! Bodies for task outputs and chains.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{StatusSummary, SyncBody};

/// `GET /v1/tasks/{name}/outputs`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutputsBody {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// The outputs of its last successful run, by name.
    pub outputs: BTreeMap<String, OutputBody>,
}

/// One output of a module.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutputBody {
    /// The value; null if it is sensitive.
    pub value: Value,
    /// Whether the value is sensitive, and so only available to other tasks' runs.
    pub sensitive: bool,
}

/// How a task's changes reach the network. The task definition has the same settings in structured form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RolloutBody {
    /// A human-readable summary of the targets, windows and upstream tasks.
    pub text: String,
    /// Whether successful runs store the task's outputs.
    pub stores_outputs: bool,
    /// The task and all its upstream and downstream tasks, in dependency order. Empty if it is not in a chain.
    pub chain: Vec<ChainLink>,
}

/// One task of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChainLink {
    /// The task name.
    pub name: String,
    /// The tasks listed in `after`.
    pub after: Vec<String>,
    /// The tasks whose outputs this task consumes.
    pub outputs_of: Vec<String>,
    /// Whether it is in sync.
    pub sync: SyncBody,
    /// The task's single status, as the CLI and the UI show it.
    pub summary: StatusSummary,
    /// What happens next. Absent if there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<super::NextBody>,
}
