//! The body for a task's next step, and the advice that a client derives from it.

use quorate_core::task::next::{Actor, NextAction};
use quorate_core::task::report::RETRIED;
use quorate_core::task::{ObstacleKind, Tag};
use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};
use super::{ClusterTaskBody, ObstacleBody, SyncState};

api_enum!(NextAction: Idle = "idle", Run = "run", Finish = "finish", Retry = "retry", PushState = "push-state", Wait = "wait");
api_enum!(Actor: Agent = "agent", Operator = "operator");

/// What happens next to a task, as the leader's scheduler has decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Next"))]
pub struct NextBody {
    /// `idle` until a trigger fires, `run`, `finish` the current run, `retry` after a failure, `push-state` to the backend, or
    /// `wait` until the cause clears. Later versions may add values.
    #[cfg_attr(test, schemars(with = "String"))]
    pub action: OpenEnum<NextAction>,
    /// When the run or push is due, or the wait ends, unless something changes first. RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: Option<String>,
    /// Who acts.
    pub actor: OpenEnum<Actor>,
    /// The name of the obstacle that leads to this step. Absent if the task has nothing to apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub cause: Option<OpenEnum<ObstacleKind>>,
    /// Why, and what to check first.
    pub text: String,
    /// What an operator can run: to end the wait, or to retry sooner than the agent does. Only the command for the cause
    /// `guard` or `window` overrides a protection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The agent that `command` makes the leader. Only set if the task has failed only on this leader since it succeeded on
    /// another agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
}

impl OpenEnum<ObstacleKind> {
    /// Whether this release knows the kind, and gives it the tag.
    pub fn has(&self, tag: Tag) -> bool {
        self.known().is_some_and(|kind| kind.has(tag))
    }
}

impl NextBody {
    /// Whether the cause has this tag.
    pub fn is_caused_by(&self, tag: Tag) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.has(tag))
    }

    /// Whether [`Self::at`] is the time of the next retry.
    pub fn is_retry(&self) -> bool {
        self.action.is_any(&[NextAction::Retry, NextAction::PushState])
            || self.cause == Some(ObstacleKind::Failed.into())
    }

    /// Returns the text for a screen that also gives the time, which already says that there is a retry.
    pub fn text_beside_time(&self) -> String {
        if self.at.is_some() { self.text.replace(RETRIED, "") } else { self.text.clone() }
    }

    /// Whether a caller should stop waiting for a requested run.
    pub fn ends_wait(&self) -> bool {
        self.actor == Actor::Operator && self.is_caused_by(Tag::EndsWait)
    }
}

impl ObstacleBody {
    /// Returns what to tell an operator about this obstacle: the task's next step if it is the cause or comes
    /// [before an override](Tag::BeforeOverride), and otherwise its own text and command.
    pub fn advice(&self, next: Option<&NextBody>) -> NextBody {
        if let Some(next) = next.filter(|next| next.cause.as_ref() == Some(&self.name)) {
            return next.clone();
        }
        if let Some(next) =
            next.filter(|next| self.name == ObstacleKind::Guard && next.is_caused_by(Tag::BeforeOverride))
        {
            return NextBody { text: format!("{}. Apart from that, {}", self.text, next.text), ..next.clone() };
        }
        let is_refused = next.is_some_and(|next| next.is_caused_by(Tag::RefusesRuns)) && self.name.has(Tag::AsksForRun);
        NextBody {
            action: if self.name.has(Tag::Retried) { NextAction::Retry } else { NextAction::Wait }.into(),
            at: self.until.clone().filter(|_| !is_refused),
            actor: if self.command.is_some() { Actor::Operator } else { Actor::Agent }.into(),
            cause: Some(self.name.clone()),
            text: self.text.clone(),
            command: self.command.clone().filter(|_| !is_refused),
            successor: None,
        }
    }
}

impl ClusterTaskBody {
    /// Whether an obstacle is a guard that trips for instances that the task has already applied. It has no command.
    pub fn is_accepted_shortage(&self, obstacle: &ObstacleBody) -> bool {
        let is_in_sync = self.sync.as_ref().is_some_and(|sync| sync.state == SyncState::InSync);
        is_in_sync && obstacle.name == ObstacleKind::Guard && obstacle.command.is_none()
    }

    /// Returns [the advice](ObstacleBody::advice) for one of this task's obstacles.
    pub fn advice_for(&self, obstacle: &ObstacleBody) -> NextBody {
        obstacle.advice(self.next.as_ref())
    }

    /// Whether the task has a hold, and not only warnings.
    pub fn is_held(&self) -> bool {
        self.holds.iter().any(|hold| hold.held)
    }
}
