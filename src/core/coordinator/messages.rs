//! The coordinator's input and output types.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::definitions::commits::CommitRequest;
use super::{DeployOptions, Deployment, EventReplay, TaskEvent};
use crate::access::{Caller, ScopedRoles};
use crate::cluster::leadership::Postponement;
use crate::cluster::view::MemberChange;
use crate::cluster::{Lease, Now};
use crate::definition::spec::Executor;
use crate::definition::{Query, TaskSpec};
use crate::delegation::DelegationTiming;
use crate::delegation::calls::Reply;
use crate::delegation::exits::Receipt;
use crate::hold::HoldChange;
use crate::records::Pause;
use crate::records::plans::PlanView;
use crate::registry::{LocalSettings, ModuleScans, RegistryError, ReloadDiff, Source};
use crate::revision::RevisionId;
use crate::rollout::device::InstanceList;
use crate::rollout::wait::{InstanceLocation, InstanceName, WaitError, WaitPoll, WaitStatus};
use crate::rollout::{Outputs, RolloutBlocks};
use crate::rules::Rules;
use crate::state::holds::Replacement;
use crate::task::explain::KnownInstances;
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::obstacle::Waiver;
use crate::task::{
    self, GuardedRemoval, Obstacle, Outcome, RunId, SchedulerSettings, SeenNames, StartAttempt, TaskError, TaskName,
};

/// The time of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// The clock reading for leases and timers.
    pub now: Now,
    /// The wall-clock time, for schedules and display.
    pub wall: Timestamp,
    /// This agent's time zone, for schedules that specify none.
    pub zone: &'static TimeZone,
}

impl Time {
    /// Converts to the scheduler's time type.
    pub(super) fn moment(self) -> task::Moment {
        task::Moment { mono: self.now.mono, wall: self.wall, zone: self.zone }
    }
}

/// The coordinator's immutable settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This agent's ID.
    pub local_id: MemberId,
    /// How the agent runs its tasks.
    pub mode: Mode,
    /// Whether there are, or may be, other agents.
    pub clustered: bool,
    /// Whether this agent is a witness, which votes but never becomes the leader.
    pub is_witness: bool,
    /// Whether the cluster stores Terraform state, in which case state locks reveal lost applies.
    pub stores_terraform_state: bool,
    /// The settings that control when tasks start.
    pub tasks: SchedulerSettings,
    /// This agent's executor settings. `None` if the leader executes all runs.
    pub executor: Option<Executor>,
    /// The timing parameters for delegated runs.
    pub delegation: DelegationTiming,
    /// The agent-local values that are added to task definitions, as of startup. The registry has the current ones.
    pub machine: LocalSettings,
    /// The enabled protocol rules.
    pub rules: Rules,
}

/// What a reload read from an agent's files.
#[derive(Debug, Clone)]
pub struct ReloadedFiles {
    /// The tasks, in configuration order.
    pub specs: Vec<TaskSpec>,
    /// The local modules of those tasks.
    pub module_scans: ModuleScans,
    /// The targets and windows.
    pub blocks: RolloutBlocks,
    /// The agent's local settings, with the providers that the reload adds.
    pub machine: LocalSettings,
}

/// How an agent runs its tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mode {
    /// Watch inputs and run tasks until stopped.
    #[default]
    Daemon,
    /// Run every task once, then exit.
    Once {
        /// Whether a task runs even with fewer than `min_instances`.
        overrides_guards: bool,
    },
    /// Plan these tasks, or all tasks if the set is empty, then exit without making changes.
    Inspect(BTreeSet<TaskName>),
}

/// The driver's outstanding work, which delays a leadership transfer, release or shutdown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PendingWork {
    /// Whether run logs are still being replicated to a majority.
    pub has_unreplicated_logs: bool,
    /// Whether this agent is executing runs for another leader.
    pub has_delegated_runs: bool,
    /// Whether Terraform state that a run failed to save has yet to be delivered to a leader.
    pub has_undelivered_states: bool,
}

