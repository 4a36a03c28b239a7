//! What the leader remembers about the agents' files, and what it derives from that.
//!
//! [`Ownership`](super::Ownership) has the rules, and the state that survives a failover. [`AdoptionContext`] collects
//! their inputs for one task, and the [`Reconciler`](super::Reconciler) applies the result.

mod decision;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

pub(super) use self::decision::{AdoptionContext, AdoptionEffect, WaitReason};
pub use self::reports::{FilesReport, Reporters};
use super::ownership::Progress;
use super::{Files, LeaderInfo, TaskOrigin, TaskRegistry, is_hash_of};
use crate::definition::TaskSpec;
use crate::extensible::is_default;
use crate::task::TaskName;

/// The files of an agent whose configuration does not define a task.
static NO_FILES: Files = Files { definition: None, settings: None, parts: BTreeMap::new() };

/// The names of the agents that can become the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Agents {
    /// The current leader.
    pub leader: String,
    /// Every agent that can become the leader, including the current one.
    pub all: BTreeSet<String>,
    /// The agents that are down or stopped.
    pub down: BTreeSet<String>,
}

/// What one leader knows about the voters' files. Each leader starts with a new one.
#[derive(Debug, Clone, Default)]
pub struct Adoption {
    /// The latest report from each follower.
    pub(super) reports: BTreeMap<String, Arc<FilesReport>>,
    /// What this leader has not had of the files in effect, by task.
    pub(super) gaps: rpds::RedBlackTreeMapSync<TaskName, FilesGap>,
    /// The module edits that runs have found since the last reload, each as the number of the deployment or rollback
    /// that kept it from taking effect.
    pub(super) ignored_edits: BTreeMap<TaskName, u64>,
}

/// What a leader has not had of a task's files in effect. Its changes to that may be of any age, so they are no edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FilesGap {
    /// It had other files.
    All,
    /// It was missing these packages.
    Packages(Vec<String>),
}

/// Why the leader's files for a task have no effect, or not the same on every agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeldBack {
    /// An operator deployed the task.
    Deployed,
    /// An operator rolled the task back.
    RolledBack,
    /// An operator deleted the task, and may have created another with its name.
    Deleted,
    /// Newer files have replaced the leader's.
    Outdated,
    /// These voters have other files.
    Waits(Vec<String>),
    /// An earlier release stored per-agent overrides.
    Overridden,
}

impl Adoption {
    /// Returns a follower's latest report.
    pub fn report(&self, agent: &str) -> Option<&FilesReport> {
        self.reports.get(agent).map(AsRef::as_ref)
    }

    /// Returns a follower's files for a task, unless it has not reported them or must reload first.
    fn reported_files(&self, agent: &str, name: &str) -> Option<&Files> {
        let report = self.report(agent).filter(|report| !report.unloaded.contains(name))?;
        Some(report.tasks.get(name).unwrap_or(&NO_FILES))
    }

    /// Remembers that a run has found a module edit without effect, so that the next reload reports it if an operator's
    /// revision is the cause.
    pub(crate) fn record_ignored_edit(&mut self, name: &TaskName, registry: &TaskRegistry) {
        if let Some(revision) = registry.entry(name).operator_revision() {
            self.ignored_edits.insert(name.clone(), revision.number);
        }
    }

    /// Whether the leader's files for a task match its revision or the files that last took effect.
    pub fn has_current_files(registry: &TaskRegistry, name: &str) -> bool {
        let task = registry.entry(name);
        let files = registry.local_config.files(name, &task);
        task.record.ownership.is_in_effect(&files) || registry.files_match_revision(name, &task, &files)
    }

    /// Returns why the leader's files for a task have no effect, if the rules hold them back.
    pub fn held_back(&self, name: &TaskName, registry: &TaskRegistry, leader: &LeaderInfo) -> Option<HeldBack> {
        let context = AdoptionContext::new(name, self, registry, leader);
        let files = registry.local_config.next_run_files(name, &context.task);
        let situation = context.situation(files);
        let ownership = &context.task.record.ownership;
        let is_removal = situation.files.definition.is_none() && context.task.is_file_defined();
        let verdict = ownership.decide(&situation);
        // A task from the API has no block that other voters could be missing.
        let has_caught_up =
            if context.task.is_file_defined() { verdict.has_caught_up } else { situation.matches_revision };
        let operator = context.operator_change().filter(|_| !has_caught_up && !is_removal);
        let is_unedited =
            |spec| matches!(&context.task.record.origin, TaskOrigin::Files { hash, .. } if is_hash_of(hash, spec));
        match verdict.progress {
            _ if !leader.stores_modules || is_removal && !registry.has(name) => None,
            // `quorate status` lists a deleted task anyway, so only an edit of it is worth a warning.
            _ if context.task.record.deleted && registry.local_config.spec(name).is_some_and(is_unedited) => None,
            _ if operator.is_some() => operator,
            _ if context.task.is_replacement() => situation.files.definition.map(|_| HeldBack::Deleted),
            Progress::Outdated => Some(HeldBack::Outdated),
            Progress::Waits(voters) if !(situation.matches_revision && situation.keeps_enabled) => {
                Some(HeldBack::Waits(voters))
            }
            _ => (!is_default(ownership.agent_overrides())).then_some(HeldBack::Overridden),
        }
    }

    /// Returns the leader's definition of a task if it would create a revision, but for a missing block or version. A
    /// voter that is down does not count, so that a failover does not hide what the edit was waiting for.
    pub fn due_definition<'a>(
        &self,
        name: &TaskName,
        registry: &'a TaskRegistry,
        leader: &LeaderInfo,
    ) -> Option<&'a TaskSpec> {
        let context = AdoptionContext::new(name, self, registry, leader);
        let is_due = match context.task.record.ownership.decide(&context.current_situation()).progress {
            Progress::Waits(voters) => voters.iter().all(|voter| leader.agents.down.contains(voter)),
            progress => progress == Progress::Due,
        };
        registry.local_config.spec(name).filter(|_| is_due && context.operator_change().is_none())
    }

    /// Returns the existing or new tasks that do not use the files of `agent`, each with the voters that must load them
    /// too. An operator's task has none.
    pub fn pending_tasks(
        &self,
        agent: &str,
        registry: &TaskRegistry,
        leader: &LeaderInfo,
    ) -> BTreeMap<TaskName, Vec<String>> {
        let other_voters = |name: &TaskName| {
            let context = AdoptionContext::new(name, self, registry, leader);
            let situation = context.current_situation();
            let ownership = &context.task.record.ownership;
            let voters = situation.followers.iter().copied().chain([(&leader.agents.leader, Some(&situation.files))]);
            let files = voters.clone().find(|(voter, _)| *voter == agent)?.1?;
            let is_operators = registry.has(name) && context.operator_change().is_some() && !situation.matches_revision;
            let is_unused = is_operators || !ownership.is_in_effect(files);
            let others = voters.filter(|(_, theirs)| {
                !is_operators && !theirs.is_some_and(|theirs| ownership.are_equal(theirs, files))
            });
            is_unused.then(|| others.map(|(voter, _)| voter.clone()).collect_set().into_iter().collect())
        };
        registry.tasks.keys().filter_map(|name| Some((name.clone(), other_voters(name)?))).collect_map()
    }
}
