//! Agents' eligibility reports, and how they are compared.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::definition::spec::Executors;
use crate::definition::{Query, TaskSpec};
use crate::task::TaskName;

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
    pub(super) fn is_empty(&self) -> bool {
        !self.hit_limit && self.other_checks.is_empty()
    }
}

/// An agent's report of its own eligibility.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EligibilityReport {
    /// The result of the agent's health checks.
    pub eligibility: Eligibility,
    /// The tasks that the agent cannot run. `None` if its release does not report individual tasks.
    pub blocked: Option<BlockedTasks>,
    /// Why the agent's checks fail.
    pub failures: CheckFailures,
}

impl EligibilityReport {
    /// Whether waiting for the agent's runs could take forever.
    pub(in crate::coordinator) fn runs_hang(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.runs_hang)
    }

    /// Returns the tasks whose runs another member should execute.
    pub(in crate::coordinator) fn tasks_to_avoid(&self) -> BTreeSet<TaskName> {
        self.blocked.iter().flat_map(|blocked| blocked.as_executor.union(&blocked.unprepared)).cloned().collect_set()
    }
}

/// How much work a voter could not do as the leader. Lower is better, and the fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shortfall {
    cannot_decrypt: bool,
    tasks: usize,
    sites: usize,
    fails_check: bool,
}

/// Returns how much work each voter could not do as the leader, if its eligibility is known. Only tasks that exist are
/// counted.
pub(super) fn shortfalls<'a>(
    reports: impl Iterator<Item = (&'a MemberId, &'a EligibilityReport)>,
    leader: &MemberId,
    executors: Executors,
    exists: impl Fn(&str) -> bool,
) -> BTreeMap<&'a MemberId, Shortfall> {
    let known_reports: Vec<_> = reports.filter(|(_, report)| report.eligibility != Eligibility::Unknown).collect();
    let blocked_lists: Vec<&BlockedTasks> =
        known_reports.iter().filter_map(|(_, report)| report.blocked.as_ref()).collect();
    // An older agent would appear to have no blocked tasks, and as the leader it would transfer leadership back.
    let compares_tasks = blocked_lists.len() == known_reports.len();
    // A broken module fails on all agents, but some take longer to find that out, or do not prepare at all.
    let is_prepared_somewhere =
        |task: &&TaskName| blocked_lists.iter().any(|it| it.has_tried_all && !it.unprepared.contains(*task));
    let unprepared: BTreeSet<&TaskName> =
        blocked_lists.iter().flat_map(|it| &it.unprepared).filter(is_prepared_somewhere).collect_set();
    let count_blocked = |id: &MemberId, blocked: &BlockedTasks| {
        let mut tasks: BTreeSet<&TaskName> = blocked.as_leader.iter().collect_set();
        if executors == Executors::Leader {
            tasks.extend(&blocked.as_executor);
            // A follower that has not tried is no better than one that has failed.
            let is_unproven = !blocked.has_tried_all && id != leader;
            tasks.extend(unprepared.iter().copied().filter(|task| is_unproven || blocked.unprepared.contains(*task)));
        }
        tasks.into_iter().filter(|task| exists(task)).count()
    };
    let shortfall = |id: &MemberId, report: &EligibilityReport| {
        let blocked = report.blocked.as_ref().filter(|_| compares_tasks);
        let sites = blocked.into_iter().flat_map(|it| &it.unreadable_sites).filter(|(task, _)| exists(task));
        Shortfall {
            cannot_decrypt: blocked.is_some_and(|blocked| blocked.cannot_decrypt),
            tasks: blocked.map_or(0, |blocked| count_blocked(id, blocked)),
            sites: sites.map(|(_, count)| *count).fold(0, usize::saturating_add),
            fails_check: report.eligibility == Eligibility::Ineligible,
        }
    };
    known_reports.iter().map(|(id, report)| (*id, shortfall(id, report))).collect_map()
}
