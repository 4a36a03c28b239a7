//! Sample values for the tests of other crates.

use std::net::SocketAddr;

use quorate_proto::identity::AgentRole;
use quorate_proto::{ClusterId, Epoch, Instance, MemberId};

use crate::member::MemberState;
use crate::settings::LeadershipMode;
use crate::version::{ClusterVersion, NEWEST};
use crate::view::{MemberView, View};

/// Returns the first member's view at this epoch. All members are voters, and there is no leader.
pub fn view(epoch: u64, members: &[(&str, MemberState)]) -> View {
    let id = |name: &str| MemberId::new(name).expect("a valid member ID");
    let addr = |port| SocketAddr::from(([10, 0, 0, 1], port));
    let member = |(name, state): &(&str, MemberState)| MemberView {
        id: id(name),
        instance: Instance([7; 16]),
        state: *state,
        generation: 1,
        incarnation: 0,
        bump: 0,
        gossip_addr: addr(8559),
        api_addr: addr(8558),
        address: String::new(),
        software: (0, 1, 0),
        version: Some(NEWEST),
        role: AgentRole::Agent,
        voter: true,
        leader: false,
    };
    View {
        index: 1,
        name: "edge".to_owned(),
        observer: id(members.first().map_or("a1", |(name, _)| name)),
        members: members.iter().map(member).collect(),
        leader: None,
        last_release: None,
        epoch: Epoch(epoch),
        mode: LeadershipMode::Quorum,
        voters: members.len(),
        voters_alive: members.len(),
        voter_set: std::sync::Arc::default(),
        bootstrapped_paused: false,
        restore_epoch: Epoch(0),
        has_stranded_learners: false,
        no_data_advice: None,
        removed_voters: [].into(),
        retired: [].into(),
        readiness_obstacle: None,
        replication_faults: Vec::new(),
        has_slow_disk: false,
        lower_id_explanation: None,
        quorum_size: members.len() / 2 + 1,
        formed: true,
        cluster: Some(ClusterId([7; 16])),
        has_live_lease: true,
        caught_up: true,
        reason: crate::no_leader::Reason::default(),
        alarms: Vec::new(),
        consul_witness: None,
        version: ClusterVersion::default(),
    }
}
