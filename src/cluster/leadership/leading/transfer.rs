//! Leadership transfer: to a settled member with a lower ID, on request, or because this agent is stopping.
//!
//! Only the first case waits for the leader's runs. A leader with a higher ID is harmless, so it does not justify
//! interrupting a run.

use quorate_proto::MemberId;

use super::LeadershipTerm;
use crate::Now;
use crate::leadership::Peer;
use crate::leadership::election::succession::Succession;
use crate::leadership::election::succession::is_ineligible;
use crate::leadership::node::Node;
use crate::member::MemberState;
use crate::settings::LeadershipMode;

#[derive(Debug, Clone, Hash)]
pub(crate) struct LeadershipTransfer {
    pub(crate) successor: Option<MemberId>,
    /// Whether the transfer is abandoned if the leader has active runs.
    pub(super) waits_for_runs: bool,
}

/// Why the agent postpones a leadership transfer to a lower ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Postponement {
    /// The transfer would interrupt active runs.
    ActiveRuns,
    /// An operator recently asked the successor to step down.
    SteppedDown,
    /// An operator recently transferred leadership to this leader.
    ChosenLeader,
    /// The successor has not shown that it can run the tasks.
    Ineligible,
}

/// Why a live voter with a lower ID does not get the leadership now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransferDelay {
    Postponed(Postponement),
    Withdrawn,
    ClockDiffers,
    CannotReplicate,
    Settling,
    CatchingUp,
}

/// Returns the lowest ID if it has been alive long enough and has caught up. Any other successor would have to transfer
/// leadership again.
pub(super) fn settled_successor(
    node: &Node,
    succession: &Succession,
    leader_state: &LeadershipTerm,
    now: Now,
) -> Option<MemberId> {
    node.peers.iter().next().filter(|(lowest, _)| **lowest < node.me.id)?;
    let id = succession.candidates(node).first().copied().filter(|id| **id < node.me.id)?;
    let peer = node.peers.get(id).filter(|peer| peer.state == MemberState::Alive)?;
    transfer_delay(node, succession, leader_state, (id, peer), now).is_none().then(|| id.clone())
}

/// Returns what delays a leadership transfer to this voter. Causes that do not clear automatically come first.
pub(crate) fn transfer_delay(
    node: &Node,
    succession: &Succession,
    leader_state: &LeadershipTerm,
    (id, peer): (&MemberId, &Peer),
    now: Now,
) -> Option<TransferDelay> {
    let settle_time = node.peers.settle_time(id, node.timing.settle, now.mono);
    if node.assessment.failing.contains(&peer.instance) {
        Some(TransferDelay::CannotReplicate)
    } else if is_ineligible(node, id) {
        Some(TransferDelay::Postponed(Postponement::Ineligible))
    } else if succession.has_withdrawn(id) {
        Some(TransferDelay::Withdrawn)
    } else if leader_state.followers.get(id).is_some_and(|follower| follower.clock_differs) {
        Some(TransferDelay::ClockDiffers)
    } else if let Some(postponement) = leader_state.postponement_of(id) {
        Some(TransferDelay::Postponed(postponement))
    } else if now.mono < peer.alive_since.max(leader_state.started_at) + settle_time {
        Some(TransferDelay::Settling)
    } else {
        let has_data =
            node.voting.mode == LeadershipMode::Alive || leader_state.is_caught_up(node, id, peer.instance, now);
        (!has_data).then_some(TransferDelay::CatchingUp)
    }
}
