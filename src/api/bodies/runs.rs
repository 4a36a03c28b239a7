//! Bodies for runs and their logs.

use std::collections::BTreeMap;

use quorate_core::task::report::RunResult;
use quorate_core::task::{ChangeAction, ChangedKind};
use serde::{Deserialize, Serialize};

use super::{OpenEnum, PlanBody, RunChangesBody, RunState};

/// Replaces the output of a run for callers who may not read it.
pub const REDACTED_OUTPUT: &str = "(run output requires the operate role)";

/// `GET /v1/runs`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Runs {
    /// The responding agent.
    pub answered_by: String,
    /// Without a leader: when the data was last known to be current, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub stale_since: Option<String>,
    /// The runs, latest first.
    pub runs: Vec<RunBody>,
    /// What the list may be missing.
    pub coverage: RunsCoverage,
    /// The request ID.
    pub request_id: String,
}

/// What a list of runs may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunsCoverage {
    /// The number of tasks whose runs were searched.
    pub tasks: usize,
    /// The number of matching runs that the limit cut off.
    pub more_runs: usize,
    /// With `since`, `until` or `instance`: the start of each task's history, RFC 3339, unless it reaches back to `since`.
    pub history_starts: BTreeMap<String, String>,
    /// The tasks whose history may have dropped repeated failures in the period.
    pub dropped_failures: Vec<String>,
    /// The tasks whose history may have dropped successes that changed nothing in the period. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_successes: Vec<String>,
    /// For each task, the number of runs in the period that do not name all of their changes. `instance` can miss those.
    pub unnamed_changes: BTreeMap<String, usize>,
}

/// `GET /v1/runs/{run}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunText {
    /// The run.
    pub run: RunBody,
    /// Without a leader: when the data was last known to be current, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub stale_since: Option<String>,
    /// The request ID.
    pub request_id: String,
}

/// A run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunBody {
    /// The run ID, which is also its event ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// The task name.
    pub task: String,
    /// `running` or `ended`.
    pub state: OpenEnum<RunState>,
    /// `success`, `failure`, `cancelled`, `timed-out`, `planned` or `interrupted`. Null while running.
    pub outcome: Option<OpenEnum<RunResult>>,
    /// When it started, RFC 3339. Null if not known.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: Option<String>,
    /// When the run finished.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub end_time: Option<String>,
    /// The earliest change or scheduled time that the run covers, RFC 3339. Null if the task was in sync, or the run
    /// has not finished.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub behind_since: Option<String>,
    /// The duration in milliseconds.
    pub took_ms: Option<u64>,
    /// Why the run failed.
    pub error: Option<String>,
    /// The cause from `error`, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_summary: Option<String>,
    /// A warning that names the failed services and unready instances of a successful run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_failure: Option<String>,
    /// The epoch of the run.
    pub epoch: Option<u64>,
    /// The trigger.
    pub trigger: Option<String>,
    /// The caller that requested it.
    pub asked_by: Option<String>,
    /// The agent that executes or executed it. Null if unknown.
    pub agent: Option<String>,
    /// The exit code of its last process. Null if the process was stopped or killed, or the code is unknown.
    pub exit_code: Option<i32>,
    /// The ID of the revision that it used. Null if it has not ended, or had none.
    pub revision: Option<String>,
    /// The number of its revision in the history of the task. Null if that is unknown.
    pub revision_number: Option<u64>,
    /// Inputs that have changed since the previous run. Null if unknown.
    #[cfg_attr(test, schemars(with = "ChangedInputsBody"))]
    pub changed: Option<ChangedInputsBody>,
    /// The resources that it changed. Absent if unknown, or it ran no module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<RunChangesBody>,
    /// The log metadata. Null if no log is retained.
    pub log: Option<LogBody>,
    /// The handles of the last twenty requests that the run fulfills.
    pub requests: Vec<String>,
    /// Whether the run had nothing to do and started no process.
    pub skipped: bool,
    /// Up to twelve instances, keys, members or service names that have changed since the previous run.
    pub causes: Vec<CauseBody>,
    /// The number of causes omitted from `causes`.
    pub more_causes: u32,
}

impl RunBody {
    /// Whether the run has finished with this outcome.
    pub fn has_outcome(&self, outcome: RunResult) -> bool {
        self.outcome == Some(outcome.into())
    }