/// Correlates a request or call with its response. Assigned by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// An operator request. Unless noted otherwise, only the leader serves it.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the fields identify the caller or are named as in the API")]
pub enum Request {
    /// Create a task. With [`RunMode::Inspect`], return its plan without changing anything.
    Create { caller: Caller, spec: Box<TaskSpec>, run: RunMode },
    /// Delete a task. It is removed once its last run finishes.
    Delete { caller: Caller, task: TaskName },
    /// Enable or disable a task.
    SetEnabled { caller: Caller, task: TaskName, enabled: bool, run: RunMode },
    /// Run a task. The response does not wait for the run.
    Run { caller: Caller, task: TaskName },
    /// Like [`Self::Run`], and accept the loss of instances for which the task's guard trips. With a
    /// [`GuardedRemoval::id`], the request is rejected if it would remove anything else.
    OverrideGuard { caller: Caller, task: TaskName, removal: Option<String> },
    /// Return what [`Self::OverrideGuard`] would remove.
    ShowRemoval { task: TaskName },
    /// Run Terraform manually for a task. The response waits for the run to finish.
    Manual { caller: Caller, task: TaskName, run: ManualRun },
    /// Report that an operator is about to replace or delete a task's Terraform state. The task need not exist.
    ReplaceState { task: TaskName, replacement: Replacement },
    /// Describe one of the holds and warnings for this name, if it has any. The task need not exist.
    ShowHold { task: TaskName },
    /// Report that a task's Terraform state was deleted, or moved to the task `to`.
    StateRemoved { task: TaskName, to: Option<TaskName> },
    /// Cancel a task's run, or only the one with this ID. The response does not wait for the run to exit.
    Cancel { caller: Caller, task: TaskName, run: Option<RunId>, force: bool },
    /// Approve or reject the pending plan, if it has this ID.
    DecidePlan { caller: Caller, task: TaskName, plan: RunId, approved: bool },
    /// Stop or resume assigning new runs to a member.
    Drain { caller: Caller, member: MemberId, drained: bool },
    /// Plan a task's latest revision, even if it was rejected. Changes nothing.
    Inspect { task: TaskName },
    /// Plan a new revision of a task, which need not exist. Nothing changes without [`DeployOptions::auto_approve`].
    PlanRevision { caller: Caller, task: TaskName, source: Source, options: DeployOptions },
    /// Store the revision with this [`Deployment::id`] if its plan is still valid, and run the task. The response waits
    /// for the run.
    SubmitRevision { caller: Caller, task: TaskName, plan_id: RevisionId },
    /// Make a commit the latest of its task directory, unless that has a newer one.
    RecordCommit(Box<CommitRequest>),
    /// Change the holds of a task, which need not exist. With no changes, only queries whether the task is held.
    ChangeHolds { task: TaskName, changes: Vec<HoldChange> },
    /// Stop starting runs until [`Request::Resume`], or for this duration.
    Pause { caller: Caller, reason: String, duration: Option<Duration> },
    /// Resume the cluster if it is paused.
    Resume { caller: Caller },
    /// Serve the wrapped run request even during a pause.
    Forced(Box<Self>),
    /// Stop comparing a task's failing queries with the service, node and key names that earlier runs saw.
    AcceptHidden { caller: Caller, task: TaskName },
    /// Return the inputs that a run would get if it started now.
    ShowInputs { task: TaskName },
    /// Return up to `limit` of a task's instances, each with whether it is applied.
    ShowInstances { task: TaskName, limit: usize },
    /// Replace the agent's configuration. Served by any agent; a follower responds with [`ChangeResponse::Done`].
    Reload(Box<ReloadedFiles>),
    /// Return the last successful run's outputs, with sensitive values redacted.
    ShowOutputs { task: TaskName },
    /// Return the progress of the tasks that a caller is waiting for, without blocking.
    Wait(Box<WaitPoll>),
    /// Find the tasks that include an instance, among those that these roles may read.
    Locate(InstanceName, ScopedRoles),
    /// Find the tasks that have a service, among those that these roles may read.
    FindService(String, ScopedRoles),
    /// Return what the tasks that match these patterns know about each instance with this name.
    Explain { name: InstanceName, patterns: Vec<String>, roles: ScopedRoles },
    /// Transfer leadership. The response is sent once this agent is no longer the leader.
    StepDown,
    /// Transfer leadership to this voter. The response is sent once the transfer has begun.
    TransferTo(MemberId),
    /// Remove a member that is down, and its vote.
    ForceLeave { caller: Caller, member: MemberId },
    /// Leave the cluster permanently, then stop. Served by any agent.
    Leave,
}

