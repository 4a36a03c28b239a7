//! Decides what happens next to a task, when, and who acts. Everything that advises an operator renders this decision.
//!
//! An [`Obstacle`]'s command decides whether the task needs attention, and which requests are refused. The command of
//! [`Next`] is only advice: the leader accepts it at that moment, and only a guard's or a window's overrides anything.

use jiff::Timestamp;
use quorate_proto::MemberId;

use super::gate::Gate;
use super::holds::{Holds, PushProgress};
use super::obstacle::with_outlook;
use super::task_state::TaskState;
use super::{FailureNotes, Obstacle, ObstacleKind, RunKind, Tag, retry_command};

/// A task's next step. It is derived from the scheduler's state, and never stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Next {
    /// What happens.
    pub action: NextAction,
    /// When the run or push is due, or the wait ends, unless something changes first.
    pub at: Option<Timestamp>,
    /// Who makes it happen.
    pub actor: Actor,
    /// The obstacle that leads to this step. `None` if the task has nothing to apply.
    pub cause: Option<ObstacleKind>,
    /// Why. Like an obstacle's text, it contains no inputs and no run output.
    pub text: String,
    /// What an operator can run: to end the wait, or to retry sooner than the agent does.
    pub command: Option<String>,
    /// The agent that the command makes the leader, if it transfers leadership.
    pub successor: Option<MemberId>,
    /// Set if the text starts with that of [`ObstacleKind::Failed`].
    pub failure: Option<FailureNotes>,
}

/// What happens next to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextAction {
    /// Nothing, until a trigger fires.
    Idle,
    /// A run starts.
    Run,
    /// The current run finishes.
    Finish,
    /// The task runs again after a failure.
    Retry,
    /// The leader tries to push a state that an apply could not save.
    PushState,
    /// The task waits until the cause clears.
    Wait,
}

/// Who takes a task's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor {
    /// The agent, as soon as it can.
    Agent,
    /// An operator. The agent does not resolve the cause.
    Operator,
}

impl Next {
    /// Returns the step that follows from one obstacle alone.
    pub fn wait_for(obstacle: &Obstacle) -> Self {
        let needs_operator = obstacle.command().is_some() || obstacle.kind.has(Tag::NeedsChange);
        Self {
            action: match obstacle.kind {
                ObstacleKind::Running => NextAction::Finish,
                ObstacleKind::Retry => NextAction::Retry,
                ObstacleKind::BufferPeriod | ObstacleKind::Queued => NextAction::Run,
                _ => NextAction::Wait,
            },
            at: obstacle.until(),
            actor: if needs_operator { Actor::Operator } else { Actor::Agent },
            cause: Some(obstacle.kind),
            text: obstacle.text.clone(),
            command: obstacle.command().map(str::to_owned),
            successor: None,
            failure: obstacle.failure.clone(),
        }
    }

    /// Returns the step to advise for one of a task's obstacles: the task's `next` step if the obstacle is its cause or
    /// it comes [before an override](Tag::BeforeOverride), and otherwise the obstacle's own, unless that would be refused.
    pub fn for_obstacle(obstacle: &Obstacle, next: Option<&Self>) -> Self {
        let own = Self::wait_for(obstacle);
        let Some((next, cause)) = next.and_then(|next| Some((next, next.cause?))) else { return own };
        if cause == obstacle.kind {
            next.clone()
        } else if obstacle.kind.is_guard() && cause.has(Tag::BeforeOverride) {
            Self { text: format!("{}. Apart from that, {}", own.text, next.text), failure: None, ..next.clone() }
        } else if cause.has(Tag::RefusesRuns) && obstacle.kind.has(Tag::AsksForRun) {
            Self { at: None, command: None, ..own }
        } else {
            own
        }
    }

    /// Returns the text, and whether a retry is pending.
    pub fn full_text(&self) -> String {
        with_outlook(&self.text, self.failure.as_ref())
    }

    /// Appends to the text.
    pub(super) fn with_sentence(mut self, sentence: &str) -> Self {
        self.text.extend([". ", sentence]);
        if let Some(FailureNotes { detail, .. }) = &mut self.failure {
            detail.extend([if detail.is_empty() { "" } else { ". " }, sentence]);
        }
        self
    }

