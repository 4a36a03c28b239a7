//! The commands to run next, which close a screen.

use quorate_api::bodies::{StepBody, StepEffect, SummaryStatus};
use quorate_core::task::ObstacleKind;

use super::Digest;
use crate::cli::color::{Style, clean};
use crate::cli::time;
use crate::cli::view::View;
use crate::cli::wrap::width;

/// If more tasks need the same command, it is shown once, with a placeholder.
const REPEATS_MAX: usize = 2;
/// An operator who has fixed the cause would not wait this long for the next retry.
const LONG_BACKOFF: jiff::SignedDuration = jiff::SignedDuration::from_mins(2);

/// Renders a paragraph with the steps for these tasks. Empty if there are none.
pub(in crate::cli) fn render(rows: &[Digest<'_>], view: View) -> String {
    let mut groups: Vec<(StepBody, Vec<StepBody>)> = Vec::new();
    for (task, step) in rows.iter().flat_map(|row| steps(row).into_iter().map(|step| (&row.task.name, step))) {
        let general = for_any_task(&step, task);
        match groups.iter_mut().find(|(other, _)| *other == general) {
            Some((_, group)) if group.iter().any(|other| other.command == step.command) => {}
            Some((_, group)) => group.push(step),
            None => groups.push((general, vec![step])),
        }
    }
    let steps =
        groups.into_iter().flat_map(|(general, group)| if group.len() > REPEATS_MAX { vec![general] } else { group });
    let text: String = steps.map(|step| line(&step.label, &step.command, view)).collect();
    if text.is_empty() { text } else { format!("\n{text}") }
}

/// Replaces the task's name where the label or the command ends with it.
fn for_any_task(step: &StepBody, task: &str) -> StepBody {
    let replace = |text: &str, placeholder: &str| match text.rsplit_once(' ') {
        Some((start, last)) if last == task => format!("{start} {placeholder}"),
        _ => text.to_owned(),
    };
    StepBody { label: replace(&step.label, "a task"), command: replace(&step.command, "NAME"), ..step.clone() }
}

/// Renders a command after its purpose, or below it. The command is never wrapped, so that it can be copied.
fn line(purpose: &str, command: &str, view: View) -> String {
    let (purpose, command) = (clean(purpose) + ":", clean(command));
    if width(&purpose) + width(&command) < view.width {
        return format!("{purpose} {}\n", view.paint(Style::Heading, &command));
    }
    view.field("", 0, Style::Plain, &purpose) + &view.labeled("", 2, Style::Heading, &[command])
}

fn steps(row: &Digest<'_>) -> Vec<StepBody> {
    let task = &row.task.name;
    let mut steps = Vec::new();
    let is_retrying = row.obstacles.iter().any(|it| it.name == ObstacleKind::Retry);
    if row.error.is_some() && row.status == SummaryStatus::Failing || is_retrying {
        let purpose = if row.is_output_hidden() { "With an operate token or sudo, see" } else { "To see" };
        let command = format!("quorate task logs {task}");
        steps.push(StepBody::new(StepEffect::Inspect, format!("{purpose} the output of {task}"), command));
    }
    // The status or the pause notice explains these.
    for obstacle in row.obstacles.iter().filter(|it| !it.name.is_any(&[ObstacleKind::Paused, ObstacleKind::Disabled])) {
        let advice = obstacle.advice.clone();
        let ends_at = advice.when.and_then(|when| time::parse(&when.at));
        let is_distant = ends_at.is_some_and(|at| at - row.now.timestamp > LONG_BACKOFF);
        steps.extend(advice.steps.into_iter().filter(|step| step.effect != StepEffect::Hasten || is_distant));
    }
    steps
}
