//! `quorate task`. This module implements `show`, and its submodules implement the other subcommands.

mod approve;
mod batch;
mod cancel;
mod chain;
mod change;
mod create;
mod deploy;
mod dialogue;
mod drift;
mod failure;
mod follow;
mod hidden;
mod history;
mod inputs;
mod list;
mod logs;
mod manual;
mod names;
mod outputs;
mod removal;
mod resources;
mod run;
mod upgrade;
mod wait;
mod warnings;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use quorate_api::bodies::{ActivityState, ClusterTaskBody, ClusterTasksBody, PlanBody, RunBody, Runs, TaskChange};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_RUNS, GET_TASK};
use quorate_core::definition::cron::Upcoming;
use quorate_core::task::report::{EVENTS_SHOWN, RunResult};
use quorate_report::error_summary;
use serde_json::Value;

pub(super) use self::follow::fetch_task;
use self::names::single_task_name;
use super::address::Address;
use super::client::Client;
use super::color::{Style, clean};
use super::output::{Failure, pretty, print_stdout};
use super::program::Program;
use super::stale;
use super::status::digest::{Digest, steps};
use super::status::{format_end_time, format_run_duration, holds};
use super::table::{Table, cell, plain};
use super::time;
use super::view::{View, ViewArgs};
use crate::cli::time::LocalTime;

/// The width of the label column in `task show`.
const INDENT: usize = 11;

/// Subcommands of `task`.
#[derive(Debug, Subcommand)]
pub(super) enum TaskCommand {
    /// List tasks and their status
    #[command(override_usage = "quorate task list [-help] [options] [pattern]...")]
    List(list::TaskListArgs),
    /// Show a task's status and recent runs
    #[command(override_usage = "quorate task show [-help] [options] <task name>")]
    Show(ShowArgs),
    /// Create a task from a file, after showing its plan
    #[command(override_usage = "quorate task create [-help] [options] -task-file=<task config>")]
    Create(create::CreateArgs),
    /// Create or update a task, after showing the diff and the plan
    #[command(
        override_usage = "quorate task deploy [-help] [options] (-task-file=<task config> | -task-dir=<dir> | <task name>)"
    )]
    Deploy(deploy::DeployArgs),
    /// List a task's recent revisions (numbered versions of its definition)
    #[command(override_usage = "quorate task history [-help] [options] <task name>")]
    History(history::HistoryArgs),
    /// Roll back a task to an earlier revision, after showing the plan
    #[command(override_usage = "quorate task rollback [-help] [options] <task name> [number]")]
    Rollback(deploy::RollbackArgs),
    /// Enable a task, after showing its plan
    #[command(override_usage = "quorate task enable [-help] [options] <task name>")]
    Enable(change::EnableArgs),
    /// Disable a task, so that it does not run
    #[command(override_usage = "quorate task disable [-help] [options] <task name>")]
    Disable(change::DisableArgs),
    /// Delete a task without destroying its resources
    #[command(override_usage = "quorate task delete [-help] [options] <task name>")]
    Delete(change::DeleteArgs),
    /// Run a task now, without waiting for a change, its schedule or a retry
    #[command(override_usage = "quorate task run [-help] [options] <task name>")]
    Run(run::RunArgs),
    /// An alias of `task run`
    #[command(override_usage = "quorate task retry [-help] [options] <task name>")]
    Retry(run::RunArgs),
    /// Wait until tasks have applied their pending changes, or have added or removed a given service instance
    #[command(
        override_usage = "quorate task wait [-help] [options] [-added=<instance> | -removed=<instance>] [pattern]..."
    )]
    Wait(wait::WaitArgs),
    /// Show what a run would change, without applying it
    #[command(override_usage = "quorate task inspect [-help] [options] <task name>")]
    Inspect(manual::InspectArgs),
    /// Run a Terraform command, such as import, state, output or taint, for a task
    #[command(override_usage = "quorate task terraform [-help] [options] <task name> -- <command> [arguments]")]
    Terraform(manual::TerraformArgs),
    /// Destroy a task's resources and disable it, after showing the plan
    #[command(override_usage = "quorate task destroy [-help] [options] <task name>")]
    Destroy(manual::DestroyArgs),
    /// Cancel a task's active run. Later triggers still run the task
    #[command(override_usage = "quorate task cancel [-help] [options] <task name>")]
    Cancel(cancel::CancelArgs),
    /// Show the plan that is awaiting approval
    #[command(override_usage = "quorate task plan [-help] [options] <task name>")]
    Plan(approve::PlanArgs),
    /// Review and approve a pending plan, which applies it
    #[command(override_usage = "quorate task approve [-help] [options] <task name>")]
    Approve(approve::ApproveArgs),
    /// Review and reject a pending plan
    #[command(override_usage = "quorate task reject [-help] [options] <task name>")]
    #[command(mut_arg("force", |arg| arg.help("Ignored: a pause or change window never blocks a rejection")))]
    Reject(approve::DecideArgs),
    /// Upgrade a task's module and providers within their version constraints, after showing the plan
    #[command(override_usage = "quorate task upgrade [-help] [options] <task name>")]
    Upgrade(upgrade::UpgradeArgs),
    /// Resume a task after its Consul token lost permissions. This destroys the resources for the services, nodes and
    /// keys that ACLs now hide
    #[command(override_usage = "quorate task accept-hidden [-help] [options] <task name>")]
    AcceptHidden(hidden::AcceptArgs),
    /// Print the outputs of a task's last successful run
    #[command(override_usage = "quorate task outputs [-help] [options] <task name>")]
    Outputs(outputs::OutputsArgs),
    /// Print the log of a run
    #[command(override_usage = "quorate task logs [-help] [options] <task name>")]
    Logs(logs::LogsArgs),
}

