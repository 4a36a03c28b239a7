//! The results of an agent's dependency checks, and what follows from them.
//!
//! The driver runs the checks and reports what happened. Two released reports describe the outcome: the
//! [`Eligibility`] with its [`BlockedTasks`] for the leader's decisions, and the [`Shortfalls`] for the cluster's health.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::{
    BlockedTasks, Dependency, Duty, Eligibility, ExpectedWork, KeyChecks, Observations, Outages, Shortfalls, TaskScope,
};
use crate::definition::Limit;
use crate::ids::TaskName;

/// What one check of a dependency found.
#[derive(Debug, Default)]
pub struct CheckOutcome {
    /// The error message, if the check failed.
    pub failure: Option<String>,
    /// The limit of a server that made the check fail.
    pub limit: Option<Limit>,
    /// The tasks that are missing a prerequisite.
    pub blocked: BlockedTasks,
    /// Whether more checks are needed before the first result can be trusted.
    pub is_inconclusive: bool,
}

impl CheckOutcome {
    /// Returns a failure that keeps this agent from executing these tasks.
    pub fn blocking_runs(reason: String, tasks: BTreeSet<TaskName>) -> Self {
        let blocked = BlockedTasks { as_executor: tasks, ..BlockedTasks::default() };
        Self { failure: Some(reason), blocked, ..Self::default() }
    }
}

/// The result of the last check of a dependency.
#[derive(Debug, Clone, PartialEq, Eq)]
enum CheckResult {
    /// The first check is in progress.
    Pending,
    /// The dependency is usable.
    Passed,
    /// The dependency is unusable, for this reason, which may be a limit.
    Failed(String, Option<Limit>),
}

/// Which tasks this agent could run immediately, and why it cannot run the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyReport {
    /// The number of tasks whose current revision it has prepared, or that need no preparation.
    pub ready: usize,
    /// The number of tasks not yet attempted.
    pub pending: usize,
    /// The failure reason for each remaining task.
    pub failed: BTreeMap<String, String>,
}

/// The results of the task dependency checks. An agent whose checks fail still votes and serves requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DependencyChecks {
    /// The dependencies that the tasks need.
    by_dependency: BTreeMap<Dependency, CheckResult>,
    /// The blocked tasks according to each dependency's latest check.
    blocked_by: BTreeMap<Dependency, Arc<BlockedTasks>>,
    /// A description of the unmet local requirements, by task.
    unmet_requirements: Arc<BTreeMap<TaskName, String>>,
    /// The tasks that module preparation found to be blocked.
    blocked_by_preparation: Arc<BlockedTasks>,
    /// Whether the tasks are loaded, so that `by_dependency` is complete.
    tasks_loaded: bool,
    /// How the checked tasks relate to the cluster. `None` until this agent has read the leader's tasks.
    scope: Option<Arc<TaskScope>>,
    /// The dependencies whose first check for the leader's tasks is neither finished nor waiting for a download.
    unfinished: BTreeSet<Dependency>,
    /// The tasks whose stored state is too new for this agent's Terraform.
    newer_states: Arc<Vec<String>>,
    /// What this agent tells the others about devices, secrets and SSH keys.
    observations: Observations,
    outages: Outages,
    /// Whether runs are delegated to members, in which case the leader only needs access to the sources.
    delegates_runs: bool,
    /// The standby status, or `None` if this agent does not prepare tasks in advance.
    standby: Option<Arc<StandbyReport>>,
}

impl DependencyChecks {
    /// Creates the state of an agent that has not loaded its tasks yet.
    pub fn new(delegates_runs: bool) -> Self {
        Self { delegates_runs, ..Self::default() }
    }

    // What happened. A returned flag says whether anything changed.

    /// Records what the tasks need now. New checks are pending, and the results of obsolete ones are dropped.
    pub fn require(&mut self, dependencies: &BTreeSet<Dependency>) {
        self.by_dependency.retain(|dependency, _| dependencies.contains(dependency));
        self.blocked_by.retain(|dependency, _| dependencies.contains(dependency));
        self.unfinished.retain(|dependency| dependencies.contains(dependency));
        if self.scope.is_none() {
            self.unfinished.clone_from(dependencies);
        }
        if !dependencies.contains(&Dependency::WorkingDir) {
            self.unmet_requirements = Arc::default();
            self.observations.readable_keys.clear();
        }
        if !dependencies.contains(&Dependency::Target) {
            self.observations.set_targets(Observations::default());
            self.outages.targets.clear();
        }
        if !dependencies.contains(&Dependency::Vault) {
            self.observations.tasks_without_secret.clear();
            self.outages.secrets.clear();
        }
        for dependency in dependencies {
            self.by_dependency.entry(*dependency).or_insert(CheckResult::Pending);
        }
    }

