//! Distinguishes a per-agent override (see [`crate::registry::overrides`]) from an edit when an agent reports its files.
//!
//! 1. An agent's initial value is an override if the task's other keys match those on other agents.
//! 2. When a follower changes an override that no other agent has, the new value is also an override.
//! 3. Any other change is an edit. A value from an earlier revision is outdated and never becomes an override.
//! 4. Overrides are cleared when all agents have the same definition, or when the task's program changes.
//! 5. Replacing machines undoes no deployment, rollback or deletion, unless their definition appeared after it.

use std::collections::BTreeSet;

use super::{Agents, Files, PendingChange, PendingChanges, ReporterRole};
use crate::registry::overrides::{AgentOverrides, Setting, SettingDigests};
use crate::registry::{Task, TaskId};
use crate::revision::Digest;

/// Above this count, overrides that no agent uses anymore are pruned.
const OVERRIDES_MAX: usize = 16;

/// How an agent got the definition that it reports.
#[derive(Debug, Clone, Copy)]
enum DefinitionOrigin {
    /// The cluster knows of no earlier definition on this machine.
    First,
    /// The definition replaced these settings on an up-to-date leader, and therefore creates a revision.
    LeaderEdit(SettingDigests),
    /// The definition replaced these settings on any other agent.
    OtherEdit(SettingDigests),
}

impl Task {
    /// Returns how the agent got the definition in these files, or `None` if it is unchanged or cannot be compared.
    fn definition_origin(
        &self,
        agent: &str,
        files: &Files,
        role: ReporterRole,
        agents: &Agents,
    ) -> Option<DefinitionOrigin> {
        let pending_changes = &self.record.pending_changes;
        let previous_files = pending_changes.files_of(agent);
        if !self.is_file_defined() || previous_files.settings == files.settings {
            return None;
        }
        if role == ReporterRole::NewMachine || previous_files.definition.is_none() {
            return Some(DefinitionOrigin::First);
        }
        let Some(old_settings) = previous_files.settings else {
            // An earlier release recorded the agent's files.
            let has_pending_edit = pending_changes
                .pending
                .get(agent)
                .is_some_and(|change| change.reporter_role != ReporterRole::NewMachine);
            let is_unedited = previous_files.definition == files.definition && !has_pending_edit;
            let ran_local_definition = self.predates_revisions() && !pending_changes.is_in_effect(previous_files);
            return (is_unedited || ran_local_definition).then_some(DefinitionOrigin::First);
        };
        let creates_revision =
            agent == agents.leader && role == ReporterRole::Leader && pending_changes.is_in_effect(previous_files);
        Some(if creates_revision {
            DefinitionOrigin::LeaderEdit(old_settings)
        } else {
            DefinitionOrigin::OtherEdit(old_settings)
        })
    }

    /// Whether the task predates cluster version 7, before which each agent ran its locally configured program.
    fn predates_revisions(&self) -> bool {
        !self.record.deleted && self.record.id == TaskId::default()
    }
}

impl PendingChanges {
    /// Records an agent's files and which of its settings are overrides. See [`PendingChanges::record_agent_files`] for
    /// the arguments.
    pub(in crate::registry::adoption) fn record_files(
        &mut self,
        task: &Task,
        agent: &str,
        files: Files,
        role: ReporterRole,
        has_caught_up: bool,
        agents: &Agents,
    ) {
        let Some((settings, origin)) = files.settings.zip(task.definition_origin(agent, &files, role, agents)) else {
            self.record_agent_files(agent, files, role, has_caught_up, agents);
            return self.clear_overrides_of_absent_task(agents);
        };
        let history: Vec<Files> = task.revisions.iter().map(|revision| revision.files()).collect();
        self.backfill_setting_digests(history.iter().chain([&files]));
        for setting in Setting::ALL {
            if let Some(overridden_value) = self.overridden_value(task, setting, &settings, origin, &history, agents) {
                if !self.overrides.has(setting, settings.get(setting)) {
                    self.overrides.newest_definition = files.definition;
                }
                self.overrides.add(setting, overridden_value);
                self.overrides.add(setting, settings.get(setting));
            }
        }
        self.record_agent_files(agent, files, role, has_caught_up, agents);
        for setting in Setting::ALL {
            self.retire_overrides(setting, &settings, origin, agents);
        }
        if role != ReporterRole::NewMachine || !self.is_superseded(task, agent) {
            self.clear_overrides_if_all_agree(agent, agents);
        }
    }

    /// Turns an override that all voters share into a pending change. If they share the definition in effect instead,
    /// the overrides stay, because their agents may get a vote again.
    pub(in crate::registry::adoption) fn promote_shared_override(&mut self, task: &Task, agents: &Agents) {
        let files = self.files_of(&agents.leader);
        let is_new = files.definition != self.in_effect.definition && (self.is_in_effect(files) || self.is_due(agents));
        if task.is_file_defined() && is_new && !self.is_superseded(task, &agents.leader) {
            self.clear_overrides_if_all_agree(&agents.leader, agents);
        }
    }

    /// Whether an operator deployed, rolled back or deleted the task after this agent's definition first appeared.
    fn is_superseded(&self, task: &Task, agent: &str) -> bool {
        task.is_set_by_operator() && self.overrides.newest_definition != self.files_of(agent).definition
    }

