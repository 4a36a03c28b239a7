//! Arranges `status`: the verdict, what needs attention, the members, the tasks and the next steps.

mod problems;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quorate_api::bodies::{AttentionKind, Cluster, ClusterTasksBody, ExecutorBody, Member, ProblemBody, SummaryStatus};
use quorate_cluster::collections::Sort as _;
use quorate_cluster::member::MemberState;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::health::HealthStatus;

use super::digest::{Digest, steps};
use super::tasks::{Column, terminal_table};
use super::{INDENT, StatusOutput, attention, deleted_tasks_note, member_table, standby, summary, write_details};
use crate::cli::color::Style;
use crate::cli::time::LocalTime;
use crate::cli::view::View;
use crate::cli::{pause, stale, time};

/// With more tasks, those that are in sync are only counted, and those with the same cause share a row.
const LISTED_MAX: usize = 8;
/// The maximum number of shared rows, not counting approvals.
const CAUSES_MAX: usize = 5;
/// No paragraph about a problem starts after this many lines, unless it is about a plan that may need approval.
const PROBLEM_LINES_MAX: usize = 16;

pub(super) fn render(
    cluster: &Cluster,
    tasks: Option<&ClusterTasksBody>,
    problems: &[ProblemBody],
    now: LocalTime,
    view: View,
) -> String {
    let mut screen = StatusOutput { text: String::new(), view };
    write_verdict(&mut screen, cluster, problems, now);
    if let Some(pause) = tasks.and_then(|tasks| tasks.pause.as_ref()) {
        screen.line("PAUSED", Style::Warn, &pause::describe(pause, now));
    }
    let mut rows: Vec<_> = tasks.iter().flat_map(|it| &it.tasks).map(|task| Digest::new(task, now)).collect();
    rows.stable_sort_by_key(|row| (!row.needs_attention(), row.status.clone()));
    if view.is_verbose {
        problems::list_held_resources(problems, &mut rows);
    }
    write_problems(&mut screen, &problems::condense(problems, cluster, tasks, &mut rows, now), now);
    if cluster.leader.is_some() {
        let reason = cluster.details.as_ref().map_or("", |details| &details.leader_why);
        screen.detail("Epoch", Style::Plain, format!("{}: {reason}", cluster.epoch).trim_end_matches(": "));
    }
    write_details(&mut screen, cluster);
    screen.detail("Standby", Style::Plain, &standby::summary(cluster).unwrap_or_default());
    let executors = tasks.map_or(&[][..], |tasks| &tasks.executors);
    if view.is_verbose {
        screen.text.extend(["\n", &member_table(cluster, executors, now).render(view)]);
    } else if is_clustered(cluster) {
        let members: Vec<_> = cluster.members.iter().map(|it| describe_member(it, cluster, executors)).collect();
        screen.line("Members", Style::Plain, &members.join(", "));
    }
    if let Some(tasks) = tasks {
        let reason =
            if cluster.leader.is_some() { "the leader is not responding" } else { "none run without a leader" };
        screen.line("Tasks", Style::Warn, &stale::describe_age(tasks, reason, now).unwrap_or_default());
        if !tasks.deleted.is_empty() {
            screen.line("Deleted", Style::Plain, &deleted_tasks_note(&tasks.deleted));
        }
        write_tasks(&mut screen, rows);
    }
    screen.text
}

fn is_clustered(cluster: &Cluster) -> bool {
    cluster.details.as_ref().is_none_or(|details| details.high_availability)
}

fn write_verdict(screen: &mut StatusOutput, cluster: &Cluster, problems: &[ProblemBody], now: LocalTime) {
    let (style, verdict) = verdict(cluster, problems);
    let Some(leader) = cluster.leader.as_ref().filter(|_| is_clustered(cluster)) else {
        return screen.line("Cluster", style, &verdict);
    };
    let age = time::format_age(cluster.details.as_ref().and_then(|it| it.leader_since.as_deref()), now);
    let leader = age.map_or_else(|| leader.clone(), |age| format!("{leader}, for {age}"));
    let combined = format!("{verdict}. Leader: {leader}");
    if INDENT + combined.len() <= screen.view.width {
        screen.line("Cluster", style, &combined);
    } else {
        screen.line("Cluster", style, &verdict);
        screen.line("Leader", Style::Plain, &leader);
    }
}

