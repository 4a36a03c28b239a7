//! What the last run of each task saw in Consul.
//!
//! Consul leaves out what a token may not read. A new leader has no earlier answer with which it could compare its first
//! one, so the names in the inputs of each run are stored, and its watches compare with those.

use std::collections::BTreeMap;

use quorate_proto::message::Entry;

use crate::records::SEEN;
use crate::task::{Query, Seen, Start, TaskName};

/// Limit of the bytes of all names that are stored for one task.
const BYTES_MAX: usize = 1024 * 1024;

/// The stored names of one task. Queries with an empty answer are left out.
type SeenByTask = Vec<(Query, Seen)>;

/// The stored names, by task.
#[derive(Debug, Default)]
pub struct LastSeen(BTreeMap<TaskName, SeenByTask>);

impl LastSeen {
    /// With these records.
    pub fn new(records: BTreeMap<TaskName, SeenByTask>) -> Self {
        Self(records)
    }

    /// The names that any task has seen in the answer to each query.
    pub fn by_query(&self) -> BTreeMap<Query, Seen> {
        let mut all = BTreeMap::<Query, Seen>::new();
        for (query, seen) in self.0.values().flatten() {
            all.entry(query.clone()).or_default().add(seen);
        }
        all
    }

    /// An attempt starts. Returns the write of its names, if they differ from the stored ones.
    pub(super) fn note(&mut self, start: &Start) -> Option<Entry> {
        if !start.kind.applies() {
            return None;
        }
        let mut room = BYTES_MAX;
        let names = start.inputs.data.iter().filter_map(|(query, data)| {
            let mut seen = Seen::of(data);
            seen.fit(&mut room);
            (!seen.is_empty()).then(|| (query.clone(), seen))
        });
        self.set(&start.task, names.collect())
    }

    /// Drops the names of the tasks that do not exist. Returns the writes.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) -> Vec<Entry> {
        self.0.extract_if(.., |task, _| !exists(task)).map(|(task, _)| SEEN.delete(&task)).collect()
    }

    /// Drops what any task has seen for these queries. Returns the writes.
    pub(super) fn clear(&mut self, queries: &[Query]) -> Vec<Entry> {
        let mut all = self.0.clone();
        for names in all.values_mut() {
            names.retain(|(query, _)| !queries.contains(query));
        }
        all.into_iter().filter_map(|(task, names)| self.set(&task, names)).collect()
    }

    /// The records of this task are deleted.
    pub(super) fn forget(&mut self, task: &TaskName) {
        self.0.remove(task);
    }

    fn set(&mut self, task: &TaskName, names: SeenByTask) -> Option<Entry> {
        if names.is_empty() {
            return self.0.remove(task).map(|_| SEEN.delete(task));
        }
        let entry = (self.0.get(task) != Some(&names)).then(|| SEEN.put(task, &names));
        self.0.insert(task.clone(), names);
        entry
    }
}
