//! Warns when a schedule in local time would move with the leadership.

use std::collections::BTreeMap;

use crate::api::bodies::{Cluster, ClusterTasksBody, MemberHealthBody};
use crate::api::endpoints::{GET_CLUSTER, GET_TASKS};
use crate::cli::client::Client;

/// Asks the members only if a task has a schedule. `None`: there is nothing to say, or it is not known.
pub(super) fn warning(client: &Client, cluster: &Cluster, tasks: &ClusterTasksBody) -> Option<String> {
    if !cluster.details.as_ref()?.high_availability || tasks.tasks.iter().all(|task| task.next_run.is_none()) {
        return None;
    }
    let full: Cluster = client.fetch(GET_CLUSTER.with("full", true)).ok()?;
    let mut members = full.details?.vitals;
    // A witness never leads.
    members.retain(|id, _| !full.members.iter().any(|member| member.id == *id && member.is_witness()));
    let zones = differing(&members)?;
    let definitions = client.call(GET_TASKS).ok()?;
    let is_local = |task: &&serde_json::Value| {
        task["condition"].get("schedule").is_some_and(|schedule| schedule.get("timezone").is_none())
    };
    let local = definitions["tasks"].as_array()?.iter().filter(is_local).filter_map(|task| task["name"].as_str());
    let local: Vec<&str> = local.collect();
    (!local.is_empty()).then(|| {
        let tasks = local.join(", ");
        format!("agents differ in their time zone ({zones}); set `timezone`, or these schedules move with the leader: {tasks}")
    })
}

/// Each member with its zone, unless their clocks always show the same time.
fn differing(members: &BTreeMap<String, MemberHealthBody>) -> Option<String> {
    let known = || members.iter().filter_map(|(id, it)| Some((id, it.timezone.as_ref()?, &it.utc_offsets)));
    let (.., first) = known().next()?;
    let all = || known().map(|(id, zone, _)| format!("{id} {zone}")).collect::<Vec<_>>().join(", ");
    known().any(|(.., offsets)| offsets != first).then(all)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn zones_differ_by_their_offsets_and_not_by_their_names() {
        let member = |zone: &str, offset: i32| json!({"health_score": 0, "timezone": zone, "utc_offsets": [offset]});
        let with = |other| {
            let members = json!({"a": member("UTC", 0), "b": other, "old": {"health_score": 0}});
            differing(&serde_json::from_value(members).unwrap())
        };
        assert_eq!(with(member("Etc/UTC", 0)), None);
        assert_eq!(with(member("Asia/Tokyo", 32_400)).as_deref(), Some("a UTC, b Asia/Tokyo"));
    }
}