/// States the health that the agent derived.
fn verdict(cluster: &Cluster, problems: &[ProblemBody]) -> (Style, String) {
    let Cluster { cluster_name: name, quorum, health, details, .. } = cluster;
    let Some(leader) = &cluster.leader else {
        let state = if details.as_ref().is_none_or(|it| it.formed) { "is unavailable" } else { "has not formed yet" };
        let reason = problems::no_leader_reason(cluster, problems);
        return (Style::Bad, format!("{name} {state} (no leader): {reason}"));
    };
    let style = match health.status.known() {
        Some(HealthStatus::Healthy) => Style::Good,
        Some(HealthStatus::Degraded) => Style::Warn,
        _ => Style::Bad,
    };
    let state = format!("is {}", health.status);
    if !is_clustered(cluster) {
        return (style, format!("{leader} {state}: a single agent, without failover"));
    }
    let tolerance = match health.failure_tolerance {
        0 => "no failure".to_owned(),
        1 => "1 failure".to_owned(),
        count => format!("{count} failures"),
    };
    let votes = match quorum.mode.known() {
        Some(LeadershipMode::Alive) => "a network partition may cause two leaders (leadership = \"alive\")".to_owned(),
        _ => format!("{} of {} voters, survives {tolerance}", quorum.alive, quorum.voters),
    };
    (style, format!("{name} {state}: {votes}"))
}

fn write_problems(screen: &mut StatusOutput, problems: &[ProblemBody], now: LocalTime) {
    let mut omitted = 0;
    for group in problems.chunk_by(|previous, next| previous.group == next.group) {
        if screen.view.is_brief()
            && screen.text.lines().count() >= PROBLEM_LINES_MAX
            && group[0].kind != AttentionKind::NotApplied
        {
            omitted += group.len();
        } else {
            attention::write_group(screen, group, now);
        }
    }
    if omitted > 0 {
        screen.line("More", Style::Bad, &format!("{omitted} more not shown: run `quorate status -verbose`"));
    }
}

/// Returns a member's ID, with whatever sets it apart.
fn describe_member(member: &Member, cluster: &Cluster, executors: &[ExecutorBody]) -> String {
    let versions_differ =
        cluster.members.iter().any(|it| it.state == MemberState::Alive && it.version != member.version);
    let remarks = [
        (member.id == cluster.observed_by, "this agent"),
        (member.state != MemberState::Alive, member.state.as_str()),
        (member.is_witness(), "witness"),
        (!member.voter && cluster.members.iter().any(|it| it.voter), "no vote"),
        (executors.iter().any(|it| it.id == member.id && it.drained), "drained"),
        (versions_differ && !member.version.is_empty(), member.version.as_str()),
    ];
    let remarks: Vec<&str> = remarks.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
    if remarks.is_empty() { member.id.clone() } else { format!("{} ({})", member.id, remarks.join(", ")) }
}

fn write_tasks(screen: &mut StatusOutput, rows: Vec<Digest<'_>>) {
    let view = screen.view;
    if rows.is_empty() {
        return screen.line("Tasks", Style::Plain, "none configured");
    }
    let (shown, omitted) = if view.is_brief() && rows.len() > LISTED_MAX { select(rows) } else { (rows, Vec::new()) };
    if !shown.is_empty() {
        let table = terminal_table(&shown, &[Column::LastRun, Column::Took, Column::Trigger], view);
        screen.text.extend(["\n", &table.render(view)]);
    }
    if let Some(most_urgent) = omitted.first() {
        let counts = omitted.chunk_by(|previous, next| previous.status == next.status).map(|rows| {
            summary::format_count(&rows[0].status, &rows.iter().map(|row| row.task.name.as_str()).collect::<Vec<_>>())
        });
        let text = format!("{}: see `quorate task list`", counts.collect::<Vec<_>>().join(", "));
        screen.text.push_str(if shown.is_empty() { "" } else { "\n" });
        screen.line(if shown.is_empty() { "Tasks" } else { "Others" }, most_urgent.style(), &text);
    }
    screen.text.push_str(&steps::render(&shown, view));
}

/// Splits sorted rows into one for each of the most urgent causes, and those that are only counted.
fn select(rows: Vec<Digest<'_>>) -> (Vec<Digest<'_>>, Vec<Digest<'_>>) {
    let (mut shown, mut omitted) = (Vec::<Digest<'_>>::new(), Vec::new());
    let mut positions = BTreeMap::<_, usize>::new();
    for row in rows {
        let has_cause = row.status != SummaryStatus::Disabled && (row.error.is_some() || !row.reasons.is_empty());
        // Many different failures must not push out the only blocked task.
        let has_room =
            shown.len() < CAUSES_MAX || row.needs_attention() && shown.iter().all(|it| it.status != row.status);
        if let Some(position) = positions.get(&row.cause()) {
            shown[*position].similar.push(&row.task.name);
        } else if row.needs_approval() || has_room && has_cause {
            positions.insert(row.cause(), shown.len());
            shown.push(row);
        } else {
            omitted.push(row);
        }
    }
    omitted.stable_sort_by_key(|row| row.status.clone());
    (shown, omitted)
}
