//! Stores and raises the cluster version, and keeps older agents from becoming the leader (docs/protocol.md, V1 to V4).
//!
//! Members announce their versions in gossip, because released message formats cannot gain a field. A wrong
//! announcement cannot break I1 to I12: the version only determines which agents may claim, and what a leader may
//! write.
//!
//! `cluster::version` defines what each version allows.

use std::time::Duration;

use quorate_proto::message::{Put, RejectReason, VOTERS_KEY, Value, Voter};
use quorate_proto::{Epoch, MemberId, WriteVersion};

use super::node::Node;
use super::node::acceptor::Rejection;
use super::node::peer::is_live;
use super::registers::{Registers, VERSION_KEY};
use super::{Rule, registers};
use crate::member::MemberState;
use crate::settings::LeadershipMode;
use crate::version::{NEWEST, OLDEST};

/// Every leader of version 5 writes a register with this prefix, and no leader of version 1 does. Neither stores a version.
const VERSION_5_KEY_PREFIX: &str = "epochs/";

/// Returns the version that an agent announces. The configuration can cap it, but not below the stored version.
pub(crate) fn announced(configured: u8, registers: &Registers) -> u8 {
    configured.max(registers::version(registers).unwrap_or(OLDEST)).min(NEWEST)
}

/// Returns the stored version (`alive` mode stores none). `version_before_increase` is the version that remains in
/// effect until an increase is committed.
pub(crate) fn stored(node: &Node, version_before_increase: Option<u8>) -> u8 {
    if is_stored(node) { version_before_increase.unwrap_or_else(|| on_disk(node)) } else { lowest_member_version(node) }
}

/// Returns the effective cluster version. A majority of older voters could elect a leader on its own, so its version
/// overrides the stored one (V4).
pub(crate) fn effective(node: &Node, version_before_increase: Option<u8>) -> u8 {
    let stored = stored(node, version_before_increase);
    let voters = node.acceptor.voters().map_or(&[][..], |(_, voters)| &voters.0);
    let versions = || voters.iter().filter_map(|voter| voter_version(node, voter));
    let is_majority = |version: &u8| versions().filter(|other| other <= version).count() > voters.len() / 2;
    versions().filter(|version| *version < stored).filter(is_majority).min().unwrap_or(stored)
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

/// Returns the highest version that these voters and all live members support (V1). `fallback` is assumed for an
/// unknown voter.
fn highest_common_version(node: &Node, voters: &[Voter], fallback: u8) -> u8 {
    let voters = voters.iter().map(|voter| voter_version(node, voter).unwrap_or(fallback));
    let live = node.peers.iter().filter(|(_, peer)| is_live(peer.state));
    voters.chain(live.map(|(_, peer)| peer.versions.max)).fold(node.version, u8::min)
}

/// Whether this member is known to be older than the stored version.
pub(crate) fn is_too_old(node: &Node, id: &MemberId) -> bool {
    is_stored(node) && member_version(node, id).is_some_and(|version| version < on_disk(node))
}

/// Rejects a claimant that is older than the cluster version (V3), using only reasons that every release understands.
pub(crate) fn check_claimant(node: &Node, claimant: &MemberId) -> Result<(), Rejection> {
    if is_too_old(node, claimant) {
        return Err(Rejection { reason: RejectReason::NotAVoter, remaining: Duration::ZERO });
    }
    if is_stored(node) && on_disk(node) > OLDEST && member_version(node, claimant).is_none() {
        // Gossip will report the claimant's version shortly.
        return Err(Rejection { reason: RejectReason::Quiet, remaining: node.timing.retry });
    }
    Ok(())
}

/// Whether the registers that a claim has merged have a version that this agent does not support.
pub(crate) fn is_too_old_for(node: &Node, merged: &Registers) -> bool {
    is_stored(node) && registers::version(merged).is_some_and(|version| version > node.version)
}

/// Returns the earliest time for a new cluster's first claim, which waits briefly for gossip to report all initial
/// voters. The leader would otherwise start at the oldest version, and store its first values unencrypted.
pub(crate) fn first_claim_at(node: &Node, leaderless_since: Option<Duration>) -> Duration {
    let is_new = is_stored(node) && node.acceptor.promised_epoch() == Epoch(0);
    let has_unknown_voter = is_new && node.voters().iter().any(|voter| member_version(node, &voter.id).is_none());
    let since = leaderless_since.filter(|_| has_unknown_voter);
    since.map_or(Duration::ZERO, |since| since + node.timing.grant)
}

/// Raises the version as part of the recovery, so that a new leader acts under it from the start (V2).
pub(crate) fn raise_during_recovery(node: &Node, merged: &mut Registers) {
    let Some((_, voters, _)) = registers::voters(merged, node.rules) else { return };
    let stored = registers::version(merged);
    // A cluster of version 5 must not lose its features because a voter is offline during the upgrade.
    let was_version_5 = || merged.keys().any(|key| key.starts_with(VERSION_5_KEY_PREFIX));
    let common_version =
        highest_common_version(node, &voters.0, stored.unwrap_or_else(|| if was_version_5() { 5 } else { OLDEST }));
    if is_stored(node) && stored < Some(common_version) {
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
    Some((from, highest_common_version(node, &node.voters(), from))).filter(|(from, to)| to > from)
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
