//! What goes into the coordinator and what comes out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::{DeployOptions, Deployment, Recap, TaskEvent};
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
use crate::revision::RevisionId;
use crate::rollout::wait::{InstanceLocation, InstanceName, Question, WaitError, WaitStatus};
use crate::rollout::{Blocks, Outputs};
use crate::roster::{Machine, ModuleCopies, ReloadDiff, RosterError, Source};
use crate::rules::Rules;
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::obstacle::Waiver;
use crate::task::{self, Obstacle, Outcome, RunId, SchedulerSettings, Seen, Start, TaskError, TaskName};

/// The time of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// For leases and timers.
    pub now: Now,
    /// For schedules and people.
    pub wall: DateTime<Local>,
}

impl Time {
    /// The time as the scheduler takes it.
    pub(super) fn moment(self) -> task::Moment {
        task::Moment { mono: self.now.mono, wall: self.wall }
    }
}

/// The settings of the coordinator. They never change.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This agent.
    pub me: MemberId,
    /// What it does with its tasks.
    pub mode: Mode,
    /// There are, or may be, other agents.
    pub clustered: bool,
    /// It votes and never leads.
    pub is_witness: bool,
    /// The cluster stores the states of the modules, so their locks show which apply was lost.
    pub keeps_states: bool,
    /// When tasks start.
    pub tasks: SchedulerSettings,
    /// This agent as one of the members that execute runs. `None`: the leader executes all.
    pub executor: Option<Executor>,
    /// The times of delegated runs.
    pub delegation: DelegationTiming,
    /// What it adds to the definitions of tasks.
    pub machine: Machine,
    /// The ids of the providers with `auto_commit`.
    pub committing_providers: BTreeSet<String>,
    /// The rules in force.
    pub rules: Rules,
}

/// What an agent does with its tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mode {
    /// It watches and runs tasks until it is stopped.
    #[default]
    Daemon,
    /// It runs every task once and stops.
    Once,
    /// It plans these tasks (empty: all), changes nothing, and stops.
    Inspect(BTreeSet<TaskName>),
}

/// The work of the driver for which a leadership transfer, a release or a shutdown waits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    /// Logs of runs are on their way to a majority.
    pub writes_logs: bool,
    /// This agent executes runs for another leader.
    pub executes_for_others: bool,
    /// A state that a run could not save has not reached a leader yet.
    pub delivers_states: bool,
}

/// Connects a request or call with its answer. The driver chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// A request of an operator. Only the leader serves it, unless it says otherwise.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "`by` is the caller; the other fields are named as in the API")]
pub enum Request {
    /// Create a task. With [`RunMode::Inspect`] the answer is its plan, and nothing changes.
    Create { by: Caller, spec: Box<TaskSpec>, run: RunMode },
    /// Delete a task. It is removed when its last run has ended.
    Delete { by: Caller, task: TaskName },
    /// Enable or disable a task.
    SetEnabled { by: Caller, task: TaskName, enabled: bool, run: RunMode },
    /// Run a task. The answer does not wait for the run.
    Run { by: Caller, task: TaskName },
    /// Use Terraform on a task. The answer comes at the end of the run.
    Manual { by: Caller, task: TaskName, run: ManualRun },
    /// A person is about to replace or delete the state of a task, which need not exist.
    ReplaceState { task: TaskName },
    /// The state of a task is deleted, or moved to the task `to`.
    StateGone { task: TaskName, to: Option<TaskName> },
    /// Cancel the run of a task. The answer does not wait for its end.
    Cancel { by: Caller, task: TaskName, force: bool },
    /// Approve or reject the waiting plan, if it has this id.
    Decide { by: Caller, task: TaskName, plan: RunId, approved: bool },
    /// Give a member no new runs, or end that.
    Drain { by: Caller, member: MemberId, drained: bool },
    /// Plan the newest revision of a task, also a rejected one. Nothing changes.
    Inspect { task: TaskName },
    /// Plan a new revision of a task, which need not exist. Nothing changes without [`DeployOptions::auto_approve`].
    PlanRevision { by: Caller, task: TaskName, source: Source, options: DeployOptions },
    /// Store the revision with this [`Deployment::id`] if its plan still holds, and run the task. The answer waits for the run.
    SubmitRevision { by: Caller, task: TaskName, planned: RevisionId },
    /// Change the holds of a task, which need not exist. Without changes this only asks whether it is held.
    ChangeHolds { task: TaskName, changes: Vec<HoldChange> },
    /// Start no run until [`Request::Resume`], or for this time.
    Pause { by: Caller, reason: String, duration: Option<Duration> },
    /// End the pause, if there is one.
    Resume { by: Caller },
    /// This request for a run, which a pause does not refuse.
    Forced(Box<Self>),
    /// Stop comparing the failing queries of a task with what earlier runs have seen.
    AcceptHidden { by: Caller, task: TaskName },
    /// The inputs of a run that would start now.
    ShowInputs { task: TaskName },
    /// Any agent: these are the tasks, modules, targets and windows of its files now. A follower answers [`Answer::Done`].
    Reload(Vec<TaskSpec>, ModuleCopies, Blocks),
    /// The outputs of the last success, without the sensitive values.
    ShowOutputs { task: TaskName },
    /// How far the tasks have come that a caller waits for. The answer does not wait.
    Wait(Box<Question>),
    /// Which tasks have an instance, among those that these roles may read.
    Locate(InstanceName, ScopedRoles),
    /// Hand over the leadership. The answer comes when it has ended.
    StepDown,
    /// Remove a member that is down, and its vote.
    ForceLeave { by: Caller, member: MemberId },
    /// Any agent: leave the cluster for good, then stop.
    Leave,
}

