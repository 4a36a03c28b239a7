//! Renders a task's obstacles and its next step as bodies, with the advice that the CLI and the UI print.

#[cfg(test)]
mod tests;

use quorate_core::task::next::{Actor, Next, NextAction};
use quorate_core::task::report::TaskReport;
use quorate_core::task::{ClearsWhen, Obstacle, ObstacleKind, Tag};

use crate::bodies::{AdviceBody, NextBody, ObstacleBody, StepBody, StepEffect, WhenBody};
use crate::handlers::time::rfc3339_nanos;

pub(crate) fn next_body(next: &Next) -> NextBody {
    NextBody {
        action: next.action.into(),
        at: next.at.map(rfc3339_nanos),
        actor: next.actor.into(),
        cause: next.cause.map(Into::into),
        text: next.full_text(),
        command: next.command.clone(),
        successor: next.successor.as_ref().map(ToString::to_string),
    }
}

pub(crate) fn obstacle_bodies(task: &TaskReport) -> Vec<ObstacleBody> {
    task.obstacles.iter().map(|obstacle| obstacle_body(&task.name, obstacle, task.next.as_ref())).collect()
}

/// Renders one of a task's obstacles. `next` is the task's next step.
pub fn obstacle_body(task: &str, obstacle: &Obstacle, next: Option<&Next>) -> ObstacleBody {
    let clears_when = match obstacle.clears_when {
        ClearsWhen::At(_) => "at",
        ClearsWhen::Automatic | ClearsWhen::TaskChanges => "by-itself",
        ClearsWhen::OperatorAction { .. } => "by-person",
    };
    ObstacleBody {
        name: obstacle.kind.into(),
        text: obstacle.full_text(),
        ends: clears_when.to_owned(),
        until: obstacle.until().map(rfc3339_nanos),
        command: obstacle.command().map(str::to_owned),
        chosen: obstacle.is_intentional(),
        suggests_rollback: obstacle.suggests_rollback,
        advice: advice(task, obstacle, &Next::for_obstacle(obstacle, next)),
    }
}

fn advice(task: &str, obstacle: &Obstacle, step: &Next) -> AdviceBody {
    let is_retry = matches!(step.action, NextAction::Retry | NextAction::PushState)
        || step.cause.is_some_and(|cause| cause.has(Tag::Retried));
    let label = if is_retry { "next retry" } else { "resumes" };
    AdviceBody {
        // A time already says that there is a retry.
        reason: if step.at.is_some() { step.text.clone() } else { step.full_text() },
        detail: step.failure.as_ref().map(|failure| failure.detail.clone()),
        cause: step.cause.map(Into::into),
        when: step.at.map(|at| WhenBody { label: label.to_owned(), at: rfc3339_nanos(at) }),
        steps: steps(task, obstacle, step),
    }
}

fn steps(task: &str, obstacle: &Obstacle, step: &Next) -> Vec<StepBody> {
    use StepEffect::{Hasten, Inspect, Override, Resolve};
    let for_task = |effect, purpose: &str, command: &str| StepBody::new(effect, format!("{purpose} {task}"), command);
    if step.cause == Some(ObstacleKind::NoExecutor) {
        return vec![for_task(Inspect, "To find a member to start, label or undrain for", "quorate members")];
    }
    let Some(command) = &step.command else { return Vec::new() };
    let effect = if step.actor == Actor::Agent && obstacle.command().is_none() { Hasten } else { Resolve };
    let (effect, purpose) = match step.cause {
        _ if step.successor.is_some() => (Resolve, "To try another leader for"),
        Some(ObstacleKind::Guard | ObstacleKind::OnlyKept) => {
            let preview = for_task(Inspect, "To preview the removals of", &format!("quorate task inspect {task}"));
            return vec![preview, for_task(Override, "To apply them to", command)];
        }
        Some(ObstacleKind::SourceFailing) => (Override, "To apply the current response to"),
        Some(ObstacleKind::Window) => (Override, "To override the window of"),
        Some(ObstacleKind::Approval) => (effect, "To review and approve the plan of"),
        Some(ObstacleKind::Held) => (effect, "After those checks, to release"),
        Some(ObstacleKind::Failed | ObstacleKind::Parked) => (effect, "After a fix, to retry"),
        Some(ObstacleKind::RevisionRejected) => (effect, "To roll back"),
        Some(ObstacleKind::NotRun | ObstacleKind::Cancelled) => (effect, "To run"),
        _ => (effect, "To unblock"),
    };
    vec![for_task(effect, purpose, command)]
}