/// Flags of `task show`.
#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Also show the task's current inputs, such as service instances and KV pairs
    #[arg(long)]
    inputs: bool,
    #[command(flatten)]
    view: ViewArgs,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Runs a `task` subcommand. Hints use the name of `program`.
pub(super) fn run(command: TaskCommand, program: Program) -> Result<(), Failure> {
    match command {
        TaskCommand::List(args) => list::list(&args),
        TaskCommand::Show(args) => show(&args),
        TaskCommand::Create(args) => create::create(&args),
        TaskCommand::Deploy(args) => deploy::deploy(&args),
        TaskCommand::History(args) => history::history(&args),
        TaskCommand::Rollback(args) => deploy::rollback(&args),
        TaskCommand::Enable(args) => change::enable(&args),
        TaskCommand::Disable(args) => change::disable(&args),
        TaskCommand::Delete(args) => change::delete(&args),
        TaskCommand::Run(args) | TaskCommand::Retry(args) => run::run(&args),
        TaskCommand::Wait(args) => wait::wait(&args),
        TaskCommand::Inspect(args) => manual::inspect(&args),
        TaskCommand::Terraform(args) => manual::terraform(&args),
        TaskCommand::Destroy(args) => manual::destroy(&args),
        TaskCommand::Cancel(args) => cancel::cancel(&args),
        TaskCommand::Plan(args) => approve::plan(&args),
        TaskCommand::Approve(args) => approve::approve(&args),
        TaskCommand::Reject(args) => approve::reject(&args),
        TaskCommand::Upgrade(args) => upgrade::upgrade(&args),
        TaskCommand::AcceptHidden(args) => hidden::accept(&args),
        TaskCommand::Outputs(args) => outputs::outputs(&args),
        TaskCommand::Logs(args) => logs::logs(&args),
    }
    .map_err(|failure| failure.with_program_name(program))
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "show")?;
    let client = Client::new(&args.address)?;
    let mut value = client.call(GET_CLUSTER_TASKS.with("task", name))?;
    let tasks: ClusterTasksBody = client.deserialize(&value)?;
    let Some(position) = tasks.tasks.iter().position(|task| task.name == name) else {
        return Err(names::unknown_task_error(name));
    };
    let current_inputs = args.inputs.then(|| inputs::fetch(&client, name)).transpose()?;
    if args.json {
        let task = value.pointer_mut(&format!("/tasks/{position}"));
        let mut task = task_json(task.map(Value::take), &tasks);
        if let (Some((current_inputs, _)), Value::Object(task)) = (&current_inputs, &mut task) {
            task.insert("inputs".to_owned(), current_inputs["inputs"].clone());
            task.insert("inputs_missing".to_owned(), current_inputs["missing"].clone());
        }
        return print_stdout(&pretty(&task));
    }
    let (now, view) = (LocalTime::now(), args.view.detect_single_layout());
    let runs =
        client.fetch::<Runs>(GET_RUNS.with("limit", EVENTS_SHOWN).with("task", name)).map_or_default(|body| body.runs);
    let work_label = fetch_work_label(&client, name);
    let mut text = banner(&tasks, now, view) + &render_task(&tasks.tasks[position], work_label, &runs, now, view);
    text.extend(current_inputs.map(|(_, current_inputs)| inputs::render(&current_inputs, view)));
    print_stdout(&text)
}

