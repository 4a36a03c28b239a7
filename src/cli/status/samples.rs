//! Sample API responses for tests.

use quorate_api::bodies::{
    AccessBody, ActiveRunBody, Activity, Cluster, ClusterTaskBody, ClusterTasksBody, Details, ExecutorBody, Member,
    OpenEnum, PerServiceBody, Quorum, StatusSummary, TaskWarnings,
};
use quorate_cluster::settings::LeadershipMode;
use quorate_core::task::report::RunResult;
use serde_json::json;

use crate::cli::time::LocalTime;

/// Returns a three-member cluster with one member down, and the current time.
pub(in crate::cli) fn sample() -> (Cluster, LocalTime) {
    let member = |number: u8, state: &str, since: Option<&str>| Member {
        id: format!("cts-0{number}"),
        service_name: "edge".to_owned(),
        address: String::new(),
        healthy: state == "alive",
        leader: number == 1,
        state: OpenEnum::parse(state),
        voter: true,
        incarnation: 0,
        gossip_address: format!("10.0.0.{number}:8559"),
        api_address: format!("10.0.0.{number}:8558"),
        version: "0.1.0".to_owned(),
        state_since: since.map(str::to_owned),
        role: String::new(),
    };
    let problem = json!({"kind": "down", "member": "cts-03", "text": "cts-03 is down"});
    let health = json!({"status": "degraded", "failure_tolerance": 0, "problems": [problem]});
    let cluster = Cluster {
        health: serde_json::from_value(health).unwrap(),
        cluster_name: "edge".to_owned(),
        members: vec![
            member(1, "alive", Some("2026-11-23T04:00:00.123Z")),
            member(2, "alive", Some("2026-11-22T21:13:00Z")),
            member(3, "down", None),
        ],
        leader: Some("cts-01".to_owned()),
        epoch: 7,
        quorum: Quorum { mode: LeadershipMode::Quorum.into(), voters: 3, alive: 2, needed: 2, held: true },
        observed_by: "cts-02".to_owned(),
        index: 42,
        request_id: "r".to_owned(),
        reason: String::new(),
        reason_clauses: Vec::new(),
        alarms: Vec::new(),
        details: Some(Details {
            high_availability: true,
            formed: true,
            leading: false,
            leader_since: Some("2026-11-23T04:00:01Z".to_owned()),
            leader_why: "lowest id alive, after cts-03 went down".to_owned(),
            lease_left_ms: None,
            leaderships: Vec::new(),
            leaderships_kept: false,
            vitals: std::collections::BTreeMap::new(),
            vitals_age_ms: None,
            not_ready: None,
            access: AccessBody { enabled: false, anonymous: OpenEnum::parse("write"), insecure: false },
            state_encrypted: None,
            losses_survived: None,
            replication_faults: Vec::new(),
            losses_survived_after_leave: None,
            witness: None,
            cluster_version: None,
        }),
    };
    (cluster, LocalTime::sample("2026-11-23T04:03:13Z"))
}

pub(in crate::cli) fn sample_tasks() -> ClusterTasksBody {
    let run = |success: bool, end: &str, error: Option<&str>| ActiveRunBody {
        id: "8f0c".to_owned(),
        success,
        outcome: if success { RunResult::Success } else { RunResult::Failure }.into(),
        start_time: "2026-11-23T04:00:01Z".to_owned(),
        end_time: end.to_owned(),
        error: error.map(str::to_owned),
        error_summary: None,
        service_failure: None,
        epoch: 7,
        trigger: "take-over".to_owned(),
        asked_by: None,
        agent: None,
        changes: None,
        exit_code: None,
        revision: None,
        revision_number: None,
    };
    let task = |name: &str, status: &str, state: &str, summary: StatusSummary, events| ClusterTaskBody {
        candidate: None,
        files_rolled_back: false,
        repository_rolled_back: false,
        directory: None,
        sync: None,
        enabled: summary.status.as_str() != "disabled",
        summary,
        next: None,
        obstacles: Vec::new(),
        name: name.to_owned(),
        status: OpenEnum::parse(status),
        activity: Activity {
            run: None,
            state: OpenEnum::parse(state),
            since: Some("2026-11-23T04:03:01Z".to_owned()),
            until: Some("2026-11-23T04:03:20Z".to_owned()),
            progress: None,
            why: None,
        },
        next_run: Some("2026-11-23T04:05:00Z".to_owned()),
        next_retry: None,
        schedule: None,
        rollout: None,
        unmatched_names: Vec::new(),
        stale_sources: Vec::new(),
        key_conflicts: Vec::new(),
        warnings: TaskWarnings::default(),
        per_service: PerServiceBody::default(),
        missing_state_permission: None,
        source: format!("./{name}"),
        providers: vec!["local".to_owned()],
        timeout: Some("10m".to_owned()),
        grace: "10s".to_owned(),
        events,
        changed: None,
        plan: None,
        holds: Vec::new(),
        drift: None,
        agent: None,
        unplaced: None,
        revision: None,
    };
    let run_error = "exit status 1\n\u{1b}[31mcannot reach the firewall";
    let failing = StatusSummary { error: Some("cannot reach the firewall".to_owned()), ..summary("failing", "") };
    ClusterTasksBody {
        answered_by: "cts-01".to_owned(),
        stale_since: None,
        deleted: Vec::new(),
        held_back_files: [].into(),
        commits: None,
        removed_task_holds: std::collections::BTreeMap::new(),
        trials: Vec::new(),
        differences: std::collections::BTreeMap::new(),
        pause: None,
        consul: None,
        sources: Vec::new(),
        executors: Vec::new(),
        tasks: vec![
            task(
                "web",
                "successful",
                "idle",
                summary("in-sync", ""),
                vec![run(true, "2026-11-23T04:00:02.250Z", None)],
            ),
            task("db", "errored", "retrying", failing, vec![run(false, "2026-11-23T04:01:13Z", Some(run_error))]),
            task("new", "unknown", "idle", summary("disabled", ""), vec![]),
            task("dns", "unknown", "running", summary("running", ""), vec![]),
        ],
        request_id: "r".to_owned(),
    }
}

/// Returns a task's status, without an error.
pub(super) fn summary(status: &str, reason: &str) -> StatusSummary {
    StatusSummary { status: OpenEnum::parse(status), reason: reason.to_owned(), obstacle: None, error: None }
}

/// Returns two executors, one of them drained.
pub(in crate::cli) fn executors() -> Vec<ExecutorBody> {
    let executor = |id: &str, capacity, running, drained| ExecutorBody {
        id: id.to_owned(),
        labels: std::collections::BTreeMap::new(),
        capacity,
        running,
        drained,
        here: true,
    };
    let mut first = executor("cts-01", 8, 3, false);
    first.labels = [("rack", "7"), ("site", "fra")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    vec![first, executor("cts-02", 4, 0, true)]
}
