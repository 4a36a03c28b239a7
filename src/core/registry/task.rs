//! A task's stored definition: its record and recent revisions.

use std::sync::Arc;

use super::RevisionOutcome;
use super::local_settings::plain_variables;
use super::record::{TaskId, TaskOrigin, TaskRecord};
use super::task_revision::TaskRevision;
use quorate_cluster::collections::Collect as _;

use crate::definition::{Query, TaskSpec};
use crate::revision::{Digest, RevisionCause};

/// The number of revisions retained per task.
pub const REVISIONS_MAX: usize = 10;

/// A task's record and revisions.
///
/// An entry also exists for a task that is deleted or only has a pending change, as long as there is data to retain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Task {
    /// The task's metadata, which is not versioned.
    pub record: TaskRecord,
    /// The revisions, oldest first. The latest is the *candidate* if it is not the current one. A removed module task
    /// retains its last revision, and a task that can still return retains all.
    pub revisions: Vec<Arc<TaskRevision>>,
}

impl Task {
    /// Returns the digest of a module package in the files that last took effect.
    pub fn adopted_package_digest(&self, key: &str) -> Option<Digest> {
        self.record.ownership.files_in_effect().parts.get(key).copied()
    }

    /// Returns the last validated revision, or the only one that can run. `None` if the task does not exist.
    pub fn current(&self) -> Option<&Arc<TaskRevision>> {
        self.revision_by_number(self.record.current)
    }

    /// Returns the most recently submitted revision.
    pub fn latest(&self) -> Option<&Arc<TaskRevision>> {
        if self.record.current > 0 { self.revisions.last() } else { None }
    }

    /// Returns the revision for the next run: the latest unless it was rejected, otherwise the current one.
    pub fn desired(&self) -> Option<&Arc<TaskRevision>> {
        self.latest().filter(|latest| latest.rejection.is_none()).or_else(|| self.current())
    }

    /// Whether the latest revision overwrote files of the current one that no stored copy can replace. If so, the
    /// current revision can neither run nor be a rollback target, unless another agent still has the files.
    pub fn has_lost_current_files(&self) -> bool {
        let modules = [self.current(), self.latest()].map(|revision| revision?.module.as_deref());
        let [Some(current), Some(latest)] = modules else { return false };
        let mut in_place_packages = current.local_packages().filter(|(_, package)| !package.can_run_from_copy());
        in_place_packages.any(|(key, old)| {
            latest.packages.get(key).is_some_and(|new| new.path == old.path && new.digest != old.digest)
        })
    }

    /// Returns the numbers of the stored revisions whose runs write the same as those of the desired one.
    pub(crate) fn revisions_with_same_effect(&self) -> Vec<u64> {
        let desired = self.desired().map(|revision| revision.effect_digest());
        let matching = self.revisions.iter().filter(|revision| Some(revision.effect_digest()) == desired);
        matching.map(|revision| revision.number).collect()
    }

    /// Whether a retry of the latest revision may wait for a guard that keeps instances. An edit of the guard or of the watched
    /// instances may not, because it may be what clears the guard.
    pub(crate) fn retry_may_wait(&self) -> bool {
        let Some((latest, current)) = self.latest().zip(self.current()) else { return false };
        let guarded = |spec: &TaskSpec| {
            (
                spec.run.keeps_instances,
                spec.guards,
                spec.queries().into_iter().filter(Query::lists_instances).collect_set(),
            )
        };
        latest.number != current.number
            && latest.needs_validation()
            && current.spec.run.keeps_instances
            && guarded(&latest.spec) == guarded(&current.spec)
    }

    /// Returns the revision with this number.
    pub fn revision_by_number(&self, number: u64) -> Option<&Arc<TaskRevision>> {
        self.revisions.iter().find(|revision| revision.number == number && !self.record.deleted)
    }

    /// Returns the latest revision that is neither an uploaded deployment nor a rollback.
    pub(super) fn last_from_files(&self) -> Option<&Arc<TaskRevision>> {
        self.revisions.iter().rfind(|it| !matches!(it.cause, RevisionCause::Deploy | RevisionCause::Rollback))
    }

    /// Whether a later revision replaced this package, source or set of variables. This goes back further than the
    /// revision history, including before cluster version 7.
    pub(super) fn has_replaced(&self, part: Digest) -> bool {
        let module = self.current().and_then(|current| current.module.as_ref());
        module.is_some_and(|module| module.replaced.contains(&part.short()))
    }

