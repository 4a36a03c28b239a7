//! Checks a revision's first plan in a new location. The same revision with the same inputs should change nothing.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::{PlannedResource, TerraformPlan};

/// Returns the resources that a plan deletes without replacing.
pub fn deleted_resources(plan: &TerraformPlan) -> BTreeSet<&str> {
    // A deposed object is left over from an earlier replacement.
    addresses(plan, |it| it.change.actions == ["delete"] && it.deposed.is_none())
}

/// Returns the resources that a plan changes because a module's path changed. Each entry of `paths` pairs a
/// `path.module` value with its suffix that is the same on all agents.
pub fn changed_by_module_path<'a>(plan: &'a TerraformPlan, paths: &[(String, String)]) -> BTreeSet<&'a str> {
    addresses(plan, |resource| {
        // Each agent writes its own local files.
        let is_file = resource.kind.as_ref().is_some_and(|name| name.starts_with("local_"));
        !is_file && has_moved(&resource.change.before, &resource.change.after, paths)
    })
}

fn addresses(plan: &TerraformPlan, predicate: impl Fn(&PlannedResource) -> bool) -> BTreeSet<&str> {
    plan.managed_resources()
        .filter(|resource| predicate(resource))
        .map(|resource| resource.address.as_str())
        .collect_set()
}

fn has_moved(before: &Value, after: &Value, paths: &[(String, String)]) -> bool {
    match (before, after) {
        (Value::String(before), Value::String(after)) => paths.iter().any(|(local_path, suffix)| {
            after.contains(local_path) && !before.contains(local_path) && before.contains(suffix)
        }),
        (Value::Array(before), Value::Array(after)) => before.iter().zip(after).any(|(a, b)| has_moved(a, b, paths)),
        (Value::Object(before), _) => before.iter().any(|(name, value)| has_moved(value, &after[name], paths)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_plain_deletions_and_changed_paths_are_found() {
        let replaced = |before, after| json!({"actions": ["delete", "create"], "before": {"a": [before]}, "after": {"a": [after]}});
        let changes = json!([
            {"address": "gone", "change": {"actions": ["delete"], "before": {"a": "/old/part"}}},
            {"address": "rest", "deposed": "1a", "change": {"actions": ["delete"]}},
            {"address": "clock", "change": replaced("/new/part/1", "/new/part/2")},
            {"address": "zip", "change": replaced("/old/part/x.zip", "/new/part/x.zip")},
            {"address": "file", "type": "local_file", "change": replaced("/old/part/x", "/new/part/x")},
        ]);
        let plan = TerraformPlan::from_json(json!({"resource_changes": changes}).to_string()).unwrap();
        assert_eq!(deleted_resources(&plan), ["gone"].into());
        assert_eq!(changed_by_module_path(&plan, &[("/new/part".to_owned(), "part".to_owned())]), ["zip"].into());
    }
}