/// How to run a task that is created, enabled or disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RunMode {
    /// Do not run it now.
    #[default]
    Later,
    /// Run it now and wait for the end.
    Now,
    /// Plan only: nothing changes.
    Inspect,
}

/// The answer to a [`Request`] that was served.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// It is done.
    Done,
    /// To [`RunMode::Inspect`].
    Plan(Plan),
    /// To [`Request::Manual`]: the run and its result.
    Manual(RunId, ManualResult),
    /// To [`Request::Cancel`].
    Cancelled(CancelledReport),
    /// To [`Request::Run`]: the ticket that its run will name. `None`: the cluster version does not store that.
    Ticket(Option<u64>),
    /// To [`Request::Decide`], with the ticket of an approval.
    Decided(PlanView, Option<u64>),
    /// To [`Request::PlanRevision`] and [`Request::SubmitRevision`].
    Deployment(Deployment),
    /// To [`Request::ChangeHolds`]: why the task is held afterwards, if it is.
    Held(Option<String>),
    /// To [`Request::Pause`]: the pause. To [`Request::Resume`]: the one that has ended.
    Pause(Option<Arc<Pause>>),
    /// To [`Request::ShowInputs`].
    Inputs(InputsView),
    /// To [`Request::ShowOutputs`].
    Outputs(Outputs),
    /// To [`Request::Wait`].
    Wait(Result<WaitStatus, WaitError>),
    /// To [`Request::Locate`].
    Locations(Result<Vec<InstanceLocation>, WaitError>),
    /// To [`Request::Reload`], on the leader.
    Reloaded(ReloadDiff),
    /// To [`Request::StepDown`]: the expected successor.
    SteppedDown(MemberId),
}

/// What a run has for the caller that waits for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialResult {
    /// The plan of an inspection.
    Plan(Plan),
    /// The result of a manual run.
    Manual(ManualResult),
}

/// The plan of a trial run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Whether the plan has any changes.
    pub changes_present: bool,
    /// The plan as Terraform prints it, for people.
    pub text: String,
}

impl From<Option<TrialResult>> for Plan {
    fn from(found: Option<TrialResult>) -> Self {
        if let Some(TrialResult::Plan(plan)) = found { plan } else { Self::default() }
    }
}

/// The current inputs of a task.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InputsView {
    /// The inputs by the name of the variable that a module gets.
    pub inputs: serde_json::Map<String, serde_json::Value>,
    /// Queries that have no answer yet.
    pub missing: Vec<String>,
}

/// A cancelled run, which a majority has stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelledReport {
    /// The run.
    pub run: RunId,
    /// When the run was decided.
    pub start_time: DateTime<Local>,
    /// The trigger.
    pub trigger: String,
    /// The caller that cancelled it.
    pub by: String,
    /// Time for its process to end by itself; `None`: no process was running, and the run is over.
    pub ends_within: Option<Duration>,
    /// The trigger that runs the task again afterwards.
    pub queued: Option<&'static str>,
}

