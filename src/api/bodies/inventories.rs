//! Bodies for inventories.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The last valid response of an inventory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InventoryBody {
    /// The request ID.
    pub request_id: String,
    /// The name of the inventory.
    pub name: String,
    /// The agent that polls it: the leader.
    pub answered_by: String,
    /// The time of the last valid response, RFC 3339. Absent if this leader has had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_answer: Option<String>,
    /// Why the last poll failed. Absent if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of all instances, with any status.
    pub count: usize,
    /// One page of instances in the `services` format, sorted by name, node and ID. Absent in a refresh response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<Vec<Map<String, Value>>>,
    /// Warnings about a response that was still accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The number of source entries that were skipped.
    pub left_out_count: usize,
    /// The first 1,000 skipped entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<LeftOutBody>,
    /// The value of `after` for the next page. Absent if this is the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A source entry that does not produce an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct LeftOutBody {
    /// The entry's name in the source.
    pub entry: String,
    /// Why the entry was skipped.
    pub reason: String,
}

/// An entry in a task's `names` that matches no instance in the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct UnmatchedNameBody {
    /// The name of the inventory.
    pub inventory: String,
    /// The name in the task.
    pub name: String,
    /// The most similar name in the inventory. Absent if it is empty, or the caller may not read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearest: Option<String>,
}
