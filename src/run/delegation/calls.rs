//! The messages between leader and executor.

use std::time::Duration;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{BootNonce, Epoch, MemberId, codec};
use uuid::Uuid;

use crate::delegation::Attempt;
use crate::peer::api_request::{ApiRequest, ApiResponse};
use crate::peer::caller::Caller;
use crate::peer::control::RUNS_PATH;
use crate::task::report::Progress;
use crate::task::{Fingerprint, Outcome};

/// The process that sends the request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct ExecutorProcess {
    pub(crate) id: MemberId,
    pub(crate) boot: BootNonce,
}

/// A run that an executor asks about.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct RunQuery {
    pub(crate) run: [u8; 16],
    pub(crate) task: String,
    /// The epoch under which it runs now.
    pub(crate) epoch: Epoch,
    /// Its trigger, as in [`crate::task::Trigger`].
    pub(crate) trigger: String,
    /// When it was decided, in microseconds since 1970.
    pub(crate) began: i64,
    /// 0, or the number of the retry.
    pub(crate) attempt: u32,
    /// The time between SIGINT and SIGKILL.
    pub(crate) grace: Duration,
    /// The run has got its first authority.
    pub(crate) begun: bool,
    /// The tickets of the requests that this run fulfils.
    pub(crate) tickets: Vec<u64>,
    /// Its progress: the step, finished changes, planned changes.
    pub(crate) progress: Option<(String, u64, u64)>,
}

impl ExecutorProcess {
    /// An attempt of a run that this process executes.
    pub(crate) fn attempt(&self, run: Uuid, number: u32) -> Attempt {
        Attempt { run, number, executor: self.id.clone(), boot: self.boot }
    }
}

/// The end of a run at its executor.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct RunEnd {
    pub(crate) outcome: WireOutcome,
    pub(crate) fingerprint: Option<Fingerprint>,
    /// It did something, or would have without an error of its own.
    pub(crate) counts: bool,
    /// It is unknown what the run did, so the task runs again even if nothing has changed.
    pub(crate) interrupted: bool,
    /// The exit code of its last process, if that was not stopped or killed.
    pub(crate) exit_code: Option<i32>,
}

/// [`Outcome`] in the form of the messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) enum WireOutcome {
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
pub(crate) enum Call {
    /// Executor: I am available and execute these runs. How long may they go on?
    Ask { from: ExecutorProcess, labels: Vec<(String, String)>, capacity: u32, runs: Vec<RunQuery> },
    /// Executor: everything is ready. Enter this run into the journal and give me authority.
    Begin { from: ExecutorProcess, run: [u8; 16], attempt: u32 },
    /// Executor: nothing of this attempt is left. The answer is `Done` when a majority has stored the end.
    Ended { from: ExecutorProcess, run: [u8; 16], attempt: u32, end: RunEnd },
    /// Executor: this is the next part of the log of this run, from byte `at` to byte `next`.
    Log { from: ExecutorProcess, run: [u8; 16], at: u64, next: u64, text: String },
    /// Executor: store this plan, which waits for a person. The plan is [`crate::run::plans::Record`], encoded.
    KeepPlan { from: ExecutorProcess, run: [u8; 16], plan: Vec<u8> },
    /// Executor: the waiting plan was applied or replaced.
    ForgetPlan { from: ExecutorProcess, run: [u8; 16] },
    /// Executor: send the approved plan that this run must apply.
    ApprovedPlan { from: ExecutorProcess, run: [u8; 16] },
    /// Leader: execute this run. The start is [`super::start::StartRecord`] as JSON.
    Assign { epoch: Epoch, leader: MemberId, start: Vec<u8> },
    /// Leader: end this run.
    Cancel { run: [u8; 16], by: String, grace: Option<Duration> },
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) enum Reply {
    /// To [`Call::Ask`] and [`Call::Begin`]: the remaining lease. `runs` may go on for this time and `keep` more; the
    /// leader has not decided about `undecided` yet.
    Authority { epoch: Epoch, left: Duration, keep: Duration, runs: Vec<[u8; 16]>, undecided: Vec<[u8; 16]> },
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
}

impl Call {
    /// Encodes the request.
    pub(super) fn request(&self, me: &MemberId) -> ApiRequest {
        ApiRequest {
            method: "POST".to_owned(),
            target: RUNS_PATH.to_owned(),
            body: codec::encode(self).unwrap_or_default(),
            request_id: String::new(),
            caller: Caller::member(me),
        }
    }
}

impl Reply {
    /// Encodes the answer.
    pub(super) fn response(&self) -> ApiResponse {
        let body = codec::encode(self).unwrap_or_default();
        ApiResponse { status: 200, content_type: "application/octet-stream".to_owned(), body }
    }

    /// Decodes an answer. `None`: another version answers differently, or not at all.
    pub(super) fn read(response: &ApiResponse) -> Option<Self> {
        if response.status == 200 { codec::decode_frame(&response.body).ok() } else { None }
    }
}

/// The progress of a run in a message.
pub(super) fn progress_out(progress: Progress) -> (String, u64, u64) {
    (progress.step.to_owned(), progress.done, progress.total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_survive_encoding() {
        let from = ExecutorProcess { id: MemberId::new("a2").unwrap(), boot: BootNonce([1; 16]) };
        let outcome = WireOutcome::Failure("x".to_owned());
        let end = RunEnd { outcome, fingerprint: None, counts: true, interrupted: false, exit_code: Some(3) };
        let call = Call::Ended { from, run: [7; 16], attempt: 1, end };
        let request = call.request(&MemberId::new("a2").unwrap());
        assert_eq!(codec::decode_frame::<Call>(&request.body).unwrap(), call);
        let reply = Reply::Authority {
            epoch: Epoch(3),
            left: Duration::from_millis(700),
            keep: Duration::from_secs(2),
            runs: vec![[7; 16]],
            undecided: Vec::new(),
        };
        assert_eq!(Reply::read(&reply.response()), Some(reply));
        let other = ApiResponse { status: 404, content_type: String::new(), body: Vec::new() };
        assert_eq!(Reply::read(&other), None);
        for outcome in [Outcome::Success, Outcome::Unchanged, Outcome::TimedOut("t".to_owned())] {
            assert_eq!(Outcome::from(WireOutcome::from(outcome.clone())), outcome);
        }
    }
}
