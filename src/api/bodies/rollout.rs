//! The bodies about the outputs of a task, and about its chain.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// `GET /v1/tasks/{name}/outputs`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutputsBody {
    /// Id of the request.
    pub request_id: String,
    /// The task.
    pub task: String,
    /// The outputs of its last successful run, by name.
    pub outputs: BTreeMap<String, OutputBody>,
}

/// One output of a module.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutputBody {
    /// Its value; null if it is sensitive.
    pub value: Value,
    /// Only the runs of other tasks get its value.
    pub sensitive: bool,
}
