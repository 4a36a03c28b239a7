//! Task reports: a task's events, status and current activity.

use std::sync::Arc;

use jiff::Timestamp;
use quorate_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::conflicts::KeyConflict;
use super::drift::DriftState;
use super::input_changes::InputChanges;
use super::output::Trigger;
use super::sync::{OutOfSync, StoredTime};
use crate::definition::{ReportedReasons, Site};
use crate::extensible::{self, UnknownFields, is_default};
use crate::hold::Hold;
use crate::resource_changes::ResourceChanges;
use crate::revision::RevisionId;
use crate::task::{Next, Obstacle, RunId, TaskName};

/// The record of one run. It is persisted as is, and is [`extensible`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEvent {
    /// The unique run ID.
    pub id: RunId,
    /// The run's result.
    pub result: RunResult,
    /// When the run was dispatched (in CTS: before rendering).
    #[serde(with = "extensible::time")]
    pub start_time: Timestamp,
    /// When the last attempt finished.
    #[serde(with = "extensible::time")]
    pub end_time: Timestamp,
    /// Why the run failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub error: Option<String>,
    /// The epoch in which the run executed.
    pub epoch: u64,
    /// The trigger name, such as `take-over`, `schedule`, `members` or `request`.
    pub trigger: String,
    /// Whether the run had nothing to do and started no process.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_skipped: bool,
    /// The time of the first change or scheduled run that this run was meant to apply.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "behind_since")]
    pub out_of_sync_since: Option<StoredTime>,
    /// The tickets of the latest requests that the run served.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tickets: Vec<u64>,
    /// The caller that requested the run.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "asked_by")]
    pub requested_by: Option<String>,
    /// The input changes since the previous run, or `None` if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "changed")]
    pub input_changes: Option<Arc<InputChanges>>,
    /// The resources that the run changed, or `None` if they are unknown or it ran no module.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resources: Option<Arc<ResourceChanges>>,
    /// The agent that executed the run, if known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub agent: Option<MemberId>,
    /// The exit code of the run's last process, or `None` if it is unknown or the process was stopped or killed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exit_code: Option<i32>,
    /// The processes that the run left listening on a port, and that were terminated, such as `haproxy (tcp/80)`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub killed_listeners: Vec<String>,
    /// The failed services and unready instances of a successful run, as one sentence without run output.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_failure: Option<String>,
    /// The IDs of the first instances of those services whose addition or removal is not confirmed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unconfirmed_ids: Vec<String>,
    /// The revision that the run used, if any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<RevisionId>,
    /// The revision's number in the task's history. Also set for command tasks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision_number: Option<u64>,
    /// Unknown fields written by a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl RunEvent {
    /// Creates a minimal event for a run that started and finished at `time`.
    pub fn new(id: RunId, result: RunResult, trigger: &str, epoch: u64, time: Timestamp) -> Self {
        Self {
            id,
            result,
            start_time: time,
            end_time: time,
            error: None,
            epoch,
            trigger: trigger.to_owned(),
            is_skipped: false,
            out_of_sync_since: None,
            tickets: Vec::new(),
            requested_by: None,
            input_changes: None,
            resources: None,
            agent: None,
            exit_code: None,
            killed_listeners: Vec::new(),
            service_failure: None,
            unconfirmed_ids: Vec::new(),
            revision: None,
            revision_number: None,
            unknown: UnknownFields::default(),
        }
    }

    /// Whether the run had this trigger. Events store the trigger as a string, because a newer version may have written
    /// it.
    pub fn has_trigger(&self, trigger: Trigger) -> bool {
        Trigger::parse(&self.trigger) == Some(trigger)
    }

    /// Returns the name of the run's result.
    pub fn outcome(&self) -> &'static str {
        self.result.as_str()
    }

    /// Returns CTS's `success` flag, which is also set for a plan that awaits approval.
    pub fn is_success(&self) -> bool {
        matches!(self.result, RunResult::Success | RunResult::Planned)
    }

    /// Returns the time from when the task went out of sync until this run succeeded.
    pub fn time_to_sync(&self) -> Option<std::time::Duration> {
        if self.result != RunResult::Success {
            return None;
        }
        std::time::Duration::try_from(self.end_time - self.out_of_sync_since?.time()).ok()
    }

    /// Whether the run was interrupted by an agent problem rather than its own error. If so, the task runs again.
    pub fn is_interrupted(&self) -> bool {
        self.result == RunResult::Interrupted
    }

    /// Whether the run is a task failure. Canceled and interrupted runs are not.
    pub fn is_failure(&self) -> bool {
        self.result.is_failure()
    }

    /// Whether the run failed, or its command reported services or instances.
    pub fn needs_retry(&self) -> bool {
        self.is_failure() || self.service_failure.is_some()
    }
}

