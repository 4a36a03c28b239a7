//! Tracks when a task went out of sync, and which warnings were sent.
//!
//! [`AppliedState`](super::AppliedState) decides whether the task is out of sync. The times are persisted, so every leader
//! reports the same.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::default_guard::ByKind;
use super::{Obstacle, ObstacleKind, SyncDifference};
use crate::definition::UnreadyInstances;
use crate::extensible::UnknownFields;

/// The default of `warn_behind`.
pub const DEFAULT_WARN_BEHIND: Duration = Duration::from_mins(10);

/// A persisted wall-clock time, in Unix microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredTime(i64);

impl StoredTime {
    pub(super) fn from_time(time: Timestamp) -> Self {
        Self(time.as_microsecond())
    }

    /// Returns the stored time.
    pub fn time(self) -> Timestamp {
        Timestamp::from_microsecond(self.0).unwrap_or_default()
    }
}

/// A task's sync status, persisted for the next leader. It changes between runs, so it is stored separately from the
/// events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncState {
    /// The result of the latest comparison.
    pub(crate) difference: Option<SyncDifference>,
    /// The time of the first change or scheduled run that the last success does not cover.
    pub(crate) differs_since: Option<StoredTime>,
    /// The latest scheduled time that was not skipped.
    pub(crate) tick: Option<StoredTime>,
    /// When an obstacle first put the task out of sync on its own.
    pub(crate) blocked_since: Option<StoredTime>,
    /// When the `warn_behind` timer started. Waits that an operator intended are excluded.
    pub(crate) warn_timer_start: Option<StoredTime>,
    /// The last warning since the task was in sync.
    pub(crate) warning: Option<Warning>,
    /// The ticket of the latest request with `-force`, and the names of the obstacles that it bypasses.
    pub(crate) forced_request: Option<(u64, BTreeSet<String>)>,
    /// Whether a leader saw the last entries of each kind leave, so that the default guard lets the task remove them.
    pub(crate) is_empty_on_purpose: ByKind,
    /// Whether the last apply may have deleted an address that another instance needs, and no drift check has ruled that out.
    pub(crate) needs_address_check: bool,
    /// The instances that the command of the last success reported as unready. A skipped run leaves them as they are.
    pub(crate) unready: Option<Arc<UnreadyInstances>>,
    pub(crate) unknown: UnknownFields,
}

impl SyncState {
    /// Whether the task differs from its last success in more than its inputs.
    pub(crate) fn needs_run(&self) -> bool {
        self.difference.is_some_and(SyncDifference::needs_run)
    }

    pub(super) fn out_of_sync_since(&self) -> Option<StoredTime> {
        self.differs_since.into_iter().chain(self.blocked_since).min()
    }
}

/// A warning that was sent about an out-of-sync task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// When the task went out of sync.
    pub since: StoredTime,
    /// The name of the obstacle.
    pub reason: String,
    /// The hashed names that the task's command reported as failed or unready, if that is the obstacle.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_services: BTreeSet<u64>,
}

/// A task that is not in sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfSync {
    /// The time of the first change or scheduled run that has not been applied.
    pub since: Timestamp,
    /// The task's most important obstacle.
    pub reason: Obstacle,
    /// Whether the task has waited longer than `warn_behind`.
    pub is_overdue: bool,
    /// The last warning sent about the task.
    pub warning: Option<Warning>,
    /// Why and since when the current revision is out of sync too, if `reason` is [about an
    /// edit](super::Tag::AboutEdit).
    pub current_revision: Option<(ObstacleKind, Timestamp)>,
}

impl OutOfSync {
    /// Whether the task needs attention: only an operator can clear the obstacle, and it is not intentional.
    pub fn needs_attention(&self) -> bool {
        let is_due = self.is_overdue || !self.reason.alerts_when_overdue;
        self.reason.command().is_some() && !self.reason.is_intentional() && is_due
    }
}
