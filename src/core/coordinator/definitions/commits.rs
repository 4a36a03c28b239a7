//! Keeps a late pipeline job from undoing a newer commit (docs/pipelines.md).
//!
//! A job records its commit before it changes anything. Jobs overlap, so each of its revisions is stored only while
//! that commit is still the directory's latest.

use std::sync::Arc;

use crate::cluster::version::Feature;
use crate::coordinator::ChangeError;
use crate::coordinator::state::State;
use crate::extensible::UnknownFields;
use crate::records::DIRECTORY_COMMIT;
use crate::registry::{Commit, DirectoryCommit, RegistryChange, Submission, TaskDirectory};
use crate::revision::Digest;

/// How long the commit of a directory that has created no task is kept, in seconds.
const UNUSED_RETENTION: i64 = 24 * 60 * 60;

/// A job's request to make its commit a directory's latest.
#[derive(Debug, Clone)]
pub struct CommitRequest {
    /// The task directory.
    pub directory: TaskDirectory,
    /// The job's commit.
    pub commit: Commit,
    /// An earlier commit that Git shows the job's to descend from.
    pub ancestor: Option<String>,
    /// Whether to record an older commit too.
    pub allows_older: bool,
}

/// Records a directory's latest commit, unless it has a newer one.
pub(crate) fn record(request: CommitRequest, state: &mut State) -> Result<(), ChangeError> {
    let CommitRequest { directory, commit, ancestor, allows_older } = request;
    state.view.version.require(Feature::DirectoryCommits).map_err(|error| ChangeError::Conflict(error.to_string()))?;
    match latest(&directory, state) {
        Some(latest) if latest.id == commit.id => return Ok(()),
        Some(latest) if !allows_older && commit.is_older_than(latest, ancestor.as_deref()) => {
            return Err(ChangeError::Conflict(format!(
                "commit {} is older than commit {}, which was deployed from this directory. To deploy it anyway, add \
                 -allow-older (in the API: allow_older)",
                commit.id, latest.id
            )));
        }
        _ => {}
    }
    let now = state.time.wall.as_second();
    for record in state.term.commits.clone().values().filter(|it| now >= it.recorded_at + UNUSED_RETENTION) {
        drop_unused(&record.directory, state);
    }
    // A clock that is ahead must not block later commits.
    let commit = Commit { time: commit.time.min(now), ..commit };
    let key = key(&directory);
    let record = DirectoryCommit { directory, commit, recorded_at: now, unknown: UnknownFields::default() };
    state.recorder.write([DIRECTORY_COMMIT.put(&key, &record)]);
    Arc::make_mut(&mut state.term.commits).insert(key.as_str().into(), record);
    state.is_snapshot_stale = true;
    Ok(())
}

/// Checks that no other job has recorded its commit since the sender of this revision did.
pub(super) fn check_latest(submission: &Submission, state: &State) -> Result<(), ChangeError> {
    let latest = submission.directory.as_ref().and_then(|directory| latest(directory, state));
    match submission.recorded_commit.as_ref().zip(latest) {
        Some((own, latest)) if *own != latest.id => Err(ChangeError::Conflict(format!(
            "another job has started to deploy commit {} from this directory, which replaces commit {own}",
            latest.id
        ))),
        _ => Ok(()),
    }
}

/// Deletes the commit of a directory whose last task has left with this change.
pub(super) fn drop_if_unused(RegistryChange { name, before }: &RegistryChange, state: &mut State) {
    if let Some(directory) = &before.record.directory
        && state.registry.entry(name).record.directory.as_ref() != Some(directory)
    {
        drop_unused(directory, state);
    }
}

fn drop_unused(directory: &TaskDirectory, state: &mut State) {
    if latest(directory, state).is_some() && !state.registry.has_task_from(directory) {
        let key = key(directory);
        state.recorder.write([DIRECTORY_COMMIT.delete(&key)]);
        Arc::make_mut(&mut state.term.commits).remove(key.as_str());
        state.is_snapshot_stale = true;
    }
}

fn latest<'a>(directory: &TaskDirectory, state: &'a State) -> Option<&'a Commit> {
    state.term.commits.get(key(directory).as_str()).map(|record| &record.commit)
}

fn key(directory: &TaskDirectory) -> String {
    Digest::of(directory).into()
}