/// The final result of a run, after all attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunResult {
    /// The run succeeded or had nothing to do.
    Success,
    /// The last attempt failed.
    Failure,
    /// An operator canceled the run.
    Cancelled,
    /// The run exceeded its `timeout`.
    TimedOut,
    /// The run's plan awaits approval. This is considered a success.
    Planned,
    /// The agent died or lost its permission to run. The task runs again.
    Interrupted,
}

impl RunResult {
    /// Returns the name used in the API and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Planned => "planned",
            Self::Failure => "failure",
            Self::Cancelled => "cancelled",
            Self::TimedOut => "timed-out",
            Self::Interrupted => "interrupted",
        }
    }

    /// Whether the task failed, as opposed to being canceled or interrupted.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failure | Self::TimedOut)
    }

    /// Whether a run with this result and trigger counts as its task's last run. An interrupted run does not, because
    /// it is repeated. Neither does a drift check, because it applies nothing.
    pub fn decides_status(self, trigger: Option<Trigger>) -> bool {
        self != Self::Interrupted && trigger != Some(Trigger::DriftCheck)
    }
}

/// A run in progress, which is either executing or backing off between attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveRun {
    /// The run ID, which is also the event ID.
    pub id: RunId,
    /// When the run was dispatched.
    pub start_time: Timestamp,
    /// What triggered the run.
    pub trigger: Trigger,
    /// The display name of the caller that canceled the run. A canceled run exits within its grace period.
    pub cancelled_by: Option<String>,
    /// The tickets of the requests that the run serves.
    pub tickets: Vec<u64>,
    /// The input changes since the previous run, or `None` if unknown.
    pub input_changes: Option<Arc<InputChanges>>,
    /// The run's executor, if delegation is enabled.
    pub agent: Option<MemberId>,
    /// The number of the revision that the latest attempt uses, if that revision is stored.
    pub revision_number: Option<u64>,
    /// Whether the run only [repeats](crate::definition::TaskSpec::repeats) the last successful one.
    pub is_repeat: bool,
    /// The limit that the current attempt has exceeded, if it is stalled.
    pub stalled_after: Option<std::time::Duration>,
    /// The error of the run's latest failed attempt, if it had one.
    pub attempt_error: Option<String>,
}

/// The CTS-compatible status, derived from the last five events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The latest run succeeded.
    Successful,
    /// The latest run failed, and there is no other recent failure.
    Errored,
    /// The latest run and at least one other recent run failed.
    Critical,
    /// The task has no events.
    Unknown,
}

impl Status {
    /// Returns the name that CTS uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Successful => "successful",
            Self::Errored => "errored",
            Self::Critical => "critical",
            Self::Unknown => "unknown",
        }
    }
}

/// The progress of a Terraform run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunProgress {
    /// The current step, such as `init` or `apply`.
    pub step: &'static str,
    /// The number of changes applied so far.
    pub done: u64,
    /// The number of planned changes, or 0 if not yet known.
    pub total: u64,
}

/// The current activity of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Activity {
    /// Waiting for a trigger.
    Idle,
    /// Buffering triggers until this time.
    Buffering(Timestamp),
    /// Running since this time.
    Running(Timestamp),
    /// Waiting to retry at this time.
    Retrying(Timestamp),
    /// Blocked by an obstacle.
    Waiting {
        /// A human-readable reason.
        reason: String,
        /// The deadline of the wait, or `None` if it depends on an event.
        until: Option<Timestamp>,
    },
}

