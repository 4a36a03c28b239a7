//! The Terraform actions in a plan: provider operations without state, such as committing a device's configuration.

use std::collections::BTreeMap;

use quorate_cluster::collections::Sort as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::sensitive;
use crate::extensible::is_default;
use crate::resource_changes::ChangeSummary;
use crate::revision::Digest;

/// Bounds the search for a common order, which does not exist if resources list actions in opposite orders.
const SORT_ROUNDS: usize = 16;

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
    #[serde(skip_serializing_if = "is_default")]
    invoke_action_trigger: InvokeTrigger,
}

/// The context of an action that `-invoke` planned.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct InvokeTrigger {
    calling_resource_address: Option<String>,
}

/// The event that invokes an action. The fields are in sort order.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct LifecycleTrigger {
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

    /// Whether the action runs after its resource is destroyed.
    pub fn follows_destroy(&self) -> bool {
        self.lifecycle_action_trigger.as_ref().is_some_and(|trigger| trigger.action_trigger_event == "AfterDestroy")
    }

    /// Returns the resource for which `-invoke` runs an action that uses `caller`.
    pub fn caller(&self) -> Option<&str> {
        self.invoke_action_trigger.calling_resource_address.as_deref()
    }

    /// Returns a hash of the action's arguments.
    pub fn arguments_hash(&self) -> String {
        let mut arguments = self.config_values.clone();
        arguments.sort_all_objects();
        Digest::of(&arguments).short().to_string()
    }

    pub(super) fn redact(&mut self) {
        sensitive::redact(&mut self.config_values, self.config_sensitive.as_ref());
    }

    pub(super) fn without_values(&self) -> Self {
        Self { config_values: Value::Null, config_unknown: Value::Null, ..self.clone() }
    }
}

/// Puts invocations into a fixed order, because Terraform's differs between identical plans. Each resource's actions keep
/// their order, even if only the last invocation of a shared action is repeated.
pub(super) fn sort(invocations: &mut Vec<Invocation>) {
    invocations.stable_sort_by_key(|it| {
        (it.follows_change(), it.lifecycle_action_trigger.clone(), it.caller().map(str::to_owned))
    });
    // An invocation's step is after its resource's previous one, and not before any other invocation of its action.
    let (mut steps, mut action_steps) = (vec![0; invocations.len()], BTreeMap::new());
    for _ in 0..SORT_ROUNDS {
        let mut resource_steps = BTreeMap::new();
        for (invocation, step) in invocations.iter().zip(&mut steps).filter(|(it, _)| it.follows_change()) {
            let previous = resource_steps.entry(invocation.resource()).or_insert(0_usize);
            let shared = action_steps.entry(&invocation.address).or_insert(0);
            *step = (*previous + 1).max(*shared);
            (*previous, *shared) = (*step, *step);
        }
    }
    let mut ordered: Vec<_> = steps.into_iter().zip(std::mem::take(invocations)).collect();
    ordered.stable_sort_by_key(|(step, _)| *step);
    invocations.extend(ordered.into_iter().map(|(_, invocation)| invocation));
}

/// Summarizes a plan's resource changes and actions, as in `+1 ~0 -0, 1 action`.
pub fn summary_text(changes: ChangeSummary, action_count: usize) -> String {
    match action_count {
        0 => changes.to_string(),
        1 => format!("{changes}, 1 action"),
        count => format!("{changes}, {count} actions"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_action_comes_before_everything_that_follows_it_in_any_resource() {
        let invocation = |(resource, actions_list_index, address): (&str, u64, &str)| {
            let trigger = LifecycleTrigger {
                actions_list_index,
                triggering_resource_address: resource.into(),
                ..LifecycleTrigger::default()
            };
            Invocation { address: address.into(), lifecycle_action_trigger: Some(trigger), ..Invocation::default() }
        };
        let mut all =
            [("a", 1, "save"), ("a", 0, "commit"), ("b", 0, "check"), ("b", 1, "commit")].map(invocation).to_vec();
        sort(&mut all);
        assert_eq!(all.iter().map(|it| &it.address).collect::<Vec<_>>(), ["check", "commit", "commit", "save"]);
    }
}
