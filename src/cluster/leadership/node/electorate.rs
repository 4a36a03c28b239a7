//! The current voter set, its majorities, and the addresses of its members.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::message::{Voter, Voters};
use quorate_proto::{Instance, MemberId};

use super::Node;
use super::peer::is_live;
use crate::Now;
use crate::collections::Collect as _;
use crate::leadership::Rule;
use crate::leadership::quorum::Quorum;
use crate::member::MemberState;
use crate::settings::LeadershipMode;

impl Node {
    /// Whether bootstrap is complete.
    pub(crate) fn is_formed(&self) -> bool {
        self.acceptor.durable.cluster.is_some()
    }

    /// The voters as this agent knows them.
    pub(crate) fn voters(&self) -> Cow<'_, [Voter]> {
        match self.voting.mode {
            LeadershipMode::Quorum => {
                self.acceptor.voters().map_or(Cow::default(), |(_, voters)| Cow::Borrowed(voters.0.as_slice()))
            }
            LeadershipMode::Alive => Cow::Owned(self.alive_as_voters().0),
        }
    }

    /// Returns the quorum of the locally known voter set.
    pub(crate) fn quorum(&self) -> Quorum {
        match self.voting.mode {
            LeadershipMode::Alive => Quorum::at_least(&self.alive_as_voters(), 1),
            LeadershipMode::Quorum => {
                let no_voters = Voters(Vec::new());
                self.majority(self.acceptor.voters().map_or(&no_voters, |(_, voters)| voters))
            }
        }
    }

    pub(crate) fn majority(&self, voters: &Voters) -> Quorum {
        let is_local = |voter: &&Voter| voter.id == self.me.id && voter.instance == self.me.instance;
        if self.is_solo
            && let ([one, other], Some(me)) = (voters.0.as_slice(), voters.0.iter().find(is_local))
        {
            debug_assert_ne!(one, other, "a voter counts once");
            return Quorum::majority(&Voters(vec![me.clone()]));
        }
        if self.enforces(Rule::Majority) {
            Quorum::majority(voters)
        } else {
            Quorum::at_least(voters, voters.0.len() / 2)
        }
    }

    /// Returns the known members that have a vote. A new data directory under a voter's ID has none.
    pub(crate) fn voting_members(&self) -> Vec<&MemberId> {
        match self.voting.mode {
            LeadershipMode::Quorum => {
                let instance_of = |id: &MemberId| {
                    if *id == self.me.id { Some(self.me.instance) } else { Some(self.peers.get(id)?.instance) }
                };
                let voters = self.acceptor.voters().into_iter().flat_map(|(_, voters)| &voters.0);
                voters.filter(|voter| instance_of(&voter.id) == Some(voter.instance)).map(|voter| &voter.id).collect()
            }
            LeadershipMode::Alive => {
                let others = self.peers.iter().filter(|(id, peer)| **id != self.me.id && is_live(peer.state));
                others.map(|(id, _)| id).chain([&self.me.id]).collect()
            }
        }
    }

    fn alive_as_voters(&self) -> Voters {
        let mut live_members: BTreeMap<&MemberId, Instance> = self
            .peers
            .iter()
            .filter(|(_, peer)| is_live(peer.state))
            .map(|(id, peer)| (id, peer.instance))
            .collect_map();
        live_members.insert(&self.me.id, self.me.instance);
        Voters(live_members.into_iter().map(|(id, instance)| Voter { id: id.clone(), instance }).collect())
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.voters().iter().any(|v| v.id == self.me.id && v.instance == self.me.instance)
    }

    /// Whether this learner joined recently, or recently lost its vote to a lower ID.
    pub(crate) fn counts_as_new(&self, learner: Instance) -> bool {
        self.assessment.new.contains(&learner) || self.acceptor.departures().counts_as_new(learner)
    }

    /// Whether the cluster uses a Consul witness, which limits it to two voters (K7).
    pub(crate) fn uses_consul_witness(&self) -> bool {
        self.acceptor.witness_generation().is_some()
    }

    /// Records since when each missing voter has been absent, even if this process has never seen it.
    pub(crate) fn track_voters(&mut self, now: Now) {
        if let (LeadershipMode::Quorum, Some((_, voters))) = (self.voting.mode, self.acceptor.voters()) {
            self.peers.track_voters(&voters.0, &self.me.id, now.mono);
        }
    }

    /// Whether this member is alive or suspect in the local view. Used for explanations.
    pub(crate) fn is_member_live(&self, id: &MemberId) -> bool {
        *id == self.me.id || self.peers.is_member_live(id)
    }

    /// Returns the addresses of all other members that have not left.
    pub(crate) fn peer_addrs(&self) -> Vec<SocketAddr> {
        let others = self.peers.iter().filter(|(id, _)| **id != self.me.id);
        others.filter(|(_, peer)| peer.state != MemberState::Left).map(|(_, peer)| peer.addr).collect()
    }

    /// Returns the known addresses of the other voters, including those that gossip considers down.
    pub(crate) fn voter_addrs(&self, quorum: &Quorum) -> Vec<(MemberId, SocketAddr)> {
        let with_address = |v: &&Voter| Some((v.id.clone(), self.peers.get(&v.id)?.addr));
        let voters = quorum.voters();
        voters.iter().filter(|v| v.id != self.me.id).filter_map(with_address).collect()
    }
}
