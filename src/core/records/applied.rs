//! The register layout for a task's last successful run and its later attempts. Events are in [`super::history`].
//!
//! | register | contents | written |
//! |---|---|---|
//! | `applied/` | the instances of the last successful run | with each event |
//! | `baseline/` | the instances that belong to an inherited state | when a task is removed or renamed |
//! | `sync/` | the desired state of the last successful run, and any later manual edit | when the comparison changes |
//! | `last-apply/` | the full inputs and the resources of the last successful run, for executors | after each successful module run |
//! | `seen/` | the names in the latest attempt's inputs | when the attempt starts |
//! | `fed/` | the hashes of those inputs | with each event |
//! | `progress/` | what other tasks in the chain may rely on | when each attempt starts and finishes |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_proto::message::{Entry, VALUE_MAX};
use serde::{Deserialize, Serialize};

use super::{
    APPLIED_INSTANCES, BASELINE, INPUT_HASHES, LAST_APPLY, LastApply, PROGRESS, SEEN_NAMES, SYNC, SyncRecord,
    Undecodable, Values, WORKSPACE,
};
use crate::ids::ResourceId;
use crate::rollout::DependencyProgress;
use crate::task::{RunId, SavedHistory, SeenNamesByQuery, TaskName};

/// Maximum size of a value that contains full instances. A rejected write would block all later ones.
const MAX_VALUE_SIZE: usize = VALUE_MAX / 2;

/// History data that can exist for a task name under which nothing has run.
#[derive(Debug)]
pub(crate) struct ResidualHistory {
    baselines: BTreeMap<TaskName, BTreeSet<u64>>,
    seen_names: BTreeMap<TaskName, SeenNamesByQuery>,
}

impl ResidualHistory {
    pub(crate) fn read(values: &Values, undecodable: &mut Undecodable) -> Self {
        Self {
            baselines: BASELINE.decode_all(values, undecodable),
            seen_names: SEEN_NAMES.decode_all(values, undecodable),
        }
    }

    /// Merges this data into `histories`, creating entries as needed.
    pub(crate) fn add_to(self, histories: &mut BTreeMap<TaskName, SavedHistory>) {
        for (task, baseline) in self.baselines {
            histories.entry(task).or_default().last_success.inherited_baseline = Some(baseline);
        }
        for (task, seen_names) in self.seen_names {
            histories.entry(task).or_default().attempts.latest.seen_names = seen_names;
        }
    }
}

/// What a task that left the configuration files had applied. It is stored in the task's record until the task returns.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppliedBeforeAbsence {
    /// The guard baseline.
    pub(crate) instances: Option<BTreeSet<u64>>,
    pub(crate) sync: SyncRecord,
    pub(crate) progress: Option<DependencyProgress>,
}

impl AppliedBeforeAbsence {
    /// Encodes the data, omitting the instances of the progress if there are too many.
    pub(crate) fn encode(mut self) -> String {
        let text = serde_json::to_string(&self).unwrap_or_default();
        if text.len() <= MAX_VALUE_SIZE / 2 {
            return text;
        }
        self.progress = self.progress.map(|progress| progress.without_instances());
        serde_json::to_string(&self).unwrap_or_default()
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

/// Loads the data written by [`entries_after_run`] into `histories`.
pub(super) fn read_after_run(
    histories: &mut BTreeMap<TaskName, SavedHistory>,
    values: &Values,
    undecodable: &mut Undecodable,
) {
    let mut instances = APPLIED_INSTANCES.decode_all(values, undecodable);
    let mut hashes = INPUT_HASHES.decode_all(values, undecodable);
    for (task, history) in histories {
        history.last_success.instances = instances.remove(task).map(BTreeSet::from_iter);
        history.attempts.latest.hashes = hashes.remove(task).map(|stored| Arc::new(stored.into_hashes()));
    }
}

/// Loads the data written by [`sync_entry`] into `histories`. There is none before cluster version 7.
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

/// Reads what each task in a dependency chain has applied and attempted.
pub(crate) fn read_progress(values: &Values, undecodable: &mut Undecodable) -> BTreeMap<TaskName, DependencyProgress> {
    PROGRESS.decode_all(values, undecodable)
}

/// Returns the keys of the registers that [`last_success`] reads.
pub fn last_success_keys(task: &str) -> [String; 2] {
    [WORKSPACE.register.key(task), SYNC.register.key(task)]
}

/// Returns the ID of a task's last successful run, and the Terraform state version that it recorded.
pub fn last_success(task: &str, values: &Values) -> (Option<RunId>, Option<u64>) {
    let run = SYNC.get(values, task).and_then(|sync| sync.successful_run());
    (run, WORKSPACE.get(values, task).and_then(|workspace| workspace.applied_version))
}

/// Returns the writes that accompany a new event.
pub(super) fn entries_after_run(task: &str, history: &SavedHistory) -> Vec<Entry> {
    let mut entries = Vec::new();
    if let Some(hashes) = history.attempts.latest.hashes.as_deref() {
        entries.push(INPUT_HASHES.put(task, &hashes.into()));
    }
    if let Some(instances) = &history.last_success.instances {
        entries.push(APPLIED_INSTANCES.put(task, &instances.iter().copied().collect()));
    }
    entries
}

/// Returns the write that deletes the last applied instances.
pub(crate) fn delete_instances(task: &str) -> Entry {
    APPLIED_INSTANCES.delete(task)
}

/// Returns the write that stores the service instances last applied to the Terraform state of a removed or renamed
/// task.
pub(crate) fn inherited_instances_entry(task: &str, instances: Option<&BTreeSet<u64>>) -> Entry {
    instances.map_or_else(|| BASELINE.delete(task), |instances| BASELINE.put(task, instances))
}

/// Returns the write for the history fields that change between runs.
pub(crate) fn sync_entry(task: &str, history: &SavedHistory) -> Entry {
    SYNC.put(task, &SyncRecord::from_history(history))
}

/// Returns the write that stores the names in the latest attempt's query results.
pub(crate) fn seen_names_entry(task: &str, names: &SeenNamesByQuery) -> Entry {
    if names.is_empty() { SEEN_NAMES.delete(task) } else { SEEN_NAMES.put(task, names) }
}

/// Returns the write for the full inputs of a module run that just succeeded. If they are too large or unknown, as for
/// a run inherited from a previous leader, the write deletes the previous inputs instead.
pub(crate) fn full_inputs_entry(task: &str, history: &SavedHistory, resources: Option<&[ResourceId]>) -> Option<Entry> {
    let event = history.events.front()?;
    let revision = event.revision?;
    let last_apply = history.attempts.latest.get().map(|it| LastApply::new(event.id, revision, it.clone(), resources));
    Some(last_apply_entry(task, last_apply.as_ref()))
}

/// Returns the write for the last apply, or its deletion if it is unknown or too large.
pub(crate) fn last_apply_entry(task: &str, last_apply: Option<&LastApply>) -> Entry {
    last_apply.map(|it| LAST_APPLY.put(task, it)).filter(fits).unwrap_or_else(|| LAST_APPLY.delete(task))
}

/// Returns the write for what a task in a dependency chain has applied and attempted, omitting the instances if there
/// are too many. Pass `None` if the task left the chain.
pub(crate) fn progress(task: &str, progress: Option<&DependencyProgress>) -> Entry {
    let Some(progress) = progress else { return PROGRESS.delete(task) };
    let full_entry = PROGRESS.put(task, progress);
    if fits(&full_entry) { full_entry } else { PROGRESS.put(task, &progress.without_instances()) }
}

fn fits(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|value| value.len() <= MAX_VALUE_SIZE)
}
