//! The leader that this agent knows, or why there is none: for events, `status` and the logs.

use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::message::Voter;

use super::{Election, Role};
use crate::Now;
use crate::leadership::node::Node;
use crate::leadership::{version, witness};
use crate::no_leader::Reason;

/// The leader that this agent knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownLeader {
    pub(crate) id: Option<MemberId>,
    /// When the previous leader's lease ended locally.
    pub(crate) lease_ended_at: Option<Duration>,
}

impl KnownLeader {
    /// Records a leader change. For a new leader, returns how long there was none.
    pub(super) fn replace(&mut self, leader: Option<MemberId>, now: Now) -> Option<Duration> {
        let leaderless_time = leader.as_ref().and(self.lease_ended_at).map(|end| now.mono.saturating_sub(end));
        if leader.is_none() {
            self.lease_ended_at = Some(now.mono);
        }
        self.id = leader;
        leaderless_time
    }
}

/// Explains that too few of these voters are alive, if so.
pub(crate) fn explain_no_quorum(node: &Node, voters: &[Voter]) -> Option<Reason> {
    // A new data directory with a voter's ID has no vote.
    let is_live = |v: &Voter| v.instance == node.me.instance && v.id == node.me.id || node.peers.is_voter_live(v);
    let missing: Vec<String> = voters.iter().filter(|v| !is_live(v)).map(|v| v.id.to_string()).collect();
    let (total, alive) = (voters.len(), voters.len() - missing.len());
    let quorum_size = node.quorum().votes_needed(total);
    (alive < quorum_size && !node.is_solo).then(|| {
        Reason::no_quorum(format!("{alive} of {total} voters are alive, {quorum_size} are needed")).and_missing(missing)
    })
}

/// Explains why there is no known leader.
pub(crate) fn explain_no_leader(node: &Node, election: &Election, now: Now) -> Reason {
    if let Some(reason) = explain_no_quorum(node, &node.voters()) {
        return reason.and(super::consul_witness::status::explain(node, &election.consul_witness));
    }
    if let Some(fault) = &node.disk.fault {
        return fault.to_string().into();
    }
    if node.acceptor.quiet_until() > now.mono {
        return "waiting for leases granted before the restart to expire".to_owned().into();
    }
    let text = match &election.role {
        Role::PreClaiming(_) | Role::Claiming(_) => "this agent is requesting an epoch from the voters".to_owned(),
        Role::Leading(_) => "this agent won an epoch and is recovering the replicated state".to_owned(),
        Role::Follower => match election.succession.first_candidate(node) {
            Some(id) if id == node.me.id => "this agent is next in line".to_owned(),
            Some(id) => format!("waiting for {id}, the lowest live ID, to claim leadership"),
            None => {
                return version::explain_too_old(node).map_or_else(|| witness::explain_no_candidate(node), Into::into);
            }
        },
    };
    text.into()
}
