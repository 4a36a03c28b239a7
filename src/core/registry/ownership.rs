//! Decides when an agent's files for one task take effect, and who owns the task (docs/revisions.md).
//!
//! 1. The leader's edit takes effect if the leader had the files in effect.
//! 2. Any other files take effect once every voter has them, unless they are outdated.
//! 3. A deployment, rollback or deletion makes an operator the owner, until every voter's files match the revision.
//!
//! Files also take effect while an operator owns the task, but then create no revision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::overrides::{AgentOverrides, SettingDigests};
use crate::extensible::{UnknownFields, is_default};
use crate::revision::Digest;
use crate::rules::{Rule, Rules};

/// The number of replaced files that a task remembers.
const OUTDATED_MAX: usize = 16;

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

/// What the cluster stores about the files of one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ownership {
    /// The files that last took effect.
    #[serde(rename = "counted")]
    in_effect: Files,
    /// The files that all voters last had in common. A leader on release 0.9 compares reports with them.
    agreed: Files,
    /// The files that were replaced since then, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    outdated: Vec<Files>,
    /// The voters that have been down since files first differed. `None` while none differ.
    #[serde(skip_serializing_if = "is_default")]
    not_needed: Option<BTreeSet<String>>,
    /// The number of the last deployment or rollback that the files caught up with.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) caught_up: u64,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "variants")]
    overrides: AgentOverrides,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// What the leader knows about the voters' files for one task.
#[derive(Debug)]
pub(super) struct Situation<'a> {
    /// The leader's files.
    pub(super) files: Files,
    /// Whether the leader had the files in effect before it got these.
    pub(super) was_current: bool,
    /// Whether the leader's files match the revision, apart from `enabled`.
    pub(super) matches_revision: bool,
    /// Whether they have the `enabled` of the files in effect.
    pub(super) keeps_enabled: bool,
    /// The files of each other voter, if they are known.
    pub(super) followers: Vec<(&'a String, Option<&'a Files>)>,
    pub(super) down: &'a BTreeSet<String>,
    pub(super) rules: Rules,
}

/// What happens to the leader's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// They are in effect already.
    InEffect,
    /// They take effect now.
    Due,
    /// Newer files have replaced them.
    Outdated,
    /// They take effect once these voters have them too.
    Waits(Vec<String>),
}

/// The result of [`Ownership::decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FilesVerdict {
    pub(super) progress: Progress,
    /// Whether the files own the task from now on, even if an operator did.
    pub(super) has_caught_up: bool,
}

impl Ownership {
    /// Creates a state in which every voter has these files in effect.
    pub(crate) fn new(files: Files) -> Self {
        Self { in_effect: files.clone(), agreed: files, ..Self::default() }
    }

    /// Applies the three rules to the leader's files.
    pub(super) fn decide(&self, situation: &Situation<'_>) -> FilesVerdict {
        let Situation { files, rules, matches_revision, .. } = situation;
        let not_needed = self.not_needed(situation);
        let is_missing = |(agent, theirs): &&(&String, Option<&Files>)| {
            !not_needed.contains(*agent) && !theirs.is_some_and(|theirs| self.are_equal(theirs, files))
        };
        let missing: Vec<String> = situation.followers.iter().filter(is_missing).map(|it| it.0.clone()).collect();
        let has_caught_up = *matches_revision && (missing.is_empty() || !rules.is_enabled(Rule::AllVotersEndOwnership));
        // Old files that match the revision must still not undo `enabled = false`.
        let is_harmless = *matches_revision && situation.keeps_enabled;
        let progress = if self.is_in_effect(files) {
            Progress::InEffect
        } else if situation.was_current || !rules.is_enabled(Rule::AdoptOnlyChangedFiles) {
            Progress::Due
        } else if !is_harmless && self.is_outdated(files) && rules.is_enabled(Rule::OutdatedFilesAreIgnored) {
            Progress::Outdated
        } else if missing.is_empty() {
            Progress::Due
        } else {
            Progress::Waits(missing)
        };
        FilesVerdict { progress, has_caught_up }
    }

    /// Returns the voters that have been down since before the change.
    fn not_needed(&self, Situation { down, rules, .. }: &Situation<'_>) -> BTreeSet<String> {
        match &self.not_needed {
            Some(voters) if !rules.is_enabled(Rule::ReturningVoterIsNeeded) => voters.clone(),
            Some(voters) if rules.is_enabled(Rule::DeathIsNoAgreement) => voters & *down,
            _ => (*down).clone(),
        }
    }

    /// Records whether the voters' files differ. Once all have those in effect, none are outdated.
    pub(super) fn record_voters(&mut self, situation: &Situation<'_>) {
        let Situation { files, followers, down, rules, .. } = situation;
        let counted = followers.iter().filter(|it| rules.is_enabled(Rule::AllVotersSettle) || !down.contains(it.0));
        let mut all = counted.map(|it| it.1).chain([Some(files)]);
        if all.clone().all(|it| it.is_some_and(|it| self.is_in_effect(it))) {
            if rules.is_enabled(Rule::AdoptRevertedFiles) {
                self.outdated.clear();
            }
            self.not_needed = None;
            self.agreed.clone_from(&self.in_effect);
        } else if self.not_needed.is_some() || all.any(|it| it.is_some_and(|it| !self.is_in_effect(it))) {
            self.not_needed = Some(self.not_needed(situation));
        }
    }

