//! The voter set: bootstrap ([`bootstrap`]), duplicate IDs ([`id_conflicts`]), and voter changes, which happen one at a
//! time and only after the data is replicated (docs/internals/protocol.md, R17 to R21).
//!
//! [`selection`] chooses the next change, [`swap`] stores a two-step change, and [`readiness`] decides when a rollout
//! may stop the next machine. [`turnover`] records why a member lost its vote.

pub(super) mod bootstrap;
pub(super) mod former;
pub(super) mod id_conflicts;
pub(super) mod readiness;
pub(super) mod selection;
pub(super) mod swap;
pub(super) mod turnover;

use std::collections::BTreeMap;

use quorate_proto::message::{Process, Put, TombstoneWatermark, VOTERS_KEY, Value, Voter, Voters, encode_voters};
use quorate_proto::{BootNonce, MemberId};

use self::selection::Selection;
use super::node::Node;
use super::{version, witness};
use crate::Now;

/// Why a voter cannot be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RemoveVoterError {
    /// Only the leader changes the voters.
    #[error("this agent is not the leader")]
    NotLeader,
    /// The learner that replaces the voter is still catching up.
    #[error("its replacement does not have all data yet")]
    ReplacementNotReady,
    /// No voter would remain.
    #[error("the last voter cannot leave: stop it instead")]
    LastVoter,
    /// Only witnesses would remain.
    #[error("the last voter that can lead cannot leave, because the others are witnesses: stop it instead")]
    OthersAreWitnesses,
    /// No remaining voter supports the cluster version.
    #[error("the last voter that can lead cannot leave, because the others are too old: upgrade them first")]
    OthersAreTooOld,
}

/// The voter changes requested from a leader.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct VoterChanges {
    /// Voters that requested removal, each with its process (`None` if not seen in this term). A voter repeats the
    /// request to the next leader, because a stale request must not remove a restarted process.
    leaving_voters: BTreeMap<MemberId, Option<BootNonce>>,
    /// Voters that an operator has declared lost, which are removed unless they return first.
    lost_voters: Vec<Voter>,
    /// The learner that takes the place of a removed voter. It need not wait for `settle`.
    replacement: Option<Voter>,
}

impl VoterChanges {
    /// Records that a member is leaving permanently. Returns whether it is a voter.
    pub(crate) fn remove(
        &mut self,
        node: &Node,
        id: &MemberId,
        boot: Option<BootNonce>,
    ) -> Result<bool, RemoveVoterError> {
        let voters = node.acceptor.voters().map_or(&[][..], |(_, voters)| &voters.0);
        if !voters.iter().any(|v| v.id == *id) {
            return Ok(false);
        }
        if voters.len() == 1 {
            return Err(RemoveVoterError::LastVoter);
        }
        let is_possible_successor = |voter: &&Voter| voter.id != *id && witness::is_leader_capable(node, &voter.id);
        if !voters.iter().any(|voter| is_possible_successor(&voter)) {
            return Err(RemoveVoterError::OthersAreWitnesses);
        }
        if voters.iter().filter(is_possible_successor).all(|voter| version::is_too_old(node, &voter.id)) {
            return Err(RemoveVoterError::OthersAreTooOld);
        }
        self.leaving_voters.insert(id.clone(), boot);
        Ok(true)
    }

    pub(crate) fn mark_lost(&mut self, voter: Voter) {
        if !self.lost_voters.contains(&voter) {
            self.lost_voters.push(voter);
        }
    }

    pub(crate) fn set_replacement(&mut self, learner: Voter) {
        self.replacement = Some(learner);
    }

    /// Cancels the removal request of a member that has restarted. A returning member is a learner like any other.
    pub(crate) fn record_process(&mut self, from: &Process) {
        if self.leaving_voters.get(&from.id).is_some_and(|boot| *boot != Some(from.boot)) {
            self.leaving_voters.remove(&from.id);
        }
    }

    /// Prunes completed changes, and lost voters that have returned.
    pub(crate) fn prune_outdated(&mut self, node: &Node) {
        let Some((_, voters)) = node.acceptor.voters() else { return };
        self.lost_voters.retain(|voter| voters.0.contains(voter) && !node.peers.is_voter_live(voter));
        self.replacement.take_if(|learner| voters.0.contains(learner));
    }
}

/// Returns the write that stores this voter set.
pub(crate) fn put(voters: &Voters, watermark: TombstoneWatermark) -> Option<Put> {
    let value = encode_voters(voters, watermark).ok()?;
    Some(Put { key: VOTERS_KEY.to_owned(), value: Some(Value::from(value)) })
}

/// Returns the batch that changes the voters. `swap` is the swap that this change starts.
pub(crate) fn batch(
    selection: &Selection<'_>,
    new_voters: Voters,
    swap: Option<swap::Swap>,
    now: Now,
) -> Option<Vec<Put>> {
    let node = selection.node;
    let mut batch = vec![put(&new_voters, node.acceptor.tombstone_watermark())?];
    batch.extend(former::put(node, &new_voters));
    batch.extend(turnover::record_change(selection, &new_voters, swap.is_some(), now));
    batch.extend(swap::put(node, swap, new_voters));
    Some(batch)
}
