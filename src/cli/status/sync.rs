//! Renders a task's sync status: since when and why it is out of sync, and how to fix that. The text comes from the
//! API.

use quorate_api::bodies::{AdviceBody, ClusterTaskBody, ObstacleBody, SyncBody, SyncState};
use quorate_core::task::ObstacleKind;

use super::super::color::{Style, clean};
use super::super::table::Cell;
use super::super::{time, wrap};
use crate::cli::time::LocalTime;

/// Returns the sync status if the task is known to be out of sync.
pub(in crate::cli) fn out_of_sync(task: &ClusterTaskBody) -> Option<&SyncBody> {
    task.sync.as_ref().filter(|sync| sync.state == SyncState::Behind)
}

/// Returns the obstacle that keeps the task out of sync, if any.
pub(in crate::cli) fn reason(task: &ClusterTaskBody) -> Option<&ObstacleBody> {
    out_of_sync(task)?.reason.as_ref()
}

pub(in crate::cli) fn style(sync: &SyncBody) -> Style {
    if sync.needs_person || sync.overdue { Style::Bad } else { Style::Warn }
}

/// Renders the `NOW` cell: the task's activity and sync status. They share a column because scripts rely on the layout.
pub(in crate::cli) fn with_sync_status(activity: Cell, task: &ClusterTaskBody) -> Cell {
    match &task.sync {
        Some(sync) => activity.with_remark(sync.label()),
        None => activity,
    }
}

/// Formats a start time as ` since 04:00:00, for 3m13s`. Empty if the time is unknown.
fn format_since(timestamp: Option<&str>, now: LocalTime) -> String {
    let timestamp = timestamp.and_then(time::parse);
    timestamp.map_or_else(String::new, |timestamp| {
        format!(
            " since {}, for {}",
            time::format_time(timestamp, now),
            time::format_duration(now.timestamp - timestamp)
        )
    })
}

/// Explains why a task is out of sync, in lines of this width.
pub(in crate::cli) fn explain(sync: &SyncBody, width: usize, now: LocalTime) -> Vec<String> {
    let head = format!("behind{}", format_since(sync.since.as_deref(), now));
    match &sync.reason {
        // The text already says that a run is in progress, so the obstacle's name would only repeat it.
        Some(reason) if reason.name == ObstacleKind::Running => {
            wrap::prose(&clean(&format!("{head}: {}", reason.text)), width)
        }
        Some(reason) => format_advice(&format!("{head} ({})", reason.name), &reason.advice, width, now),
        None => vec![clean(&head)],
    }
}

/// Formats the advice for an obstacle as `head: text`, followed by its time and steps. Nothing is truncated, and
/// commands are not wrapped, so that they can be copied.
pub(in crate::cli) fn format_advice(head: &str, advice: &AdviceBody, width: usize, now: LocalTime) -> Vec<String> {
    let wrap_text = |text: &str| wrap::prose(&clean(text), width);
    let mut lines = wrap_text(&format!("{head}: {}", advice.reason));
    if lines.len() > 1 {
        lines = [wrap_text(&format!("{head}:")), wrap_text(&advice.reason)].concat();
    }
    lines.extend(advice.when.as_ref().and_then(|when| {
        let at = time::parse(&when.at)?;
        let (time, wait) = (time::format_time(at, now), time::format_duration(at - now.timestamp));
        Some(format!("{} at {time} (in {wait})", clean(&when.label)))
    }));
    lines.extend(step_lines(advice));
    lines
}

/// Returns one line for each step, which ends with its command.
pub(in crate::cli) fn step_lines(advice: &AdviceBody) -> Vec<String> {
    advice.steps.iter().map(|step| clean(&format!("{}: {}", step.label, step.command))).collect()
}

/// Returns the advice's reason, followed by its steps on their own lines.
pub(in crate::cli) fn with_steps(advice: &AdviceBody) -> String {
    [vec![clean(&advice.reason)], step_lines(advice)].concat().join("\n")
}
