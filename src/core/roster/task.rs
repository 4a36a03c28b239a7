//! Everything that defines one task: its record and its last revisions.

use std::sync::Arc;

use super::RevisionOutcome;
use super::record::{TaskId, TaskOrigin, TaskRecord};
use super::supplied::plain_variables;
use super::task_revision::TaskRevision;
use crate::revision::{Digest, RevisionCause};

/// The number of revisions that a task keeps.
pub const REVISIONS_MAX: usize = 10;

/// The record and the revisions of one task.
///
/// A name also has one while its task is deleted or only offered, as long as there is something to remember.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Task {
    /// Its record.
    pub record: TaskRecord,
    /// Oldest first. The newest is the *candidate* if it is not the current one. A removed module keeps its last one.
    pub revisions: Vec<Arc<TaskRevision>>,
}

impl Task {
    /// The revision that has been validated last, or the only one that can run. `None`: the task does not exist.
    pub fn current(&self) -> Option<&Arc<TaskRevision>> {
        self.numbered(self.record.current)
    }

    /// The revision that was submitted last.
    pub fn newest(&self) -> Option<&Arc<TaskRevision>> {
        if self.record.current > 0 { self.revisions.last() } else { None }
    }

    /// The revision of the next run: the candidate unless it is rejected, otherwise the current one.
    pub fn wanted(&self) -> Option<&Arc<TaskRevision>> {
        self.newest().filter(|newest| newest.rejection.is_none()).or_else(|| self.current())
    }

    /// Whether the newest revision has overwritten files of the current one that no stored copy can replace. The current one
    /// can then neither serve nor be rolled back to, unless another agent still has them.
    pub fn has_lost_current_files(&self) -> bool {
        let modules = [self.current(), self.newest()].map(|revision| revision?.module.as_deref());
        let [Some(current), Some(newest)] = modules else { return false };
        let mut only_in_place = current.local_packages().filter(|(_, package)| !package.can_run_from_copy());
        only_in_place.any(|(key, old)| {
            newest.packages.get(key).is_some_and(|new| new.path == old.path && new.digest != old.digest)
        })
    }

    /// The revision with this number.
    pub fn numbered(&self, number: u64) -> Option<&Arc<TaskRevision>> {
        self.revisions.iter().find(|revision| revision.number == number && !self.record.deleted)
    }

    /// The newest revision that is neither a sent deployment nor a roll-back.
    pub(super) fn last_of_files(&self) -> Option<&Arc<TaskRevision>> {
        self.revisions.iter().rfind(|it| !matches!(it.cause, RevisionCause::Deploy | RevisionCause::Rollback))
    }

    /// Whether a later revision has replaced this package, source or set of variables. This reaches back further than the
    /// history, also to before cluster version 7.
    pub(super) fn has_replaced(&self, part: Digest) -> bool {
        let module = self.current().and_then(|current| current.module.as_ref());
        module.is_some_and(|module| module.replaced.contains(&part.short()))
    }

    /// Whether the configuration files have created it.
    pub fn is_of_files(&self) -> bool {
        matches!(self.record.origin, TaskOrigin::Files { .. })
    }

    /// Whether the change from `before` ends a conflict between the leader's files and the revision: the task has got a
    /// new revision, or the leader has got the files that last counted.
    pub fn ends_conflict_with_files(&self, before: &Self, leader: &str) -> bool {
        let leader_is_current = |task: &Self| task.record.offers.is_counted(task.record.offers.files_of(leader));
        let is_newer = self.newest().map(|it| it.number) > before.newest().map(|it| it.number);
        let has_existed =
            !before.record.deleted || !before.revisions.is_empty() || before.record.id != TaskId::default();
        has_existed && (is_newer || leader_is_current(self) && !leader_is_current(before))
    }

    /// Adds the next revision. It is a candidate if it needs validation and the current one works.
    pub(super) fn push(&mut self, revision: TaskRevision) {
        if self.record.current == 0 {
            self.revisions.clear();
        }
        if revision.is_valid() || !self.current().is_some_and(|current| current.is_valid()) {
            self.record.current = revision.number;
        }
        self.record.outcomes.insert(revision.number, RevisionOutcome::NotRun);
        self.revisions.push(revision.into());
        self.record.offers.end();
        self.prune();
    }

    /// Replaces the revision with the same number. A valid candidate becomes the current revision.
    pub(super) fn replace(&mut self, revision: TaskRevision) {
        let Some(place) = self.revisions.iter_mut().find(|it| it.number == revision.number) else { return };
        if revision.is_valid() {
            self.record.current = self.record.current.max(revision.number);
        }
        *place = revision.into();
        self.prune();
    }

    /// Drops the revisions with the value of a variable that is sensitive now, and the oldest ones above the limit. The
    /// limit spares the current revision, and those to which a roll-back would go now or after the next edit.
    fn prune(&mut self) {
        let Some(current) = self.current().cloned() else { return };
        let sensitive = &current.spec.run.sensitive;
        let reveals_secret = |it: &TaskRevision| plain_variables(&it.spec).keys().any(|name| sensitive.contains(name));
        self.revisions.retain(|it| it.number >= current.number || !reveals_secret(it));
        while self.revisions.len() > REVISIONS_MAX {
            let spared = [Some(&current), self.rollback_target(), self.last_working(&self.revisions)];
            let is_spared = |number| spared.iter().flatten().any(|it| it.number == number);
            let Some(oldest) = self.revisions.iter().position(|it| !is_spared(it.number)) else { break };
            self.revisions.remove(oldest);
        }
        self.record.outcomes.retain(|number, _| self.revisions.iter().any(|it| it.number == *number));
    }

    /// Deletes the task. The last revision of a module stays with its state: a renamed task is recognised by it, and gets
    /// its pins. If a person has replaced the revision of the files, that one stays too, because renamed files still have it.
    pub(super) fn delete(&mut self) {
        let mut revisions = Vec::new();
        if let Some(current) = self.current().filter(|current| current.spec.module().is_some()) {
            if self.is_of_files() {
                revisions.extend(self.last_of_files().filter(|it| it.number < current.number).cloned());
            }
            revisions.push(current.clone());
        }
        let TaskRecord { id, offers, .. } = std::mem::take(&mut self.record);
        *self = Self { record: TaskRecord { id, offers, ..TaskRecord::default() }, revisions };
        self.record.offers.reset_parts(&[].into());
    }

    /// Whether there is nothing to remember about this name.
    pub fn is_empty(&self) -> bool {
        self.record.deleted && self.revisions.is_empty() && self.record.offers == super::Offers::default()
    }
}