/// Returns the label for what a task runs.
fn fetch_work_label(client: &Client, name: &str) -> &'static str {
    let definition = client.call(GET_TASK.with_path_param(name));
    definition.map_or("Runs", |body| if body["task"]["module"].is_null() { "Command" } else { "Module" })
}

/// Returns the task's API representation, with `stale_since` if the response did not come from a leader.
fn task_json(task: Option<Value>, tasks: &ClusterTasksBody) -> Value {
    let mut task = task.unwrap_or_default();
    if let (Value::Object(task), Some(since)) = (&mut task, &tasks.stale_since) {
        task.insert("stale_since".to_owned(), since.clone().into());
    }
    task
}

/// Renders a banner if the data is stale or the cluster is paused.
fn banner(tasks: &ClusterTasksBody, now: LocalTime, view: View) -> String {
    let pause =
        tasks.pause.as_ref().map(|pause| format!("The cluster is paused {}", super::pause::describe(pause, now)));
    let lines = stale::describe_age(tasks, "no leader is reachable", now)
        .map(|age| format!("Tasks {age}"))
        .into_iter()
        .chain(pause);
    let format =
        |line: String| if view.is_terminal { view.field("", 0, Style::Warn, &line) } else { clean(&line) + "\n" };
    lines.map(|line| format(line) + "\n").collect()
}

/// Renders `task show`. `runs` has the details of the latest runs.
fn render_task(task: &ClusterTaskBody, work_label: &str, runs: &[RunBody], now: LocalTime, view: View) -> String {
    let row = Digest::with_all_obstacles(task, now);
    let mut text = render_headline(&row, view);
    text.push_str(&render_fields(task, work_label, now, view));
    text.push_str(&render_repeat_output(task, now, view));
    text.push_str(&holds(std::slice::from_ref(task), view));
    text.extend(task.holds.iter().map(|hold| resources::render_hold(hold, view)));
    text.extend(task.rollout.as_ref().map(|it| chain::render(&it.chain, &task.name, view)));
    text.extend(row.full_error().map(|error| failure::render(error, view)));
    text.push('\n');
    text.push_str(&render_runs(&row, &inputs::run_causes(runs), view));
    text.push_str(&steps::render(&[row], view));
    text
}

/// Opens `task show` with the status and its reasons. The error has its own paragraph.
fn render_headline(row: &Digest<'_>, view: View) -> String {
    let age = row.age().map_or_default(|age| format!(" for {age}"));
    let detail = row.short_detail();
    let status = format!("{}{age}{}{detail}", row.label(), if detail.is_empty() { "" } else { ": " });
    view.field("Task", INDENT, Style::Plain, &row.task.name)
        + &view.field("Status", INDENT, row.style(), &status)
        + &view.field("Obstacle", INDENT, Style::Plain, &row.obstacle_names())
}

