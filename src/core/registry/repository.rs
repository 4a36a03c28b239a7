//! What the cluster knows about the repository that a task is deployed from: its task directory, and whether it still
//! contains a change that was rolled back.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Submission, Task, TaskRegistry, TaskRevision};
use crate::extensible::is_default;
use crate::revision::RevisionCause;

/// Identifies the directory of `task deploy -task-dir` across checkouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDirectory {
    /// The path within the Git repository, or the absolute path if there is no repository.
    pub path: String,
    /// The host and path of the Git remote.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remote: Option<String>,
}

impl Task {
    /// Returns the revision with the most recently deployed files, if the task was rolled back after that deployment.
    pub fn rolled_back_revision(&self) -> Option<&Arc<TaskRevision>> {
        self.latest()?;
        let is_deployed = |it: &TaskRevision| {
            !matches!(it.cause, RevisionCause::Rollback | RevisionCause::Upgrade)
                || it.number == self.record.redeployed_revision
        };
        let deployed = self.revisions.iter().rfind(|it| is_deployed(it))?;
        self.revisions
            .iter()
            .any(|it| it.cause == RevisionCause::Rollback && it.number > deployed.number)
            .then_some(deployed)
    }

    /// Whether the task is deployed from a repository that has not caught up with a rollback.
    pub fn repository_is_rolled_back(&self) -> bool {
        let Some((deployed, latest)) = self.rolled_back_revision().zip(self.latest()) else { return false };
        let has_repository = self.record.directory.is_some() || deployed.commit.is_some();
        has_repository && (!latest.has_same_files(deployed) || latest.uploaded_program != deployed.uploaded_program)
    }
}

impl TaskRegistry {
    /// Records a deployment's task directory, whether or not it created a revision. Deploying the files that a rollback
    /// restored clears that rollback. `at` is in Unix seconds.
    pub fn record_deployed(&mut self, submission: &Submission, at: i64) {
        let uploaded_revision = &submission.revision;
        self.edit(&uploaded_revision.spec.name, at, |task| {
            let Some(latest) = task.latest().cloned() else { return };
            if submission.directory.is_some() {
                task.record.directory.clone_from(&submission.directory);
            }
            if task.rolled_back_revision().is_some() && latest.digest() == uploaded_revision.digest() {
                task.record.redeployed_revision = latest.number;
                task.replace(TaskRevision {
                    uploaded_code_digest: uploaded_revision.uploaded_code_digest,
                    ..TaskRevision::clone(&latest)
                });
            }
        });
    }
}
