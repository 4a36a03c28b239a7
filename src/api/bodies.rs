//! Request and response bodies, shared by the server and the CLI. `openapi.json` is generated from these types and
//! their doc comments. Types with `schemars(inline)` get no named schema.
//!
//! External clients use [`Cluster`] and [`TaskStatus`], so their fields and field order never change. Data for the
//! Quorate CLI is in [`Details`] and [`ClusterTaskBody`], on separate paths.

use std::collections::BTreeMap;

use quorate_cluster::member::MemberState;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::task::report::{RunResult, Status};
use quorate_proto::identity::AgentRole;
use serde::{Deserialize, Serialize};

mod access;
mod advice;
mod attention;
mod deployments;
mod enums;
mod errors;
mod executors;
mod explanation;
mod health;
mod holds;
mod inputs;
mod instances;
mod inventories;
mod keyring;
mod last_run;
mod leadership;
mod log_notice;
mod manual;
mod members;
mod next;
mod no_leader;
mod open_enum;
mod pause;
mod per_service;
mod plans;
mod pools;
mod resources;
mod revisions;
mod rollout;
mod runs;
mod snapshot;
mod summary;
mod sync;
mod task_warnings;
mod tasks;
mod wait;

pub use quorate_core::registry::DefinitionDiff;
use quorate_core::state::StateSummary;

pub use self::access::{
    AccessBody, TokenBody, TokenMade, TokenRevoked, TokenRole, TokenSelf, TokenText, TokenWanted, Tokens,
};
pub use self::advice::{AdviceBody, StepBody, StepEffect, WhenBody};
pub use self::attention::{AttentionBody, AttentionKind, ProblemBody, Severity, Subject};
pub use self::deployments::{
    BatchBody, ChangeOutcome, CommitBody, DefinitionChange, DeployRequest, DeploymentBody, FileDiff, HeldBackFiles,
    LatestCommit, ListedRevision, RecordCommitRequest, RevisionNote, SentModule, TaskDirectoryBody, TaskHistory,
};
pub use self::enums::{ActivityState, RevisionStatus, RunState, SyncState};
pub use self::errors::{ErrorBody, ErrorCause, ErrorCode, Failure};
pub use self::executors::{DrainWanted, Drained, ExecutorBody, Executors};
pub use self::explanation::{Explanation, InstanceMatchBody, InstanceRun, InstanceSource, SearchedSource};
pub use self::health::{Check, ClusterHealthBody, Health, HealthProblemBody, Liveness, Readiness, Reason, StandbyBody};
pub use self::holds::HoldBody;
pub use self::inputs::InputsBody;
pub use self::instances::{RemovalBody, ServiceTasks, TaskInstance, TaskInstances};
pub use self::inventories::{InventoryBody, LeftOutBody, UnmatchedNameBody};
pub use self::keyring::{Keyring, KeyringChanged, KeyringKey, KeyringMember, NamedKey};
pub use self::leadership::{ClusterVersionBody, LeadershipBody, MemberHealthBody, ReplicationFaultBody, WitnessBody};
pub use self::log_notice::LogMarker;
pub use self::manual::{DestroyResult, InspectResult, TerraformResult, TerraformWanted};
pub use self::members::{ForceLeaveWanted, Left};
pub use self::next::NextBody;
pub use self::no_leader::ClauseBody;
pub use self::open_enum::{ApiEnum, OpenEnum};
pub use self::pause::{PauseBody, PauseStatus, PauseWanted};
pub use self::per_service::PerServiceBody;
pub use self::plans::{
    DriftBody, DriftCorrection, DriftSeen, PlanBody, PlanDecided, PlanDecision, PlanSummary, PlanText, RepeatOutput,
};
pub use self::pools::StaleSourceBody;
pub use self::resources::{ResourceChangeBody, RunChangesBody, StateOutput, StateResource, StateResources};
pub use self::revisions::{RevisionBody, RevisionModule, Upgrade};
pub use self::rollout::{ChainLink, OutputBody, OutputsBody, RolloutBody};
pub use self::runs::{
    CauseBody, ChangedInputsBody, EventBody, EventsBody, InputChanged, LogBody, LogPiece, REDACTED_OUTPUT, RunBody,
    RunRequested, RunText, Runs, RunsCoverage,
};
pub use self::snapshot::{SnapshotChecked, SnapshotHeader, SnapshotRestored};
pub use self::summary::{StatusSummary, SummaryStatus};
pub use self::sync::{ObstacleBody, SyncBody};
pub use self::task_warnings::{TaskWarnings, WarningKind};
pub use self::tasks::{
    AffectedRuns, Cancelled, CurrentRun, Deleted, PatchResponse, Queued, TaskObject, TaskResponse, TasksResponse,
    TrialPlan,
};
pub use self::wait::{AwaitedTask, InstanceBody, InstanceTask, WaitBody};

