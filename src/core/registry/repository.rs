//! What the cluster knows about the repository that a task is deployed from: its task directory, that directory's
//! latest commit, and whether it still contains a change that was rolled back.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Submission, Task, TaskRegistry, TaskRevision};
use crate::extensible::{UnknownFields, is_default};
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

/// A Git commit, as a shallow clone knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The full hash.
    pub id: String,
    /// The hashes of its parents.
    pub parents: Vec<String>,
    /// The committer time, in Unix seconds.
    pub time: i64,
}

impl Commit {
    /// Whether this commit is older than `latest`. `ancestor` is a commit that Git shows this one to descend from.
    ///
    /// Ancestry alone cannot decide, because an older clone does not have the newer commit.
    pub fn is_older_than(&self, latest: &Self, ancestor: Option<&str>) -> bool {
        let descends = self.id == latest.id || self.parents.contains(&latest.id) || ancestor == Some(&latest.id);
        !descends && (latest.parents.contains(&self.id) || self.time < latest.time)
    }
}

/// The latest commit that was deployed from a task directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryCommit {
    /// The directory.
    pub directory: TaskDirectory,
    /// The commit. Its time is at most `recorded_at`.
    pub commit: Commit,
    /// When it was recorded, in Unix seconds.
    #[serde(rename = "at")]
    pub recorded_at: i64,
    /// Fields added by later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl Task {
    /// Returns the revision with the most recently deployed files, if a rollback has undone them and still lasts.
    pub fn rolled_back_revision(&self) -> Option<&Arc<TaskRevision>> {
        let latest = self.latest()?;
        let is_deployed = |it: &TaskRevision| match it.cause {
            _ if it.number == self.record.redeployed_revision => true,
            RevisionCause::Rollback | RevisionCause::Upgrade => false,
            // The agents' files only supply the providers of a task from a repository.
            RevisionCause::Edit | RevisionCause::Definition => self.is_file_defined(),
            RevisionCause::First | RevisionCause::Deploy => true,
        };
        let deployed = self.revisions.iter().rfind(|it| is_deployed(it))?;
        let is_undone = self.last_rollback()?.number > deployed.number
            && (!latest.has_same_files(deployed) || latest.uploaded_program != deployed.uploaded_program);
        let has_caught_up = self.is_file_defined() && self.record.directory.is_none() && !self.files_are_rolled_back();
        (is_undone && (!has_caught_up || deployed.commit.is_some())).then_some(deployed)
    }

    pub(super) fn last_rollback(&self) -> Option<&Arc<TaskRevision>> {
        self.revisions.iter().rfind(|it| it.cause == RevisionCause::Rollback)
    }

    /// Whether the task is deployed from a repository that has not caught up with a rollback.
    pub fn repository_is_rolled_back(&self) -> bool {
        self.rolled_back_revision().is_some_and(|deployed| self.record.directory.is_some() || deployed.commit.is_some())
    }
}

impl TaskRegistry {
    /// Whether any task was last deployed from this directory.
    pub fn has_task_from(&self, directory: &TaskDirectory) -> bool {
        self.tasks.values().any(|task| task.record.directory.as_ref() == Some(directory))
    }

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
