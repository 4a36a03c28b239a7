//! Early lease termination, announced by the holder or its guardian (R16).
//!
//! There are two messages. *Lease ended* means that the holder has stopped acting, but its runs may still be
//! terminating. *Release* means that its runs have also exited. Both free the voters' leases; only a release ends the
//! wait for unfinished runs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Message, Process};
use quorate_proto::{Epoch, MemberId};

use super::succession::Succession;
use crate::Now;
use crate::leadership::node::Node;
use crate::output::Event;

/// How many times a release is sent. It is not acknowledged, since the other side may be gone.
const RELEASE_TRANSMISSIONS: u8 = 3;

/// The maximum number of released epochs to retain.
const RELEASED_MAX: usize = 64;

/// Why a leader's lease ended before it expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseReason {
    /// The leader's process exited.
    ProcessExited,
    /// The leader shut down and chose a successor.
    Stopped,
    /// The leader transferred leadership and keeps running.
    Transferred,
    /// The leader released its lease before its runs exited.
    LeaseReleased,
}

impl ReleaseReason {
    /// Returns the reason as shown in the leader history.
    fn as_str(self) -> &'static str {
        match self {
            Self::ProcessExited => "its process exited",
            Self::Stopped => "it was stopped and transferred leadership",
            Self::Transferred => "it transferred leadership",
            Self::LeaseReleased => "it released its lease",
        }
    }
}

/// Released epochs, each with the releasing agent, which has no runs left under that epoch. The entry includes the
/// agent because a failed claim is also released, while the winner of the same epoch still has runs.
pub type ReleasedEpochs = BTreeSet<(Epoch, MemberId)>;

/// The messages that a guardian may send for its dead agent (docs/internals/protocol.md, "Runs and fencing").
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DeathNotification {
    /// Sent as soon as the agent is dead: it no longer acts.
    pub lease_ended: Message,
    /// Sent once all processes of the agent's runs have exited.
    pub release: Message,
    /// The addresses that get the messages.
    pub recipients: Vec<SocketAddr>,
}

impl DeathNotification {
    /// Builds the messages for this process as the leader of `epoch`.
    pub(crate) fn new(node: &Node, epoch: Epoch) -> Self {
        let message = |body| Message { header: node.header(), body };
        Self {
            lease_ended: message(Body::LeaseEnded { epoch, holder: node.me.clone(), dead: true }),
            release: message(Body::Release { epoch, holder: node.me.clone(), successor: None, leaving: true }),
            recipients: node.peer_addrs(),
        }
    }
}

/// The lease releases known to this agent, and the one that it is sending.
#[derive(Debug, Clone, Default)]
pub(crate) struct Releases {
    pub(crate) released_epochs: ReleasedEpochs,
    /// The last release that ended a locally granted lease, to forward to voters that missed it.
    pub(crate) last_received: Option<Body>,
    /// The last member to release its lease, and why.
    pub(crate) last_release: Option<(MemberId, &'static str)>,
    /// Whether the known leader's lease ended in a leadership transfer. Reset when the known leader changes.
    pub(crate) is_planned: bool,
    /// The release that is being retransmitted.
    pub(crate) pending: Option<PendingRelease>,
    /// The epoch of this process's last leadership term that ended without a release.
    pub(crate) lost_epoch: Option<Epoch>,
}

/// A release message and its retransmission state.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingRelease {
    body: Body,
    next_send: Duration,
    sends_remaining: u8,
}

