//! Renders the problems that need attention. Problems that differ only in their subject share a paragraph.

use quorate_api::attention::format_names;
use quorate_api::bodies::{AttentionKind, ProblemBody, Severity};

use super::super::color::{Style, clean};
use super::super::time;
use super::super::view::View;
use super::{INDENT, StatusOutput};
use crate::cli::time::LocalTime;

/// Writes one paragraph for problems that differ only in their subject.
pub(super) fn write_group(screen: &mut StatusOutput, group: &[ProblemBody], now: LocalTime) {
    let style = if group[0].severity == Severity::Critical { Style::Bad } else { Style::Warn };
    screen.lines(label(&group[0]), style, &paragraph(&group[0], &group[1..], now, screen.view));
}

fn label(problem: &ProblemBody) -> &'static str {
    use AttentionKind as Kind;
    match problem.kind.known() {
        Some(Kind::Held) => "Held",
        Some(Kind::Marked) => "Marked",
        Some(Kind::Alarm) => "ALARM",
        Some(Kind::CannotReplicate) => "Peers",
        Some(Kind::DeadVoters | Kind::MissingVote) => "Voters",
        Some(Kind::CannotWork) => "Unable",
        Some(Kind::Certificate) => "TLS",
        Some(Kind::BlocksDiffer | Kind::BlocksMissing | Kind::ReloadFailed | Kind::RestartPending) => "Config",
        Some(Kind::CopiesDiffer) => "Copies",
        Some(Kind::Down) => "Down",
        Some(Kind::Drift | Kind::DriftUnknown) => "Drift",
        Some(Kind::Failed | Kind::FailedService) => "Failed",
        Some(Kind::FailingInstances) => "Checks",
        Some(Kind::FilesDiffer) => "Files",
        Some(Kind::NotPrepared) => "Standby",
        Some(Kind::NotReady) => "Ready",
        Some(Kind::NotifyMissing) => "Notify",
        Some(Kind::Registration) => "Consul",
        Some(Kind::SlowDisk) => "Disk",
        Some(Kind::SourceFailing | Kind::SourceWaiting | Kind::SourceWarning) => "Source",
        Some(Kind::StaleSource) => "Stale",
        Some(Kind::Stalled) => "Stalled",
        Some(Kind::StateNotSaved) => "State",
        Some(Kind::States | Kind::UnusedState | Kind::UnimportedState | Kind::StateSearchDenied) => "States",
        Some(Kind::Stopped) => "Stopped",
        Some(Kind::Tasks) => "Tasks",
        Some(Kind::TimeZones) => "Time",
        Some(Kind::TooOld | Kind::TerraformTooOld) => "Too old",
        Some(Kind::UnreachableTarget) => "Target",
        Some(Kind::UnreadyInstance) => "Unready",
        Some(Kind::Witness) => "Witness",
        Some(
            Kind::Behind
            | Kind::Definition
            | Kind::KeyConflict
            | Kind::KilledListener
            | Kind::FailedCheck
            | Kind::ModuleNotStored
            | Kind::NoLeader
            | Kind::NotApplied
            | Kind::Obstacle
            | Kind::RolledBack
            | Kind::Slow,
        )
        | None => "Note",
    }
}

/// Renders a problem without truncation. Each command gets its own unwrapped line so that it can be copied.
fn paragraph(problem: &ProblemBody, similar_problems: &[ProblemBody], now: LocalTime, view: View) -> Vec<String> {
    let wrap_text = |text: String| view.wrap(&text, INDENT, usize::MAX);
    let subject = if problem.subject.is_task() { format!("task {}: ", problem.subject.name) } else { String::new() };
    let since = problem.since.as_deref().and_then(time::parse);
    let age = since.map_or_default(|since| format!(" (for {})", time::format_duration(now.timestamp - since)));
    let mut lines = wrap_text(format!("{subject}{}{age}", problem.text));
    for step in &problem.advice.steps {
        lines.extend(wrap_text(format!("{}:", step.label)));
        lines.push(clean(&step.command));
    }
    lines.extend(resources_to_check(problem).into_iter().flat_map(wrap_text));
    if let Some(error) = &problem.error {
        lines.extend(wrap_text(format!("Last error: {error}")));
    }
    if !similar_problems.is_empty() {
        let names: Vec<&String> = similar_problems.iter().map(|other| &other.subject.name).collect();
        lines.extend(wrap_text(format!("Also affects {}", format_names(&names))));
    }
    lines
}

/// Lists the resources that the run behind a hold or a warning may have changed.
pub(super) fn resources_to_check(problem: &ProblemBody) -> Option<String> {
    if problem.kind == AttentionKind::Drift || problem.resources.is_empty() {
        return None;
    }
    let addresses: Vec<&str> = problem.resources.iter().map(|resource| resource.address.as_str()).collect();
    Some(format!("Check first: {}. `quorate task show {}` has the list", addresses.join(", "), problem.subject.name))
}
