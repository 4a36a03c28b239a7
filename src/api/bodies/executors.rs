//! Bodies for executors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /v1/cluster/executors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Executors {
    /// The responding agent: the leader.
    pub answered_by: String,
    /// Whether runs are delegated (`executors = "members"`). If false, the leader executes all runs and the list is
    /// empty.
    pub shared: bool,
    /// Sorted by ID.
    pub executors: Vec<ExecutorBody>,
    /// The request ID.
    pub request_id: String,
}

/// A member that executes runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Executor"))]
pub struct ExecutorBody {
    /// The agent ID.
    pub id: String,
    /// The member's configured `labels`.
    pub labels: BTreeMap<String, String>,
    /// Maximum number of parallel runs.
    pub capacity: usize,
    /// The number of runs in progress on the member.
    pub running: usize,
    /// Whether the member is drained and accepts no new runs.
    pub drained: bool,
    /// Whether it is alive. Other members are listed only if they are drained.
    pub here: bool,
}

impl ExecutorBody {
    /// Formats the load, such as `3/8`, and the drain status.
    pub fn format_load(&self) -> String {
        let drained = if self.drained { " drained" } else { "" };
        if self.here { format!("{}/{}{drained}", self.running, self.capacity) } else { "drained".to_owned() }
    }

    /// Formats the labels, such as `rack=7 site=fra`.
    pub fn format_labels(&self) -> String {
        let labels: Vec<String> = self.labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
        labels.join(" ")
    }
}

/// The request `PUT /v1/cluster/drain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DrainWanted {
    /// The member.
    pub member: String,
    /// True to stop assigning new runs to the member, false to resume.
    pub drained: bool,
}

/// The response to `PUT /v1/cluster/drain`. A majority has stored the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Drained {
    /// The member.
    pub member: String,
    /// Whether the member is drained and accepts no new runs.
    pub drained: bool,
    /// The number of runs still in progress on the member. They run to completion.
    pub running: usize,
    /// The request ID.
    pub request_id: String,
}
