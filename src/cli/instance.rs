//! `quorate instance show`: explains why tasks have an instance or not.

use clap::{Args, Subcommand};
use quorate_api::bodies::{
    Explanation, InstanceMatchBody, InstanceRun, InstanceSource, InstanceTask, SearchedSource, StepEffect,
};
use quorate_api::endpoints::GET_INSTANCE;
use quorate_cluster::text;
use quorate_core::rollout::wait::InstanceName;

use super::client::Client;
use super::color::Style;
use super::list_args::ListArgs;
use super::output::{Failure, pretty, print_stdout};
use super::runs::{NAMES_MAX, short_id};
use super::status::sync;
use super::table::{Table, cell, plain};
use super::time;
use super::view::View;
use crate::cli::time::LocalTime;

/// The column at which the text after a label starts.
const INDENT: usize = 8;

/// Subcommands of `instance`.
#[derive(Debug, Subcommand)]
pub(super) enum InstanceCommand {
    /// Show what the source says about an instance, whether each task has it, and the runs that added and removed it
    Show(ShowArgs),
}

/// Flags of `instance show`.
#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    #[command(flatten)]
    list: ListArgs,
    /// An instance ID, pod name, allocation ID, ADDRESS[:PORT] or node name
    #[arg(value_name = "INSTANCE", value_parser = InstanceName::parse)]
    instance: InstanceName,
    /// Task names or patterns. Defaults to all tasks that watch instances
    #[arg(value_name = "TASK")]
    patterns: Vec<String>,
}

pub(super) fn run(InstanceCommand::Show(args): &InstanceCommand) -> Result<(), Failure> {
    let name = args.instance.to_string();
    let endpoint = GET_INSTANCE.with_path_param(&name).flag("explain", true);
    let client = Client::new(&args.list.address)?;
    let value = client.call(args.patterns.iter().fold(endpoint, |endpoint, pattern| endpoint.with("task", pattern)))?;
    if args.list.json {
        return print_stdout(&pretty(&value));
    }
    let explanation: Explanation = client.deserialize(&value["explanation"])?;
    print_stdout(&render(&name, &explanation, LocalTime::now(), View::detect()))
}

fn render(name: &str, explanation: &Explanation, now: LocalTime, view: View) -> String {
    let Explanation { matches, more_matches, sources, unsearched_tasks, unnamed_changes, hint } = explanation;
    let line = |style, text: &str| view.field("", 0, style, text);
    let mut paragraphs: Vec<String> = matches.iter().map(|found| render_match(found, now, view)).collect();
    let mut notes = String::new();
    if *more_matches > 0 {
        notes += &line(Style::Warn, &format!("{more_matches} more instances match. Select one by ADDRESS:PORT."));
    }
    if matches.is_empty() {
        let is_complete = |source: &SearchedSource| source.errors.is_empty() && source.missing_permissions.is_empty();
        let reason = if !unsearched_tasks.is_empty() || !sources.iter().all(is_complete) {
            ", but the search was incomplete"
        } else if sources.is_empty() {
            ": no selected task watches instances"
        } else {
            " in the watched services"
        };
        notes += &line(
            Style::Plain,
            &format!("Found no instance '{name}'{reason}. {}", hint.as_deref().unwrap_or_default()),
        );
    }
    let is_missing = |found: &InstanceMatchBody| found.source.as_ref().is_some_and(InstanceSource::is_missing);
    let shows_search = matches.is_empty() || matches.iter().any(is_missing);
    let note = |label, style, text: String| view.field(label, INDENT + 2, style, &text);
    for source in sources {
        if shows_search && (source.errors.is_empty() || !source.services.is_empty()) {
            let services = source.services.join(", ");
            let services =
                if services.is_empty() { "no service matches".to_owned() } else { format!("only {services}") };
            notes += &note("Searched", Style::Plain, format!("{}: {services}", source.name));
        }
        for error in &source.errors {
            notes += &note("Not read", Style::Bad, format!("{}: {error}", source.name));
        }
        for permission in source.missing_permissions.iter().filter(|_| shows_search) {
            notes += &note(
                "Hidden",
                Style::Warn,
                format!("{} may hide instances from the agent: {permission}", source.name),
            );
        }
    }
    if !unsearched_tasks.is_empty() {
        let tasks = text::list(unsearched_tasks.iter(), NAMES_MAX);
        notes += &note("Not read", Style::Warn, format!("the sources of {tasks}: that requires the operate role"));
    }
    if !unnamed_changes.is_empty() {
        let describe = |(task, run): (&String, &InstanceRun)| {
            format!("run {} of {task} at {}", short_id(&run.run), time::display(&run.start_time, now))
        };
        let runs = text::list(unnamed_changes.iter().map(describe), NAMES_MAX);
        notes += &note("Unnamed", Style::Warn, format!("it may be among the changes that these do not name: {runs}"));
    }
    paragraphs.extend((!notes.is_empty()).then_some(notes));
    paragraphs.join("\n")
}

