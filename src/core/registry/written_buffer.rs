//! Keeps [`has_written_buffer`](crate::definition::spec::RunOptions::has_written_buffer) current in a task's revisions.
//!
//! The hashes of the files omit it, so the ownership rules never see it change. A task gets it from a deployment, or from
//! the leader's files while those own the task.

use super::{LeaderInfo, Task, TaskRegistry, TaskRevision};
use crate::definition::TaskSpec;
use crate::revision::RevisionCause;

impl TaskRegistry {
    /// Adds a revision if the files own a task, and only they know whether its buffer period is written.
    pub(super) fn adopt_written_buffer(&mut self, name: &str, leader: &LeaderInfo) {
        let task = self.entry(name);
        let Some((latest, spec)) = task.latest().zip(self.local_config.spec(name)) else { return };
        if latest.spec.run.has_written_buffer != spec.run.has_written_buffer
            && latest.spec.buffer == spec.buffer
            && latest.rejection.is_none()
            && leader.may_store_written_buffer()
            && task.is_file_defined()
            && task.operator_revision().is_none()
            && task.record.ownership.is_in_effect(&self.local_config.files(name, &task))
        {
            let mut revision = TaskRevision {
                author: format!("files of {}", leader.agents.leader),
                cause: RevisionCause::Edit,
                message: None,
                change_id: None,
                ..TaskRevision::clone(latest)
            };
            revision.spec.run.has_written_buffer = spec.run.has_written_buffer;
            self.add(revision, leader);
        }
    }

    /// Returns the revision that a rollback to `target` creates. If the files have a written buffer period, an earlier
    /// revision with its values may be too old to say so.
    pub(super) fn rollback_revision(&self, target: &TaskRevision, leader: &LeaderInfo) -> TaskRevision {
        let is_written = |spec: &TaskSpec| spec.run.has_written_buffer && spec.buffer == target.spec.buffer;
        let mut revision = target.clone();
        revision.spec.run.has_written_buffer |=
            leader.may_store_written_buffer() && self.local_config.spec(&target.spec.name).is_some_and(is_written);
        revision
    }
}

impl Task {
    /// Whether files with this definition would undo an operator's choice to write or omit the buffer period.
    pub(super) fn has_other_written_buffer(&self, spec: &TaskSpec) -> bool {
        let is_written = |revision: &TaskRevision| revision.spec.run.has_written_buffer;
        self.operator_revision().is_some_and(|chosen| {
            // Otherwise the revision may be too old to say that it is written.
            let is_known = self.revisions.iter().any(|revision| is_written(revision));
            is_known && is_written(chosen) != spec.run.has_written_buffer
        })
    }
}
