//! Distinguishes a per-agent override (see [`crate::roster::variants`]) from an edit when an agent reports its files.
//!
//! 1. An agent's initial value is an override if the task's other keys match those on other agents.
//! 2. When a follower changes an override that no other agent has, the new value is also an override.
//! 3. Any other change is an edit. A value from an earlier revision is outdated and never becomes an override.
//! 4. Overrides are cleared when all agents have the same definition, or when the task's program changes.

use std::collections::BTreeSet;

use super::{Agents, Files, PendingChange, PendingChanges, ReporterRole};
use crate::revision::Digest;
use crate::roster::variants::{AgentOverrides, Setting, SettingDigests};
use crate::roster::{Task, TaskId};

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
        let pending_changes = &self.record.offers;
        let before = pending_changes.files_of(agent);
        if !self.is_file_defined() || before.settings == files.settings {
            return None;
        }
        if role == ReporterRole::NewMachine || before.definition.is_none() {
            return Some(DefinitionOrigin::First);
        }
        let Some(replaced) = before.settings else {
            // An earlier release recorded the agent's files.
            let edit_waits =
                pending_changes.open.get(agent).is_some_and(|change| change.by != ReporterRole::NewMachine);
            let is_unedited = before.definition == files.definition && !edit_waits;
            let has_run_its_own = self.predates_revisions() && !pending_changes.is_in_effect(before);
            return (is_unedited || has_run_its_own).then_some(DefinitionOrigin::First);
        };
        let makes_revision =
            agent == agents.leader && role == ReporterRole::Leader && pending_changes.is_in_effect(before);
        Some(if makes_revision {
            DefinitionOrigin::LeaderEdit(replaced)
        } else {
            DefinitionOrigin::OtherEdit(replaced)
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
    pub(in crate::roster::adoption) fn record_files(
        &mut self,
        task: &Task,
        agent: &str,
        files: Files,
        role: ReporterRole,
        has_caught_up: bool,
        agents: &Agents,
    ) {
        let Some((own, arrival)) = files.settings.zip(task.definition_origin(agent, &files, role, agents)) else {
            self.record_agent_files(agent, files, role, has_caught_up, agents);
            return self.clear_overrides_of_absent_task(agents);
        };
        let history: Vec<Files> = task.revisions.iter().map(|revision| revision.files()).collect();
        self.backfill_setting_digests(history.iter().chain([&files]));
        for setting in Setting::ALL {
            if let Some(other) = self.overridden_value(task, setting, &own, arrival, &history, agents) {
                self.variants.add(setting, other);
                self.variants.add(setting, own.get(setting));
            }
        }
        self.record_agent_files(agent, files, role, has_caught_up, agents);
        for setting in Setting::ALL {
            self.retire_overrides(setting, &own, arrival, agents);
        }
        self.clear_overrides_if_all_agree(agent, agents);
    }

    /// If a setting's value in `settings` is a new override, returns the value that it overrides.
    fn overridden_value(
        &self,
        task: &Task,
        setting: Setting,
        own: &SettingDigests,
        arrival: DefinitionOrigin,
        history: &[Files],
        agents: &Agents,
    ) -> Option<Digest> {
        let value = own.get(setting);
        // A new task may reach the followers before the leader.
        let of_another = || self.settings_of(agents).find(|it| it.rest == own.rest && it.get(setting) != value);
        let reference = self.counted.settings.or_else(of_another)?;
        let mut known = history.iter().filter_map(|files| files.settings).chain([reference]);
        let has_same_program = own.program == reference.program
            || task.predates_revisions() && own.program.is_some() && reference.program.is_some();
        if !has_same_program || known.clone().any(|it| it.get(setting) == value) {
            return None;
        }
        let is_override = match arrival {
            DefinitionOrigin::First => {
                !self.variants.for_setting(setting).is_empty() || known.any(|it| it.rest == own.rest)
            }
            DefinitionOrigin::LeaderEdit(_) => false,
            DefinitionOrigin::OtherEdit(replaced) => {
                let holders = self.settings_of(agents).filter(|it| it.get(setting) == replaced.get(setting));
                self.variants.has(setting, replaced.get(setting)) && holders.count() == 1
            }
        };
        is_override.then(|| reference.get(setting))
    }

    /// Returns the task's per-agent overrides.
    pub(in crate::roster) fn agent_overrides(&self) -> &AgentOverrides {
        &self.variants
    }

    /// Whether two agents have the same definition, ignoring overrides.
    pub(super) fn have_same_definition(&self, one: &Files, other: &Files) -> bool {
        one.definition == other.definition
            || one
                .settings
                .zip(other.settings)
                .is_some_and(|(one, other)| self.variants.cover_differences(&one, &other))
    }

    /// Carries the overrides over to the values in these files, which are about to create a revision.
    pub(super) fn carry_overrides_to(&mut self, files: &Files) {
        let Some(new) = files.settings else {
            self.variants = AgentOverrides::default();
            return;
        };
        let has_other_program = self.counted.settings.is_some_and(|old| old.program != new.program);
        if has_other_program && !self.variants.has(Setting::Command, new.get(Setting::Command)) {
            self.variants.retain(Setting::Command, |_| false);
        }
        for setting in Setting::ALL {
            if !self.variants.for_setting(setting).is_empty() {
                self.variants.add(setting, new.get(setting));
            }
        }
    }

    /// Fills in the setting hashes of the files in effect from `known_files`, if an earlier release did not store them.
    fn backfill_setting_digests<'a>(&mut self, mut known: impl Iterator<Item = &'a Files>) {
        if self.counted.settings.is_none() {
            self.counted.settings =
                known.find(|it| it.definition == self.counted.definition).and_then(|it| it.settings);
        }
    }

    /// Returns the settings of each agent that has the task.
    fn settings_of(&self, agents: &Agents) -> impl Iterator<Item = SettingDigests> {
        agents.all.iter().filter_map(|agent| self.files_of(agent).settings)
    }

    /// Removes the override that an edit on the leader replaced, so that other agents with that value follow the edit.
    /// Also bounds the list's size.
    fn retire_overrides(&mut self, setting: Setting, own: &SettingDigests, arrival: DefinitionOrigin, agents: &Agents) {
        if let DefinitionOrigin::LeaderEdit(replaced) = arrival
            && !self.variants.has(setting, own.get(setting))
        {
            self.variants.retain(setting, |value| *value != replaced.get(setting));
        }
        if self.variants.for_setting(setting).len() > OVERRIDES_MAX {
            let used: Vec<Digest> =
                self.settings_of(agents).chain(self.counted.settings).map(|it| it.get(setting)).collect();
            self.variants.retain(setting, |value| used.contains(value));
        }
    }

    /// Clears the overrides if all agents now have this agent's definition, and opens a pending change for that
    /// definition.
    fn clear_overrides_if_all_agree(&mut self, agent: &str, agents: &Agents) {
        let definition = self.files_of(agent).definition;
        if self.variants == AgentOverrides::default()
            || agents.all.iter().any(|it| self.files_of(it).definition != definition)
        {
            return;
        }
        self.variants = AgentOverrides::default();
        if definition != self.counted.definition {
            self.open
                .entry(agent.to_owned())
                .or_insert(PendingChange { by: ReporterRole::Follower, down: BTreeSet::new() });
        }
    }

    /// Clears the overrides of a task that was removed from all configurations before it was created, so that nothing
    /// remains stored.
    fn clear_overrides_of_absent_task(&mut self, agents: &Agents) {
        if self.counted.definition.is_none() && self.settings_of(agents).next().is_none() {
            self.variants = AgentOverrides::default();
        }
    }
}
