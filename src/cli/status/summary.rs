//! Displays the status that the agent derived for each task.

use quorate_api::bodies::{ClusterTaskBody, OpenEnum, SummaryStatus};

use crate::cli::color::Style;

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
    let summary = &task.summary;
    let is_explained = *summary.obstacle.as_ref()? == super::sync::reason(task)?.name;
    (summary.status == SummaryStatus::Blocked && !is_explained).then(|| format!("Blocked: {}", summary.reason))
}

/// Formats the number of tasks with a status, such as `1 failing (lb)` or `12 in sync`.
pub(super) fn format_count(status: &OpenEnum<SummaryStatus>, names: &[&str]) -> String {
    let count = names.len();
    let label = if *status == SummaryStatus::NeedsApproval && count > 1 { "need approval" } else { status.label() };
    if status.needs_attention() && count <= NAMES_MAX {
        format!("{count} {label} ({})", names.join(", "))
    } else {
        format!("{count} {label}")
    }
}
