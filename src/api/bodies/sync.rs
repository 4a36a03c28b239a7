//! Whether a task is in sync, and what is in its way.

use serde::{Deserialize, Serialize};

/// A task is in sync when its newest apply has succeeded and nothing that triggers it has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SyncBody {
    /// `in-sync` or `behind`.
    #[cfg_attr(test, schemars(extend("enum" = ["in-sync", "behind"])))]
    pub state: String,
    /// The first change or tick that no success has served, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: Option<String>,
    /// Why it is behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ObstacleBody>,
    /// Only a person can end the wait, and none has chosen it.
    pub needs_person: bool,
    /// It has waited for longer than `warn_behind`, not counting a wait that a person has chosen.
    pub overdue: bool,
}

/// Something that is in the way of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObstacleBody {
    /// Its stable name, such as `guard`. docs/troubleshooting.md explains each. Later versions add names.
    pub name: String,
    /// A sentence for people.
    pub text: String,
    /// What ends it: `at`, `by-itself` or `by-person`.
    #[cfg_attr(test, schemars(extend("enum" = ["at", "by-itself", "by-person"])))]
    pub ends: String,
    /// With `at`: the time, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub until: Option<String>,
    /// With `by-person`: the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// A person has chosen this wait, so it alarms nobody.
    pub chosen: bool,
}
