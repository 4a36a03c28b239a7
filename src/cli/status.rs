//! `quorate status`: a one-screen overview of the cluster.
//!
//! [`terminal`] arranges the report for people. This module has the shared parts and the piped layout.
//!
//! Piped output starts with what needs attention: alarms, a pause, and tasks that are out of sync or held. The leader,
//! quorum and members follow. Tasks are listed with their activity, or only counted if there are many.

mod attention;
pub(super) mod digest;
mod holds;
mod report;
#[cfg(test)]
pub(super) mod samples;
mod standby;
pub(super) mod summary;
pub(super) mod sync;
pub(super) mod tasks;
mod terminal;
#[cfg(test)]
mod tests;

use chrono::{DateTime, FixedOffset};
use clap::Args;
use quorate_api::bodies::{
    AccessBody, Cluster, ClusterHealthBody, ClusterTasksBody, ExecutorBody, ProblemBody, WitnessBody,
};
use quorate_base::clock;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::access::AnonymousPolicy;
use quorate_core::health::HealthStatus;
use serde_json::Value;

use self::attention::Section;
pub(super) use self::holds::holds;
use self::tasks::task_table;
pub(super) use self::tasks::{add_reason, format_end_time, format_run_duration};
use super::address::Address;
use super::client::Client;
use super::client_error::ClientError;
use super::color::{Style, state_style};
use super::output::{Failure, pretty, print_stdout};
use super::stale;
use super::table::{Cell, Table, cell, plain, yes_no};
use super::time;
use super::view::{View, ViewArgs};
use super::watch::{RenderedReport, watch};

/// The width of the label column.
const INDENT: usize = 9;

/// The maximum number of tasks to list. Above this, only a count is shown.
const LISTED_MAX: usize = 12;

/// Flags of `status`.
#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Watch for changes and update the output
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(args: &StatusArgs) -> Result<(), Failure> {
    let client = Client::without_leader_wait(&args.address)?;
    if args.watch {
        return watch(!args.json, |index| fetch(&client, args, index));
    }
    print_stdout(&fetch(&client, args, None)?.text)
}

fn fetch(client: &Client, args: &StatusArgs, index: Option<u64>) -> Result<RenderedReport, ClientError> {
    let report = report::fetch(client, index)?;
    let key = to_json_line(report.json.clone());
    let view = args.view.detect();
    let text = match (args.json, args.watch) {
        (true, true) => key.clone(),
        (true, false) => pretty(&report.json),
        (false, _) => {
            let render = if view.is_terminal { terminal::render } else { render };
            render(&report.cluster, report.tasks.as_ref(), &report.problems, clock::wall().fixed_offset(), view)
        }
    };
    Ok(RenderedReport { text, key, index: report.cluster.index })
}

/// Serializes the report as one line, without request IDs, which always differ.
pub(super) fn to_json_line(mut value: Value) -> String {
    fn strip(value: &mut Value) {
        if let Value::Object(fields) = value {
            fields.shift_remove("request_id");
            fields.values_mut().for_each(strip);
        }
    }
    strip(&mut value);
    format!("{value}\n")
}

