//! Checks a revision's first plan in a new location. The same revision with the same inputs should change nothing.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::{PlannedResource, TerraformPlan};
use crate::ids::ResourceId;

/// Returns the resources that a plan deletes without replacing. If the resources of the last successful apply are known,
/// only those count: a later attempt created the others for its own inputs, so any other inputs may delete them.
pub fn deleted_resources<'a>(plan: &'a TerraformPlan, applied: Option<&BTreeSet<ResourceId>>) -> BTreeSet<&'a str> {
    let was_applied = |resource: &PlannedResource| {
        applied.zip(resource.kind.as_ref().zip(resource.name.as_ref())).is_none_or(|(applied, (kind, name))| {
            applied.contains(&ResourceId::new(resource.module_address.as_deref(), kind, name, resource.index.as_ref()))
        })
    };
    // A deposed object is left over from an earlier replacement.
    addresses(plan, |it| it.change.actions == ["delete"] && it.deposed.is_none() && was_applied(it))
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
        assert_eq!(deleted_resources(&plan, None), ["gone"].into());
        assert_eq!(changed_by_module_path(&plan, &[("/new/part".to_owned(), "part".to_owned())]), ["zip"].into());
    }

    #[test]
    fn only_deletions_of_applied_resources_count() {
        let deleted = |address, module, index| json!({"address": address, "module_address": module, "type": "t", "name": "n", "index": index, "change": {"actions": ["delete"]}});
        let changes = json!([
            deleted("escaped", "module.a", json!("${é}")),
            deleted("single", "module.a.module.b[0]", Value::Null),
            deleted("other key", "module.a", json!("0")),
            deleted("other module", "module.a.module.b[1]", Value::Null),
        ]);
        let plan = TerraformPlan::from_json(json!({"resource_changes": changes}).to_string()).unwrap();
        let ids = [
            ResourceId::new(Some("module.a"), "t", "n", Some(&json!("${é}"))),
            ResourceId::new(Some("module.a"), "t", "n", Some(&json!(0))),
            ResourceId::new(Some("module.a.module.b[0]"), "t", "n", None),
        ];
        assert_eq!(deleted_resources(&plan, Some(&ids.into())), ["escaped", "single"].into());
        assert_eq!(deleted_resources(&plan, None).len(), 4);
    }
}
