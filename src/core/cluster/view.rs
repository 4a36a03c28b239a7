//! One agent's view of its cluster at one moment: the source for `status`, `members` and the logs.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::Voter;
use quorate_proto::{ClusterId, Epoch, Instance, MemberId};

use super::member::{Member, MemberState};
use super::settings::LeadershipMode;
use super::version::ClusterVersion;

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// Name.
    pub id: MemberId,
    /// Data directory.
    pub instance: Instance,
    /// Gossip state.
    pub state: MemberState,
    /// Number of its process start.
    pub generation: u64,
    /// SWIM incarnation.
    pub incarnation: u16,
    /// Its gossip address. Port 0: unknown.
    pub gossip_addr: SocketAddr,
    /// Its API address. Port 0: a Unix socket, or unknown.
    pub api_addr: SocketAddr,
    /// The address that it shows to people (`instance { address }`). May be empty.
    pub address: String,
    /// Software version. All zero: unknown.
    pub software: (u16, u16, u16),
    /// The highest cluster version that it supports. `None`: unknown.
    pub version: Option<u8>,
    /// Its purpose.
    pub role: AgentRole,
    /// It is a voter.
    pub voter: bool,
    /// It holds a lease, as far as this agent knows.
    pub leader: bool,
}

impl MemberView {
    pub(super) fn new(member: &Member, voter: bool, leader: bool) -> Self {
        let identity = &member.identity;
        Self {
            id: identity.id.clone(),
            instance: identity.instance,
            state: member.state,
            generation: identity.generation.0,
            incarnation: member.incarnation,
            gossip_addr: identity.gossip_addr,
            api_addr: identity.api_addr,
            address: identity.address.clone(),
            software: identity.software,
            version: Some(identity.versions.max),
            role: identity.role,
            voter,
            leader,
        }
    }

    /// A voter that gossip does not know. `addr`: its last known gossip address.
    pub(crate) fn missing(voter: &Voter, addr: Option<SocketAddr>) -> Self {
        let unknown = SocketAddr::from(([0, 0, 0, 0], 0));
        Self {
            id: voter.id.clone(),
            instance: voter.instance,
            state: MemberState::Down,
            generation: 0,
            incarnation: 0,
            gossip_addr: addr.unwrap_or(unknown),
            api_addr: unknown,
            address: String::new(),
            software: (0, 0, 0),
            version: None,
            role: AgentRole::Agent,
            voter: true,
            leader: false,
        }
    }
}

/// The cluster as one agent knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// Grows by one whenever anything below changes.
    pub index: u64,
    /// Cluster name.
    pub name: String,
    /// The agent that has this view.
    pub observer: MemberId,
    /// Sorted by id, with the observer and with voters that gossip does not know.
    pub members: Arc<[MemberView]>,
    /// The holder of a live lease, as far as this agent knows.
    pub leader: Option<MemberId>,
    /// The member that released a lease last, and how its leadership ended. For people.
    pub last_release: Option<(MemberId, &'static str)>,
    /// Highest epoch seen.
    pub epoch: Epoch,
    /// The rule that decides who may lead.
    pub mode: LeadershipMode,
    /// How many voters there are (`expect` until the cluster is formed).
    pub voters: usize,
    /// The voters, sorted by id. Empty before the founding, and in mode `alive`.
    pub voter_set: Arc<[Voter]>,
    /// How many of them are alive or suspect here.
    pub voters_alive: usize,
    /// How many of them are needed.
    pub needed: usize,
    /// Whether the founding is over.
    pub formed: bool,
    /// A founder asked that the cluster begins with a pause.
    pub founded_paused: bool,
    /// There are learners, and no majority that could give them a vote. `reason` names the way out.
    pub strands_learners: bool,
    /// The cluster's own id, since the founding.
    pub cluster: Option<ClusterId>,
    /// Whether this agent or the leader that it follows has a live lease.
    pub held: bool,
    /// Whether this agent has everything that its leader had committed when it began to follow.
    pub caught_up: bool,
    /// Why there is no leader, what the founding waits for, or what is wrong with the leader's cluster; empty when all is
    /// well. For people.
    pub reason: String,
    /// The present alarms, for example about ids or clocks. For people.
    pub alarms: Vec<String>,
    /// The witness in Consul that has the third vote of two agents; `None`: not configured here.
    pub tiebreaker: Option<TiebreakerView>,
    /// The cluster version, and the agents that hold it down.
    pub version: ClusterVersion,
}

/// The state of the witness in Consul (`witness "consul"`), as one agent knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TiebreakerView {
    /// The agents that can continue without the other one.
    pub names: Vec<MemberId>,
    /// This agent continues without the other one now.
    pub alone: bool,
    /// The other agent leads, and the register does not name it yet: without this agent it would stop.
    pub leader_needs_me: bool,
    /// The reason why the register does not answer.
    pub last_error: Option<String>,
}
