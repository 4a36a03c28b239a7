//! Tests of the precedence between statuses.

use std::time::Duration;

use jiff::Timestamp;
use quorate_core::definition::{Site, SourceId};
use quorate_core::task::report::{ActiveRun, RunEvent, RunResult, Status};
use quorate_core::task::sync::OutOfSync;
use quorate_core::task::{ObstacleKind, RunId};

use super::*;
use crate::bodies::OpenEnum;

/// Obstacle names, other facts, and the expected status. A `!` marks an obstacle that only a command clears.
const CASES: &[(&str, &str, SummaryStatus)] = &[
    ("", "", InSync),
    ("", "scheduled", Waiting),
    ("", "scheduled success", InSync),
    ("paused window", "in-sync", InSync),
    ("running", "in-sync drift-check", InSync),
    ("running", "in-sync repeat", InSync),
    ("running", "repeat", Running),
    ("running", "in-sync applying", Running),
    ("running", "applying", Running),
    ("paused running", "applying", Running),
    ("running", "applying interrupted success", Running),
    ("running", "applying interrupted failure", Failing),
    ("running", "applying retrying success", Failing),
    ("retry", "", Failing),
    ("failed!", "failure", Failing),
    ("parked", "failure", Failing),
    ("paused!", "failure", Failing),
    ("window", "success failure", Waiting),
    ("revision-rejected!", "success", Failing),
    ("paused!", "", Waiting),
    ("not-run!", "", Waiting),
    ("no-inputs", "", Waiting),
    ("no-inputs source-failing", "", Blocked),
    ("source-failing", "pool", Waiting),
    ("source-failing running", "pool applying", Running),
    ("source-failing failed", "pool failure", Failing),
    ("buffer-period guard!", "", Waiting),
    ("guard! paused!", "", Blocked),
    ("held! failed!", "failure", Blocked),
    ("state-locked! retry", "failure", Blocked),
    ("failed! source-failing", "failure", Blocked),
    ("revision-rejected! approval!", "success", NeedsApproval),
    ("no-executor", "", Blocked),
    ("cancelled", "", Waiting),
    ("cancelled!", "", Blocked),
    ("rejected!", "", Blocked),
    ("approval! window", "", NeedsApproval),
    ("approval!", "in-sync", NeedsApproval),
    ("held! approval!", "", Blocked),
    ("disabled! failed!", "failure", Disabled),
    ("disabled! running", "applying", Running),
    ("disabled!", "no-leader applying", Disabled),
    ("", "no-leader success", Blocked),
];

#[test]
fn each_situation_has_one_status() {
    for (obstacles, facts, expected) in CASES {
        let summary = summarize(&report(obstacles, facts), !facts.contains("no-leader"));
        assert_eq!(summary.status, *expected, "{obstacles} / {facts}");
        assert_eq!(summary.reason.lines().count(), 1);
    }
}

#[test]
fn a_status_from_a_later_release_can_be_read() {
    assert_eq!(serde_json::from_str::<OpenEnum<SummaryStatus>>("\"new\"").unwrap().label(), "new");
}

fn obstacle(word: &str) -> Obstacle {
    let kind = ObstacleKind::ALL.iter().find(|kind| kind.name() == word.trim_end_matches('!')).unwrap();
    if word.ends_with('!') { kind.cleared_by("quorate", "two\nlines") } else { kind.self_clearing("two\nlines") }
}

/// Builds a task that is out of sync because of its first obstacle. Run results in `facts` are latest first.
fn report(obstacles: &str, facts: &str) -> TaskReport {
    let now = Timestamp::UNIX_EPOCH;
    let id = RunId::from_u128(1);
    let obstacles: Vec<Obstacle> = obstacles.split_whitespace().map(obstacle).collect();
    let reason = obstacles.first().filter(|_| !facts.contains("in-sync")).cloned();
    let results = facts.split(' ').filter_map(|fact| serde_json::from_value::<RunResult>(fact.into()).ok());
    let triggers = [("applying", Trigger::Schedule), ("drift-check", Trigger::DriftCheck), ("repeat", Trigger::Drift)];
    let run = triggers.into_iter().find(|(fact, _)| facts.contains(fact)).map(|(_, trigger)| ActiveRun {
        id,
        start_time: now,
        trigger,
        cancelled_by: None,
        tickets: Vec::new(),
        input_changes: None,
        agent: None,
        revision_number: None,
        is_repeat: facts.contains("repeat"),
        stalled_after: None,
        attempt_error: facts.contains("retrying").then(|| "HTTP 403".to_owned()),
    });
    TaskReport {
        name: "web".into(),
        enabled: obstacles.iter().all(|obstacle| obstacle.kind != ObstacleKind::Disabled),
        status: Status::Unknown,
        events: results.map(|result| RunEvent::new(id, result, "schedule", 1, now)).collect(),
        activity: if run.is_some() { Activity::Running(now) } else { Activity::Idle },
        obstacles,
        out_of_sync: reason.map(|reason| OutOfSync {
            since: now,
            reason,
            is_overdue: false,
            warning: None,
            current_revision: None,
        }),
        next: None,
        source: String::new(),
        arguments: Vec::new(),
        providers: Vec::new(),
        next_run: facts.contains("scheduled").then_some(now),
        next_retry: None,
        deleted: false,
        holds: Vec::new(),
        run,
        grace: Duration::ZERO,
        drift: None,
        timeout: None,
        agent: None,
        no_executor_reason: None,
        stale_sites: if facts.contains("pool") {
            vec![Site { source: SourceId::Consul, datacenter: "fra".to_owned() }]
        } else {
            Vec::new()
        },
        conflicts: Vec::new(),
        killed_listeners: Vec::new(),
        service_failures: None,
        unready_instances: None,
        services_with_kept_failing: Vec::new(),
        per_service: false,
        applied_instances: None,
        discovered_instances: None,
    }
}
