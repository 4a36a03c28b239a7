//! The leader that this agent knows, or why there is none: for events, `status` and the logs.

use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::message::Voter;

use super::{Election, Role};
use crate::Now;
use crate::leadership::node::Node;
use crate::leadership::{version, witness};

/// The leader that this agent knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownLeader {
    pub(crate) id: Option<MemberId>,
    /// When the lease of the last one ended here.
    pub(crate) last_end: Option<Duration>,
}

impl KnownLeader {
    /// Notes another leader, or none. For a leader, returns the time since the last one ended.
    pub(super) fn replace(&mut self, leader: Option<MemberId>, now: Now) -> Option<Duration> {
        let gap = leader.as_ref().and(self.last_end).map(|end| now.mono.saturating_sub(end));
        if leader.is_none() {
            self.last_end = Some(now.mono);
        }
        self.id = leader;
        gap
    }
}

/// Why this agent knows no leader.
pub(crate) fn explain_no_leader(node: &Node, election: &Election, now: Now) -> String {
    let voters = node.voters();
    // A new data directory under the id of a voter has no vote.
    let here = |v: &&Voter| v.instance == node.me.instance && v.id == node.me.id || node.peers.has_voter(v);
    let alive: Vec<&Voter> = voters.iter().filter(here).collect();
    let needed = node.quorum().needed(voters.len());
    if alive.len() < needed && !node.is_alone {
        let missing: Vec<&str> = voters.iter().filter(|v| !here(v)).map(|v| v.id.as_str()).collect();
        return format!(
            "no quorum: {} of {} voters are here, {needed} are needed; missing: {}{}",
            alive.len(),
            voters.len(),
            missing.join(", "),
            super::tiebreaker::status::explain(node, &election.tiebreaker)
        );
    }
    if let Some(why) = &node.disk.full {
        return why.clone();
    }
    if node.acceptor.quiet_until() > now.mono {
        return "waiting until all leases granted before the restart have ended".to_owned();
    }
    match &election.role {
        Role::PreClaiming(_) | Role::Claiming(_) => "this agent asks the voters for an epoch".to_owned(),
        Role::Leading(_) => "this agent won an epoch and recovers the agreed state".to_owned(),
        Role::Follower => match election.succession.first_in_line(node) {
            Some(id) if id == node.me.id => "this agent is next in line".to_owned(),
            Some(id) => format!("waiting for {id}, the lowest id alive, to claim"),
            None => version::explain_too_old(node).unwrap_or_else(|| witness::explain_no_candidate(node)),
        },
    }
}