/// How to run a task that is created, enabled or disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RunMode {
    /// Do not run the task now.
    #[default]
    Later,
    /// Run the task now and wait for it to finish.
    Now,
    /// Plan only: nothing changes.
    Inspect,
}

/// The response to a successful [`Request`].
#[derive(Debug, Clone, PartialEq)]
pub enum ChangeResponse {
    /// The request succeeded and returns no data.
    Done,
    /// The plan for [`RunMode::Inspect`].
    Plan(Plan),
    /// The run ID and result for [`Request::Manual`].
    Manual(RunId, ManualResult),
    /// The response to [`Request::Cancel`].
    Cancelled(CancellationReport),
    /// The response to [`Request::Run`] and [`Request::OverrideGuard`].
    RunRequested {
        /// Identifies the run.
        ticket: u64,
        /// How many instances the run removes, if the request overrides a guard.
        guarded_removals: Option<usize>,
    },
    /// The response to [`Request::DecidePlan`], with the run ticket if the plan was approved.
    PlanDecided(PlanView, Option<u64>),
    /// The response to [`Request::PlanRevision`] and [`Request::SubmitRevision`].
    Deployment(Deployment),
    /// Why the task is held after [`Request::ChangeHolds`], if it is. Also the response to [`Request::ShowHold`].
    Held(Option<String>),
    /// The pause that [`Request::Pause`] started or [`Request::Resume`] lifted.
    Pause(Option<Arc<Pause>>),
    /// The response to [`Request::ShowInputs`].
    Inputs(InputsView),
    /// The response to [`Request::ShowInstances`].
    Instances(InstanceList),
    /// The response to [`Request::ShowRemoval`].
    Removal(GuardedRemoval),
    /// The response to [`Request::FindService`].
    Tasks(Vec<TaskName>),
    /// The response to [`Request::ShowOutputs`].
    Outputs(Outputs),
    /// The response to [`Request::Wait`].
    Wait(Result<WaitStatus, WaitError>),
    /// The response to [`Request::Locate`].
    Locations(Result<Vec<InstanceLocation>, WaitError>),
    /// The response to [`Request::Explain`].
    KnownInstances(Result<Box<KnownInstances>, WaitError>),
    /// The leader's response to [`Request::Reload`].
    Reloaded(ReloadDiff),
    /// The expected successor after [`Request::StepDown`].
    SteppedDown(MemberId),
    /// The epoch of the leader that accepted a [`Request::TransferTo`].
    TransferAccepted(Epoch),
}

/// The result that a one-off run returns to its waiting caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OneOffResult {
    /// The plan of an inspection.
    Plan(Plan),
    /// The result of a manual run.
    Manual(ManualResult),
}

/// The plan of a one-off run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Whether the plan has any changes.
    pub changes_present: bool,
    /// The human-readable plan, as Terraform prints it.
    pub text: String,
}

impl Plan {
    /// Adds paragraphs to the end of the text. A warning about a missing permission replaces the one about no instances.
    pub fn append(&mut self, paragraphs: &[String]) {
        self.text.extend(paragraphs.iter().flat_map(|paragraph| ["\n\n", paragraph]));
        crate::rollout::preview::remove_explained_warnings(&mut self.text);
    }
}

impl From<Option<OneOffResult>> for Plan {
    fn from(result: Option<OneOffResult>) -> Self {
        if let Some(OneOffResult::Plan(plan)) = result { plan } else { Self::default() }
    }
}

/// The current inputs of a task.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InputsView {
    /// The inputs, keyed by module variable name.
    pub inputs: serde_json::Map<String, serde_json::Value>,
    /// Queries that have no result yet.
    pub missing: Vec<String>,
}

