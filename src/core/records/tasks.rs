//! The registers that define the tasks: one record for each task, and one for each of its revisions and layers.

mod decoder;
mod local;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::Entry;

pub use self::decoder::TaskDecoder;
pub use self::local::LocalTask;
use super::legacy;
use super::{REPORTERS, REVISION_CONTENT, Register, TASK, TASK_REVISION, Undecodable, Values};
use crate::registry::{FilesComparison, Reporters, Task, TaskRecord, TaskRegistry, TaskRevision, TasksByName};
use crate::revision::Digest;
use crate::task::TaskName;

/// The registers that [`StoredTasks::read`] needs.
pub const REGISTERS: &[Register] =
    &[TASK.register, TASK_REVISION.register, REPORTERS.register, legacy::tasks::MODULE.register];

/// The tasks decoded from the registers.
#[derive(Debug, Default)]
pub struct StoredTasks {
    tasks: TasksByName,
    /// The tasks that are stored without their definition.
    pub local_tasks: BTreeMap<TaskName, LocalTask>,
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
        self.tasks.is_empty() && self.local_tasks.is_empty() && self.reporters.is_empty()
    }

    /// Discards the stored revisions, for an agent that runs directly from its own configuration files.
    pub fn discard_revisions(&mut self) {
        let is_relevant =
            |task: &Task| !task.record.deleted || task.record.ownership.files_in_effect().definition.is_some();
        let full_tasks = std::mem::take(&mut self.tasks);
        let full_tasks = full_tasks.iter().filter(|(_, task)| is_relevant(task));
        self.local_tasks.extend(full_tasks.map(|(name, task)| (name.clone(), LocalTask::new(&task.record))));
        self.local_tasks.values_mut().for_each(|task| task.module = None);
        self.reporters = Reporters::default();
    }

    /// Returns each task's [`TaskRecord::due_since`].
    pub fn due_since(&self) -> impl Iterator<Item = (TaskName, Option<i64>)> {
        let local_records = self.local_tasks.iter().filter_map(|(name, task)| Some((name, task.record.as_ref()?)));
        let full_tasks = self.tasks.iter().map(|(name, task)| (name, &task.record));
        full_tasks.chain(local_records).map(|(name, record)| (name.clone(), record.due_since()))
    }

    /// Returns a copy of the task registry `base` that contains these tasks.
    pub fn registry(&self, base: &TaskRegistry) -> TaskRegistry {
        let mut tasks = self.tasks.clone();
        for (name, task) in self.local_tasks.iter().filter(|(name, _)| !self.tasks.contains_key(*name)) {
            tasks.insert_mut(name.clone(), Arc::new(task.reconstruct(name, base.local_config())));
        }
        base.with_tasks(tasks)
    }

    /// Like [`TaskRegistry::compare_files`], for a follower's [`Self::registry`]. A [`LocalTask`] was
    /// reconstructed from the follower's local configuration, so it is compared with its stored hash instead.
    pub fn compare_files(&self, registry: &TaskRegistry, local_id: &str) -> FilesComparison {
        let mut comparison = registry.compare_files(local_id);
        for (name, task) in &self.local_tasks {
            comparison.definitions.remove(name);
            comparison
                .definitions
                .extend(task.definition_diff(registry.local_config().spec(name)).map(|diff| (name.clone(), diff)));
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

fn layer_keys(task: &Task) -> impl Iterator<Item = &String> {
    task.revisions.iter().flat_map(|it| &it.layers).map(|layer| &layer.key)
}

/// Returns the writes that update the stored task from `old_task` to `task`, and assigns keys to new sets of module
/// files (layers). `all_tasks` holds the other tasks, which may share this task's layers.
pub fn write(name: &TaskName, old_task: &Task, task: &mut Task, all_tasks: &TasksByName) -> Vec<Entry> {
    let (mut entries, prefix) = (Vec::new(), prefix(name, &task.record));
    let mut stored_keys: BTreeSet<String> = layer_keys(old_task).cloned().collect_set();
    let unstored_revisions =
        task.revisions.iter_mut().filter(|it| it.layers.iter().any(|layer| layer.pending_content.is_some()));
    for layer in unstored_revisions.flat_map(|revision| &mut Arc::make_mut(revision).layers) {
        let Some(bytes) = layer.pending_content.take().and_then(|content| REVISION_CONTENT.put("", &content).value)
        else {
            continue;
        };
        layer.key = format!("{prefix}/{}", String::from(Digest::halves(*blake3::hash(&bytes).as_bytes()).0));
        if stored_keys.insert(layer.key.clone()) {
            entries.push(Entry::new(REVISION_CONTENT.register.key(&layer.key), Some(bytes)));
        }
    }
    let other_layers = || all_tasks.iter().filter(|(other, _)| *other != name).flat_map(|(_, other)| layer_keys(other));
    let unused = stored_keys.iter().filter(|key| !layer_keys(task).chain(other_layers()).any(|used| used == *key));
    entries.extend(unused.map(|key| REVISION_CONTENT.delete(key)));
    let (old_revisions, new_revisions) = (revisions(name, old_task), revisions(name, task));
    entries.extend(
        old_revisions.keys().filter(|key| !new_revisions.contains_key(*key)).map(|key| TASK_REVISION.delete(key)),
    );
    entries.extend(
        new_revisions
            .iter()
            .filter(|(key, it)| old_revisions.get(*key) != Some(it))
            .map(|(key, it)| TASK_REVISION.put(key, it)),
    );
    entries.push(if task.is_empty() { TASK.delete(name) } else { TASK.put(name, &task.record) });
    entries
}
