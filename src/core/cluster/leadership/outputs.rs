//! The outputs of the machine in order: durable changes, everything that waits for them, messages and events (R2, R4).

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Header, Message, Round};
use quorate_proto::{BlobHash, MemberId};

use super::{AfterPersist, Leadership, Rule};
use crate::cluster::Now;
use crate::cluster::durable::Change;
use crate::cluster::output::{Event, Ticket, WriteId};
use crate::cluster::tiebreaker::Request;

/// The requests of this state machine; the router turns them into `cluster::Output`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message.
    Send {
        /// The peer's gossip address.
        to: SocketAddr,
        /// The message.
        message: Message,
    },
    /// Store, then call `handle_persisted`.
    Persist {
        /// The number of the request.
        ticket: Ticket,
        /// The changes to store.
        changes: Vec<Change>,
    },
    /// Fetch these contents from a peer, then call `handle_blob` or `handle_blob_failed`.
    Fetch {
        /// The hash of the contents.
        hash: BlobHash,
        /// The length in bytes.
        len: u32,
        /// The gossip address of the peer.
        from: SocketAddr,
    },
    /// No register uses these contents any more.
    DropBlob {
        /// The hash of the contents.
        hash: BlobHash,
    },
    /// Ask the witness in Consul, then call `handle_tiebreaker`. The newest request replaces the one before.
    Ask {
        /// The number of the request.
        id: u64,
        /// The request.
        request: Request,
    },
    /// Report an event.
    Event(Event),
}

/// How long an alarm about another agent is shown after its last cause. Clocks are compared once a minute.
const ALARM_TTL: Duration = Duration::from_mins(2);

/// The machine's outputs and alarms, and the numbers of its messages and writes.
#[derive(Debug, Clone, Default)]
pub(super) struct Outputs {
    /// The driver takes them in this order.
    pub(super) queue: VecDeque<Output>,
    /// `Event::Fatal` was sent. Nothing follows it.
    pub(super) ended: bool,
    pub(super) last_round: Round,
    pub(super) next_write: u64,
    /// The present alarms by their keys.
    pub(super) alarms: BTreeMap<String, String>,
    /// When alarms end whose cause can end without a message, by their keys.
    pub(super) ends: BTreeMap<String, Duration>,
}

impl Outputs {
    pub(super) fn new(last_round: Round) -> Self {
        Self { last_round, ..Self::default() }
    }

    pub(super) fn next_round(&mut self) -> Round {
        self.last_round.0 += 1;
        self.last_round
    }

    pub(super) fn next_write(&mut self) -> WriteId {
        let id = WriteId(self.next_write);
        self.next_write += 1;
        id
    }

    pub(super) fn poll_alarm_timeout(&self) -> Option<(Duration, &'static str)> {
        self.ends.values().min().map(|at| (*at, "an alarm ends"))
    }

    pub(super) fn end_alarms(&mut self, now: Now) {
        let Self { alarms, ends, .. } = self;
        if ends.is_empty() {
            return;
        }
        ends.retain(|key, end| {
            let goes_on = *end > now.mono;
            if !goes_on {
                alarms.remove(key);
            }
            goes_on
        });
    }
}

impl Leadership {
    /// Stores changes. The steps in `after` follow when they are on disk.
    pub(super) fn persist(&mut self, changes: Vec<Change>, after: Vec<AfterPersist>, now: Now) {
        let (early, after): (Vec<_>, Vec<_>) = after.into_iter().partition(|after| !self.must_wait(after));
        for after in early {
            self.handle_after(after, now);
        }
        if changes.is_empty() {
            // There is nothing new to store, but the changes that are repeated may not be on disk yet.
            if let Some(newest) = self.storage.disk.after_newest() {
                newest.extend(after);
            } else {
                for after in after {
                    self.handle_after(after, now);
                }
            }
            return;
        }
        let ticket = self.storage.disk.request(after, now);
        self.output(Output::Persist { ticket, changes });
    }

