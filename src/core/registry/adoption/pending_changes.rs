//! Decides when an agent's files for one task take effect. Files take effect because they changed, never just because
//! they differ.
//!
//! 1. When an up-to-date agent gets different files, it opens a *pending change*.
//! 2. The leader's change takes effect immediately, unless its files still contain something that newer files replaced.
//! 3. Any other change takes effect once all agents that can become the leader have the files, except agents that were
//!    already down.
//! 4. Each new revision closes all pending changes.
//!
//! An agent is *up to date* if it has the files that last took effect, or those that all agents last agreed on.

mod overrides;

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::edits::AdoptedCode;
use crate::extensible::{UnknownFields, is_default};
use crate::registry::overrides::{AgentOverrides, SettingDigests};
use crate::revision::Digest;

/// The hashes of one agent's files for one task. The default value means that its configuration does not define the
/// task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Files {
    /// The task's block and its variable files, without paths and secrets.
    #[serde(skip_serializing_if = "is_default")]
    pub definition: Option<Digest>,
    /// The definition as separate hashes. Earlier releases omit them.
    #[serde(skip_serializing_if = "is_default")]
    pub settings: Option<SettingDigests>,
    /// The parts that the task may share with others: each local package that the agent can read, and the provider
    /// settings.
    #[serde(skip_serializing_if = "is_default")]
    pub parts: BTreeMap<String, Digest>,
}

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

/// The role that an agent had when it loaded its configuration files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReporterRole {
    /// The agent is the leader, or was the leader when it stopped.
    Leader,
    /// The agent is a follower.
    Follower,
    /// The agent is reporting for the first time. Its files may come from an old image.
    NewMachine,
}

/// One agent's file change that has not taken effect yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PendingChange {
    #[serde(rename = "by")]
    reporter_role: ReporterRole,
    /// The agents that were already down when the change was reported.
    #[serde(default, skip_serializing_if = "is_default")]
    down: BTreeSet<String>,
}

