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
    /// The value of `after` for the next page; absent: this is the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
