//! The leader's choice of the next voter change (docs/internals/protocol.md, "Voter changes").
//!
//! Operators spread voters over zones, so a healthy voter keeps its vote unless the lowest ID needs it to lead.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::message::{Voter, Voters};
use quorate_proto::{MemberId, Seq};

use super::VoterChanges;
use super::swap::{self, Swap};
use crate::Now;
use crate::collections::{Collect as _, Sort as _};
use crate::leadership::election::succession::Succession;
use crate::leadership::leading::followers::Followers;
use crate::leadership::node::Node;
use crate::leadership::{Peer, Rule, version, witness};
use crate::member::MemberState;

/// A change of one voter (R18).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Add(Voter),
    Remove(MemberId),
    /// Adds the incoming voter. A later step removes the outgoing one.
    BeginSwap(Swap),
}

impl Step {
    pub(crate) fn applied_to(&self, current: &Voters) -> Voters {
        let mut voters = current.0.clone();
        match self {
            Self::Add(incoming) | Self::BeginSwap(Swap { incoming, .. }) => voters.push(incoming.clone()),
            Self::Remove(id) => voters.retain(|voter| voter.id != *id),
        }
        voters.stable_sort();
        Voters(voters)
    }
}

/// The state of a voter as the leader sees it, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// Down or stopped according to gossip, and not responding to the leader either.
    Down,
    /// Alive, but has announced that it is shutting down, which can take longer than `settle`.
    Stopping,
    /// Alive, but unable to replicate.
    Failing,
    /// Gossip does not report it as alive, or reports another agent under its ID.
    Suspect,
    /// Alive in gossip, but without a recent reply to the leader.
    Unresponsive,
    Healthy,
}

/// The leader state from which the next voter set is selected.
pub(crate) struct Selection<'a> {
    pub(crate) node: &'a Node,
    pub(crate) changes: &'a VoterChanges,
    pub(crate) followers: &'a Followers,
    pub(crate) succession: &'a Succession,
    /// The highest batch up to which all are committed.
    pub(crate) committed: Seq,
    pub(crate) leader_since: Duration,
}

