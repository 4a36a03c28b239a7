//! Lease renewal. The window is the time in which the leader may act, and each round that a majority acknowledges
//! extends it (R13 to R15).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::message::{Body, Round};
use quorate_proto::{Epoch, MemberId, Seq};

use super::followers::Follower;
use super::followers::Followers;
use crate::Now;
use crate::clock::earliest;
use crate::collections::{Collect as _, Sort as _};
use crate::leadership::Rule;
use crate::leadership::election::window::{LeaseWindow, Rounds, holder_lease_duration};
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::replication::writes::Writes;
use crate::lease::Lease;
use crate::settings::LeadershipMode;

/// The fields of a member's response to a renewal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RenewalAck {
    pub(crate) epoch: Epoch,
    pub(crate) round: Round,
    pub(crate) lease: Duration,
    pub(crate) clock_ms: u64,
    pub(crate) applied: Seq,
}

/// The lease, and the rounds that renew it.
#[derive(Debug, Clone, Hash)]
pub(super) struct Renewals {
    pub(super) lease: Lease,
    /// Whether the clock jumped, so that no side effect may start until the lease is renewed.
    pub(super) suspended: bool,
    rounds: Rounds,
    round: Round,
    next_round_at: Duration,
    next_retry_at: Duration,
    pending_voters: BTreeSet<MemberId>,
}

