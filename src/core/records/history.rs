//! Reads and writes task histories.
//!
//! `history/<task>` is written after every run. It holds at most [`MAX_HEAD_EVENTS`] events, so that it is usually small
//! enough to store inline. When it is full, its events move to `events/<task>`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};

use super::{
    APPLIED_INSTANCES, HISTORY, INPUT_HASHES, OLDER_EVENTS, Register, Undecodable, Values, concat_registers, json,
    legacy,
};
use crate::definition::Fingerprint;
use crate::extensible::{UnknownFields, is_default};
use crate::task::drift::DriftState;
use crate::task::report::RunEvent;
use crate::task::retention::drop_old_events;
use crate::task::{LastSuccess, SavedHistory, TaskName};

/// The registers that [`read`] needs.
pub const REGISTERS: &[Register] = &concat_registers::<{ 4 + legacy::history::REGISTERS.len() }>(
    &[HISTORY, OLDER_EVENTS.register, APPLIED_INSTANCES.register, INPUT_HASHES.register],
    legacy::history::REGISTERS,
);
/// Maximum number of events in `history/<task>`.
const MAX_HEAD_EVENTS: u64 = 8;
/// Maximum total number of resources listed in older events. The rest are only counted, because a new leader loads
/// every event.
const MAX_OLDER_RESOURCES: usize = 200;

/// The value of `history/<task>`. Generic so that it can be serialized from borrowed events.
#[derive(Serialize, Deserialize)]
struct HistoryHead<Event> {
    history: HistorySummary,
    events: Vec<Event>,
}

/// The fields of `history/<task>` other than events.
#[derive(Serialize, Deserialize)]
struct HistorySummary {
    count: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    last_success: Option<Fingerprint>,
    #[serde(default, skip_serializing_if = "is_default")]
    drift: Option<DriftState>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// How much of a history is persisted, so that a write can skip the unchanged parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PersistedHistory {
    /// The task has no stored history.
    #[default]
    Nothing,
    /// This many events are stored in the current format.
    Events(u64),
    /// The history is in a legacy format, whose registers the next write deletes.
    Legacy,
}

/// Returns the writes that persist a changed history.
pub fn entries(task: &str, saved_history: &SavedHistory, persisted: &mut PersistedHistory) -> Vec<Entry> {
    let mut entries = Vec::new();
    if *persisted == PersistedHistory::Legacy {
        entries.extend(legacy::history::REGISTERS.iter().map(|register| Entry::new(register.key(task), None)));
    }
    let stored_count = if let PersistedHistory::Events(count) = *persisted { count } else { 0 };
    entries.extend(event_entries(task, saved_history, stored_count));
    *persisted = PersistedHistory::Events(saved_history.count);
    entries.extend(super::applied::entries_after_run(task, saved_history));
    entries
}

/// Returns the writes for the events, of which `stored_count` are already persisted. The split between recent and older
/// events depends only on the total count, so all leaders agree on it.
fn event_entries(task: &str, saved_history: &SavedHistory, stored_count: u64) -> Vec<Entry> {
    let older_count = saved_history.count.saturating_sub(1) / MAX_HEAD_EVENTS * MAX_HEAD_EVENTS;
    let recent_count = usize::try_from(saved_history.count - older_count).unwrap_or(1);
    let history = HistorySummary {
        count: saved_history.count,
        last_success: saved_history.last_success.fingerprint,
        drift: saved_history.drift.clone(),
        unknown: saved_history.unknown.clone(),
    };
    let head = HistoryHead { history, events: saved_history.events.iter().take(recent_count).collect() };
    let mut entries = vec![Entry::new(HISTORY.key(task), Some(json::encode(&head)))];
    if older_count > 0 && stored_count <= older_count {
        let mut events: Vec<RunEvent> = saved_history.events.iter().skip(recent_count).cloned().collect();
        let mut names_left = MAX_OLDER_RESOURCES;
        for resources in events.iter_mut().filter_map(|event| event.resources.as_mut()) {
            if resources.changes.len() > names_left {
                *resources = Arc::new((**resources).clone().truncated(names_left));
            }
            names_left -= resources.changes.len();
        }
        entries.push(OLDER_EVENTS.put(task, &events));
    }
    entries
}

/// Reads each task's history from `values`, along with how it is stored.
pub fn read(
    values: &Values,
    undecodable: &mut Undecodable,
) -> (BTreeMap<TaskName, SavedHistory>, BTreeMap<TaskName, PersistedHistory>) {
    let mut older_by_task = OLDER_EVENTS.decode_all(values, undecodable);
    legacy::history::find_undecodable(values, undecodable);
    let mut histories = BTreeMap::new();
    let mut persisted = BTreeMap::new();
    for (task, value) in HISTORY.scan(values) {
        let saved_history = if let Some(HistoryHead { history, events }) = json::decode::<HistoryHead<RunEvent>>(value)
        {
            persisted.insert(task.into(), PersistedHistory::Events(history.count));
            let older_events = if history.count > MAX_HEAD_EVENTS {
                older_by_task.remove(task).unwrap_or_default()
            } else {
                Vec::new()
            };
            // The registers are not read atomically, so these events may have moved to the older register in between.
            let overlap_index =
                events.last().and_then(|last| older_events.iter().position(|event| event.id == last.id));
            let older_events = older_events.into_iter().skip(overlap_index.map_or(0, |index| index + 1));
            let mut events = events.into_iter().chain(older_events).collect();
            drop_old_events(&mut events);
            SavedHistory {
                events,
                count: history.count,
                last_success: LastSuccess { fingerprint: history.last_success, ..LastSuccess::default() },
                drift: history.drift,
                unknown: history.unknown,
                ..SavedHistory::default()
            }
        } else if let Some(saved_history) = legacy::history::read(task, value, values) {
            persisted.insert(task.into(), PersistedHistory::Legacy);
            saved_history
        } else {
            undecodable.insert(task.into(), HISTORY.key(task));
            continue;
        };
        histories.insert(task.into(), saved_history);
    }
    super::applied::read_after_run(&mut histories, values, undecodable);
    (histories, persisted)
}

/// Returns all histories that can be decoded.
pub fn all(values: &Values) -> BTreeMap<TaskName, SavedHistory> {
    read(values, &mut Undecodable::new()).0
}

#[cfg(test)]
pub(super) mod tests;
