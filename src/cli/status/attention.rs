//! Renders the problems that need attention. Problems that differ only in their subject share a paragraph.

use chrono::{DateTime, FixedOffset};
use quorate_api::attention::format_names;
use quorate_api::bodies::{
    AttentionKind, ClusterTaskBody, NextBody, ObstacleBody, ProblemBody, Severity, SummaryStatus,
};
use quorate_core::task::ObstacleKind;

use super::super::color::{Style, clean};
use super::super::table::WIDTH;
use super::super::time;
use super::super::view::View;
use super::{INDENT, StatusOutput, summary, sync};

const TEXT_WIDTH: usize = WIDTH - INDENT;

/// The part of the output in which a problem appears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    /// The first lines.
    Alarms,
    /// Problems that block tasks, above the cluster summary.
    Tasks,
    /// Covered by the `Leader` line.
    Leader,
    /// Below the members.
    Notes,
}

/// The paragraphs of one section; empty if it has no problem.
pub(super) fn render(
    problems: &[ProblemBody],
    tasks: &[ClusterTaskBody],
    section: Section,
    now: DateTime<FixedOffset>,
    view: View,
) -> String {
    // Start no new paragraph after this many lines, so that the cluster summary stays on screen.
    let (lines_max, overflow_hint) = match section {
        Section::Tasks => (10, "run `quorate task list`, then `quorate task show NAME` for details"),
        _ => (24, "`quorate status -json` lists all problems"),
    };
    let mut screen = StatusOutput { text: String::new(), view };
    let mut omitted = 0;
    for group in problems.chunk_by(|previous, next| previous.group == next.group) {
        if section_and_label(&group[0]).0 != section {
            continue;
        }
        if screen.text.lines().count() >= lines_max && !is_approval(&group[0]) {
            omitted += group.len();
            continue;
        }
        if section == Section::Tasks {
            screen.text.push('\n');
        }
        write_group(&mut screen, group, tasks, now);
    }
    if omitted > 0 {
        screen.line("More", Style::Bad, &format!("{omitted} more not shown: {overflow_hint}"));
    }
    screen.text
}

/// Whether a plan is waiting for approval, which no line limit may hide.
pub(super) fn is_approval(problem: &ProblemBody) -> bool {
    problem.kind == AttentionKind::NotApplied
        || problem.obstacle.as_ref().is_some_and(|it| it.name == ObstacleKind::Approval)
}

/// Writes one paragraph for problems that differ only in their subject.
pub(super) fn write_group(
    screen: &mut StatusOutput,
    group: &[ProblemBody],
    tasks: &[ClusterTaskBody],
    now: DateTime<FixedOffset>,
) {
    let style = if group[0].severity == Severity::Critical { Style::Bad } else { Style::Warn };
    screen.lines(section_and_label(&group[0]).1, style, &paragraph(&group[0], &group[1..], tasks, now, screen.view));
}

/// Returns the section and label for a problem.
fn section_and_label(problem: &ProblemBody) -> (Section, &'static str) {
    use AttentionKind as Kind;
    let is_held = problem.obstacle.as_ref().is_some_and(|it| it.name == ObstacleKind::Held);
    match is_held.then_some(Kind::Held).or(problem.kind.known()) {
        Some(Kind::Held) => (Section::Tasks, "Held"),
        Some(Kind::Behind) => (Section::Tasks, "Behind"),
        Some(Kind::Obstacle) => (Section::Tasks, "Waits"),
        Some(Kind::Marked) => (Section::Tasks, "Marked"),
        Some(Kind::Alarm) => (Section::Alarms, "ALARM"),
        Some(Kind::NoLeader) => (Section::Leader, "Leader"),
        Some(Kind::CannotReplicate) => (Section::Notes, "Peers"),
        Some(Kind::DeadVoters | Kind::MissingVote) => (Section::Notes, "Voters"),
        Some(Kind::CannotWork) => (Section::Notes, "Unable"),
        Some(Kind::Certificate) => (Section::Notes, "TLS"),
        Some(Kind::BlocksDiffer | Kind::BlocksMissing | Kind::ReloadFailed | Kind::RestartPending) => {
            (Section::Notes, "Config")
        }
        Some(Kind::CopiesDiffer) => (Section::Notes, "Copies"),
        Some(Kind::Down) => (Section::Notes, "Down"),
        Some(Kind::Drift | Kind::DriftUnknown) => (Section::Notes, "Drift"),
        Some(Kind::Failed) => (Section::Notes, "Failed"),
        Some(Kind::FilesDiffer) => (Section::Notes, "Files"),
        Some(Kind::NotPrepared) => (Section::Notes, "Standby"),
        Some(Kind::NotReady) => (Section::Notes, "Ready"),
        Some(Kind::NotifyMissing) => (Section::Notes, "Notify"),
        Some(Kind::Registration) => (Section::Notes, "Consul"),
        Some(Kind::SlowDisk) => (Section::Notes, "Disk"),
        Some(Kind::SourceFailing | Kind::SourceWaiting | Kind::SourceWarning) => (Section::Notes, "Source"),
        Some(Kind::StaleSource) => (Section::Notes, "Stale"),
        Some(Kind::Stalled) => (Section::Notes, "Stalled"),
        Some(Kind::StateNotSaved) => (Section::Notes, "State"),
        Some(Kind::States | Kind::UnusedState | Kind::UnimportedState | Kind::StateSearchDenied) => {
            (Section::Notes, "States")
        }
        Some(Kind::Stopped) => (Section::Notes, "Stopped"),
        Some(Kind::Tasks) => (Section::Notes, "Tasks"),
        Some(Kind::TimeZones) => (Section::Notes, "Time"),
        Some(Kind::TooOld | Kind::TerraformTooOld) => (Section::Notes, "Too old"),
        Some(Kind::UnreachableTarget) => (Section::Notes, "Target"),
        Some(Kind::Witness) => (Section::Notes, "Witness"),
        Some(
            Kind::Definition
            | Kind::KeyConflict
            | Kind::KilledListener
            | Kind::ModuleNotStored
            | Kind::NotApplied
            | Kind::RolledBack
            | Kind::Slow,
        )
        | None => (Section::Notes, "Note"),
    }
}

