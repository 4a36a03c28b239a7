//! The claimant's steps: poll the voters (R5), promise the epoch locally (R4), claim it, and win or give up.
//!
//! `Election::resolve_leader_conflict` handles conflicts between two leaders in `alive` mode.
//!
//! # Two claims of one epoch (docs/internals/protocol.md, "Giving up a claim")
//!
//! Two claimants that have each promised an epoch to themselves cannot grant it to each other. If a majority needs
//! both, neither wins, and both promises would have to expire. The claimant with the higher ID therefore gives up as
//! soon as it sees the other claim: it releases its own lease, persists that, and grants the next epoch immediately.
//! The other claimant claims that epoch without backoff.
//!
//! # Proof obligation
//!
//! No agent acts on an abandoned claim ([`Rule::DropAbandonedClaim`]). Giving up frees the leases that other voters granted
//! for the claim, so a leadership term won by it could overlap with the next one (I6). The rule holds because the claim
//! exists only in [`Role::Claiming`], which is dropped in the same step, and later grants find no claim. It also holds
//! after a crash: the next process has a different boot nonce, and grants identify the process (R1).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Process, Register, RejectReason, Round};
use quorate_proto::{Epoch, MemberId};

use super::claim::{ClaimOutcome, Claiming, Grant};
use super::pre_claim::PreClaiming;
use super::succession::is_more_eligible;
use super::window::with_clock_margin;
use super::{Election, Role};
use crate::Now;
use crate::collections::Collect as _;
use crate::leadership::leading::LeadershipTerm;
use crate::leadership::node::{AfterPersist, Node};
use crate::leadership::{Rule, registers, restore, version};
use crate::output::Event;

/// The maximum backoff after a rejection, in local lease durations. Other agents may grant longer leases.
const BACKOFF_LEASES_MAX: u32 = 8;

/// The fields of a voter's rejection message.
#[derive(Debug)]
pub(crate) struct RejectionMessage {
    pub(crate) epoch: Epoch,
    pub(crate) promised: Epoch,
    pub(crate) holder: Option<MemberId>,
    pub(crate) remaining: Duration,
    pub(crate) reason: RejectReason,
}

impl Election {
    pub(super) fn advance_claim(&mut self, node: &mut Node, now: Now) {
        match &mut self.role {
            Role::Follower => {
                let is_due = || self.succession.earliest_attempt(node).is_some_and(|due_at| due_at <= now.mono);
                if node.acceptor.lease_until() <= now.mono && is_due() {
                    self.begin_claim(node, now);
                }
            }
            Role::PreClaiming(pre_claim) if pre_claim.is_expired(now) => {
                self.fail_claim(node, "a majority of the voters did not respond", Duration::ZERO, now);
            }
            Role::PreClaiming(pre_claim) => pre_claim.resend_if_due(node, now),
            Role::Claiming(claiming) if claiming.has_timed_out(node, now) => {
                let missing_data = claiming.missing_data(node);
                // Another agent may already have the data, and more claims would keep it from becoming the leader.
                if missing_data.is_some() {
                    self.succession.withdraw_temporarily(node, now);
                }
                self.fail_claim(
                    node,
                    missing_data.unwrap_or("a majority of the voters did not grant it in time"),
                    Duration::ZERO,
                    now,
                );
            }
            Role::Claiming(claiming) if claiming.poll_timeout().is_some_and(|(due_at, _)| now.mono >= due_at) => {
                claiming.send(node, now);
                self.check_won(node, now);
            }
            Role::Claiming(_) | Role::Leading(_) => {}
        }
    }

    fn begin_claim(&mut self, node: &mut Node, now: Now) {
        let epoch = node.acceptor.highest_epoch().next();
        let local_process = node.me.clone();
        self.succession.is_removed = false;
        if let Err(rejection) = node.acceptor.check_promise(epoch, &local_process, now.mono) {
            self.succession.backoff_until = now.mono + rejection.remaining.max(node.timing.retry);
            if rejection.reason == RejectReason::Jump {
                let text = format!(
                    "this data directory has promised epoch {}, and no higher epoch is possible: it is damaged or \
                     belongs to another cluster; move it away and start with an empty one",
                    node.acceptor.promised_epoch()
                );
                node.outputs.alarm("epoch", text);
            }
            return;
        }
        let reason = self.succession.claim_reason(node, self.releases.last_release.as_ref());
        let quorum = node.quorum();
        let votes = BTreeSet::from([local_process.id.clone()]);
        if quorum.is_met_by(&votes) || !node.enforces(Rule::PreClaimFirst) {
            node.outputs.event(Event::Claiming { epoch, reason });
            self.claim(node, epoch, now);
            return;
        }
        self.role = Role::PreClaiming(PreClaiming::begin(node, epoch, reason, now));
    }

