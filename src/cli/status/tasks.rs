//! Renders each task's current activity and last run.

use std::collections::BTreeMap;

use quorate_api::bodies::{ActiveRunBody, Activity, ActivityState, ClusterTaskBody, OpenEnum, Progress};
use quorate_core::task::Trigger;
use quorate_core::task::report::{RunResult, Status};

use super::super::color::Style;
use super::super::table::{Cell, Table, WIDTH, cell, plain, yes_no};
use super::super::time;
use super::super::view::View;
use super::digest::Digest;
use super::{summary, sync};
use crate::cli::time::LocalTime;

/// Longest reason for waiting that fits in the table; a longer one is printed below the row.
const WAIT_REASON_CHARS_MAX: usize = 28;

/// A column of a task table. Each command and view selects its own from the same row.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum Column {
    Task,
    Status,
    Since,
    Detail,
    Enabled,
    /// The status as CTS defines it.
    RunStatus,
    LastRun,
    Took,
    Trigger,
    Where,
    /// The activity and the sync state.
    Now,
    Source,
}

impl Column {
    pub(in crate::cli) fn table(columns: &[Self]) -> Table {
        Table::new(&columns.iter().map(|column| column.heading()).collect::<Vec<_>>())
    }

    pub(in crate::cli) fn cells(columns: &[Self], row: &Digest<'_>) -> Vec<Cell> {
        columns.iter().map(|column| column.cell(row)).collect()
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Task => "TASK",
            Self::Status | Self::RunStatus => "STATUS",
            Self::Since => "SINCE",
            Self::Detail => "DETAIL",
            Self::Enabled => "ENABLED",
            Self::LastRun => "LAST RUN",
            Self::Took => "TOOK",
            Self::Trigger => "TRIGGER",
            Self::Where => "WHERE",
            Self::Now => "NOW",
            Self::Source => "SOURCE",
        }
    }

    fn cell(self, row: &Digest<'_>) -> Cell {
        let (task, now) = (row.task, row.now);
        let latest_event = task.latest_event();
        match self {
            Self::Task => plain(&task.name),
            Self::Status => cell(row.style(), row.label()),
            Self::Since => plain(row.age().unwrap_or_default()),
            Self::Detail => plain(row.detail()),
            Self::Enabled => plain(yes_no(task.enabled)),
            Self::RunStatus => status_cell(task),
            Self::LastRun => plain(latest_event.map_or_else(|| "never".to_owned(), |run| format_end_time(run, now))),
            Self::Took => plain(latest_event.map_or_else(String::new, format_run_duration)),
            Self::Trigger => plain(latest_event.map_or("", |run| &run.trigger)),
            Self::Where => plain(task.agent.as_deref().unwrap_or("-")),
            Self::Now if task.unplaced.is_some() => sync::with_sync_status(cell(Style::Warn, "waits"), task),
            Self::Now => sync::with_sync_status(activity_cell(task, now), task),
            Self::Source => plain(&task.source),
        }
    }
}

