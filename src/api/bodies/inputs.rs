//! The body with the inputs of a task.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// `GET /v1/tasks/{name}/inputs`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InputsBody {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// The responding agent: the leader.
    pub answered_by: String,
    /// The inputs for a run at this moment, by the name of the module's variable: `services`, `catalog_services`,
    /// `consul_kv`, `members`.
    pub inputs: Map<String, Value>,
    /// Queries that have no response yet.
    pub missing: Vec<String>,
}
