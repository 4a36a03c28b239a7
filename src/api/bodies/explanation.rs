//! Bodies that explain why tasks have an instance or not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::InstanceTask;

/// Why tasks have an instance or not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Explanation {
    /// Up to 200 matching instances. Those that a task is missing come first.
    pub matches: Vec<InstanceMatchBody>,
    /// The number of instances omitted from `matches`.
    pub more_matches: usize,
    /// The inventories and Consul datacenters that were searched, or that could not be read.
    pub sources: Vec<SearchedSource>,
    /// The tasks whose sources were not searched, because the caller is missing the operate role for them.
    pub unsearched_tasks: Vec<String>,
    /// For each task, the latest run whose unnamed changes may include the instance, unless a later run names it.
    pub unnamed_changes: BTreeMap<String, InstanceRun>,
    /// Advice about a name that matches no instance, such as a close match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// An instance that matches the name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "InstanceMatch"))]
pub struct InstanceMatchBody {
    /// The instance ID.
    pub id: String,
    /// The service name. Empty if only the run history remembers the instance.
    pub service: String,
    /// What the source says now. Requires the operate role for a task that knows the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<InstanceSource>,
    /// The tasks that know the instance or watch its service.
    pub tasks: Vec<InstanceTask>,
}

/// Where an instance is, and what its source says about it now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceSource {
    /// The address and port.
    pub address: String,
    /// The node name, if known.
    pub node: String,
    /// The node's datacenter, if known.
    pub datacenter: String,
    /// `passing`, `warning`, `critical` or `maintenance`; `absent` if the searched services do not have the instance; or
    /// `unknown` if a source failed or may hide it.
    pub status: String,
    /// The status in words: one line for each check that is not passing, and for maintenance.
    pub reasons: Vec<String>,
}

impl InstanceSource {
    /// Whether the search did not find the instance.
    pub fn is_missing(&self) -> bool {
        matches!(self.status.as_str(), "absent" | "unknown")
    }
}

/// The search of one inventory or Consul datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SearchedSource {
    /// The source, for display.
    pub name: String,
    /// The services that were searched.
    pub services: Vec<String>,
    /// Why the source was not read, or not completely.
    pub errors: Vec<String>,
    /// The permissions without which Consul hides instances.
    pub missing_permissions: Vec<String>,
}

/// A run that added or removed an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceRun {
    /// `added` or `removed` for a successful run, or `unknown` if the run does not name the instance.
    pub change: String,
    /// The run ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// When the run started, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: String,
}