    /// Returns the cause with this step's advice, for use in a message.
    pub fn as_obstacle(&self) -> Option<Obstacle> {
        let kind = self.cause?;
        let text = self.full_text();
        Some(match (self.actor, &self.command, self.at) {
            (Actor::Operator, Some(command), _) => kind.cleared_by(command, text),
            (_, _, Some(at)) => kind.until(at, text),
            _ => kind.self_clearing(text),
        })
    }

    /// Returns [`Self::as_obstacle`] if this obstacle is the cause, and otherwise the obstacle itself.
    pub fn advice_for(&self, obstacle: &Obstacle) -> Obstacle {
        self.as_obstacle().filter(|cause| cause.kind == obstacle.kind).unwrap_or_else(|| obstacle.clone())
    }

    /// Whether a caller should stop waiting for a requested run, because of [`Tag::EndsWait`].
    pub fn ends_wait(&self) -> bool {
        self.actor == Actor::Operator && self.cause.is_some_and(|cause| cause.has(Tag::EndsWait))
    }
}

/// Returns a task's next step.
pub(super) fn decide(task: &TaskState, gate: Gate<'_>) -> Next {
    let next = own_step(task, gate.holds);
    if let Some(ObstacleKind::Failed | ObstacleKind::Parked) = next.cause {
        return gate.holds.successors().and_then(|successors| successors.advise(task, &next)).unwrap_or(next);
    }
    let mut step = next.clone();
    let mut earlier = task;
    // No chain is longer than the list of tasks.
    for _ in 0..gate.task_states.iter().len() {
        let Some(awaited) = step.cause.and_then(|cause| gate.task_waited_for(earlier, cause)) else { break };
        earlier = awaited;
        step = own_step(earlier, gate.holds);
        let name = earlier.name();
        // The caller may not be allowed to read the other task's obstacles.
        let (problem, command) = match (step.actor, step.action, step.cause) {
            (Actor::Operator, NextAction::Wait, Some(ObstacleKind::Failed)) => {
                ("failed and is not retried", retry_command(name))
            }
            (Actor::Operator, NextAction::Wait, Some(ObstacleKind::Cancelled)) => {
                ("was canceled and is not retried", retry_command(name))
            }
            (Actor::Operator, NextAction::Wait, Some(ObstacleKind::Held | ObstacleKind::StateLocked)) => {
                ("is blocked until an operator acts", format!("quorate task show {name}"))
            }
            _ => continue,
        };
        let next = next.with_sentence(&format!("Task '{name}' {problem}"));
        return Next { actor: Actor::Operator, command: Some(command), ..next };
    }
    next
}

/// Returns a task's next step, without regard to whether the tasks that it waits for make progress.
fn own_step(task: &TaskState, holds: &Holds) -> Next {
    let Some(cause) = cause(task) else {
        let (action, text) = match task.schedule.next {
            Some(_) => (NextAction::Run, "the next scheduled run is not due yet"),
            None => (NextAction::Idle, "no changes are pending"),
        };
        return Next {
            action,
            at: task.schedule.next,
            actor: Actor::Agent,
            cause: None,
            text: text.to_owned(),
            command: None,
            successor: None,
            failure: None,
        };
    };
    let wait = Next::wait_for(&cause);
    let retry_at = task.schedule.next_retry.map(|next| next.wall);
    match cause.kind {
        ObstacleKind::Held => hold_step(task, holds, wait),
        ObstacleKind::StateLocked if retry_at.is_some() => Next { action: NextAction::Retry, at: retry_at, ..wait },
        ObstacleKind::Parked => Next { action: NextAction::Retry, command: Some(retry_command(task.name())), ..wait },
        ObstacleKind::Failed
        | ObstacleKind::FailedServices
        | ObstacleKind::UnreadyInstances
        | ObstacleKind::Cancelled
        | ObstacleKind::StaleRun
        | ObstacleKind::NotRun => {
            let is_retried = (cause.kind == ObstacleKind::Failed || cause.kind.has(Tag::Reported)) && task.has_retry();
            let delay = task.blocking_obstacles(RunKind::Apply).next().cloned().or_else(|| task.progress());
            // A request would only join the queue.
            if let Some(queued) = delay.as_ref().filter(|delay| delay.kind == ObstacleKind::Queued) {
                let wait = wait.with_sentence(&format!("The retry is queued: {}", queued.text));
                return Next { action: NextAction::Retry, at: None, actor: Actor::Agent, command: None, ..wait };
            }
            let (action, at, actor) = match task.schedule.next {
                Some(tick) if retry_at.is_none_or(|retry_at| tick < retry_at) => {
                    (NextAction::Run, Some(tick), Actor::Agent)
                }
                _ if !is_retried => (NextAction::Wait, None, Actor::Operator),
                _ if task.is_started() => (NextAction::Finish, None, Actor::Agent),
                _ => (NextAction::Retry, retry_at.or_else(|| delay?.until()), Actor::Agent),
            };
            Next { action, at, actor, command: Some(retry_command(task.name())), ..wait }
        }
        _ => wait,
    }
}