/// Renders the task's settings, revision and warnings.
fn render_fields(task: &ClusterTaskBody, work_label: &str, now: LocalTime, view: View) -> String {
    let mut text = String::new();
    let next_run = task.next_run.as_deref().and_then(time::parse);
    let next_retry = task.next_retry.as_deref().and_then(time::parse);
    let schedule = task.schedule.clone().map(|it| Upcoming {
        cron: it.cron,
        timezone: it.timezone,
        local: it.local,
        next: it.next,
        warnings: it.warnings,
    });
    let display_time = |text: &str| time::parse(text).map_or_else(|| text.to_owned(), |at| time::format_time(at, now));
    let before_warnings = [
        (work_label, task.source.clone()),
        (
            "Revision",
            task.revision
                .as_ref()
                .map_or_else(String::new, |it| upgrade::revision_line(it, &display_time(&it.since), view)),
        ),
        ("Candidate", task.candidate.map_or_else(String::new, |it| format!("the next run validates revision {it}"))),
        ("Versions", task.revision.as_ref().map_or_else(String::new, |it| upgrade::versions_line(it, view))),
        ("Providers", task.providers.join(", ")),
        ("Timeout", timeout_line(task)),
        ("Where", executor_line(task)),
        ("Rollout", task.rollout.as_ref().map_or_else(String::new, |it| it.text.clone())),
        ("Next run", next_run.map_or_else(String::new, |at| time::format_time(at, now))),
        ("Next retry", next_retry.map_or_else(String::new, |at| time::format_time(at, now))),
        ("Schedule", schedule.as_ref().map_or_else(String::new, |it| format!("{} {}", it.cron, it.describe_zone()))),
        ("Times", schedule.as_ref().map_or_else(String::new, Upcoming::format_times)),
        ("Warning", schedule.as_ref().map_or_else(String::new, |it| it.warnings.join("; "))),
        ("Warning", super::inventory::unmatched_warning(&task.unmatched_names)),
        ("Warning", task.key_conflicts.join("; ")),
        ("Services", task.per_service.failure_lines().join("; ")),
        ("Warning", task.per_service.kept_warning().unwrap_or_default()),
    ];
    let warnings = task.warnings.iter().map(|(_, text)| ("Warning", text.clone()));
    let after_warnings = [
        ("Plan", task.plan.as_ref().map_or_else(String::new, plan_line)),
        ("Drift", task.drift.as_ref().map_or_else(String::new, |drift| drift::line(drift, now))),
        ("Changed", task.changed.as_ref().map_or_else(String::new, |change| last_change_line(change, now))),
    ];
    for (name, value) in before_warnings.into_iter().chain(warnings).chain(after_warnings) {
        let is_detail = match name {
            "Timeout" | "Next run" | "Next retry" => true,
            "Plan" => task.plan.as_ref().is_some_and(|plan| plan.decision.is_none()),
            "Where" => task.unplaced.is_some(),
            _ => false,
        };
        if !(is_detail && view.is_brief()) {
            text.push_str(&view.field(name, INDENT, Style::Plain, &value));
        }
        if let Some(detected) = task.drift.as_ref().and_then(|drift| drift.found.as_ref()).filter(|_| name == "Drift") {
            text.push_str(&resources::render(&detected.resources, detected.more_resources, INDENT, view));
        }
    }
    text
}