fn render(
    cluster: &Cluster,
    tasks: Option<&ClusterTasksBody>,
    problems: &[ProblemBody],
    now: DateTime<FixedOffset>,
    view: View,
) -> String {
    let task_list = tasks.map_or(&[][..], |tasks| &tasks.tasks);
    let section = |section| attention::render(problems, task_list, section, now, view);
    let mut screen = StatusOutput { text: section(Section::Alarms), view };
    if let Some(pause) = tasks.and_then(|tasks| tasks.pause.as_ref()) {
        screen.line("PAUSED", Style::Warn, &super::pause::describe(pause, now));
    }
    if let Some((style, counts)) = tasks.and_then(|tasks| summary::counts(&tasks.tasks)) {
        screen.line("Status", style, &counts);
    }
    let task_problems = section(Section::Tasks);
    let mut summary = tasks.and_then(|tasks| sync::summary(&tasks.tasks));
    if !task_problems.is_empty() {
        screen.line("Tasks", Style::Bad, &summary.take().unwrap_or_else(|| "some need attention".to_owned()));
        screen.text.push_str(&task_problems);
    }
    if !screen.text.is_empty() {
        screen.text.push('\n');
    }
    write_header(&mut screen, cluster, now);
    screen.text.push('\n');
    let executors = tasks.map_or(&[][..], |tasks| &tasks.executors);
    screen.text.push_str(&member_table(cluster, executors, now).render(view));
    screen.text.push('\n');
    screen.text.push_str(&section(Section::Notes));
    let Some(tasks) = tasks else { return screen.text };
    let stale_reason = match &cluster.leader {
        Some(leader) => format!("the leader {leader} is not responding"),
        None => "there is no leader, so no tasks run".to_owned(),
    };
    if let Some(age) = stale::describe_age(tasks, &stale_reason, now) {
        screen.line("Tasks", Style::Warn, &age);
    }
    if !tasks.deleted.is_empty() {
        screen.line("Deleted", Style::Plain, &deleted_tasks_note(&tasks.deleted));
    }
    if let Some(summary) = summary {
        screen.line("Tasks", Style::Plain, &summary);
    }
    match tasks.tasks.len() {
        0 => screen.line("Tasks", Style::Plain, "none configured"),
        1..=LISTED_MAX => screen.text.push_str(&task_table(&tasks.tasks, problems, now).render(view)),
        count => {
            let text = format!("`quorate task list` shows all {count} tasks; add -behind for those out of sync");
            screen.line("List", Style::Plain, &text);
        }
    }
    if let Some(text) = standby::summary(cluster) {
        screen.line("Standby", Style::Plain, &text);
    }
    screen.text
}

/// Explains why these tasks do not exist although the configuration files define them.
fn deleted_tasks_note(tasks: &[String]) -> String {
    format!(
        "{}: in the leader's configuration, but deleted at runtime; `quorate task create -task-file FILE` \
         recreates a task",
        tasks.join(", ")
    )
}

struct StatusOutput {
    text: String,
    view: View,
}

impl StatusOutput {
    /// Writes a label and its text, wrapped to the text column.
    fn line(&mut self, label: &str, style: Style, text: &str) {
        // Reasons are never truncated. Other values may list thousands of tasks.
        let is_reason = ["Leader", "PAUSED", "Held", "Marked"].contains(&label);
        self.lines(label, style, &self.view.wrap(text, INDENT, if is_reason { usize::MAX } else { 4 }));
    }

    /// Writes a label and lines that are already sanitized and wrapped.
    fn lines(&mut self, label: &str, style: Style, lines: &[String]) {
        self.text.push_str(&self.view.labeled(label, INDENT, style, lines));
    }

    /// Writes a line that a terminal shows only if it is a warning, or with `-verbose`.
    fn detail(&mut self, label: &str, style: Style, text: &str) {
        if !self.view.is_brief() || style == Style::Warn {
            self.line(label, style, text);
        }
    }
}

