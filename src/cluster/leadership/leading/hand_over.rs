//! Hand-over of the leadership: to a member with a lower id that has settled, on request, or because this agent stops.
//!
//! Only the first of these waits for the runs of the leader: nothing is wrong with a leader that has a higher id, so no run
//! is interrupted for it.

use std::time::Duration;

use quorate_proto::MemberId;

use super::Leading;
use crate::Now;
use crate::leadership::election::succession::Succession;
use crate::leadership::election::succession::is_unable;
use crate::leadership::node::Node;
use crate::member::MemberState;
use crate::settings::LeadershipMode;

/// Settle never grows beyond this (docs/protocol.md, "Timing").
const SETTLE_MAX: Duration = Duration::from_mins(5);

/// Failures older than this do not count as flapping.
const FLAP_WINDOW: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Hash)]
pub(crate) struct HandOver {
    pub(crate) successor: Option<MemberId>,
    /// It is given up if the leader has active runs.
    pub(super) after_runs: bool,
}

/// The lowest id, if it has been alive for long enough and has caught up. Any other would have to hand over again.
pub(super) fn settled_successor(node: &Node, succession: &Succession, leading: &Leading, now: Now) -> Option<MemberId> {
    node.peers.iter().next().filter(|(lowest, _)| **lowest < node.me.id)?;
    let id = succession.candidates(node).first().copied().filter(|id| **id < node.me.id && !is_unable(node, id))?;
    let peer = node.peers.get(id)?;
    let is_ready = peer.state == MemberState::Alive
        && leading.followers.get(id).is_none_or(|follower| !follower.clock_differs)
        && now.mono >= peer.alive_since.max(leading.since) + settle_time(node, id, now)
        && (node.voting.mode == LeadershipMode::Alive || leading.is_caught_up(node, id, peer.instance, now));
    is_ready.then(|| id.clone())
}

/// `settle`, doubled for each recent failure of the member after the first one.
fn settle_time(node: &Node, id: &MemberId, now: Now) -> Duration {
    let falls = node.peers.failures(id).filter(|at| **at + FLAP_WINDOW > now.mono).count();
    let doublings = u32::try_from(falls.saturating_sub(1)).unwrap_or(u32::MAX).min(16);
    (node.timing.settle * (1 << doublings)).min(SETTLE_MAX.max(node.timing.settle))
}