fn render_match(found: &InstanceMatchBody, now: LocalTime, view: View) -> String {
    let part = |prefix: &str, text: &str| if text.is_empty() { String::new() } else { format!("{prefix}{text}") };
    let mut heading = found.id.clone() + &part(" of ", &found.service);
    let mut reasons = String::new();
    if let Some(source) = &found.source {
        heading.extend([part(", ", &source.address), part(", on ", &source.node), part(" in ", &source.datacenter)]);
        let style = if source.status == "passing" { Style::Good } else { Style::Bad };
        for (index, reason) in source.reasons.iter().enumerate() {
            reasons += &view.field(if index == 0 { "Source" } else { "" }, INDENT, style, reason);
        }
    }
    format!("{}{reasons}\n{}", view.field("", 0, Style::Heading, &heading), render_tasks(&found.tasks, now, view))
}

fn render_tasks(tasks: &[InstanceTask], now: LocalTime, view: View) -> String {
    let mut table = Table::new(&["TASK", "HAS IT"]).truncate_last_column_only();
    let mut first_details = Vec::new();
    for task in tasks {
        let style = if task.has == "yes" { Style::Good } else { Style::Warn };
        table.row(vec![plain(&task.name), cell(style, &task.has)]);
        let mut details = details(task, now).into_iter();
        first_details.push(plain(details.next().unwrap_or_default()));
        details.for_each(|detail| table.note(Style::Plain, &detail, usize::MAX));
    }
    table.append_column("DETAIL", first_details);
    table.render(view)
}

/// Returns the reasons for a task's state, the most important first.
fn details(task: &InstanceTask, now: LocalTime) -> Vec<String> {
    let mut details: Vec<String> = task.excluded.iter().chain(&task.reported).cloned().collect();
    let next = task.next.iter().filter_map(|next| Some((next.cause.as_ref()?, next.advice())));
    let next = next.filter(|(cause, _)| task.obstacles.iter().all(|obstacle| obstacle.name != **cause));
    let obstacles = task.obstacles.iter().map(|obstacle| (&obstacle.name, obstacle.advice.clone()));
    let mut commands = Vec::new();
    for (name, mut advice) in next.chain(obstacles) {
        let when = advice.when.as_ref().map(|when| format!(" ({} at {})", when.label, time::display(&when.at, now)));
        details.push(format!("{name}: {}{}", advice.reason, when.unwrap_or_default()));
        // An override affects all instances, so it is no advice about one of them.
        advice.steps.retain(|step| step.effect != StepEffect::Override);
        for line in sync::step_lines(&advice) {
            commands.extend((!commands.contains(&line)).then_some(line));
        }
    }
    details.extend(task.error_summary.as_ref().map(|error| format!("error: {error}")));
    details.extend(commands);
    match (task.has.as_str(), task.listed) {
        _ if task.kept => details.push("kept, because too few of its service's instances pass".to_owned()),
        _ if !details.is_empty() => {}
        ("no", true) => details.push("the task's next run adds it".to_owned()),
        ("yes", false) => details.push("the task's next run removes it".to_owned()),
        ("maybe", _) => details.push("no successful run has confirmed its current address and status".to_owned()),
        _ => {}
    }
    let describe = |run: &InstanceRun| {
        format!("{} at {} by run {}", run.change, time::display(&run.start_time, now), short_id(&run.run))
    };
    match (task.has.as_str(), task.runs.first().map(|run| run.change.as_str())) {
        ("yes", Some("removed")) => details.push("added again by a run that does not name it".to_owned()),
        ("no", Some("added")) => details.push("removed by a run that does not name it".to_owned()),
        _ => {}
    }
    details.extend(task.runs.iter().map(describe));
    details
}