fn write_header(screen: &mut StatusOutput, cluster: &Cluster, now: DateTime<FixedOffset>) {
    let details = cluster.details.as_ref();
    let is_clustered = details.is_none_or(|details| details.high_availability);
    if is_clustered {
        screen.line("Cluster", Style::Plain, &format!("{}, reported by {}", cluster.cluster_name, cluster.observed_by));
    } else {
        screen.line("Cluster", Style::Plain, &format!("none: {} is a single agent", cluster.observed_by));
    }
    match &cluster.leader {
        Some(leader) => screen.line("Leader", Style::Good, &leader_line(cluster, leader, now)),
        None if cluster.reason.is_empty() => screen.line("Leader", Style::Bad, "none: an election is in progress"),
        None => screen.line("Leader", Style::Bad, &format!("none: {}", cluster.reason)),
    }
    let quorum = &cluster.quorum;
    let count = describe_voters(cluster);
    match (quorum.mode.known(), quorum.held) {
        (Some(LeadershipMode::Alive), _) => {
            let text = "not needed (leadership = \"alive\"): a network partition may cause two leaders";
            screen.line("Quorum", Style::Warn, text);
        }
        (_, true) => match details.and_then(|details| details.losses_survived).filter(|_| is_clustered) {
            Some(tolerance) => {
                let style = if tolerance == 0 { Style::Warn } else { Style::Good };
                screen.line("Quorum", style, &format!("held: {count}; {}", super::leave::failure_tolerance(tolerance)));
            }
            None => screen.line("Quorum", Style::Good, &format!("held: {count}")),
        },
        (_, false) if details.is_some_and(|details| !details.formed) => {
            screen.line("Quorum", Style::Warn, &format!("not yet: a new cluster needs {} agents", quorum.voters));
        }
        (_, false) if quorum.alive < quorum.needed => screen.line("Quorum", Style::Bad, &format!("lost: {count}")),
        (_, false) => {
            screen.line("Quorum", Style::Warn, &format!("not held: {count}; no known leader yet"));
        }
    }
    if let Some(health) = cluster.health.as_ref().filter(|_| is_clustered) {
        let (style, text) = health_line(health);
        screen.line("Health", style, &text);
    }
    write_details(screen, cluster);
}

fn write_details(screen: &mut StatusOutput, cluster: &Cluster) {
    let details = cluster.details.as_ref();
    if let Some(witness) = details.and_then(|details| details.witness.as_ref()).filter(|it| it.error.is_none()) {
        let (style, text) = witness_line(witness);
        screen.detail("Witness", style, &text);
    }
    screen.text.push_str(&version_line(cluster, screen.view));
    if cluster.leader.is_some() && !cluster.reason.is_empty() {
        screen.line("Note", Style::Warn, &cluster.reason);
    }
    if let Some(access) = details.and_then(|details| details.access.as_ref()).filter(|access| access.enabled) {
        screen.detail("Access", Style::Good, access_line(access));
    }
    match details.and_then(|details| details.state_encrypted) {
        Some(true) => {
            screen.detail(
                "At rest",
                Style::Good,
                "tasks, events and Terraform state are encrypted on the disk of each agent",
            );
        }
        Some(false) => {
            let text = "tasks, events and Terraform state are in plain text on the disk of each agent";
            screen.detail("At rest", Style::Plain, text);
        }
        None => {}
    }
}

/// Shows the verdict. The paragraphs below the members have the details of each problem.
fn health_line(health: &ClusterHealthBody) -> (Style, String) {
    let problems: Vec<&str> = health.problems.iter().map(|problem| problem.text.as_str()).collect();
    match health.status.known() {
        Some(HealthStatus::Healthy) => (Style::Good, health.status.to_string()),
        Some(HealthStatus::Degraded) => (Style::Warn, format!("degraded: {}", problems.join("; "))),
        _ => (Style::Bad, health.status.to_string()),
    }
}

/// Describes how many voters are alive and required, and which ones cannot replicate.
fn describe_voters(cluster: &Cluster) -> String {
    let quorum = &cluster.quorum;
    let count = format!("{} of {} voters alive, {} needed", quorum.alive, quorum.voters, quorum.needed);
    let faults = cluster.details.as_ref().map_or(&[][..], |details| &details.replication_faults);
    let failing_voters =
        cluster.members.iter().filter(|it| it.voter && faults.iter().any(|fault| fault.member == it.id));
    let failing_voters: Vec<&str> = failing_voters.map(|member| member.id.as_str()).collect();
    if failing_voters.is_empty() { count } else { format!("{count}; {} cannot replicate", failing_voters.join(", ")) }
}