    pub(crate) fn handle_pre_grant(&mut self, node: &mut Node, from: &Process, epoch: Epoch, round: Round, now: Now) {
        if let Role::PreClaiming(pre_claim) = &mut self.role
            && pre_claim.handle_pre_grant(node, from, epoch, round)
        {
            self.claim_if_pregranted(node, now);
        } else if let Role::Claiming(claiming) = &mut self.role {
            claiming.handle_pre_grant(node, from, epoch, round);
        }
    }

    /// Claims the epoch when enough voters would grant it.
    pub(crate) fn claim_if_pregranted(&mut self, node: &mut Node, now: Now) {
        let Role::PreClaiming(pre_claim) = &mut self.role else { return };
        if pre_claim.is_granted(node) {
            let (epoch, reason) = (pre_claim.epoch, std::mem::take(&mut pre_claim.reason));
            node.outputs.event(Event::Claiming { epoch, reason });
            self.claim(node, epoch, now);
        }
    }

    /// Promises the epoch to this agent. The promise must be on disk before the claim is sent (R4).
    pub(crate) fn claim(&mut self, node: &mut Node, epoch: Epoch, now: Now) {
        let local_process = node.me.clone();
        match node.acceptor.promise(epoch, &local_process, node.timing.grant, now.mono) {
            Ok((_, changes)) => {
                self.role = Role::Claiming(Claiming::new(node, epoch, now));
                if node
                    .persist_then(changes, vec![node.promise_persisted_step(), AfterPersist::Claim(epoch)], now)
                    .is_some()
                {
                    self.start_claim(node, epoch, now);
                }
            }
            Err(rejection) => {
                self.fail_claim(node, "this agent has made another promise meanwhile", rejection.remaining, now);
            }
        }
    }

    /// Starts the claim once the local promise for this epoch is durable.
    pub(crate) fn start_claim(&mut self, node: &mut Node, epoch: Epoch, now: Now) {
        if let Role::Claiming(claiming) = &mut self.role
            && claiming.epoch == epoch
            && !claiming.is_sent()
        {
            claiming.start(node, now);
            self.check_won(node, now);
        }
    }

    pub(crate) fn handle_grant(&mut self, node: &mut Node, addr: SocketAddr, from: &Process, grant: Grant, now: Now) {
        if let Role::Claiming(claiming) = &mut self.role
            && claiming.handle_grant(node, addr, from, grant, now)
        {
            self.check_won(node, now);
        }
    }

    /// Handles one page of a voter's registers. `next_bucket` is the hash bucket at which the next page starts.
    pub(crate) fn handle_values(
        &mut self,
        node: &mut Node,
        from: &Process,
        round: Round,
        values: Vec<Register>,
        next_bucket: Option<u8>,
        now: Now,
    ) {
        if let Role::Claiming(claiming) = &mut self.role
            && claiming.merge_values(node, from, round, values, next_bucket, now)
        {
            self.check_won(node, now);
        }
    }

    /// Rechecks the claim after a blob has arrived.
    pub(crate) fn handle_blob(&mut self, node: &mut Node, now: Now) {
        if let Role::Claiming(claiming) = &mut self.role {
            claiming.extend_data_deadline(node, now);
            self.check_won(node, now);
        }
    }

    /// Becomes the leader if the claim has a quorum of grants and all their data.
    pub(super) fn check_won(&mut self, node: &mut Node, now: Now) {
        let Role::Claiming(claiming) = &mut self.role else { return };
        let quorum = match claiming.decide(node, now) {
            Some(ClaimOutcome::Won(quorum)) => quorum,
            Some(ClaimOutcome::NotAVoter) => {
                return self.fail_claim(node, "this agent is no longer a voter", node.timing.grant, now);
            }
            None => return,
        };
        let Some(lease) = claiming.lease(&quorum, node.rules, now) else {
            self.role = Role::Follower;
            return;
        };
        if !lease.is_live(Duration::ZERO, now) {
            self.fail_claim(node, "the grants arrived after the lease expired", Duration::ZERO, now);
        } else if version::is_too_old_for(node, &claiming.merged) {
            self.succession.withdraw_temporarily(node, now);
            self.fail_claim(node, "this agent is too old for the cluster version: upgrade it", node.timing.grant, now);
        } else if let Some(fatal) = version::unsupported_cluster(node, registers::version(&claiming.merged)) {
            self.fail_claim(node, "a live member is too old for this release", node.timing.grant, now);
            node.outputs.event(fatal);
        } else if restore::needs_higher_epoch(node, claiming.epoch, &claiming.merged) {
            self.fail_claim(node, "a restored snapshot needs a higher epoch", Duration::ZERO, now);
        } else {
            let merged = std::mem::take(&mut claiming.merged);
            self.role = Role::Leading(Box::new(LeadershipTerm::new(node, claiming, quorum, lease, now)));
            self.consul_witness.invalidate_read_after_election(node);
            self.with_leader_state(node, now, |leader_state, node, _| leader_state.recover(node, merged, now));
        }
    }

