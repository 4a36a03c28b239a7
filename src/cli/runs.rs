//! `quorate runs`: lists runs with their changes, and says what the list may be missing.

mod period;

use clap::Args;
use quorate_api::bodies::{CauseBody, RunBody, Runs};
use quorate_api::endpoints::GET_RUNS;
use quorate_base::clock;
use quorate_cluster::text;
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::report::RunResult;
use quorate_core::task::{ChangeAction, ChangedKind};

use self::period::TimeArg;
use super::client::Client;
use super::color::{Style, clean};
use super::list_args::ListArgs;
use super::output::{Failure, pretty, print_stdout};
use super::table::{Table, cell, plain};
use super::time;
use super::view::View;
use crate::cli::time::LocalTime;

/// The maximum number of lines for a run's error in a pipe.
const ERROR_LINES: usize = 2;
/// The maximum number of names in a note.
pub(super) const NAMES_MAX: usize = 10;

/// Flags of `runs`.
#[derive(Debug, Args)]
pub(super) struct RunsArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Only runs from this time on: a local time (03:12, 2026-11-23, "11-23 03:12:30"), a duration ago (2h), or RFC 3339
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// Only runs up to this time, in the same formats
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
    /// Only runs that added, removed or changed this instance. Accepts an ID, or with the operate role an address
    #[arg(long, value_name = "INSTANCE", value_parser = InstanceName::parse)]
    instance: Option<InstanceName>,
    /// Maximum number of runs, up to 1000
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Name of a task [default: all tasks]
    #[arg(value_name = "TASK")]
    task: Option<String>,
}

pub(super) fn run(args: &RunsArgs) -> Result<(), Failure> {
    let [since, until] = period::resolve(args.since, args.until, &clock::local());
    let endpoint = GET_RUNS.with("limit", args.limit).with_optional("task", args.task.as_ref());
    let endpoint = endpoint.with_optional("since", since).with_optional("until", until);
    let client = Client::new(&args.list.address)?;
    let value = client.call(endpoint.with_optional("instance", args.instance.as_ref()))?;
    let body: Runs = client.deserialize(&value)?;
    if let Some(task) = &args.task
        && body.coverage.tasks == 0
    {
        return Err(Failure::new(format!(
            "task '{}' does not exist\n`quorate task list` shows all tasks",
            clean(task)
        )));
    }
    if args.list.json {
        return print_stdout(&pretty(&value));
    }
    let now = LocalTime::now();
    let view = View::detect();
    let table =
        if body.runs.is_empty() { "No stored run matches.\n".to_owned() } else { render(&body.runs, now, view) };
    let notes: String = notes(&body, args, now).iter().map(|note| view.field("Note", 6, Style::Warn, note)).collect();
    print_stdout(&format!("{table}{}{notes}", if notes.is_empty() { "" } else { "\n" }))
}

fn render(runs: &[RunBody], now: LocalTime, view: View) -> String {
    let mut table = Table::new(&["STARTED", "TASK", "RUN", "TRIGGER", "OUTCOME"]).truncate_last_column_only();
    let mut error_above = None;
    for run in runs {
        let outcome = match run.outcome.as_ref().map(|outcome| (outcome.known(), outcome.as_str())) {
            None => plain(run.state.as_str()),
            Some((Some(RunResult::Success), text)) => cell(Style::Good, text),
            Some((result, text)) => {
                cell(if result.is_some_and(RunResult::is_failure) { Style::Bad } else { Style::Warn }, text)
            }
        };
        let started = time::display(run.start_time.as_deref().unwrap_or("?"), now);
        let trigger = run.trigger.as_deref().unwrap_or("?");
        table.row(vec![plain(started), plain(&run.task), plain(short_id(&run.id)), plain(trigger), outcome]);
        if let Some(requester) = &run.asked_by {
            table.note(Style::Dim, &format!("requested by {requester}"), 1);
        }
        if let Some(error) = run.error_summary.as_ref().filter(|error| error_above != Some(*error)) {
            table.note(Style::Dim, error, ERROR_LINES);
        }
        if let Some(failure) = &run.service_failure {
            table.note(Style::Warn, failure, ERROR_LINES);
        }
        error_above = run.error_summary.as_ref();
    }
    table.append_column("CHANGES", runs.iter().map(|run| plain(changes(run))).collect());
    table.render(view)
}

/// The start of a run ID, which `task logs -run` accepts.
pub(super) fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// A run's changes in one line, such as `-web-6 +web-7`.
fn changes(run: &RunBody) -> String {
    let inputs = run.changed.iter().flat_map(|changed| &changed.inputs);
    let describe = |cause: &CauseBody| {
        let sign = match cause.change.known() {
            Some(ChangeAction::Added) => '+',
            Some(ChangeAction::Removed) => '-',
            _ => '~',
        };
        // Consul's default ID is the service name, which does not tell instances apart.
        match cause.address.as_ref().filter(|_| inputs.clone().any(|input| input.name == cause.name)) {
            Some(address) => format!("{sign}{}@{address}", cause.name),
            None => format!("{sign}{}", cause.name),
        }
    };
    let mut parts: Vec<String> = run.causes.iter().map(describe).collect();
    parts.extend((run.more_causes > 0).then(|| format!("({} unnamed)", run.more_causes)));
    let definition_kinds = [ChangedKind::Variable, ChangedKind::Definition, ChangedKind::Module];
    let edits = inputs.clone().filter(|input| input.kind.is_any(&definition_kinds));
    parts.extend(edits.map(|input| format!("({}: {})", input.kind, input.name)));
    if run.skipped {
        parts.push("(skipped)".to_owned());
    } else if run.changed.is_none() {
        parts.push("(unknown)".to_owned());
    }
    parts.join(" ")
}

/// Says why the list may not show everything that happened.
fn notes(body: &Runs, args: &RunsArgs, now: LocalTime) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(since) = &body.stale_since {
        let since = time::display(since, now);
        notes.push(format!("No leader is reachable. These are the runs that {} knew at {since}.", body.answered_by));
    }
    let coverage = &body.coverage;
    if coverage.more_runs > 0 {
        notes.push(format!("The limit cut off older runs: {} more match. Use -limit or -until.", coverage.more_runs));
    }
    if !coverage.history_starts.is_empty() && (args.since.is_some() || body.runs.is_empty()) {
        let starts =
            coverage.history_starts.iter().map(|(task, start)| format!("{} for {task}", time::display(start, now)));
        notes.push(format!("The history starts at {}. Earlier runs are not stored.", text::list(starts, NAMES_MAX)));
    }
    if !coverage.dropped_failures.is_empty() {
        let tasks = text::list(coverage.dropped_failures.iter(), NAMES_MAX);
        notes.push(format!("Of the older failures of {tasks}, those that only repeated a failure are not stored."));
    }
    if !coverage.dropped_successes.is_empty() {
        let tasks = text::list(coverage.dropped_successes.iter(), NAMES_MAX);
        notes.push(format!("Of the older successes of {tasks}, those that changed nothing are not stored."));
    }
    if !coverage.unnamed_changes.is_empty() {
        let counts =
            text::list(coverage.unnamed_changes.iter().map(|(task, count)| format!("{count} of {task}")), NAMES_MAX);
        let effect = if args.instance.is_some() { ", so -instance can miss them" } else { "" };
        notes.push(format!(
            "Some runs have unnamed changes{effect}: {counts}. A run names at most 12 changes. A task's first run names \
             none, and the first after a failover may not either."
        ));
    }
    notes
}