/// A status report for one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskReport {
    /// The task name.
    pub name: TaskName,
    /// Whether the task is enabled.
    pub enabled: bool,
    /// The CTS-compatible status.
    pub status: Status,
    /// Up to [`EVENTS_SHOWN`] events, latest first.
    pub events: Vec<RunEvent>,
    /// The task's current activity.
    pub activity: Activity,
    /// The task's obstacles, most important first.
    pub obstacles: Vec<Obstacle>,
    /// When and why the task went out of sync, or `None` if it is in sync.
    pub out_of_sync: Option<OutOfSync>,
    /// What happens next, or `None` if this agent is not the leader.
    pub next: Option<Next>,
    /// The `module` source, or the command's program.
    pub source: String,
    /// The command's arguments, which may contain a secret.
    pub arguments: Vec<String>,
    /// Provider instance IDs.
    pub providers: Vec<String>,
    /// The next scheduled time.
    pub next_run: Option<Timestamp>,
    /// When the task is automatically retried after a failed run.
    pub next_retry: Option<Timestamp>,
    /// Whether the task is deleted. It disappears when its current run finishes.
    pub deleted: bool,
    /// The task's holds and warnings, oldest first.
    pub holds: Vec<Hold>,
    /// The run in progress, if any.
    pub run: Option<ActiveRun>,
    /// How long a run has between SIGINT and SIGKILL.
    pub grace: std::time::Duration,
    /// The result of the latest drift check.
    pub drift: Option<DriftState>,
    /// The maximum duration of a run.
    pub timeout: Option<std::time::Duration>,
    /// The current or last executor, if delegation is enabled.
    pub agent: Option<MemberId>,
    /// A human-readable reason why no member can run the task, although it is ready to start.
    pub no_executor_reason: Option<String>,
    /// The sites of a pool that do not respond. The task keeps their last data.
    pub stale_sites: Vec<Site>,
    /// The conflicts between the task's `condition` blocks in its latest run.
    pub conflicts: Vec<KeyConflict>,
    /// The listening processes that were terminated after the last successful run, or after a later one.
    pub killed_listeners: Vec<String>,
    /// What the command reported as failed in the last success. The reasons are run output.
    pub service_failures: Option<ReportedReasons>,
    /// What the command reported as unready in the last success. The reasons are run output.
    pub unready_instances: Option<ReportedReasons>,
    /// The services whose failing instances the task keeps.
    pub services_with_kept_failing: Vec<String>,
    /// Whether the task has `per_service`.
    pub per_service: bool,
    /// The number of instances in the last successful apply, if that is known and the task uses instances.
    pub applied_instances: Option<usize>,
    /// The number of instances in the sources' latest responses, once all of them have responded.
    pub discovered_instances: Option<usize>,
}

impl TaskReport {
    /// Returns the `module` source or the command line, for display and for CTS's event config.
    pub fn source_with_arguments(&self) -> String {
        std::iter::once(&self.source).chain(&self.arguments).map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// Returns the latest run that [decides the status](RunResult::decides_status), if it failed.
    pub fn failed_run(&self) -> Option<&RunEvent> {
        let latest = self.events.iter().find(|run| run.result.decides_status(Trigger::parse(&run.trigger)));
        latest.filter(|run| run.is_failure())
    }
}

/// The number of a task's latest events that are retained. Older ones may be retained too, up to twice this number in all.
pub const EVENTS_MAX: usize = 100;
/// The number of recent events that a report shows and that determine the status, as in CTS.
pub const EVENTS_SHOWN: usize = 5;
/// The maximum length of an event's error, in bytes. Longer errors are truncated to their tail, which contains the
/// cause.
pub const ERROR_MAX: usize = 4 * 1024;

// A stored error is one text, which `error_summary` reads. Its writers share these parts with that reader.

/// Starts a stored error whose beginning was cut off.
pub const TRUNCATED: &str = "(the first ";
/// Stands between a program's name and its exit status.
pub const FAILED_WITH: &str = " failed with ";
/// Replaces the exit status of a Terraform step that a signal ended.
pub const TERMINATED: &str = "terminated by signal ";
/// Stands for an earlier retry's error that equals the latest one, if there is no room to repeat it.
pub const SAME_ERROR: &str = "the same error";