/// Renders a task's recent runs, each with its causes and error.
fn render_runs(row: &Digest<'_>, changes: &BTreeMap<String, Vec<String>>, view: View) -> String {
    let (task, now) = (row.task, row.now);
    let mut error_above = row.full_error();
    if task.events.is_empty() {
        return "No run has finished yet.\n".to_owned();
    }
    let mut runs = Table::new(&["RUN", "ENDED", "TOOK", "TRIGGER", "EPOCH", "OUTCOME"]);
    let pending_plan_id = task.plan.as_ref().filter(|plan| plan.decision.is_none()).map(|plan| &plan.id);
    for run in &task.events {
        let (style, outcome) = match run.outcome.known() {
            Some(RunResult::Planned) => {
                (Style::Warn, if pending_plan_id == Some(&run.id) { "plan waits" } else { "planned" })
            }
            None => (Style::Warn, run.outcome.as_str()),
            _ if run.success => (Style::Good, "success"),
            Some(RunResult::Cancelled) => (Style::Warn, "cancelled"),
            Some(RunResult::TimedOut) => (Style::Bad, "timed out"),
            Some(RunResult::Interrupted) => (Style::Warn, "interrupted"),
            _ => (Style::Bad, "failure"),
        };
        let is_repeated =
            error_above.zip(run.error.as_deref()).is_some_and(|(above, error)| error_summary::same_cause(above, error));
        let outcome = cell(style, outcome);
        runs.row(vec![
            plain(&run.id),
            plain(format_end_time(run, now)),
            plain(format_run_duration(run)),
            plain(&run.trigger),
            plain(run.epoch.to_string()),
            if is_repeated && !row.is_output_hidden() { outcome.with_remark("error above") } else { outcome },
        ]);
        if let Some(requester) = &run.asked_by {
            runs.note(Style::Dim, &format!("requested by {requester}"), 1);
        }
        if let Some(agent) = run.agent.as_ref().filter(|_| !view.is_brief()) {
            let code = run.exit_code.map_or_else(String::new, |code| format!(", exit code {code}"));
            runs.note(Style::Dim, &format!("executed by {agent}{code}"), 1);
        }
        let revision = match (run.revision_number, &run.revision) {
            (number, _) if view.is_brief() => {
                let has_changed = task.events.iter().any(|other| other.revision_number != number)
                    || task.revision.as_ref().is_some_and(|current| Some(current.number) != number);
                number.filter(|_| has_changed).map(|number| number.to_string())
            }
            (Some(number), Some(id)) => Some(format!("{number} ({id})")),
            (Some(number), None) => Some(number.to_string()),
            (None, id) => id.clone(),
        };
        if let Some(revision) = revision {
            runs.note(Style::Dim, &format!("revision {revision}"), 1);
        }
        for line in changes.get(&run.id).into_iter().flatten() {
            runs.note(Style::Dim, line, usize::MAX);
        }
        if let Some(changes) = run.changes.as_ref().filter(|it| !it.resources.is_empty() || it.more_resources > 0) {
            runs.note(Style::Dim, &format!("resources: {}", changes.summary.text), 1);
        }
        if let Some(failure) = &run.service_failure {
            runs.note(Style::Warn, failure, usize::MAX);
        }
        let Some(error) = run.error.as_deref().filter(|_| !is_repeated) else { continue };
        let is_hold = task.holds.iter().any(|hold| hold.held && error.contains(&hold.text));
        let cause = if is_hold { "the task is held".to_owned() } else { error_summary::summarize(error) };
        runs.note(style, &cause, usize::MAX);
        error_above = Some(error);
    }
    if view.is_brief() {
        runs.append_column("AGENT", task.events.iter().map(|run| plain(run.agent.as_deref().unwrap_or("-"))).collect());
    }
    runs.hide_details(view, &["RUN", "EPOCH"]);
    runs.render(view)
}

/// For delegated runs, describes the task's current or last executor and why the task is waiting.
fn executor_line(task: &ClusterTaskBody) -> String {
    let is_running = task.activity.state == ActivityState::Running;
    let executor =
        task.agent.as_ref().map(|agent| if is_running { agent.clone() } else { format!("{agent} ran it last") });
    let parts: Vec<String> = [task.unplaced.clone(), executor].into_iter().flatten().collect();
    parts.join("; ")
}

/// Formats the pending plan's summary, decision and ID.
fn plan_line(plan: &PlanBody) -> String {
    format!("{} {}, {}", plan.summary.text, approve::decision_text(plan), plan.id)
}

/// Renders when a repeat last printed anything, and the command that shows its output.
fn render_repeat_output(task: &ClusterTaskBody, now: LocalTime, view: View) -> String {
    let Some(output) = task.drift.as_ref().and_then(|drift| drift.last_output.as_ref()) else { return String::new() };
    let text = format!("a repeat last printed output at {}. To see it, run:", time::display(&output.end_time, now));
    let command = clean(&format!("quorate task logs -run {} {}", output.run, task.name));
    view.field("Output", INDENT, Style::Plain, &text) + &view.labeled("", INDENT, Style::Plain, &[command])
}