/// `GET /v1/status/cluster`; with `details`, `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ClusterStatus"))]
pub struct Cluster {
    /// The cluster name, from `cluster { name }`.
    pub cluster_name: String,
    /// The members, sorted by ID.
    pub members: Vec<Member>,
    /// The leader, as known to the responding agent.
    pub leader: Option<String>,
    /// Highest epoch seen.
    pub epoch: u64,
    /// The quorum status.
    pub quorum: Quorum,
    /// The responding agent.
    pub observed_by: String,
    /// The index for long polling. Increases with every change, also across restarts.
    pub index: u64,
    /// The request ID.
    pub request_id: String,
    /// Why there is no leader, or what bootstrapping is waiting for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The statements of `reason`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reason_clauses: Vec<ClauseBody>,
    /// Problems that need attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<String>,
    /// Whether tasks keep running if a machine fails now.
    pub health: ClusterHealthBody,
    /// Additional data for the Quorate CLI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
}

/// A cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Member {
    /// The agent ID.
    pub id: String,
    /// The Consul service name configured on the responding agent. Empty if registration is disabled.
    pub service_name: String,
    /// The configured host name (`instance { address }`).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Whether `state` is `alive`.
    pub healthy: bool,
    /// Whether the member holds a valid lease, as far as the responding agent knows.
    pub leader: bool,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: OpenEnum<MemberState>,
    /// Whether the member is a voter.
    pub voter: bool,
    /// SWIM incarnation.
    pub incarnation: u16,
    /// The gossip address. Empty if unknown.
    pub gossip_address: String,
    /// The API address. Empty if unknown or a Unix socket.
    pub api_address: String,
    /// The Quorate version. Empty if unknown.
    pub version: String,
    /// When the member entered this state, RFC 3339 in UTC with milliseconds. Null if unknown.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub state_since: Option<String>,
    /// `witness` if the member votes but never becomes the leader or runs tasks. Absent for regular agents.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[cfg_attr(test, schemars(extend("enum" = ["witness"])))]
    pub role: String,
}

impl Member {
    /// Whether the member only votes.
    pub fn is_witness(&self) -> bool {
        self.role == AgentRole::Witness.as_str()
    }
}

/// Whether there are enough voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Quorum {
    /// `quorum` or `alive`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub mode: OpenEnum<LeadershipMode>,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that are alive.
    pub alive: usize,
    /// The number of voters required for quorum.
    pub needed: usize,
    /// Whether the responding agent is, or follows, a leader with a valid lease.
    pub held: bool,
}