/// This agent cannot decrypt the stored data, for this reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this agent gives up the leadership for good: {0}")]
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

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This agent does not lead. Nothing changed.
    #[error("this agent does not lead")]
    NotLeading,
    /// There is already a task with this name.
    #[error("task with name {0} already exists")]
    Exists(TaskName),
    /// There is no task with this name.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The definition of the task cannot work. The text is for people.
    #[error("{0}")]
    Invalid(String),
    /// The trial run or another step failed, for this reason.
    #[error("{0}")]
    Failed(String),
    /// The task has a run. Nothing changed; ask again after it.
    #[error("{0}")]
    Active(String),
    /// The task is stopped, or has nothing that the request could apply to. Nothing changed; ask again later.
    #[error("{0}")]
    Conflict(String),
    /// Somebody cancelled the trial run. The text says who.
    #[error("{0}")]
    Cancelled(String),
    /// The leadership ended before the answer, so it is unknown whether the change took effect.
    #[error("leadership ended before the change was acknowledged; whether it took effect is unknown")]
    Lost,
}

impl ChangeError {
    /// The error for a task without a plan that waits.
    pub fn no_plan(task: &str) -> Self {
        Self::Conflict(format!("no plan of task '{task}' waits for approval"))
    }

    /// The error for a run that this obstacle stops.
    pub(super) fn stopped(task: &str, obstacle: &Obstacle) -> Self {
        let may_force = obstacle.kind.waiver() == Waiver::Force;
        let hint = if may_force { " (or pass it once with -force; in the API: force=true)" } else { "" };
        let opens = if obstacle.kind == crate::task::ObstacleKind::Window { obstacle.until() } else { None };
        let opens = opens.map(|at| format!(". Its next opening is at {at}")).unwrap_or_default();
        Self::Conflict(format!("task '{task}' cannot run now: {obstacle}{opens}{hint}"))
    }

    /// The error of a trial run, if it has failed.
    pub(super) fn of_trial(outcome: Outcome) -> Result<(), Self> {
        match outcome {
            Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_) => Ok(()),
            Outcome::Failure(why) | Outcome::TimedOut(why) => Err(Self::Failed(why)),
            Outcome::Interrupted(why) => Err(Self::Failed(format!("it was interrupted: {why}"))),
            Outcome::Cancelled(by) => Err(Self::Cancelled(by)),
        }
    }
}

impl From<RosterError> for ChangeError {
    fn from(error: RosterError) -> Self {
        match error {
            RosterError::Exists(task) => Self::Exists(task),
            RosterError::Unknown(task) => Self::Unknown(task),
            RosterError::NotInFiles(_) | RosterError::NoRevision(_) => Self::Invalid(error.to_string()),
            RosterError::Lacks(..) | RosterError::Overtaken(_) => Self::Conflict(error.to_string()),
        }
    }
}

impl From<TaskError> for ChangeError {
    fn from(error: TaskError) -> Self {
        match error {
            TaskError::Unknown(task) => Self::Unknown(task),
            TaskError::NotLeading => Self::NotLeading,
            TaskError::Active(_) => Self::Active(error.to_string()),
            TaskError::Idle(..) | TaskError::Disabled(_) => Self::Conflict(error.to_string()),
        }
    }
}