/// Describes the last change to a task: what it was, who made it and when.
fn last_change_line(change: &TaskChange, now: LocalTime) -> String {
    let changed_at =
        time::parse(&change.at).map_or_else(|| change.at.clone(), |changed_at| time::format_time(changed_at, now));
    format!("{} by {}, {changed_at}", change.what, change.by)
}

/// Describes the run timeout and grace period.
fn timeout_line(task: &ClusterTaskBody) -> String {
    match task.timeout.as_deref() {
        Some(timeout) => format!("{timeout}, then SIGINT and {} until SIGKILL", task.grace),
        None => format!("none; a cancel sends SIGINT, and {} later SIGKILL", task.grace),
    }
}

#[cfg(test)]
mod tests {
    use super::super::exit::Exit;
    use super::super::status::samples::{sample, sample_tasks};
    use super::list::list_table;
    use super::*;

    #[test]
    fn the_list_has_the_expected_text() {
        let (_, now) = sample();
        let expected = "\
TASK  ENABLED  STATUS      LAST RUN              NOW                     SOURCE  SUMMARY
web   yes      successful  04:00:02 (3m10s ago)  idle, next at 04:05:00  ./web   in sync
db    yes      errored     04:01:13 (2m0s ago)   tries again in 7s       ./db    failing
    Last error: cannot reach the firewall
new   no       unknown     never                 disabled                ./new   disabled
dns   yes      unknown     never                 running for 12s         ./dns   running
";
        assert_eq!(list_table(&sample_tasks().tasks, now).render(View::PIPED), expected);
    }

    #[test]
    fn the_list_prints_a_long_wait_reason_below_its_task() {
        let (_, now) = sample();
        let mut tasks = sample_tasks().tasks;
        let reasons = ["waiting for the next leader", "waiting for the interrupted run of cts-01 (epoch 6)"];
        for (task, reason) in tasks.iter_mut().zip(reasons) {
            task.activity.state = ActivityState::Waiting.into();
            task.activity.why = Some(reason.to_owned());
        }
        tasks[0].activity.until = None;
        let text = list_table(&tasks, now).render(View::PIPED);
        assert!(text.contains("  waiting for the next leader  ./web"), "{text}");
        assert!(text.contains("failing\n    waiting for the interrupted run of cts-01 (epoch 6), 7s left\n"), "{text}");
    }