    /// Whether the task was created from configuration files.
    pub fn is_file_defined(&self) -> bool {
        matches!(self.record.origin, TaskOrigin::Files { .. })
    }

    /// Whether the change from `before` resolves a conflict between the leader's files and the revision: either the
    /// task has a new revision, or all voters now have the files in effect.
    pub fn resolves_file_conflict(&self, before: &Self) -> bool {
        let is_newer = self.latest().map(|it| it.number) > before.latest().map(|it| it.number);
        let has_settled = before.record.ownership.has_outdated_files() && !self.record.ownership.has_outdated_files();
        let has_existed =
            !before.record.deleted || !before.revisions.is_empty() || before.record.id != TaskId::default();
        has_existed && (is_newer || has_settled)
    }

    /// Whether the API created this task under the name of a deleted one that the files still define.
    pub(super) fn is_replacement(&self) -> bool {
        !self.is_file_defined() && self.record.ownership.files_in_effect().definition.is_some()
    }

    /// Adds the next revision. It becomes current immediately, unless it needs validation and the current one is valid.
    pub(super) fn push(&mut self, revision: TaskRevision) {
        if self.record.current == 0 {
            self.revisions.clear();
        }
        if revision.is_valid() || !self.current().is_some_and(|current| current.is_valid()) {
            self.record.current = revision.number;
        }
        self.record.outcomes.insert(revision.number, RevisionOutcome::NotRun);
        self.revisions.push(revision.into());
        self.prune();
    }

    /// Replaces the revision with the same number. If it is valid and newer than the current revision, it becomes
    /// current.
    pub(super) fn replace(&mut self, revision: TaskRevision) {
        let Some(stored_revision) = self.revisions.iter_mut().find(|it| it.number == revision.number) else { return };
        if revision.is_valid() {
            self.record.current = self.record.current.max(revision.number);
        }
        *stored_revision = revision.into();
        self.prune();
    }

    /// Drops the revisions that contain the value of a now-sensitive variable, and the oldest ones over the limit. The
    /// limit never drops the current revision, the rollback target now or after the next edit, or one that decides who
    /// owns the task.
    fn prune(&mut self) {
        let Some(current) = self.current().cloned() else { return };
        let sensitive = &current.spec.run.sensitive;
        let reveals_secret = |it: &TaskRevision| plain_variables(&it.spec).keys().any(|name| sensitive.contains(name));
        self.revisions.retain(|it| it.number >= current.number || !reveals_secret(it));
        while self.revisions.len() > REVISIONS_MAX {
            let protected = [
                Some(&current),
                self.rollback_target(),
                self.last_working(&self.revisions),
                self.operator_revision(),
                self.rolled_back_revision(),
                self.last_rollback(),
            ];
            let is_protected = |number| protected.iter().flatten().any(|it| it.number == number);
            let Some(oldest) = self.revisions.iter().position(|it| !is_protected(it.number)) else { break };
            self.revisions.remove(oldest);
        }
        self.record.outcomes.retain(|number, _| self.revisions.iter().any(|it| it.number == *number));
    }

    /// Deletes the task. A module's last revision is retained with its Terraform state, to detect a renamed task and
    /// pass on the pinned versions. If an operator replaced the file-defined revision, that one is retained too,
    /// because renamed files still match it.
    pub(super) fn delete(&mut self) {
        let mut revisions = Vec::new();
        if let Some(current) = self.current().filter(|current| current.spec.module().is_some()) {
            if self.is_file_defined() {
                revisions.extend(self.last_from_files().filter(|it| it.number < current.number).cloned());
            }
            revisions.push(current.clone());
        }
        let TaskRecord { id, ownership, absence, .. } = std::mem::take(&mut self.record);
        *self = Self { record: TaskRecord { id, ownership, absence, ..TaskRecord::default() }, revisions };
        self.record.ownership.reset_parts(&[].into());
        self.record.ownership.caught_up = 0;
    }

    /// Whether the entry has no data to retain.
    pub fn is_empty(&self) -> bool {
        self.record.deleted
            && self.revisions.is_empty()
            && self.record.absence.is_none()
            && self.record.ownership == super::Ownership::default()
    }
}
