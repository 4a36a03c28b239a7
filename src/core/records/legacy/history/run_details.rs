//! Additional data about the runs of a task: changed inputs, executors, and revisions. Each has its own register.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::{INPUT_CHANGES, RUN_EXECUTORS, RUN_REVISIONS};
use crate::records::Values;
use crate::revision::RevisionId;
use crate::task::report::RunEvent;
use crate::task::{ChangedKind, InputChange, InputChanges, RunId};

/// The changed inputs of one run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredChanges {
    run: RunId,
    /// The kind's index in [`ChangedKind::ALL`], the name, and the added, removed and changed counts.
    names: Vec<(u8, String, u32, u32, u32)>,
    more: u32,
}

impl StoredChanges {
    fn into_changes(self) -> InputChanges {
        let name = |(kind, name, added, removed, changed): (u8, String, u32, u32, u32)| {
            let kind = *ChangedKind::ALL.get(usize::from(kind))?;
            Some(InputChange { kind, name, added, removed, changed })
        };
        InputChanges {
            names: self.names.into_iter().filter_map(name).collect(),
            omitted_names: self.more,
            ..InputChanges::default()
        }
    }
}

/// Adds the changed inputs to the events.
pub(super) fn add_changes(task: &str, events: &mut VecDeque<RunEvent>, values: &Values) {
    let Some(stored_changes) = INPUT_CHANGES.get(values, task) else { return };
    let mut by_run: BTreeMap<RunId, StoredChanges> =
        stored_changes.into_iter().map(|stored| (stored.run, stored)).collect_map();
    for event in events {
        event.input_changes = by_run.remove(&event.id).map(|stored| Arc::new(stored.into_changes()));
    }
}

/// The executors of runs, and the exit codes of their last processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredExecutors {
    agents: Vec<MemberId>,
    /// Per run: the ID prefix, the agent's index in `agents`, and the exit code.
    runs: Vec<([u8; 8], u8, Option<i32>)>,
}

pub(super) fn id_prefix(run: RunId) -> [u8; 8] {
    let (mut prefix, id) = ([0; 8], run.into_bytes());
    prefix.copy_from_slice(&id[..8]);
    prefix
}

/// Adds the executors to the events.
pub(super) fn add_executors(task: &str, events: &mut VecDeque<RunEvent>, values: &Values) {
    let Some(StoredExecutors { agents, runs }) = RUN_EXECUTORS.get(values, task) else { return };
    let runs: BTreeMap<[u8; 8], (u8, Option<i32>)> =
        runs.into_iter().map(|(run, agent_index, code)| (run, (agent_index, code))).collect_map();
    for event in events {
        if let Some((agent_index, code)) = runs.get(&id_prefix(event.id)) {
            (event.agent, event.exit_code) = (agents.get(usize::from(*agent_index)).cloned(), *code);
        }
    }
}

/// The revisions of recent runs, keyed by run ID prefix.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredRevisions(Vec<([u8; 8], RevisionId)>);

/// Adds the revisions to the events.
pub(super) fn add_revisions(task: &str, events: &mut VecDeque<RunEvent>, values: &Values) {
    let Some(StoredRevisions(revisions)) = RUN_REVISIONS.get(values, task) else { return };
    let by_run: BTreeMap<[u8; 8], RevisionId> = revisions.into_iter().collect_map();
    for event in events {
        event.revision = by_run.get(&id_prefix(event.id)).copied();
    }
}
