//! Which data directory keeps an id that two of them use: the one that votes, as long as it answers.
//!
//! Between two identities with one id, foca prefers the later start. That is right for a restart, but an agent that was
//! started by mistake with the id of another one would push it out. So the members ignore such a newcomer while the
//! voter answers, and the voter gets its place back when it returns.
//!
//! # Not here
//!
//! Ids without a vote: the agent that started later keeps the id. Which of two agents must stop: `leadership` decides
//! that.

use std::collections::BTreeMap;

use quorate_proto::message::Voter;
use quorate_proto::{Identity, Instance, MemberId};

use super::table::is_active;
use crate::collections::Collect as _;
use crate::member::Member;

/// The data directory of each voter.
#[derive(Debug, Default)]
pub(super) struct Owners(BTreeMap<MemberId, Instance>);

/// The relation of an identity to the known one with the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The same data directory, or the later start has the place.
    Usual,
    /// A newcomer, while the voter answers.
    Refused,
    /// The voter. It was away, and a newcomer has its place.
    Returned,
}

impl Owners {
    /// Replaces the voters.
    pub(super) fn set(&mut self, voters: &[Voter]) {
        let is_known = |voter: &Voter| self.0.get(&voter.id) == Some(&voter.instance);
        if voters.len() != self.0.len() || !voters.iter().all(is_known) {
            self.0 = voters.iter().map(|voter| (voter.id.clone(), voter.instance)).collect_map();
        }
    }

    pub(super) fn classify(&self, heard: &Identity, known: &Member) -> Claim {
        let Some(owner) = self.0.get(&heard.id) else { return Claim::Usual };
        let other = &known.identity;
        // One address has one process at a time. So the earlier one has ended, and its disk is lost.
        if heard.instance == other.instance || heard.gossip_addr == other.gossip_addr {
            return Claim::Usual;
        }
        match *owner {
            owner if owner == other.instance && is_active(known.state) => Claim::Refused,
            owner if owner == heard.instance => Claim::Returned,
            _ => Claim::Usual,
        }
    }
}
