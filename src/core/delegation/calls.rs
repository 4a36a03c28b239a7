//! The messages between leader and executor. The leader's own runs use the same ones to reach its coordinator.

use std::time::Duration;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{BootNonce, Epoch, MemberId};

use super::RemoteAttempt;
use super::exits::DetachedRun;
use crate::definition::{CommandReport, FailedServices, Fingerprint, UnreadyInstances};
use crate::ids::ResourceId;
use crate::resource_changes::ResourceChanges;
use crate::revision::RevisionId;
use crate::task::{CancelReason, Outcome, RunId, TaskName};

/// The process that sends the request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ExecutorProcess {
    /// The member's ID.
    pub id: MemberId,
    /// Distinguishes this process from the member's earlier ones.
    pub boot: BootNonce,
}

/// A run for which an executor requests a delegated lease.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunQuery {
    /// The run ID.
    pub run: RunId,
    /// The task that the run belongs to.
    pub task: TaskName,
    /// The run's current epoch.
    pub epoch: Epoch,
    /// What triggered the run, as in [`crate::task::Trigger`].
    pub trigger: String,
    /// When the leader scheduled the run, in Unix microseconds.
    pub started_at_micros: i64,
    /// The retry number, or 0 for the first attempt.
    pub attempt: u32,
    /// The time between SIGINT and SIGKILL.
    pub grace: Duration,
    /// Whether the run has received its first delegated lease.
    pub has_started: bool,
    /// The IDs of the run requests that this run fulfills.
    pub tickets: Vec<u64>,
    /// The run's progress: current step, completed changes and planned changes.
    pub progress: Option<(String, u64, u64)>,
}

impl ExecutorProcess {
    /// Identifies an attempt executed by this process.
    pub fn attempt(&self, run: RunId, number: u32) -> RemoteAttempt {
        RemoteAttempt { run, number, executor: self.id.clone(), boot: self.boot }
    }
}

/// An executor's report of a finished run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunEnd {
    /// The run's outcome.
    pub outcome: WireOutcome,
    /// The fingerprint of the run's inputs, if known.
    pub fingerprint: Option<Fingerprint>,
    /// Whether the run did any work, or was prevented from doing so by its own error.
    pub counts_in_metrics: bool,
    /// Whether the run's effect is unknown, in which case the task runs again even if nothing changed.
    pub interrupted: bool,
    /// The exit code of the run's last process, unless it was stopped or killed.
    pub exit_code: Option<i32>,
}

impl RunEnd {
    /// Creates the report for a run that never started. `reason` is human-readable.
    pub fn not_started(reason: String) -> Self {
        let outcome = WireOutcome::Interrupted(reason);
        Self { outcome, fingerprint: None, counts_in_metrics: false, interrupted: false, exit_code: None }
    }
}

/// The wire representation of [`Outcome`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "the variants mirror `Outcome`")]
pub enum WireOutcome {
    Success,
    Unchanged,
    Planned(String),
    Drifted(String),
    /// A failure of any kind below cluster version 14. Only `version_13` creates and reads it.
    FailureVersion13(String),
    Interrupted(String),
    Cancelled(String),
    TimedOut(String),
    /// A success for all other services. Only a task with `per_service` has it.
    FailedServices(FailedServices),
    Failure(String),
    /// A failure of Terraform's `init`, which another machine may not have.
    InitFailure(String),
    /// A failure to connect, after which an extra attempt is harmless.
    ConnectFailure(String),
    /// A success with instances that the device cannot use yet, and possibly with failed services.
    UnreadyInstances(UnreadyInstances, Option<FailedServices>),
}

impl WireOutcome {
    /// Returns the outcome of a successful attempt whose command reported this.
    pub fn success(report: CommandReport) -> Self {
        match report {
            CommandReport { unready: Some(unready), failed } => Self::UnreadyInstances(unready, failed),
            CommandReport { unready: None, failed: Some(failed) } => Self::FailedServices(failed),
            CommandReport { unready: None, failed: None } => Self::Success,
        }
    }