/// A run cancellation that a majority has stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancellationReport {
    /// The ID of the canceled run.
    pub run: RunId,
    /// When the scheduler decided to start the run.
    pub start_time: Timestamp,
    /// What triggered the run.
    pub trigger: String,
    /// The caller that canceled the run.
    pub cancelled_by: String,
    /// The grace period for the run's process. `None` if no process was running, so the run is already finished.
    pub grace_period: Option<Duration>,
    /// The queued trigger that will run the task again, if any.
    pub queued_trigger: Option<&'static str>,
}

/// The reason why this agent cannot decrypt the stored data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this agent is permanently giving up leadership: {0}")]
pub struct RecoverError(pub String);

/// Why `-once` or `-inspect` failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The run of this task failed.
    #[error("error running task {0}: {1}")]
    Run(TaskName, String),
    /// The inspection of this task failed.
    #[error("error inspecting task {0}: {1}")]
    Inspect(TaskName, String),
    /// The stored data cannot be read.
    #[error(transparent)]
    Recover(RecoverError),
    /// The results may not have been stored.
    #[error(transparent)]
    Write(crate::commit::ProposeError),
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This agent is not the leader. Nothing changed.
    #[error("this agent is not the leader")]
    NotLeader,
    /// There is already a task with this name.
    #[error("task with name {0} already exists")]
    Exists(TaskName),
    /// There is no task with this name.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The task definition is invalid. Contains a human-readable reason.
    #[error("{0}")]
    Invalid(String),
    /// The one-off run or another step failed, for this reason.
    #[error("{0}")]
    Failed(String),
    /// The task has a run in progress. Nothing changed; retry after it finishes.
    #[error("{0}")]
    Active(String),
    /// The task is blocked, or the request does not apply to its current state. Nothing changed; retry later.
    #[error("{0}")]
    Conflict(String),
    /// A pipeline sent an edit of a task that was rolled back. Nothing changed.
    #[error("{0}")]
    RolledBack(String),
    /// The one-off run was canceled. The string identifies who canceled it.
    #[error("{0}")]
    Cancelled(String),
    /// Leadership was lost before the response, so it is unknown whether the change took effect.
    #[error("leadership was lost before the change was acknowledged; whether it took effect is unknown")]
    LeadershipLost,
}

impl ChangeError {
    /// Starts the error of an interrupted plan. The CLI retries that, and the documented code is that of any failed plan.
    pub const INTERRUPTED: &str = "it was interrupted: ";

    /// Returns the error for a task that has no pending plan.
    pub fn no_plan(task: &str) -> Self {
        Self::Conflict(format!("task '{task}' has no plan awaiting approval"))
    }

    /// Returns the error for a run that this obstacle blocks.
    pub(super) fn blocked_by(task: &str, obstacle: &Obstacle) -> Self {
        let may_force = obstacle.kind.waiver() == Waiver::Force;
        let hint = if may_force {
            format!(" (or bypass it once with -force, as in `quorate task run -force {task}`; in the API: force=true)")
        } else {
            String::new()
        };
        let opens_at = if obstacle.kind == crate::task::ObstacleKind::Window { obstacle.until() } else { None };
        let window_hint = opens_at.map_or_default(|at| at.strftime(". The window next opens at %F %T UTC").to_string());
        Self::Conflict(format!("task '{task}' cannot run now: {obstacle}{window_hint}{hint}"))
    }

    /// Converts a one-off run's outcome to a result.
    pub(super) fn check_outcome(outcome: Outcome) -> Result<(), Self> {
        match outcome {
            Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_) => Ok(()),
            Outcome::Failure(reason) | Outcome::TimedOut(reason) => Err(Self::Failed(reason)),
            Outcome::Interrupted(reason) => Err(Self::Failed(format!("{}{reason}", Self::INTERRUPTED))),
            Outcome::Cancelled(cancelled_by) => Err(Self::Cancelled(cancelled_by)),
        }
    }
}

impl From<RegistryError> for ChangeError {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Exists(task) => Self::Exists(task),
            RegistryError::Unknown(task) => Self::Unknown(task),
            RegistryError::NotInFiles(_)
            | RegistryError::NoRevision(_)
            | RegistryError::MissingBlock(..)
            | RegistryError::MissingExecutorBlock(..) => Self::Invalid(error.to_string()),
            RegistryError::RolledBack(_) => Self::RolledBack(error.to_string()),
            RegistryError::MissingValue(..) | RegistryError::Superseded(_) => Self::Conflict(error.to_string()),
        }
    }
}

