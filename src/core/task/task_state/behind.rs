//! Reports whether a task is out of sync, and decides when to notify operators.

use std::collections::BTreeSet;

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;

use super::Moment;
use super::TaskState;
use crate::definition::ReportedReasons;
use crate::definition::fingerprint::digest;
use crate::task::obstacle::WaitKind;
use crate::task::sync::{DEFAULT_WARN_BEHIND, OutOfSync, StoredTime, Warning};
use crate::task::{Obstacle, ObstacleKind, Tag, TaskOutput};

/// Updates [`TaskState::out_of_sync`] and the time of the next scheduling pass. Returns the notification to send, if any.
pub(in crate::task) fn update(
    task_state: &mut TaskState,
    failures: Option<&ReportedReasons>,
    at: Moment,
) -> Option<TaskOutput> {
    // A blocked schedule has no timer, so only a scheduling pass records its next scheduled time.
    task_state.next_pass_at = match &task_state.schedule.cron {
        Some(cron) if task_state.is_schedule_blocked() => cron.next_after(at.wall, at.zone),
        _ => None,
    };
    if let Some(since) = task_state.history.saved().sync.out_of_sync_since()
        && let Some(reason) = task_state.out_of_sync_reason(|_| true)
    {
        mark_out_of_sync(task_state, since, reason, failures, at.wall)
    } else {
        mark_in_sync(task_state)
    }
}

/// Marks the task as in sync. Returns a recovery notification if a warning was sent earlier.
fn mark_in_sync(task_state: &mut TaskState) -> Option<TaskOutput> {
    task_state.out_of_sync = None;
    task_state.history.sync_mut().warn_timer_start = None;
    task_state.history.sync_mut().warning.take().map(|_| TaskOutput::InSync(task_state.name().clone()))
}

/// Marks the task as out of sync. Returns a warning when it becomes overdue, and for each new reason that needs
/// attention. One service or instance can be reported for weeks, so each further one gets a warning too.
fn mark_out_of_sync(
    task_state: &mut TaskState,
    since: StoredTime,
    reason: Obstacle,
    failures: Option<&ReportedReasons>,
    now: Timestamp,
) -> Option<TaskOutput> {
    let warn_after = task_state.definition.spec.run.warn_behind.unwrap_or(DEFAULT_WARN_BEHIND);
    let current_revision =
        reason.kind.has(Tag::AboutEdit).then(|| current_revision_status(task_state, since)).flatten();
    let sync = task_state.history.sync_mut();
    sync.warn_timer_start = if reason.is_intentional() {
        None
    } else {
        Some(sync.warn_timer_start.unwrap_or(StoredTime::from_time(now)).max(since))
    };
    let overdue_at = sync.warn_timer_start.and_then(|start| start.time().checked_add(warn_after).ok());
    let failed_services = if reason.kind.has(Tag::Reported) {
        let reports = failures.into_iter().chain(sync.unready.as_deref().map(|unready| &unready.shown));
        reports.flat_map(|report| report.reasons.keys()).map(digest).collect_set()
    } else {
        BTreeSet::new()
    };
    let warning = Warning { since, reason: reason.kind.name().to_owned(), failed_services };
    let is_overdue = overdue_at.is_some_and(|at| at <= now);
    let mut status = OutOfSync { since: since.time(), reason, is_overdue, warning: None, current_revision };
    let should_warn = match sync.warning.as_ref().filter(|last| last.since == since) {
        None => status.needs_attention() || status.is_overdue,
        Some(last) => {
            status.needs_attention() && *last != warning
                || status.is_overdue && !warning.failed_services.is_subset(&last.failed_services)
        }
    };
    if should_warn {
        sync.warning = Some(warning);
    }
    status.warning.clone_from(&sync.warning);
    let notification = should_warn.then(|| TaskOutput::OutOfSync(task_state.name().clone(), status.clone()));
    task_state.out_of_sync = Some(status);
    task_state.next_pass_at = overdue_at.filter(|at| *at > now).into_iter().chain(task_state.next_pass_at).min();
    notification
}

/// Returns why and since when a task would be out of sync without its rejected or pending edit.
fn current_revision_status(task_state: &TaskState, since: StoredTime) -> Option<(ObstacleKind, Timestamp)> {
    let kind = task_state.out_of_sync_reason(|kind| !kind.has(Tag::AboutEdit))?.kind;
    // An obstacle that puts the task out of sync by itself shares its stored start time with the edit.
    let differs_since = task_state.history.saved().sync.differs_since;
    Some((kind, differs_since.filter(|_| kind.wait_kind() != WaitKind::OutOfSync).unwrap_or(since).time()))
}
