//! Reads a plan from `terraform show -json`: how much it changes, and the parts that may be shown.

use serde_json::{Map, Value, json};

pub use crate::records::plans::Summary;
use crate::task::resource_changes::ResourceChange;

/// Replaces a sensitive value.
const HIDDEN: &str = "(sensitive value)";

/// The parts of a plan that are used.
#[derive(Debug, Clone, PartialEq)]
pub struct ParsedPlan {
    /// A summary of its changes.
    pub summary: Summary,
    /// What happens to each resource.
    pub resources: Vec<ResourceChange>,
    /// `resource_changes` and `output_changes` that change something, without sensitive values. The rest of the plan is
    /// left out, because its variables, its configuration and the earlier state contain secrets that are not marked.
    pub changes: Value,
}

/// Reads what `terraform show -json` printed. `Err`: it is no plan.
pub fn read(printed: &[u8]) -> Result<ParsedPlan, String> {
    let plan: Value =
        serde_json::from_slice(printed).map_err(|error| format!("cannot read the plan as JSON: {error}"))?;
    let all = plan["resource_changes"].as_array().into_iter().flatten();
    let changed: Vec<Value> = all.filter(|resource| is_changed(resource)).map(without_secrets).collect();
    let resources = ResourceChange::of_plan(&json!({"resource_changes": changed}).to_string());
    let mut summary = Summary::of(&resources);
    let mut outputs = Map::new();
    for (name, output) in plan["output_changes"].as_object().into_iter().flatten() {
        let actions: Vec<&str> = output["actions"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        if actions != ["no-op"] {
            summary.outputs += 1;
            outputs.insert(name.clone(), change(output));
        }
    }
    let mut changes = Map::new();
    for name in ["format_version", "terraform_version", "left_out"] {
        if let Some(value) = plan.get(name) {
            changes.insert(name.to_owned(), value.clone());
        }
    }
    changes.insert("resource_changes".to_owned(), Value::Array(changed));
    changes.insert("output_changes".to_owned(), Value::Object(outputs));
    Ok(ParsedPlan { summary, resources, changes: Value::Object(changes) })
}

/// Whether a plan changes this resource or its place in the state.
fn is_changed(resource: &Value) -> bool {
    let mut actions = resource["change"]["actions"].as_array().into_iter().flatten();
    actions.any(|action| action != "no-op" && action != "read")
        || resource.get("previous_address").is_some_and(|from| *from != resource["address"])
        || !resource["change"]["importing"].is_null()
}

/// The `resource_changes` of [`ParsedPlan::changes`] with addresses and actions only.
pub fn without_values(changes: &Value) -> Vec<Value> {
    let short = |resource: &Value| {
        let change = json!({"actions": resource["change"]["actions"], "importing": resource["change"]["importing"]});
        json!({"address": resource["address"], "previous_address": resource["previous_address"], "change": change})
    };
    changes["resource_changes"].as_array().into_iter().flatten().map(short).collect()
}

/// The names of a resource and its changes, without secrets.
fn without_secrets(resource: &Value) -> Value {
    let mut shown = Map::new();
    for name in
        ["address", "previous_address", "mode", "type", "name", "index", "provider_name", "deposed", "action_reason"]
    {
        if let Some(value) = resource.get(name) {
            shown.insert(name.to_owned(), value.clone());
        }
    }
    shown.insert("change".to_owned(), change(&resource["change"]));
    Value::Object(shown)
}

fn change(change: &Value) -> Value {
    let mut shown = Map::new();
    for name in ["actions", "after_unknown", "replace_paths"] {
        if let Some(value) = change.get(name) {
            shown.insert(name.to_owned(), value.clone());
        }
    }
    if let Some(importing) = change.get("importing").filter(|it| !it.is_null()) {
        // The text of the plan has the id too. An identity has no marks for its sensitive parts.
        shown.insert("importing".to_owned(), json!({"id": importing["id"]}));
    }
    for (name, marks) in [("before", "before_sensitive"), ("after", "after_sensitive")] {
        if let Some(value) = change.get(name) {
            // Versions before 0.15.2 do not mark sensitive values, so everything is hidden.
            let marks = change.get(marks).unwrap_or(&Value::Bool(true));
            shown.insert(name.to_owned(), hide(value, marks));
        }
    }
    Value::Object(shown)
}

/// Hides the marked parts of a value. The marks have the same structure as the value; `true` hides all below it.
fn hide(value: &Value, marks: &Value) -> Value {
    match (value, marks) {
        (Value::Null, _) => Value::Null,
        (_, Value::Bool(true)) => HIDDEN.into(),
        (Value::Object(fields), Value::Object(marks)) => {
            let hidden = |(name, value): (&String, &Value)| {
                (name.clone(), hide(value, marks.get(name).unwrap_or(&Value::Bool(false))))
            };
            Value::Object(fields.iter().map(hidden).collect())
        }
        (Value::Array(items), Value::Array(marks)) => {
            let hidden = |(place, value): (usize, &Value)| hide(value, marks.get(place).unwrap_or(&Value::Bool(false)));
            Value::Array(items.iter().enumerate().map(hidden).collect())
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::make_same_changes;

    #[test]
    fn moves_and_imports_stay_in_a_plan_that_is_too_large_for_its_values() {
        let plan = json!({"resource_changes": [
            {"address": "a.b", "previous_address": "a.a", "change": {"actions": ["no-op"], "after": "large"}},
            {"address": "a.c", "change": {"actions": ["no-op"], "importing": {"id": "7"}}},
            {"address": "a.d", "change": {"actions": ["no-op"]}},
        ]});
        let shown = read(plan.to_string().as_bytes()).unwrap();
        assert_eq!(shown.summary.to_string(), "1 moved, 1 imported");
        let short = json!({"resource_changes": without_values(&shown.changes)}).to_string();
        assert_eq!(ResourceChange::of_plan(&short), shown.resources);
        assert!(!short.contains("after"), "{short}");
    }

    #[test]
    fn plans_are_compared_by_what_they_change() {
        let plan = |id: &str, uptime: u64, port: u64| {
            let side = |port| json!({"id": id, "uptime": uptime, "port": port});
            json!({"resource_changes": [{"address": "a.b", "change": {"before": side(80), "after": side(port)}}]})
                .to_string()
        };
        assert!(make_same_changes(&plan("i", 1, 443), &plan("i", 2, 443)));
        assert!(!make_same_changes(&plan("i", 1, 443), &plan("i", 1, 444)));
        assert!(!make_same_changes(&plan("i", 1, 443), &plan("j", 1, 443)));
        assert!(!make_same_changes(r#"{"left_out": "a"}"#, r#"{"left_out": "b"}"#));
    }

    #[test]
    fn a_plan_is_counted_as_terraform_counts_and_its_secrets_are_not_shown() {
        let change = |actions: &[&str], before: Value, after: Value| {
            let marks = json!({"password": true, "list": [false, {"key": true}]});
            json!({"address": "a.b", "type": "a", "values": "x", "change": {
                "actions": actions, "before": before, "after": after, "before_sensitive": false, "after_sensitive": marks,
            }})
        };
        let after = json!({"password": "hunter2", "list": ["plain", {"key": "hunter3"}], "size": 3});
        let plan = json!({
            "format_version": "1.2",
            "variables": {"token": {"value": "hunter4"}},
            "prior_state": {"values": "hunter5"},
            "resource_changes": [
                change(&["create"], Value::Null, after),
                change(&["delete", "create"], json!({"size": 1}), json!({"size": 2})),
                change(&["update"], json!({"size": 1}), json!({"size": 2})),
                change(&["no-op"], json!({"size": 9}), json!({"size": 9})),
                change(&["read"], Value::Null, json!({})),
            ],
            "output_changes": {
                "a": {"actions": ["no-op"], "before": 1, "after": 1},
                "b": {"actions": ["create"], "before": null, "after": "hunter6", "after_sensitive": true},
                "c": {"actions": ["create"], "before": null, "after": "hunter7"},
            },
        });
        let shown = read(plan.to_string().as_bytes()).unwrap();
        assert_eq!(shown.summary, Summary { add: 2, change: 1, destroy: 1, outputs: 2, ..Summary::default() });
        assert_eq!(shown.summary.to_string(), "+2 ~1 -1");
        let text = shown.changes.to_string();
        assert!(!text.contains("hunter"), "{text}");
        let first = &shown.changes["resource_changes"][0];
        assert_eq!(
            first["change"]["after"],
            json!({"password": HIDDEN, "list": ["plain", {"key": HIDDEN}], "size": 3})
        );
        assert_eq!(shown.changes["resource_changes"].as_array().map(Vec::len), Some(3));
        assert_eq!(Summary { outputs: 1, ..Summary::default() }.to_string(), "+0 ~0 -0, 1 output");
        assert!(read(b"Error: no").is_err());
    }
}