impl Releases {
    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.pending.as_ref().map(|pending| (pending.next_send, "repeat release"))
    }

    /// Records that `holder` has no runs left under this epoch, and returns whether the release is new. Only the latest
    /// releases are retained. Epoch 0 never has a holder.
    fn record_release(&mut self, epoch: Epoch, holder: &MemberId) -> bool {
        if epoch == Epoch(0) {
            return false;
        }
        let is_new = self.released_epochs.insert((epoch, holder.clone()));
        if self.released_epochs.len() > RELEASED_MAX {
            self.released_epochs.pop_first();
        }
        is_new
    }

    /// Returns the release that ended the locally granted lease of this epoch.
    pub(super) fn release_for(&self, ended_epoch: Epoch) -> Option<&Body> {
        self.last_received.as_ref().filter(
            |body| matches!(body, Body::Release { epoch, .. } | Body::LeaseEnded { epoch, .. } if *epoch == ended_epoch),
        )
    }

    /// Clears the stale release reason of an agent that has become the leader again.
    pub(crate) fn clear_release_reason(&mut self, leader: &MemberId) {
        self.last_release.take_if(|(holder, _)| holder == leader);
    }

    /// Releases this agent's lease for `epoch`, and announces that to all peers.
    pub(crate) fn send(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        epoch: Epoch,
        successor: Option<MemberId>,
        leaving: bool,
        now: Now,
    ) {
        let holder = node.me.clone();
        self.record_release(epoch, &holder.id);
        node.acceptor.release(epoch, &holder, now.mono);
        if leaving {
            succession.withdraw(node, &holder, None);
        }
        self.begin_sending(node, Body::Release { epoch, holder, successor, leaving }, now);
    }

    /// Releases an epoch without leaving. Specifies a successor only if this agent has withdrawn as a candidate.
    pub(super) fn release_without_leaving(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        epoch: Epoch,
        now: Now,
    ) {
        let successor = succession.successor(node);
        self.send(node, succession, epoch, successor, false, now);
    }

    /// Drops a claim that was not won. Nothing was done under it, so its leases need not block other agents. An unsent
    /// claim must not be announced, because its promise may not be durable yet: after a crash, another process could
    /// win the same epoch, and its runs would be treated as exited.
    pub(crate) fn drop_claim(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        epoch: Epoch,
        was_sent: bool,
        now: Now,
    ) {
        if was_sent {
            self.release_without_leaving(node, succession, epoch, now);
        } else {
            let local_process = node.me.clone();
            node.acceptor.release(epoch, &local_process, now.mono);
        }
    }

    pub(crate) fn begin_sending(&mut self, node: &mut Node, body: Body, now: Now) {
        self.pending = Some(PendingRelease { body, next_send: now.mono, sends_remaining: RELEASE_TRANSMISSIONS });
        self.resend_if_due(node, now);
    }

    pub(crate) fn resend_if_due(&mut self, node: &mut Node, now: Now) {
        let Some(pending) = &mut self.pending else { return };
        if now.mono < pending.next_send {
            return;
        }
        pending.sends_remaining -= 1;
        pending.next_send = now.mono + node.timing.retry;
        let body = pending.body.clone();
        if pending.sends_remaining == 0 {
            self.pending = None;
        }
        for addr in node.peer_addrs() {
            node.send(addr, body.clone());
        }
    }

    /// Handles another agent's release: its lease has ended, its runs have exited, and it may specify a successor.
    /// `is_leader` is whether this agent is an active leader.
    pub(crate) fn handle_release(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        body: Body,
        is_leader: bool,
        now: Now,
    ) {
        let Body::Release { epoch, ref holder, successor, leaving } = body else { return };
        if holder.id == node.me.id {
            return;
        }

        if self.record_release(epoch, &holder.id) && is_leader {
            node.outputs.event(Event::Released { epoch, holder: holder.id.clone(), is_final: leaving });
        }
        let reason = match (leaving, &successor) {
            (true, None) => ReleaseReason::ProcessExited,
            (true, Some(_)) => ReleaseReason::Stopped,
            (false, _) => ReleaseReason::Transferred,
        };
        let body = Body::Release { epoch, holder: holder.clone(), successor: successor.clone(), leaving };
        if !self.end_granted_lease(node, epoch, holder, body, reason, now) {
            return;
        }
        if let Some(successor) = successor {
            if !leaving {
                succession.withdraw(node, holder, Some(now.mono + node.timing.settle));
            }
            if successor == node.me.id {
                succession.cancel_backoff(now);
            }
            succession.defer_to(node, successor, now);
        }
    }

    /// Handles the end of another agent's lease. The next leader still waits for that agent's runs to exit.
    pub(crate) fn handle_lease_ended(&mut self, node: &mut Node, epoch: Epoch, holder: &Process, dead: bool, now: Now) {
        if holder.id != node.me.id {
            let body = Body::LeaseEnded { epoch, holder: holder.clone(), dead };
            let reason = if dead { ReleaseReason::ProcessExited } else { ReleaseReason::LeaseReleased };
            self.end_granted_lease(node, epoch, holder, body, reason, now);
        }
    }

    /// Ends the locally granted lease if it belongs to `holder`. Returns whether it did.
    fn end_granted_lease(
        &mut self,
        node: &mut Node,
        epoch: Epoch,
        holder: &Process,
        message: Body,
        reason: ReleaseReason,
        now: Now,
    ) -> bool {
        if !node.acceptor.release(epoch, holder, now.mono) {
            return false;
        }
        self.last_received = Some(message);
        self.last_release = Some((holder.id.clone(), reason.as_str()));
        self.is_planned = matches!(reason, ReleaseReason::Stopped | ReleaseReason::Transferred);
        let is_current = !node.processes.is_superseded(holder);
        if reason == ReleaseReason::ProcessExited && is_current && node.processes.is_latest(holder) {
            node.outputs.event(Event::ProcessEnded { id: holder.id.clone() });
        }
        true
    }
}
