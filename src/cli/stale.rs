//! Output while there is no leader: the last known tasks and their age.

use chrono::{DateTime, FixedOffset};
use quorate_api::bodies::{Cluster, ClusterTasksBody};
use quorate_api::endpoints::GET_CLUSTER;

use super::client::Client;
use super::time;

/// If the response is stale, queries the agent for the leader that it knows.
pub(super) fn unresponsive_leader(client: &Client, tasks: &ClusterTasksBody) -> Option<String> {
    tasks.stale_since.as_ref().and_then(|_| client.fetch::<Cluster>(GET_CLUSTER).ok()?.leader)
}

/// Describes the age of a stale response, or returns `None` if the leader served it. `leader` is a known leader that
/// did not respond.
pub(super) fn describe_age(
    tasks: &ClusterTasksBody,
    leader: Option<&str>,
    now: DateTime<FixedOffset>,
) -> Option<String> {
    let since = time::parse(tasks.stale_since.as_deref()?, &now)?;
    let (cached_at, elapsed) = (time::format_time(since, now), time::format_duration(now - since));
    let reason = leader.map_or_else(
        || "there is no leader, so no tasks run".to_owned(),
        |id| format!("the leader {id} is not responding"),
    );
    Some(format!("cached on {} at {cached_at} ({elapsed} ago): {reason}", tasks.answered_by))
}
