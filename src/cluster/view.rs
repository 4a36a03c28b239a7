//! One agent's view of its cluster at one moment: the source for `status`, `members` and the logs.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::autopilot::Fault;
use quorate_proto::identity::AgentRole;
use quorate_proto::message::Voter;
use quorate_proto::{ClusterId, Epoch, Instance, MemberId};

use super::member::{Member, MemberState};
use super::settings::{LeadershipMode, Settings};
use super::version::ClusterVersion;
use crate::no_leader::Reason;

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The member's unique name in the cluster.
    pub id: MemberId,
    /// Data directory.
    pub instance: Instance,
    /// Gossip state.
    pub state: MemberState,
    /// The gossip generation, which increases with each restart.
    pub generation: u64,
    /// SWIM incarnation.
    pub incarnation: u16,
    /// How often this process was declared down and has come back.
    pub bump: u32,
    /// The member's gossip address. Port 0 means unknown.
    pub gossip_addr: SocketAddr,
    /// The member's API address. Port 0 means a Unix socket, or unknown.
    pub api_addr: SocketAddr,
    /// The member's display address (`instance { address }`). May be empty.
    pub address: String,
    /// The software version, or all zeros if unknown.
    pub software: (u16, u16, u16),
    /// The highest cluster version that the member supports, if known.
    pub version: Option<u8>,
    /// Whether the member is a regular agent or a witness.
    pub role: AgentRole,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Whether the member holds a lease, as far as this agent knows.
    pub leader: bool,
}

/// The new state of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberChange {
    /// The member's ID.
    pub id: MemberId,
    /// The new state, or `None` if the member was removed.
    pub state: Option<MemberState>,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's generation, incarnation and rejoin counter. All agents see the same values, and each rejoin changes
    /// one of them.
    pub gossip_version: (u64, u16, u32),
}

impl MemberChange {
    /// Returns the changes between two member lists, both sorted by ID.
    pub(super) fn between(before: &[MemberView], after: &[MemberView]) -> Vec<Self> {
        let (mut changes, mut before) = (Vec::new(), before.iter().peekable());
        let removal = |it: &MemberView| Self { state: None, voter: false, ..Self::from(it) };
        for member in after {
            changes.extend(std::iter::from_fn(|| before.next_if(|it| it.id < member.id)).map(removal));
            let previous = before.next_if(|it| it.id == member.id);
            if previous.is_none_or(|previous| (previous.state, previous.voter) != (member.state, member.voter)) {
                changes.push(Self::from(member));
            }
        }
        changes.extend(before.map(removal));
        changes
    }
}

impl From<&MemberView> for MemberChange {
    fn from(member: &MemberView) -> Self {
        let gossip_version = (member.generation, member.incarnation, member.bump);
        Self { id: member.id.clone(), state: Some(member.state), voter: member.voter, gossip_version }
    }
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
            bump: identity.bump,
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

    /// Whether the member is alive or only suspected.
    pub fn is_live(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }

