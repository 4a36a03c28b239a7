//! Tracks which run last planned in the directory of a task that requires approval.
//!
//! A plan may refer to files written by its data sources, such as an archive. Any other plan overwrites them, even an
//! inspection's.

use quorate_core::definition::review::Approval;
use quorate_core::task::RunId;
use quorate_terraform::directory::Directory;

use super::attempt_error::{AttemptError, blocking};
use super::run_context::RunContext;
use super::working_dir::WorkingDir;

const FILE: &str = ".last-plan";

/// Records that this run is about to plan. An inspection may be trying a definition that does not require approval.
pub(super) async fn record(run: &RunContext<'_>) -> Result<(), AttemptError> {
    if run.start.spec.run.review.approval == Approval::Never && !differs_from(run, run.start.run).await {
        return Ok(());
    }
    let (dir, id) = (run.dir().to_owned(), run.start.run.to_string());
    blocking(move || Directory::open(&dir)?.replace(FILE, id.as_bytes()).map(drop)).await
}

/// Records a speculative plan in the task directory if a module is used directly from its source directory, because the
/// plan then shares the module's files with the task's runs.
pub(super) async fn record_speculative(workspace: &WorkingDir<'_>) -> Result<(), AttemptError> {
    let run = workspace.run;
    let Some(revision) = &run.revision else { return Ok(()) };
    let runs_in_place = revision.with_placement(&workspace.program, |it| !it.linked_directories().is_empty()).await;
    if !runs_in_place.unwrap_or(true) || !differs_from(run, run.start.run).await {
        return Ok(());
    }
    let (dir, id) = (run.task_dir.to_owned(), run.start.run.to_string());
    blocking(move || Directory::open(&dir)?.replace(FILE, id.as_bytes()).map(drop)).await
}

/// Whether a run other than `planner` is recorded as the last to plan.
pub(super) async fn differs_from(run: &RunContext<'_>, planner: RunId) -> bool {
    let dir = run.dir().to_owned();
    let last_planner = blocking(move || Directory::open_existing(&dir)?.read(FILE, 1024)).await;
    last_planner.is_ok_and(|last_planner| last_planner != planner.to_string().as_bytes())
}
