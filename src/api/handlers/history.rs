//! `GET /v1/tasks/{name}/history`: the last revisions of a task, and what each has changed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actix_web::http::StatusCode;
use quorate_agent::handle::Handle;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::Role;
use quorate_core::registry::{RevisionOutcome, TaskRevision};
use serde_json::Value;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::time::rfc3339_of_seconds;
use super::{diff, tasks};
use crate::bodies::{DefinitionChange, ListedRevision, RevisionStatus, TaskHistory};

/// Keys with a path, which may differ between two machines without being a change.
const PATH_KEYS: [&str; 2] = ["module", "command"];
/// Changes that the task object exposes under different keys.
const ALIASED_KEYS: [&str; 5] = ["retry", "park", "retry_later", "lost_apply", "rollout"];

pub(crate) async fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let name = call.task()?;
    let task_and_current = context.tasks.revisions.get(&name).and_then(|task| Some((task, task.current()?.number)));
    let (task, current) = task_and_current.ok_or_else(|| ApiError::unknown_task(&name))?;
    let history = &task.revisions;
    let include_diffs = call.flag("diff")? && context.roles.allows_task(Role::Admin, &name);
    let mut revisions = Vec::new();
    for (index, revision) in history.iter().enumerate().rev() {
        let previous = history[..index].iter().rfind(|previous| previous.last_rejection().is_none());
        let status = match revision.number.cmp(&current) {
            Ordering::Equal => RevisionStatus::Current,
            _ if revision.last_rejection().is_some() => RevisionStatus::Rejected,
            Ordering::Greater => RevisionStatus::Candidate,
            Ordering::Less => RevisionStatus::Replaced,
        };
        let diffs = match previous {
            Some(previous) if include_diffs => diff::diff_modules(context.handle, previous, revision).await,
            _ => Vec::new(),
        };
        revisions.push(ListedRevision {
            number: revision.number,
            status: status.into(),
            outcome: task.outcome(revision.number).map_or("unknown", RevisionOutcome::as_str).to_owned(),
            by: revision.author.clone(),
            at: rfc3339_of_seconds(revision.created_at),
            cause: revision.cause.as_str().to_owned(),
            changes: changes(context.handle, previous, revision),
            error: revision.last_rejection().map(|rejection| rejection.reason.clone()),
            message: revision.message.clone(),
            commit: revision.commit.clone(),
            change_id: revision.change_id.clone(),
            diffs,
        });
    }
    Ok(json(StatusCode::OK, &TaskHistory { request_id: call.id(), task: name.to_string(), revisions }))
}

/// Returns the differences between two revisions as a reader sees them, whoever asks: they end up in pipeline logs.
pub(super) fn changes(handle: &Handle, from: Option<&Arc<TaskRevision>>, to: &TaskRevision) -> Vec<DefinitionChange> {
    let Some(from) = from else { return Vec::new() };
    let [old, new] = [&from.spec, &to.spec].map(|spec| {
        let mut object = tasks::reader_object(handle, spec);
        // Each changed template is listed under its own name.
        object["template"] = Value::Array(Vec::new());
        object
    });
    describe_changes(&to.changes_from(from), &old, &new)
}

/// Describes the changes. `names` lists every difference, including files and keys missing from the objects.
fn describe_changes(names: &[String], from: &Value, to: &Value) -> Vec<DefinitionChange> {
    let has_blocks = from["conditions"].is_array() || to["conditions"].is_array();
    let [from, to] = [from, to].map(|task| if has_blocks { values_per_block(task) } else { flatten_values("", task) });
    let keys: BTreeSet<&String> =
        from.keys().chain(to.keys()).filter(|key| from.get(*key) != to.get(*key)).collect_set();
    let has_key = |name: &str| keys.iter().any(|key| *key == name || key.split(['.', '[']).next() == Some(name));
    let value_changes =
        keys.iter().filter(|key| !PATH_KEYS.contains(&key.as_str()) || names.contains(key)).map(|key| {
            let [from, to] = diff::diff_values(from.get(*key), to.get(*key));
            DefinitionChange { name: (*key).clone(), from, to }
        });
    let other_names = names.iter().filter(|name| !has_key(name) && !ALIASED_KEYS.contains(&name.as_str()));
    value_changes.chain(other_names.map(|name| DefinitionChange { name: name.clone(), from: None, to: None })).collect()
}

/// Flattens a task like [`flatten_values`], but indexes its `condition` blocks, as in `condition[1].services.names`.
fn values_per_block(task: &Value) -> BTreeMap<String, String> {
    let blocks = task["conditions"].as_array().map_or(std::slice::from_ref(&task["condition"]), Vec::as_slice);
    let mut values = flatten_values("", task);
    values.retain(|key, _| !matches!(key.split('.').next(), Some("condition" | "conditions")));
    for (index, block) in blocks.iter().enumerate() {
        values.extend(flatten_values(&format!("condition[{index}]"), block));
    }
    values
}

/// Flattens an object into its non-empty values, keyed by dotted path.
fn flatten_values(path: &str, value: &Value) -> BTreeMap<String, String> {
    let text = match value {
        Value::Object(fields) => {
            let dot = if path.is_empty() { "" } else { "." };
            return fields
                .iter()
                .flat_map(|(key, value)| flatten_values(&format!("{path}{dot}{key}"), value))
                .collect_map();
        }
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => String::new(),
        other => other.to_string(),
    };
    (!text.is_empty()).then(|| (path.to_owned(), text)).into_iter().collect_map()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_are_compared_per_block_and_key() {
        let block = |datacenter: &str| json!({"services": {"datacenter": datacenter}});
        let pool = |second| json!({"condition": block("ams"), "conditions": [block("ams"), block(second)]});
        for (before, from) in [(pool("fra"), Some("fra".to_owned())), (json!({"condition": block("ams")}), None)] {
            let name = "condition[1].services.datacenter".to_owned();
            let expected = DefinitionChange { name, from, to: Some("lon".to_owned()) };
            assert_eq!(describe_changes(&["condition".to_owned()], &before, &pool("lon")), [expected]);
        }
    }
}
