//! Selects the next candidate: the lowest live ID that is eligible and has not given up leadership (the Omega rule).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process};
use quorate_proto::{BootNonce, Epoch, Generation, MemberId};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::Now;
use crate::collections::Sort as _;
use crate::leadership::node::Node;
use crate::leadership::registers::INELIGIBLE_PREFIX;
use crate::leadership::{DISK_TIMEOUT, Peer, Rule, version, witness};
use crate::member::MemberState;
use crate::settings::LeadershipMode;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Withdrawal {
    pub(crate) boot: BootNonce,
    /// The gossip generation of the process. A newer generation is a candidate again, even before it sends a message.
    pub(crate) generation: Generation,
    /// When the withdrawal expires. With `None`, it lasts until the member restarts.
    pub(crate) expires_at: Option<Duration>,
}

/// The order in which members may claim, and the time of this agent's turn.
#[derive(Debug)]
pub(crate) struct Succession {
    /// Members that gave up leadership, and are not candidates for a while or until they restart.
    pub(crate) withdrawn: BTreeMap<MemberId, Withdrawal>,
    /// The successor specified by the last release, and the time until which other agents wait for it.
    pub(crate) designated_successor: Option<(MemberId, Duration)>,
    /// The highest epoch for which this agent let a lower ID claim first.
    pub(crate) deferred_epoch: Epoch,
    /// This agent does not claim before this time.
    pub(crate) backoff_until: Duration,
    /// Why the last claim failed. This is reported once, not at every attempt.
    pub(crate) last_failure: String,
    /// The source of backoff jitter.
    pub(crate) rng: StdRng,
    /// The time since which no locally granted lease has been active.
    pub(crate) leaderless_since: Option<Duration>,
    /// Whether this process is stopping and will never claim again.
    pub(crate) retired: bool,
    /// Whether a voter rejected the current claim because this agent is not in its voter set.
    pub(crate) is_removed: bool,
}

impl Succession {
    pub(crate) fn new(rng: StdRng, now: Now) -> Self {
        Self {
            withdrawn: BTreeMap::new(),
            designated_successor: None,
            deferred_epoch: Epoch(0),
            backoff_until: Duration::ZERO,
            last_failure: String::new(),
            rng,
            leaderless_since: Some(now.mono),
            retired: false,
            is_removed: false,
        }
    }

    pub(crate) fn is_designated_successor(&self, id: &MemberId) -> bool {
        self.designated_successor.as_ref().is_some_and(|(designated, _)| designated == id)
    }

    /// Clears temporary withdrawals and the designated successor when there is a new leader, so that the previous
    /// leader is a candidate if the new one fails. `settle` determines when leadership is transferred back.
    pub(crate) fn record_new_leader(&mut self) {
        self.withdrawn.retain(|_, withdrawal| withdrawal.expires_at.is_none());
        self.designated_successor = None;
    }

    /// Records why a claim failed. Returns whether the reason differs from the previous one.
    pub(crate) fn record_failure(&mut self, reason: &str) -> bool {
        let is_new = self.last_failure != reason;
        reason.clone_into(&mut self.last_failure);
        is_new
    }

    /// Clears expired waits. The flag is set if a locally granted lease is active. Returns the designated successor if
    /// it did not become the leader in time.
    fn expire_waits(&mut self, is_lease_active: bool, now: Duration) -> Option<MemberId> {
        self.withdrawn.retain(|_, withdrawal| withdrawal.expires_at.is_none_or(|until| until > now));
        let overdue_successor = self.designated_successor.take_if(|(_, until)| *until <= now);
        if is_lease_active {
            self.leaderless_since = None;
        } else {
            self.leaderless_since.get_or_insert(now);
        }
        overdue_successor.map(|(id, _)| id)
    }

    /// Allows the first claim after the cluster has formed.
    pub(crate) fn begin(&mut self, now: Now) {
        self.cancel_backoff(now);
        self.leaderless_since = Some(now.mono);
    }

