//! Relays keep the leader's load independent of the cluster size (docs/internals/protocol.md, "Many learners").
//!
//! The leader communicates only with the voters and a few *near* learners, which can replace a voter. In each round, it
//! appoints some near learners as relays. A relay forwards each renewal and each new batch to its share of the other
//! learners. These *distant* learners never respond, and pull from the leader if they keep lagging.
//!
//! # Why this is safe
//!
//! To its receiver, a relayed message looks like a late message from the leader whose response is lost. Every behavior
//! with relays is therefore also possible without them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Body, LearnerShard};
use quorate_proto::{Epoch, MemberId, WriteVersion};

use crate::Now;
use crate::collections::{Collect as _, Sort as _};
use crate::leadership::node::Node;
use crate::leadership::voters::selection;
use crate::leadership::{Peer, version};
use crate::member::MemberState;
use crate::settings::LeadershipMode;

/// The number of relays. Each one sends a quarter of what the leader would send.
const RELAYS_MAX: usize = 4;
/// How many batches a relay tracks to deduplicate the leader's retries.
const FORWARDED_MAX: usize = 256;

/// Returns the members that a relay could serve.
fn learners(node: &Node) -> impl Iterator<Item = (&MemberId, &Peer)> {
    let voters = node.acceptor.voters().map_or(&[][..], |(_, voters)| &voters.0);
    node.peers.iter().filter(move |(id, peer)| {
        peer.state != MemberState::Left && **id != node.me.id && voters.iter().all(|voter| voter.id != **id)
    })
}

/// Returns the learners in order of preference for promotion: those with lower IDs than every voter, then new members.
pub(crate) fn ranked_learners(node: &Node) -> Vec<(&MemberId, &Peer)> {
    let lowest_ids: Vec<_> = selection::lower_id_learners(node).take(node.rules.near_learners() / 2).collect();
    let mut learners: Vec<_> = learners(node).collect();
    learners.stable_sort_by_key(|(id, peer)| {
        (
            peer.state != MemberState::Alive,
            version::is_too_old(node, id),
            !lowest_ids.contains(id),
            !node.counts_as_new(peer.instance),
            peer.role == AgentRole::Witness,
            peer.alive_since,
        )
    });
    learners
}

/// Appoints the relays for a round, and returns the learners that they serve. Without a relay, the leader serves all
/// learners. `is_voter` tests whether a member is part of a quorum, and `is_current` whether it is responsive and has
/// the data.
pub(crate) fn appoint(
    node: &mut Node,
    epoch: Epoch,
    is_voter: impl Fn(&MemberId) -> bool,
    is_current: impl Fn(&MemberId, &Peer) -> bool,
) -> BTreeSet<MemberId> {
    let near_max = node.rules.near_learners();
    if node.voting.mode == LeadershipMode::Alive || node.peers.iter().nth(near_max).is_none() {
        return BTreeSet::new();
    }
    let mut learners = ranked_learners(node);
    learners.retain(|(id, _)| !is_voter(id));
    let Some((near, distant)) = learners.split_at_checked(near_max) else { return BTreeSet::new() };
    let relays = near.iter().filter(|(id, peer)| is_current(id, peer)).take(RELAYS_MAX.min(distant.len()));
    let relays: Vec<_> = relays.map(|(_, peer)| peer.addr).collect();
    let distant = distant.iter().filter(|_| !relays.is_empty()).map(|(id, _)| (*id).clone()).collect_set();
    let count = u8::try_from(relays.len()).unwrap_or(u8::MAX);
    for (index, addr) in (0..).zip(relays) {
        node.send(addr, Body::Relay { epoch, shard: LearnerShard { index, count } });
    }
    distant
}

/// A learner's relay state: its assignment to forward messages, and its lag if it receives forwarded ones.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Relay {
    assignment: Option<RelayAssignment>,
    /// The most recently forwarded batches.
    forwarded: BTreeSet<WriteVersion>,
}

#[derive(Debug, Clone, Copy, Hash)]
struct RelayAssignment {
    epoch: Epoch,
    shard: LearnerShard,
    expires_at: Duration,
}

impl Relay {
    /// Accepts a relay assignment from the leader. The assignment survives one lost round.
    pub(crate) fn accept_assignment(&mut self, node: &Node, epoch: Epoch, shard: LearnerShard, now: Now) {
        self.assignment = Some(RelayAssignment { epoch, shard, expires_at: now.mono + node.timing.grant * 5 / 8 });
    }

    /// Forwards a message from this epoch's leader, if this member is its relay.
    pub(super) fn forward(&self, node: &mut Node, epoch: Epoch, message: impl FnOnce() -> Body, now: Now) {
        let Some(assignment) =
            self.assignment.filter(|assignment| assignment.epoch == epoch && now.mono < assignment.expires_at)
        else {
            return;
        };
        let shard = learners(node).filter(|(_, peer)| assignment.shard.contains(peer.instance));
        let (receivers, message): (Vec<_>, _) = (shard.map(|(_, peer)| peer.addr).collect(), message());
        for addr in receivers {
            node.send(addr, message.clone());
        }
    }

    /// Forwards a batch only once, even if the leader retries it.
    pub(super) fn forward_once(
        &mut self,
        node: &mut Node,
        batch: WriteVersion,
        message: impl FnOnce() -> Body,
        now: Now,
    ) {
        if self.assignment.is_some() && self.forwarded.insert(batch) {
            if self.forwarded.len() > FORWARDED_MAX {
                self.forwarded.pop_first();
            }
            self.forward(node, batch.epoch, message, now);
        }
    }
}

#[cfg(test)]
mod tests;