    /// Returns what the command of a successful attempt reported, if anything.
    pub(crate) fn report(&self) -> Option<CommandReport> {
        match self {
            Self::FailedServices(failed) => Some(CommandReport { failed: Some(failed.clone()), unready: None }),
            Self::UnreadyInstances(unready, failed) => {
                Some(CommandReport { failed: failed.clone(), unready: Some(unready.clone()) })
            }
            _ => None,
        }
    }
}

impl std::convert::From<Outcome> for WireOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Success => Self::Success,
            Outcome::Unchanged => Self::Unchanged,
            Outcome::Planned(text) => Self::Planned(text),
            Outcome::Drifted(text) => Self::Drifted(text),
            Outcome::Failure(text) => Self::Failure(text),
            Outcome::Interrupted(text) => Self::Interrupted(text),
            Outcome::Cancelled(text) => Self::Cancelled(text),
            Outcome::TimedOut(text) => Self::TimedOut(text),
        }
    }
}

impl std::convert::From<WireOutcome> for Outcome {
    fn from(outcome: WireOutcome) -> Self {
        match outcome {
            WireOutcome::Success | WireOutcome::FailedServices(_) | WireOutcome::UnreadyInstances(..) => Self::Success,
            WireOutcome::Unchanged => Self::Unchanged,
            WireOutcome::Planned(text) => Self::Planned(text),
            WireOutcome::Drifted(text) => Self::Drifted(text),
            WireOutcome::Failure(text)
            | WireOutcome::InitFailure(text)
            | WireOutcome::ConnectFailure(text)
            | WireOutcome::FailureVersion13(text) => Self::Failure(text),
            WireOutcome::Interrupted(text) => Self::Interrupted(text),
            WireOutcome::Cancelled(text) => Self::Cancelled(text),
            WireOutcome::TimedOut(text) => Self::TimedOut(text),
        }
    }
}

