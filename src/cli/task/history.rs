//! `quorate task history`: lists a task's recent revisions.

use clap::Args;
use quorate_api::bodies::{DefinitionChange, FileDiff, TaskHistory};
use quorate_api::endpoints::GET_TASK_HISTORY;

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::{Style, clean, clean_lines};
use super::super::output::{Failure, pretty, print_stdout};
use super::super::table::{Table, plain};
use super::super::time;
use super::super::view::View;
use super::names::single_task_name;
use crate::cli::time::LocalTime;

/// The maximum number of changes listed per revision.
const CHANGES_MAX: usize = 10;
/// The maximum number of lines per change or error.
const LINES_MAX: usize = 25;

/// Flags of `task history`.
#[derive(Debug, Args)]
pub(in super::super) struct HistoryArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Ignored. Accepted so that scripts can pass the same flags as to `deploy` and `rollback`
    #[arg(long = "auto-approve", hide = true)]
    _auto_approve: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn history(args: &HistoryArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "history")?;
    let client = Client::new(&args.address)?;
    let value = client.call(GET_TASK_HISTORY.with_path_param(name).flag("diff", true))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let (mut table, now) = (Table::new(&["REVISION", "STATUS", "OUTCOME", "WHEN", "CAUSE", "BY"]), LocalTime::now());
    for revision in client.deserialize::<TaskHistory>(&value)?.revisions {
        let created_at = time::parse(&revision.at).map_or(revision.at, |at| time::format_time(at, now));
        let row = [
            revision.number.to_string(),
            revision.status.to_string(),
            revision.outcome,
            created_at,
            revision.cause,
            revision.by,
        ];
        table.row(row.map(plain).into());
        let commit = revision.commit.map(|commit| format!("commit {commit}"));
        for line in revision.message.map(|message| format!("message: {message}")).into_iter().chain(commit) {
            table.note(Style::Plain, &line, LINES_MAX);
        }
        let omitted = revision.changes.len().saturating_sub(CHANGES_MAX);
        let omitted_note = (omitted > 0).then(|| format!("and {omitted} more, which -json lists"));
        for line in revision.changes.iter().take(CHANGES_MAX).map(change_line).chain(omitted_note).chain(revision.error)
        {
            table.note(Style::Plain, &line, LINES_MAX);
        }
        table.lines(Style::Plain, diff_lines(&revision.diffs));
    }
    print_stdout(&table.render(View::detect()))
}

/// Formats a change as `variables.port: 80 -> 8080`, or as just the name for a file.
pub(super) fn change_line(DefinitionChange { name, from, to }: &DefinitionChange) -> String {
    let [old, new] = [from, to].map(|value| value.as_deref().unwrap_or("(not set)"));
    clean(&if from.is_none() && to.is_none() { name.clone() } else { format!("{name}: {old} -> {new}") })
}

/// The name of each changed file, and below it its changed lines.
pub(super) fn diff_lines(diffs: &[FileDiff]) -> Vec<String> {
    let mut lines = Vec::new();
    for diff in diffs {
        lines.push(format!("--- {}", clean(&diff.file)));
        lines.extend(diff.lines.iter().map(|line| clean_lines(line)));
    }
    lines
}