    /// Records that the tasks are loaded. `scope` is `None` until this agent has read the leader's tasks.
    pub fn record_tasks(&mut self, scope: Option<TaskScope>) {
        (self.tasks_loaded, self.scope) = (true, scope.map(Arc::new));
    }

    /// Records a finished check. It is not `is_current` if the tasks changed while it ran.
    pub fn finish_check(&mut self, dependency: Dependency, outcome: CheckOutcome, is_current: bool) -> bool {
        if outcome.is_inconclusive && self.unfinished.contains(&dependency) {
            return false;
        }
        let was_awaited = is_current && self.stop_awaiting(dependency);
        let Some(last_result) = self.by_dependency.get_mut(&dependency) else { return false };
        let result = outcome.failure.map_or(CheckResult::Passed, |reason| {
            let limit = outcome.limit.or_else(|| Limit::of_system_error(&reason));
            CheckResult::Failed(reason, limit)
        });
        let blocked = Arc::new(outcome.blocked);
        if self.blocked_by.insert(dependency, blocked.clone()) == Some(blocked) && *last_result == result {
            return was_awaited;
        }
        let check = dependency.as_str();
        match (&*last_result, &result) {
            (CheckResult::Failed(..), CheckResult::Failed(..)) => {}
            (_, CheckResult::Failed(reason, _)) => {
                warn!(check, "task dependency check failed: {reason}");
            }
            (CheckResult::Failed(..), _) => {
                info!(check, "this agent can use {} again", dependency.name());
            }
            _ => {}
        }
        *last_result = result;
        true
    }

    /// Lets readiness proceed without the first result of a check, which is waiting for a download.
    pub fn stop_awaiting(&mut self, dependency: Dependency) -> bool {
        self.unfinished.remove(&dependency)
    }

    /// Records what each task is missing on this machine.
    pub fn record_unmet_requirements(&mut self, unmet: BTreeMap<TaskName, String>) -> bool {
        for (task, reason) in unmet.iter().filter(|(task, _)| !self.unmet_requirements.contains_key(*task)) {
            warn!(task = task.as_str(), "this agent is not ready for the task: {reason}");
        }
        for task in self.unmet_requirements.keys().filter(|task| !unmet.contains_key(*task)) {
            info!(task = task.as_str(), "this agent now meets the task's requirements");
        }
        replace(&mut self.unmet_requirements, unmet.into())
    }

    /// Records the tasks whose stored state is too new for this agent's Terraform.
    pub fn record_newer_states(&mut self, tasks: Vec<String>) -> bool {
        replace(&mut self.newer_states, tasks.into())
    }

    /// Records how far the modules are prepared. `unprepared` has the tasks whose preparation failed.
    pub fn record_preparation(
        &mut self,
        report: StandbyReport,
        unprepared: BTreeSet<TaskName>,
        has_tried_all: bool,
    ) -> bool {
        let blocked = BlockedTasks { unprepared, has_tried_all, ..BlockedTasks::default() };
        replace(&mut self.standby, Some(report.into())) | replace(&mut self.blocked_by_preparation, blocked.into())
    }

    /// Records what the `target` check found out about the devices.
    pub fn observe_targets(&mut self, targets: Observations) -> bool {
        self.by_dependency.contains_key(&Dependency::Target) && self.observations.set_targets(targets)
    }

    /// Records the tasks whose secrets the `vault` check could not read.
    pub fn observe_missing_secrets(&mut self, tasks: BTreeSet<TaskName>) -> bool {
        self.by_dependency.contains_key(&Dependency::Vault)
            && replace(&mut self.observations.tasks_without_secret, tasks)
    }

    /// Records the SSH keys that this agent reads.
    pub fn observe_keys(&mut self, keys: KeyChecks) -> bool {
        self.by_dependency.contains_key(&Dependency::WorkingDir)
            && replace(&mut self.observations.readable_keys, keys.readable)
    }

    /// Records the targets whose latest check failed.
    pub fn observe_device_outages(&mut self, targets: BTreeSet<String>) -> bool {
        self.by_dependency.contains_key(&Dependency::Target) && replace(&mut self.outages.targets, targets)
    }

