//! Condenses the results of the dependency checks for the cluster's health.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::BlockedTasks;
use quorate_core::health::{Duty, ExpectedWork, Shortfalls};
use quorate_core::revision::Digest;
use quorate_core::task::TaskName;

use super::{Dependency, DependencyChecks};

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
    fn after_redefinition(&self, check: Dependency) -> Self {
        let obsolete = self.redefined.iter().filter(|(_, checks)| !checks.contains(&check)).map(|(task, _)| task);
        let unstored = obsolete.chain(&self.unstored).cloned().collect_set();
        Self { unstored, placed: self.placed.clone(), ..Self::default() }
    }
}

impl DependencyChecks {
    /// Returns what this agent cannot do, or `None` while its first checks are in progress.
    pub fn shortfalls(&self) -> Option<Shortfalls> {
        self.shortfalls_with(|scope, blocked| scope.blocked_work(blocked, self.delegates_runs))
    }

    /// Returns the shortfalls that count against readiness. An image that redefines a task must be able to run the new
    /// definition instead of the stored one.
    pub fn unintended_shortfalls(&self) -> Option<Shortfalls> {
        self.shortfalls_with(|scope, all_blocked| {
            let unchanged = TaskScope {
                unstored: scope.redefined.keys().chain(&scope.unstored).cloned().collect_set(),
                ..scope.clone()
            };
            let mut work = unchanged.blocked_work(all_blocked, self.delegates_runs);
            for (check, blocked) in &self.blocked_by {
                let next = BlockedTasks { as_executor: blocked.as_configured.clone(), ..BlockedTasks::default() };
                work.extend(scope.blocked_work(&next, self.delegates_runs));
                work.extend(scope.after_redefinition(*check).blocked_work(blocked, self.delegates_runs));
            }
            work
        })
    }

    fn shortfalls_with(&self, find_work: impl Fn(&TaskScope, &BlockedTasks) -> BTreeSet<Duty>) -> Option<Shortfalls> {
        let mut blocked = self.blocked_tasks();
        if blocked.cannot_decrypt {
            return Some(Shortfalls::of_storage(Dependency::StorageKey.failure()));
        }
        let scope = self.scope.as_deref().filter(|_| self.awaited.is_empty())?;
        blocked.as_executor.extend(self.newer_states.iter().map(|task| task.as_str().into()));
        let work = find_work(scope, &blocked);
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
            Self::Process => "cannot start a process",
            Self::Target => "cannot reach a device that another agent reaches",
        }
    }
}