    // Rejections.

    pub(crate) fn handle_rejection(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        mut rejection: RejectionMessage,
        now: Now,
    ) {
        // Retrying too early is harmless, but trusting an arbitrary duration is not.
        rejection.remaining = rejection.remaining.min(node.timing.grant * BACKOFF_LEASES_MAX);
        let RejectionMessage { epoch, promised, reason, .. } = rejection;
        node.acceptor.observe_epoch(promised);
        match &mut self.role {
            Role::Leading(leader_state) if leader_state.epoch() == epoch && promised > epoch => {
                self.lose_leadership(node, &format!("{} has promised the newer epoch {promised}", from.id), now);
            }
            Role::Leading(_) | Role::Follower => {}
            Role::PreClaiming(pre_claim) => {
                let is_lease_wait = matches!(reason, RejectReason::LeaseRuns | RejectReason::Quiet);
                let missed_release = self.releases.release_for(promised).filter(|_| is_lease_wait);
                if !missed_release.is_some_and(|release| pre_claim.forward_release(node, addr, &from.id, release)) {
                    self.count_rejection(node, from, &rejection, now);
                }
            }
            Role::Claiming(_) => {
                if !self.resolve_contention(node, from, &rejection, now) {
                    self.count_rejection(node, from, &rejection, now);
                }
            }
        }
    }

    /// Counts a rejection, and abandons the claim if it can no longer succeed.
    fn count_rejection(&mut self, node: &mut Node, from: &Process, rejection: &RejectionMessage, now: Now) {
        let RejectionMessage { epoch, promised, remaining, reason, .. } = *rejection;
        // A voter that is still waiting for its pre-restart leases to expire after this long is in a restart loop.
        let is_long_outage =
            self.succession.leaderless_since.is_some_and(|since| now.mono >= since + node.timing.grant * 3);
        let is_unavailable = reason == RejectReason::Disk || reason == RejectReason::Quiet && is_long_outage;
        if is_unavailable && node.uses_consul_witness() {
            return; // The Consul witness decides.
        }
        if let Role::PreClaiming(pre_claim) = &mut self.role
            && pre_claim.epoch == epoch
            && reason == RejectReason::LeaseRuns
            && pre_claim.wait_for_lease(node, remaining, now)
        {
            return;
        }
        let quorum = node.quorum();
        let rejections = match &mut self.role {
            Role::PreClaiming(pre_claim) if pre_claim.epoch == epoch => &mut pre_claim.rejections,
            Role::Claiming(claiming) if claiming.epoch == epoch => &mut claiming.rejections,
            Role::PreClaiming(_) | Role::Claiming(_) | Role::Follower | Role::Leading(_) => return,
        };
        rejections.insert(from.id.clone(), remaining);
        self.succession.is_removed |= reason == RejectReason::NotAVoter;
        let rejected_by = rejections.clone();
        let remaining_voters: BTreeSet<MemberId> =
            quorum.voters().iter().filter(|v| !rejected_by.contains_key(&v.id)).map(|v| v.id.clone()).collect_set();
        let is_superseded = promised > epoch;
        if is_superseded || !quorum.is_met_by(&remaining_voters) {
            let wait = rejected_by.values().min().copied().unwrap_or_default();
            let explanation = match reason {
                RejectReason::Promised => "a voter has promised a newer epoch",
                RejectReason::LeaseRuns => "a lease granted to another agent has not expired",
                RejectReason::Quiet => "a voter restarted and is waiting for old leases to expire",
                RejectReason::NotAVoter => "this agent is not in the voter set",
                RejectReason::Jump => {
                    "the epoch in this data directory is far above that of the other agents, so they reject \
                     it; if this continues, move the data directory away and start with an empty one"
                }
                RejectReason::Disk => "a voter's disk is slow or cannot be written",
            };
            self.fail_claim(node, explanation, wait, now);
        }
    }