/// Renders the cluster version and any outdated agents. Empty for a single agent.
pub(super) fn version_line(cluster: &Cluster, view: View) -> String {
    let details = cluster.details.as_ref().filter(|details| details.high_availability);
    let Some(version_info) = details.and_then(|details| details.cluster_version.as_ref()) else { return String::new() };
    let mut parts = vec![format!("cluster version {}", version_info.version)];
    if !version_info.held_by.is_empty() {
        parts.push(format!("held below {} by {}", version_info.newest, version_info.held_by.join(", ")));
    }
    if !version_info.too_old.is_empty() {
        parts.push(format!("too old to lead: {}", version_info.too_old.join(", ")));
    }
    let mut screen = StatusOutput { text: String::new(), view };
    screen.detail("Version", if parts.len() == 1 { Style::Plain } else { Style::Warn }, &parts.join("; "));
    screen.text
}

/// Describes the Consul witness, and whether the cluster can currently tolerate losing one of its two agents.
fn witness_line(witness: &WitnessBody) -> (Style, String) {
    match &witness.names[..] {
        [] => (Style::Warn, "in Consul: lists no agents yet".to_owned()),
        [agent] => {
            (Style::Warn, format!("in Consul: lists only {agent}; a second agent is added once it has caught up"))
        }
        agents => {
            (Style::Good, format!("in Consul: lists {}; each can continue without the other", agents.join(" and ")))
        }
    }
}

/// Describes the permissions of anonymous callers.
fn access_line(access: &AccessBody) -> &'static str {
    match access.anonymous.known() {
        Some(AnonymousPolicy::Deny) => "by token or certificate only",
        Some(AnonymousPolicy::Read) => "by token or certificate; without one, callers may read",
        _ => {
            "by token or certificate; without one, callers may still change everything but tokens (default = \"write\")"
        }
    }
}

fn leader_line(cluster: &Cluster, leader: &str, now: DateTime<FixedOffset>) -> String {
    let epoch = cluster.epoch;
    let Some(details) = &cluster.details else { return format!("{leader}, epoch {epoch}") };
    let since = details.leader_since.as_deref().and_then(|text| time::parse(text, &now));
    let since = since.map_or_else(String::new, |since| {
        format!(" since {} ({})", time::format_time(since, now), time::format_duration(now - since))
    });
    let colon = if details.leader_why.is_empty() { "" } else { ": " };
    format!("{leader}{since}, epoch {epoch}{colon}{}", details.leader_why)
}

/// Renders a member's active runs and capacity, or `-` if it is not an executor.
pub(super) fn load_cell(executor: Option<&ExecutorBody>) -> Cell {
    match executor {
        None => cell(Style::Dim, "-"),
        Some(executor) if executor.drained => cell(Style::Warn, executor.format_load()),
        Some(executor) if executor.running >= executor.capacity => cell(Style::Warn, executor.format_load()),
        Some(executor) => plain(executor.format_load()),
    }
}

fn member_table(cluster: &Cluster, executors: &[ExecutorBody], now: DateTime<FixedOffset>) -> Table {
    let mut headers = vec!["MEMBER", "STATE", "FOR", "VOTER", "API ADDRESS", "VERSION", ""];
    if !executors.is_empty() {
        headers.insert(4, "RUNS");
    }
    let mut table = Table::new(&headers);
    for member in &cluster.members {
        let since = member.state_since.as_deref().and_then(|text| time::parse(text, &now));
        let role = match (member.leader, member.is_witness(), member.id == cluster.observed_by) {
            (true, _, true) => "leader, this agent",
            (true, _, false) => "leader",
            (false, true, true) => "witness, this agent",
            (false, true, false) => "witness",
            (false, false, true) => "this agent",
            (false, false, false) => "",
        };
        let mut row = vec![
            plain(&member.id),
            cell(state_style(&member.state), &member.state),
            plain(since.map_or_else(|| "-".to_owned(), |at| time::format_duration(now - at))),
            plain(yes_no(member.voter)),
            plain(&member.api_address),
            plain(&member.version),
            cell(if member.leader { Style::Good } else { Style::Plain }, role),
        ];
        if !executors.is_empty() {
            row.insert(4, load_cell(executors.iter().find(|it| it.id == member.id)));
        }
        table.row(row);
    }
    table
}
