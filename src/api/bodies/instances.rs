//! The bodies about the instances and services that tasks have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::CauseBody;

/// `GET /v1/tasks/{name}/instances`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskInstances {
    /// The request ID.
    pub request_id: String,
    /// The current instances and the pending removals, up to `limit`. Applied instances come last.
    pub instances: Vec<TaskInstance>,
    /// The number of instances in each state that occurs, including those that `instances` omits.
    pub counts: BTreeMap<String, usize>,
    /// How many pending removals the leader cannot name, because they were applied before a failover or restart.
    pub unnamed_removals: usize,
    /// Whether every source has data. Otherwise, instances may be missing, and no removals are reported.
    pub complete: bool,
}

/// An instance, and whether the task has applied it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskInstance {
    /// `applied` with this address, port and health status; `pending`; `pending-removal`; `unconfirmed` until the next
    /// successful run; or `overridden` by an instance with the same key in an earlier `condition` block.
    pub state: String,
    /// The instance's key in `services`.
    pub key: String,
    /// The instance ID.
    pub id: String,
    /// The service name.
    pub service: String,
    /// The service address.
    pub address: String,
    /// The service port, or 0 if there is none.
    pub port: u16,
    /// The health status. For a pending removal, the status that the task received.
    pub status: String,
    /// The node name.
    pub node: String,
    /// The node's datacenter.
    pub datacenter: String,
}

/// `GET /v1/tasks/{name}/removal`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemovalBody {
    /// The request ID.
    pub request_id: String,
    /// Identifies the whole removal, for `POST /v1/tasks/{name}/run?override_guard=true&removal=ID`.
    pub id: String,
    /// Up to 20 of the instances, keys and catalog services.
    pub entries: Vec<CauseBody>,
    /// The number of all entries, including instances that the leader cannot name after a failover or restart.
    pub total: usize,
    /// Whether the override ends a wait for entries that Consul lost, also for other tasks with the same query.
    pub ends_wait: bool,
}

/// `GET /v1/service-tasks`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ServiceTasks {
    /// The request ID.
    pub request_id: String,
    /// The names of the tasks that have the service.
    pub tasks: Vec<String>,
}
