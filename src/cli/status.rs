//! `quorate status`: a one-screen overview of the cluster.
//!
//! [`layout`] arranges the report. This module has the command, the cluster's details and the member table.

mod attention;
pub(super) mod digest;
mod holds;
mod layout;
mod report;
#[cfg(test)]
pub(super) mod samples;
mod standby;
pub(super) mod summary;
pub(super) mod sync;
pub(super) mod tasks;
#[cfg(test)]
mod tests;

use clap::Args;
use quorate_api::bodies::{AccessBody, Cluster, ExecutorBody, WitnessBody};
use quorate_core::access::AnonymousPolicy;
use serde_json::Value;

pub(super) use self::holds::holds;
pub(super) use self::tasks::{add_reason, format_end_time, format_run_duration};
use super::address::Address;
use super::client::Client;
use super::client_error::ClientError;
use super::color::{Style, state_style};
use super::output::{Failure, pretty, print_stdout};
use super::table::{Cell, Table, cell, plain, yes_no};
use super::time;
use super::view::{View, ViewArgs};
use super::watch::{RenderedReport, watch};
use crate::cli::time::LocalTime;

/// The width of the label column.
const INDENT: usize = 9;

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
    let view = args.view.detect_single_layout();
    let text = match (args.json, args.watch) {
        (true, true) => key.clone(),
        (true, false) => pretty(&report.json),
        (false, _) => layout::render(&report.cluster, report.tasks.as_ref(), &report.problems, LocalTime::now(), view),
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

/// Explains why these tasks do not exist although the configuration files define them.
fn deleted_tasks_note(tasks: &[String]) -> String {
    format!(
        "{}: in the leader's configuration, but deleted at runtime; `quorate task deploy NAME` recreates a task",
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
        self.text.push_str(&self.view.field(label, INDENT, style, text));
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
    if let Some(access) = details.map(|details| &details.access).filter(|access| access.enabled) {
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

/// Renders a member's active runs and capacity, or `-` if it is not an executor.
pub(super) fn load_cell(executor: Option<&ExecutorBody>) -> Cell {
    match executor {
        None => cell(Style::Dim, "-"),
        Some(executor) if executor.drained => cell(Style::Warn, executor.format_load()),
        Some(executor) if executor.running >= executor.capacity => cell(Style::Warn, executor.format_load()),
        Some(executor) => plain(executor.format_load()),
    }
}

fn member_table(cluster: &Cluster, executors: &[ExecutorBody], now: LocalTime) -> Table {
    let mut headers = vec!["MEMBER", "STATE", "FOR", "VOTER", "API ADDRESS", "VERSION", ""];
    if !executors.is_empty() {
        headers.insert(4, "RUNS");
    }
    let mut table = Table::new(&headers);
    for member in &cluster.members {
        let since = member.state_since.as_deref().and_then(time::parse);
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
            plain(since.map_or_else(|| "-".to_owned(), |at| time::format_duration(now.timestamp - at))),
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
