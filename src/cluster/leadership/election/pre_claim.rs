//! The pre-claim (like Raft's pre-vote), which checks that a majority would grant an epoch before it is claimed (R5).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Round};
use quorate_proto::{Epoch, MemberId};

use super::window::with_clock_margin;
use crate::Now;
use crate::leadership::node::Node;

/// How many times a pre-claim is sent to the voters before it is given up.
const PRE_CLAIM_ATTEMPTS: u32 = 4;

/// The granularity to which a rejection rounds down the remaining lease time.
const REMAINING_STEP: Duration = Duration::from_millis(1);

/// An in-progress pre-claim, which checks whether a majority would grant an epoch. A pre-claim changes no state.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PreClaiming {
    pub(crate) epoch: Epoch,
    round: Round,
    pub(super) reason: String,
    deadline: Duration,
    next_send: Duration,
    granted_by: BTreeSet<MemberId>,
    pub(crate) rejections: BTreeMap<MemberId, Duration>,
    /// The voters to which this agent has forwarded a release that they missed.
    notified: BTreeSet<MemberId>,
}

impl PreClaiming {
    /// Sends the pre-claim to the voters. The reason for the claim is human-readable.
    pub(super) fn begin(node: &mut Node, epoch: Epoch, reason: String, now: Now) -> Self {
        let pre_claim = Self {
            epoch,
            round: node.outputs.next_round(),
            reason,
            deadline: now.mono + node.timing.retry * PRE_CLAIM_ATTEMPTS,
            next_send: now.mono + node.timing.retry,
            granted_by: BTreeSet::from([node.me.id.clone()]),
            rejections: BTreeMap::new(),
            notified: BTreeSet::new(),
        };
        pre_claim.send(node);
        pre_claim
    }

    pub(super) fn poll_timeout(&self) -> (Duration, &'static str) {
        (self.next_send.min(self.deadline), "repeat pre-claim")
    }

    pub(super) fn is_expired(&self, now: Now) -> bool {
        now.mono >= self.deadline
    }

    /// Resends the pre-claim if a retry is due.
    pub(super) fn resend_if_due(&mut self, node: &mut Node, now: Now) {
        if now.mono >= self.next_send {
            self.next_send = now.mono + node.timing.retry;
            self.send(node);
        }
    }

    fn send(&self, node: &mut Node) {
        for (id, addr) in node.voter_addrs(&node.quorum()) {
            if !self.granted_by.contains(&id) {
                node.send(addr, Body::PreClaim { epoch: self.epoch, round: self.round });
            }
        }
    }

    /// Counts a pre-grant. Returns whether it belongs to this pre-claim.
    pub(super) fn handle_pre_grant(&mut self, node: &Node, from: &Process, epoch: Epoch, round: Round) -> bool {
        let is_valid = self.epoch == epoch && self.round == round && node.quorum().contains(&from.id, from.instance);
        if is_valid {
            self.granted_by.insert(from.id.clone());
        }
        is_valid
    }

    pub(super) fn is_granted(&self, node: &Node) -> bool {
        node.quorum().is_met_by(&self.granted_by)
    }

    /// Schedules a retry for when a voter's lease expires, because a dead leader's lease expires slightly later on some
    /// voters. Returns whether `remaining` is short enough to wait for.
    pub(super) fn wait_for_lease(&mut self, node: &Node, remaining: Duration, now: Now) -> bool {
        let is_short = remaining < node.timing.retry.min(node.timing.renew);
        if is_short {
            self.next_send = self.next_send.min(now.mono + with_clock_margin(remaining + REMAINING_STEP));
        }
        is_short
    }

    /// Forwards a release to a voter that missed it, once per pre-claim, and retries immediately. A guardian's
    /// datagrams do not reach all voters at the same time.
    pub(super) fn forward_release(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        voter: &MemberId,
        release: &Body,
    ) -> bool {
        let is_first = self.notified.insert(voter.clone());
        if is_first {
            node.send(addr, release.clone());
            node.send(addr, Body::PreClaim { epoch: self.epoch, round: self.round });
        }
        is_first
    }

    /// Whether no voter has responded within `retry`.
    pub(crate) fn is_unanswered(&self, retry: Duration, now: Now) -> bool {
        self.rejections.is_empty()
            && self.granted_by.len() == 1
            && now.mono + retry * (PRE_CLAIM_ATTEMPTS - 1) >= self.deadline
    }
}
