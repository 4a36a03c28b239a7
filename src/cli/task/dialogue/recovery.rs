//! Determines the outcome of a deployment, rollback or upgrade whose response was lost, using only reads.
//!
//! A revision carries the change ID of the command that submitted it, so another caller's revision is never mistaken
//! for this one. Any leader runs a stored revision, and that run decides the outcome.

use std::time::Duration;

use quorate_api::bodies::{
    ActivityState, ChangeOutcome, ClusterTaskBody, ClusterTasksBody, ErrorCode, ListedRevision, ObstacleBody,
    RevisionStatus, RunBody, TaskHistory,
};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_TASK_HISTORY};
use quorate_base::clock;
use quorate_core::task::report::RunResult;
use quorate_core::task::{RunKind, Tag};
use serde_json::json;

use super::{Change, ChangeWorkflow, Report};
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;
use crate::cli::output::print_stderr;
use crate::cli::status::sync;
use crate::cli::task::follow::{OUTAGE_MAX, fetch_runs, is_finished, is_regular};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of polls without progress before giving up. A new leader needs a moment to resume the work.
const STALLED_POLLS_MAX: u32 = 20;
/// How long to wait for the revision while the leader is busy with what may be its plan.
const PLAN_TIMEOUT: Duration = Duration::from_mins(10);

/// What the leader reports about the task.
struct Observation {
    task: Option<ClusterTaskBody>,
    /// Whether the leader may still be planning the change, or keeping it queued behind a run.
    is_busy: bool,
    /// The task's revisions, latest first.
    revisions: Vec<ListedRevision>,
    /// The task's runs, latest first.
    runs: Vec<RunBody>,
}

/// An outcome, with the reason and the error code that the lost response would have had.
struct Verdict {
    outcome: ChangeOutcome,
    reason: Option<String>,
    error: Option<ErrorCode>,
}

enum Progress {
    Pending,
    /// A provisional verdict, which becomes final unless the task makes progress soon.
    Stalled(Verdict),
    Done(Verdict),
}

