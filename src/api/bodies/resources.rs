//! Bodies for the resources in plans, runs, drift checks and states.

use quorate_core::resource_changes::{Action, ChangeSummary, ResourceChange, ResourceChanges};
use serde::{Deserialize, Serialize};

use super::{OpenEnum, PlanSummary};

/// One action on one resource. A resource that is moved and updated has two.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ResourceChange"))]
pub struct ResourceChangeBody {
    /// Terraform's address.
    pub address: String,
    /// `create`, `update`, `replace`, `delete`, `move`, `import` or `forget`. In a drift, `changed` and `gone` say what
    /// happened outside of Terraform, and the others what a run would do.
    pub action: OpenEnum<Action>,
    /// The address before a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_address: Option<String>,
}

impl From<&ResourceChange> for ResourceChangeBody {
    fn from(change: &ResourceChange) -> Self {
        let ResourceChange { action, address, previous_address } = change.clone();
        Self { address, action: action.into(), previous_address }
    }
}

impl From<ChangeSummary> for PlanSummary {
    fn from(summary: ChangeSummary) -> Self {
        let ChangeSummary { add, change, destroy, outputs, moved, imported, forgotten } = summary;
        Self { add, change, destroy, outputs, moved, imported, forgotten, text: summary.to_string() }
    }
}

/// The resources that a run has changed. With the outcome `planned`: those that its plan would change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "RunChanges"))]
pub struct RunChangesBody {
    /// The counts of all attempts. Outputs are not counted.
    pub summary: PlanSummary,
    /// Up to 50 resources, destructive actions first. Only for recent runs and callers with the operate role.
    pub resources: Vec<ResourceChangeBody>,
    /// How many are not in `resources`.
    pub more_resources: u64,
}

impl From<&ResourceChanges> for RunChangesBody {
    fn from(changes: &ResourceChanges) -> Self {
        let resources = changes.changes.iter().map(Into::into).collect();
        Self { summary: changes.summary.into(), resources, more_resources: changes.omitted }
    }
}

/// `GET /v1/cluster/state/{name}/resources`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StateResources {
    /// The instances that match `search`, in the order of the state, at most `limit`.
    pub resources: Vec<StateResource>,
    /// How many instances match `search`.
    pub matching: usize,
    /// How many instances the state has.
    pub total: usize,
    /// The first 1,000 outputs of the root module, by name.
    pub outputs: Vec<StateOutput>,
    /// The request ID.
    pub request_id: String,
}

/// One instance of a resource, without its attributes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct StateResource {
    /// The address, as printed by `terraform state list`.
    pub address: String,
    /// The type of the resource.
    #[serde(rename = "type")]
    pub kind: String,
    /// `tainted` or `deposed`: the next run destroys it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
}

/// An output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct StateOutput {
    /// The output name.
    pub name: String,
    /// Whether Terraform marks the output as sensitive.
    pub sensitive: bool,
    /// The JSON-encoded value. Absent if it is sensitive, or the caller does not have the admin role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether `value` was truncated to 4 KiB.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}
