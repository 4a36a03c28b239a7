//! Generates `docs/metrics.md` from a string that has every metric.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use jiff::Timestamp;
use quorate_cluster::member::MemberState;
use quorate_core::access::{TokenRecord, TokenTable};
use quorate_core::health::{CheckOutcome, Dependency, DependencyChecks, StandbyReport};
use quorate_core::hold::{Hold, Reason};
use quorate_core::records::Pause;
use quorate_core::records::plans::{ChangeSummary, PlanView};
use quorate_core::task::drift::DriftState;
use quorate_core::task::report::{ActiveRun, Activity, RunEvent, RunResult, Status, TaskReport};
use quorate_core::task::sync::OutOfSync;
use quorate_core::task::{ObstacleKind, RunId, Trigger};
use quorate_proto::MemberId;
use quorate_proto::autopilot::{Cause, Fault, Protocol};
use quorate_proto::identity::AgentRole;
use serde_json::json;
use test_support::generated;
use tokio::sync::watch;

use super::*;
use crate::health::{Check, Health};
use crate::tasks_snapshot::{ExecutorView, SourceReport, TasksSnapshot};

const HEAD: &str = "\
# Metrics

Every agent serves `GET /metrics`. It requires the `read` role (unless you set `open = [\"/metrics\"]` in `access`). The format is OpenMetrics if the
`Accept` header requests it, as Prometheus does, and the classic Prometheus text format otherwise. Both have the same names and values.