    /// Cancels the backoff after a failed claim.
    pub(crate) fn cancel_backoff(&mut self, now: Now) {
        self.backoff_until = now.mono;
    }

    /// Returns when a follower must next check whether it may claim.
    pub(super) fn poll_timeout(&self, node: &Node) -> Option<(Duration, &'static str)> {
        if self.leaderless_since.is_none() {
            return Some((node.acceptor.lease_until(), "the granted lease ends"));
        }
        self.earliest_attempt(node).map(|at| (at, "try to claim"))
    }

    /// Returns the voters that may become the leader, lowest ID first (the Omega rule), excluding witnesses and agents
    /// that are too old. Voters that recently gave up leadership are included only if there is no other candidate.
    /// Voters that are ineligible or cannot replicate with a majority come last.
    pub(crate) fn candidates<'a>(&self, node: &'a Node) -> Vec<&'a MemberId> {
        let preferred = candidates_except(node, |id| self.withdrawn.contains_key(id));
        if !preferred.is_empty() {
            return preferred;
        }
        candidates_except(node, |id| self.has_retired(id))
    }

    /// Returns the earliest time at which this agent may claim leadership, or `None` if waiting alone will not allow
    /// it.
    pub(crate) fn earliest_attempt(&self, node: &Node) -> Option<Duration> {
        let may_lead = witness::is_leader_capable(node, &node.me.id) && !version::is_too_old(node, &node.me.id);
        if !node.is_formed() || !node.is_voter() || self.retired || node.disk.has_fault() || !may_lead {
            return None;
        }
        // Another promise would only queue behind the last one, and outbid the agent that it was made to.
        if !node.acceptor.is_promise_durable() {
            return None;
        }
        let silent_leader = self.silent_leader(node).filter(|_| node.enforces(Rule::SkipSilentLeader));
        let mut candidates = self.candidates(node).into_iter().filter(|id| Some(*id) != silent_leader);
        let Some(rank) = candidates.position(|id| *id == node.me.id) else {
            return self.withdrawn.get(&node.me.id).and_then(|withdrawal| withdrawal.expires_at);
        };
        let earliest = node.acceptor.lease_until().max(node.acceptor.quiet_until()).max(self.backoff_until);
        // A live member may be unable to reach a majority. If the lowest ID does not succeed, the next one tries after
        // a delay.
        let rank_delay = if rank == 0 {
            Duration::ZERO
        } else if node.voting.mode == LeadershipMode::Alive {
            return None;
        } else {
            let since = self.leaderless_since.unwrap_or(earliest);
            let rank_factor = u32::try_from(rank).unwrap_or(u32::MAX);
            (since + (node.timing.grant * 2 + node.disk.write_allowance()) * rank_factor).saturating_sub(earliest)
        };
        let deferred_until = match &self.designated_successor {
            Some((id, _)) if *id == node.me.id => return Some(earliest),
            // Only a live successor is worth the long wait for a slow disk.
            Some((id, _)) if is_more_eligible(node, id) && !node.peers.is_member_live(id) => Duration::ZERO,
            Some((_, until)) => *until,
            None => Duration::ZERO,
        };
        Some((earliest + rank_delay).max(deferred_until))
    }

    /// Returns the human-readable reason why a new leader was needed.
    pub(crate) fn claim_reason(&self, node: &Node, last_release: Option<&(MemberId, &str)>) -> String {
        if self.is_designated_successor(&node.me.id) {
            return "leadership was transferred to it".to_owned();
        }
        let Some(previous_leader) = node.acceptor.holder().filter(|p| p.id != node.me.id) else {
            return "there is no leader and this agent has the lowest live ID".to_owned();
        };
        if let Some((id, cause)) =
            last_release.filter(|(id, _)| *id == previous_leader.id && node.acceptor.is_lease_released())
        {
            return format!("the lease of {id} ended because {cause}");
        }
        match node.peers.get(&previous_leader.id).map(|p| p.state) {
            Some(MemberState::Alive) => format!("the leader {} did not renew its lease", previous_leader.id),
            Some(state) => format!("the leader {} is {} and its lease expired", previous_leader.id, state.as_str()),
            None => format!("the leader {} is gone and its lease expired", previous_leader.id),
        }
    }

    /// Returns the previous leader if it stopped renewing its lease. Candidates skip it, because gossip probes members
    /// at random and may suspect it only after the lease expires. If it is still the leader, the other voters reject
    /// the pre-claim.
    fn silent_leader<'a>(&self, node: &'a Node) -> Option<&'a MemberId> {
        let (id, lease_ended_at) = (&node.acceptor.holder()?.id, node.acceptor.lease_until());
        // An agent that noticed the lease expiry late was itself paused, perhaps together with the leader.
        let was_running = self.leaderless_since? < lease_ended_at + node.timing.retry;
        let has_returned = node.peers.get(id)?.alive_since + node.timing.grant > lease_ended_at;
        let has_expired = node.voting.mode == LeadershipMode::Quorum && !node.acceptor.is_lease_released();
        (has_expired && was_running && !has_returned && *id != node.me.id).then_some(id)
    }

    pub(crate) fn first_candidate(&self, node: &Node) -> Option<MemberId> {
        self.candidates(node).first().map(|id| (*id).clone())
    }

    /// Makes a withdrawn member a candidate again if it has restarted.
    pub(super) fn record_process(&mut self, from: &Process) {
        if self.withdrawn.get(&from.id).is_some_and(|withdrawal| withdrawal.boot != from.boot) {
            self.withdrawn.remove(&from.id);
        }
    }

    pub(crate) fn has_withdrawn(&self, id: &MemberId) -> bool {
        self.withdrawn.contains_key(id)
    }

    /// Whether this member's current process has announced that it will never be the leader again.
    pub(crate) fn has_retired(&self, id: &MemberId) -> bool {
        self.withdrawn.get(id).is_some_and(|withdrawal| withdrawal.expires_at.is_none())
    }

    /// Excludes a member from the candidates until `expires_at`, or until it restarts.
    pub(crate) fn withdraw(&mut self, node: &Node, holder: &Process, expires_at: Option<Duration>) {
        let generation = node.peers.get(&holder.id).map_or_default(|peer| peer.generation);
        self.withdrawn.insert(holder.id.clone(), Withdrawal { boot: holder.boot, generation, expires_at });
    }

    /// Removes a process from the candidates when it, or its guardian, announces that it will never be the leader
    /// again. Late announcements (a forwarded release, or one that waited for a run) are ignored, because the agent may
    /// be back. A follower has no epoch to release, and sends 0.
    pub(crate) fn record_retirement(&mut self, node: &Node, from: &Process, body: &Body) {
        let (Body::Release { epoch, holder, leaving: true, .. } | Body::LeaseEnded { epoch, holder, .. }) = body else {
            return;
        };
        let is_late =
            *epoch != Epoch(0) && *epoch < node.acceptor.highest_epoch() || node.processes.is_superseded(holder);
        if holder == from && holder.id != node.me.id && !is_late {
            self.withdraw(node, holder, None);
        }
    }

    /// Notifies a leader if this process has permanently withdrawn as a candidate. The leader may have started after
    /// the first announcement, and must not make this process the leader or a voter.
    pub(crate) fn resend_retirement(&self, node: &mut Node, leader: SocketAddr) {
        if self.retired {
            let holder = node.me.clone();
            node.send(leader, Body::Release { epoch: Epoch(0), holder, successor: None, leaving: true });
        }
    }

    /// Makes restarted members candidates again. Membership detects a restart before the member sends a control
    /// message, and reports it consistently to all members.
    pub(crate) fn prune_stale_withdrawals(&mut self, node: &Node) {
        let peers = &node.peers;
        self.withdrawn.retain(|id, withdrawal| {
            let has_restarted =
                |peer: &Peer| peer.state == MemberState::Alive && peer.generation > withdrawal.generation;
            !peers.get(id).is_some_and(has_restarted)
        });
    }

    /// Defers to another agent that is about to claim, for longer than a claim takes. An ineligible voter allows an
    /// eligible one a slow disk, or it would win every election and never get the tasks to run.
    pub(crate) fn defer_to(&mut self, node: &Node, successor: MemberId, now: Now) {
        let allowance = if is_more_eligible(node, &successor) { DISK_TIMEOUT } else { node.disk.write_allowance() };
        self.designated_successor = Some((successor, now.mono + node.timing.renew * 2 + allowance));
    }

    /// Tracks lease expiry, and records members that failed as leaders although they are alive or only suspected. Like
    /// members that crash often, they wait longer for leadership.
    pub(crate) fn track_lease_expiry(&mut self, node: &mut Node, now: Now) {
        let is_lease_active = node.acceptor.lease_until() > now.mono;
        let has_expired = !is_lease_active && self.leaderless_since.is_none() && !node.acceptor.is_lease_released();
        let holder = node.acceptor.holder().filter(|_| has_expired).map(|holder| holder.id.clone());
        let overdue_successor = self.expire_waits(is_lease_active, now.mono);
        for id in [holder, overdue_successor].into_iter().flatten() {
            if node.peers.is_member_live(&id) {
                node.peers.record_failure(&id, now.mono);
            }
        }
    }

    /// Temporarily withdraws this agent as a candidate, except in `alive` mode, where no other agent would become the
    /// leader.
    pub(crate) fn withdraw_temporarily(&mut self, node: &Node, now: Now) {
        if node.voting.mode == LeadershipMode::Quorum {
            let local_process = node.me.clone();
            let pause = node.timing.settle.max(node.timing.grant * 4);
            self.withdraw(node, &local_process, Some(now.mono + pause));
        }
    }

    /// Returns the next leader if this agent has withdrawn.
    pub(crate) fn successor(&self, node: &Node) -> Option<MemberId> {
        self.withdrawn.get(&node.me.id)?;
        self.first_candidate(node).filter(|id| *id != node.me.id)
    }

    /// Delays the next claim by `wait` plus up to one renewal interval of jitter, so that two claimants do not collide
    /// forever.
    pub(crate) fn back_off(&mut self, node: &Node, wait: Duration, now: Now) {
        let jitter = node.timing.renew.mul_f64(self.rng.random_range(0.0..1.0));
        self.backoff_until = now.mono + wait + jitter;
    }
}

