//! `quorate task list`: lists tasks and their status.

use std::collections::BTreeSet;

use chrono::{DateTime, FixedOffset};
use clap::Args;
use quorate_api::bodies::{ClusterTaskBody, ClusterTasksBody};
use quorate_api::endpoints::GET_CLUSTER_TASKS;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;

use super::{banner, names};
use crate::cli::client::Client;
use crate::cli::color::{Color, Style};
use crate::cli::list_args::ListArgs;
use crate::cli::output::{Failure, pretty, print_message, print_stdout, stdout_is_terminal};
use crate::cli::status::{activity_cell, add_reason, format_end_time, holds, status_cell, summary, sync};
use crate::cli::table::{Table, cell, plain, yes_no};

/// Flags of `task list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct TaskListArgs {
    #[command(flatten)]
    list: ListArgs,
    /// List only tasks that are out of sync
    #[arg(long)]
    behind: bool,
    /// Filter by task names or patterns, such as 'web-*'
    #[arg(value_name = "PATTERN")]
    patterns: Vec<String>,
}

pub(super) fn list(args: &TaskListArgs) -> Result<(), Failure> {
    let client = Client::new(&args.list.address)?;
    let mut value = client.call(GET_CLUSTER_TASKS)?;
    let mut response: ClusterTasksBody = client.deserialize(&value)?;
    names::select(&mut response.tasks, &args.patterns)?;
    if args.behind {
        // An empty list would wrongly suggest that all tasks are in sync.
        if response.stale_since.is_some() || response.tasks.iter().any(|task| task.sync.is_none()) {
            let reason =
                if response.stale_since.is_some() { "no leader is reachable" } else { "the leader is older than 0.3" };
            return Err(Failure::new(format!("cannot determine which tasks are behind, because {reason}")));
        }
        response.tasks.retain(|task| sync::out_of_sync(task).is_some());
    }
    if args.list.json {
        let names: BTreeSet<&str> = response.tasks.iter().map(|task| task.name.as_str()).collect_set();
        if let Some(tasks) = value["tasks"].as_array_mut() {
            tasks.retain(|task| task["name"].as_str().is_some_and(|name| names.contains(name)));
        }
        return print_stdout(&pretty(&value));
    }
    let now = clock::wall().fixed_offset();
    let color = Color::detect();
    // When piped, print only the header and one line per task. Explanations go to standard error.
    let is_piped = !stdout_is_terminal();
    let print_prose = |text: &str| if text.is_empty() { Ok(()) } else { print_message(is_piped, text) };
    print_prose(&banner(&response, now))?;
    if response.tasks.is_empty() {
        return print_stdout(if args.behind { "no task is behind\n" } else { "no tasks configured\n" });
    }
    let mut table = list_table(&response.tasks, now);
    let reasons = if is_piped { table.take_notes() } else { String::new() };
    print_stdout(&table.render(color))?;
    print_prose(&(reasons + &holds(&response.tasks, color)))
}

/// Builds the task table, with each waiting task's reason below its row.
pub(super) fn list_table(tasks: &[ClusterTaskBody], now: DateTime<FixedOffset>) -> Table {
    // Whether runs are delegated.
    let delegation_enabled = tasks.iter().any(|task| task.agent.is_some() || task.unplaced.is_some());
    let mut headers = vec!["TASK", "ENABLED", "STATUS", "LAST RUN", "NOW", "SOURCE"];
    if delegation_enabled {
        headers.insert(4, "WHERE");
    }
    let mut table = Table::new(&headers).truncate_last_column_only();
    for task in tasks {
        let now_cell = if task.unplaced.is_some() { cell(Style::Warn, "waits") } else { activity_cell(task, now) };
        let mut row = vec![
            plain(&task.name),
            plain(yes_no(task.enabled)),
            status_cell(task),
            plain(task.events.first().map_or_else(|| "never".to_owned(), |run| format_end_time(run, now))),
            sync::with_sync_status(now_cell, task),
            plain(&task.source),
        ];
        if delegation_enabled {
            row.insert(4, plain(task.agent.as_deref().unwrap_or("-")));
        }
        table.row(row);
        add_reason(&mut table, task, now);
        if let Some(error) = task.summary.as_ref().and_then(|summary| summary.error.as_ref()) {
            table.note(Style::Bad, &format!("Last error: {error}"), usize::MAX);
        }
    }
    summary::add_column(&mut table, tasks.iter().map(|task| task.summary.as_ref()));
    table
}
