//! `quorate task list`.

use std::collections::BTreeSet;

use chrono::{DateTime, FixedOffset};
use clap::Args;

use super::{names, stale_head};
use crate::api::bodies::{ClusterTaskBody, ClusterTasksBody};
use crate::api::endpoints::GET_CLUSTER_TASKS;
use crate::cli::client::Client;
use crate::cli::color::{Color, Style};
use crate::cli::list_args::ListArgs;
use crate::cli::output::{Failure, pretty, print_stdout};
use crate::cli::status::{activity, add_reason, ended, holds, status, sync};
use crate::cli::table::{Table, cell, plain, yes};
use crate::clock;

/// Flags of `task list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct TaskListArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Only the tasks that are not in sync
    #[arg(long)]
    behind: bool,
    /// Only these tasks: names, or patterns such as 'web-*'
    #[arg(value_name = "PATTERN")]
    patterns: Vec<String>,
}

pub(super) fn list(args: &TaskListArgs) -> Result<(), Failure> {
    let client = Client::new(&args.list.address)?;
    let mut value = client.call(GET_CLUSTER_TASKS)?;
    let mut answer: ClusterTasksBody = client.typed(&value)?;
    names::select(&mut answer.tasks, &args.patterns)?;
    if args.behind {
        // An empty list would say that all is well.
        if answer.stale_since.is_some() || answer.tasks.iter().any(|task| task.sync.is_none()) {
            let why = if answer.stale_since.is_some() { "no agent leads" } else { "the leader is older than 0.3" };
            return Err(Failure::new(format!("it is unknown which tasks are behind, because {why}")));
        }
        answer.tasks.retain(|task| sync::behind(task).is_some());
    }
    if args.list.json {
        let names: BTreeSet<&str> = answer.tasks.iter().map(|task| task.name.as_str()).collect();
        if let Some(tasks) = value["tasks"].as_array_mut() {
            tasks.retain(|task| task["name"].as_str().is_some_and(|name| names.contains(name)));
        }
        return print_stdout(&pretty(&value));
    }
    let now = clock::wall().fixed_offset();
    let table = if args.behind && answer.tasks.is_empty() {
        "no task is behind\n".to_owned()
    } else {
        render_list(&answer.tasks, now, Color::detect())
    };
    print_stdout(&(stale_head(&answer, now) + &table))
}

pub(super) fn render_list(tasks: &[ClusterTaskBody], now: DateTime<FixedOffset>, color: Color) -> String {
    if tasks.is_empty() {
        return "no tasks configured\n".to_owned();
    }
    // Whether members execute runs.
    let is_shared = tasks.iter().any(|task| task.agent.is_some() || task.unplaced.is_some());
    let mut head = vec!["TASK", "ENABLED", "STATUS", "LAST RUN", "NOW", "SOURCE"];
    if is_shared {
        head.insert(4, "WHERE");
    }
    let mut table = Table::new(&head).cutting_only_last_column();
    for task in tasks {
        let doing = if task.unplaced.is_some() { cell(Style::Warn, "waits") } else { activity(task, now) };
        let mut row = vec![
            plain(&task.name),
            plain(yes(task.enabled)),
            status(task),
            plain(task.events.first().map_or_else(|| "never".to_owned(), |run| ended(run, now))),
            sync::beside(doing, task),
            plain(&task.source),
        ];
        if is_shared {
            row.insert(4, plain(task.agent.as_deref().unwrap_or("-")));
        }
        table.row(row);
        add_reason(&mut table, task, now);
    }
    table.render(color) + &holds(tasks, color)
}
