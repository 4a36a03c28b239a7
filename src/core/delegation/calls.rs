//! The messages between leader and executor. The leader's own runs use the same ones to reach its coordinator.

use std::time::Duration;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{BootNonce, Epoch, MemberId};

use super::RemoteAttempt;
use super::exits::DetachedRun;
use crate::definition::Fingerprint;
use crate::revision::RevisionId;
use crate::task::resource_changes::ResourceChanges;
use crate::task::{Outcome, RunId, TaskName};

/// The process that sends the request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ExecutorProcess {
    /// The member.
    pub id: MemberId,
    /// Its process.
    pub boot: BootNonce,
}

/// A run that an executor asks about.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunQuery {
    /// The run.
    pub run: RunId,
    /// Its task.
    pub task: TaskName,
    /// The epoch under which it runs now.
    pub epoch: Epoch,
    /// Its trigger, as in [`crate::task::Trigger`].
    pub trigger: String,
    /// When it was decided, in microseconds since 1970.
    pub began: i64,
    /// 0, or the number of the retry.
    pub attempt: u32,
    /// The time between SIGINT and SIGKILL.
    pub grace: Duration,
    /// The run has got its first authority.
    pub begun: bool,
    /// The tickets of the requests that this run fulfils.
    pub tickets: Vec<u64>,
    /// Its progress: the step, finished changes, planned changes.
    pub progress: Option<(String, u64, u64)>,
}

impl ExecutorProcess {
    /// An attempt of a run that this process executes.
    pub fn attempt(&self, run: RunId, number: u32) -> RemoteAttempt {
        RemoteAttempt { run, number, executor: self.id.clone(), boot: self.boot }
    }
}

/// The end of a run at its executor.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunEnd {
    /// How it ended.
    pub outcome: WireOutcome,
    /// The fingerprint of its inputs, if that is known.
    pub fingerprint: Option<Fingerprint>,
    /// It did something, or would have without an error of its own.
    pub counts: bool,
    /// It is unknown what the run did, so the task runs again even if nothing has changed.
    pub interrupted: bool,
    /// The exit code of its last process, if that was not stopped or killed.
    pub exit_code: Option<i32>,
}

impl RunEnd {
    /// The end of a run of which nothing has begun. The reason is for people.
    pub fn not_begun(why: String) -> Self {
        let outcome = WireOutcome::Interrupted(why);
        Self { outcome, fingerprint: None, counts: false, interrupted: false, exit_code: None }
    }
}

