//! Condenses the results of the dependency checks for the cluster's health.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::BlockedTasks;
use quorate_core::health::{Duty, ExpectedWork, Shortfalls};
use quorate_core::task::TaskName;

use super::{Dependency, DependencyChecks};

/// How the tasks that an agent checks relate to its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskScope {
    /// The tasks that are only in this agent's configuration.
    pub unstored: BTreeSet<TaskName>,
    /// The tasks whose `run_on` selects this agent.
    pub placed: BTreeSet<TaskName>,
    /// The tasks that this agent's configuration removes, or gives another program, provider or source.
    pub redefined: BTreeSet<TaskName>,
    /// Whether this agent is an executor with labels, and some task has a `run_on`.
    pub has_labels: bool,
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
        match (self.placed.is_empty(), self.has_labels) {
            (false, _) => ExpectedWork::Nothing,
            (true, true) => ExpectedWork::Leading,
            (true, false) => ExpectedWork::All,
        }
    }
}

impl DependencyChecks {
    /// Returns what this agent cannot do, or `None` while its first checks are in progress.
    pub fn shortfalls(&self) -> Option<Shortfalls> {
        self.shortfalls_in(self.scope.as_deref())
    }

    /// Returns the shortfalls that count against readiness. An image that redefines a task need not run the old one.
    pub fn unintended_shortfalls(&self) -> Option<Shortfalls> {
        let scope = self.scope.as_deref().map(|it| TaskScope { unstored: &it.unstored | &it.redefined, ..it.clone() });
        self.shortfalls_in(scope.as_ref())
    }

    fn shortfalls_in(&self, scope: Option<&TaskScope>) -> Option<Shortfalls> {
        let mut blocked = self.blocked_tasks();
        if blocked.cannot_decrypt {
            return Some(Shortfalls::of_storage(Dependency::StorageKey.failure()));
        }
        let scope = scope.filter(|_| self.awaited.is_empty())?;
        blocked.as_executor.extend(self.newer_states.iter().map(|task| task.as_str().into()));
        let work = scope.blocked_work(&blocked, self.delegates_runs);
        let cause = if work.is_empty() { String::new() } else { self.cause() };
        Some(Shortfalls { work, cause })
    }

    fn cause(&self) -> String {
        let failed: Vec<_> = self.results().filter_map(|(check, error)| error.map(|_| check.failure())).collect();
        let other_cause = if !self.newer_states.is_empty() {
            "has a Terraform that is too old for a stored state"
        } else if self.unmet_requirements.is_empty() && !self.blocked_by_preparation.unprepared.is_empty() {
            "cannot prepare a module or its providers"
        } else {
            "is missing a program, file, user or setting that a task needs"
        };
        if failed.is_empty() { other_cause.to_owned() } else { failed.join(" and ") }
    }
}

impl Dependency {
    /// Describes a failed check, as a phrase that follows the agent's name.
    pub fn failure(self) -> &'static str {
        match self {
            Self::Consul => "cannot read from Consul",
            Self::Inventory => "cannot read an inventory",
            Self::Vault => "cannot read from Vault",
            Self::Terraform => "cannot start Terraform",
            Self::WorkingDir => "cannot write to its working_dir",
            Self::Providers => "cannot start providers from its noexec working_dir",
            Self::StorageKey => "cannot decrypt the stored data",
        }
    }
}
