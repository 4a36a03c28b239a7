//! Derives a task's single status from its report. The CLI and the UI only display the result.
//!
//! The first matching rule applies:
//!
//! 1. A disabled task is *disabled*, once its last run has finished.
//! 2. Without a leader, the task is *blocked*.
//! 3. An obstacle that needs attention makes the task *blocked*, *needs approval* or *failing*.
//! 4. After a failed attempt, an out-of-sync task stays *failing* during retries, pauses and closed windows.
//! 5. Otherwise the task is *running*, *waiting* or *in sync*. Drift checks, repeats and inspections do not count as
//!    running.

#[cfg(test)]
mod tests;

use quorate_core::task::next::Next;
use quorate_core::task::report::{Activity, TaskReport};
use quorate_core::task::{ClearsWhen, Obstacle, ObstacleKind, Trigger};
use quorate_report::error_summary;

use crate::bodies::SummaryStatus::{Blocked, Disabled, Failing, InSync, NeedsApproval, Running, Waiting};
use crate::bodies::{StatusSummary, SummaryStatus};

/// Returns the status of a task. `has_leader` is false if the report comes from a follower's stale copy.
pub(crate) fn summarize(task: &TaskReport, has_leader: bool) -> StatusSummary {
    let (status, reason) = decide(task, has_leader);
    let (reason, obstacle) = match reason {
        Reason::Text(text) => (text.to_owned(), None),
        Reason::Obstacle(obstacle) => (describe(obstacle, task), Some(obstacle.kind.into())),
    };
    let error =
        task.failed_run().and_then(|run| run.error.as_deref()).or(attempt_error(task)).filter(|_| status != InSync);
    StatusSummary {
        status: status.into(),
        reason: reason.split_whitespace().collect::<Vec<_>>().join(" "),
        obstacle,
        error: error.map(error_summary::summarize),
    }
}

/// Why a task has its status.
enum Reason<'a> {
    Text(&'static str),
    Obstacle(&'a Obstacle),
}

fn decide(task: &TaskReport, has_leader: bool) -> (SummaryStatus, Reason<'_>) {
    use Reason::Text;
    let is_drift_check = task.run.as_ref().is_some_and(|run| run.trigger == Trigger::DriftCheck);
    let is_repeat = task.run.as_ref().is_some_and(|run| run.is_repeat) && task.out_of_sync.is_none();
    let is_running = has_leader && matches!(task.activity, Activity::Running(_)) && !is_drift_check && !is_repeat;
    if !task.enabled {
        return if is_running {
            (Running, Text("the task is disabled, but a run is still in progress"))
        } else {
            (Disabled, Text("the task does not run until it is enabled"))
        };
    }
    if !has_leader {
        return (Blocked, Text("no leader is reachable"));
    }
    if let Some(obstacle) = urgent_obstacle(task) {
        return (classify(obstacle, task), Reason::Obstacle(obstacle));
    }
    let has_failed = task.failed_run().is_some();
    let has_drift = task.drift.as_ref().is_some_and(|drift| drift.detected.is_some());
    match &task.out_of_sync {
        Some(_) if has_failed && is_running => (Failing, Text("the last run failed, and a new run is in progress")),
        Some(_) if has_failed => (Failing, Text("the last run failed, and the next run is pending")),
        Some(_) if is_running && attempt_error(task).is_some() => {
            (Failing, Text("an attempt failed, and a retry is in progress"))
        }
        _ if is_running => (Running, Text("a run is in progress")),
        Some(behind) => (Waiting, Reason::Obstacle(&behind.reason)),
        None if task.events.is_empty() && task.next_run.is_some() => {
            (Waiting, Text("the first scheduled run is not due yet"))
        }
        None if has_drift => (InSync, Text("no changes are pending, but resources have drifted")),
        None if is_drift_check => (InSync, Text("no changes are pending, and a drift check is in progress")),
        None if is_repeat => {
            (InSync, Text("no changes are pending, and the command is running again to correct any drift"))
        }
        None => (InSync, Text("no changes are pending")),
    }
}

/// Returns the text of the task's next step if this obstacle is its cause, and otherwise that of the obstacle.
fn describe(obstacle: &Obstacle, task: &TaskReport) -> String {
    let next = task.next.as_ref().filter(|next| next.cause == Some(obstacle.kind));
    next.map_or_else(|| obstacle.full_text(), Next::full_text)
}

/// The first obstacle that needs attention. A failure comes last, because no retry can fix a task that is blocked.
fn urgent_obstacle(task: &TaskReport) -> Option<&Obstacle> {
    let Some(behind) = &task.out_of_sync else {
        // A requested run can leave a plan although no input changed. Other obstacles have no run to delay.
        return task.obstacles.iter().find(|obstacle| obstacle.kind == ObstacleKind::Approval);
    };
    // The core already chose among the obstacles that a command clears, but a routine wait can mask any other.
    let others = task.obstacles.iter().filter(|obstacle| {
        matches!(obstacle.clears_when, ClearsWhen::At(_) | ClearsWhen::Automatic)
            || obstacle.kind == ObstacleKind::Approval
    });
    let urgent = std::iter::once(&behind.reason).chain(others).filter(|it| classify(it, task).needs_attention());
    urgent.min_by_key(|obstacle| classify(obstacle, task) == Failing)
}

/// The status of a task that is out of sync only because of this obstacle.
fn classify(obstacle: &Obstacle, task: &TaskReport) -> SummaryStatus {
    use ObstacleKind as Kind;
    match obstacle.kind {
        Kind::Disabled => Disabled,
        Kind::Running => Running,
        Kind::Approval => NeedsApproval,
        Kind::Failed
        | Kind::FailedServices
        | Kind::UnreadyInstances
        | Kind::Retry
        | Kind::Parked
        | Kind::RevisionRejected => Failing,
        // A task with several sources keeps applying changes from those that respond.
        Kind::SourceFailing if !task.stale_sites.is_empty() => Waiting,
        Kind::Unreadable
        | Kind::RevisionUnusable
        | Kind::Held
        | Kind::ClusterVersion
        | Kind::Undefined
        | Kind::Guard
        | Kind::OnlyKept
        | Kind::SourceFailing
        | Kind::KeyConflict
        | Kind::NoExecutor
        | Kind::UnboundTemplates
        | Kind::StateLocked
        | Kind::Rejected => Blocked,
        // These can clear without an operator, for example at the next scheduled run.
        Kind::FilesWait | Kind::Cancelled | Kind::StaleRun => {
            if obstacle.command().is_some() {
                Blocked
            } else {
                Waiting
            }
        }
        Kind::Paused
        | Kind::Window
        | Kind::NoInputs
        | Kind::NoOutputs
        | Kind::EarlierTask
        | Kind::HandOver
        | Kind::FormerRun
        | Kind::RenameCheck
        | Kind::Target
        | Kind::BufferPeriod
        | Kind::Queued
        | Kind::Order
        | Kind::NotRun => Waiting,
    }
}

fn attempt_error(task: &TaskReport) -> Option<&str> {
    task.run.as_ref()?.attempt_error.as_deref()
}
