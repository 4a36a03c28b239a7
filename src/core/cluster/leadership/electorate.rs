//! The current voter set, its majorities, and the addresses of its members.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::message::{Voter, Voters};
use quorate_proto::{Instance, MemberId};

use super::peer::is_here;
use super::quorum::Quorum;
use super::{Leadership, Role, Rule, registers};
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;

impl Leadership {
    /// The voters that this agent knows, and how many of them are enough.
    pub(super) fn quorum(&self) -> Quorum {
        match self.settings.voting.mode {
            LeadershipMode::Alive => Quorum::at_least(&self.alive_as_voters(), 1),
            LeadershipMode::Quorum => {
                let nobody = Voters(Vec::new());
                self.majority(self.acceptor.voters().map_or(&nobody, |(_, voters)| voters))
            }
        }
    }

    /// All voters whose grants may count: those known here, and those of a newer set that came with a grant. Without
    /// the latter, a set that only the grantors know could never elect a leader.
    pub(super) fn electorate(&self) -> Quorum {
        let newer = match &self.role {
            Role::Claiming(c) => registers::voters(&c.merged, self.settings.rules).map(|(_, voters, _)| voters),
            Role::PreClaiming(_) | Role::Leading(_) | Role::Follower => None,
        };
        match (self.settings.voting.mode, self.acceptor.voters(), newer) {
            (LeadershipMode::Quorum, Some((_, known)), Some(newer)) => Quorum::joint(known, &newer),
            _ => self.quorum(),
        }
    }

    pub(super) fn majority(&self, voters: &Voters) -> Quorum {
        let me = |voter: &&Voter| voter.id == self.me.id && voter.instance == self.me.instance;
        if self.tiebreaker.is_alone()
            && let ([one, other], Some(me)) = (voters.0.as_slice(), voters.0.iter().find(me))
        {
            debug_assert_ne!(one, other, "a voter counts once");
            return Quorum::majority(&Voters(vec![me.clone()]));
        }
        if self.settings.rules.keep(Rule::Majority) {
            Quorum::majority(voters)
        } else {
            Quorum::at_least(voters, voters.0.len() / 2)
        }
    }

    pub(super) fn voter_ids(&self) -> Vec<&MemberId> {
        match self.settings.voting.mode {
            LeadershipMode::Quorum => self
                .acceptor
                .voters()
                .map_or(Vec::new(), |(_, voters)| voters.0.iter().map(|voter| &voter.id).collect()),
            LeadershipMode::Alive => {
                let others = self.members.peers.iter().filter(|(id, peer)| **id != self.me.id && is_here(peer.state));
                others.map(|(id, _)| id).chain([&self.me.id]).collect()
            }
        }
    }

    pub(super) fn alive_as_voters(&self) -> Voters {
        let mut all: BTreeMap<&MemberId, Instance> = self
            .members
            .peers
            .iter()
            .filter(|(_, peer)| is_here(peer.state))
            .map(|(id, peer)| (id, peer.instance))
            .collect();
        all.insert(&self.me.id, self.me.instance);
        Voters(all.into_iter().map(|(id, instance)| Voter { id: id.clone(), instance }).collect())
    }

    pub(super) fn is_voter(&self) -> bool {
        self.voters().iter().any(|v| v.id == self.me.id && v.instance == self.me.instance)
    }

    /// Every member that may be reached: known to membership and not gone for good.
    pub(super) fn reachable(&self) -> Vec<SocketAddr> {
        let others = self.members.peers.iter().filter(|(id, _)| **id != self.me.id);
        others.filter(|(_, peer)| peer.state != MemberState::Left).map(|(_, peer)| peer.addr).collect()
    }

    /// The known addresses of the other voters, also of those that gossip considers down.
    pub(super) fn voter_addrs(&self, quorum: &Quorum) -> Vec<(MemberId, SocketAddr)> {
        let known = |v: &&Voter| Some((v.id.clone(), self.members.peers.get(&v.id)?.addr));
        let voters = quorum.voters();
        voters.iter().filter(|v| v.id != self.me.id).filter_map(known).collect()
    }
}
