//! Decides which of two data directories owns a duplicate ID: the voter's, as long as the voter responds.
//!
//! Of two identities with one ID, foca prefers the one that started later. That is correct for a restart, but an agent
//! that was given another agent's ID by mistake would displace it. Members therefore ignore such a newcomer while the
//! voter responds, and reinstate the voter when it returns.
//!
//! If neither is a voter, the agent that started later keeps the ID. `leadership` decides which of the two must stop.

use std::collections::BTreeMap;

use quorate_proto::message::Voter;
use quorate_proto::{Identity, Instance, MemberId};

use super::table::is_active;
use crate::collections::Collect as _;
use crate::member::Member;

/// The data directory of each voter.
#[derive(Debug, Default)]
pub(super) struct Owners(BTreeMap<MemberId, Instance>);

/// How an identity relates to the known identity with the same ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// Either the data directory is unchanged, or the later start takes precedence.
    Uncontested,
    /// A newcomer, which is ignored while the voter responds.
    Rejected,
    /// The voter, returning after a newcomer took its place.
    Reclaimed,
}

impl Owners {
    /// Replaces the voters.
    pub(super) fn set(&mut self, voters: &[Voter]) {
        let is_known = |voter: &Voter| self.0.get(&voter.id) == Some(&voter.instance);
        if voters.len() != self.0.len() || !voters.iter().all(is_known) {
            self.0 = voters.iter().map(|voter| (voter.id.clone(), voter.instance)).collect_map();
        }
    }

    pub(super) fn classify(&self, received: &Identity, member: &Member) -> Claim {
        let Some(owner) = self.0.get(&received.id) else { return Claim::Uncontested };
        let stored = &member.identity;
        // Only one process can hold an address, so the previous one has exited and its disk is lost.
        if received.instance == stored.instance || received.gossip_addr == stored.gossip_addr {
            return Claim::Uncontested;
        }
        match *owner {
            owner if owner == stored.instance && is_active(member.state) => Claim::Rejected,
            owner if owner == received.instance => Claim::Reclaimed,
            _ => Claim::Uncontested,
        }
    }
}
