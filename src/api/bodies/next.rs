//! The body for a task's next step.

use quorate_core::task::next::{Actor, NextAction};
use quorate_core::task::{ObstacleKind, Tag};
use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};
use super::{AdviceBody, ClusterTaskBody, HoldBody, ObstacleBody, SyncState};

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
    /// Whether a caller should stop waiting for a requested run.
    pub fn ends_wait(&self) -> bool {
        self.actor == Actor::Operator && self.cause.as_ref().is_some_and(|cause| cause.has(Tag::EndsWait))
    }
}

impl ClusterTaskBody {
    /// Whether an obstacle is a guard that trips for instances that the task has already applied. It has no command.
    pub fn is_accepted_shortage(&self, obstacle: &ObstacleBody) -> bool {
        let is_in_sync = self.sync.as_ref().is_some_and(|sync| sync.state == SyncState::InSync);
        is_in_sync && obstacle.name == ObstacleKind::Guard && obstacle.command.is_none()
    }

    /// Returns the advice for the obstacle that decides the task's next step.
    pub fn next_advice(&self) -> Option<AdviceBody> {
        let next = self.next.as_ref().filter(|next| next.cause.is_some())?;
        let mut obstacles = self.obstacles.iter().chain(self.sync.iter().flat_map(|sync| &sync.reason));
        let cause = obstacles.find(|obstacle| next.cause.as_ref() == Some(&obstacle.name));
        Some(cause.map_or_else(|| next.advice(), |obstacle| obstacle.advice.clone()))
    }

    /// Returns the hold that the obstacle `held` describes.
    pub fn blocking_hold(&self) -> Option<&HoldBody> {
        self.holds.iter().rfind(|hold| hold.held)
    }

    /// Whether the task has a hold, and not only warnings.
    pub fn is_held(&self) -> bool {
        self.blocking_hold().is_some()
    }
}
