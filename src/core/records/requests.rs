//! Persisted operator requests to run a task, cancel a run, or step down.

use chrono::{DateTime, Local, TimeZone};
use serde::{Deserialize, Serialize};

use crate::access::Caller;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{CancelledRun, Cancelling, RunId};

/// An acknowledged request for a run that has not finished. Encoded as an eight-byte ticket followed by the caller's
/// name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunRequest {
    /// The request ID, which the `task` module calls a ticket.
    pub ticket: u64,
    /// The requester. Not stored under cluster version 1.
    pub by: Option<String>,
}

impl RunRequest {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.ticket.to_be_bytes(), self.by.as_deref().unwrap_or_default().as_bytes()].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Self {
        let Some((ticket, by)) = value.split_first_chunk() else { return Self { ticket: 0, by: None } };
        let by = std::str::from_utf8(by).ok().filter(|by| !by.is_empty()).map(str::to_owned);
        Self { ticket: u64::from_be_bytes(*ticket), by }
    }
}

/// A record of a canceled run. In effect while that run is the latest in the journal, or if it was canceled before
/// being journaled. Deleted only when reloading or enabling the task triggers it again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cancellation {
    run: RunId,
    /// The previous run, which stays in the journal until the canceled run replaces it.
    before: Option<RunId>,
    epoch: u64,
    trigger: String,
    /// The run's start time, in Unix microseconds.
    began: i64,
    /// The cancellation time, in Unix microseconds.
    at: i64,
    by: Requester,
    /// A human-readable reason.
    text: String,
    /// [`CancelledRun::watched`]
    watched: [u8; 32],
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
    pub fn new(cancelling: &Cancelling, by: Caller) -> Self {
        let event = &cancelling.event;
        let identity = (!by.identity.is_anonymous()).then(|| by.identity.to_string());
        Self {
            run: event.id,
            before: cancelling.previous_run,
            epoch: event.epoch,
            trigger: event.trigger.clone(),
            began: event.start_time.timestamp_micros(),
            at: event.end_time.timestamp_micros(),
            by: Requester { address: by.address, agent: by.agent, identity },
            text: event.error.clone().unwrap_or_default(),
            watched: cancelling.watched,
            queued: cancelling.queued.is_some(),
        }
    }

    /// Returns the canceled run, unless a later run superseded it. `latest_run` comes from the journal.
    pub fn into_cancelled_run(self, newest: Option<RunId>) -> Option<CancelledRun> {
        (newest == Some(self.run) || newest == self.before).then(|| CancelledRun {
            event: RunEvent {
                end_time: from_unix_micros(self.at),
                error: Some(self.text),
                ..RunEvent::new(self.run, RunResult::Cancelled, &self.trigger, self.epoch, from_unix_micros(self.began))
            },
            watched: self.watched,
            queued: self.queued,
        })
    }
}

fn from_unix_micros(micros: i64) -> DateTime<Local> {
    Local.timestamp_micros(micros).single().unwrap_or_default()
}

/// A request for a leader to step down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppedDown {
    /// The leader's member ID.
    pub member: String,
    /// The time of the request, in Unix seconds.
    pub at: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requester_is_read_back_and_is_absent_in_older_records() {
        let request = RunRequest { ticket: 7, by: Some("token 1f2e".to_owned()) };
        assert_eq!(RunRequest::decode(&request.encode()), request);
        for value in [&7_u64.to_be_bytes()[..], b"short", &[0xff; 12]] {
            assert_eq!(RunRequest::decode(value).by, None);
        }
    }

    /// Whether the cancellation of `run` is in effect if `newest` is the latest run in the journal.
    fn counts(run: u128, before: Option<u128>, newest: Option<u128>) -> bool {
        let record = Cancellation {
            run: RunId::from_u128(run),
            before: before.map(RunId::from_u128),
            epoch: 1,
            trigger: "request".to_owned(),
            began: 1,
            at: 2,
            by: Requester { address: "127.0.0.1:1".to_owned(), agent: "a1".to_owned(), identity: None },
            text: "cancelled by somebody".to_owned(),
            watched: [7; 32],
            queued: false,
        };
        record
            .into_cancelled_run(newest.map(RunId::from_u128))
            .is_some_and(|found| found.event.outcome() == "cancelled")
    }

    #[test]
    fn a_cancelled_run_counts_until_another_has_followed_it() {
        assert!(counts(2, Some(1), Some(2)), "it is the newest");
        assert!(counts(2, Some(1), Some(1)), "it never came into the journal");
        assert!(counts(2, None, None), "nor did any before it");
        assert!(!counts(2, Some(1), Some(3)), "another one ran after it");
        assert!(!counts(2, Some(1), None));
    }
}