impl Renewals {
    /// Creates the renewal state from the claim's lease and rounds.
    pub(super) fn new(lease: Lease, rounds: Rounds, now: Now) -> Self {
        Self {
            lease,
            suspended: false,
            rounds,
            round: Round(0),
            next_round_at: now.mono,
            next_retry_at: now.mono,
            pending_voters: BTreeSet::new(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        let retry = (!self.pending_voters.is_empty()).then_some((self.next_retry_at, "repeat renewal"));
        earliest([Some((self.lease.expiry_mono(), "lease ends")), Some((self.next_round_at, "renew the lease")), retry])
    }

    /// Starts or retries a round if one is due. Returns whether it did.
    pub(super) fn send_due(&mut self, node: &mut Node, followers: &mut Followers, writes: &Writes, now: Now) -> bool {
        let (is_round_due, is_retry_due) = (now.mono >= self.next_round_at, now.mono >= self.next_retry_at);
        if !is_round_due && (!is_retry_due || self.pending_voters.is_empty()) {
            return false;
        }
        let lease_duration = self.shortest_lease(node, followers, now);
        if node.voting.mode == LeadershipMode::Alive {
            followers.quorum = node.quorum();
        }
        if is_round_due {
            followers.appoint_relays(node, self.lease.epoch(), writes.caught_up_threshold(), now);
        }
        let mut receivers = followers.direct_recipients(node);
        if is_round_due {
            self.round = node.outputs.next_round();
            self.rounds.record_sent(self.round, now);
            // Voters may grant shorter leases than this agent would: R = D / 4 counts from the granted length.
            self.next_round_at = now.mono + node.timing.renew.min(lease_duration / 4);
            // Retry only voters, because a learner's response does not extend the lease.
            self.pending_voters = followers.quorum.ids().filter(|id| **id != node.me.id).cloned().collect_set();
        } else {
            receivers.retain(|(id, _)| self.pending_voters.contains(id));
        }
        self.next_retry_at = now.mono + node.timing.retry;
        // The lease depends only on the voters, so they do not wait behind the learners.
        receivers.stable_sort_by_key(|(id, _)| !self.pending_voters.contains(id));
        // This agent is a grantor as well, and extends its own grant with each round.
        node.acceptor.extend_lease(node.timing.grant, now.mono);
        for (_, addr) in receivers {
            node.send(addr, Body::Renew { epoch: self.lease.epoch(), round: self.round, committed: writes.committed });
        }
        true
    }

    /// Records a response. Returns whether it was prompt, or `None` for an unknown round. A response delayed by the
    /// network or a paused process is useless for comparing clocks.
    pub(super) fn handle_renewed(
        &mut self,
        node: &Node,
        id: &MemberId,
        follower: &mut Follower,
        renewal_ack: RenewalAck,
        now: Now,
    ) -> Option<bool> {
        let RenewalAck { epoch, round, lease, applied, .. } = renewal_ack;
        let sent_at = self.rounds.sent_at(round).filter(|_| epoch == self.lease.epoch())?;
        let sent_at = if node.enforces(Rule::LeaseFromSendTime) { sent_at } else { now };
        if round == self.round {
            self.pending_voters.remove(id);
        }
        if follower.last_grant.is_none_or(|(existing, _)| existing.mono < sent_at.mono) {
            follower.last_grant = Some((sent_at, lease));
        }
        follower.applied = follower.applied.max(applied);
        follower.round = follower.round.max(round);
        Some(round == self.round && now.since(sent_at) <= node.timing.retry)
    }

    /// Extends the lease only as far as a majority, including this agent, has granted (R13). Returns whether it grew.
    pub(super) fn extend_lease(&mut self, node: &Node, followers: &Followers, now: Now) -> bool {
        // An unresponsive new voter must not end the leadership term, so the change waits at most half a lease.
        let can_wait = self.lease.remaining(now) * 2 > self.shortest_lease(node, followers, now);
        let quorum = followers.next_quorum.as_ref().filter(|_| can_wait).unwrap_or(&followers.quorum);
        let Some(LeaseWindow { remaining, lease }) = self.lease_granted_by(node, followers, quorum, now) else {
            return false;
        };
        if remaining <= self.lease.remaining(now) || !self.lease.is_live(Duration::ZERO, now) {
            return false;
        }
        (self.lease, self.suspended) = (lease, false);
        true
    }

    /// Returns the current lease duration, or the duration after the pending voter change if that is shorter. New
    /// voters with much shorter grants cover the remaining lease only once it has shrunk to their length.
    fn shortest_lease(&self, node: &Node, followers: &Followers, now: Now) -> Duration {
        let next_window =
            followers.next_quorum.as_ref().and_then(|quorum| self.lease_granted_by(node, followers, quorum, now));
        // A lease shorter than two retry intervals cannot be maintained.
        let next_duration = next_window
            .map(|window| window.lease.length())
            .filter(|lease_duration| *lease_duration >= node.timing.retry * 2);
        self.lease.length().min(next_duration.unwrap_or(Duration::MAX))
    }

    /// Returns the lease that this quorum has granted so far.
    fn lease_granted_by(&self, node: &Node, followers: &Followers, quorum: &Quorum, now: Now) -> Option<LeaseWindow> {
        let local_grant = self.rounds.last_sent_at().map(|sent_at| (sent_at, node.timing.grant));
        quorum.agreed_value(|voter| {
            let (sent_at, granted_duration) =
                if voter.id == node.me.id { local_grant } else { followers.voter(voter)?.last_grant }?;
            Some(LeaseWindow::new(
                Lease::new(self.lease.epoch(), sent_at, holder_lease_duration(granted_duration, node.rules)),
                now,
            ))
        })
    }

    /// Whether this quorum has granted the entire remaining lease, which is required before a voter change. Otherwise,
    /// a majority of the new voters could elect another leader before the lease expires (I6).
    pub(crate) fn is_covered_by(&self, node: &Node, followers: &Followers, quorum: &Quorum, now: Now) -> bool {
        self.lease_granted_by(node, followers, quorum, now)
            .is_some_and(|window| window.remaining >= self.lease.remaining(now))
    }

    /// Discards the lease renewal requests sent so far, and schedules a new request immediately.
    pub(super) fn suspend(&mut self, now: Now) {
        self.suspended = true;
        self.rounds = Rounds::default();
        self.next_round_at = now.mono;
    }
}
