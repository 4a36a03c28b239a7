//! Bodies about executors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /v1/cluster/executors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Executors {
    /// The agent that answered: the leader.
    pub answered_by: String,
    /// Members execute runs (`executors = "members"`). If false, the leader executes all runs, and the list is empty.
    pub shared: bool,
    /// Sorted by id.
    pub executors: Vec<ExecutorBody>,
    /// Id of the request.
    pub request_id: String,
}

/// A member that executes runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Executor"))]
pub struct ExecutorBody {
    /// Name.
    pub id: String,
    /// `labels` of its configuration.
    pub labels: BTreeMap<String, String>,
    /// Maximum number of parallel runs.
    pub capacity: usize,
    /// Runs under way there.
    pub running: usize,
    /// It takes no new runs.
    pub drained: bool,
    /// Whether it is alive. Other members are listed only if they are drained.
    pub here: bool,
}

impl ExecutorBody {
    /// Its load as text: `3/8`, and whether it is drained.
    pub fn load(&self) -> String {
        let drained = if self.drained { " drained" } else { "" };
        if self.here { format!("{}/{}{drained}", self.running, self.capacity) } else { "drained".to_owned() }
    }

    /// Its labels as text: `rack=7 site=fra`.
    pub fn labels(&self) -> String {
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
    /// It takes no new runs; false: it takes runs again.
    pub drained: bool,
}

/// The answer to `PUT /v1/cluster/drain`. A majority has stored the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Drained {
    /// The member.
    pub member: String,
    /// It takes no new runs.
    pub drained: bool,
    /// Number of runs that are still active there. They continue to their end.
    pub running: usize,
    /// Id of the request.
    pub request_id: String,
}
