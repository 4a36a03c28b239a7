//! Warns when a leader change would shift a schedule that uses local time.

use super::format_names;
use crate::bodies::{AttentionKind, Cluster, ProblemBody, Subject, TaskObject};

/// Whether the list depends on the definitions of the tasks, which are costly to read.
pub fn needs_definitions(cluster: &Cluster) -> bool {
    describe_mismatch(cluster).is_some()
}

pub(super) fn problem(cluster: &Cluster, definitions: &[TaskObject]) -> Option<ProblemBody> {
    let zones = describe_mismatch(cluster)?;
    let uses_local_time = |task: &&TaskObject| {
        task.0["condition"].get("schedule").is_some_and(|schedule| schedule.get("timezone").is_none())
    };
    let local_time_tasks: Vec<&str> =
        definitions.iter().filter(uses_local_time).filter_map(|task| task.0["name"].as_str()).collect();
    if local_time_tasks.is_empty() {
        return None;
    }
    let text = format!(
        "agents have different time zones ({zones}); set `timezone`, or these schedules shift when the \
         leader changes: {}",
        format_names(&local_time_tasks)
    );
    Some(ProblemBody::warning(AttentionKind::TimeZones, Subject::cluster(), text))
}

/// Lists each non-witness agent with its time zone, unless their UTC offsets always match.
fn describe_mismatch(cluster: &Cluster) -> Option<String> {
    let member_health = &cluster.details.as_ref()?.vitals;
    let agents = cluster.members.iter().filter(|member| !member.is_witness());
    let agent_zones: Vec<_> = agents
        .filter_map(|member| {
            let health = member_health.get(&member.id)?;
            Some((format!("{} {}", member.id, health.timezone.as_ref()?), &health.utc_offsets))
        })
        .collect();
    let (_, first_offsets) = agent_zones.first()?;
    let zones: Vec<&String> = agent_zones.iter().map(|(zone, _)| zone).collect();
    agent_zones.iter().any(|(_, offsets)| offsets != first_offsets).then(|| format_names(&zones))
}
