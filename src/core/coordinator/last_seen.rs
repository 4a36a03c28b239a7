//! What the last run of each task saw in its sources.
//!
//! Consul leaves out what a token may not read. A new leader has no earlier answer with which it could compare its first
//! one, so the names in the inputs of each run are stored, and its watches compare with those.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use quorate_proto::message::Entry;

use crate::definition::{Query, TaskSpec};
use crate::records::SEEN;
use crate::task::{Seen, Start, TaskName};

/// Limit of the bytes of all names that are stored for one task.
const BYTES_MAX: usize = 1024 * 1024;

/// The stored names of one task. Release 0.2.0 leaves out the queries with an empty answer.
type SeenByTask = Vec<(Query, Seen)>;

/// The queries for which no task has made anything, unless one of these modules has a state from elsewhere. Each module
/// is the name and the directory of its task.
pub type NewQueries = BTreeMap<Query, Vec<(TaskName, PathBuf)>>;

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

    /// Finds the queries whose empty answer can remove nothing. `tasks`: each with whether it has ever run.
    pub(super) fn new_queries<'a>(&self, tasks: impl Iterator<Item = (&'a TaskSpec, bool)>) -> NewQueries {
        let (mut new, mut used) = (NewQueries::new(), BTreeSet::new());
        for (task, has_run) in tasks {
            let queries = task.queries();
            let record = self.0.get(&task.name);
            let with_data: BTreeSet<&Query> =
                record.into_iter().flatten().filter(|(_, seen)| !seen.is_empty()).map(|(query, _)| query).collect();
            // Any query may stand in for one that was replaced, or for what an older release has not recorded.
            let is_unknown = with_data.iter().any(|old| !queries.contains(old)) || has_run && record.is_none();
            let module =
                (task.module().is_some() && record.is_none()).then(|| (task.name.clone(), task.working_dir.clone()));
            for query in queries {
                if is_unknown || with_data.contains(&query) {
                    used.insert(query);
                } else {
                    new.entry(query).or_default().extend(module.clone());
                }
            }
        }
        new.retain(|query, _| !used.contains(query));
        new
    }

    /// Notes the names in the inputs of a starting apply. Returns their write, if they differ from the stored ones.
    pub(super) fn note(&mut self, start: &Start) -> Option<Entry> {
        if !start.kind.applies() {
            return None;
        }
        let mut room = BYTES_MAX;
        let names = start.inputs.data.iter().map(|(query, data)| {
            let mut seen = Seen::of(data);
            seen.fit(&mut room);
            (query.clone(), seen)
        });
        self.set(&start.task, names.collect())
    }

    /// Drops the names of the tasks that do not exist. Returns the writes.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) -> Vec<Entry> {
        self.0.extract_if(.., |task, _| !exists(task)).map(|(task, _)| SEEN.delete(&task)).collect()
    }

    /// Notes that this task, and each other one with these queries, expects nothing of them. Returns the writes.
    pub(super) fn clear(&mut self, task: &TaskName, queries: &[Query]) -> Vec<Entry> {
        let mut all = self.0.clone();
        for (_, seen) in all.values_mut().flatten().filter(|(query, _)| queries.contains(query)) {
            *seen = Seen::default();
        }
        let own = all.entry(task.clone()).or_default();
        own.retain(|(query, _)| !queries.contains(query));
        own.extend(queries.iter().map(|query| (query.clone(), Seen::default())));
        all.into_iter().filter_map(|(task, names)| self.set(&task, names)).collect()
    }

    /// Drops the names of a task whose records the caller deletes.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::KvQuery;
    use crate::definition::spec::{ModuleInput, Work};

    #[test]
    fn a_query_is_new_unless_its_task_may_have_made_something_for_it() {
        let key = |path: &str| KvQuery { path: path.to_owned(), ..KvQuery::default() };
        let new = |seen: &LastSeen, paths: &[&str], has_run| {
            let inputs = paths.iter().map(|path| ModuleInput::ConsulKv(key(path))).collect();
            let task = TaskSpec { inputs, ..TaskSpec::new("t", Work::Command { argv: Vec::new() }) };
            seen.new_queries([(&task, has_run)].into_iter()).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(new(&LastSeen::default(), &["a"], false), [key("a").into()]);
        assert_eq!(new(&LastSeen::default(), &["a"], true), [], "an older release has run it");
        let names = Seen { keys: ["a".to_owned()].into(), ..Seen::default() };
        let seen = LastSeen::new([("t".into(), vec![(key("a").into(), names)])].into());
        assert_eq!(new(&seen, &["a", "b"], true), [key("b").into()]);
        assert_eq!(new(&seen, &["b"], true), [], "it replaces a query that had data");
    }
}
