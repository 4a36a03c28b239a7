//! The Terraform actions in a plan: provider operations without state, such as committing a device's configuration.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::sensitive;
use crate::task::resource_changes::ChangeSummary;

/// One planned invocation of an action, named as in `terraform show -json`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Invocation {
    /// The action address, as `-invoke` accepts it.
    pub address: String,
    #[serde(rename = "type")]
    kind: String,
    name: String,
    provider_name: String,
    config_values: Value,
    config_unknown: Value,
    #[serde(skip_serializing)]
    config_sensitive: Option<Value>,
    /// The resource change that triggers the action, or `None` with `-invoke`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lifecycle_action_trigger: Option<LifecycleTrigger>,
}

/// The event that invokes an action. The fields are in sort order.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LifecycleTrigger {
    action_trigger_block_index: u64,
    actions_list_index: u64,
    triggering_resource_address: String,
    action_trigger_event: String,
}

impl Invocation {
    /// Returns the resource whose change triggers the action, or `None` with `-invoke`.
    pub fn resource(&self) -> Option<&str> {
        self.lifecycle_action_trigger.as_ref().map(|trigger| trigger.triggering_resource_address.as_str())
    }

    /// Whether the action runs before its resource changes. Terraform plans such an action again if it fails.
    pub fn precedes_change(&self) -> bool {
        self.lifecycle_action_trigger.as_ref().is_some_and(|trigger| trigger.action_trigger_event.starts_with("Before"))
    }

    /// Whether the action runs after its resource is saved, so that no later plan contains it.
    pub fn follows_change(&self) -> bool {
        self.resource().is_some() && !self.precedes_change()
    }

    pub(super) fn sort_key(&self) -> (bool, Option<LifecycleTrigger>) {
        (self.follows_change(), self.lifecycle_action_trigger.clone())
    }

    pub(super) fn redact(&mut self) {
        sensitive::redact(&mut self.config_values, self.config_sensitive.as_ref());
    }

    pub(super) fn without_values(&self) -> Self {
        Self { config_values: Value::Null, config_unknown: Value::Null, ..self.clone() }
    }
}

/// Summarizes a plan's resource changes and actions, as in `+1 ~0 -0, 1 action`.
pub fn summary_text(changes: ChangeSummary, action_count: usize) -> String {
    match action_count {
        0 => changes.to_string(),
        1 => format!("{changes}, 1 action"),
        count => format!("{changes}, {count} actions"),
    }
}
