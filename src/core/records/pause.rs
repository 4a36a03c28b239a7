//! The stored pause of the cluster.

use std::collections::BTreeMap;

use chrono::{DateTime, SecondsFormat, Utc};
use serde::{Deserialize, Serialize};

use crate::task::{Obstacle, ObstacleKind, TaskName};

/// While this is stored, no run starts by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Who paused, for people.
    pub by: String,
    /// Why, for people. May be empty.
    pub reason: String,
    /// Milliseconds since 1970.
    since: i64,
    /// Milliseconds since 1970.
    until: Option<i64>,
    /// The ticket of the newest forced request of each task. The next leader starts it too.
    #[serde(default)]
    pub(crate) forced: BTreeMap<TaskName, u64>,
}

impl Pause {
    /// A pause that ends by itself at `until`.
    pub fn new(by: String, reason: String, since: DateTime<Utc>, until: Option<DateTime<Utc>>) -> Self {
        let (since, until) = (since.timestamp_millis(), until.map(|until| until.timestamp_millis()));
        Self { by, reason, since, until, forced: BTreeMap::new() }
    }

    /// When it began.
    pub fn since(&self) -> DateTime<Utc> {
        DateTime::from_timestamp_millis(self.since).unwrap_or_default()
    }

    /// When it ends by itself, on the clock of the leader.
    pub fn until(&self) -> Option<DateTime<Utc>> {
        self.until.and_then(DateTime::from_timestamp_millis)
    }

    /// What it is to each task.
    pub fn obstacle(&self) -> Obstacle {
        let text = format!("the cluster is {}", self.text());
        match self.until() {
            Some(end) => ObstacleKind::Paused.until(end.into(), format!("{text}; `quorate resume` ends that sooner")),
            None => ObstacleKind::Paused.by_person("quorate resume", text),
        }
    }

    /// Who paused, until when and why, as the end of a sentence.
    pub fn text(&self) -> String {
        let until = self.until().map(|until| format!(" until {}", until.to_rfc3339_opts(SecondsFormat::Secs, true)));
        let colon = if self.reason.is_empty() { "" } else { ": " };
        format!("paused by {}{}{colon}{}", self.by, until.unwrap_or_default(), self.reason)
    }
}
