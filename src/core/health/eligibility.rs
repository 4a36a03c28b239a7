//! What an agent reports to the leader, which chooses its successor and the executors by it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use crate::definition::Limit;
use crate::definition::{Query, TaskSpec};
use crate::ids::TaskName;

/// The result of the health checks that an agent must pass to be the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Eligibility {
    /// The agent has not run its checks yet, is not ready, or is not responding.
    #[default]
    Unknown,
    /// No check fails, and the agent's tasks need no source, Vault or Terraform.
    Unneeded,
    /// All checks pass.
    #[serde(rename = "able")]
    Eligible,
    /// At least one check fails.
    #[serde(rename = "unable")]
    Ineligible,
}

/// The tasks for which an agent is missing a prerequisite.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockedTasks {
    /// Tasks that the agent could not start on any member, because it is missing a source or a value that the revision
    /// references.
    pub as_leader: BTreeSet<TaskName>,
    /// Tasks whose runs the agent could not execute.
    pub as_executor: BTreeSet<TaskName>,
    /// Tasks that the agent could not execute once its configuration redefines them. Only its readiness uses this.
    #[serde(skip)]
    pub as_configured: BTreeSet<TaskName>,
    /// Tasks whose modules the agent failed to prepare in advance.
    pub unprepared: BTreeSet<TaskName>,
    /// Whether the agent has tried to prepare every module, so that all but the `unprepared` ones are ready.
    pub has_tried_all: bool,
    /// For each task with several sources, the number of sites that the agent cannot read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreadable_sites: BTreeMap<TaskName, usize>,
    /// The names of those sites, which only the agent itself knows.
    #[serde(skip)]
    pub site_names: BTreeSet<(TaskName, String)>,
    /// Whether the agent cannot decrypt the stored tasks, and so can neither list nor run them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_decrypt: bool,
    /// Whether the agent's `working_dir` hangs, so that its runs may neither finish nor respond to signals.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub runs_hang: bool,
}

impl BlockedTasks {
    /// Records that these queries of a task fail. A pool still does useful work without some of its `services` queries.
    pub fn add_failed_queries(&mut self, task: &TaskSpec, failed_queries: &[&Query]) {
        if failed_queries.is_empty() {
            return;
        }
        if !task.is_pool()
            || failed_queries.iter().any(|query| !query.lists_instances())
            || failed_queries.len() == task.queries().len()
        {
            self.as_leader.insert(task.name.clone());
        }
        if task.is_pool() || task.condition.has_multiple_blocks() {
            let sites = failed_queries.iter().map(|query| query.site()).collect_set();
            self.unreadable_sites.insert(task.name.clone(), sites.len());
            self.site_names.extend(sites.iter().map(|site| (task.name.clone(), site.to_string())));
        }
    }

    /// Whether the agent cannot read some sites of pools, and can still run every task.
    pub fn is_only_missing_sites(&self) -> bool {
        !self.unreadable_sites.is_empty()
            && self.as_leader.is_empty()
            && self.as_executor.is_empty()
            && !self.cannot_decrypt
    }

    /// Adds the findings of another check.
    pub fn add(&mut self, other: &Self) {
        self.as_leader.extend(other.as_leader.iter().cloned());
        self.as_executor.extend(other.as_executor.iter().cloned());
        self.site_names.extend(other.site_names.iter().cloned());
        self.cannot_decrypt |= other.cannot_decrypt;
        self.runs_hang |= other.runs_hang;
        for (task, count) in &other.unreadable_sites {
            *self.unreadable_sites.entry(task.clone()).or_default() += count;
        }
    }
}

/// Why an agent's checks fail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckFailures {
    /// Whether a check fails because of a connection, rate or open-file limit.
    pub hit_limit: bool,
    /// The checks that fail for any other reason.
    pub other_checks: BTreeSet<String>,
}

impl CheckFailures {
    /// Classifies the names of the failed checks. `limits` has those that hit a limit.
    pub fn new<'a>(failed: impl Iterator<Item = &'a str>, limits: &BTreeMap<String, Limit>) -> Self {
        let other_checks = failed.filter(|check| !limits.contains_key(*check)).map(str::to_owned).collect_set();
        Self { hit_limit: !limits.is_empty(), other_checks }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.hit_limit && self.other_checks.is_empty()
    }
}

/// What makes an agent a worse leader, although it keeps the agent from running no task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drawbacks {
    /// The targets that the agent has not reached since it alone failed to.
    pub broken_routes: BTreeSet<String>,
    /// Whether the agent's disk finishes its writes, but slowly.
    pub has_slow_disk: bool,
}

/// What an agent's latest checks could not use, whoever is at fault. The tasks run again when it is no longer listed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outages {
    /// The targets whose latest check failed.
    pub targets: BTreeSet<String>,
    /// The tasks whose secrets could not be read from Vault.
    pub secrets: BTreeSet<TaskName>,
}

/// An agent's report of its own eligibility.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EligibilityReport {
    /// The result of the agent's health checks.
    pub eligibility: Eligibility,
    /// The tasks that the agent cannot run.
    pub blocked: BlockedTasks,
    /// The tasks with a target or window that the agent is missing. `None` if it does not know yet.
    pub missing_blocks: Option<BTreeSet<TaskName>>,
    /// Why the agent's checks fail.
    pub failures: CheckFailures,
    /// What breaks a tie with another voter.
    pub drawbacks: Drawbacks,
    /// What the agent's latest checks could not use. `None` during its first checks.
    pub outages: Option<Outages>,
}

impl EligibilityReport {
    /// Whether waiting for the agent's runs could take forever.
    pub(crate) fn runs_hang(&self) -> bool {
        self.blocked.runs_hang
    }

    /// Returns the tasks whose runs another member should execute.
    pub(crate) fn tasks_to_avoid(&self) -> BTreeSet<TaskName> {
        self.blocked.as_executor.union(&self.blocked.unprepared).cloned().collect_set()
    }
}
