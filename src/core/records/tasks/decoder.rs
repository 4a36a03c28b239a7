//! Decodes the stored tasks. Every agent reads them every few seconds, and a new leader before it can act, so a task is
//! decoded again only if its registers have changed.

use std::collections::BTreeMap;

use quorate_cluster::collections::Sort as _;

use super::{LocalTask, StoredTasks, prefix};
use crate::records::{REPORTERS, TASK, TASK_REVISION, Undecodable, Values};
use crate::registry::{Task, TasksByName};
use crate::task::TaskName;

/// A revision register: its name and its encoded value.
type EncodedRevision<'a> = (&'a str, &'a [u8]);

/// A task decoder that caches its last results. The cache never affects the output.
#[derive(Debug, Default)]
pub struct TaskDecoder {
    cached: TasksByName,
    /// A hash of the registers of each cached task. `None` if a register was undecodable, which every read must report.
    hashes: BTreeMap<TaskName, Option<blake3::Hash>>,
}

impl TaskDecoder {
    /// Decodes the values of [`super::REGISTERS`].
    pub fn read(&mut self, values: &Values, undecodable: &mut Undecodable) -> StoredTasks {
        let mut revisions = BTreeMap::<&str, Vec<EncodedRevision<'_>>>::new();
        for (key, value) in TASK_REVISION.register.scan(values) {
            revisions.entry(key.rsplitn(3, '/').last().unwrap_or(key)).or_default().push((key, value));
        }
        let mut old_hashes = std::mem::take(&mut self.hashes);
        let mut local_records = BTreeMap::new();
        for (name, record) in TASK.register.scan(values) {
            let revisions = revisions.remove(name).unwrap_or_default();
            let hash = hash(record, &revisions);
            if old_hashes.get(name) == Some(&Some(hash)) {
                self.hashes.extend(old_hashes.remove_entry(name));
                continue;
            }
            let name = TaskName::from(name);
            let Some(task) = decode(&name, record, &revisions, undecodable) else { continue };
            if !task.revisions.is_empty() || task.record.deleted && !task.is_empty() {
                old_hashes.remove(&name);
                self.hashes.insert(name.clone(), (!undecodable.contains_key(&name)).then_some(hash));
                self.cached.insert_mut(name, task.into());
            } else {
                local_records.insert(name, task.record);
            }
        }
        for removed_name in old_hashes.keys() {
            self.cached.remove_mut(removed_name);
        }
        StoredTasks {
            tasks: self.cached.clone(),
            local_tasks: LocalTask::read(&local_records, values, undecodable),
            reporters: REPORTERS.get(values, "").unwrap_or_default(),
        }
    }
}

fn hash(record: &[u8], revisions: &[EncodedRevision<'_>]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for part in revisions.iter().flat_map(|(key, value)| [key.as_bytes(), value]).chain([record]) {
        hasher.update(&part.len().to_le_bytes()).update(part);
    }
    hasher.finalize()
}

/// Decodes one task. Revisions of an earlier task with the same name are ignored.
fn decode(
    name: &TaskName,
    record: &[u8],
    revisions: &[EncodedRevision<'_>],
    undecodable: &mut Undecodable,
) -> Option<Task> {
    let Some(record) = TASK.decode(record) else {
        undecodable.insert(name.clone(), TASK.register.key(name));
        return None;
    };
    let prefix = prefix(name, &record);
    let mut task = Task { record, revisions: Vec::new() };
    for (key, value) in
        revisions.iter().filter(|(key, _)| key.rsplit_once('/').is_some_and(|(key_prefix, _)| key_prefix == prefix))
    {
        match TASK_REVISION.decode(value) {
            Some(revision) => task.revisions.push(revision.into()),
            None => drop(undecodable.insert(name.clone(), TASK_REVISION.register.key(key))),
        }
    }
    task.revisions.stable_sort_by_key(|revision| revision.number);
    Some(task)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::definition::TaskSpec;
    use crate::definition::spec::Work;
    use crate::registry::{Providers, TaskRecord, TaskRevision};

    /// Writes the record (0) or a revision of a task. Version 0 deletes the register, and version 1 is undecodable.
    fn write(values: &mut Values, task: &str, number: u64, version: i64) {
        let record = TaskRecord { enabled_at: Some(version), ..TaskRecord::default() };
        let spec = TaskSpec::new(task, Work::Command { argv: Vec::new() });
        let revision = TaskRevision { number, created_at: version, ..TaskRevision::new(&spec, &Providers::default()) };
        let entry = match number {
            0 => TASK.put(task, &record),
            _ => TASK_REVISION.put(&format!("{}/{number}", prefix(task, &record)), &revision),
        };
        match version {
            0 => values.remove(&entry.key),
            1 => values.insert(entry.key, vec![0xff]),
            _ => values.insert(entry.key, entry.value.unwrap()),
        };
    }

    proptest! {
        #[test]
        fn earlier_reads_do_not_change_the_result(writes in prop::collection::vec(("a|ab", 0..3_u64, 0..5_i64), 0..20)) {
            let (mut decoder, mut values) = (TaskDecoder::default(), Values::new());
            for (task, number, version) in writes {
                write(&mut values, &task, number, version);
                let [used, fresh] = [&mut decoder, &mut TaskDecoder::default()].map(|decoder| {
                    let mut undecodable = Undecodable::new();
                    let stored = decoder.read(&values, &mut undecodable);
                    (stored.tasks, stored.local_tasks.into_keys().collect::<Vec<_>>(), undecodable)
                });
                prop_assert_eq!(used, fresh);
            }
        }
    }

    #[test]
    fn only_changed_tasks_are_decoded_again() {
        let (mut decoder, mut values) = (TaskDecoder::default(), Values::new());
        for (task, number) in [("a", 0), ("a", 1), ("b", 0), ("b", 1)] {
            write(&mut values, task, number, 2);
        }
        let before = decoder.read(&values, &mut Undecodable::new()).tasks;
        write(&mut values, "b", 1, 3);
        let after = decoder.read(&values, &mut Undecodable::new()).tasks;
        assert_eq!(["a", "b"].map(|task| Arc::ptr_eq(&before[task], &after[task])), [true, false]);
    }
}
