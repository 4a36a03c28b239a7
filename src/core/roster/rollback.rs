//! What has become of each revision of a task, and to which one a roll-back goes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Roster, Task, TaskOrigin, TaskRevision};
use crate::revision::RevisionCause;
use crate::task::TaskName;

/// The best result that an apply of a revision has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionOutcome {
    /// None has ended. A plan may wait for approval.
    NotRun,
    /// Each one has failed or was stopped.
    Failed,
    /// One has succeeded, or has found that everything was applied already.
    Succeeded,
}

impl RevisionOutcome {
    /// The word in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotRun => "not-run",
            Self::Failed => "failed",
            Self::Succeeded => "succeeded",
        }
    }
}

impl Task {
    /// The outcome of the revision with this number. `None`: an earlier release has made it, and no run of it is known.
    pub fn outcome(&self, number: u64) -> Option<RevisionOutcome> {
        self.record.outcomes.get(&number).copied()
    }

    /// Whether the revision with this number was applied with success.
    pub fn has_succeeded(&self, number: u64) -> bool {
        self.outcome(number) == Some(RevisionOutcome::Succeeded)
    }

    /// The revision that a roll-back without a number takes. A roll-back that is not applied yet is its own target, so
    /// that repeating the command does not return to the bad revision, unless it has failed with one that never worked.
    pub fn rollback_target(&self) -> Option<&Arc<TaskRevision>> {
        let newest = self.newest()?;
        let is_unapplied = self.outcome(newest.number).is_some_and(|outcome| outcome != RevisionOutcome::Succeeded);
        if newest.cause == RevisionCause::Rollback && newest.rejection.is_none() && is_unapplied {
            return self.last_success_before_failed(newest).or(Some(newest));
        }
        // Files that appear during a run make revisions, but a person wants to undo the last edit.
        let last_edit = self.revisions.windows(2).rposition(|pair| !pair[1].differs_only_in_run_files(&pair[0]));
        let before_edit = &self.revisions[..last_edit.map_or(0, |place| place + 1)];
        self.last_working(before_edit).or_else(|| self.last_working(&self.revisions[..self.revisions.len() - 1]))
    }

    /// The last success before the revision that a failed roll-back has brought back, if that revision never worked.
    /// Only a number can have chosen such a revision, and repeating it would rescue nothing.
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
        let original = self.revisions.iter().position(|it| is_same(it))?;
        self.revisions[..original].iter().rfind(|it| it.is_valid() && self.has_succeeded(it.number))
    }

    /// The last of these revisions that is known to work. Failing that, the last one with an unknown outcome, and then the
    /// last valid one.
    pub(super) fn last_working<'a>(&self, revisions: &'a [Arc<TaskRevision>]) -> Option<&'a Arc<TaskRevision>> {
        let valid = revisions.iter().filter(|revision| revision.is_valid());
        valid.max_by_key(|it| {
            (self.is_known_to_work(it) || self.outcome(it.number).is_none(), self.is_known_to_work(it))
        })
    }

    /// Whether a revision succeeded. Release 0.3 left no trace of a run that had nothing to apply, as after adding a
    /// guard, so a revision without an outcome shares the success of one that applies the same.
    fn is_known_to_work(&self, revision: &TaskRevision) -> bool {
        match self.outcome(revision.number) {
            Some(outcome) => outcome == RevisionOutcome::Succeeded,
            None => self.revisions.iter().any(|it| self.has_succeeded(it.number) && it.does_the_same_as(revision)),
        }
    }

    /// Whether a roll-back stands, and the files of the agents still have something else.
    pub fn files_are_rolled_back(&self) -> bool {
        self.last_change().is_some_and(|change| change.cause == RevisionCause::Rollback) && self.overrides_files()
    }

    /// Whether a deployment or a roll-back has given the task something else than the files that last counted.
    pub(super) fn overrides_files(&self) -> bool {
        let is_by_person =
            self.last_change().is_some_and(|it| matches!(it.cause, RevisionCause::Deploy | RevisionCause::Rollback));
        let offers = &self.record.offers;
        match (self.newest(), &self.record.origin) {
            (Some(newest), TaskOrigin::Files { enabled, .. }) if is_by_person => {
                // A change of `enabled` in the files makes no revision.
                let mut revision = TaskRevision::clone(newest);
                revision.spec.enabled = *enabled;
                revision.has_sent_module() || revision.sent_program.is_some() || !offers.is_counted(&revision.files())
            }
            (Some(newest), TaskOrigin::Api { .. }) if is_by_person && !newest.has_sent_module() => {
                let mut files = newest.files();
                files.definition = offers.counted().definition;
                !offers.is_counted(&files)
            }
            _ => false,
        }
    }

    /// The newest revision, apart from upgrades, which may only have moved pins.
    fn last_change(&self) -> Option<&Arc<TaskRevision>> {
        self.newest()?;
        self.revisions.iter().rfind(|revision| revision.cause != RevisionCause::Upgrade)
    }
}

impl Roster {
    /// Records how an apply of a revision has ended, unless an earlier one has ended better. `at`: seconds since 1970.
    pub fn note_outcome(&mut self, name: &TaskName, number: u64, outcome: RevisionOutcome, at: i64) {
        let task = self.entry(name);
        if task.numbered(number).is_some() && task.outcome(number) < Some(outcome) {
            // A new version makes the leader go through all tasks, and each first run has an outcome.
            let version = self.version;
            self.edit(name, at, |task| {
                task.record.outcomes.insert(number, outcome);
            });
            self.version = version;
        }
    }
}
