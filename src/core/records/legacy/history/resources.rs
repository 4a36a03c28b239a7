//! The resources that a task's latest runs changed, and its drifted resources.
//!
//! Counts and addresses are in separate registers, and the counts go back further.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::run_details::id_prefix;
use super::{DRIFTED_RESOURCES, RESOURCE_COUNTS, RESOURCE_NAMES};
use crate::records::Values;
use crate::resource_changes::{ChangeSummary, ResourceChanges};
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

/// Adds the drifted resources to a drift result. Ignores those from a different check.
pub(super) fn add_to_drift(task: &str, mut drift: DriftState, values: &Values) -> DriftState {
    if let Some(finding) = &mut drift.detected {
        let stored = DRIFTED_RESOURCES.get(values, task).filter(|stored| stored.run == id_prefix(finding.run));
        finding.resources = stored.map(|stored| Arc::new(stored.resources));
    }
    drift
}