/// [`Outcome`] in the form of the messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "the variants are those of `Outcome`")]
pub enum WireOutcome {
    Success,
    Unchanged,
    Planned(String),
    Drifted(String),
    Failure(String),
    Interrupted(String),
    Cancelled(String),
    TimedOut(String),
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
    fn from(ended: WireOutcome) -> Self {
        match ended {
            WireOutcome::Success => Self::Success,
            WireOutcome::Unchanged => Self::Unchanged,
            WireOutcome::Planned(text) => Self::Planned(text),
            WireOutcome::Drifted(text) => Self::Drifted(text),
            WireOutcome::Failure(text) => Self::Failure(text),
            WireOutcome::Interrupted(text) => Self::Interrupted(text),
            WireOutcome::Cancelled(text) => Self::Cancelled(text),
            WireOutcome::TimedOut(text) => Self::TimedOut(text),
        }
    }
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "the text of each variant explains its fields")]
pub enum Call {
    /// Executor: I am available and execute these runs. How long may they go on?
    Ask { from: ExecutorProcess, labels: Vec<(String, String)>, capacity: u32, runs: Vec<RunQuery> },
    /// Executor: everything is ready. Enter this run into the journal and give me authority.
    Begin { from: ExecutorProcess, run: RunId, attempt: u32 },
    /// Executor: nothing of this attempt is left. The answer is `Done` when a majority has stored the end.
    Ended { from: ExecutorProcess, run: RunId, attempt: u32, end: RunEnd },
    /// Executor: this is the next part of the log of this run, from byte `at` to byte `next`.
    Log { from: ExecutorProcess, run: RunId, at: u64, next: u64, text: String },
    /// Executor: store this plan, which waits for a person. The plan is [`crate::records::plans::PlanRecord`], encoded.
    KeepPlan { from: ExecutorProcess, run: RunId, plan: Vec<u8> },
    /// Executor: the waiting plan was applied or replaced.
    ForgetPlan { from: ExecutorProcess, run: RunId },
    /// Executor: send the approved plan that this run must apply.
    ApprovedPlan { from: ExecutorProcess, run: RunId },
    /// Leader: execute this run. The start is `StartRecord` as JSON.
    Assign { epoch: Epoch, leader: MemberId, start: Vec<u8> },
    /// Leader: end this run.
    Cancel { run: RunId, by: String, grace: Option<Duration> },
    /// Executor: which revision does this run use? The answer is `Done` if it has none.
    /// With `takes_edits` the changes of the leader's copy count.
    Revision { from: ExecutorProcess, run: RunId, takes_edits: bool },
    /// Executor: send the content of this revision.
    RevisionContent { from: ExecutorProcess, run: RunId, id: RevisionId },
    /// Executor: the draft of the revision `base` is valid, and this is its final form. Store it.
    KeepRevision { from: ExecutorProcess, run: RunId, base: Option<RevisionId>, revision: Vec<u8>, content: Vec<u8> },
    /// Leader of release 0.2, to any agent: what is your copy of this task?
    OwnCopy { task: TaskName },
    /// Leader, to any agent: send what the last run of this task has left in its directory.
    LastUsed { task: TaskName },
    /// Executor: the attempt that is ending has changed these resources. It is sent once, and may be lost.
    Changes { from: ExecutorProcess, run: RunId, changes: ResourceChanges },
    /// Executor: store where the state of this run lives. The record is a `workspace::Workspace`, encoded.
    KeepWorkspace { from: ExecutorProcess, run: RunId, workspace: Vec<u8> },
    /// Follower: these are my files, a [`crate::roster::FilesReport`] as JSON. The answer describes what has counted.
    Files { report: Vec<u8> },
    /// Executor: the apply has succeeded. These are the outputs of its module, as JSON. Store them with the end.
    Outputs { from: ExecutorProcess, run: RunId, outputs: Vec<u8> },
    /// Executor: the inspection has made this plan. Its end follows.
    Inspected { from: ExecutorProcess, run: RunId, changes_present: bool, text: String },
    /// Any agent: these runs have lost their leader. The answer is [`Reply::Kill`].
    Detached { agent: MemberId, runs: Vec<DetachedRun> },
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[expect(missing_docs, reason = "the text of each variant explains its fields")]
pub enum Reply {
    /// To [`Call::Ask`] and [`Call::Begin`]: the remaining lease. `runs` may go on for this time and `keep` more; the
    /// leader has not decided about `undecided` yet.
    Authority { epoch: Epoch, left: Duration, keep: Duration, runs: Vec<RunId>, undecided: Vec<RunId> },
    /// To [`Call::Log`]: the leader has this many bytes of the log.
    Have(u64),
    /// To [`Call::ApprovedPlan`]: the encoded plan, and who approved it; `None`: there is none.
    Plan(Option<(Vec<u8>, String)>),
    /// Done.
    Done,
    /// The request is refused, for this reason.
    Refused(String),
    /// This agent does not lead.
    NotLeading,
    /// To the calls about revisions: the description as JSON, and the encoded [`crate::revision::RevisionContent`].
    Revision(Option<Vec<u8>>, Option<Vec<u8>>),
    /// This other task owns the URL that [`Call::KeepWorkspace`] claims. Agents that do not know this reply claim none.
    UrlOwnedBy(String),
    /// To [`Call::Revision`]: the task must wait, for this reason, so the run ends without having failed. An executor of
    /// release 0.3 cannot read this, and keeps asking.
    Postponed(String),
    /// To [`Call::Detached`]: the exits are stored. These runs must be killed, because their tasks no longer wait for them.
    Kill(Vec<RunId>),
}
