//! Tracks each revision's outcome, and selects the target of a rollback.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Task, TaskRegistry, TaskRevision};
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
        // So does an upgrade, for a written buffer period.
        let last_edit = self.revisions.array_windows().rposition(|[before, revision]| {
            !revision.differs_only_in_run_files(before) && !revision.differs_only_in_written_buffer(before)
        });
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

    /// Whether a rollback is in effect and the agents' files have not caught up with it.
    pub fn files_are_rolled_back(&self) -> bool {
        let has_files = |it: &TaskRevision| self.is_file_defined() || it.module.is_some() && !it.has_uploaded_module();
        self.operator_revision().is_some_and(|it| it.cause == RevisionCause::Rollback && has_files(it))
    }

    /// Returns the deployment or rollback that makes an operator the task's owner.
    pub(super) fn operator_revision(&self) -> Option<&Arc<TaskRevision>> {
        let is_operators =
            |it: &&Arc<TaskRevision>| matches!(it.cause, RevisionCause::Deploy | RevisionCause::Rollback);
        self.last_change().filter(is_operators).filter(|it| it.number > self.record.ownership.caught_up)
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