/// A request between the leader and another agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "each variant's documentation covers its fields")]
pub enum Call {
    /// From an executor: reports that it is available, and requests a lease extension for these runs.
    Poll { from: ExecutorProcess, labels: Vec<(String, String)>, capacity: u32, runs: Vec<RunQuery> },
    /// From an executor: the run is ready to start. Requests a journal entry and the first delegated lease.
    Begin { from: ExecutorProcess, run: RunId, attempt: u32 },
    /// From an executor: all processes of the attempt have exited. The reply is `Done` once a majority has stored the
    /// result.
    Ended { from: ExecutorProcess, run: RunId, attempt: u32, end: RunEnd },
    /// From an executor: the next chunk of the run's log, from byte `offset` to byte `next_offset`.
    Log { from: ExecutorProcess, run: RunId, offset: u64, next_offset: u64, text: String },
    /// From an executor: stores a plan that needs approval, as an encoded [`crate::records::plans::PlanRecord`].
    StorePlan { from: ExecutorProcess, run: RunId, plan: Vec<u8> },
    /// From an executor: the pending plan was applied or replaced.
    DeletePlan { from: ExecutorProcess, run: RunId },
    /// From an executor: requests the approved plan that this run must apply.
    ApprovedPlan { from: ExecutorProcess, run: RunId },
    /// From the leader: assigns a run. `start` is a `StartRecord` as JSON.
    Assign { epoch: Epoch, leader: MemberId, start: Vec<u8> },
    /// [`Self::Cancel`] below cluster version 14. Only `version_13` creates and reads it.
    CancelVersion13 { run: RunId, cancelled_by: String, grace: Option<Duration> },
    /// From an executor: requests the run's revision. The reply is `Done` if there is none. With `picks_up_edits`,
    /// edits to the leader's local module files take effect.
    Revision { from: ExecutorProcess, run: RunId, picks_up_edits: bool },
    /// From an executor: requests a revision's content.
    RevisionContent { from: ExecutorProcess, run: RunId, id: RevisionId },
    /// From an executor: the draft of revision `base` is valid. Stores its final form.
    StoreRevision { from: ExecutorProcess, run: RunId, base: Option<RevisionId>, revision: Vec<u8>, content: Vec<u8> },
    /// Never sent. Keeps the numbers of the later variants.
    Reserved,
    /// From the leader to any agent: requests what the task's last run left in the task directory.
    LastRunFiles { task: TaskName },
    /// From an executor: the resources that the finishing attempt changed. Sent once, and may be lost.
    Changes { from: ExecutorProcess, run: RunId, changes: ResourceChanges },
    /// From an executor: stores the location of the run's Terraform state, as an encoded `workspace::Workspace`.
    StoreWorkspace { from: ExecutorProcess, run: RunId, workspace: Vec<u8> },
    /// From a follower: reports its configuration files, as a JSON [`crate::registry::FilesReport`]. The reply
    /// describes which changes took effect.
    ReportFiles { report: Vec<u8> },
    /// From an executor: the module outputs of a successful apply, as JSON. Stored together with the run's result.
    Outputs { from: ExecutorProcess, run: RunId, outputs: Vec<u8> },
    /// From an executor: the plan that an inspection generated. The run's result follows.
    Inspected { from: ExecutorProcess, run: RunId, changes_present: bool, text: String },
    /// From any agent: reports runs that lost their leader. The reply is [`Reply::Kill`].
    Detached { agent: MemberId, runs: Vec<DetachedRun> },
    /// From an executor: the listening processes that the attempt left behind. Stored together with the run's result.
    KilledListeners { from: ExecutorProcess, run: RunId, listeners: Vec<String> },
    /// From an executor: the resources in the state after a successful apply. Sent once, and may be lost.
    AppliedResources { from: ExecutorProcess, run: RunId, resources: Vec<ResourceId> },
    /// From the leader to any agent: requests the state that this run could not save, from byte `offset`. The reply is
    /// [`Reply::UnsavedState`], or `Rejected` without such a file.
    ReadUnsavedState { task: TaskName, run: RunId, offset: u64 },
    /// From the leader to any agent: this run's unsaved state must not be pushed anymore. Sent once, and may be lost.
    SetAsideUnsavedState { task: TaskName, run: RunId },
    /// From the leader: cancels a run.
    Cancel { run: RunId, reason: CancelReason, grace: Option<Duration> },
    /// From an executor: the finishing attempt did not succeed, and Terraform began no change. Sent once, and may be lost.
    /// Needs cluster version 14.
    NothingChanged { from: ExecutorProcess, run: RunId, attempt: u32 },
}

/// The response to a `Call`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "each variant's documentation covers its fields")]
pub enum Reply {
    /// To [`Call::Poll`] and [`Call::Begin`]: `runs` may continue for `lease_remaining` plus `adoption_window`. The
    /// leader has not yet decided on the runs in `undecided`.
    Grant {
        epoch: Epoch,
        lease_remaining: Duration,
        adoption_window: Duration,
        runs: Vec<RunId>,
        undecided: Vec<RunId>,
    },
    /// To [`Call::Log`]: the leader has this many bytes of the log.
    LogOffset(u64),
    /// To [`Call::ApprovedPlan`]: the encoded plan and its approver, or `None` if there is no approved plan.
    Plan(Option<(Vec<u8>, String)>),
    /// The request succeeded.
    Done,
    /// The request was rejected, for this reason.
    Rejected(String),
    /// This agent is not the leader.
    NotLeader,
    /// To revision requests: the revision metadata as JSON, and the encoded [`crate::revision::RevisionContent`].
    Revision(Option<Vec<u8>>, Option<Vec<u8>>),
    /// The named task already owns the URL that [`Call::StoreWorkspace`] claims.
    UrlOwnedBy(String),
    /// To [`Call::Revision`]: the task must wait for this reason, so the run stops without failing.
    Postponed(String),
    /// To [`Call::Detached`]: the exits are stored. These runs must be killed, because their tasks no longer wait for
    /// them.
    Kill(Vec<RunId>),
    /// To [`Call::ReadUnsavedState`]: the file's `workspace::unsaved::UnsavedOrigin` as JSON, and its next bytes. There are
    /// none at the end of the file.
    UnsavedState { origin: Vec<u8>, chunk: Vec<u8> },
}