/// Returns the obstacle that decides a task's next step.
fn cause(task: &TaskState) -> Option<Obstacle> {
    let Some(out_of_sync) = &task.out_of_sync else {
        let is_due = task.one_off.is_none() && task.due_run().is_some();
        let matters = |kind: ObstacleKind| {
            matches!(kind, ObstacleKind::Disabled | ObstacleKind::Approval) || is_due && kind.blocks(RunKind::Apply)
        };
        let obstacle = task.visible_obstacles().into_iter().find(|obstacle| matters(obstacle.kind));
        return obstacle.map(|obstacle| task.defer_approval(obstacle)).or_else(|| task.progress());
    };
    // These keep a task out of sync while its runs continue, so whatever concerns those runs comes first.
    let lets_runs_pass = |kind: ObstacleKind| match kind {
        ObstacleKind::Guard => task.kept_inputs().is_some(),
        kind => kind.has(Tag::Partial),
    };
    let of_runs = task.out_of_sync_reason(|kind| !lets_runs_pass(kind)).filter(|obstacle| !obstacle.is_intentional());
    // A pause or a window defers the retry of a task that keeps its instances. The override would be the only other advice.
    let failure_behind_guard = || {
        let mut obstacles = task.visible_obstacles().into_iter();
        obstacles.find(|it| it.kind.has(Tag::BeforeOverride) && !lets_runs_pass(it.kind))
    };
    let is_guarded = out_of_sync.reason.kind.is_guard() && lets_runs_pass(out_of_sync.reason.kind);
    let cause =
        of_runs.or_else(|| is_guarded.then(failure_behind_guard)?).unwrap_or_else(|| out_of_sync.reason.clone());
    let deeper_cause = match cause.kind {
        ObstacleKind::NoInputs => task.obstacles.iter().find(|obstacle| obstacle.kind == ObstacleKind::SourceFailing),
        // The guard would refuse the retry.
        kind if kind.has(Tag::AsksForRun) || kind == ObstacleKind::Parked => {
            task.blocking_obstacles(RunKind::Apply).find(|obstacle| obstacle.kind == ObstacleKind::Guard)
        }
        _ => None,
    };
    Some(deeper_cause.cloned().unwrap_or(cause))
}

/// Returns the step of a held task. `wait` is the one that follows from its obstacle.
fn hold_step(task: &TaskState, holds: &Holds, wait: Next) -> Next {
    let Some(hold) = holds.blocking_hold(task.name()) else { return wait };
    let describe = |push: &PushProgress| match &hold.agent {
        Some(agent) if push.absent_agents.contains(agent) => hold.describe_absent_agent(task.name()),
        _ => hold.describe_push(),
    };
    let Some((push, description)) = holds.push(task.name()).and_then(|push| Some((push, describe(push)?))) else {
        return Next { command: hold.advised_command().map(str::to_owned), ..wait };
    };
    match &push.locked {
        Some(locked) => {
            Next { text: hold.as_obstacle_text(&locked.text), command: Some(locked.command.clone()), ..wait }
        }
        None => Next {
            action: NextAction::PushState,
            at: push.next_attempt,
            actor: Actor::Agent,
            text: hold.as_obstacle_text(&description),
            command: None,
            ..wait
        },
    }
}
