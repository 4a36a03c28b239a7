//! Persisted operator requests to run a task, cancel a run, or step down.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::access::Caller;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{CancelledRun, PendingCancellation, RunId};

/// An acknowledged request for a run that has not finished. Encoded as an eight-byte ticket followed by the caller's
/// name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunRequest {
    /// The request ID, which the `task` module calls a ticket.
    pub ticket: u64,
    /// The requester. Not stored under cluster version 1.
    pub requested_by: Option<String>,
}

impl RunRequest {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.ticket.to_be_bytes(), self.requested_by.as_deref().unwrap_or_default().as_bytes()].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Self {
        let Some((ticket, name_bytes)) = value.split_first_chunk() else {
            return Self { ticket: 0, requested_by: None };
        };
        let requested_by =
            std::str::from_utf8(name_bytes).ok().filter(|requested_by| !requested_by.is_empty()).map(str::to_owned);
        Self { ticket: u64::from_be_bytes(*ticket), requested_by }
    }
}

/// A record of a canceled run. In effect while that run is the latest in the journal, or if it was canceled before
/// being journaled. Deleted only when reloading or enabling the task triggers it again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cancellation {
    run: RunId,
    /// The previous run, which stays in the journal until the canceled run replaces it.
    #[serde(rename = "before")]
    previous_run: Option<RunId>,
    epoch: u64,
    trigger: String,
    /// The run's start time, in Unix microseconds.
    #[serde(rename = "began")]
    started_at: i64,
    /// The cancellation time, in Unix microseconds.
    #[serde(rename = "at")]
    cancelled_at: i64,
    by: Requester,
    /// A human-readable reason.
    text: String,
    /// [`CancelledRun::watched_data_hash`]
    #[serde(rename = "watched")]
    watched_hash: [u8; 32],
    queued: bool,
}

/// The caller, in the stored form.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Requester {
    address: String,
    agent: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
}

impl Cancellation {
    /// Records that `caller` is canceling a run.
    pub fn new(cancelling: &PendingCancellation, caller: Caller) -> Self {
        let event = &cancelling.event;
        let identity = (!caller.identity.is_anonymous()).then(|| caller.identity.to_string());
        Self {
            run: event.id,
            previous_run: cancelling.previous_run,
            epoch: event.epoch,
            trigger: event.trigger.clone(),
            started_at: event.start_time.as_microsecond(),
            cancelled_at: event.end_time.as_microsecond(),
            by: Requester { address: caller.address, agent: caller.agent, identity },
            text: event.error.clone().unwrap_or_default(),
            watched_hash: cancelling.watched_data_hash,
            queued: cancelling.queued_trigger.is_some(),
        }
    }

    /// Returns the canceled run, unless a later run superseded it. `latest_run` comes from the journal.
    pub fn into_cancelled_run(self, latest_run: Option<RunId>) -> Option<CancelledRun> {
        (latest_run == Some(self.run) || latest_run == self.previous_run).then(|| CancelledRun {
            event: RunEvent {
                end_time: from_unix_micros(self.cancelled_at),
                error: Some(self.text),
                ..RunEvent::new(
                    self.run,
                    RunResult::Cancelled,
                    &self.trigger,
                    self.epoch,
                    from_unix_micros(self.started_at),
                )
            },
            watched_data_hash: self.watched_hash,
            has_queued_trigger: self.queued,
        })
    }
}

fn from_unix_micros(micros: i64) -> Timestamp {
    Timestamp::from_microsecond(micros).unwrap_or_default()
}

/// A request for a leader to step down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDownRecord {
    /// The leader's member ID.
    pub member: String,
    /// The time of the request, in Unix seconds.
    pub at: i64,
    /// The voter that the operator chose, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requester_is_read_back_and_is_absent_in_older_records() {
        let request = RunRequest { ticket: 7, requested_by: Some("token 1f2e".to_owned()) };
        assert_eq!(RunRequest::decode(&request.encode()), request);
        for value in [&7_u64.to_be_bytes()[..], b"short", &[0xff; 12]] {
            assert_eq!(RunRequest::decode(value).requested_by, None);
        }
    }

    /// Whether the cancellation of `run` is in effect if `newest` is the latest run in the journal.
    fn counts(run: u128, before: Option<u128>, newest: Option<u128>) -> bool {
        let record = Cancellation {
            run: RunId::from_u128(run),
            previous_run: before.map(RunId::from_u128),
            epoch: 1,
            trigger: "request".to_owned(),
            started_at: 1,
            cancelled_at: 2,
            by: Requester { address: "127.0.0.1:1".to_owned(), agent: "a1".to_owned(), identity: None },
            text: "cancelled by somebody".to_owned(),
            watched_hash: [7; 32],
            queued: false,
        };
        record
            .into_cancelled_run(newest.map(RunId::from_u128))
            .is_some_and(|found| found.event.outcome() == "cancelled")
    }

    #[test]
    fn a_cancellation_applies_until_a_later_run_starts() {
        assert!(counts(2, Some(1), Some(2)), "it is the newest");
        assert!(counts(2, Some(1), Some(1)), "it never came into the journal");
        assert!(counts(2, None, None), "nor did any before it");
        assert!(!counts(2, Some(1), Some(3)), "another one ran after it");
        assert!(!counts(2, Some(1), None));
    }
}
