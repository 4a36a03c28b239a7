//! The state machine's output queue and active alarms.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Message, Round};
use quorate_proto::{BlobHash, MemberId};

use crate::Now;
use crate::consul_witness::Request;
use crate::durable::Change;
use crate::output::{Event, Ticket, WriteId};

/// The requests of this state machine; the router turns them into `cluster::Output`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message.
    Send {
        /// The peer's gossip address.
        to: SocketAddr,
        /// The control message to send.
        message: Message,
    },
    /// Store, then call `handle_persisted`.
    Persist {
        /// The request ID.
        ticket: Ticket,
        /// The changes to store.
        changes: Vec<Change>,
    },
    /// Fetch a blob from a peer, then call `handle_blob` or `handle_blob_failed`.
    Fetch {
        /// The hash of the blob.
        hash: BlobHash,
        /// The length in bytes.
        len: u32,
        /// The gossip address of the peer.
        from: SocketAddr,
    },
    /// Delete a blob that no register references.
    DropBlob {
        /// The hash of the blob.
        hash: BlobHash,
    },
    /// Query the Consul witness, then call `handle_consul_witness`. A new request supersedes the previous one.
    QueryWitness {
        /// The request ID.
        id: u64,
        /// The operation to perform on the witness.
        request: Request,
    },
    /// Report an event.
    Event(Event),
}

/// How long an alarm about another agent is shown after its last cause. Clocks are compared once a minute.
const ALARM_TTL: Duration = Duration::from_mins(2);

/// The state machine's outputs and alarms, and its round and write ID counters.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outputs {
    /// The pending outputs, in the order in which the driver consumes them.
    pub(crate) queue: VecDeque<Output>,
    /// Whether `Event::Fatal` was emitted. No output follows it.
    pub(crate) has_fatal_error: bool,
    pub(crate) last_round: Round,
    pub(crate) next_write: u64,
    /// The active alarms by key.
    pub(crate) alarms: BTreeMap<String, String>,
    /// Expiry times by key, for alarms whose cause can clear without a message.
    pub(crate) alarm_expiry: BTreeMap<String, Duration>,
}

impl Outputs {
    pub(crate) fn new(last_round: Round) -> Self {
        Self { last_round, ..Self::default() }
    }

    pub(crate) fn next_round(&mut self) -> Round {
        self.last_round.0 += 1;
        self.last_round
    }

    pub(crate) fn next_write(&mut self) -> WriteId {
        let id = WriteId(self.next_write);
        self.next_write += 1;
        id
    }

    pub(crate) fn push(&mut self, output: Output) {
        if !self.has_fatal_error {
            self.queue.push_back(output);
        }
    }

    pub(crate) fn event(&mut self, event: Event) {
        let is_fatal = matches!(event, Event::Fatal { .. });
        self.push(Output::Event(event));
        self.has_fatal_error |= is_fatal;
    }

    pub(crate) fn alarm(&mut self, key: &str, text: String) {
        if self.alarms.insert(key.to_owned(), text.clone()).as_ref() != Some(&text) {
            self.event(Event::Alarm { text });
        }
    }

    /// Raises an expiring alarm about another agent, which may disappear silently. Each further message from that agent
    /// refreshes the alarm.
    pub(crate) fn expiring_alarm(&mut self, key: &str, text: String, now: Now) {
        self.alarm_expiry.insert(key.to_owned(), now.mono + ALARM_TTL);
        self.alarm(key, text);
    }

    /// Clears the alarm whose key is `prefix` plus the ID. Called for every message, usually with no alarm active.
    pub(crate) fn clear_alarm_about(&mut self, prefix: &str, id: &MemberId) {
        if !self.alarms.is_empty() {
            self.clear_alarm(&format!("{prefix}{id}"));
        }
    }

    #[inline]
    pub(crate) fn clear_alarm(&mut self, key: &str) {
        if !self.alarms.is_empty() {
            self.alarms.remove(key);
            self.alarm_expiry.remove(key);
        }
    }

    pub(crate) fn poll_alarm_timeout(&self) -> Option<(Duration, &'static str)> {
        self.alarm_expiry.values().min().map(|at| (*at, "an alarm ends"))
    }

    pub(crate) fn expire_alarms(&mut self, now: Now) {
        let Self { alarms, alarm_expiry, .. } = self;
        if alarm_expiry.is_empty() {
            return;
        }
        alarm_expiry.retain(|key, expires_at| {
            let is_active = *expires_at > now.mono;
            if !is_active {
                alarms.remove(key);
            }
            is_active
        });
    }
}