    /// Abandons the claim, and backs off for `wait` plus jitter.
    pub(crate) fn fail_claim(&mut self, node: &mut Node, reason: &str, wait: Duration, now: Now) {
        let epoch = match &self.role {
            Role::PreClaiming(pre_claim) => pre_claim.epoch,
            Role::Claiming(claiming) => claiming.epoch,
            Role::Follower | Role::Leading(_) => node.acceptor.highest_epoch(),
        };
        let was_claiming = matches!(self.role, Role::Claiming(_));
        let was_sent = matches!(&self.role, Role::Claiming(claiming) if claiming.is_sent());
        self.role = Role::Follower;
        // A competitor may still be storing its promise.
        let disk_wait = if was_claiming { node.disk.write_allowance() } else { Duration::ZERO };
        self.succession.back_off(node, with_clock_margin(wait) + disk_wait, now);
        // A voter's set excludes this agent. Further claims would block other candidates that might succeed.
        if std::mem::take(&mut self.succession.is_removed) {
            self.succession.withdraw_temporarily(node, now);
        }
        if was_claiming {
            self.releases.drop_claim(node, &mut self.succession, epoch, was_sent, now);
        }
        if self.succession.record_failure(reason) || was_claiming {
            node.outputs.event(Event::ClaimFailed { epoch, reason: reason.to_owned() });
        }
    }

    // Contention.

    /// Yields to a voter with a lower ID that claims `epoch`, unless this agent's claim has a higher epoch.
    pub(crate) fn yield_claim_to(&mut self, node: &mut Node, competitor: &MemberId, epoch: Epoch, now: Now) {
        let Role::Claiming(claiming) = &self.role else { return };
        let (abandoned_epoch, was_sent) = (claiming.epoch, claiming.is_sent());
        if *competitor >= node.me.id || epoch < abandoned_epoch {
            return;
        }
        if node.enforces(Rule::DropAbandonedClaim) {
            self.role = Role::Follower;
        }
        let local_process = node.me.clone();
        let changes = node.acceptor.abandon_claim(abandoned_epoch, &local_process);
        node.persist(changes, vec![node.promise_persisted_step()], now);
        self.releases.drop_claim(node, &mut self.succession, abandoned_epoch, was_sent, now);
        self.succession.defer_to(node, competitor.clone(), now);
        let reason = format!("{competitor} also claims it and has a lower ID: this agent gave up its claim");
        node.outputs.event(Event::ClaimAbandoned { epoch: abandoned_epoch, reason });
    }

    /// Defers to a lower ID or a more eligible voter whose pre-claim would be granted. This happens only once per epoch,
    /// so that a member that can send but not receive cannot block others forever.
    pub(crate) fn defer_to(&mut self, node: &Node, competitor: &MemberId, epoch: Epoch, now: Now) {
        let is_competing = match &self.role {
            Role::PreClaiming(pre_claim) => pre_claim.epoch <= epoch,
            Role::Follower => true,
            Role::Claiming(_) | Role::Leading(_) => false,
        };
        let is_preferred = *competitor < node.me.id || is_more_eligible(node, competitor);
        if is_preferred && is_competing && self.succession.deferred_epoch < epoch {
            self.succession.deferred_epoch = epoch;
            self.role = Role::Follower;
            self.succession.defer_to(node, competitor.clone(), now);
        }
    }

    /// Handles a response from another claimant of the same epoch. Returns whether that ended this agent's claim.
    fn resolve_contention(&mut self, node: &mut Node, from: &Process, rejection: &RejectionMessage, now: Now) -> bool {
        let RejectionMessage { epoch, promised, remaining, reason, .. } = *rejection;
        let is_contended = matches!(&self.role, Role::Claiming(claiming) if claiming.epoch == epoch)
            && reason == RejectReason::Promised
            && promised == epoch
            && rejection.holder.as_ref() == Some(&from.id);
        if !is_contended {
            return false;
        }
        if from.id < node.me.id {
            self.yield_claim_to(node, &from.id, epoch, now);
            return true;
        }
        if !remaining.is_zero() {
            return false; // The competitor has not given up its claim, so it may have won.
        }
        let explanation =
            format!("{} also claimed this epoch and gave up; this agent claims the next one now", from.id);
        self.fail_claim(node, &explanation, Duration::ZERO, now);
        self.succession.cancel_backoff(now);
        true
    }
}
