//! The commands to run next, which close a screen.

use quorate_api::bodies::SummaryStatus;
use quorate_core::task::ObstacleKind;
use quorate_core::task::next::Actor;

use super::Digest;
use crate::cli::color::{Style, clean};
use crate::cli::time;
use crate::cli::view::View;
use crate::cli::wrap::width;

/// If more tasks need the same command, it is shown once, with a placeholder.
const REPEATS_MAX: usize = 2;
/// An operator who has fixed the cause would not wait this long for the next retry.
const LONG_BACKOFF: chrono::TimeDelta = chrono::TimeDelta::minutes(2);

struct Step<'a> {
    /// The start of a sentence that the task's name completes.
    purpose: &'static str,
    task: &'a str,
    command: String,
}

impl Step<'_> {
    /// The command without the task's name at its end.
    fn stem(&self) -> Option<&str> {
        self.command.strip_suffix(self.task)?.strip_suffix(' ')
    }
}

/// Renders a paragraph with the steps for these tasks. Empty if there are none.
pub(in crate::cli) fn render(rows: &[Digest<'_>], view: View) -> String {
    let mut groups: Vec<Vec<Step<'_>>> = Vec::new();
    for step in rows.iter().flat_map(steps) {
        match groups.iter_mut().find(|group| group[0].purpose == step.purpose && group[0].stem() == step.stem()) {
            Some(group) if group.iter().any(|other| other.command == step.command) => {}
            Some(group) => group.push(step),
            None => groups.push(vec![step]),
        }
    }
    let mut text = String::from(if groups.is_empty() { "" } else { "\n" });
    for group in groups {
        match group[0].stem().filter(|_| group.len() > REPEATS_MAX) {
            Some(stem) => text.push_str(&line(&format!("{} a task", group[0].purpose), &format!("{stem} NAME"), view)),
            None => text.extend(group.iter().map(|it| line(&format!("{} {}", it.purpose, it.task), &it.command, view))),
        }
    }
    text
}

/// Renders a command after its purpose, or below it. The command is never wrapped, so that it can be copied.
fn line(purpose: &str, command: &str, view: View) -> String {
    let (purpose, command) = (clean(purpose) + ":", clean(command));
    if width(&purpose) + width(&command) < view.width {
        return format!("{purpose} {}\n", view.paint(Style::Heading, &command));
    }
    view.field("", 0, Style::Plain, &purpose) + &view.labeled("", 2, Style::Heading, &[command])
}

fn steps<'a>(row: &Digest<'a>) -> Vec<Step<'a>> {
    let task = row.task.name.as_str();
    let mut steps = Vec::new();
    let is_retrying = row.obstacles.iter().any(|it| it.name == ObstacleKind::Retry);
    if row.error.is_some() && row.status == SummaryStatus::Failing || is_retrying {
        let purpose = if row.is_output_hidden() {
            "With an operate token or sudo, see the output of"
        } else {
            "To see the output of"
        };
        steps.push(Step { purpose, task, command: format!("quorate task logs {task}") });
    }
    let plan_may_change = row.obstacles.iter().any(|it| it.name == ObstacleKind::Approval && it.command.is_none());
    if row.needs_approval() && !plan_may_change {
        steps.push(Step {
            purpose: "To review and approve the plan of",
            task,
            command: format!("quorate task approve {task}"),
        });
    }
    if row.task.unplaced.is_some() {
        steps.push(Step {
            purpose: "To find a member to start, label or undrain for",
            task,
            command: "quorate members".to_owned(),
        });
    }
    for obstacle in &row.obstacles {
        let advice = row.task.advice_for(obstacle);
        let is_distant =
            advice.at.as_deref().and_then(|at| time::parse(at, &row.now)).is_some_and(|at| at - row.now > LONG_BACKOFF);
        let is_needed =
            advice.actor == Actor::Operator || obstacle.command.is_some() || is_distant || advice.successor.is_some();
        let Some(command) = advice.command.filter(|_| is_needed) else { continue };
        let purpose = match advice.cause.and_then(|cause| cause.known()) {
            _ if advice.successor.is_some() => "To try another leader for",
            Some(ObstacleKind::Approval | ObstacleKind::Paused | ObstacleKind::Disabled) => continue,
            Some(ObstacleKind::Guard) => {
                steps.push(Step {
                    purpose: "To preview the removals of",
                    task,
                    command: format!("quorate task inspect {task}"),
                });
                "To apply them to"
            }
            Some(ObstacleKind::Window) => "To override the window of",
            Some(ObstacleKind::Held) => "After those checks, to release",
            Some(ObstacleKind::Failed | ObstacleKind::Parked) => "After a fix, to retry",
            Some(ObstacleKind::RevisionRejected) => "To roll back",
            Some(ObstacleKind::NotRun | ObstacleKind::Cancelled) => "To run",
            _ => "To unblock",
        };
        steps.push(Step { purpose, task, command });
    }
    steps
}