/// Polls until the outcome is known. Returns `None` if the revision was not found or no leader responds.
pub(super) fn recover_outcome(workflow: &ChangeWorkflow<'_>) -> Option<Report> {
    print_stderr(&format!("==> The response was lost; checking the outcome for '{}'", clean(workflow.task)));
    let started_at = clock::now().mono;
    let mut stalled_polls = 0;
    while stalled_polls <= STALLED_POLLS_MAX {
        let observation = wait_for_leader(workflow)?;
        let submitted_revision =
            observation.revisions.iter().rfind(|it| it.change_id.as_ref() == Some(&workflow.flags.change_id));
        if let Some((revision, task)) = submitted_revision.zip(observation.task.as_ref()) {
            match assess_progress(revision, task, &observation.runs) {
                Progress::Pending => stalled_polls = 0,
                Progress::Stalled(_) if stalled_polls < STALLED_POLLS_MAX => stalled_polls += 1,
                Progress::Stalled(verdict) | Progress::Done(verdict) => {
                    return Some(rebuild_report(workflow.change, revision, task, verdict));
                }
            }
        } else if !observation.is_busy || clock::now().mono > started_at + PLAN_TIMEOUT {
            stalled_polls += 1;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

fn wait_for_leader(workflow: &ChangeWorkflow<'_>) -> Option<Observation> {
    let deadline = clock::now().mono + OUTAGE_MAX;
    while clock::now().mono < deadline {
        match observe(workflow) {
            Ok(Some(observation)) => return Some(observation),
            Err(error) if error.is_connection_refused() || !error.is_transient() => return None,
            Ok(None) | Err(_) => workflow.client.try_another_agent(),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

/// Fetches the task, then its runs, so that an idle task's run list is complete. Returns `None` without a leader.
fn observe(
    &ChangeWorkflow { client, task: name, .. }: &ChangeWorkflow<'_>,
) -> Result<Option<Observation>, ClientError> {
    let ClusterTasksBody { tasks, trials, stale_since, .. } = client.fetch(GET_CLUSTER_TASKS.with("task", name))?;
    let revisions = match client.fetch::<TaskHistory>(GET_TASK_HISTORY.with_path_param(name)) {
        Err(error) if error.has_code(ErrorCode::UnknownTask) => Vec::new(),
        history => history?.revisions,
    };
    let runs = fetch_runs(client, name, None)?;
    let task = tasks.into_iter().find(|task| task.name == name);
    let is_busy = !trials.is_empty() || task.as_ref().is_some_and(|task| task.activity.state == ActivityState::Running);
    let is_current = stale_since.is_none() && runs.stale_since.is_none();
    Ok(is_current.then_some(Observation { task, is_busy, revisions, runs: runs.runs }))
}

fn assess_progress(revision: &ListedRevision, task: &ClusterTaskBody, runs: &[RunBody]) -> Progress {
    let verdict = |outcome, reason: &str, error| Verdict { outcome, reason: Some(reason.to_owned()), error };
    let failed = |reason: &str| Progress::Done(verdict(ChangeOutcome::Failed, reason, Some(ErrorCode::Failed)));
    let blocked = |reason: &str| Progress::Stalled(verdict(ChangeOutcome::Waiting, reason, Some(ErrorCode::Conflict)));
    let waiting = |reason: &str| verdict(ChangeOutcome::Waiting, reason, None);
    let name = &task.name;
    let state = task.activity.state.known();
    let run = runs.iter().rfind(|run| {
        is_regular(run) && run.revision_number == Some(revision.number) && (is_finished(run) || run.outcome.is_none())
    });
    if let Some(reason) = &revision.error {
        return failed(reason);
    }
    if let Some(run) = run {
        return match &run.outcome {
            Some(outcome) if *outcome == RunResult::Success => {
                Progress::Done(Verdict { outcome: ChangeOutcome::Applied, reason: None, error: None })
            }
            Some(outcome) if *outcome == RunResult::Planned => {
                Progress::Done(waiting(&format!("the plan is awaiting approval: quorate task approve {name}")))
            }
            Some(outcome) => failed(run.error.as_deref().unwrap_or(outcome.as_str())),
            None => Progress::Pending,
        };
    }
    if revision.status == RevisionStatus::Replaced {
        let reason = "a later revision replaced it before it was applied";
        return Progress::Stalled(verdict(ChangeOutcome::Replaced, reason, Some(ErrorCode::Conflict)));
    }
    if !task.enabled {
        return Progress::Stalled(waiting(&format!("the task is disabled: quorate task enable {name}")));
    }
    // Only a module has `revision`, and a scheduled command never runs for a deployment.
    if task.schedule.is_some() && task.revision.is_none() && state == Some(ActivityState::Idle) {
        return Progress::Stalled(waiting("the task will run at its next scheduled time"));
    }
    match (state, task.obstacles.iter().find(|it| stalls_run(it))) {
        (Some(ActivityState::Idle | ActivityState::Waiting), Some(obstacle)) => {
            blocked(&sync::with_steps(&obstacle.advice))
        }
        (Some(ActivityState::Idle), None) => blocked(&format!("no run has applied it: quorate task show {name}")),
        _ => Progress::Pending,
    }
}

/// Whether the run of a stored revision may wait for hours.
fn stalls_run(obstacle: &ObstacleBody) -> bool {
    obstacle.name.known().is_none_or(|kind| {
        kind.has(Tag::MayStall) || kind.blocks(RunKind::Apply) && kind.is_long_lived(obstacle.command.is_some())
    })
}

/// Rebuilds the lost response, except for its plan and IDs.
fn rebuild_report(change: Change, revision: &ListedRevision, task: &ClusterTaskBody, verdict: Verdict) -> Report {
    let Verdict { outcome, reason, error } = verdict;
    let ran = outcome == ChangeOutcome::Applied || error.is_none() && task.plan.is_some();
    let mut json = json!({"request_id": "", "task": task.name, "id": "", "outcome": outcome, "ran": ran});
    if change == Change::Upgrade {
        json["upgraded"] = true.into();
        json["to"] = json!(task.revision.as_ref().filter(|_| revision.status == RevisionStatus::Current));
    } else {
        json["deployed"] = true.into();
        json["to"] = revision.number.into();
        json["changes"] = json!(revision.changes);
        if revision.number > 1 {
            json["from"] = (revision.number - 1).into();
        }
    }
    if let Some(code) = error {
        json["error"] = json!({"message": reason, "code": code});
    }
    if let Some(reason) = reason {
        json["reason"] = reason.into();
    }
    Report { outcome, json }
}
