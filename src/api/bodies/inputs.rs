//! The body with the inputs of a task.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// `GET /v1/tasks/{name}/inputs`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InputsBody {
    /// Id of the request.
    #[cfg_attr(test, schemars(schema_with = "request_id"))]
    pub request_id: String,
    /// The task.
    pub task: String,
    /// The agent that answered: the leader.
    pub answered_by: String,
    /// The inputs for a run at this moment, by the name of the module's variable: `services`, `catalog_services`,
    /// `consul_kv`, `members`.
    pub inputs: Map<String, Value>,
    /// Queries that have no answer yet.
    pub missing: Vec<String>,
}

/// It is always text. Released documents name `RequestId` here, so that name stays for generated clients.
#[cfg(test)]
fn request_id(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"anyOf": [{"type": "string"}, generator.subschema_for::<super::RequestId>()]})
}