    /// Records the tasks that fail the `vault` check, and those for which a run could not read a secret since the
    /// previous check. The latter are listed once even if the outage is already over, so that it has an end.
    pub fn observe_vault_outages(&mut self, mut failing: BTreeSet<TaskName>, failed_runs: &BTreeSet<TaskName>) -> bool {
        failing.extend(failed_runs.difference(&self.outages.secrets).cloned());
        self.by_dependency.contains_key(&Dependency::Vault) && replace(&mut self.outages.secrets, failing)
    }

    // What follows from it.

    /// Returns the limits that made checks fail, by the name of the check.
    pub fn limits(&self) -> BTreeMap<String, Limit> {
        let limit = |(dependency, result): (&Dependency, &CheckResult)| match result {
            CheckResult::Failed(_, limit) => Some((dependency.as_str().to_owned(), (*limit)?)),
            CheckResult::Pending | CheckResult::Passed => None,
        };
        self.by_dependency.iter().filter_map(limit).collect_map()
    }

    /// Returns what the latest checks could not use.
    pub fn outages(&self) -> &Outages {
        &self.outages
    }

    /// Whether runs are delegated to members, in which case the leader only needs access to the sources.
    pub fn delegates_runs(&self) -> bool {
        self.delegates_runs
    }

    /// Returns a description of the unmet local requirements, by task.
    pub fn unmet_requirements(&self) -> &BTreeMap<TaskName, String> {
        &self.unmet_requirements
    }

    /// Returns the targets and windows that this agent is missing, by task. `None` until it has read the leader's tasks.
    pub fn missing_blocks(&self) -> Option<&BTreeMap<TaskName, Vec<String>>> {
        self.scope.as_ref().map(|scope| &scope.missing_blocks)
    }

    /// Returns the standby status, or `None` if this agent does not prepare tasks in advance.
    pub fn standby(&self) -> Option<&StandbyReport> {
        self.standby.as_deref()
    }

    pub(super) fn observations(&self) -> &Observations {
        &self.observations
    }

    pub(super) fn expected_work(&self) -> ExpectedWork {
        self.scope.as_ref().map_or_default(|scope| scope.expected_work())
    }

    /// Returns the completed checks, each with its failure reason, if any. `process` is listed only while it fails.
    pub fn results(&self) -> impl Iterator<Item = (Dependency, Option<&str>)> {
        self.by_dependency.iter().filter_map(|(dependency, result)| match result {
            CheckResult::Pending => None,
            CheckResult::Passed => (*dependency != Dependency::Process).then_some((*dependency, None)),
            CheckResult::Failed(reason, _) => Some((*dependency, Some(reason.as_str()))),
        })
    }

    /// Returns all tasks whose requirements this agent does not meet.
    pub fn blocked_tasks(&self) -> BlockedTasks {
        let mut tasks = BlockedTasks::clone(&self.blocked_by_preparation);
        for blocked in self.blocked_by.values() {
            tasks.add(blocked);
        }
        tasks
    }

    /// Returns whether this agent is eligible to be the leader. That is unknown while it `is_unavailable`: it is
    /// bootstrapping or stopping, or cannot use the stored data.
    pub fn eligibility(&self, is_unavailable: bool) -> Eligibility {
        let leader_checks =
            || self.by_dependency.iter().filter(|(dependency, _)| !self.delegates_runs || dependency.is_for_leader());
        if leader_checks().any(|(_, result)| matches!(result, CheckResult::Failed(..))) {
            Eligibility::Ineligible
        } else if is_unavailable || !self.tasks_loaded || leader_checks().any(|(_, it)| *it == CheckResult::Pending) {
            Eligibility::Unknown
        } else if leader_checks().any(|(dependency, _)| !Dependency::MACHINE.contains(dependency)) {
            Eligibility::Eligible
        } else {
            Eligibility::Unneeded
        }
    }

    /// Returns what this agent cannot do, or `None` while its first checks are in progress.
    pub(super) fn shortfalls(&self) -> Option<Shortfalls> {
        self.shortfalls_with(|scope, blocked| scope.blocked_work(blocked, self.delegates_runs))
    }

    /// Returns the shortfalls that count against readiness. An image that redefines a task must be able to run the new
    /// definition instead of the stored one.
    pub(super) fn unintended_shortfalls(&self) -> Option<Shortfalls> {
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
        let scope = self.scope.as_deref().filter(|_| self.unfinished.is_empty())?;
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

/// Stores a value, and returns whether it differs from the previous one.
fn replace<T: PartialEq>(slot: &mut T, value: T) -> bool {
    std::mem::replace(slot, value) != *slot
}