This page is generated from the code. Alert rules are in
[`deploy/prometheus/alerts.yml`](../deploy/prometheus/alerts.yml), their runbooks in [operations.md](operations.md#alerts), and a dashboard in
[`deploy/grafana/dashboard.json`](../deploy/grafana/dashboard.json).

- Counters reset to 0 when the agent restarts. Times are in seconds, sizes in bytes.
- Only the leader exports metrics marked *leader*.
- A task has at most 33 series on the agent that runs it, until it is deleted. All other metrics total a few hundred series, regardless of what
  clients and unknown senders send.
- `process_*` covers the agent process, excluding its runs and its [guardian](glossary.md) (the run supervisor).

| metric | type | labels | meaning |
|---|---|---|---|
";

/// Labels with too many values, or with values that do not matter here.
const UNLISTED_LABELS: [&str; 8] = ["address", "peer", "task", "endpoint", "status", "version", "notify", "member"];

/// Metrics whose label values come from users, the cluster core or a library. The example has one value for each.
const OPEN_ENDED_METRICS: [&str; 5] = [
    "quorate_task_behind_since_timestamp_seconds",
    "quorate_task_revision_behind_since_timestamp_seconds",
    "quorate_pause_info",
    "quorate_messages_refused_total",
    "quorate_gossip_errors_total",
];

/// Whether only the leader has this metric.
fn is_leader_only(name: &str) -> bool {
    let others =
        ["quorate_differing_agents", "quorate_consul_queries", "quorate_source_queries", "quorate_tasks_unplaced"];
    ["quorate_task_", "quorate_executor_", "quorate_pause"].iter().any(|prefix| name.starts_with(prefix))
        || others.contains(&name)
}

fn report() -> TaskReport {
    let time = Timestamp::default();
    let event = RunEvent::new(RunId::from_u128(0), RunResult::Success, "", 1, time);
    TaskReport {
        name: "web".into(),
        enabled: true,
        status: Status::Successful,
        events: vec![event],
        activity: Activity::Idle,
        obstacles: Vec::new(),
        out_of_sync: Some(OutOfSync {
            since: time,
            reason: ObstacleKind::Queued.self_clearing(""),
            is_overdue: false,
            warning: None,
            current_revision: Some((ObstacleKind::Queued, time)),
        }),
        next: None,
        source: String::new(),
        arguments: Vec::new(),
        providers: Vec::new(),
        next_run: Some(time),
        next_retry: None,
        deleted: false,
        holds: vec![
            Hold::new("web", Reason::UnsavedState, String::new()),
            Hold::lost_apply("web", RunId::from_bytes([1; 16]), &"a1"),
        ],
        run: Some(ActiveRun {
            is_repeat: false,
            stalled_after: None,
            attempt_error: None,
            id: RunId::from_u128(0),
            start_time: time,
            trigger: Trigger::Failover,
            cancelled_by: None,
            tickets: Vec::new(),
            input_changes: None,
            agent: None,
            revision_number: None,
        }),
        grace: Duration::ZERO,
        timeout: None,
        drift: Some(DriftState { checked_at: time, detected: None, error: None, corrected: None }),
        agent: None,
        stale_sites: Vec::new(),
        conflicts: Vec::new(),
        killed_listeners: Vec::new(),
        service_failures: None,
        unready_instances: None,
        services_with_kept_failing: Vec::new(),
        per_service: false,
        applied_instances: Some(0),
        discovered_instances: Some(0),
        no_executor_reason: None,
    }
}

/// Returns the sources of a leader with one task and one token.
fn sources() -> (Sources, (watch::Sender<Arc<TasksSnapshot>>, watch::Sender<Health>)) {
    let plan = PlanView {
        id: RunId::from_u128(0),
        created_at: Timestamp::UNIX_EPOCH,
        agent: String::new(),
        epoch: 1,
        trigger: String::new(),
        summary: ChangeSummary::default(),
        action_count: 0,
        decision: None,
    };
    let tasks = TasksSnapshot {
        is_leader: true,
        tasks: [Arc::new(report())].into_iter().collect(),
        sources: [(quorate_core::definition::SourceId::Consul, SourceReport::default())].into(),
        pause: Some(Arc::new(Pause::new("a".to_owned(), "b".to_owned(), plan.created_at, Some(plan.created_at)))),
        plans: BTreeMap::from([("web".into(), Arc::new(plan))]),
        executors: vec![ExecutorView {
            id: MemberId::new("a1").unwrap(),
            labels: BTreeMap::new(),
            capacity: 8,
            running: 3,
            drained: false,
            is_available: true,
        }],
        ..TasksSnapshot::default()
    };
    let readiness_source = include_str!("../../agent/driver/readiness.rs").replace(char::is_whitespace, "");
    let check = |name: &'static str| {
        assert!(readiness_source.contains(&format!("check(\"{name}\"")), "{name} is no longer a /readyz check");
        Check { name, passed: true, text: String::new() }
    };
    let checks = ["majority", "leader", "caught-up", "vote", "disk", "stopping", "eligible"].map(check).into();
    let dependencies = [
        Dependency::Consul,
        Dependency::Inventory,
        Dependency::Vault,
        Dependency::Terraform,
        Dependency::WorkingDir,
        Dependency::Providers,
        Dependency::StorageKey,
        Dependency::Process,
        Dependency::Target,
    ];
    let mut dependency_checks = DependencyChecks::default();
    dependency_checks.require(&dependencies.into());
    for dependency in dependencies {
        // `process` is exported only while it fails.
        let failure = (dependency == Dependency::Process).then(String::new);
        dependency_checks.finish_check(dependency, CheckOutcome { failure, ..CheckOutcome::default() }, true);
    }
    dependency_checks.record_preparation(StandbyReport::default(), [].into(), true);
    let (tasks_sender, tasks) = watch::channel(Arc::new(tasks));
    let (health_sender, health) = watch::channel(Health { checks, dependency_checks, ..Health::default() });
    let token = json!({"hash": "00".repeat(32), "role": "read", "created": 0, "created_by": "", "expires": 2});
    let token: TokenRecord = serde_json::from_value(token).unwrap();
    let tokens = TokenTable::new(BTreeMap::from([("1".to_owned(), token)]));
    let (_, tokens) = watch::channel(Arc::new(tokens));
    let sources = Sources { data_dir: ".".into(), role: AgentRole::Agent, tasks, health, tokens };
    (sources, (tasks_sender, health_sender))
}

/// Renders sample metrics with at least one series per metric and most label values.
fn example() -> String {
    let metrics = Metrics::new();
    let (sources, _senders) = sources();
    metrics.set_sources(sources);
    metrics.set_api_certificate(CertificateValidity { not_before: 0, not_after: 1 });
    metrics.observe_health(&ClusterHealth::default());
    let mut view = quorate_cluster::samples::view(7, &[("a", MemberState::Alive)]);
    let fault = |cause| Fault { member: view.observer.clone(), peer: MemberId::new("b").unwrap(), cause };
    view.replication_faults =
        [Cause::Network(Protocol::Tcp), Cause::Network(Protocol::Udp), Cause::Storage].map(fault).into();
    metrics.observe_view(&view, true);
    for direction in [Direction::In, Direction::Out] {
        metrics.record_packets(direction, 1, 1);
    }
    for reason in ["malformed", "control_queue_full", "seal", "send"] {
        metrics.record_dropped_packets(reason, 1);
    }
    metrics.record_implausible_message("epoch");
    metrics.set_keys(1, 1);
    metrics.record_gossip_error("indirect");
    metrics.run_started("web");
    for outcome in Outcome::ALL {
        metrics.run_finished("web", outcome, Duration::from_secs(2));
    }
    for is_delivered in [true, false] {
        metrics.record_notification("ops", is_delivered);
    }
    for outcome in [SpanOutcome::Sent, SpanOutcome::Dropped] {
        metrics.record_spans(outcome, 1);
    }
    metrics.http_request("/livez", 200);
    for sink in ["file", "syslog"] {
        metrics.audit_failed(sink);
    }
    for reason in ["total", "client", "accept"] {
        metrics.http_connection_refused(reason);
    }
    for reason in ["evicted", "slow-head", "slow-reader", "idle"] {
        metrics.http_connection_ended(reason);
    }
    metrics.classic_text()
}