    /// Drops the per-agent overrides if all voters have the same definition.
    pub(super) fn end_shared_overrides(&mut self, Situation { files, followers, .. }: &Situation<'_>) {
        if followers.iter().all(|(_, theirs)| theirs.is_some_and(|theirs| theirs.definition == files.definition)) {
            self.overrides = AgentOverrides::default();
        }
    }

    /// Records that these files took effect while these voters were down.
    pub(super) fn set_in_effect(&mut self, files: Files, down: &BTreeSet<String>) {
        let replaced = std::mem::replace(&mut self.in_effect, files);
        self.mark_outdated(replaced, down);
    }

    /// Records that newer files have replaced these, unless they are in effect.
    pub(super) fn mark_outdated(&mut self, files: Files, down: &BTreeSet<String>) {
        let mut outdated = std::mem::take(&mut self.outdated);
        outdated.retain(|it| *it != files);
        outdated.push(files);
        outdated.retain(|it| !self.is_in_effect(it));
        self.outdated = outdated.split_off(outdated.len().saturating_sub(OUTDATED_MAX));
        self.not_needed.get_or_insert_with(|| down.clone());
    }

    /// Converts what a leader on release 0.9 has stored. It did not record replaced files, so `retained` stand for them.
    pub(super) fn take_over_from_0_9(&mut self, retained: Vec<Files>, down: &BTreeSet<String>) {
        self.unknown.remove("counted_code");
        let was_unsettled = ["differing", "open"].map(|key| self.unknown.remove(key)).contains(&true);
        self.not_needed = was_unsettled.then(BTreeSet::new);
        for files in retained {
            if !self.is_in_effect(&files) {
                self.mark_outdated(files, down);
            }
        }
    }

    /// Returns the files that last took effect.
    pub fn files_in_effect(&self) -> &Files {
        &self.in_effect
    }

    /// Returns the files that all voters last had in common.
    pub(super) fn agreed_files(&self) -> &Files {
        &self.agreed
    }

    /// Whether these are the files that last took effect.
    pub fn is_in_effect(&self, files: &Files) -> bool {
        self.are_equal(files, &self.in_effect)
    }

    /// Whether some voter may still have files that were replaced.
    pub(super) fn has_outdated_files(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Whether an agent has nothing but what some replaced files had.
    fn is_outdated(&self, files: &Files) -> bool {
        self.outdated.iter().any(|old| {
            self.have_same_definition(files, old)
                && files.parts.iter().all(|(key, part)| old.parts.get(key).is_none_or(|old_part| old_part == part))
        })
    }

    /// Whether two agents have the same files. A part that an agent is missing counts as the one in effect.
    pub(super) fn are_equal(&self, one: &Files, other: &Files) -> bool {
        let part = |files: &Files, key: &str| files.parts.get(key).or(self.in_effect.parts.get(key)).copied();
        let is_equal = |key: &String| part(one, key).zip(part(other, key)).is_none_or(|(one, other)| one == other);
        self.have_same_definition(one, other) && one.parts.keys().chain(other.parts.keys()).all(is_equal)
    }

    /// Whether two agents have the same definition, ignoring overrides.
    pub(super) fn have_same_definition(&self, one: &Files, other: &Files) -> bool {
        let settings = one.settings.zip(other.settings);
        one.definition == other.definition
            || settings.is_some_and(|(one, other)| self.overrides.cover_differences(&one, &other))
    }

    /// Returns the per-agent overrides that an earlier release stored.
    pub(super) fn agent_overrides(&self) -> &AgentOverrides {
        &self.overrides
    }

    /// Gives a task that returns to the files the owner, the files and the overrides that it had in `earlier`.
    pub(super) fn resume(&mut self, earlier: &Self) {
        self.in_effect.clone_from(&earlier.in_effect);
        self.overrides.clone_from(&earlier.overrides);
        self.caught_up = earlier.caught_up;
    }

    /// Adds parts that a run discovered, such as a nested module, to the files in effect.
    pub(super) fn add_parts(&mut self, parts: BTreeMap<String, Digest>) {
        let was_agreed = self.agreed == self.in_effect;
        self.in_effect.parts = parts.into_iter().chain(std::mem::take(&mut self.in_effect.parts)).collect_map();
        if was_agreed {
            self.agreed.clone_from(&self.in_effect);
        }
    }

    /// Replaces the parts in effect, because a request has replaced or deleted the module.
    pub(super) fn reset_parts(&mut self, parts: &BTreeMap<String, Digest>) {
        self.agreed.parts.clone_from(parts);
        self.in_effect.parts.clone_from(parts);
    }
}