/// Additional details from the responding agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Details {
    /// False for a standalone agent without a `gossip` block.
    pub high_availability: bool,
    /// Whether the cluster is bootstrapped.
    pub formed: bool,
    /// Whether the responding agent is the leader.
    pub leading: bool,
    /// When the leadership term started, RFC 3339 in UTC with milliseconds.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub leader_since: Option<String>,
    /// Why the leader was elected rather than a live member with a lower ID.
    pub leader_why: String,
    /// The responding agent's remaining lease in milliseconds. Null if it is not the leader.
    pub lease_left_ms: Option<u64>,
    /// Leadership history, oldest first: the last 100 terms since the responding agent started. With `full=true`, also
    /// the stored history of the last 64 epochs.
    pub leaderships: Vec<LeadershipBody>,
    /// With `full=true`: whether `leaderships` includes the history stored on a majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaderships_kept: bool,
    /// With `full=true`: self-reported member health, by ID. Members that did not respond are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vitals: BTreeMap<String, MemberHealthBody>,
    /// The age of `vitals` in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals_age_ms: Option<u64>,
    /// Why the responding agent is not ready.
    pub not_ready: Option<String>,
    /// The access control of the responding agent.
    pub access: AccessBody,
    /// Whether the responding agent encrypts stored data (tasks, events, Terraform state). Absent for a standalone
    /// agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_encrypted: Option<bool>,
    /// Equal to `health.failure_tolerance`. Absent if the cluster has no voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses_survived: Option<usize>,
    /// The value of `losses_survived` after the responding agent leaves and a learner replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses_survived_after_leave: Option<usize>,
    /// The live members that cannot replicate. `losses_survived` does not count them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replication_faults: Vec<ReplicationFaultBody>,
    /// The Consul witness, if one is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessBody>,
    /// The cluster version. Absent if the cluster is not bootstrapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<ClusterVersionBody>,
}

/// A task in `GET /v1/status/tasks`, with exactly the same fields as in CTS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskStatus {
    /// The task name.
    pub task_name: String,
    /// The status, as in CTS.
    pub status: OpenEnum<Status>,
    /// Whether the task is enabled.
    pub enabled: bool,
    /// Providers of the stored events.
    pub providers: Vec<String>,
    /// Services of the stored events. Always empty in Quorate.
    pub services: Vec<String>,
    /// The URL path of the task's events. Empty if there are none.
    pub events_url: String,
    /// The events, latest first. Absent unless requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<Vec<Event>>,
}

/// A run in the CTS event format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Event {
    /// The run UUID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// Whether the run succeeded.
    pub success: bool,
    /// The start time, RFC 3339 with nanoseconds and offset.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: String,
    /// The end time, in the same format.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub end_time: String,
    /// The task name.
    pub task_name: String,
    /// Why the run failed.
    pub error: Option<Message>,
    /// The task's configuration for this run.
    pub config: EventConfig,
}

/// An object that wraps a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Message {
    /// The message text.
    pub message: String,
}

/// A task's configuration in an event, as in CTS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct EventConfig {
    /// Provider IDs.
    pub providers: Vec<String>,
    /// Always empty in Quorate.
    pub services: Vec<String>,
    /// The module or the command.
    pub source: String,
}

/// `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverallStatus"))]
pub struct Overall {
    /// The counts.
    pub task_summary: TaskSummary,
}

/// Counts of tasks. Both maps always have all their keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct TaskSummary {
    /// By status.
    pub status: StatusCounts,
    /// By whether enabled.
    pub enabled: EnabledCounts,
}

/// Counts by status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, extend("additionalProperties" = {"type": "integer"})))]
pub struct StatusCounts {
    /// Tasks whose latest run succeeded.
    pub successful: usize,
    /// Tasks whose latest run failed.
    pub errored: usize,
    /// Tasks whose latest run and at least one other failed.
    pub critical: usize,
    /// Tasks with no runs.
    pub unknown: usize,
}

/// Counts by whether enabled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, extend("additionalProperties" = {"type": "integer"})))]
pub struct EnabledCounts {
    /// Enabled.
    #[serde(rename = "true")]
    pub yes: usize,
    /// Disabled.
    #[serde(rename = "false")]
    pub no: usize,
}