/// An action for the driver, in order.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the text of each variant explains its fields")]
pub enum Output {
    /// Pass this to the cluster.
    Cluster(ClusterCommand),
    /// Write this batch under this epoch, then call `handle_written`.
    Propose(Epoch, Vec<Entry>),
    /// Read `records::OF_COORDINATOR`, then call `handle_stored`.
    Recover(Epoch),
    /// Read the states of these tasks, then call `handle_states`.
    ReadStates(Epoch, BTreeSet<TaskName>),
    /// The tasks start under this epoch. `since`: when its lease began. `unfinished`: runs that may still be alive.
    TookOver { epoch: Epoch, since: Duration, tasks: usize, unfinished: usize },
    /// The lease for runs and services from now on.
    Lease(Option<Lease>),
    /// The snapshot or the tenure has changed. Show that before the next output.
    Publish,
    /// The first events of a new leader. The tasks that it has found are published.
    Recap(Box<Recap>),
    /// The next event. It is committed and published.
    Event(Box<TaskEvent>),
    /// The same for a member.
    MemberEvent(MemberChange),
    /// Compare the next answers to these queries with these names, in place of any earlier answer.
    Expect(BTreeMap<Query, Seen>),
    /// Watch exactly these queries.
    Watch(BTreeSet<Query>),
    /// Also watch these queries of a new task. Some may be watched already.
    WatchAlso(BTreeSet<Query>),
    /// Read these queries again. After each answer, pass this time to [`super::Coordinator::handle_fresh`].
    Refresh(BTreeSet<Query>, Duration),
    /// The answer to a request.
    Answer(CallId, Result<Answer, ChangeError>),
    /// The reply to a call.
    Reply(CallId, Reply),
    /// Execute this attempt here, then call `handle_run_ended`. No process starts before its `Call::Begin` is granted.
    Run(Box<Start>),
    /// Send this attempt to a member. Call `handle_not_assigned` unless it accepts.
    Assign(Box<Start>, MemberId),
    /// End a run of this agent, with this grace if it is not the run's own.
    Cancel { task: TaskName, run: RunId, by: String, grace: Option<Duration> },
    /// Ask a member to end a run. Call `handle_cancel_unanswered` if it does not answer.
    CancelAt { member: MemberId, run: RunId, by: String, grace: Option<Duration> },
    /// End all runs of this agent under this epoch, except those that it executes for another leader.
    StopRuns { epoch: Epoch, why: String },
    /// End the runs that this agent executes for another leader, and accept none.
    StopExecuting(String),
    /// A run on another member has begun or is adopted. Its log arrives with [`Output::Log`].
    Delegated { task: TaskName, run: RunId, is_adopted: bool },
    /// The next part of the log of a run on another member.
    Log(RunId, String),
    /// An attempt is over. Its end is committed, or this leader will not store it.
    RunEnded(Box<RunReport>),
    /// A new leader has found this run of `agent` without an end.
    RunFound { task: TaskName, run: RunId, agent: MemberId, epoch: Epoch },
    /// End the log of a run whose leader was lost, with this last line.
    CloseLog { epoch: Epoch, task: TaskName, run: RunId, line: String },
    /// Delete the logs of a deleted task.
    ForgetLogs(Epoch, TaskName),
    /// The files apply. Write the directories of these disabled tasks, so that operators can look at them.
    PrepareDisabled(Vec<TaskSpec>),
    /// Ask the leader at this address to remove this agent from the voters.
    AskForRemoval(SocketAddr),
    /// The agent's work is done: stop it cleanly, or end it with this error.
    Finished(Result<(), SequenceError>),
}

/// The calls of the same names of `Cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Hand over the leadership.
    StepDown {
        /// A text for people.
        why: String,
        /// This process never leads again.
        leaving: bool,
    },
    /// Why a leadership transfer to a lower ID must wait. `None`: it may proceed.
    PostponeHandOver(Option<Postponement>),
    /// The hand-over may continue, because no run is alive here.
    RunsStopped,
    /// Give up the lease for good, for this reason. Runs may still be ending.
    EndLease(String),
    /// No run of the lost epoch is alive.
    RunsEnded(Epoch),
    /// Tell the voters that this scheduled command has succeeded.
    RunSucceeded(crate::cluster::Success),
    /// Remove a member that is down.
    ForceLeave(MemberId),
    /// Say goodbye.
    Leave,
}

impl ClusterCommand {
    /// Carries the command out.
    pub fn apply(self, cluster: &mut crate::cluster::Cluster, now: Now) {
        match self {
            Self::StepDown { why, leaving } => cluster.step_down(&why, leaving, now),
            Self::PostponeHandOver(why) => cluster.postpone_hand_over(why, now),
            Self::RunsStopped => cluster.runs_stopped(now),
            Self::EndLease(why) => cluster.end_lease(&why, now),
            Self::RunsEnded(epoch) => cluster.runs_ended(epoch, now),
            Self::RunSucceeded(success) => cluster.tell_success(success),
            Self::ForceLeave(member) => cluster.force_leave(&member, now),
            Self::Leave => cluster.leave(now),
        }
    }
}

/// The end of an attempt, for metrics, traces and logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunReport {
    /// The task.
    pub task: TaskName,
    /// The run.
    pub run: RunId,
    /// 0, or the number of the retry.
    pub attempt: u32,
    /// Its outcome. It is an interruption if a majority may not know the real one.
    pub outcome: Outcome,
    /// When it began, by `Now::mono`. `None`: it does not count, because it was not needed or only looked for a caller.
    pub begun: Option<Duration>,
    /// What happens to its log.
    pub log: LogEnd,
    /// Whether the journal has the end. `None`: the attempt was delegated, so its executor follows that up.
    pub receipt: Option<Receipt>,
}

/// What happens to the log of a run when an attempt ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogEnd {
    /// Store it under this epoch.
    Store {
        /// The epoch.
        epoch: Epoch,
        /// No attempt follows.
        is_over: bool,
    },
    /// Leave it for the next attempt.
    Continue,
    /// End it without storing more.
    Close,
    /// Delete it.
    Discard,
}