/// Renders a problem without truncation. The command gets its own unwrapped line so that it can be copied.
fn paragraph(
    problem: &ProblemBody,
    similar_problems: &[ProblemBody],
    tasks: &[ClusterTaskBody],
    now: DateTime<FixedOffset>,
    view: View,
) -> Vec<String> {
    let wrap_text = |text: String, lines_max| view.wrap(&text, INDENT, lines_max);
    let name = &problem.subject.name;
    let task = tasks.iter().find(|task| problem.kind == AttentionKind::Behind && task.name == *name);
    let format_advice = |head: String, obstacle: &ObstacleBody| {
        let advice = NextBody { command: problem.command.clone(), ..obstacle.advice(problem.next.as_ref()) };
        sync::format_advice(&format!("{head} ({})", obstacle.name), &advice, TEXT_WIDTH, now)
    };
    let mut lines = match &problem.obstacle {
        Some(obstacle) if problem.kind == AttentionKind::Behind => {
            let since = sync::format_since(problem.since.as_deref(), now);
            let state = match task.and_then(|task| task.summary.as_ref()) {
                Some(summary) if summary.status == SummaryStatus::NeedsApproval => "needs approval, behind".to_owned(),
                Some(summary) => format!("is {}, behind", summary.status.label()),
                None => "has been behind".to_owned(),
            };
            format_advice(format!("{name} {state}{since}"), obstacle)
        }
        Some(obstacle) => format_advice(format!("{name} has an obstacle"), obstacle),
        None => {
            let subject = if problem.subject.is_task() { format!("task {name}: ") } else { String::new() };
            let since = problem.since.as_deref().and_then(|since| time::parse(since, &now));
            let age = since.map(|since| format!(" (for {})", time::format_duration(now - since))).unwrap_or_default();
            let mut lines = wrap_text(format!("{subject}{}{age}", problem.text), usize::MAX);
            lines.extend(problem.command.as_deref().map(clean));
            lines
        }
    };
    if let Some(note) = task.and_then(summary::blocked_note) {
        lines.extend(wrap_text(note, usize::MAX));
    }
    if problem.kind != AttentionKind::Drift && !problem.resources.is_empty() {
        let addresses: Vec<&str> = problem.resources.iter().map(|it| it.address.as_str()).collect();
        let text = format!("Check first: {}. `quorate task show {name}` has the list", addresses.join(", "));
        lines.extend(wrap_text(text, usize::MAX));
    }
    if let Some(error) = &problem.error {
        lines.extend(wrap_text(format!("Last error: {error}"), usize::MAX));
    }
    if !similar_problems.is_empty() {
        let names: Vec<String> = similar_problems.iter().map(|other| name_in_group(other, problem, now)).collect();
        lines.extend(wrap_text(format!("Also affects {}", format_names(&names)), usize::MAX));
    }
    lines
}

/// Returns the name of a problem's subject, with its resume time if that differs from `first`.
fn name_in_group(problem: &ProblemBody, first: &ProblemBody, now: DateTime<FixedOffset>) -> String {
    let resume_time = |it: &ProblemBody| {
        let until = time::parse(it.obstacle.as_ref()?.until.as_deref()?, &now)?;
        Some(time::format_time(until, now))
    };
    let name = &problem.subject.name;
    match resume_time(problem) {
        Some(resumes_at) if resume_time(first).as_ref() != Some(&resumes_at) => {
            format!("{name} (resumes at {resumes_at})")
        }
        _ => name.clone(),
    }
}
