//! Voters unknown to gossip, which are shown as down. They have not responded since this process started, or for longer
//! than gossip retains members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::message::Voter;

use super::membership::Membership;
use super::settings::GossipTiming;
use super::view::MemberView;

/// The voters that gossip does not know.
#[derive(Debug)]
pub(super) struct MissingVoters {
    /// The time by which gossip has had a chance to discover all live voters. It equals the failure detection time
    /// after startup.
    discovery_deadline: Duration,
    /// Addresses from before the last restart.
    addresses: BTreeMap<MemberId, SocketAddr>,
}

impl MissingVoters {
    pub(super) fn new(timing: &GossipTiming, now: Duration) -> Self {
        let discovery_deadline = now + timing.probe_period * 2 + timing.suspect_to_down;
        Self { discovery_deadline, addresses: BTreeMap::new() }
    }

    pub(super) fn handle_address_book(&mut self, peers: &[(MemberId, SocketAddr)]) {
        self.addresses.extend(peers.iter().cloned());
    }

    /// Whether gossip has had enough time to discover every live voter.
    pub(super) fn is_discovery_complete(&self, now: Duration) -> bool {
        now >= self.discovery_deadline
    }

    /// The voters that are missing now.
    pub(super) fn list(&self, voters: &[Voter], membership: &Membership, now: Duration) -> Vec<MemberView> {
        let is_missing = |voter: &&Voter| self.is_discovery_complete(now) && membership.member(&voter.id).is_none();
        let missing = voters.iter().filter(is_missing);
        missing.map(|voter| MemberView::missing(voter, self.addresses.get(&voter.id).copied())).collect()
    }
}