impl Selection<'_> {
    /// Returns the next step toward the best voter set, if one is needed and safe.
    pub(crate) fn next_step(&self, current: &Voters, now: Now) -> Option<Step> {
        if self.needs_no_change(current) {
            return None;
        }
        let step = self.desired_step(current, &self.ready_learners(current, now), now)?;
        let proposed = step.applied_to(current);
        // To lose no write, a majority of the new set must have every register, and the new voter must have promised
        // this epoch: it responds to renewals and has applied all committed batches (R19).
        // The leader's own disk can be behind too.
        let has_stored_all = self.node.acceptor.applied() >= self.committed;
        let ready = proposed.0.iter().filter(|v| v.id == self.node.me.id && has_stored_all || self.is_ready(v, now));
        let ready: BTreeSet<MemberId> = ready.map(|v| v.id.clone()).collect_set();
        (!self.node.enforces(Rule::CatchUpBeforeVoterChange) || self.node.majority(&proposed).is_met_by(&ready))
            .then_some(step)
    }

    /// Returns the learner that would fill this voter's vacancy.
    pub(crate) fn replacement_for(&self, id: &MemberId, now: Now) -> Option<Voter> {
        let (_, current) = self.node.acceptor.voters()?;
        let outgoing = current.0.iter().find(|voter| voter.id == *id)?;
        let remaining = Voters(current.0.iter().filter(|voter| *voter != outgoing).cloned().collect());
        let is_incomplete =
            if self.node.uses_consul_witness() { remaining.0.len() < 2 } else { remaining.0.len().is_multiple_of(2) };
        let mut learners: Vec<Voter> =
            self.learners(&remaining).map(|(it, _)| it).filter(|it| it != outgoing).collect();
        learners.stable_sort_by_key(|learner| !self.is_ready(learner, now));
        witness::next_voter(self.node, &remaining, learners, None, remaining.0.len() + 1).filter(|_| is_incomplete)
    }

    /// Returns the next voter set for a cluster with a Consul witness, if a change is needed. Each change removes the
    /// other voter or adds a second one, and keeps this leader.
    pub(crate) fn desired_pair(&self, now: Now) -> Option<Voters> {
        let (_, current) = self.node.acceptor.voters()?;
        let me = current.0.iter().find(|v| v.id == self.node.me.id && v.instance == self.node.me.instance)?;
        let candidate = self.pair_candidate(current, now);
        let Some(other) = current.0.iter().find(|v| v.id != self.node.me.id) else {
            let mut pair = vec![me.clone(), candidate?];
            pair.stable_sort();
            return Some(Voters(pair));
        };
        let should_remove =
            self.has_departed(other, now) || candidate.is_some_and(|learner| self.may_replace(&learner, other, now));
        should_remove.then(|| Voters(vec![me.clone()]))
    }

    /// Returns the learner that is next in line for a vote in a cluster with a Consul witness. A new one comes first.
    pub(super) fn pair_candidate(&self, current: &Voters, now: Now) -> Option<Voter> {
        let ready = self.ready_learners(current, now).into_iter();
        let agents = ready.filter(|learner| witness::is_leader_capable(self.node, &learner.id));
        agents.min_by_key(|learner| !(self.node.counts_as_new(learner.instance) && self.is_stable(&learner.id, now)))
    }

    /// Whether this voter has lost its data directory, or an operator is removing it.
    pub(super) fn has_departed(&self, voter: &Voter, now: Now) -> bool {
        self.is_replaced(voter, now)
            || self.changes.leaving_voters.contains_key(&voter.id)
            || self.changes.lost_voters.contains(voter)
    }

    /// Whether the voter set clearly needs no change. This fast path avoids examining every learner.
    fn needs_no_change(&self, current: &Voters) -> bool {
        let Self { node, changes, .. } = self;
        let has_no_learner = || node.peers.iter().all(|(id, _)| current.0.iter().any(|voter| voter.id == *id));
        current.0.len() % 2 == 1
            && changes.leaving_voters.is_empty()
            && changes.lost_voters.is_empty()
            && current.0.iter().all(|voter| voter.id == node.me.id || node.peers.is_voter_live(voter))
            && (current.0.len() + 1 >= node.voting.max_voters || has_no_learner())
            && witness::surplus_witness(node, current, current.0.len()).is_none()
            && lower_id_learners(node).next().is_none()
            && swap::pending(node).is_none()
    }

    /// Returns the highest-priority voter change that is needed. `learners` are eligible for promotion, and sorted by
    /// ID.
    pub(super) fn desired_step(&self, current: &Voters, learners: &[Voter], now: Now) -> Option<Step> {
        if let Some(departed) = self.departed_voter(current, now) {
            return Some(Step::Remove(departed.id.clone()));
        }
        if let Some(swap) = swap::pending(self.node) {
            return self.finish_swap(current, &swap, now).or_else(|| self.grow(current, learners, now));
        }
        self.grow(current, learners, now)
            .or_else(|| self.promote_lowest(current, learners, now))
            .or_else(|| self.replace_down(current, learners, now))
            .or_else(|| self.shrink(current, now))
            .or_else(|| self.replace_surplus_witness(current, learners))
    }

    /// A voter that has lost its data directory, was removed with `force-leave`, or has asked to leave.
    fn departed_voter<'a>(&'a self, current: &'a Voters, now: Now) -> Option<&'a Voter> {
        let replaced = current.0.iter().find(|voter| self.is_replaced(voter, now));
        let leaving_voter = || current.0.iter().find(|voter| self.changes.leaving_voters.contains_key(&voter.id));
        replaced.or(self.changes.lost_voters.first()).or_else(leaving_voter).filter(|_| current.0.len() > 1)
    }

    /// Removes the extra voter after a replacement, preferring an unhealthy voter.
    fn finish_swap(&self, current: &Voters, swap: &Swap, now: Now) -> Option<Step> {
        let me = &self.node.me.id;
        let ranked = current.0.iter().map(|voter| (self.health(voter, now), voter.id != swap.outgoing, &voter.id));
        let outgoing = match ranked.min()? {
            (Health::Down | Health::Stopping | Health::Failing, _, worst) => worst,
            // Another voter may turn out to be down.
            (Health::Suspect | Health::Unresponsive, true, _) => return None,
            _ if swap.outgoing != *me => &swap.outgoing,
            // The leader keeps its vote until the automatic leadership transfer to the lower ID.
            _ if swap.incoming.id < *me => return None,
            // The voter that was to be replaced has returned and is the leader.
            _ => &swap.incoming.id,
        };
        Some(Step::Remove(outgoing.clone()))
    }

    /// Promotes a learner if the voter set is below its target size. While a voter is failed, promotes only to reach
    /// `min_voters`, or to restore an odd size during a replacement.
    fn grow(&self, current: &Voters, learners: &[Voter], now: Now) -> Option<Step> {
        let target = target_size(self.node, current, learners);
        let fills_vacancy = current.0.len() < self.node.voting.min_voters
            || current.0.len().is_multiple_of(2) && self.changes.replacement.is_some();
        let all_alive = || current.0.iter().all(|voter| self.health(voter, now) >= Health::Unresponsive);
        if current.0.len() >= target || !fills_vacancy && !all_alive() {
            return None;
        }
        witness::next_voter(self.node, current, learners.to_vec(), None, target).map(Step::Add)
    }

    /// Promotes a learner whose ID is lower than every voter's, replacing a down voter or else the voter with the
    /// lowest ID.
    fn promote_lowest(&self, current: &Voters, learners: &[Voter], now: Now) -> Option<Step> {
        let mut lower_ids =
            lower_id_learners(self.node).filter_map(|id| learners.iter().find(|learner| learner.id == *id));
        let incoming = lower_ids.find(|learner| self.is_stable(&learner.id, now))?.clone();
        let down_voter = current.0.iter().find(|voter| self.health(voter, now) == Health::Down);
        let outgoing = down_voter.or(lowest_voter(self.node))?.id.clone();
        Some(Step::BeginSwap(Swap { incoming, outgoing }))
    }

    /// Replaces a voter that has been down long enough with a learner, starting with the voter that has been down
    /// longest.
    fn replace_down(&self, current: &Voters, learners: &[Voter], now: Now) -> Option<Step> {
        let swaps = current.0.iter().filter_map(|voter| {
            let since = self.node.peers.absent_since(&voter.id)?;
            let candidates = learners.iter().filter(|learner| self.may_replace(learner, voter, now)).cloned().collect();
            let incoming = witness::next_voter(self.node, current, candidates, Some(voter), current.0.len())?;
            Some((since, Swap { incoming, outgoing: voter.id.clone() }))
        });
        // A set with one voter too many needs no replacement for its dead voter.
        let is_oversized = current.0.len().is_multiple_of(2) && current.0.len() > self.node.voting.max_voters;
        let (_, swap) = swaps.min_by_key(|(since, _)| *since)?;
        Some(if is_oversized { Step::Remove(swap.outgoing) } else { Step::BeginSwap(swap) })
    }

    /// Removes a dead voter if that improves failure tolerance: the set has an even size, or two of its voters are dead.
    fn shrink(&self, current: &Voters, now: Now) -> Option<Step> {
        let mut dead_voters = current.0.iter().filter(|voter| self.is_dead(voter, now));
        let first = dead_voters.next()?;
        let can_remove_two = dead_voters.next().is_some() && current.0.len() >= self.node.voting.min_voters + 2;
        (current.0.len().is_multiple_of(2) || can_remove_two).then(|| Step::Remove(first.id.clone()))
    }

    /// Replaces a witness with a regular agent while more than half of the voters are witnesses.
    fn replace_surplus_witness(&self, current: &Voters, learners: &[Voter]) -> Option<Step> {
        let target = target_size(self.node, current, learners);
        let surplus = witness::surplus_witness(self.node, current, target)?;
        if current.0.len() > target {
            return Some(Step::Remove(surplus.id.clone()));
        }
        let incoming = witness::next_voter(self.node, current, learners.to_vec(), Some(surplus), target)?;
        Some(Step::BeginSwap(Swap { incoming, outgoing: surplus.id.clone() }))
    }

    /// Whether the learner may replace the voter. A new learner replaces a voter that has been down for `settle`. An
    /// older learner is a spare, which waits long enough for a reboot.
    fn may_replace(&self, learner: &Voter, voter: &Voter, now: Now) -> bool {
        self.is_dead(voter, now)
            || self.node.counts_as_new(learner.instance)
                && self.is_absent_for(voter, self.node.timing.settle, now)
                && self.health(voter, now) == Health::Down
                && self.is_stable(&learner.id, now)
    }

    /// Whether this member has been alive for `settle`, or for longer if it is flapping.
    pub(super) fn is_stable(&self, id: &MemberId, now: Now) -> bool {
        let settle = self.node.peers.settle_time(id, self.node.timing.settle, now.mono);
        self.node.peers.get(id).is_some_and(|peer| now.mono >= peer.alive_since + settle)
    }

    pub(super) fn health(&self, voter: &Voter, now: Now) -> Health {
        let Self { node, followers, .. } = self;
        let response_timeout = node.timing.grant * 2;
        let is_alive = |peer: &Peer| peer.state == MemberState::Alive && peer.instance == voter.instance;
        if voter.id == node.me.id {
            Health::Healthy
        } else if !node.peers.is_member_live(&voter.id) {
            // A new leader may itself have been partitioned, so it first gives the voter time to respond.
            let is_silent = now.mono >= self.leader_since + response_timeout
                && !followers.is_responsive(voter, response_timeout, now);
            if is_silent { Health::Down } else { Health::Suspect }
        } else if self.succession.has_retired(&voter.id) {
            Health::Stopping
        } else if node.assessment.failing.contains(&voter.instance) {
            Health::Failing
        } else if !node.peers.get(&voter.id).is_some_and(is_alive) {
            Health::Suspect
        } else if followers.is_responsive(voter, node.timing.grant, now) {
            Health::Healthy
        } else {
            Health::Unresponsive
        }
    }

    /// Returns the members that could eventually become voters.
    pub(super) fn learners<'a>(&'a self, current: &'a Voters) -> impl Iterator<Item = (Voter, &'a Peer)> {
        // Once there is a tombstone watermark, an agent without support for it could never become the leader (R22).
        self.node
            .peers
            .iter()
            .filter(move |(id, p)| {
                p.state == MemberState::Alive
                    && !current.0.iter().any(|voter| voter.id == **id)
                    && !self.succession.has_withdrawn(id)
                    && !self.changes.leaving_voters.contains_key(*id)
                    && !self.node.assessment.failing.contains(&p.instance)
                    && !version::is_too_old(self.node, id)
            })
            .map(|(id, p)| (Voter { id: id.clone(), instance: p.instance }, p))
    }

    /// The learners that have been alive for `settle`, or need not wait for it.
    pub(super) fn settled_learners<'a>(&'a self, current: &'a Voters, now: Now) -> impl Iterator<Item = Voter> {
        let has_settled = move |(learner, peer): &(Voter, &Peer)| {
            now.mono >= peer.alive_since + self.node.timing.settle || self.changes.replacement.as_ref() == Some(learner)
        };
        self.learners(current).filter(has_settled).map(|(learner, _)| learner)
    }

    fn ready_learners(&self, current: &Voters, now: Now) -> Vec<Voter> {
        let is_assessed = !self.node.assessment.is_partial;
        self.settled_learners(current, now).filter(|learner| is_assessed && self.is_ready(learner, now)).collect()
    }

    pub(crate) fn is_ready(&self, voter: &Voter, now: Now) -> bool {
        self.followers.has_replicated(&voter.id, voter.instance, self.committed, self.node.timing.grant, now)
            && !self.node.assessment.unverified.contains(&voter.instance)
    }

    /// Whether this voter's data directory is lost, because another one responds under its ID. At the voter's address,
    /// this is certain. At another address, it may be an agent that was given this ID by mistake while the voter
    /// restarts, so the voter keeps its vote for as long as any unresponsive voter would.
    fn is_replaced(&self, voter: &Voter, now: Now) -> bool {
        let is_other_instance = |peer: &Peer| peer.state == MemberState::Alive && peer.instance != voter.instance;
        self.node.peers.get(&voter.id).is_some_and(is_other_instance)
            && (self.node.peers.is_superseded(voter) || self.is_dead(voter, now))
            && !self.followers.is_responsive(voter, self.node.timing.grant * 2, now)
    }

    fn is_dead(&self, voter: &Voter, now: Now) -> bool {
        self.is_absent_for(voter, self.node.voting.replace_after, now)
    }

    fn is_absent_for(&self, voter: &Voter, time: Duration, now: Now) -> bool {
        self.node.peers.absent_since(&voter.id).is_some_and(|since| now.mono.saturating_sub(since) >= time)
    }
}

