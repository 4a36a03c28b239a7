//! What an agent that could not copy the cluster's data finds out from the members that have it.
//!
//! Only a leader serves the data, so after a quorum loss a replacement stays empty. It asks the members for the current
//! voters, and sends the operator to those that respond. The responses are only displayed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::autopilot::AutopilotMessage;
use quorate_proto::message::{Header, Voter, Voters};
use quorate_proto::{Instance, MemberId, WriteVersion};

use super::Context;
use crate::member::MemberState;

/// The maximum number of members that the advice lists.
const LISTED_MAX: usize = 5;

/// The search of one process, which ends when the agent has the data.
#[derive(Debug, Default)]
pub(super) struct DataSearch {
    next_request: Option<Duration>,
    /// The members that have the data.
    holders: BTreeMap<MemberId, Instance>,
    /// The latest voter set that one of them reported.
    voters: (WriteVersion, Vec<Voter>),
}

impl DataSearch {
    /// Returns the requests that are due. The first ones wait for `period`, in which a leader usually sends the data.
    pub(super) fn advance(&mut self, context: Context<'_>, period: Duration) -> Vec<(SocketAddr, AutopilotMessage)> {
        let now = context.now.mono;
        if !context.leadership.needs_first_copy() || now < *self.next_request.get_or_insert(now + period) {
            return Vec::new();
        }
        self.next_request = Some(now + period);
        self.holders.retain(|id, _| context.peers.contains_key(id));
        let members = context.peers.values().filter(|peer| peer.state == MemberState::Alive);
        members.map(|peer| (peer.addr, AutopilotMessage::FindData)).collect()
    }

    pub(super) fn handle_response(&mut self, header: &Header, voters: Voters) {
        self.holders.insert(header.from.id.clone(), header.from.instance);
        if header.voters > self.voters.0 {
            self.voters = (header.voters, voters.0);
        }
    }

    /// Returns the reported voters, or none if no member has responded.
    pub(super) fn voters(&self) -> &[Voter] {
        &self.voters.1
    }

    /// Tells the operator that this agent has no data, and where to find it.
    pub(super) fn advice(&self, context: Context<'_>) -> String {
        let live_members = context.peers.keys().filter_map(|id| context.live_peer(id));
        let holders = live_members.filter(|(id, peer)| self.holders.get(*id) == Some(&peer.instance));
        let holders: Vec<&str> = holders.take(LISTED_MAX).map(|(id, _)| id.as_str()).collect();
        let location = if holders.is_empty() {
            "no member that has the data has responded".to_owned()
        } else {
            format!("the data is on {}", holders.join(", "))
        };
        format!("this agent has no data, because it has not copied it from a leader yet; {location}")
    }
}