impl From<TaskError> for ChangeError {
    fn from(error: TaskError) -> Self {
        match error {
            TaskError::Unknown(task) => Self::Unknown(task),
            TaskError::NotLeader => Self::NotLeader,
            TaskError::Active(_) => Self::Active(error.to_string()),
            TaskError::Idle(..) | TaskError::Disabled(_) => Self::Conflict(error.to_string()),
        }
    }
}

/// An action for the driver. Actions must be performed in order.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "each variant's documentation explains its fields")]
pub enum Output {
    /// Pass this command to the cluster.
    Cluster(ClusterCommand),
    /// Write this batch under this epoch, then call `handle_written`.
    Propose(Epoch, Vec<Entry>),
    /// Read `records::COORDINATOR_REGISTERS`, then call `handle_recovered_data`.
    Recover(Epoch),
    /// Read the Terraform state of these tasks, then call `handle_states`.
    ReadStates(Epoch, BTreeSet<TaskName>),
    /// Find out whether this module task may have a Terraform state with resources, then call `handle_state_check`.
    CheckState(Arc<TaskSpec>),
    /// Failover is complete, and tasks start under this epoch. `since` is when the lease started, and `unfinished`
    /// counts the runs that may still be running.
    FailoverComplete { epoch: Epoch, since: Duration, tasks: usize, unfinished: usize },
    /// Use this lease for runs and services from now on.
    Lease(Option<Lease>),
    /// The snapshot or the leadership state changed. Publish it before processing the next output.
    Publish,
    /// A new leader's initial events. The tasks that it loaded have already been published.
    Replay(Box<EventReplay>),
    /// The next task event. The underlying change is committed and published.
    Event(Box<TaskEvent>),
    /// The next member event, ordered like task events.
    MemberEvent(MemberChange),
    /// Compare the next results of these queries with these service, node and key names instead of with any earlier
    /// result.
    ExpectNames(BTreeMap<Query, SeenNames>),
    /// End the wait of these queries for the entries that their source lost, and report the current result of each.
    StopAwaiting(BTreeSet<Query>),
    /// Watch exactly these queries.
    Watch(BTreeSet<Query>),
    /// Also watch these queries, whose tasks have changed. Some may be watched already.
    AddWatches(BTreeSet<Query>),
    /// Repeat these queries. After each response, pass this time to [`super::Coordinator::handle_refreshed`].
    Refresh(BTreeSet<Query>, Duration),
    /// The response to a request.
    Response(CallId, Result<ChangeResponse, ChangeError>),
    /// The reply to a call.
    Reply(CallId, Reply),
    /// Execute this attempt locally, then call `handle_run_ended`. No process may start before its `Call::Begin` is
    /// granted.
    Run(Box<StartAttempt>),
    /// Send this attempt to a member. Call `handle_assign_failed` unless it accepts.
    Assign(Box<StartAttempt>, MemberId),
    /// Cancel a local run. `grace` overrides the run's own grace period.
    Cancel { task: TaskName, run: RunId, reason: task::CancelReason, grace: Option<Duration> },
    /// Send a cancellation to the run's executor. Call `handle_cancel_unanswered` if it does not respond.
    CancelRemote { member: MemberId, run: RunId, reason: task::CancelReason, grace: Option<Duration> },
    /// Terminate all local runs under this epoch, except those executed for another leader.
    StopRuns { epoch: Epoch, reason: String },
    /// Terminate the runs that this agent executes for another leader, and reject new ones.
    StopExecuting(String),
    /// A delegated run started or was inherited from the previous leader. Its log arrives through [`Output::Log`].
    Delegated { task: TaskName, run: RunId, is_adopted: bool },
    /// The next chunk of a delegated run's log.
    Log(RunId, String),
    /// An attempt finished. Either its result is committed, or this leader will not store it.
    RunEnded(Box<RunReport>),
    /// A new leader found this unfinished run on `agent`.
    RunFound { task: TaskName, run: RunId, agent: MemberId, epoch: Epoch },
    /// Close the log of a run whose leader was lost, appending this final line.
    CloseLog { epoch: Epoch, task: TaskName, run: RunId, line: String },
    /// Delete the logs of a deleted task.
    DeleteLogs(Epoch, TaskName),
    /// The configuration took effect. Generate the directories of these disabled tasks, so that operators can inspect
    /// them.
    PrepareDisabled(Vec<TaskSpec>),
    /// Request that the leader at this address remove this agent from the voters.
    RequestRemoval(SocketAddr),
    /// `-inspect` has this plan for a task.
    Inspected(TaskName, String),
    /// The agent is done. Shut it down cleanly, or exit with this error.
    Finished(Result<(), SequenceError>),
}