/// `GET /v1/cluster/tasks`: the tasks and their current activity, for the Quorate CLI.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClusterTasksBody {
    /// The responding agent: the leader.
    pub answered_by: String,
    /// When the data was last known to be current, RFC 3339. Absent if the leader responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub stale_since: Option<String>,
    /// The tasks, in configuration order.
    pub tasks: Vec<ClusterTaskBody>,
    /// How other agents' task configuration differs from the leader's, by agent and task.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(test, schemars(with = "BTreeMap<String, BTreeMap<String, String>>"))]
    pub differences: BTreeMap<String, BTreeMap<String, OpenEnum<DefinitionDiff>>>,
    /// Why the leader's files have no effect, by task. `quorate task deploy NAME` selects them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub held_back_files: BTreeMap<String, HeldBackFiles>,
    /// The latest commit of each task directory. Absent below cluster version 14.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits: Option<Vec<LatestCommit>>,
    /// The cluster pause, if one is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseBody>,
    /// The state of Consul; absent if no task uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consul: Option<SourceBody>,
    /// The state of each source that a task uses, including Consul.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceBody>,
    /// The members that execute runs, if delegation is enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub executors: Vec<ExecutorBody>,
    /// Tasks in the leader's configuration files that were deleted at runtime and remain deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<String>,
    /// The `unsaved-state` holds of deleted or renamed tasks that used a Terraform backend, by the old task name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_task_holds: BTreeMap<String, Vec<HoldBody>>,
    /// IDs of the runs that appear under no task: inspections, and the first run of a task that is being created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(extend("items" = {"type": "string", "format": "uuid"})))]
    pub trials: Vec<String>,
    /// The request ID.
    pub request_id: String,
}

/// The state of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct SourceBody {
    /// `consul` or `inventory`.
    pub kind: String,
    /// The name of an inventory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Warnings that do not stop tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The configured address or program.
    pub address: String,
    /// Distinct queries that are watched.
    pub watched: usize,
    /// Queries still waiting for their first response.
    pub waiting: usize,
    /// Queries that are currently failing. Tasks keep their last known data.
    pub faults: Vec<SourceFaultBody>,
}

/// Queries that cannot be read for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct SourceFaultBody {
    /// The human-readable reason.
    pub error: String,
    /// Which setting to raise if the agent hit a limit, and otherwise empty. Absent if the leader has release 0.9.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_advice: Option<String>,
    /// The human-readable queries.
    pub queries: Vec<String>,
    /// The datacenters that the queries name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<String>,
    /// Whether one of the queries names no datacenter.
    #[serde(default)]
    pub default_datacenter: bool,
    /// When the queries started failing, RFC 3339.
    pub since: String,
}

/// A schedule and its upcoming run times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ScheduleBody {
    /// The configured cron expression.
    pub cron: String,
    /// The name of its time zone.
    pub timezone: String,
    /// Whether the responding agent's local time is used because the task specifies no time zone.
    pub local: bool,
    /// Up to three times with the offset of that zone, RFC 3339.
    pub next: Vec<String>,
    /// Warnings about likely mistakes in the schedule.
    pub warnings: Vec<String>,
}

