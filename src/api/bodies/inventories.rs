//! The bodies about inventories.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The last valid answer of an inventory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InventoryBody {
    /// Id of the request.
    pub request_id: String,
    /// The name of the inventory.
    pub name: String,
    /// The agent that polls it: the leader.
    pub answered_by: String,
    /// The time of the last valid answer, RFC 3339; absent: this leader has had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_answer: Option<String>,
    /// Why the last poll has failed; absent: it has not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of all instances, with any status.
    pub count: usize,
    /// One page of them in the shape of `services`, sorted by name, node and id. Absent in the answer to a refresh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<Vec<Map<String, Value>>>,
    /// What an operator should know, although the answer counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The number of the source's entries that make no instance.
    #[serde(default)]
    pub left_out_count: usize,
    /// The first 1,000 of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<LeftOutBody>,
    /// The value of `after` for the next page; absent: this is the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An entry of the source that makes no instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct LeftOutBody {
    /// What the source calls it.
    pub entry: String,
    /// Why it is left out.
    pub reason: String,
}

/// A name in `names` of a task that no instance of its inventory has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct UnmatchedNameBody {
    /// The name of the inventory.
    pub inventory: String,
    /// The name in the task.
    pub name: String,
    /// The most similar name in the inventory; absent: it is empty, or the caller may not read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearest: Option<String>,
}
