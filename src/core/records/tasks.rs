//! The registers that define the tasks: one record for each task, and one for each of its revisions and layers.

mod decoder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::Entry;

pub use self::decoder::TaskDecoder;
use super::legacy;
pub use super::legacy::tasks::{DefinitionMatch, LegacyTask};
use super::{REPORTERS, REVISION_CONTENT, Register, TASK, TASK_REVISION, Undecodable, Values, concat_registers};
use crate::revision::Digest;
use crate::roster::{FilesComparison, Reporters, Task, TaskRecord, TaskRegistry, TaskRevision, TasksByName};
use crate::task::TaskName;

/// The registers that [`StoredTasks::read`] needs.
pub const REGISTERS: &[Register] =
    &concat_registers::<5>(&[TASK.register, TASK_REVISION.register, REPORTERS.register], legacy::tasks::REGISTERS);

/// The tasks decoded from the registers.
#[derive(Debug, Default)]
pub struct StoredTasks {
    tasks: TasksByName,
    /// Tasks stored before cluster version 7, which an agent completes from its own configuration files.
    pub legacy_tasks: BTreeMap<TaskName, LegacyTask>,
    /// The agents whose configuration files the records describe.
    pub reporters: Reporters,
}

impl StoredTasks {
    /// Decodes the values of [`REGISTERS`].
    pub fn read(values: &Values, undecodable: &mut Undecodable) -> Self {
        TaskDecoder::default().read(values, undecodable)
    }

    /// Whether nothing has been received from a leader yet, as in a newly bootstrapped cluster.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.legacy_tasks.is_empty() && self.reporters.is_empty()
    }

    /// Discards the stored revisions, for an agent that runs directly from its own configuration files.
    pub fn discard_revisions(&mut self) {
        let matters = |task: &Task| !task.record.deleted || task.record.offers.files_in_effect().definition.is_some();
        let whole = std::mem::take(&mut self.tasks);
        let whole = whole.iter().filter(|(_, task)| matters(task));
        self.legacy_tasks.extend(whole.map(|(name, task)| (name.clone(), LegacyTask::new(&task.record))));
        self.legacy_tasks.values_mut().for_each(LegacyTask::discard_module);
        self.reporters = Reporters::default();
    }

    /// Returns each task's [`TaskRecord::due_since`].
    pub fn due_since(&self) -> impl Iterator<Item = (TaskName, Option<i64>)> {
        let partial = self.legacy_tasks.iter().filter_map(|(name, task)| Some((name, task.record.as_ref()?)));
        let whole = self.tasks.iter().map(|(name, task)| (name, &task.record));
        whole.chain(partial).map(|(name, record)| (name.clone(), record.due_since()))
    }

    /// Returns a copy of the task registry `base` that contains these tasks.
    pub fn registry(&self, of: &TaskRegistry) -> TaskRegistry {
        let mut tasks = self.tasks.clone();
        for (name, task) in self.legacy_tasks.iter().filter(|(name, _)| !self.tasks.contains_key(*name)) {
            tasks.insert_mut(name.clone(), Arc::new(task.reconstruct(name, of.local_config())));
        }
        of.with_tasks(tasks)
    }

    /// Like [`TaskRegistry::compare_files`], for a follower's [`Self::registry`]. Tasks in the legacy format were
    /// reconstructed from the follower's local configuration, so they are compared with their stored hashes instead.
    pub fn compare_files(&self, registry: &TaskRegistry, me: &str) -> FilesComparison {
        let mut comparison = registry.compare_files(me);
        for (name, task) in &self.legacy_tasks {
            comparison.definitions.remove(name);
            comparison
                .definitions
                .extend(task.definition_diff(registry.local_config().spec(name)).map(|how| (name.clone(), how)));
            comparison.report.definitions.extend(task.matching_definition(name, registry.local_config()));
        }
        comparison
    }
}

/// Returns the key prefix for revisions and module files, which belong to a task's identity rather than its name.
fn prefix(name: &str, record: &TaskRecord) -> String {
    format!("{name}/{}", record.id)
}

fn revisions<'a>(name: &str, task: &'a Task) -> BTreeMap<String, &'a Arc<TaskRevision>> {
    task.revisions.iter().map(|it| (format!("{}/{}", prefix(name, &task.record), it.number), it)).collect_map()
}

fn layers(task: &Task) -> impl Iterator<Item = &String> {
    task.revisions.iter().flat_map(|it| &it.layers).map(|layer| &layer.key)
}

/// Returns the writes that update the stored task from `old_task` to `task`, and assigns keys to new sets of module
/// files (layers). `all_tasks` holds the other tasks, which may share this task's layers.
pub fn write(name: &TaskName, before: &Task, task: &mut Task, all: &TasksByName) -> Vec<Entry> {
    let (mut entries, prefix) = (Vec::new(), prefix(name, &task.record));
    let mut stored: BTreeSet<String> = layers(before).cloned().collect_set();
    let new = task.revisions.iter_mut().filter(|it| it.layers.iter().any(|layer| layer.unstored.is_some()));
    for layer in new.flat_map(|revision| &mut Arc::make_mut(revision).layers) {
        let Some(bytes) = layer.unstored.take().and_then(|content| REVISION_CONTENT.put("", &content).value) else {
            continue;
        };
        layer.key = format!("{prefix}/{}", String::from(Digest::halves(*blake3::hash(&bytes).as_bytes()).0));
        if stored.insert(layer.key.clone()) {
            entries.push(Entry::new(REVISION_CONTENT.register.key(&layer.key), Some(bytes)));
        }
    }
    let others = || all.iter().filter(|(other, _)| *other != name).flat_map(|(_, other)| layers(other));
    let unused = stored.iter().filter(|key| !layers(task).chain(others()).any(|used| used == *key));
    entries.extend(unused.map(|key| REVISION_CONTENT.delete(key)));
    let (was, is) = (revisions(name, before), revisions(name, task));
    entries.extend(was.keys().filter(|key| !is.contains_key(*key)).map(|key| TASK_REVISION.delete(key)));
    entries.extend(is.iter().filter(|(key, it)| was.get(*key) != Some(it)).map(|(key, it)| TASK_REVISION.put(key, it)));
    entries.push(if task.is_empty() { TASK.delete(name) } else { TASK.put(name, &task.record) });
    entries
}