    #[test]
    fn a_delegated_task_shows_its_executor_and_its_reason_to_wait() {
        let (_, now) = sample();
        let mut tasks = sample_tasks().tasks;
        tasks[0].agent = Some("cts-02".to_owned());
        tasks[3].agent = Some("cts-01".to_owned());
        let reason = "waits for a member that may run it (labels site=ams): none is here";
        tasks[1].unplaced = Some(reason.to_owned());
        let expected = "\
TASK  ENABLED  STATUS      LAST RUN              WHERE   NOW                     SOURCE  SUMMARY
web   yes      successful  04:00:02 (3m10s ago)  cts-02  idle, next at 04:05:00  ./web   in sync
db    yes      errored     04:01:13 (2m0s ago)   -       waits                   ./db    failing
    waits for a member that may run it (labels site=ams): none is here
    Last error: cannot reach the firewall
new   no       unknown     never                 -       disabled                ./new   disabled
dns   yes      unknown     never                 cts-01  running for 12s         ./dns   running
";
        assert_eq!(list_table(&tasks, now).render(View::PIPED), expected);
        assert!(
            render_task(&tasks[0], "Module", &[], now, View::UNWRAPPED).contains("\nWhere      cts-02 ran it last\n")
        );
        assert!(render_task(&tasks[3], "Module", &[], now, View::UNWRAPPED).contains("\nWhere      cts-01\n"));
        tasks[1].agent = Some("cts-03".to_owned());
        let text = render_task(&tasks[1], "Module", &[], now, View::UNWRAPPED);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains(&format!("Where {reason}; cts-03 ran it last Next run")), "{text}");
    }

    #[test]
    fn task_details_show_the_change_author_and_run_requesters() {
        let (_, now) = sample();
        let mut task = sample_tasks().tasks[0].clone();
        let requester = "token 1f2e (deploy) at 10.0.0.9:4711 through a2";
        task.changed = Some(TaskChange {
            what: "disabled".to_owned(),
            by: requester.to_owned(),
            at: "2026-11-23T04:02:00.000Z".to_owned(),
        });
        task.events[0].asked_by = Some(requester.to_owned());
        (task.events[0].agent, task.events[0].exit_code) = (Some("cts-02".to_owned()), Some(0));
        let changed = serde_json::json!({"inputs": [{"kind": "key", "name": "a", "added": 1, "changed": 0, "removed": 0}], "more": 0});
        let changed = serde_json::from_value(changed).unwrap();
        let run = RunBody { changed, ..RunBody::new(&task.events[0].id, &task.name) };
        let text = render_task(&task, "Module", &[run], now, View::UNWRAPPED);
        assert!(text.contains(&format!("\nChanged    disabled by {requester}, 04:02:00\n")), "{text}");
        assert!(
            text.contains(&format!(
                "\n    requested by {requester}\n    executed by cts-02, exit code 0\n    inputs changed: key a new\n"
            )),
            "{text}"
        );
    }

    #[test]
    fn a_schedule_is_shown_with_its_zone_and_next_times() {
        let schedule = serde_json::json!({
            "cron": "@daily", "timezone": "Asia/Tokyo", "local": true, "next": ["2026-11-24T00:00:00+09:00"], "warnings": ["odd"],
        });
        let task =
            ClusterTaskBody { schedule: serde_json::from_value(schedule).unwrap(), ..sample_tasks().tasks.remove(1) };
        let text = render_task(&task, "Module", &[], sample().1, View::UNWRAPPED);
        let expected =
            "Schedule   @daily in Asia/Tokyo (local time)\nTimes      2026-11-24 00:00:00+09:00\nWarning    odd\n";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn one_task_is_shown_with_its_runs() {
        let (_, now) = sample();
        let expected = "\
Task       db
Status     failing
Module     ./db
Providers  local
Timeout    10m, then SIGINT and 10s until SIGKILL
Next run   04:05:00

The last run failed:
  exit status 1
  cannot reach the firewall

RUN   ENDED                TOOK   TRIGGER    EPOCH  OUTCOME
8f0c  04:01:13 (2m0s ago)  1m12s  take-over  7      failure (error above)

To see the output of db: quorate task logs db
";
        assert_eq!(render_task(&sample_tasks().tasks[1], "Module", &[], now, View::UNWRAPPED), expected);
    }

    #[test]
    fn json_output_includes_stale_since_for_a_cached_task() {
        let mut tasks = sample_tasks();
        let task = serde_json::json!({"name": "web"});
        assert_eq!(task_json(Some(task.clone()), &tasks), task);
        tasks.stale_since = Some("2026-11-23T04:02:00Z".to_owned());
        assert_eq!(task_json(Some(task), &tasks)["stale_since"], "2026-11-23T04:02:00Z");
    }

    #[test]
    fn exactly_one_task_name_is_required() {
        let failure = single_task_name(&[], "enable").unwrap_err();
        assert_eq!(failure.exit, Exit::MissingArgument);
        assert!(single_task_name(&["a".to_owned(), "b".to_owned()], "enable").is_err());
        assert_eq!(single_task_name(&["a".to_owned()], "enable").unwrap(), "a");
    }

    #[test]
    fn a_stale_response_does_not_imply_that_there_is_no_leader() {
        let since = "2026-11-23T04:02:00Z";
        let tasks = ClusterTasksBody { stale_since: Some(since.to_owned()), ..sample_tasks() };
        let text = banner(&tasks, LocalTime::sample(since), View::PIPED);
        assert!(text.contains("no leader is reachable"), "{text}");
    }
}
