//! The question before a claim (R5): would a majority grant this epoch?

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Round};
use quorate_proto::{Epoch, MemberId};

use super::window::surely_over;
use crate::Now;
use crate::leadership::node::Node;

/// How many times a pre-claim is sent to the voters before it is given up.
const PRE_CLAIM_ATTEMPTS: u32 = 4;

/// A refusal gives the rest of a lease rounded down to this.
const REMAINING_STEP: Duration = Duration::from_millis(1);

/// This agent asks whether a majority would grant an epoch. The question changes no state anywhere.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PreClaiming {
    pub(crate) epoch: Epoch,
    round: Round,
    pub(super) why: String,
    until: Duration,
    next_send: Duration,
    yes: BTreeSet<MemberId>,
    pub(crate) no: BTreeMap<MemberId, Duration>,
    /// Voters that this agent has told of a release that they had missed.
    told: BTreeSet<MemberId>,
}

impl PreClaiming {
    /// Asks the voters. `why`: the reason of the claim, for people.
    pub(super) fn begin(node: &mut Node, epoch: Epoch, why: String, now: Now) -> Self {
        let asking = Self {
            epoch,
            round: node.outputs.next_round(),
            why,
            until: now.mono + node.timing.retry * PRE_CLAIM_ATTEMPTS,
            next_send: now.mono + node.timing.retry,
            yes: BTreeSet::from([node.me.id.clone()]),
            no: BTreeMap::new(),
            told: BTreeSet::new(),
        };
        asking.send(node);
        asking
    }

    pub(super) fn poll_timeout(&self) -> (Duration, &'static str) {
        (self.next_send.min(self.until), "repeat pre-claim")
    }

    pub(super) fn is_over(&self, now: Now) -> bool {
        now.mono >= self.until
    }

    /// Asks again when that is due.
    pub(super) fn repeat(&mut self, node: &mut Node, now: Now) {
        if now.mono >= self.next_send {
            self.next_send = now.mono + node.timing.retry;
            self.send(node);
        }
    }

    fn send(&self, node: &mut Node) {
        for (id, addr) in node.voter_addrs(&node.quorum()) {
            if !self.yes.contains(&id) {
                node.send(addr, Body::PreClaim { epoch: self.epoch, round: self.round });
            }
        }
    }

    /// Counts a voter's yes. Returns whether it answers this question.
    pub(super) fn handle_pre_grant(&mut self, node: &Node, from: &Process, epoch: Epoch, round: Round) -> bool {
        let counts = self.epoch == epoch && self.round == round && node.quorum().contains(&from.id, from.instance);
        if counts {
            self.yes.insert(from.id.clone());
        }
        counts
    }

    pub(super) fn is_granted(&self, node: &Node) -> bool {
        node.quorum().is_met_by(&self.yes)
    }

    /// The lease of a dead leader ends a moment later on some voters. They are asked again as soon as it has. Returns
    /// whether this rest of a lease is so short.
    pub(super) fn wait_for_lease(&mut self, node: &Node, remaining: Duration, now: Now) -> bool {
        let is_short = remaining < node.timing.retry.min(node.timing.renew);
        if is_short {
            self.next_send = self.next_send.min(now.mono + surely_over(remaining + REMAINING_STEP));
        }
        is_short
    }

    /// A voter refuses because it has missed a release that this agent knows. This agent passes the release on, once in
    /// a pre-claim, and asks again at once. The datagrams of a guardian do not reach all voters at the same moment.
    pub(super) fn pass_release_on(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        voter: &MemberId,
        release: &Body,
    ) -> bool {
        let is_first = self.told.insert(voter.clone());
        if is_first {
            node.send(addr, release.clone());
            node.send(addr, Body::PreClaim { epoch: self.epoch, round: self.round });
        }
        is_first
    }

    /// Whether no voter has answered within the usual time of an answer.
    pub(crate) fn is_unanswered(&self, retry: Duration, now: Now) -> bool {
        self.no.is_empty() && self.yes.len() == 1 && now.mono + retry * (PRE_CLAIM_ATTEMPTS - 1) >= self.until
    }
}