/// Returns the names of the registered metrics, in the order of the files.
fn registered() -> Vec<String> {
    let sources = [include_str!("groups.rs"), include_str!("scrape.rs"), include_str!("process.rs")].concat();
    let call = r#"(?:registry\.register|gauge|encode_descriptor)\(\s*(?:\w+,\s*)?"([a-z_]+)""#;
    let call = regex::Regex::new(call).unwrap();
    call.captures_iter(&sources).map(|captures| captures[1].to_owned()).collect()
}

/// The description of one metric.
#[derive(Default)]
struct MetricDescription {
    kind: String,
    help: String,
    /// The values of each label.
    labels: BTreeMap<String, BTreeSet<String>>,
}

/// Returns the described metrics, by name.
fn parse_descriptions(text: &str) -> BTreeMap<String, MetricDescription> {
    let mut descriptions: BTreeMap<String, MetricDescription> = BTreeMap::new();
    let label = regex::Regex::new(r#"([a-z_]+)="([^"]*)""#).unwrap();
    let mut current_metric = String::new();
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            descriptions.entry(name.to_owned()).or_default().help = help.trim_end_matches('.').to_owned();
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            descriptions.entry(name.to_owned()).or_default().kind = kind.to_owned();
            name.clone_into(&mut current_metric);
        } else {
            for captures in label.captures_iter(line).filter(|captures| &captures[1] != "le") {
                let labels = &mut descriptions.get_mut(&current_metric).unwrap().labels;
                labels.entry(captures[1].to_owned()).or_default().insert(captures[2].to_owned());
            }
        }
    }
    descriptions
}

#[test]
fn the_example_has_every_metric() {
    let text = example();
    let registered = registered();
    assert!(registered.len() > 45, "only {registered:?} were found: has their form changed?");
    let descriptions = parse_descriptions(&text);
    let is_described = |name: &String| {
        descriptions.keys().any(|full_name| full_name.trim_start_matches("quorate_").trim_end_matches("_total") == name)
    };
    let missing: Vec<_> = registered.iter().filter(|name| !is_described(name)).collect();
    assert!(missing.is_empty(), "without a series: {missing:?}\n{text}");
    assert_eq!(descriptions.len(), registered.len());
}

#[test]
fn metrics_page_is_current() {
    let mut page = HEAD.to_owned();
    for (name, MetricDescription { kind, help, labels }) in parse_descriptions(&example()) {
        let labels = labels.iter().map(|(label, values)| {
            if UNLISTED_LABELS.contains(&label.as_str()) || OPEN_ENDED_METRICS.contains(&name.as_str()) {
                return format!("`{label}`");
            }
            let values: Vec<_> = values.iter().map(|value| format!("`{value}`")).collect();
            format!("`{label}`: {}", values.join(" "))
        });
        let labels: Vec<_> = labels.collect();
        let leader_suffix = if is_leader_only(&name) { " (*leader*)" } else { "" };
        writeln!(page, "| `{name}` | {kind} | {} | {help}{leader_suffix} |", labels.join(", ")).unwrap();
    }
    generated::check("docs/metrics.md", &page);
}

#[test]
fn deleted_tasks_and_followers_have_no_task_series() {
    let metrics = Metrics::new();
    let (sources, (tasks, _health)) = sources();
    metrics.set_sources(sources);
    for task in ["web", "gone"] {
        metrics.run_started(task);
        metrics.run_finished(task, Outcome::Failure, Duration::from_secs(1));
    }
    let text = metrics.text();
    assert!(!text.contains("\"gone\""), "{text}");
    assert!(text.contains("quorate_runs_finished_total{task=\"web\",outcome=\"failure\"} 1"), "{text}");
    assert!(text.contains("quorate_task_enabled{task=\"web\"} 1"), "{text}");
    tasks.send_replace(Arc::default());
    let text = metrics.text();
    assert!(!text.contains("quorate_task_"), "{text}");
    assert!(text.contains("quorate_runs_started_total{task=\"web\"} 1"), "its own runs still count: {text}");
}
