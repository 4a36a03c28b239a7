//! Whether a task is in sync, and otherwise since when it is behind.
//!
//! A task is in sync when its newest apply has succeeded and nothing that triggers it has changed since. The time since
//! which it is behind is stored, so every leader shows the same.

use std::collections::BTreeSet;
use std::time::Duration;

use chrono::{DateTime, Local};
use serde::{Deserialize, Serialize};

use super::Obstacle;
use crate::extensible::{UnknownFields, is_default};

/// The default of `warn_behind`.
pub const WARN_BEHIND: Duration = Duration::from_mins(10);

/// A stored time of the wall clock, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(i64);

impl Timestamp {
    pub(super) fn of(time: DateTime<Local>) -> Self {
        Self(time.timestamp_micros())
    }

    /// The time.
    pub fn time(self) -> DateTime<Local> {
        DateTime::from_timestamp_micros(self.0).unwrap_or_default().into()
    }
}

/// What has happened since an apply got its inputs. Each attempt has one, which becomes its task's if it succeeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Lag {
    /// A hash of what the condition saw then. 0 is that of a task that watches nothing, so unknown data counts as changed.
    pub(super) watched: u64,
    /// The first change or tick that the apply has not served.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) since: Option<Timestamp>,
    /// Only a success ends the lag. Otherwise it also ends when the data is as it was.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) needs_run: bool,
}

impl Lag {
    pub(super) fn none(watched: u64) -> Self {
        Self { watched, ..Self::default() }
    }

    pub(super) fn require_run(&mut self, since: DateTime<Local>) {
        (self.since, self.needs_run) = (self.since.or(Some(Timestamp::of(since))), true);
    }

    /// The condition sees this now.
    pub(super) fn compare(&mut self, watched: u64, now: DateTime<Local>) {
        self.since = self.since.or(Some(Timestamp::of(now))).filter(|_| self.needs_run || watched != self.watched);
    }
}

/// What the next leader must know about the wait of a task. It changes between runs, so it is not part of the history's record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRecord {
    /// That of its last success.
    #[serde(flatten)]
    pub(super) lag: Lag,
    /// Since when it has an obstacle that puts it behind by itself.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) obstructed: Option<Timestamp>,
    /// The time from which `warn_behind` counts. A wait that a person has chosen does not count.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) counts_from: Option<Timestamp>,
    /// A person may have edited the state since the last success, so the next change or tick is not skipped. A take-over
    /// still is, because the person may not be done.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_state_edited: bool,
    /// The last warning since it was in sync.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) warning: Option<Warning>,
    /// The ticket of the newest request with `-force`, and the names of the obstacles that it passes.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) forced: Option<(u64, BTreeSet<String>)>,
    /// A hash of the instances in the newest inspection of a task with guards, unless an apply has followed.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) inspected: Option<u64>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl SyncRecord {
    /// The task is behind until a run succeeds.
    pub(crate) fn require_run(&mut self, since: DateTime<Local>) {
        self.lag.require_run(since);
    }

    pub(super) fn behind_since(&self) -> Option<Timestamp> {
        self.lag.since.into_iter().chain(self.obstructed).min()
    }
}

/// What people were told about a task that is behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// Since when it was behind.
    pub since: Timestamp,
    /// The name of the obstacle.
    pub reason: String,
}

/// A task that is not in sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behind {
    /// The first change or tick that no success has served.
    pub since: DateTime<Local>,
    /// The most important of its obstacles.
    pub reason: Obstacle,
    /// It has waited for longer than `warn_behind`.
    pub is_overdue: bool,
    /// The last warning about it.
    pub warning: Option<Warning>,
}

impl Behind {
    /// Whether only a person can end the wait, and none has chosen it.
    pub fn needs_person(&self) -> bool {
        self.reason.command().is_some() && !self.reason.is_chosen()
    }
}
