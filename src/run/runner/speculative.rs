//! The directory of a speculative plan: a copy of the task directory, which is removed afterward.
//!
//! An empty directory would give a different plan. The task directory may hold a local state, the backend of the last run,
//! and files that the module manages.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::task::StartAttempt;
use quorate_terraform::directory::real_path;
use quorate_terraform::revision::scratch;
use tracing::warn;

use super::attempt_error::{AttemptError, blocking};
use super::machine;

/// Copies the task directory, and returns the run with the copy as its directory. `working_dir` is the agent's working
/// directory.
pub(super) async fn create_directory(
    start: &StartAttempt,
    working_dir: &Path,
) -> Result<Box<StartAttempt>, AttemptError> {
    let mut start = Box::new(start.clone());
    let working_dir = working_dir.to_owned();
    blocking(move || {
        let task_dir = real_path(&start.spec.working_dir);
        let copy_dir = parent_for_copy(&task_dir, &working_dir).join(format!(".{}", start.run_name));
        if let Err(error) = scratch::create(&task_dir, &copy_dir) {
            drop(scratch::remove(&copy_dir));
            return Err(format!("cannot copy {} to {} for the plan: {error}", task_dir.display(), copy_dir.display()));
        }
        Arc::make_mut(&mut start.spec).working_dir = copy_dir;
        Ok(start)
    })
    .await
}

/// Removes the directory of a run that [`create_directory`] returned.
pub(super) async fn remove_directory(start: &StartAttempt) {
    let copy_dir = start.spec.working_dir.clone();
    if let Err(error) = blocking(move || scratch::remove(&copy_dir)).await {
        let dir = start.spec.working_dir.display();
        warn!(task = start.task.as_str(), reason = error.message(), "cannot remove {dir}, which may hold secrets");
    }
}

/// Returns the parent directory for the copy. Prefers the task directory's parent, so that paths with `..` resolve to
/// the same files.
fn parent_for_copy(task_dir: &Path, working_dir: &Path) -> PathBuf {
    task_dir.parent().filter(|parent| machine::check_directory(parent).is_ok()).unwrap_or(working_dir).to_owned()
}