/// Returns the non-witness voter with the lowest ID, even if it is down or ineligible.
pub(crate) fn lowest_voter(node: &Node) -> Option<&Voter> {
    let (_, voters) = node.acceptor.voters()?;
    voters.0.iter().filter(|voter| witness::is_leader_capable(node, &voter.id)).min()
}

/// Returns the live learners with lower IDs than every non-witness voter, lowest first.
pub(crate) fn lower_id_learners(node: &Node) -> impl Iterator<Item = &MemberId> {
    let lowest = lowest_voter(node);
    let lower_ids = node.peers.iter().take_while(move |(id, _)| lowest.is_some_and(|voter| **id < voter.id));
    let live = lower_ids.filter(|(_, peer)| peer.state == MemberState::Alive);
    live.map(|(id, _)| id).filter(|id| witness::is_leader_capable(node, id))
}

/// Returns the desired voter set size, which is odd. A set grows only when two learners are ready, or to make its size
/// odd.
pub(crate) fn target_size(node: &Node, current: &Voters, learners: &[Voter]) -> usize {
    let size = current.0.len();
    let max_size = witness::max_set_size(node, current, learners);
    let odd_size = if max_size.is_multiple_of(2) { max_size.saturating_sub(1) } else { max_size };
    odd_size.max(if size % 2 == 1 { size } else { size - 1 })
}