/// A task and its current activity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClusterTaskBody {
    /// The task name.
    pub name: String,
    /// The status, as in CTS.
    pub status: OpenEnum<Status>,
    /// Whether the task is enabled.
    pub enabled: bool,
    /// The current activity.
    pub activity: Activity,
    /// The next scheduled run time, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub next_run: Option<String>,
    /// When the failed run is retried automatically, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub next_retry: Option<String>,
    /// The schedule, if any. Only returned with `?task=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleBody>,
    /// The targets, windows and chain, if any. Only returned with `?task=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutBody>,
    /// Service names that match nothing in their inventory. Only returned with `?task=`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched_names: Vec<UnmatchedNameBody>,
    /// The sources of a pool that do not respond. The task keeps their last data, and still follows its other sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale_sources: Vec<StaleSourceBody>,
    /// Warnings about `condition` blocks that had different values for the same key at the latest run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_conflicts: Vec<String>,
    /// The warnings that block nothing.
    #[serde(flatten)]
    #[cfg_attr(test, schemars(with = "task_warnings::WarningFields"))]
    pub warnings: TaskWarnings,
    /// The services whose failing instances the task keeps, and what its command reported.
    #[serde(default, skip_serializing_if = "PerServiceBody::is_empty")]
    pub per_service: PerServiceBody,
    /// The Consul permission that the task needs to search for an existing Terraform state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_state_permission: Option<String>,
    /// The module or the command.
    pub source: String,
    /// Provider IDs.
    pub providers: Vec<String>,
    /// The run timeout, such as `10m`. Null if there is none.
    pub timeout: Option<String>,
    /// Time between SIGINT and SIGKILL.
    pub grace: String,
    /// Recent runs, latest first.
    pub events: Vec<ActiveRunBody>,
    /// The last runtime change. Absent if the task matches the configuration files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<TaskChange>,
    /// The revision that runs use. Absent if the task runs a command or has not run yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<RevisionBody>,
    /// The number of a newer revision, which the next run validates and applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate: Option<u64>,
    /// Whether the agents' configuration files still contain a rolled-back change. The next edit of the task reapplies
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub files_rolled_back: bool,
    /// The task was rolled back, and neither a revert nor a fix has been deployed from its repository since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repository_rolled_back: bool,
    /// The task directory that it was last deployed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<TaskDirectoryBody>,
    /// The plan that is awaiting approval, or was decided but not applied yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanBody>,
    /// Holds and warnings, oldest first. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<HoldBody>,
    /// The result of the last drift check, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drift: Option<DriftBody>,
    /// With delegation: the member that is running the task or ran it last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// Why no member can run the task. Absent unless it is waiting for an executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unplaced: Option<String>,
    /// Whether the task is in sync. Absent if there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncBody>,
    /// Everything that would block a run, even while the task is in sync.
    pub obstacles: Vec<ObstacleBody>,
    /// The task's single status, as the CLI and the UI show it.
    pub summary: StatusSummary,
    /// What happens next. Absent if there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextBody>,
}

/// The last change of a task at runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct TaskChange {
    /// `created`, `enabled` or `disabled`.
    pub what: String,
    /// The author of the change.
    pub by: String,
    /// The timestamp, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
}

/// The progress of a Terraform run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Progress {
    /// `init`, `apply` and the like.
    pub step: String,
    /// Changes made.
    pub done: u64,
    /// The number of planned changes. 0 if there are none or the number is not known yet.
    pub total: u64,
}

/// The activity of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Activity {
    /// `idle`, `buffering`, `running`, `retrying` or `waiting`.
    pub state: OpenEnum<ActivityState>,
    /// The ID of the task's current run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// For `running`: the start time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: Option<String>,
    /// For `buffering` and `retrying`: when the wait ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub until: Option<String>,
    /// `running`: the progress, for a module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// For `waiting`: the reason. For `running`: a note that the run was canceled or the task deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// A run with data that CTS does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ActiveRunBody {
    /// The run UUID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub id: String,
    /// Whether the run succeeded.
    pub success: bool,
    /// `success`, `failure`, `cancelled`, `timed-out`, `planned` or `interrupted`.
    pub outcome: OpenEnum<RunResult>,
    /// The start time, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub start_time: String,
    /// The end time, in the same format.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub end_time: String,
    /// Why the run failed.
    pub error: Option<String>,
    /// The cause from `error`, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_summary: Option<String>,
    /// A warning that names the failed services and unready instances of a successful run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_failure: Option<String>,
    /// The epoch under which it ran.
    pub epoch: u64,
    /// The trigger.
    pub trigger: String,
    /// The caller that requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_by: Option<String>,
    /// The resources that the run changed. Absent if unknown, or no module ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<RunChangesBody>,
    /// The agent that executed it. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The exit code of its last process. Absent if the process was stopped or killed, or the code is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The ID of the revision that it used. Absent if it had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The number of its revision in the history of the task. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_number: Option<u64>,
}