    /// If a setting's value in `settings` is a new override, returns the value that it overrides.
    fn overridden_value(
        &self,
        task: &Task,
        setting: Setting,
        settings: &SettingDigests,
        origin: DefinitionOrigin,
        history: &[Files],
        agents: &Agents,
    ) -> Option<Digest> {
        let value = settings.get(setting);
        // A new task may reach the followers before the leader.
        let other_agent_settings = || {
            self.settings_of(agents).find(|it| it.other_settings == settings.other_settings && it.get(setting) != value)
        };
        let reference = self.in_effect.settings.or_else(other_agent_settings)?;
        let mut known_settings = history.iter().filter_map(|files| files.settings).chain([reference]);
        let has_same_program = settings.program == reference.program
            || task.predates_revisions() && settings.program.is_some() && reference.program.is_some();
        if !has_same_program || known_settings.clone().any(|it| it.get(setting) == value) {
            return None;
        }
        let is_override = match origin {
            DefinitionOrigin::First => {
                !self.overrides.for_setting(setting).is_empty()
                    || known_settings.any(|it| it.other_settings == settings.other_settings)
            }
            DefinitionOrigin::LeaderEdit(_) => false,
            DefinitionOrigin::OtherEdit(old_settings) => {
                let holders = self.settings_of(agents).filter(|it| it.get(setting) == old_settings.get(setting));
                self.overrides.has(setting, old_settings.get(setting)) && holders.count() == 1
            }
        };
        is_override.then(|| reference.get(setting))
    }

    /// Returns the task's per-agent overrides.
    pub(in crate::registry) fn agent_overrides(&self) -> &AgentOverrides {
        &self.overrides
    }

    /// Whether two agents have the same definition, ignoring overrides.
    pub(super) fn have_same_definition(&self, one: &Files, other: &Files) -> bool {
        one.definition == other.definition
            || one
                .settings
                .zip(other.settings)
                .is_some_and(|(one, other)| self.overrides.cover_differences(&one, &other))
    }

    /// Carries the overrides over to the values in these files, which are about to create a revision.
    pub(super) fn carry_overrides_to(&mut self, files: &Files) {
        let Some(new) = files.settings else {
            self.overrides = AgentOverrides::default();
            return;
        };
        let program_changed = self.in_effect.settings.is_some_and(|old| old.program != new.program);
        if program_changed && !self.overrides.has(Setting::Command, new.get(Setting::Command)) {
            self.overrides.retain(Setting::Command, |_| false);
        }
        for setting in Setting::ALL {
            if !self.overrides.for_setting(setting).is_empty() {
                self.overrides.add(setting, new.get(setting));
            }
        }
    }

    /// Fills in the setting hashes of the files in effect from `known_files`, if an earlier release did not store them.
    fn backfill_setting_digests<'a>(&mut self, mut known_files: impl Iterator<Item = &'a Files>) {
        if self.in_effect.settings.is_none() {
            self.in_effect.settings =
                known_files.find(|it| it.definition == self.in_effect.definition).and_then(|it| it.settings);
        }
    }

    /// Returns the settings of each agent that has the task.
    fn settings_of(&self, agents: &Agents) -> impl Iterator<Item = SettingDigests> {
        agents.all.iter().filter_map(|agent| self.files_of(agent).settings)
    }

    /// Removes the override that an edit on the leader replaced, so that other agents with that value follow the edit.
    /// Also bounds the list's size.
    fn retire_overrides(
        &mut self,
        setting: Setting,
        settings: &SettingDigests,
        origin: DefinitionOrigin,
        agents: &Agents,
    ) {
        if let DefinitionOrigin::LeaderEdit(old_settings) = origin
            && !self.overrides.has(setting, settings.get(setting))
        {
            self.overrides.retain(setting, |value| *value != old_settings.get(setting));
        }
        if self.overrides.for_setting(setting).len() > OVERRIDES_MAX {
            let values_in_use: Vec<Digest> =
                self.settings_of(agents).chain(self.in_effect.settings).map(|it| it.get(setting)).collect();
            self.overrides.retain(setting, |value| values_in_use.contains(value));
        }
    }

    /// Clears the overrides if all agents now have this agent's definition, and opens a pending change for that
    /// definition.
    fn clear_overrides_if_all_agree(&mut self, agent: &str, agents: &Agents) {
        let definition = self.files_of(agent).definition;
        if self.overrides == AgentOverrides::default()
            || agents.all.iter().any(|it| self.files_of(it).definition != definition)
        {
            return;
        }
        if self.overrides.newest_definition == definition {
            // A leader with this override recorded its own block as the one in effect, which would hide the edit.
            self.code_in_effect.forget_block();
        }
        self.overrides = AgentOverrides::default();
        if definition != self.in_effect.definition {
            self.pending
                .entry(agent.to_owned())
                .or_insert(PendingChange { reporter_role: ReporterRole::Follower, down: BTreeSet::new() });
        }
    }

    /// Clears the overrides of a task that was removed from all configurations before it was created, so that nothing
    /// remains stored.
    fn clear_overrides_of_absent_task(&mut self, agents: &Agents) {
        if self.in_effect.definition.is_none() && self.settings_of(agents).next().is_none() {
            self.overrides = AgentOverrides::default();
        }
    }
}