/// Commands that map to the corresponding `Cluster` methods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Transfer leadership.
    StepDown {
        /// A human-readable reason.
        reason: String,
        /// Whether this process must never become the leader again.
        leaving: bool,
    },
    /// Transfer leadership to a voter that an operator chose.
    TransferTo {
        /// That voter.
        successor: MemberId,
        /// A human-readable reason.
        reason: String,
    },
    /// Why a leadership transfer to a lower ID must wait. `None`: it may proceed.
    PostponeTransfer(Option<Postponement>),
    /// No local runs remain, so the leadership transfer may continue.
    RunsStopped,
    /// Give up the lease permanently, for this reason. Runs may still be exiting.
    EndLease(String),
    /// Step down now, for this reason. The next leader treats the runs like those of a failed leader.
    Resign(String),
    /// All runs of the lost epoch have exited.
    RunsEnded(Epoch),
    /// Notify the voters that this scheduled command succeeded.
    RunSucceeded(crate::cluster::RunSuccess),
    /// Remove a member that is down.
    ForceLeave(MemberId),
    /// Announce that this agent is leaving.
    Leave,
}

impl ClusterCommand {
    /// Executes the command on `cluster`.
    pub fn apply(self, cluster: &mut crate::cluster::Cluster, now: Now) {
        match self {
            Self::StepDown { reason, leaving } => cluster.step_down(&reason, leaving, now),
            Self::TransferTo { successor, reason } => cluster.transfer_to(&successor, &reason, now),
            Self::PostponeTransfer(reason) => cluster.postpone_transfer(reason, now),
            Self::RunsStopped => cluster.runs_stopped(now),
            Self::EndLease(reason) => cluster.end_lease(&reason, now),
            Self::Resign(reason) => cluster.resign(&reason, now),
            Self::RunsEnded(epoch) => cluster.runs_ended(epoch, now),
            Self::RunSucceeded(success) => cluster.report_success(success),
            Self::ForceLeave(member) => cluster.force_leave(&member, now),
            Self::Leave => cluster.leave(now),
        }
    }
}

/// A summary of a finished attempt, for metrics, traces and logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunReport {
    /// The task that ran.
    pub task: TaskName,
    /// The run that the attempt belongs to.
    pub run: RunId,
    /// The retry number, or 0 for the first attempt.
    pub attempt: u32,
    /// The attempt's outcome. Reported as an interruption if a majority may not have stored the actual outcome.
    pub outcome: Outcome,
    /// When the attempt started, on the `Now::mono` clock. `None` if it is not counted, because it was skipped or was a
    /// read-only run for a caller.
    pub started_at: Option<Duration>,
    /// What to do with the run log.
    pub log: LogAction,
    /// Whether the result was journaled. `None` for a delegated attempt, whose executor tracks that.
    pub receipt: Option<Receipt>,
}

/// What to do with a run's log when an attempt finishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogAction {
    /// Store the log.
    Store {
        /// The epoch to write under.
        epoch: Epoch,
        /// Whether this was the last attempt.
        is_last_attempt: bool,
    },
    /// If the command printed anything, store the log of this repeat in place of the previous one. Otherwise delete it.
    StoreRepeat(Epoch),
    /// Keep the log open for the next attempt.
    Continue,
    /// Close the log without storing more of it.
    Close,
    /// Delete the log.
    Discard,
}
