//! Finds drift in a plan: resources that a run would change although no change was requested.
//!
//! Only planned changes are considered. A difference that a run would leave alone, such as a device counter or an
//! attribute under `ignore_changes`, is not drift. Neither are data sources and outputs.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_core::plan::{PlannedChange, PlannedResource, TerraformPlan};
use quorate_core::resource_changes::{Action, ChangeSummary, ResourceChange};
use serde_json::{Value, json};

/// Whether a plan was created with the inputs, module and secrets of the last apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanInputs {
    /// The inputs match the last apply, so every planned change is drift.
    AsApplied,
    /// The inputs may differ. A planned change is drift only if it reverts a change made outside of Terraform.
    Changed,
}

/// The drift in a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drift {
    /// A one-line, human-readable summary.
    pub text: String,
    /// What has happened to each resource outside of Terraform, or else what a run would do to it.
    pub resources: Vec<ResourceChange>,
}

/// Finds drift in the output of `terraform show -json`. Returns `None` if there is none.
pub fn find(plan_json: &str, inputs: PlanInputs) -> Result<Option<Drift>, serde_json::Error> {
    let plan = TerraformPlan::from_json(plan_json)?;
    let planned_changes: BTreeMap<&str, &PlannedChange> =
        plan.resource_changes.iter().map(|it| (&*it.address, &it.change)).collect_map();
    let reverted_change = |PlannedResource { address, change, .. }: &PlannedResource| {
        Some((address.clone(), reverted_action(change, planned_changes.get(address.as_str())?)?))
    };
    let external_changes: BTreeMap<String, Action> =
        plan.resource_drift.iter().filter_map(reverted_change).collect_map();
    let mut resources = plan.changes();
    resources.retain(|it| match inputs {
        PlanInputs::AsApplied => {
            !planned_changes.get(it.address.as_str()).is_some_and(|change| is_metadata_only(change))
        }
        PlanInputs::Changed => external_changes.contains_key(&it.address),
    });
    if resources.is_empty() {
        return Ok(None);
    }
    let ChangeSummary { add, change, destroy, .. } = ChangeSummary::from_changes(&resources);
    let cause = if external_changes.is_empty() { "" } else { "objects have changed outside of Terraform; " };
    let text =
        format!("{cause}a run would change something: Plan: {add} to add, {change} to change, {destroy} to destroy.");
    for resource in &mut resources {
        resource.action = external_changes.get(&resource.address).copied().unwrap_or(resource.action);
    }
    Ok(Some(Drift { text, resources }))
}

/// Whether a change updates only state metadata, such as which values are sensitive.
fn is_metadata_only(change: &PlannedChange) -> bool {
    change.has_action("update") && change.before.is_object() && change.before == change.after
}

/// The kind of a change outside of Terraform, if the planned change undoes it.
fn reverted_action(external: &PlannedChange, planned: &PlannedChange) -> Option<Action> {
    if external.has_action("delete") {
        return planned.has_action("create").then_some(Action::Gone);
    }
    // Values are stripped from very large plans.
    let values_missing = !external.after.is_object() || !planned.after.is_object();
    let is_reverted = values_missing || is_overwritten(&external.before, &external.after, &planned.after);
    (is_reverted && (planned.has_action("update") || planned.has_action("create"))).then_some(Action::Changed)
}

/// Whether some part of the actual value differs both from the stored and from the planned one.
fn is_overwritten(stored: &Value, actual: &Value, planned: &Value) -> bool {
    match (actual, planned) {
        (Value::Object(actual_fields), Value::Object(planned_fields)) => {
            // Any other attribute that is missing from the plan is computed.
            let added_keys = actual_fields.keys().filter(|name| stored.get(name).is_none());
            planned_fields
                .keys()
                .chain(added_keys)
                .any(|name| is_overwritten(&stored[name], &actual[name], &planned[name]))
        }
        (Value::Array(actual_items), Value::Array(planned_items)) if actual_items.len() == planned_items.len() => {
            (0..actual_items.len()).any(|index| is_overwritten(&stored[index], &actual[index], &planned[index]))
        }
        _ => !is_equivalent(stored, actual) && !is_equivalent(actual, planned),
    }
}

/// Compares values, treating `null` as equal to empty. Many providers store `null` when they create a resource, and
/// `{}`, `[]` or `""` when they read it.
fn is_equivalent(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Null, value) | (value, Value::Null) => {
            value.is_null() || *value == json!({}) || *value == json!([]) || value == ""
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, value)| b.get(name).is_some_and(|b| is_equivalent(value, b)))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equivalent(a, b)),
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The drift of one resource, with the applied inputs and with changed ones.
    fn found(stored: &Value, real: &Value, action: &str, planned: &Value) -> [Option<Action>; 2] {
        let list = |action: &str, before: &Value, after: &Value| json!([{"address": "a.b", "change": {"actions": [action], "before": before, "after": after}}]);
        let plan = json!({
            "resource_drift": list(if real.is_null() { "delete" } else { "update" }, stored, real),
            "resource_changes": list(action, real, planned),
            "output_changes": {"uptime": {"actions": ["update"]}},
        });
        [PlanInputs::AsApplied, PlanInputs::Changed]
            .map(|inputs| find(&plan.to_string(), inputs).unwrap().map(|drift| drift.resources[0].action))
    }

    #[test]
    fn a_change_that_a_run_would_undo_is_drift_with_any_inputs() {
        let stored = json!({"port": 80, "tags": {"a": "1"}});
        for tags in [json!({"a": "2"}), json!({}), json!({"a": "1", "b": "2"})] {
            let real = json!({"port": 80, "tags": tags});
            assert_eq!(found(&stored, &real, "update", &stored), [Some(Action::Changed); 2], "{real}");
        }
        assert_eq!(found(&stored, &Value::Null, "create", &stored), [Some(Action::Gone); 2]);
    }

    #[test]
    fn a_difference_that_apply_would_not_revert_is_not_drift() {
        let (stored, real) = (json!({"ignored": 1}), json!({"ignored": 2}));
        for action in ["no-op", "read", "update"] {
            assert_eq!(found(&stored, &real, action, &real), [None; 2], "{action}");
        }
    }

    #[test]
    fn a_change_caused_by_new_inputs_is_not_drift() {
        let stored = json!({"port": 80, "ignored": 1, "computed": 1, "meta": null});
        let real = json!({"port": 80, "ignored": 2, "computed": 2, "meta": {}});
        let planned = json!({"port": 443, "ignored": 2, "meta": {"a": "1"}});
        assert_eq!(found(&stored, &real, "update", &planned), [Some(Action::Update), None]);
    }
}
