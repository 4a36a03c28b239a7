//! Finds drift in a plan: resources that a run would change although no change was requested.
//!
//! Only planned changes are considered. A difference that a run would leave alone, such as a device counter or an
//! attribute under `ignore_changes`, is not drift. Neither are data sources and outputs.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_core::plan::{PlannedChange, PlannedResource, TerraformPlan};
use quorate_core::task::resource_changes::{Action, ChangeSummary, ResourceChange};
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
pub fn find(printed: &str, inputs: PlanInputs) -> Result<Option<Drift>, serde_json::Error> {
    let plan = TerraformPlan::from_json(printed)?;
    let planned: BTreeMap<&str, &PlannedChange> =
        plan.resource_changes.iter().map(|it| (&*it.address, &it.change)).collect_map();
    let undone = |PlannedResource { address, change, .. }: &PlannedResource| {
        Some((address.clone(), undone_by(change, planned.get(address.as_str())?)?))
    };
    let outside: BTreeMap<String, Action> = plan.resource_drift.iter().filter_map(undone).collect_map();
    let mut resources = plan.changes();
    resources.retain(|it| match inputs {
        PlanInputs::AsApplied => !planned.get(it.address.as_str()).is_some_and(|change| keeps_values(change)),
        PlanInputs::Changed => outside.contains_key(&it.address),
    });
    if resources.is_empty() {
        return Ok(None);
    }
    let ChangeSummary { add, change, destroy, .. } = ChangeSummary::from_changes(&resources);
    let cause = if outside.is_empty() { "" } else { "objects have changed outside of Terraform; " };
    let text =
        format!("{cause}a run would change something: Plan: {add} to add, {change} to change, {destroy} to destroy.");
    for resource in &mut resources {
        resource.action = outside.get(&resource.address).copied().unwrap_or(resource.action);
    }
    Ok(Some(Drift { text, resources }))
}

/// Whether a change updates only state metadata, such as which values are sensitive.
fn keeps_values(change: &PlannedChange) -> bool {
    change.has("update") && change.before.is_object() && change.before == change.after
}

/// The kind of a change outside of Terraform, if the planned change undoes it.
fn undone_by(outside: &PlannedChange, planned: &PlannedChange) -> Option<Action> {
    if outside.has("delete") {
        return planned.has("create").then_some(Action::Gone);
    }
    // Values are stripped from very large plans.
    let values_missing = !outside.after.is_object() || !planned.after.is_object();
    let is_undone = values_missing || is_overwritten(&outside.before, &outside.after, &planned.after);
    (is_undone && (planned.has("update") || planned.has("create"))).then_some(Action::Changed)
}

/// Whether some part of the actual value differs both from the stored and from the planned one.
fn is_overwritten(stored: &Value, real: &Value, planned: &Value) -> bool {
    match (real, planned) {
        (Value::Object(has), Value::Object(wants)) => {
            // Any other attribute that is missing from the plan is computed.
            let added = has.keys().filter(|name| stored.get(name).is_none());
            wants.keys().chain(added).any(|name| is_overwritten(&stored[name], &real[name], &planned[name]))
        }
        (Value::Array(has), Value::Array(wants)) if has.len() == wants.len() => {
            (0..has.len()).any(|at| is_overwritten(&stored[at], &real[at], &planned[at]))
        }
        _ => !is_equivalent(stored, real) && !is_equivalent(real, planned),
    }
}

/// Compares values, treating `null` as equal to empty. Many providers store `null` when they create a resource, and
/// `{}`, `[]` or `""` when they read it.
fn is_equivalent(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Null, value) | (value, Value::Null) => {
            value.is_null() || *value == json!({}) || *value == json!([]) || value == ""
        }
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().all(|(name, value)| other.get(name).is_some_and(|other| is_equivalent(value, other)))
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_equivalent(one, other))
        }
        _ => one == other,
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
    fn a_difference_that_a_run_would_leave_is_no_drift() {
        let (stored, real) = (json!({"ignored": 1}), json!({"ignored": 2}));
        for action in ["no-op", "read", "update"] {
            assert_eq!(found(&stored, &real, action, &real), [None; 2], "{action}");
        }
    }

    #[test]
    fn a_change_that_new_inputs_explain_is_no_drift() {
        let stored = json!({"port": 80, "ignored": 1, "computed": 1, "meta": null});
        let real = json!({"port": 80, "ignored": 2, "computed": 2, "meta": {}});
        let planned = json!({"port": 443, "ignored": 2, "meta": {"a": "1"}});
        assert_eq!(found(&stored, &real, "update", &planned), [Some(Action::Update), None]);
    }
}
