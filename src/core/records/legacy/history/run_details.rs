//! Additional data about the runs of a task: changed inputs, executors, and revisions. Each has its
//! own register, so that older agents can still read the events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::Entry;
use quorate_proto::{MemberId, codec};

use super::{INPUT_CHANGES, RUN_EXECUTORS, RUN_REVISIONS};
use crate::records::Values;
use crate::revision::RevisionId;
use crate::task::report::RunEvent;
use crate::task::{ChangedKind, InputChange, InputChanges, RunId, SavedHistory};

/// Maximum size of a run detail register in bytes, before encryption. The latest runs take priority.
pub(super) const REGISTER_SIZE_MAX: usize = 1536;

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
    fn from_event(event: &RunEvent) -> Option<Self> {
        let changed = event.input_changes.as_deref()?;
        let kind = |kind: ChangedKind| ChangedKind::ALL.iter().position(|candidate| *candidate == kind);
        let encode_change = |change: &InputChange| {
            let kind = u8::try_from(kind(change.kind)?).ok()?;
            Some((kind, change.name.clone(), change.added, change.removed, change.changed))
        };
        Some(Self {
            run: event.id,
            names: changed.names.iter().filter_map(encode_change).collect(),
            more: changed.omitted_names,
        })
    }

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

/// Returns the write for the changed inputs of as many recent runs as fit, or `None` if the latest run has none.
pub(super) fn input_changes_entry(task: &str, saved_history: &SavedHistory) -> Option<Entry> {
    // Only the latest event can be new.
    saved_history.events.front()?.input_changes.as_ref()?;
    let (mut items, mut size) = (Vec::new(), 0);
    for stored in saved_history.events.iter().filter_map(StoredChanges::from_event) {
        size += codec::encode(&stored).map_or(usize::MAX, |bytes| bytes.len());
        if size > REGISTER_SIZE_MAX {
            break;
        }
        items.push(stored);
    }
    Some(INPUT_CHANGES.put(task, &items))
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
    pub(super) runs: Vec<([u8; 8], u8, Option<i32>)>,
}

pub(super) fn id_prefix(run: RunId) -> [u8; 8] {
    let (mut prefix, id) = ([0; 8], run.into_bytes());
    prefix.copy_from_slice(&id[..8]);
    prefix
}

impl StoredExecutors {
    /// Collects the executors of as many recent runs as fit.
    pub(super) fn from_events(events: &VecDeque<RunEvent>) -> Self {
        /// Bytes per run: the ID prefix, an index, an option tag, and an exit code of at most 255.
        const RUN_SIZE: usize = 8 + 1 + 1 + 3;
        let (mut executors, mut size) = (Self::default(), 0);
        for event in events {
            let Some(agent) = &event.agent else { continue };
            let existing = executors.agents.iter().position(|existing| existing == agent);
            size += RUN_SIZE + if existing.is_none() { agent.as_str().len() + 1 } else { 0 };
            let agent_index = existing.unwrap_or(executors.agents.len());
            if size > REGISTER_SIZE_MAX {
                break;
            }
            let Ok(agent_index) = u8::try_from(agent_index) else { break };
            if existing.is_none() {
                executors.agents.push(agent.clone());
            }
            executors.runs.push((id_prefix(event.id), agent_index, event.exit_code));
        }
        executors
    }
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

impl StoredRevisions {
    /// Collects the runs' revisions. Returns `None` if the latest run has none, because there is nothing new to write.
    pub(super) fn from_events(events: &VecDeque<RunEvent>) -> Option<Self> {
        events.front()?.revision?;
        Some(Self(events.iter().filter_map(|event| Some((id_prefix(event.id), event.revision?))).collect()))
    }
}

/// Adds the revisions to the events.
pub(super) fn add_revisions(task: &str, events: &mut VecDeque<RunEvent>, values: &Values) {
    let Some(StoredRevisions(revisions)) = RUN_REVISIONS.get(values, task) else { return };
    let by_run: BTreeMap<[u8; 8], RevisionId> = revisions.into_iter().collect_map();
    for event in events {
        event.revision = by_run.get(&id_prefix(event.id)).copied();
    }
}