    /// R2 and R4: every step waits, unless the simulator has removed the rule.
    pub(super) fn must_wait(&self, after: &AfterPersist) -> bool {
        self.settings.rules.keep(match after {
            AfterPersist::Promised(_) | AfterPersist::Grant { .. } => Rule::PromiseIsDurable,
            AfterPersist::Claim(_) => Rule::OwnPromiseFirst,
            AfterPersist::Ack { .. } | AfterPersist::OwnAck { .. } | AfterPersist::CaughtUp { .. } => {
                Rule::WriteIsDurable
            }
            AfterPersist::Accepted | AfterPersist::Formed | AfterPersist::Replaced => return true,
        })
    }

    pub(super) fn handle_after(&mut self, after: AfterPersist, now: Now) {
        match after {
            AfterPersist::Promised(number) => self.acceptor.handle_durable(number),
            AfterPersist::Grant { to, claimant, epoch, round, asked } => {
                self.grant(to, &claimant, epoch, round, asked, now);
            }
            AfterPersist::Claim(epoch) => self.send_claim_first(epoch, now),
            AfterPersist::Ack { to, epoch, seq } => {
                self.acceptor.handle_applied(epoch, seq);
                self.send(to, Body::Ack { epoch, seq });
            }
            AfterPersist::CaughtUp { epoch, upto } => self.acceptor.handle_caught_up(epoch, upto),
            AfterPersist::OwnAck { epoch, seq } => {
                self.acceptor.handle_applied(epoch, seq);
                self.handle_own_ack(epoch, seq, now);
            }
            AfterPersist::Accepted => self.handle_accepted(now),
            AfterPersist::Formed => self.handle_formed_durable(),
            AfterPersist::Replaced => self.stop_if_replaced(),
        }
    }

    /// The step that follows when the newest promise is on disk.
    pub(super) fn promised(&self) -> AfterPersist {
        AfterPersist::Promised(self.acceptor.promise_number())
    }

    pub(super) fn header(&self) -> Header {
        Header {
            cluster: self.acceptor.durable.cluster,
            from: self.me.clone(),
            voters: self.acceptor.voters_stamp(),
            commits: self.storage.disk.commits,
        }
    }

    pub(super) fn send(&mut self, to: SocketAddr, body: Body) {
        let message = Message { header: self.header(), body };
        self.output(Output::Send { to, message });
    }

    pub(super) fn event(&mut self, event: Event) {
        let last = matches!(event, Event::Fatal { .. });
        self.output(Output::Event(event));
        self.outputs.ended |= last;
    }

    pub(super) fn output(&mut self, output: Output) {
        if !self.outputs.ended {
            self.outputs.queue.push_back(output);
        }
    }

    pub(super) fn alarm(&mut self, key: &str, text: String) {
        if self.outputs.alarms.insert(key.to_owned(), text.clone()).as_ref() != Some(&text) {
            self.event(Event::Alarm { text });
        }
    }

    /// An alarm about another agent, which may be gone without a word. Every further message of that agent repeats it.
    pub(super) fn passing_alarm(&mut self, key: &str, text: String, now: Now) {
        self.outputs.ends.insert(key.to_owned(), now.mono + ALARM_TTL);
        self.alarm(key, text);
    }

    /// Clears the alarm whose key is `prefix` and the id. Every message leads here, and usually there is no alarm.
    pub(super) fn clear_alarm_about(&mut self, prefix: &str, id: &MemberId) {
        if !self.outputs.alarms.is_empty() {
            self.clear_alarm(&format!("{prefix}{id}"));
        }
    }

    #[inline]
    pub(super) fn clear_alarm(&mut self, key: &str) {
        if !self.outputs.alarms.is_empty() {
            self.outputs.alarms.remove(key);
            self.outputs.ends.remove(key);
        }
    }
}