/// Builds the task table of a terminal. A cause that several tasks share is spelled out for the first one.
pub(in crate::cli) fn terminal_table(rows: &[Digest<'_>], verbose_columns: &[Column], view: View) -> Table {
    let mut columns = vec![Column::Task, Column::Status];
    columns.extend(rows.iter().any(|row| row.age().is_some()).then_some(Column::Since));
    columns.extend(rows.iter().any(|row| row.task.agent.is_some()).then_some(Column::Where));
    columns.extend(verbose_columns.iter().filter(|_| view.is_verbose));
    columns.extend(rows.iter().any(|row| !row.detail().is_empty()).then_some(Column::Detail));
    let mut table = Column::table(&columns);
    let mut first_by_cause = BTreeMap::new();
    for row in rows {
        let first = *first_by_cause.entry(row.cause()).or_insert(&row.task.name);
        table.row(Column::cells(&columns, &row.referring_to(first)));
        if !row.similar.is_empty() {
            table.note(row.style(), &format!("Also affects {}", row.similar_names()), usize::MAX);
        }
    }
    table
}

/// Adds a note below the last row that explains why the task is out of sync or waiting.
pub(in crate::cli) fn add_reason(table: &mut Table, task: &ClusterTaskBody, now: LocalTime) {
    if let Some(sync_status) = sync::out_of_sync(task) {
        table.lines(sync::style(sync_status), sync::explain(sync_status, WIDTH - 4, now));
        if let Some(note) = summary::blocked_note(task) {
            table.note(Style::Bad, &note, usize::MAX);
        }
    } else if let Some(text) = task.unplaced.clone().or_else(|| long_wait_reason(task, now)) {
        table.note(Style::Warn, &text, usize::MAX);
    }
}

/// Returns the reason for waiting if it is too long for a cell.
fn long_wait_reason(task: &ClusterTaskBody, now: LocalTime) -> Option<String> {
    let reason =
        (task.activity.state == ActivityState::Waiting && !task.is_held()).then(|| wait_reason(&task.activity, now));
    reason.filter(|text| text.chars().count() > WAIT_REASON_CHARS_MAX)
}

/// Renders the `STATUS` cell. Distinguishes plan-only and destroy runs, which the API also reports as `successful`.
fn status_cell(task: &ClusterTaskBody) -> Cell {
    let last_run = task.last_run().filter(|_| task.status == Status::Successful);
    let is_rejected = task.plan.as_ref().and_then(|plan| plan.decision.as_ref()).is_some_and(|it| !it.approved);
    match last_run {
        Some(run) if run.outcome == RunResult::Planned => {
            cell(Style::Warn, if is_rejected { "rejected" } else { "planned" })
        }
        Some(run) if Trigger::parse(&run.trigger) == Some(Trigger::Destroy) => cell(Style::Dim, "destroyed"),
        _ => cell(status_style(&task.status), &task.status),
    }
}

fn status_style(status: &OpenEnum<Status>) -> Style {
    match status.known() {
        Some(Status::Successful) => Style::Good,
        Some(Status::Errored | Status::Critical) => Style::Bad,
        _ => Style::Dim,
    }
}

/// Formats the time at which a run finished.
pub(in crate::cli) fn format_end_time(run: &ActiveRunBody, now: LocalTime) -> String {
    match time::parse(&run.end_time) {
        Some(at) => format!("{} ({} ago)", time::format_time(at, now), time::format_duration(now.timestamp - at)),
        None => "?".to_owned(),
    }
}

/// The duration of a run.
pub(in crate::cli) fn format_run_duration(run: &ActiveRunBody) -> String {
    match (time::parse(&run.start_time), time::parse(&run.end_time)) {
        (Some(start), Some(end)) => time::format_elapsed(end - start),
        _ => "?".to_owned(),
    }
}

/// The reason for waiting, and the time that is left.
fn wait_reason(activity: &Activity, now: LocalTime) -> String {
    let reason = activity.why.as_deref().unwrap_or("?");
    let deadline = activity.until.as_deref().and_then(time::parse).filter(|at| *at > now.timestamp);
    let time_left =
        deadline.map_or_else(String::new, |at| format!(", {} left", time::format_duration(at - now.timestamp)));
    format!("{reason}{time_left}")
}

/// Formats a run's progress, with a leading comma.
pub(super) fn format_progress(progress: &Progress) -> String {
    match progress {
        Progress { step, total: 0, .. } => format!(", {step}"),
        Progress { done, total, .. } => format!(", {done} of {total} changes made"),
    }
}

/// The current activity of a task as text.
fn activity_cell(task: &ClusterTaskBody, now: LocalTime) -> Cell {
    let parse_time = |text: &Option<String>| text.as_deref().and_then(time::parse);
    let time_until = |text: &Option<String>| {
        parse_time(text).map_or_else(|| "?".to_owned(), |at| time::format_duration(at - now.timestamp))
    };
    let activity = &task.activity;
    match activity.state.known() {
        Some(ActivityState::Running) => {
            let elapsed = parse_time(&activity.since)
                .map_or_else(|| "?".to_owned(), |at| time::format_duration(now.timestamp - at));
            let remark = activity.why.as_ref().map_or_else(String::new, |reason| format!(", {reason}"));
            let progress_note = activity.progress.as_ref().map_or_else(String::new, format_progress);
            cell(Style::Warn, format!("running for {elapsed}{progress_note}{remark}"))
        }
        Some(ActivityState::Buffering) => plain(format!("buffering, runs in {}", time_until(&activity.until))),
        Some(ActivityState::Retrying) => cell(Style::Warn, format!("tries again in {}", time_until(&activity.until))),
        _ if task.is_held() => cell(Style::Bad, "held"),
        Some(ActivityState::Waiting) if long_wait_reason(task, now).is_some() => cell(Style::Warn, "waits"),
        Some(ActivityState::Waiting) => cell(Style::Warn, wait_reason(activity, now)),
        _ if !task.enabled => cell(Style::Dim, "disabled"),
        _ if let Some(plan) = task.plan.as_ref().filter(|plan| plan.decision.is_none()) => {
            let text = &plan.summary.text;
            let text = if text.starts_with('+') { text.clone() } else { format!("({text})") };
            cell(Style::Warn, format!("plan {text} to approve"))
        }
        Some(ActivityState::Idle) if !task.holds.is_empty() => cell(Style::Warn, "idle, marked"),
        Some(ActivityState::Idle) if task.next_retry.is_some() => {
            cell(Style::Warn, format!("runs again in {}", time_until(&task.next_retry)))
        }
        Some(ActivityState::Idle) if task.drift.as_ref().is_some_and(|drift| drift.found.is_some()) => {
            cell(Style::Warn, "drift")
        }
        Some(ActivityState::Idle) => match parse_time(&task.next_run) {
            Some(next) => plain(format!("idle, next at {}", time::format_time(next, now))),
            None => plain("idle"),
        },
        None => plain(&activity.state),
    }
}