    /// Creates the view of a voter that is unknown to gossip. `addr` is its last known gossip address.
    pub fn missing(voter: &Voter, addr: Option<SocketAddr>) -> Self {
        let unknown_addr = SocketAddr::from(([0, 0, 0, 0], 0));
        Self {
            id: voter.id.clone(),
            instance: voter.instance,
            state: MemberState::Down,
            generation: 0,
            incarnation: 0,
            bump: 0,
            gossip_addr: addr.unwrap_or(unknown_addr),
            api_addr: unknown_addr,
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
    /// A counter that increments whenever another field changes.
    pub index: u64,
    /// Cluster name.
    pub name: String,
    /// The agent that has this view.
    pub observer: MemberId,
    /// The members sorted by ID, including the observer and voters unknown to gossip.
    pub members: Arc<[MemberView]>,
    /// The holder of a live lease, as far as this agent knows.
    pub leader: Option<MemberId>,
    /// The last member to release a lease, and a human-readable reason.
    pub last_release: Option<(MemberId, &'static str)>,
    /// Highest epoch seen.
    pub epoch: Epoch,
    /// How the leader is chosen.
    pub mode: LeadershipMode,
    /// How many voters there are (`expect` until the cluster is formed).
    pub voters: usize,
    /// The voters, sorted by ID. Empty before bootstrap, and in `alive` mode.
    pub voter_set: Arc<[Voter]>,
    /// The number of voters that this agent considers alive or suspect.
    pub voters_alive: usize,
    /// The number of voters required for a quorum.
    pub quorum_size: usize,
    /// Whether bootstrap is complete.
    pub formed: bool,
    /// Whether an initial voter requested that the cluster start paused.
    pub bootstrapped_paused: bool,
    /// The first epoch after the last snapshot restore, or 0 if there was none.
    pub restore_epoch: Epoch,
    /// Whether there are learners but no quorum to promote them. `reason` explains how to recover.
    pub has_stranded_learners: bool,
    /// Says where the cluster's data is, if this agent has joined without copying it yet. The voters in this view are
    /// then those that other members report, or none.
    pub no_data_advice: Option<String>,
    /// The cluster ID, once bootstrap is complete.
    pub cluster: Option<ClusterId>,
    /// Whether this agent or the leader that it follows has a live lease.
    pub has_live_lease: bool,
    /// Whether this agent has everything that its leader had committed when it began to follow.
    pub caught_up: bool,
    /// A human-readable explanation of why there is no leader, what bootstrap is waiting for, or what is wrong with the
    /// leader's cluster. Empty if there is no problem.
    pub reason: Reason,
    /// The messages of the active alarms, for example about IDs or clocks.
    pub alarms: Vec<String>,
    /// The state of the Consul witness, or `None` if this agent has none configured.
    pub consul_witness: Option<ConsulWitnessView>,
    /// The cluster version, and the agents that prevent raising it.
    pub version: ClusterVersion,
    /// The most recently removed voters. Only a leader's list is current.
    pub removed_voters: Arc<[MemberId]>,
    /// The members whose absence is no problem, because an operator removed them or a new agent took their vote. A voter
    /// that a spare replaced is not listed.
    pub retired: Arc<[Voter]>,
    /// The voter change that this process waits for before it first becomes ready.
    pub readiness_obstacle: Option<String>,
    /// The pairs of live members that cannot replicate with each other.
    pub replication_faults: Vec<Fault>,
    /// Whether this agent's disk finishes its writes, but slowly.
    pub has_slow_disk: bool,
    /// Why no live member with a lower ID is the leader, or `None` if there is no such member.
    pub lower_id_explanation: Option<String>,
}

impl View {
    /// Whether the local replica has nothing to catch up with. Until then, it may have the data of the last shutdown.
    pub fn has_current_data(&self) -> bool {
        self.leader.is_some() && self.caught_up || self.mode == LeadershipMode::Alive
    }

    /// The view of an agent that knows nothing yet.
    pub(super) fn empty(settings: &Settings, observer: MemberId) -> Self {
        Self {
            index: 0,
            name: settings.name.clone(),
            observer,
            members: Arc::default(),
            leader: None,
            last_release: None,
            epoch: Epoch(0),
            mode: settings.mode,
            voters: 0,
            voters_alive: 0,
            voter_set: Arc::default(),
            bootstrapped_paused: false,
            restore_epoch: Epoch(0),
            has_stranded_learners: false,
            no_data_advice: None,
            quorum_size: 0,
            formed: false,
            cluster: None,
            has_live_lease: false,
            caught_up: false,
            reason: Reason::default(),
            alarms: Vec::new(),
            consul_witness: None,
            version: ClusterVersion::default(),
            removed_voters: [].into(),
            retired: [].into(),
            readiness_obstacle: None,
            replication_faults: Vec::new(),
            has_slow_disk: false,
            lower_id_explanation: None,
        }
    }

    /// The member with this ID.
    pub fn member(&self, id: &MemberId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == *id)
    }

    /// Whether this member was removed or replaced, so that its absence is no problem.
    pub fn is_retired(&self, member: &MemberView) -> bool {
        !member.voter && self.retired.iter().any(|it| it.id == member.id && it.instance == member.instance)
    }

    /// Whether the cluster has a voter set. It has none before bootstrap, and in `alive` mode.
    pub fn has_voters(&self) -> bool {
        self.formed && self.mode == LeadershipMode::Quorum
    }

    /// Whether enough voters are alive, or none are needed.
    pub fn has_quorum(&self) -> bool {
        // Only the leader of a pair knows that it has the vote of the Consul witness.
        let has_witness_vote =
            self.consul_witness.is_some() && self.leader.as_ref().is_some_and(|it| *it != self.observer);
        self.mode == LeadershipMode::Alive || self.voters_alive >= self.quorum_size || has_witness_vote
    }

    /// Whether no replication fault is attributed to this member.
    pub fn can_replicate(&self, id: &MemberId) -> bool {
        self.replication_faults.iter().all(|fault| fault.member != *id)
    }
}

/// The state of the Consul witness (`witness "consul"`), as one agent knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsulWitnessView {
    /// The agents that can continue without the other one.
    pub listed_voters: Vec<MemberId>,
    /// Whether this agent is currently operating without the other one.
    pub is_solo: bool,
    /// Whether the other agent is the leader but is not listed by the witness yet, and so would stop without this
    /// agent.
    pub leader_needs_me: bool,
    /// The error of the last request to the witness, if it failed.
    pub last_error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::super::leadership::fixtures::process;
    use super::*;

    #[test]
    fn a_member_diff_lists_added_changed_and_removed_members() {
        let member = |(number, state, voter)| {
            let of = Voter { id: process(number).id, instance: process(number).instance };
            MemberView { state, voter, ..MemberView::missing(&of, None) }
        };
        let (alive, down) = (MemberState::Alive, MemberState::Down);
        let before = [(1, down, true), (2, alive, true), (3, alive, true), (5, alive, false), (7, down, false)];
        let after = [(2, alive, true), (3, down, true), (4, alive, false), (5, alive, true)];
        let changes = MemberChange::between(&before.map(member), &after.map(member));
        let changes: Vec<_> = changes.iter().map(|it| (it.id.as_str(), it.state, it.voter)).collect();
        let expected = [
            ("a1", None, false),
            ("a3", Some(down), true),
            ("a4", Some(alive), false),
            ("a5", Some(alive), true),
            ("a7", None, false),
        ];
        assert_eq!(changes, expected);
    }
}
