//! How the last success of a task and its attempts since lie in registers. Their events are in [`super::history`].
//!
//! | register | has | is written |
//! |---|---|---|
//! | `applied/` | the instances of the last success | with each event |
//! | `baseline/` | the instances that come with an inherited state | when a task is removed or renamed |
//! | `sync/` | the desired state of the last success, and a manual edit since | when the comparison changes |
//! | `last-apply/` | the whole inputs of the last success, for executors | at each success of a module |
//! | `seen/` | the names in the inputs of the newest attempt | at its start |
//! | `fed/` | the hashes of those inputs | with each event |
//! | `progress/` | what the other tasks of its chain may rely on | at the start and end of each attempt |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_proto::message::{Entry, VALUE_MAX};

use super::{
    APPLIED, BASELINE, INPUT_HASHES, LAST_APPLY, LastApply, PROGRESS, SEEN, SYNC, SyncRecord, Undecodable, Values,
};
use crate::cluster::{ClusterVersion, Feature};
use crate::rollout::ChainProgress;
use crate::task::{SavedHistory, SeenByQuery, TaskName};

/// The largest value with whole instances. A write that the cluster refuses would stop all later ones.
const SIZE_MAX: usize = VALUE_MAX / 2;

/// The parts of histories that a name can have although no task has run under it.
#[derive(Debug)]
pub(crate) struct Remains {
    baselines: BTreeMap<TaskName, BTreeSet<u64>>,
    seen: BTreeMap<TaskName, SeenByQuery>,
}

impl Remains {
    pub(crate) fn read(values: &Values, undecodable: &mut Undecodable) -> Self {
        Self { baselines: BASELINE.decode_all(values, undecodable), seen: SEEN.decode_all(values, undecodable) }
    }

    /// Completes these histories. A name without one gets one.
    pub(crate) fn add_to(self, histories: &mut BTreeMap<TaskName, SavedHistory>) {
        for (task, baseline) in self.baselines {
            histories.entry(task).or_default().last_success.inherited = Some(baseline);
        }
        for (task, seen) in self.seen {
            histories.entry(task).or_default().attempts.newest.seen = seen;
        }
    }
}

/// Adds to these histories what [`after_run`] has written.
pub(super) fn read_after_run(
    histories: &mut BTreeMap<TaskName, SavedHistory>,
    values: &Values,
    undecodable: &mut Undecodable,
) {
    let mut instances = APPLIED.decode_all(values, undecodable);
    let mut hashes = INPUT_HASHES.decode_all(values, undecodable);
    for (task, history) in histories {
        history.last_success.instances = instances.remove(task).map(BTreeSet::from_iter);
        history.attempts.newest.hashes = hashes.remove(task).map(|stored| Arc::new(stored.read()));
    }
}

/// Adds to these histories what [`sync`] has written. Before cluster version 7 that is nothing.
pub(crate) fn read_sync(
    histories: &mut BTreeMap<TaskName, SavedHistory>,
    values: &Values,
    undecodable: &mut Undecodable,
) {
    let mut records = SYNC.decode_all(values, undecodable);
    for task in records.keys() {
        histories.entry(task.clone()).or_default();
    }
    for (task, history) in histories {
        records.remove(task).unwrap_or_default().add_to(history);
    }
}

/// The progress of each task in a chain.
pub(crate) fn read_progress(values: &Values, undecodable: &mut Undecodable) -> BTreeMap<TaskName, ChainProgress> {
    PROGRESS.decode_all(values, undecodable)
}

/// The writes that go with a new event.
pub(super) fn after_run(task: &str, history: &SavedHistory) -> Vec<Entry> {
    let mut entries = Vec::new();
    if let Some(hashes) = history.attempts.newest.hashes.as_deref() {
        entries.push(INPUT_HASHES.put(task, &hashes.into()));
    }
    if let Some(instances) = &history.last_success.instances {
        entries.push(APPLIED.put(task, &instances.iter().copied().collect()));
    }
    entries
}

/// The deletion of the instances of the last success.
pub(crate) fn forget_instances(task: &str) -> Entry {
    APPLIED.delete(task)
}

/// The write of the instances that come with an inherited state.
pub(crate) fn inherited(task: &str, instances: Option<&BTreeSet<u64>>) -> Entry {
    instances.map_or_else(|| BASELINE.delete(task), |instances| BASELINE.put(task, instances))
}

/// The write of the parts of a history that change between runs.
pub(crate) fn sync(task: &str, history: &SavedHistory) -> Entry {
    SYNC.put(task, &SyncRecord::of(history))
}

/// The write of the names that the newest attempt has seen.
pub(crate) fn seen(task: &str, names: &SeenByQuery) -> Entry {
    if names.is_empty() { SEEN.delete(task) } else { SEEN.put(task, names) }
}

/// The write of the whole inputs of a module that has just succeeded. If they are too large, or unknown as for an adopted
/// run, it deletes those of the success before.
pub(crate) fn whole_inputs(task: &str, history: &SavedHistory, version: &ClusterVersion) -> Option<Entry> {
    let event = history.events.front()?;
    let revision = event.revision?;
    let deletion = forget_whole_inputs(task, version)?;
    let Some(inputs) = history.attempts.newest.get() else { return Some(deletion) };
    let entry = LAST_APPLY.put(task, &LastApply::new(event.id, revision, inputs.clone()));
    Some(if fits(&entry) { entry } else { deletion })
}

/// The deletion of those inputs, if this cluster version stores them.
pub(crate) fn forget_whole_inputs(task: &str, version: &ClusterVersion) -> Option<Entry> {
    version.allows(Feature::ExtensibleRecords).then(|| LAST_APPLY.delete(task))
}

/// The write of a task's progress in its chain, without the instances if they are too many. `None`: it has left the chain.
pub(crate) fn progress(task: &str, progress: Option<&ChainProgress>) -> Entry {
    let Some(progress) = progress else { return PROGRESS.delete(task) };
    let whole = PROGRESS.put(task, progress);
    if fits(&whole) { whole } else { PROGRESS.put(task, &progress.without_instances()) }
}

fn fits(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|value| value.len() <= SIZE_MAX)
}
