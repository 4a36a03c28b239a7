//! Output while there is no leader: the last known tasks and their age.

use quorate_api::bodies::ClusterTasksBody;

use super::time;
use crate::cli::time::LocalTime;

/// Describes the age of a stale response and why it is stale. Returns `None` if the leader served the response.
pub(super) fn describe_age(tasks: &ClusterTasksBody, reason: &str, now: LocalTime) -> Option<String> {
    let since = time::parse(tasks.stale_since.as_deref()?)?;
    let (cached_at, elapsed) = (time::format_time(since, now), time::format_duration(now.timestamp - since));
    Some(format!("cached on {} at {cached_at} ({elapsed} ago): {reason}", tasks.answered_by))
}
