//! Tracks each revision's outcome, and selects the target of a rollback.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Task, TaskOrigin, TaskRegistry, TaskRevision};
use crate::revision::RevisionCause;
use crate::task::TaskName;

/// The best result of any apply of a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionOutcome {
    /// No apply has finished. A plan may be awaiting approval.
    NotRun,
    /// Every apply failed or was stopped.
    Failed,
    /// An apply succeeded, or found nothing left to change.
    Succeeded,
}

impl RevisionOutcome {
    /// Returns the value used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotRun => "not-run",
            Self::Failed => "failed",
            Self::Succeeded => "succeeded",
        }
    }
}

impl Task {
    /// Returns the outcome of the revision with this number, or `None` if an earlier release created it and it has no
    /// known run.
    pub fn outcome(&self, number: u64) -> Option<RevisionOutcome> {
        self.record.outcomes.get(&number).copied()
    }

    /// Whether the revision with this number was applied successfully.
    pub fn has_succeeded(&self, number: u64) -> bool {
        self.outcome(number) == Some(RevisionOutcome::Succeeded)
    }

    /// Returns the default target of a rollback. An unapplied rollback is its own target, so that repeating the command
    /// does not return to the bad revision. The exception is a failed rollback to a revision that never worked.
    pub fn rollback_target(&self) -> Option<&Arc<TaskRevision>> {
        let latest = self.latest()?;
        let is_unapplied = self.outcome(latest.number).is_some_and(|outcome| outcome != RevisionOutcome::Succeeded);
        if latest.cause == RevisionCause::Rollback && latest.rejection.is_none() && is_unapplied {
            return self.last_success_before_failed(latest).or(Some(latest));
        }
        // Files that appear during a run also create revisions, but the operator wants to undo the last edit.
        let last_edit = self.revisions.windows(2).rposition(|pair| !pair[1].differs_only_in_run_files(&pair[0]));
        let before_edit = &self.revisions[..last_edit.map_or(0, |index| index + 1)];
        self.last_working(before_edit).or_else(|| self.last_working(&self.revisions[..self.revisions.len() - 1]))
    }

    /// If a failed rollback restored a revision that never worked, returns the last successful revision before that
    /// one. Such a target must have been selected explicitly by number, and repeating it would not help.
    fn last_success_before_failed(&self, rollback: &TaskRevision) -> Option<&Arc<TaskRevision>> {
        if self.outcome(rollback.number) != Some(RevisionOutcome::Failed) {
            return None;
        }
        let digest = rollback.digest();
        let is_same = |it: &TaskRevision| it.number < rollback.number && it.digest() == digest;
        let may_have_worked = |number| matches!(self.outcome(number), None | Some(RevisionOutcome::Succeeded));
        if self.revisions.iter().any(|it| is_same(it) && may_have_worked(it.number)) {
            return None;
        }
        let original_index = self.revisions.iter().position(|it| is_same(it))?;
        self.revisions[..original_index].iter().rfind(|it| it.is_valid() && self.has_succeeded(it.number))
    }

    /// Returns the last of these revisions that is known to work. Falls back to the last one with an unknown outcome,
    /// and then to the last valid one.
    pub(super) fn last_working<'a>(&self, revisions: &'a [Arc<TaskRevision>]) -> Option<&'a Arc<TaskRevision>> {
        let valid_revisions = revisions.iter().filter(|revision| revision.is_valid());
        valid_revisions.max_by_key(|it| {
            (self.is_known_to_work(it) || self.outcome(it.number).is_none(), self.is_known_to_work(it))
        })
    }

    /// Whether a revision succeeded. Release 0.3 did not record runs that had nothing to apply, for example after
    /// adding a guard, so a revision without an outcome inherits the success of an equivalent revision.
    fn is_known_to_work(&self, revision: &TaskRevision) -> bool {
        match self.outcome(revision.number) {
            Some(outcome) => outcome == RevisionOutcome::Succeeded,
            None => self.revisions.iter().any(|it| self.has_succeeded(it.number) && it.is_equivalent_to(revision)),
        }
    }

    /// Whether a rollback is in effect and the agents' files still differ from it.
    pub fn files_are_rolled_back(&self) -> bool {
        self.last_change().is_some_and(|change| change.cause == RevisionCause::Rollback) && self.overrides_files()
    }

    /// Whether a deployment or rollback made the task differ from the files that last took effect.
    pub(super) fn overrides_files(&self) -> bool {
        let is_operator_change = self.is_set_by_operator();
        let pending_changes = &self.record.pending_changes;
        match (self.latest(), &self.record.origin) {
            (Some(latest), TaskOrigin::Files { enabled, .. }) if is_operator_change => {
                // Changing `enabled` in the configuration does not create a revision.
                let mut revision = TaskRevision::clone(latest);
                revision.spec.enabled = *enabled;
                revision.has_uploaded_module()
                    || revision.uploaded_program.is_some()
                    || !pending_changes.is_in_effect(&revision.files())
            }
            (Some(latest), TaskOrigin::Api { .. }) if is_operator_change && !latest.has_uploaded_module() => {
                let mut files = latest.files();
                files.definition = pending_changes.files_in_effect().definition;
                !pending_changes.is_in_effect(&files)
            }
            _ => false,
        }
    }

    /// Whether the task's last change was a deployment, a rollback or its deletion.
    pub(super) fn is_set_by_operator(&self) -> bool {
        self.record.deleted
            || self.last_change().is_some_and(|it| matches!(it.cause, RevisionCause::Deploy | RevisionCause::Rollback))
    }

    /// Returns the latest revision, ignoring upgrades, which might have changed nothing but pinned versions.
    fn last_change(&self) -> Option<&Arc<TaskRevision>> {
        self.latest()?;
        self.revisions.iter().rfind(|revision| revision.cause != RevisionCause::Upgrade)
    }
}

impl TaskRegistry {
    /// Records the outcome of a revision's apply, unless an earlier apply had a better one. `at` is in Unix seconds.
    pub fn record_outcome(&mut self, name: &TaskName, number: u64, outcome: RevisionOutcome, at: i64) {
        let task = self.entry(name);
        if task.revision_by_number(number).is_some() && task.outcome(number) < Some(outcome) {
            // Keep the version: bumping it makes the leader scan all tasks, and every first run records an outcome.
            let version = self.version;
            self.edit(name, at, |task| {
                task.record.outcomes.insert(number, outcome);
            });
            self.version = version;
        }
    }
}
