//! Bodies for a task's sync status and obstacles.

use quorate_core::task::ObstacleKind;
use serde::{Deserialize, Serialize};

use super::{AdviceBody, OpenEnum, SyncState};

/// A task is in sync when its latest apply has succeeded and nothing that triggers it has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SyncBody {
    /// `in-sync` or `behind`.
    pub state: OpenEnum<SyncState>,
    /// The earliest change or scheduled time not yet covered by a successful run, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: Option<String>,
    /// Why the task is out of sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ObstacleBody>,
    /// Whether the wait is unintentional and needs an operator: it does not clear automatically, or a command that does
    /// not set `retry_later` failed.
    pub needs_person: bool,
    /// Whether the task has waited longer than `warn_behind`, excluding intentional waits.
    pub overdue: bool,
}

impl SyncBody {
    /// The state as displayed to users.
    pub fn label(&self) -> &str {
        if self.state == SyncState::InSync { "in sync" } else { self.state.as_str() }
    }
}

/// Something that blocks a task from running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObstacleBody {
    /// The stable name, such as `guard`. docs/troubleshooting.md explains each. Later versions add names.
    #[cfg_attr(test, schemars(with = "String"))]
    pub name: OpenEnum<ObstacleKind>,
    /// A human-readable description.
    pub text: String,
    /// How the obstacle clears: `at`, `by-itself` or `by-person`.
    #[cfg_attr(test, schemars(extend("enum" = ["at", "by-itself", "by-person"])))]
    pub ends: String,
    /// With `at`: the time, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub until: Option<String>,
    /// With `by-person`: the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Whether an operator intended this wait, in which case it raises no alert.
    pub chosen: bool,
    /// Whether the task's latest revision is the likely cause, so that a rollback may help.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suggests_rollback: bool,
    /// What to tell an operator, given the task's other obstacles.
    pub advice: AdviceBody,
}
