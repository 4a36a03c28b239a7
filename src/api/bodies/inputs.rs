//! The body with the inputs of a task.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// `GET /v1/tasks/{name}/inputs`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InputsBody {
    /// Id of the request.
    pub request_id: String,
    /// The task.
    pub task: String,
    /// The agent that answered: the leader.
    pub answered_by: String,
    /// The inputs for a run at this moment, by the name of the module's variable: `services`, `catalog_services`,
    /// `consul_kv`, `members`.
    pub inputs: Map<String, Value>,
    /// Queries that Consul has not answered yet.
    pub missing: Vec<String>,
}
