//! Output while there is no leader: the last known tasks and their age.

use chrono::{DateTime, FixedOffset};
use quorate_api::bodies::ClusterTasksBody;

use super::time;

/// Describes the age of a stale response and why it is stale. Returns `None` if the leader served the response.
pub(super) fn describe_age(tasks: &ClusterTasksBody, reason: &str, now: DateTime<FixedOffset>) -> Option<String> {
    let since = time::parse(tasks.stale_since.as_deref()?, &now)?;
    let (cached_at, elapsed) = (time::format_time(since, now), time::format_duration(now - since));
    Some(format!("cached on {} at {cached_at} ({elapsed} ago): {reason}", tasks.answered_by))
}
