//! Decides which events a task's history keeps.
//!
//! The latest [`EVENTS_MAX`] events always stay, because the backoff, `park_after` and CTS's status are computed from
//! them. So do the latest [`EVENTS_MAX`] that are not repeated failures, so that an outage does not erase the changes
//! that preceded it.

use std::collections::VecDeque;

use super::report::{EVENTS_MAX, RunEvent};

/// Drops the events that the history does not keep. `events` is ordered latest first.
pub(crate) fn drop_old_events(events: &mut VecDeque<RunEvent>) {
    let mut distinct_count = 0;
    let mut is_kept = Vec::with_capacity(events.len());
    for (index, event) in events.iter().enumerate() {
        let is_distinct = !is_repeated_failure(event, events.get(index + 1));
        distinct_count += usize::from(is_distinct);
        is_kept.push(index < EVENTS_MAX || is_distinct && distinct_count <= EVENTS_MAX);
    }
    let mut is_kept = is_kept.into_iter();
    events.retain(|_| is_kept.next() == Some(true));
}

fn is_repeated_failure(event: &RunEvent, previous: Option<&RunEvent>) -> bool {
    event.is_failure()
        && previous.is_some_and(RunEvent::is_failure)
        && event.input_changes.as_ref().is_none_or(|changes| changes.is_only_noise())
}

#[cfg(test)]
mod tests;
