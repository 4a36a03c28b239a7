//! The attempt of a task with templates: replaces the files that differ, and runs the command that loads them.

use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::attempt::runs_command;
use quorate_core::coordinator::Plan;
use quorate_core::task::{Outcome, StartAttempt};
use quorate_guardian::Spawn;
use tracing::warn;

use super::attempt_error::AttemptError;
use super::command::CommandRun;
use super::destinations::{DestinationError, Destinations};
use super::run_context::RunContext;
use super::run_user::RunUser;
use super::secrets::{RunSecrets, account_of};
use super::{Runner, file_plan};

/// One attempt of a task with templates. Its command's `argv` may be empty.
#[derive(Clone, Copy)]
pub(super) struct FilesRun<'a>(pub(super) CommandRun<'a>);

impl FilesRun<'_> {
    /// Replaces the files, and runs the prepared command if that is needed. After an error, [`put_back`] must follow.
    pub(super) async fn execute(self, spawn: Option<Box<Spawn>>) -> Result<(), AttemptError> {
        let run = self.0.run;
        run.secrets.files.warnings.iter().for_each(|warning| run.log_message(&format!("warning: {warning}")));
        run.check_authority().await?;
        run.interruption.check()?;
        let (changed, was_pending) = on_disk(run, |destinations, secrets| {
            let was_pending = destinations.is_pending();
            let changes = destinations.compare(&secrets.files.files)?;
            destinations.replace(&changes)?;
            Ok((changes.iter().map(|change| change.name().to_owned()).collect::<Vec<_>>(), was_pending))
        })
        .await?;
        run.log_message(&if changed.is_empty() {
            "no file changed".to_owned()
        } else {
            format!("wrote {}", changed.join(", "))
        });
        if let Some(spawn) = spawn.filter(|_| runs_command(run.start, was_pending || !changed.is_empty())) {
            self.0.execute(spawn).await?;
        }
        let has_report = run.report.get().is_some();
        on_disk(run, move |destinations, _| {
            destinations.confirm()?;
            if has_report { destinations.set_pending() } else { Ok(()) }
        })
        .await
    }

    /// Describes what a run would do now.
    pub(super) async fn plan(self) -> Result<Plan, AttemptError> {
        let CommandRun { run, argv, .. } = self.0;
        let compare = on_disk(run, |destinations, secrets| {
            let changes = destinations.compare(&secrets.files.files)?;
            let describe = |change| file_plan::describe(change, |text| secrets.data_mask.redact_text(text));
            Ok((changes.iter().map(describe).collect::<Vec<_>>(), destinations.is_pending()))
        });
        let (mut paragraphs, is_pending) = run.wait_for(compare).await??;
        let has_changes = !paragraphs.is_empty();
        let program = argv.first().filter(|_| runs_command(run.start, has_changes || is_pending));
        paragraphs.extend((!has_changes).then(|| "no file changes".to_owned()));
        // An argument may be a secret, and plans end up in pipeline logs.
        paragraphs.extend(program.map(|program| format!("runs {program}")));
        paragraphs.extend(run.secrets.files.warnings.iter().map(|warning| format!("Warning: {warning}")));
        Ok(Plan { changes_present: has_changes || program.is_some(), text: paragraphs.join("\n\n") })
    }
}

/// Whether each file is as its template renders it, so that the attempt may be skipped.
pub(super) async fn are_current(run: &RunContext<'_>) -> bool {
    let compare = on_disk(run, |destinations, secrets| Ok(destinations.compare(&secrets.files.files)?.is_empty()));
    !run.start.spec.has_templates() || run.wait_for(compare).await.flatten().unwrap_or(false)
}

/// Puts back the files of the last success after any other outcome, including those that a killed agent left. An error is
/// added to the outcome.
pub(super) async fn put_back(runner: &Runner, start: &StartAttempt, outcome: &mut Outcome) {
    let (Outcome::Failure(reason)
    | Outcome::TimedOut(reason)
    | Outcome::Interrupted(reason)
    | Outcome::Cancelled(reason)) = outcome
    else {
        return;
    };
    // The attempt has failed for the same reason, and has written nothing.
    let Ok(account) = account_of(&start.spec).await else { return };
    let spec = start.spec.clone();
    let put_back = move || as_user(account.as_ref(), || Destinations::new(&spec.run.templates).put_back());
    let results = match runtime::spawn_blocking(put_back).await {
        Ok(results) => results.into_iter().map(|result| result.map_err(AttemptError::failed)).collect(),
        Err(error) => vec![Err(error)],
    };
    for result in results {
        let message = match result {
            Ok(file) => format!("put back {file}"),
            Err(error) => {
                warn!(task = start.task.as_str(), run = %start.run, "{}", error.message());
                reason.extend(["\n", error.message()]);
                error.message().to_owned()
            }
        };
        if let Some(live_log) = runner.logs.get(start.run) {
            live_log.push_message(&message);
        }
    }
}

/// Works on the task's files on a blocking thread, with the permissions of the run's user.
async fn on_disk<T: Send + 'static>(
    run: &RunContext<'_>,
    work: impl FnOnce(&Destinations<'_>, &RunSecrets) -> Result<T, DestinationError> + Send + 'static,
) -> Result<T, AttemptError> {
    let secrets = Arc::clone(&run.secrets);
    let work =
        move || as_user(secrets.account.as_ref(), || work(&Destinations::new(&secrets.spec.run.templates), &secrets));
    runtime::spawn_blocking(work).await?.map_err(AttemptError::failed)
}

fn as_user<T: Send>(account: Option<&RunUser>, work: impl FnOnce() -> T + Send) -> Result<T, AttemptError> {
    let Some(account) = account else { return Ok(work()) };
    account
        .impersonate(work)
        .map_err(|error| AttemptError::Failed(format!("failed to act as {}: {error}", account.name)))
}