/// `POST /v1/cluster/step-down`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SteppedDown {
    /// The previous leader.
    pub former: String,
    /// The next leader, if known.
    pub successor: Option<String>,
    /// The request ID.
    pub request_id: String,
}

/// The request `POST /v1/cluster/transfer-leadership`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TransferWanted {
    /// The voter that becomes the leader.
    pub member: String,
}

/// `POST /v1/cluster/transfer-leadership`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TransferAccepted {
    /// The leader that accepted the request.
    pub former: String,
    /// The requested leader. If it equals `former`, nothing changes.
    pub successor: String,
    /// The epoch of `former`. The transfer has finished when there is a leader with a higher one.
    pub epoch: u64,
    /// The request ID.
    pub request_id: String,
}

/// `POST /v1/cluster/reload`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Reloaded {
    /// The agent that reloaded its files.
    pub agent: String,
    /// Whether the agent is the leader.
    pub leading: bool,
    /// Tasks that are new.
    pub added: Vec<String>,
    /// Tasks whose definition changed.
    pub changed: Vec<String>,
    /// Tasks that were removed.
    pub removed: Vec<String>,
    /// Tasks that are in the configuration files but were deleted at runtime.
    pub still_deleted: Vec<String>,
    /// Tasks whose new edit on the leader has no effect, because an operator deployed, rolled back or deleted them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unapplied: Vec<String>,
    /// The number of the revision that each added or changed task has now.
    pub revisions: BTreeMap<String, u64>,
    /// Tasks that do not use this agent's files, each with the voters that have other files.
    pub waiting: BTreeMap<String, Vec<String>>,
    /// On a follower: how its configuration files differ from the leader's.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, String>"))]
    pub differs: BTreeMap<String, OpenEnum<DefinitionDiff>>,
    /// Settings that need a restart.
    pub needs_restart: Vec<String>,
    /// Tasks whose definition in this agent's files waits for a higher cluster version, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub needs_version: BTreeMap<String, String>,
    /// Tasks whose definition in this agent's files waits for `terraform_provider` blocks, each with their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub needs_provider: BTreeMap<String, Vec<String>>,
    /// The request ID.
    pub request_id: String,
}

impl OpenEnum<DefinitionDiff> {
    /// The difference as displayed to users.
    pub fn label(&self) -> &str {
        self.known().map_or(self.as_str(), |diff| diff.as_str())
    }
}

/// `GET /v1/status/tasks`.
pub type TaskStatuses = BTreeMap<String, TaskStatus>;

/// `GET /v1/cluster/state`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct States {
    /// Sorted by task.
    #[cfg_attr(test, schemars(schema_with = "state_summaries"))]
    pub states: Vec<StateSummary>,
    /// The request ID.
    pub request_id: String,
}

/// `GET /v1/cluster/state/<task>/history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskState {
    /// The state's metadata, without its contents.
    #[cfg_attr(test, schemars(schema_with = "state_summary"))]
    pub state: StateSummary,
    /// The request ID.
    pub request_id: String,
}

/// `PUT /v1/cluster/state/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StatePushed {
    /// The request ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
    /// Set if no task has this name yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response to a change that returns no other data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RequestId {
    /// The request ID.
    #[cfg_attr(test, schemars(extend("format" = "uuid")))]
    pub request_id: String,
}

/// The core does not depend on `schemars`, so this schema is written in `bodies/schemas.json`.
#[cfg(test)]
fn state_summary(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"$ref": "#/components/schemas/StateSummary"})
}

#[cfg(test)]
fn state_summaries(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "array", "items": state_summary(generator)})
}
