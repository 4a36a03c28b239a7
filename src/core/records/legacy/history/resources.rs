//! The resources that a task's latest runs changed, and its drifted resources.
//!
//! Counts and addresses use separate registers, so that long addresses do not evict the counts of older runs.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec::{self, Wire};
use quorate_proto::message::Entry;

use super::run_details::{REGISTER_SIZE_MAX, id_prefix};
use super::{DRIFTED_RESOURCES, RESOURCE_COUNTS, RESOURCE_NAMES};
use crate::records::Values;
use crate::resource_changes::{ChangeSummary, ResourceChanges};
use crate::task::SavedHistory;
use crate::task::drift::DriftState;
use crate::task::report::RunEvent;

/// The resource change counts of one run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredCounts {
    run: [u8; 8],
    summary: ChangeSummary,
    /// The total number of changes.
    changes: u64,
}

/// The resources of one run or drift check.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredResources {
    run: [u8; 8],
    resources: ResourceChanges,
}

/// Returns the writes for a changed history.
pub(super) fn entries(task: &str, saved_history: &SavedHistory) -> Vec<Entry> {
    let runs =
        || saved_history.events.iter().filter_map(|event| Some((id_prefix(event.id), event.resources.as_deref()?)));
    let counts = runs().map(|(run, it)| StoredCounts {
        run,
        summary: it.summary,
        changes: it.omitted.saturating_add(it.changes.len() as u64),
    });
    let names = runs().filter(|(_, it)| !it.changes.is_empty()).map(|(run, it)| truncate_to_fit(run, it));
    let (counts, names) = (take_within_limit(counts), take_within_limit(names));
    let finding = saved_history.drift.as_ref().and_then(|drift| drift.detected.as_ref());
    let drifted = finding.and_then(|finding| {
        Some(StoredResources { run: id_prefix(finding.run), resources: finding.resources.as_deref()?.clone() })
    });
    let entries = [
        (!counts.is_empty()).then(|| RESOURCE_COUNTS.put(task, &counts)),
        (!names.is_empty()).then(|| RESOURCE_NAMES.put(task, &names)),
        drifted.map(|drifted| DRIFTED_RESOURCES.put(task, &drifted)),
    ];
    entries.into_iter().flatten().collect()
}

fn encoded_size<T: Wire>(value: &T) -> usize {
    codec::encode(value).map_or(REGISTER_SIZE_MAX + 1, |bytes| bytes.len())
}

/// Truncates a run's resource list to fit in the register.
fn truncate_to_fit(run: [u8; 8], resources: &ResourceChanges) -> StoredResources {
    let mut stored = StoredResources { run, resources: resources.clone() };
    while encoded_size(&stored) > REGISTER_SIZE_MAX
        && let Some(new_len) = stored.resources.changes.len().checked_sub(1)
    {
        stored.resources = stored.resources.truncated(new_len);
    }
    stored
}

fn take_within_limit<T: Wire>(newest_first: impl Iterator<Item = T>) -> Vec<T> {
    let mut total = 0;
    let items = newest_first.take_while(|stored| {
        total += encoded_size(stored);
        total <= REGISTER_SIZE_MAX
    });
    items.collect()
}

/// Adds the changed resources to the events.
pub(super) fn add_to_events(task: &str, events: &mut VecDeque<RunEvent>, values: &Values) {
    let counts = RESOURCE_COUNTS.get(values, task).into_iter().flatten();
    let counts =
        counts.map(|it| (it.run, ResourceChanges { summary: it.summary, changes: vec![], omitted: it.changes }));
    let mut by_run = counts.collect_map();
    by_run.extend(RESOURCE_NAMES.get(values, task).into_iter().flatten().map(|it| (it.run, it.resources)));
    for event in events {
        event.resources = by_run.remove(&id_prefix(event.id)).map(Arc::new);
    }
}

/// Adds the drifted resources to a drift result. Ignores those from a different check, because an older agent may have
/// been the leader since.
pub(super) fn add_to_drift(task: &str, mut drift: DriftState, values: &Values) -> DriftState {
    if let Some(finding) = &mut drift.detected {
        let stored = DRIFTED_RESOURCES.get(values, task).filter(|stored| stored.run == id_prefix(finding.run));
        finding.resources = stored.map(|stored| Arc::new(stored.resources));
    }
    drift
}
