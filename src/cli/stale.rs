//! Output while there is no leader: the last known tasks and their age.

use chrono::{DateTime, FixedOffset};
use quorate_api::bodies::ClusterTasksBody;

use super::time;

/// The age of the answer as text; `None`: it is the leader's. `leader`: one that is known, but did not answer.
pub(super) fn age(tasks: &ClusterTasksBody, leader: Option<&str>, now: DateTime<FixedOffset>) -> Option<String> {
    let since = time::parse(tasks.stale_since.as_deref()?, &now)?;
    let (moment, span) = (time::moment(since, now), time::span(now - since));
    let why = leader
        .map_or_else(|| "nobody leads, so nothing runs".to_owned(), |id| format!("the leader {id} does not answer"));
    Some(format!("as {} knew them last, at {moment} ({span} ago): {why}", tasks.answered_by))
}
