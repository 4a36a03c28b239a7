//! The persisted cluster-wide pause.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::task::{Obstacle, ObstacleKind, TaskName};

/// A cluster-wide pause. While it is stored, no run starts automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The caller that paused the cluster, for display.
    pub by: String,
    /// A human-readable reason. May be empty.
    pub reason: String,
    /// Start time, in Unix milliseconds.
    since: i64,
    /// Expiration time, in Unix milliseconds.
    until: Option<i64>,
    /// The ID of each task's latest forced run request, so that the next leader also honors it.
    #[serde(default)]
    pub(crate) forced: BTreeMap<TaskName, u64>,
}

impl Pause {
    /// Creates a pause that expires at `until`, if set.
    pub fn new(by: String, reason: String, since: Timestamp, until: Option<Timestamp>) -> Self {
        let (since, until) = (since.as_millisecond(), until.map(Timestamp::as_millisecond));
        Self { by, reason, since, until, forced: BTreeMap::new() }
    }

    /// Returns when the pause started.
    pub fn since(&self) -> Timestamp {
        Timestamp::from_millisecond(self.since).unwrap_or_default()
    }

    /// Returns when the pause expires, by the leader's clock.
    pub fn until(&self) -> Option<Timestamp> {
        self.until.and_then(|millis| Timestamp::from_millisecond(millis).ok())
    }

    /// Returns the obstacle that the pause imposes on every task.
    pub fn obstacle(&self) -> Obstacle {
        let text = format!("the cluster is {}", self.describe());
        match self.until() {
            Some(expiry) => {
                ObstacleKind::Paused.until(expiry, format!("{text}; run `quorate resume` to resume earlier"))
            }
            None => ObstacleKind::Paused.cleared_by("quorate resume", text),
        }
    }

    /// Describes who paused the cluster, until when and why, worded to follow "the cluster is".
    pub fn describe(&self) -> String {
        let until = self.until().map(|until| format!(" until {until:.0}"));
        let colon = if self.reason.is_empty() { "" } else { ": " };
        format!("paused by {}{}{colon}{}", self.by, until.unwrap_or_default(), self.reason)
    }
}
