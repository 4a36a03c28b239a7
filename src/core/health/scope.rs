//! Translates the tasks that an agent cannot run into the work that it cannot do for its cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;

use super::{BlockedTasks, Dependency, Duty, ExpectedWork};
use crate::ids::TaskName;
use crate::revision::Digest;

/// How the tasks that an agent checks relate to its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskScope {
    /// The tasks that are only in this agent's configuration.
    pub unstored: BTreeSet<TaskName>,
    /// The tasks whose `run_on` selects this agent.
    pub placed: BTreeSet<TaskName>,
    /// The tasks that this agent's configuration removes or changes, each with the checks that it will still need.
    pub redefined: BTreeMap<TaskName, BTreeSet<Dependency>>,
    /// Whether this agent is an executor with labels, and some task has a `run_on`.
    pub has_labels: bool,
    /// The targets, windows and new provider addresses that this agent is missing, by task. They matter only for choosing
    /// the leader. As shortfalls, they would degrade the cluster while a new target is rolled out, and stall a rolling restart that
    /// renames a window.
    pub missing_blocks: BTreeMap<TaskName, Vec<String>>,
}

impl TaskScope {
    /// Returns the work that an agent with these blocked tasks cannot do for the cluster.
    pub fn blocked_work(&self, blocked: &BlockedTasks, delegates_runs: bool) -> BTreeSet<Duty> {
        let is_stored = |task: &&TaskName| !self.unstored.contains(*task);
        let run = |task: TaskName| match (delegates_runs, self.placed.contains(&task)) {
            (false, _) => Duty::Task(task),
            (true, false) => Duty::DelegatedTask(task),
            (true, true) => Duty::PlacedTask(task),
        };
        let runs = blocked.as_executor.union(&blocked.unprepared).filter(is_stored).cloned().map(run);
        let tasks = blocked.as_leader.iter().filter(is_stored).cloned().map(Duty::Task);
        let named_sites = blocked.site_names.iter().filter(|(task, _)| is_stored(&task)).map(|(_, site)| site.clone());
        let unnamed_site = (blocked.site_names.is_empty() && !blocked.unreadable_sites.is_empty()).then(String::new);
        runs.chain(tasks).chain(named_sites.chain(unnamed_site).map(Duty::Site)).collect_set()
    }

    /// Returns the work that this agent is meant to do.
    pub fn expected_work(&self) -> ExpectedWork {
        match self.placement() {
            Some(placement) => ExpectedWork::Placed(placement),
            None if self.has_labels => ExpectedWork::Leading,
            None => ExpectedWork::All,
        }
    }

    /// Hashes the stored tasks that select this agent, or the configured ones until the cluster stores any of them.
    fn placement(&self) -> Option<Digest> {
        [&(&self.placed - &self.unstored), &self.placed].into_iter().find(|tasks| !tasks.is_empty()).map(Digest::of)
    }

    /// Returns the scope without the tasks that will no longer need this check.
    pub(super) fn after_redefinition(&self, check: Dependency) -> Self {
        let obsolete = self.redefined.iter().filter(|(_, checks)| !checks.contains(&check)).map(|(task, _)| task);
        let unstored = obsolete.chain(&self.unstored).cloned().collect_set();
        Self { unstored, placed: self.placed.clone(), ..Self::default() }
    }
}
