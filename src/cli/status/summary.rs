//! Displays the status that the agent derived for each task. An older agent sends none, and then nothing is displayed.

use std::collections::BTreeMap;

use quorate_api::bodies::{ClusterTaskBody, OpenEnum, StatusSummary, SummaryStatus};

use crate::cli::color::Style;
use crate::cli::table::{Table, cell};

/// Maximum number of tasks that are listed by name after a count.
const NAMES_MAX: usize = 3;

pub(in crate::cli) fn style(status: &OpenEnum<SummaryStatus>) -> Style {
    match status.known() {
        Some(SummaryStatus::Failing | SummaryStatus::Blocked) => Style::Bad,
        Some(SummaryStatus::NeedsApproval) => Style::Warn,
        Some(SummaryStatus::Waiting | SummaryStatus::Running) => Style::Plain,
        Some(SummaryStatus::InSync) => Style::Good,
        Some(SummaryStatus::Disabled) | None => Style::Dim,
    }
}

/// Explains why a task is blocked, unless the obstacle that keeps it out of sync already does.
pub(super) fn blocked_note(task: &ClusterTaskBody) -> Option<String> {
    let summary = task.summary.as_ref().filter(|summary| summary.status == SummaryStatus::Blocked)?;
    let advice = task.advice_for(super::sync::reason(task)?);
    let is_explained = advice.text.split_whitespace().collect::<Vec<_>>().join(" ").starts_with(&summary.reason);
    (!is_explained).then(|| format!("Blocked: {}", summary.reason))
}

/// Appends the `SUMMARY` column to a table with one row per task.
pub(in crate::cli) fn add_column<'a>(table: &mut Table, summaries: impl Iterator<Item = Option<&'a StatusSummary>>) {
    let cells = summaries.map(|summary| summary.map(|it| cell(style(&it.status), it.status.label())));
    if let Some(cells) = cells.collect() {
        table.append_column("SUMMARY", cells);
    }
}

/// Counts tasks by status, most urgent first, such as `1 failing (lb), 12 in sync`.
pub(super) fn counts(tasks: &[ClusterTaskBody]) -> Option<(Style, String)> {
    let mut by_status: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for task in tasks {
        by_status.entry(&task.summary.as_ref()?.status).or_default().push(&task.name);
    }
    let counts: Vec<String> = by_status.iter().map(|(status, names)| format_count(status, names)).collect();
    Some((style(by_status.keys().next()?), counts.join(", ")))
}

pub(super) fn format_count(status: &OpenEnum<SummaryStatus>, names: &[&str]) -> String {
    let count = names.len();
    let label = if *status == SummaryStatus::NeedsApproval && count > 1 { "need approval" } else { status.label() };
    if status.needs_attention() && count <= NAMES_MAX {
        format!("{count} {label} ({})", names.join(", "))
    } else {
        format!("{count} {label}")
    }
}