/// Each agent's files for one task, and the pending changes to them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingChanges {
    /// The files that last took effect.
    #[serde(rename = "counted")]
    in_effect: Files,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "counted_code")]
    code_in_effect: AdoptedCode,
    /// The files that all live agents last had in common.
    agreed: Files,
    /// The files of each agent that differs from `agreed`.
    #[serde(skip_serializing_if = "is_default")]
    differing: BTreeMap<String, Files>,
    /// The pending changes, keyed by agent.
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "open")]
    pending: BTreeMap<String, PendingChange>,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "variants")]
    overrides: AgentOverrides,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl PendingChanges {
    /// Creates a state in which the first set of files is in effect, and every agent is assumed to have `agreed`.
    pub(crate) fn new(in_effect: Files, agreed: Files) -> Self {
        Self { in_effect, agreed, ..Self::default() }
    }

    /// Returns the files that last took effect.
    pub fn files_in_effect(&self) -> &Files {
        &self.in_effect
    }

    /// Returns the files that an agent last reported.
    pub(in crate::registry) fn files_of(&self, agent: &str) -> &Files {
        self.differing.get(agent).unwrap_or(&self.agreed)
    }

    /// Whether these are the files that last took effect.
    pub fn is_in_effect(&self, files: &Files) -> bool {
        self.are_equal(files, &self.in_effect)
    }

    /// Whether all agents have the agreed files and no change is pending.
    pub fn is_settled(&self) -> bool {
        self.differing.is_empty() && self.pending.is_empty()
    }

    /// Whether two agents have the same files. If an agent reports no hash for a part of the task, the comparison uses
    /// the last activated hash of that part.
    pub(super) fn are_equal(&self, one: &Files, other: &Files) -> bool {
        let part = |files: &Files, key: &str| files.parts.get(key).or(self.in_effect.parts.get(key)).copied();
        let is_equal = |key: &String| part(one, key).zip(part(other, key)).is_none_or(|(one, other)| one == other);
        self.have_same_definition(one, other) && one.parts.keys().chain(other.parts.keys()).all(is_equal)
    }

    /// Records an agent's current files, and opens a pending change if the agent was up to date and its files changed.
    /// `has_caught_up` means that the agent was outdated, but every outdated item has since been edited.
    fn record_agent_files(
        &mut self,
        agent: &str,
        files: Files,
        role: ReporterRole,
        has_caught_up: bool,
        agents: &Agents,
    ) {
        if role == ReporterRole::NewMachine {
            self.differing.remove(agent);
            self.pending.remove(agent);
        }
        let previous_files = self.files_of(agent);
        // Module files that appear on a machine may be of any age.
        let is_edit = |(key, part): (&String, &Digest)| {
            previous_files.parts.contains_key(key)
                || self.in_effect.parts.get(key).is_none_or(|in_effect| in_effect == part)
        };
        // A leader whose own change is held back is missing nothing, so its next edit needs no other agent either.
        let is_ahead = self.pending.get(agent).is_some_and(|change| change.reporter_role == ReporterRole::Leader);
        let was_current =
            has_caught_up || is_ahead || self.is_in_effect(previous_files) && files.parts.iter().all(is_edit);
        let was_up_to_date = self.is_in_effect(previous_files) || self.are_equal(previous_files, &self.agreed);
        // An agent reports no parts while the task is deleted, so the first ones afterward show no change.
        let is_comparable = !previous_files.parts.is_empty() || previous_files.definition != files.definition;
        let is_changed = is_comparable && !self.are_equal(&files, previous_files);
        if self.is_in_effect(&files) {
            self.pending.remove(agent);
        } else if is_changed && (was_current || was_up_to_date || self.pending.contains_key(agent)) {
            let reporter_role =
                if role == ReporterRole::Leader && !was_current { ReporterRole::Follower } else { role };
            let down = if reporter_role == ReporterRole::NewMachine { BTreeSet::new() } else { agents.down.clone() };
            self.pending.insert(agent.to_owned(), PendingChange { reporter_role, down });
        }
        self.set_files(agent, files);
    }

    /// Stores the files of an agent, unless they are the agreed ones.
    fn set_files(&mut self, agent: &str, files: Files) {
        if files == self.agreed {
            self.differing.remove(agent);
        } else {
            self.differing.insert(agent.to_owned(), files);
        }
    }

    /// Returns the agents that a pending change is waiting for. The leader always needs the files, because it creates
    /// the revision.
    fn missing_agents<'a>(
        &'a self,
        agent: &'a str,
        change: &'a PendingChange,
        agents: &'a Agents,
    ) -> impl Iterator<Item = &'a String> {
        let is_required = move |other: &&String| match change.reporter_role {
            ReporterRole::Leader => **other == agents.leader,
            ReporterRole::Follower | ReporterRole::NewMachine => {
                !(change.down.contains(*other) && agents.down.contains(*other))
            }
        };
        agents
            .all
            .iter()
            .filter(is_required)
            .filter(|other| !self.are_equal(self.files_of(other), self.files_of(agent)))
    }

    /// Whether a pending change is no longer waiting for any agent. The leader then has the changed files and creates
    /// the revision.
    pub(super) fn is_due(&self, agents: &Agents) -> bool {
        let mut pending = self.pending.iter().filter(|(agent, _)| agents.all.contains(*agent));
        pending.any(|(agent, change)| self.missing_agents(agent, change, agents).next().is_none())
    }

    /// Returns the agents that are missing the pending change of `agent`, or `None` if it has no pending change.
    pub(super) fn waits_for(&self, agent: &str, agents: &Agents) -> Option<Vec<String>> {
        Some(self.missing_agents(agent, self.pending.get(agent)?, agents).cloned().collect())
    }

    /// Returns an agent with a pending change, and the agents that are missing it.
    pub fn first_pending_change(&self, agents: &Agents) -> Option<(&str, Vec<String>)> {
        let changes = self.pending.iter().filter(|(_, change)| change.reporter_role != ReporterRole::NewMachine);
        let (agent, change) = changes.max_by_key(|(agent, _)| **agent == agents.leader)?;
        let missing: Vec<String> = self.missing_agents(agent, change, agents).cloned().collect();
        (!missing.is_empty()).then_some((agent, missing))
    }

    /// Records that these files took effect, and closes all pending changes.
    pub(super) fn set_in_effect(&mut self, files: Files) {
        self.carry_overrides_to(&files);
        self.in_effect = files;
        self.code_in_effect.retain(&self.in_effect);
        self.close_all();
    }

    /// Returns these reports and pending changes with the files and overrides that were in effect in `earlier`.
    pub(in crate::registry) fn with_files_in_effect_of(&self, earlier: &Self) -> Self {
        Self {
            in_effect: earlier.in_effect.clone(),
            code_in_effect: earlier.code_in_effect.clone(),
            overrides: earlier.overrides.clone(),
            ..self.clone()
        }
    }

    pub(super) fn code_in_effect(&self) -> &AdoptedCode {
        &self.code_in_effect
    }

    /// Records the code hashes of the files in effect.
    pub(super) fn record_code(&mut self, code: &Files) {
        self.code_in_effect.record(&self.in_effect, code);
    }

    /// Discards all reports and pending changes, and assumes that every agent has these files.
    pub(super) fn assume_all_have(&mut self, files: Files) {
        self.agreed = files;
        self.differing.clear();
        self.close_all();
    }

    /// Records the leader's files as older than the latest revision, so that they do not create another one.
    pub(super) fn supersede(&mut self, files: Files, agents: &Agents) {
        self.record_agent_files(&agents.leader, files.clone(), ReporterRole::Leader, false, agents);
        if self.is_due(agents) {
            self.in_effect.parts.extend(files.parts);
        }
        self.close_all();
        self.update_agreed_files(agents);
    }

    /// Closes all pending changes, as each new revision does.
    pub(in crate::registry) fn close_all(&mut self) {
        self.pending.clear();
        self.overrides.newest_definition = None;
    }

    /// Prunes removed agents, and records the files that all live agents agree on.
    pub(super) fn update_agreed_files(&mut self, agents: &Agents) {
        self.differing.retain(|agent, _| agents.all.contains(agent));
        self.pending.retain(|agent, _| agents.all.contains(agent));
        let files = self.files_of(&agents.leader).clone();
        let mut live_agents = agents.all.difference(&agents.down);
        if files != self.agreed
            && self.pending.is_empty()
            && live_agents.all(|it| self.are_equal(self.files_of(it), &files))
        {
            let files_by_agent: Vec<_> = agents.all.iter().map(|agent| (agent, self.files_of(agent).clone())).collect();
            self.agreed = files;
            for (agent, files) in files_by_agent {
                self.set_files(agent, files);
            }
        }
    }

    /// Adds parts that a run discovered, such as a nested module, to the files in effect.
    pub(in crate::registry) fn add_parts(&mut self, parts: BTreeMap<String, Digest>) {
        let previous_files = self.in_effect.clone();
        self.in_effect.parts = parts.into_iter().chain(previous_files.parts.clone()).collect_map();
        for files in self.differing.values_mut().chain([&mut self.agreed]).filter(|files| **files == previous_files) {
            files.clone_from(&self.in_effect);
        }
    }

    /// Assumes that all agents have these parts, and closes all pending changes. Needed when a request replaces or
    /// deletes the module, because reports about the previous module no longer apply.
    pub(in crate::registry) fn reset_parts(&mut self, parts: &BTreeMap<String, Digest>) {
        for files in self.differing.values_mut().chain([&mut self.agreed, &mut self.in_effect]) {
            files.parts.clone_from(parts);
        }
        self.differing.retain(|_, files| *files != self.agreed);
        self.code_in_effect.retain(&self.in_effect);
        self.close_all();
    }
}
