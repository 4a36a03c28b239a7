//! Explains why no live member with a lower ID is the leader.

use quorate_proto::MemberId;
use quorate_proto::message::Voter;

use super::election::Election;
use super::election::succession::is_ineligible;
use super::leading::transfer::{self, Postponement, TransferDelay};
use super::node::Node;
use super::voters::{selection, swap};
use super::{Peer, version, witness};
use crate::Now;
use crate::collections::Sort as _;
use crate::member::MemberState;

/// How many members are explained, so that the text fits a datagram.
const EXPLAINED_MAX: usize = 2;
const INELIGIBLE: &str = "is not eligible to run the tasks, or has a slow disk or a broken route";
const CANNOT_REPLICATE: &str = "cannot replicate";

/// Explains why live members with lower IDs are not the leader, or returns `None` if there are none. Only the leader
/// knows all reasons.
pub(super) fn explain(node: &Node, election: &Election, now: Now) -> Option<String> {
    let leader = election.leader.id.as_ref()?;
    let peers = node.peers.iter().take_while(|(id, _)| *id < leader).filter(|(_, it)| it.state == MemberState::Alive);
    let local_member = (node.me.id < *leader).then_some((&node.me.id, None));
    let mut lower_members: Vec<_> = peers.map(|(id, peer)| (id, Some(peer))).chain(local_member).collect();
    lower_members.stable_sort_by_key(|(id, _)| (!witness::is_leader_capable(node, id), *id));
    let describe = |(id, peer)| format!("{id} has a lower ID, but {}", reason(node, election, id, peer, now));
    let texts: Vec<String> = lower_members.into_iter().take(EXPLAINED_MAX).map(describe).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// Explains why this member is not the leader. `peer` is `None` for this agent.
fn reason(node: &Node, election: &Election, id: &MemberId, peer: Option<&Peer>, now: Now) -> String {
    let member = Voter { id: id.clone(), instance: peer.map_or(node.me.instance, |peer| peer.instance) };
    let text = if !witness::is_leader_capable(node, id) {
        "is a witness, which never becomes the leader"
    } else if version::is_too_old(node, id) {
        "is too old for the cluster version"
    } else if !node.voters().contains(&member) {
        return explain_non_voter(node, &member, now);
    } else if let Some((leader_state, peer)) = election.leader_state().zip(peer) {
        match transfer::transfer_delay(node, &election.succession, leader_state, (id, peer), now) {
            Some(TransferDelay::Postponed(Postponement::ActiveRuns)) => {
                "is waiting for the leader's active runs to finish"
            }
            Some(TransferDelay::Postponed(Postponement::SteppedDown)) => {
                "was asked to step down in the last ten minutes"
            }
            Some(TransferDelay::Postponed(Postponement::ChosenLeader)) => {
                "an operator chose this leader in the last ten minutes"
            }
            Some(TransferDelay::Postponed(Postponement::Ineligible)) => INELIGIBLE,
            Some(TransferDelay::Withdrawn) => "stepped down",
            Some(TransferDelay::ClockDiffers) => "its clock rate differs from the leader's",
            Some(TransferDelay::CannotReplicate) => CANNOT_REPLICATE,
            Some(TransferDelay::Settling) => {
                return format!("must first follow this leader for {}", settle_text(node, id, now));
            }
            Some(TransferDelay::CatchingUp) | None => "is catching up for the leadership transfer",
        }
    } else if is_ineligible(node, id) {
        INELIGIBLE
    } else {
        "the leader has not transferred the leadership yet"
    };
    text.to_owned()
}

/// Explains why a learner has not been promoted to voter.
fn explain_non_voter(node: &Node, learner: &Voter, now: Now) -> String {
    if node.assessment.failing.contains(&learner.instance) {
        CANNOT_REPLICATE.to_owned()
    } else if node.voters().iter().any(|voter| voter.id == learner.id) {
        "its previous data directory still has the vote".to_owned()
    } else if node.uses_consul_witness() {
        "has no vote: a pair with a Consul witness keeps its voters".to_owned()
    } else if let Some(lowest) = selection::lowest_voter(node).filter(|voter| voter.id < learner.id) {
        format!("has no vote while {}, which is lower still, is a voter", lowest.id)
    } else if swap::pending(node).is_some() {
        "has no vote until the current voter change is complete".to_owned()
    } else {
        format!("has no vote until it has caught up and has been alive for {}", settle_text(node, &learner.id, now))
    }
}

/// Formats how long this member must be alive before it can be promoted, noting any extension after failures.
pub(super) fn settle_text(node: &Node, id: &MemberId, now: Now) -> String {
    let time = node.peers.settle_time(id, node.timing.settle, now.mono);
    let extension_note = if time > node.timing.settle { ", extended after repeated failures" } else { "" };
    format!("{time:?} (`settle`{extension_note})")
}