/// Returns the voters that may become the leader and are not excluded, in order of preference.
fn candidates_except(node: &Node, is_excluded: impl Fn(&MemberId) -> bool) -> Vec<&MemberId> {
    let last_holder = node.acceptor.holder().map(|p| &p.id);
    let is_candidate = |id: &MemberId| {
        if is_excluded(id) || !witness::is_leader_capable(node, id) || version::is_too_old(node, id) {
            return false;
        }
        if *id == node.me.id {
            return true;
        }
        match node.peers.get(id).map(|p| p.state) {
            Some(MemberState::Alive) => true,
            // The previous leader's lease has ended locally and it fails probes, so there is no need to wait until it
            // is declared down.
            Some(MemberState::Suspect) => last_holder != Some(id),
            Some(MemberState::Down | MemberState::Left) | None => false,
        }
    };
    let mut ids = node.voting_members();
    ids.retain(|id| is_candidate(id));
    ids.stable_sort_by_key(|id| (node.assessment.isolated.contains(*id), is_ineligible(node, id), *id));
    ids
}

/// Whether this agent is marked as ineligible, and another voter is not.
pub(super) fn is_more_eligible(node: &Node, other: &MemberId) -> bool {
    is_ineligible(node, &node.me.id) && !is_ineligible(node, other)
}

/// Whether a leader has marked this voter as ineligible. Always `false` in `alive` mode, where agents may have
/// different registers and could wait for each other.
pub(crate) fn is_ineligible(node: &Node, id: &MemberId) -> bool {
    let marker = || node.acceptor.registers().get(&format!("{INELIGIBLE_PREFIX}{id}"));
    node.voting.mode == LeadershipMode::Quorum && marker().is_some_and(|(_, value)| value.is_some())
}
