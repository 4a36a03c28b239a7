//! Output while there is no leader: the last known tasks and their age.

use chrono::{DateTime, FixedOffset};

use super::time;
use crate::api::bodies::ClusterTasksBody;

/// The age of the answer as text; `None`: it is the leader's.
pub(super) fn age(tasks: &ClusterTasksBody, now: DateTime<FixedOffset>) -> Option<String> {
    let since = time::parse(tasks.stale_since.as_deref()?, &now)?;
    let (moment, span) = (time::moment(since, now), time::span(now - since));
    Some(format!("as {} knew them last, at {moment} ({span} ago): nobody leads, so nothing runs", tasks.answered_by))
}
