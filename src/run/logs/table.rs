//! The logs in this agent's memory. Logs that could not be stored stay here, up to one per task, so starting or ending a
//! run must not scan them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::task::{RunId, TaskName};

use super::LiveLog;

/// Logs by run, with indexes.
#[derive(Debug, Default)]
pub(super) struct LogTable {
    by_run: BTreeMap<RunId, Arc<LiveLog>>,
    by_task: BTreeMap<TaskName, BTreeSet<RunId>>,
    /// The runs whose log is not complete.
    open_runs: BTreeSet<RunId>,
}

impl LogTable {
    pub(super) fn get(&self, run: RunId) -> Option<&Arc<LiveLog>> {
        self.by_run.get(&run)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<LiveLog>> {
        self.by_run.values()
    }

    /// The logs that may still grow.
    pub(super) fn open_logs(&self) -> impl Iterator<Item = &Arc<LiveLog>> {
        self.open_runs.iter().filter_map(|run| self.by_run.get(run))
    }

    /// Adds a log, or reopens it.
    pub(super) fn insert(&mut self, live_log: &Arc<LiveLog>) {
        self.by_task.entry(live_log.task.clone()).or_default().insert(live_log.run);
        self.by_run.insert(live_log.run, live_log.clone());
        self.set_complete(live_log.run, false);
    }

    /// Marks a log as complete or open, and returns it.
    pub(super) fn set_complete(&mut self, run: RunId, is_complete: bool) -> Option<Arc<LiveLog>> {
        let live_log = self.by_run.get(&run)?;
        live_log.state().is_complete = is_complete;
        if is_complete {
            self.open_runs.remove(&run);
        } else {
            self.open_runs.insert(run);
        }
        Some(live_log.clone())
    }

    pub(super) fn remove(&mut self, run: RunId) -> Option<Arc<LiveLog>> {
        let live_log = self.by_run.remove(&run)?;
        self.open_runs.remove(&run);
        if let Some(runs) = self.by_task.get_mut(&live_log.task)
            && runs.remove(&run)
            && runs.is_empty()
        {
            self.by_task.remove(&live_log.task);
        }
        Some(live_log)
    }

    /// Removes the logs of one task that do not meet a condition.
    pub(super) fn retain_for_task(&mut self, task: &TaskName, keep: impl Fn(&LiveLog) -> bool) {
        for run in self.by_task.get(task).cloned().unwrap_or_default() {
            if self.get(run).is_some_and(|live_log| !keep(live_log)) {
                self.remove(run);
            }
        }
    }

    /// Removes the open logs whose run does not meet a condition.
    pub(super) fn retain_open(&mut self, keep: impl Fn(RunId) -> bool) {
        for run in self.open_runs.clone().into_iter().filter(|run| !keep(*run)) {
            self.remove(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_indexes_skip_unrelated_logs_and_forget_removed_ones() {
        let mut table = LogTable::default();
        let [web, db] = [1, 2].map(RunId::from_u128);
        table.insert(&Arc::new(LiveLog::new("web".into(), web, 1 << 20)));
        table.insert(&Arc::new(LiveLog::new("db".into(), db, 1 << 20)));
        table.set_complete(db, true);
        assert_eq!(table.open_logs().map(|live_log| live_log.run).collect::<Vec<_>>(), [web]);
        table.retain_for_task(&"web".into(), |_| false);
        assert_eq!(table.values().map(|live_log| live_log.run).collect::<Vec<_>>(), [db]);
        table.remove(db);
        assert!(table.by_task.is_empty() && table.open_runs.is_empty());
    }
}
