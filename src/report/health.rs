//! The health of this process.

mod shortfalls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::coordinator::{BlockedTasks, Eligibility};
use quorate_core::definition::SourceId;
use quorate_core::health::{MemberReport, Observations};
use quorate_core::task::TaskName;
use serde::{Deserialize, Serialize};

pub use self::shortfalls::TaskScope;

/// Health of this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Why this process is not ready (bootstrapping, disk full, stopping), or `None` if it is.
    pub not_ready_reason: Option<String>,
    /// The conditions for processing a change now.
    pub checks: Vec<Check>,
    /// The results of the task dependency checks.
    pub dependency_checks: DependencyChecks,
    /// This agent's contribution to the cluster's health.
    pub report: Arc<MemberReport>,
}

/// A condition that must hold for a change to be processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The check's one-word name.
    pub name: &'static str,
    /// Whether the condition holds.
    pub passed: bool,
    /// The result as text.
    pub text: String,
}

impl Health {
    /// Returns the failed checks. The agent is ready if there are none.
    pub fn failed_checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| !check.passed)
    }
}

/// Something outside the agent that tasks need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    /// Consul, including permission to read the tasks' data.
    Consul,
    /// The inventories of the tasks.
    Inventory,
    /// Vault, including permission to read the tasks' secrets.
    Vault,
    /// The Terraform or OpenTofu binary.
    Terraform,
    /// The parent of the task directories.
    WorkingDir,
    /// Permission to execute the providers that are prepared in `working_dir`.
    Providers,
    /// The key that decrypts the stored tasks.
    StorageKey,
    /// The ability to start another process.
    Process,
    /// The devices of the targets that have a `check`.
    Target,
}

impl Dependency {
    /// The dependencies that serve the queries of tasks.
    pub const SOURCES: [Self; 2] = [Self::Consul, Self::Inventory];
    /// The dependencies of every task.
    pub const MACHINE: [Self; 2] = [Self::WorkingDir, Self::Process];

    /// Returns the check that covers this source.
    pub fn for_source(source: &SourceId) -> Self {
        match source {
            SourceId::Consul => Self::Consul,
            SourceId::Inventory(_) => Self::Inventory,
        }
    }

    /// Whether a leader needs this even if other members execute the runs.
    fn is_for_leader(self) -> bool {
        Self::SOURCES.contains(&self) || self == Self::StorageKey
    }

    /// Returns the name used in the API, logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Inventory => "inventory",
            Self::Vault => "vault",
            Self::Terraform => "terraform",
            Self::WorkingDir => "working-dir",
            Self::Providers => "providers",
            Self::StorageKey => "storage-key",
            Self::Process => "process",
            Self::Target => "target",
        }
    }

    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consul => "Consul",
            Self::Inventory => "the inventories",
            Self::Vault => "Vault",
            Self::Terraform => "Terraform",
            Self::WorkingDir => "its `working_dir`",
            Self::Providers => "the providers",
            Self::StorageKey => "the stored data",
            Self::Process => "new processes",
            Self::Target => "the targets",
        }
    }
}

/// The result of the last check of a dependency.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckResult {
    /// The first check is in progress.
    Pending,
    /// The dependency is usable.
    Passed,
    /// The dependency is unusable, for this reason.
    Failed(String),
}

/// The results of the task dependency checks. An agent whose checks fail still votes and serves requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DependencyChecks {
    /// The dependencies that the tasks need.
    pub by_dependency: BTreeMap<Dependency, CheckResult>,
    /// The blocked tasks according to each dependency's latest check.
    pub blocked_by: BTreeMap<Dependency, Arc<BlockedTasks>>,
    /// A description of the unmet local requirements, by task.
    pub unmet_requirements: Arc<BTreeMap<TaskName, String>>,
    /// The tasks that module preparation found to be blocked.
    pub blocked_by_preparation: Arc<BlockedTasks>,
    /// Whether the tasks are loaded, so that `by_dependency` is complete.
    pub tasks_loaded: bool,
    /// How the checked tasks relate to the cluster. `None` until this agent has read the leader's tasks.
    pub scope: Option<Arc<TaskScope>>,
    /// The dependencies whose first check for the leader's tasks is neither finished nor waiting for a download.
    pub awaited: BTreeSet<Dependency>,
    /// The tasks whose stored state is too new for this agent's Terraform.
    pub newer_states: Arc<Vec<String>>,
    /// What this agent tells the others about devices and secrets.
    pub observations: Observations,
    /// Whether runs are delegated to members, in which case the leader only needs access to the sources.
    pub delegates_runs: bool,
    /// The standby status, or `None` if this agent does not prepare tasks in advance.
    pub standby: Option<Arc<StandbyReport>>,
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

impl DependencyChecks {
    /// Returns the completed checks, each with its failure reason, if any. `process` is listed only while it fails.
    pub fn results(&self) -> impl Iterator<Item = (Dependency, Option<&str>)> {
        self.by_dependency.iter().filter_map(|(dependency, result)| match result {
            CheckResult::Pending => None,
            CheckResult::Passed => (*dependency != Dependency::Process).then_some((*dependency, None)),
            CheckResult::Failed(reason) => Some((*dependency, Some(reason.as_str()))),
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

    /// Returns whether this agent is eligible to be the leader.
    pub fn eligibility(&self) -> Eligibility {
        let leader_checks =
            || self.by_dependency.iter().filter(|(dependency, _)| !self.delegates_runs || dependency.is_for_leader());
        if leader_checks().any(|(_, result)| matches!(result, CheckResult::Failed(_))) {
            Eligibility::Ineligible
        } else if !self.tasks_loaded || leader_checks().any(|(_, result)| *result == CheckResult::Pending) {
            Eligibility::Unknown
        } else if leader_checks().any(|(dependency, _)| !Dependency::MACHINE.contains(dependency)) {
            Eligibility::Eligible
        } else {
            Eligibility::Unneeded
        }
    }
}
