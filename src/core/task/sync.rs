//! Since when a task is behind, and what people were told about that.
//!
//! [`Applied`](super::Applied) decides whether it is behind. The times are stored, so every leader shows the same.

use std::collections::BTreeSet;
use std::time::Duration;

use chrono::{DateTime, Local};
use serde::{Deserialize, Serialize};

use super::{Obstacle, SyncDifference};
use crate::extensible::UnknownFields;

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

/// What the next leader must know about the wait of a task. It changes between runs, so it is stored apart from the events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncState {
    /// The result of the newest comparison.
    pub(crate) difference: Option<SyncDifference>,
    /// The first change or tick that the last success has not served.
    pub(crate) differs_since: Option<Timestamp>,
    /// The newest tick that was not skipped.
    pub(crate) tick: Option<Timestamp>,
    /// Since when it has an obstacle that puts it behind by itself.
    pub(crate) obstructed: Option<Timestamp>,
    /// The time from which `warn_behind` counts. A wait that a person has chosen does not count.
    pub(crate) counts_from: Option<Timestamp>,
    /// The last warning since it was in sync.
    pub(crate) warning: Option<Warning>,
    /// The ticket of the newest request with `-force`, and the names of the obstacles that it passes.
    pub(crate) forced: Option<(u64, BTreeSet<String>)>,
    /// A hash of the instances in the newest inspection of a task with guards, unless an apply has followed.
    pub(crate) inspected: Option<u64>,
    pub(crate) unknown: UnknownFields,
}

impl SyncState {
    /// Whether the task differs from its last success in more than its inputs.
    pub(crate) fn needs_run(&self) -> bool {
        self.difference.is_some_and(SyncDifference::needs_run)
    }

    pub(super) fn behind_since(&self) -> Option<Timestamp> {
        self.differs_since.into_iter().chain(self.obstructed).min()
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
