//! Stores and raises the cluster version, and keeps older agents from becoming the leader (docs/internals/protocol.md,
//! V1 to V4).
//!
//! Members announce their versions in gossip, because released message formats cannot gain a field. A wrong
//! announcement cannot break I1 to I12: the version only determines which agents may claim, and what a leader may
//! write.
//!
//! `cluster::version` defines what each version allows.

use std::time::Duration;

use quorate_proto::message::{Put, RejectReason, VOTERS_KEY, Value, Voter};
use quorate_proto::{MemberId, WriteVersion};

use super::node::Node;
use super::node::acceptor::Rejection;
use super::node::peer::is_live;
use super::registers::{Registers, VERSION_KEY};
use super::{Rule, registers};
use crate::member::MemberState;
use crate::output::Event;
use crate::settings::LeadershipMode;
use crate::version::{NEWEST, OLDEST};

/// Returns the version that an agent announces. The configuration can cap it, but not below the stored version.
pub(crate) fn announced(configured: u8, registers: &Registers) -> u8 {
    configured.max(registers::version(registers).unwrap_or(OLDEST)).min(NEWEST)
}

/// Returns the cluster version. `version_before_increase` is the version that remains in effect until an increase is
/// committed. `alive` mode stores none, and uses the lowest version of its members.
pub(crate) fn current(node: &Node, version_before_increase: Option<u8>) -> u8 {
    if is_stored(node) { version_before_increase.unwrap_or_else(|| on_disk(node)) } else { lowest_member_version(node) }
}

fn is_stored(node: &Node) -> bool {
    node.voting.mode == LeadershipMode::Quorum && node.enforces(Rule::ClusterVersion)
}

fn on_disk(node: &Node) -> u8 {
    node.acceptor.version().unwrap_or(OLDEST)
}

/// The lowest version of the members that have not left.
fn lowest_member_version(node: &Node) -> u8 {
    let members = node.peers.iter().filter(|(_, peer)| peer.state != MemberState::Left);
    members.map(|(_, peer)| peer.versions.max).fold(node.version, u8::min)
}

fn member_version(node: &Node, id: &MemberId) -> Option<u8> {
    if *id == node.me.id {
        return Some(node.version);
    }
    node.peers.get(id).map(|peer| peer.versions.max)
}

/// Returns the version last announced from this voter's data directory, even if the voter is now down.
fn voter_version(node: &Node, voter: &Voter) -> Option<u8> {
    let is_other_instance = node.peers.get(&voter.id).is_some_and(|peer| peer.instance != voter.instance);
    member_version(node, &voter.id).filter(|_| !is_other_instance)
}

/// Returns the highest version that these voters and all live members support (V1), but at least [`OLDEST`]. An unknown
/// voter counts as that version.
fn highest_common_version(node: &Node, voters: &[Voter]) -> u8 {
    let voters = voters.iter().map(|voter| voter_version(node, voter).unwrap_or(OLDEST));
    let live = node.peers.iter().filter(|(_, peer)| is_live(peer.state));
    voters.chain(live.map(|(_, peer)| peer.versions.max)).fold(node.version, u8::min).max(OLDEST)
}

/// Whether this member is known to be older than the stored version.
pub(crate) fn is_too_old(node: &Node, id: &MemberId) -> bool {
    is_stored(node) && member_version(node, id).is_some_and(|version| Some(version) < node.acceptor.version())
}

/// Rejects a claimant that is older than the cluster version (V3).
pub(crate) fn check_claimant(node: &Node, claimant: &MemberId) -> Result<(), Rejection> {
    if is_too_old(node, claimant) {
        return Err(Rejection { reason: RejectReason::NotAVoter, remaining: Duration::ZERO });
    }
    if is_stored(node) && node.acceptor.version().is_some() && member_version(node, claimant).is_none() {
        // Gossip will report the claimant's version shortly.
        return Err(Rejection { reason: RejectReason::Quiet, remaining: node.timing.retry });
    }
    Ok(())
}

/// Whether the registers that a claim has merged have a version that this agent does not support.
pub(crate) fn is_too_old_for(node: &Node, merged: &Registers) -> bool {
    is_stored(node) && registers::version(merged).is_some_and(|version| version > node.version)
}

/// Whether a claim may count this voter's grant. A recovery raises the version to at least [`OLDEST`] for good, so until
/// then, gossip must confirm that the voter supports it (V4).
pub(crate) fn accepts_grant(node: &Node, merged: &Registers, voter: &MemberId) -> bool {
    !is_stored(node) || registers::version(merged) >= Some(OLDEST) || member_version(node, voter) >= Some(OLDEST)
}

/// Returns the event that stops this agent if the cluster and a live member are both below [`OLDEST`] (V4). As the
/// leader, it would leave such members unable to lead. `cluster_version` must be current, because a disk can be stale.
pub(crate) fn unsupported_cluster(node: &Node, cluster_version: Option<u8>) -> Option<Event> {
    if cluster_version >= Some(OLDEST) {
        return None;
    }
    let old_members = node.peers.iter().filter(|(_, peer)| is_live(peer.state) && peer.versions.max < OLDEST);
    let old_members: Vec<String> = old_members.map(|(id, peer)| format!("{id} has {}", peer.versions.max)).collect();
    (!old_members.is_empty()).then(|| Event::Fatal {
        text: format!(
            "this release needs cluster version {OLDEST} or later on every running agent, but {}; upgrade through \
             release 0.9.0 as its manual describes, or stop all agents before you start this release (docs/upgrading.md)",
            old_members.join(", ")
        ),
    })
}

/// Raises the version as part of the recovery, so that a new leader acts under it from the start (V2).
pub(crate) fn raise_during_recovery(node: &Node, merged: &mut Registers) {
    let Some((_, voters, _)) = registers::voters(merged) else { return };
    let common_version = highest_common_version(node, &voters.0);
    if is_stored(node) && registers::version(merged) < Some(common_version) {
        let write_version = merged.get(VOTERS_KEY).map_or(WriteVersion::default(), |(write_version, _)| *write_version);
        merged.insert(VERSION_KEY.to_owned(), (write_version, Some(Value::from(vec![common_version]))));
    }
}

/// Returns the stored version and a higher one that all agents now support, if there is one (V1).
pub(crate) fn possible_raise(node: &Node) -> Option<(u8, u8)> {
    let from = on_disk(node);
    if from >= node.version || !is_stored(node) {
        return None;
    }
    Some((from, highest_common_version(node, &node.voters()))).filter(|(from, to)| to > from)
}

/// The write that raises the version.
pub(crate) fn put(version: u8) -> Put {
    Put { key: VERSION_KEY.to_owned(), value: Some(Value::from(vec![version])) }
}

/// Explains that the live voters are too old to become the leader.
pub(crate) fn explain_too_old(node: &Node) -> Option<String> {
    let voters = node.voters();
    let outdated_voters = voters.iter().filter(|voter| node.is_member_live(&voter.id) && is_too_old(node, &voter.id));
    let outdated_voters: Vec<&str> = outdated_voters.map(|voter| voter.id.as_str()).collect();
    let version = on_disk(node);
    (!outdated_voters.is_empty())
        .then(|| format!("too old to lead under cluster version {version}: {}", outdated_voters.join(", ")))
}

#[cfg(test)]
mod tests;
