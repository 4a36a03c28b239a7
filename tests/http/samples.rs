//! A cluster with tasks, as an agent shows it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate::agent::handle::{ClusterSnapshot, PastLeader};
use quorate::cluster::View;
use quorate::cluster::member::MemberState;
use quorate::cluster::settings::LeadershipMode;
use quorate::cluster::version::{ClusterVersion, NEWEST};
use quorate::cluster::view::MemberView;
use quorate::health::{ClusterHealth, HealthRecord, MemberReport};
use quorate::task::drift::DriftState;
use quorate::task::report::{ActiveRun, Activity, RunEvent, RunResult, Status, TaskReport};
use quorate::task::{RunId, TaskList, Trigger};
use quorate_proto::identity::AgentRole;
use quorate_proto::{ClusterId, Epoch, Instance};

use super::{at, id};

/// Returns the cluster as seen by `cts-02`, with `cts-01` as the leader.
pub(super) fn follower() -> ClusterSnapshot {
    let member = |number: u8, state, address: &str| MemberView {
        id: id(&format!("cts-0{number}")),
        instance: Instance([number; 16]),
        state,
        generation: 1,
        incarnation: 3,
        bump: 0,
        gossip_addr: SocketAddr::from(([10, 0, 0, number], 8559)),
        api_addr: SocketAddr::from(([10, 0, 0, number], 8558)),
        address: address.to_owned(),
        software: (0, 1, 0),
        version: Some(NEWEST),
        role: AgentRole::Agent,
        voter: true,
        leader: number == 1,
    };
    let view = View {
        index: 42,
        name: "edge".to_owned(),
        observer: id("cts-02"),
        members: [member(1, MemberState::Alive, "cts-01.example.com"), member(2, MemberState::Suspect, "")].into(),
        leader: Some(id("cts-01")),
        last_release: None,
        epoch: Epoch(7),
        mode: LeadershipMode::Quorum,
        voters: 3,
        voters_alive: 3,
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
        quorum_size: 2,
        formed: true,
        cluster: Some(ClusterId([7; 16])),
        has_live_lease: true,
        caught_up: true,
        reason: String::new().into(),
        alarms: Vec::new(),
        consul_witness: None,
        version: ClusterVersion::default(),
    };
    ClusterSnapshot {
        health: ClusterHealth::assess(&view, &HealthRecord::default(), &MemberReport::default()).into(),
        view,
        member_state_since: [(id("cts-01"), at("2026-11-23T04:00:00.123456Z"))].into(),
        leader_since: Some(at("2026-11-23T04:00:01Z")),
        leader_reason: "lowest id alive".to_owned(),
        past_leaders: Arc::new(leaderships()),
        high_availability: true,
        encrypted_at_rest: None,
        is_leader: false,
    }
}

pub(super) fn leaderships() -> Vec<PastLeader> {
    let first = PastLeader {
        leader: id("cts-03"),
        epoch: Epoch(6),
        started_at: at("2026-11-23T01:00:00Z"),
        ended_at: Some(at("2026-11-23T04:00:00.5Z")),
        election_reason: "lowest id alive".to_owned(),
        end_reason: "cts-03 is down".to_owned(),
    };
    let (leader, from) = (id("cts-01"), at("2026-11-23T04:00:01Z"));
    vec![
        first.clone(),
        PastLeader { leader, epoch: Epoch(7), started_at: from, ended_at: None, end_reason: String::new(), ..first },
    ]
}

pub(super) fn tasks() -> TaskList<TaskReport> {
    let moment: Timestamp = at("2026-11-23T04:00:00Z");
    let event = |success: bool, error: Option<&str>| RunEvent {
        end_time: moment + jiff::SignedDuration::from_millis(1500),
        error: error.map(str::to_owned),
        ..RunEvent::new(
            RunId::from_u128(7),
            if success { RunResult::Success } else { RunResult::Failure },
            "schedule",
            7,
            moment,
        )
    };
    let task = |name: &str, enabled, status, events, activity| {
        Arc::new(TaskReport {
            stale_sites: Vec::new(),
            conflicts: Vec::new(),
            killed_listeners: Vec::new(),
            service_failures: None,
            unready_instances: None,
            services_with_kept_failing: Vec::new(),
            per_service: false,
            applied_instances: None,
            discovered_instances: None,
            obstacles: Vec::new(),
            out_of_sync: None,
            next: None,
            name: name.into(),
            enabled,
            status,
            events,
            activity,
            source: format!("./{name}"),
            arguments: Vec::new(),
            providers: vec!["local".to_owned()],
            next_run: None,
            next_retry: None,
            deleted: false,
            holds: Vec::new(),
            run: (name == "web").then(|| ActiveRun {
                is_repeat: false,
                stalled_after: None,
                attempt_error: None,
                tickets: Vec::new(),
                id: RunId::from_u128(9),
                start_time: moment,
                trigger: Trigger::Services,
                cancelled_by: None,
                input_changes: None,
                agent: None,
                revision_number: Some(4),
            }),
            grace: Duration::from_secs(1),
            timeout: Some(Duration::from_mins(10)),
            drift: (name == "db").then(|| DriftState {
                corrected: None,
                checked_at: moment,
                detected: None,
                error: Some("exit status 1".to_owned()),
            }),
            agent: None,
            no_executor_reason: None,
        })
    };
    TaskList::from_iter([
        task("web", true, Status::Successful, vec![event(true, None)], Activity::Running(moment)),
        task("db", true, Status::Errored, vec![event(false, Some("exit status 1"))], Activity::Retrying(moment)),
        task("new", false, Status::Unknown, vec![], Activity::Idle),
    ])
}