    /// A run of which only the ID and the task are known.
    pub fn new(id: &str, task: &str) -> Self {
        Self {
            id: id.to_owned(),
            task: task.to_owned(),
            state: OpenEnum::default(),
            outcome: None,
            start_time: None,
            end_time: None,
            behind_since: None,
            took_ms: None,
            error: None,
            error_summary: None,
            service_failure: None,
            epoch: None,
            trigger: None,
            asked_by: None,
            agent: None,
            exit_code: None,
            revision: None,
            revision_number: None,
            changed: None,
            changes: None,
            log: None,
            requests: Vec::new(),
            skipped: false,
            causes: Vec::new(),
            more_causes: 0,
        }
    }
}

/// `POST /v1/tasks/{name}/run` and `POST /v1/tasks/{name}/retry`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunRequested {
    /// The request ID.
    pub request_id: String,
    /// The handle for `GET /v1/runs?task=NAME&request=HANDLE`. Absent if there is no run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// How many previously applied instances the run removes. Present only if the request overrides a guard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_instances: Option<usize>,
}

/// A change that preceded a run, or that an override would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CauseBody {
    /// `added`, `removed` or `changed`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub change: OpenEnum<ChangeAction>,
    /// `service`, `catalog-service`, `key` or `member`.
    pub kind: String,
    /// The name, or the ID for an instance.
    pub name: String,
    /// The address and port of an instance, for callers with the operate role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// The changed inputs of a run: names and counts, never values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "InputsChanged", extend("type" = ["object", "null"])))]
pub struct ChangedInputsBody {
    /// The first twelve, by kind and name. Empty if nothing has changed.
    pub inputs: Vec<InputChanged>,
    /// The number of inputs omitted from `inputs`.
    pub more: u32,
}

/// A changed input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct InputChanged {
    /// `service`, `catalog-service`, `key`, `member`, `variable`, `definition` or `module`.
    pub kind: OpenEnum<ChangedKind>,
    /// The input name.
    pub name: String,
    /// How many were added: instances of a service, otherwise the input itself.
    pub added: u32,
    /// How many were removed.
    pub removed: u32,
    /// How many were modified.
    pub changed: u32,
}

/// The size and state of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LogBody {
    /// The total log size in bytes.
    pub bytes: u64,
    /// The number of bytes omitted from the middle because of the size limit.
    pub left_out: u64,
    /// Whether the log may still grow.
    pub open: bool,
}

/// `GET /v1/runs/{run}/log?format=json`: a log chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LogPiece {
    /// The run.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub run: String,
    /// The task name.
    pub task: String,
    /// The byte offset of this chunk in the log.
    pub offset: u64,
    /// The number of bytes omitted before this chunk because of the size limit.
    pub left_out: u64,
    /// The text.
    pub text: String,
    /// The offset of the next chunk.
    pub next: u64,
    /// The current log size in bytes.
    pub bytes: u64,
    /// Whether this is the end of the log.
    pub over: bool,
    /// The request ID.
    pub request_id: String,
}

/// An event of `GET /v1/events`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EventBody {
    /// The epoch and sequence number. Null if the event comes from the queried agent rather than the leader.
    pub id: Option<String>,
    /// `run`, `member`, `leadership`, `approval`, `drift`, `hold` or `sync`.
    #[cfg_attr(test, schemars(extend("enum" = ["run", "member", "leadership", "approval", "drift", "hold", "sync"])))]
    pub kind: String,
    /// For a run: `started`, `cancelled` or `ended`. For a member: its state, or `removed`. For leadership: `gained` or
    /// `lost`. For a plan: `waits`, `approved`, `rejected` or `gone`. For drift: `found` or `gone`. For a
    /// hold: `held`, `marked` or `released`. For sync: `behind` or `in-sync`.
    pub what: String,
    /// The timestamp, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
    /// The epoch of the leader that reported it.
    pub epoch: Option<u64>,
    /// The task, for run, plan and drift events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunBody>,
    /// The plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanBody>,
    /// The member, or the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// For a member: whether it votes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voter: Option<bool>,
    /// The human-readable reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// `GET /v1/events?format=json`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EventsBody {
    /// The events, in order.
    pub events: Vec<EventBody>,
    /// Whether some earlier events are no longer available.
    pub gap: bool,
    /// The value of `after` for the next request.
    pub next: String,
    /// The request ID.
    pub request_id: String,
}
