//! `quorate task list`: lists tasks and their status.

use std::collections::BTreeSet;

use clap::Args;
use quorate_api::bodies::{ClusterTaskBody, ClusterTasksBody};
use quorate_api::endpoints::GET_CLUSTER_TASKS;
use quorate_cluster::collections::Collect as _;

use super::{banner, names};
use crate::cli::client::Client;
use crate::cli::color::Style;
use crate::cli::list_args::ListArgs;
use crate::cli::output::{Failure, pretty, print_message, print_stdout};
use crate::cli::status::digest::{Digest, steps};
use crate::cli::status::tasks::{Column, terminal_table};
use crate::cli::status::{add_reason, holds, sync};
use crate::cli::table::{Table, plain};
use crate::cli::time::LocalTime;
use crate::cli::view::ViewArgs;

/// Flags of `task list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct TaskListArgs {
    #[command(flatten)]
    list: ListArgs,
    /// List only tasks that are out of sync
    #[arg(long)]
    behind: bool,
    #[command(flatten)]
    view: ViewArgs,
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
            return Err(Failure::new("cannot determine which tasks are behind, because no leader is reachable"));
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
    let now = LocalTime::now();
    let view = args.view.detect();
    // When piped, print only the header and one line per task. Explanations go to standard error.
    let is_piped = !view.is_terminal;
    let print_prose = |text: &str| if text.is_empty() { Ok(()) } else { print_message(is_piped, text) };
    print_prose(&banner(&response, now, view))?;
    if response.tasks.is_empty() {
        return print_stdout(if args.behind { "no task is behind\n" } else { "no tasks configured\n" });
    }
    if view.is_terminal {
        let rows: Vec<_> = response.tasks.iter().map(|task| Digest::new(task, now).with_drift()).collect();
        let table = terminal_table(&rows, &[Column::LastRun, Column::Source], view);
        return print_stdout(&(table.render(view) + &holds(&response.tasks, view) + &steps::render(&rows, view)));
    }
    let mut table = list_table(&response.tasks, now);
    let reasons = table.take_notes();
    print_stdout(&table.render(view))?;
    print_prose(&(reasons + &holds(&response.tasks, view)))
}

/// Builds the piped task table, with each waiting task's reason below its row.
pub(super) fn list_table(tasks: &[ClusterTaskBody], now: LocalTime) -> Table {
    // Whether runs are delegated.
    let delegation_enabled = tasks.iter().any(|task| task.agent.is_some() || task.unplaced.is_some());
    let mut columns = vec![Column::Task, Column::Enabled, Column::RunStatus, Column::LastRun];
    columns.extend(delegation_enabled.then_some(Column::Where));
    columns.extend([Column::Now, Column::Source]);
    let mut table = Column::table(&columns).truncate_last_column_only();
    for task in tasks {
        table.row(Column::cells(&columns, &Digest::new(task, now)));
        add_reason(&mut table, task, now);
        if let Some(error) = &task.summary.error {
            table.note(Style::Bad, &format!("Last error: {error}"), usize::MAX);
        }
    }
    let statuses = tasks.iter().map(|task| plain(task.summary.status.label()));
    table.append_column("SUMMARY", statuses.collect());
    table
}
