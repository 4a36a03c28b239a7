//! Decides which events a task's history keeps.
//!
//! The latest [`EVENTS_MAX`] events always stay, because the backoff, `park_after` and CTS's status are computed from
//! them. So do the latest [`EVENTS_MAX`] that are not repeated, so that neither an outage nor a health check with changing
//! output erases the changes that preceded it.

use std::collections::VecDeque;

use super::Trigger;
use super::report::{EVENTS_MAX, RunEvent, RunResult};

/// Drops the events that the history does not keep. `events` is ordered latest first.
pub(crate) fn drop_old_events(events: &mut VecDeque<RunEvent>) {
    // It tells which revision the device has, and which agent could apply it.
    let last_applied = events.iter().position(|event| event.result == RunResult::Success && !event.is_skipped);
    let mut distinct_count = 0;
    let mut is_kept = Vec::with_capacity(events.len());
    for (index, event) in events.iter().enumerate() {
        let is_repeated = events
            .get(index + 1)
            .is_some_and(|previous| is_repeated_failure(event, previous) || is_repeated_success(event, previous));
        is_kept
            .push(index < EVENTS_MAX || distinct_count < EVENTS_MAX && (!is_repeated || last_applied == Some(index)));
        distinct_count += usize::from(!is_repeated);
    }
    let mut is_kept = is_kept.into_iter();
    events.retain(|_| is_kept.next() == Some(true));
}

fn is_repeated_failure(event: &RunEvent, previous: &RunEvent) -> bool {
    event.needs_retry()
        && previous.needs_retry()
        && event.input_changes.as_ref().is_none_or(|changes| changes.is_only_noise())
}

/// Unlike a failure, a success whose changes are unknown may have changed the device.
fn is_repeated_success(event: &RunEvent, previous: &RunEvent) -> bool {
    // Only a module has a revision ID.
    let is_command = event.revision.is_none();
    let is_routine = match Trigger::parse(&event.trigger) {
        // A scheduled command, such as a backup, does its work with the same inputs.
        Some(Trigger::Schedule) => !is_command,
        trigger => trigger.is_some_and(|trigger| trigger.is_condition_change() || trigger == Trigger::After),
    };
    let has_same_inputs = event.input_changes.as_ref().map_or(event.is_skipped, |changes| changes.is_only_noise());
    let has_same_resources = event
        .resources
        .as_ref()
        .map_or(event.is_skipped || is_command, |resources| resources.changes.is_empty() && resources.omitted == 0);
    event.result == RunResult::Success
        && previous.result == RunResult::Success
        && is_routine
        && event.tickets.is_empty()
        && has_same_inputs
        && has_same_resources
}

#[cfg(test)]
mod tests;
