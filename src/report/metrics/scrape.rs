//! Metrics read at scrape time: tasks, health, tokens and the disk.
//!
//! Task names are used as a label. Only the leader exports task metrics, so that they are not duplicated.

use std::collections::BTreeSet;
use std::fmt::Error;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue};
use prometheus_client::metrics::MetricType;
use quorate_base::plain_text;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::TokenTable;
use quorate_core::health::CertificateValidity;
use quorate_core::records::Pause;
use quorate_core::task::report::TaskReport;
use quorate_proto::identity::AgentRole;
use tokio::sync::watch;

use crate::health::Health;
use crate::tasks_snapshot::TasksSnapshot;

/// The sources of the values.
#[derive(Debug)]
pub struct Sources {
    /// The data directory, for disk metrics.
    pub data_dir: PathBuf,
    /// The role of this agent.
    pub role: AgentRole,
    /// The tasks as the leader sees them.
    pub tasks: watch::Receiver<Arc<TasksSnapshot>>,
    /// This process's health.
    pub health: watch::Receiver<Health>,
    /// The tokens.
    pub tokens: watch::Receiver<Arc<TokenTable>>,
}

/// Collects the metrics that are read anew for each scrape.
#[derive(Debug, Default)]
pub(super) struct ScrapeCollector {
    sources: OnceLock<Sources>,
    certificate: Mutex<Option<CertificateValidity>>,
}

impl ScrapeCollector {
    pub(super) fn set_sources(&self, sources: Sources) {
        // There is only one agent in a process, so the sources are set once.
        let _first = self.sources.set(sources);
    }

    pub(super) fn set_certificate(&self, validity: CertificateValidity) {
        *self.certificate.lock() = Some(validity);
    }

    pub(super) fn certificate(&self) -> Option<CertificateValidity> {
        *self.certificate.lock()
    }

    /// Returns the existing tasks. Only the leader knows them.
    pub(super) fn task_names(&self) -> Option<BTreeSet<String>> {
        let snapshot = self.sources.get()?.tasks.borrow().clone();
        snapshot.is_leader.then(|| snapshot.tasks.iter().map(|task| task.name.to_string()).collect_set())
    }
}

impl Collector for ScrapeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let out = &mut encoder;
        let version = [([("version", env!("CARGO_PKG_VERSION"))], 1_i64)];
        labeled_gauge(out, "build_info", "The version of this agent; always 1", version)?;
        if let Some(expires_at) = self.certificate().map(|it| it.not_after) {
            let help = "API certificate expiry time, in Unix seconds";
            gauge(out, "api_certificate_expiry_timestamp_seconds", help, &expires_at)?;
        }
        let Some(sources) = self.sources.get() else { return Ok(()) };
        let role = [([("role", sources.role.as_str())], 1_i64)];
        labeled_gauge(out, "agent_role", "Role of this agent, agent or witness; always 1", role)?;
        let health = sources.health.borrow().clone();
        let checks = health.checks.iter().map(|check| ([("check", check.name)], i64::from(check.passed)));
        labeled_gauge(out, "readiness_check_passed", "1 while the /readyz check passes, by check", checks)?;
        let dependency_checks = health
            .dependency_checks
            .results()
            .map(|(dependency, error)| ([("check", dependency.as_str())], i64::from(error.is_none())));
        let help = "1 while this agent can use a task dependency, by check; only in a cluster";
        labeled_gauge(out, "work_check_passed", help, dependency_checks)?;
        if let Some(standby) = health.dependency_checks.standby() {
            let counts = [("ready", standby.ready), ("pending", standby.pending), ("failed", standby.failed.len())];
            let counts = counts.map(|(state, count)| ([("state", state)], i64::try_from(count).unwrap_or(i64::MAX)));
            let help =
                "Tasks that this agent prepares for standby, by state: ready, pending or failed; only in a cluster";
            labeled_gauge(out, "standby_tasks", help, counts)?;
        }
        let help = "1 while the latest configuration reload of this agent has failed";
        gauge(out, "config_reload_failed", help, &i64::from(health.config.failed_reload.is_some()))?;
        let help = "1 while a reloaded configuration has changes that need a restart of this agent";
        gauge(out, "config_restart_pending", help, &i64::from(!health.config.needs_restart.is_empty()))?;
        if let Ok(disk) = rustix::fs::statvfs(&sources.data_dir) {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            let help = "Space available to this agent on the data directory's file system";
            gauge(out, "data_dir_free_bytes", help, &bytes(disk.f_bavail))?;
            gauge(out, "data_dir_size_bytes", "Size of the data directory's file system", &bytes(disk.f_blocks))?;
        }
        let tokens = sources.tokens.borrow().clone();
        gauge(out, "tokens", "API tokens known to this agent", &tokens.tokens().len())?;
        if let Some(expires_at) = tokens.tokens().values().filter_map(|token| token.expires).min() {
            let help = "Earliest API token expiry time, in Unix seconds";
            gauge(out, "next_token_expiry_timestamp_seconds", help, &expires_at)?;
        }
        let snapshot = sources.tasks.borrow().clone();
        if snapshot.is_leader { encode_leader(out, &snapshot) } else { Ok(()) }
    }
}

/// Encodes the metrics that only the leader exports.
fn encode_leader(out: &mut DescriptorEncoder<'_>, snapshot: &TasksSnapshot) -> Result<(), Error> {
    let tasks = &snapshot.tasks;
    let per_task = |value: fn(&TaskReport) -> Option<i64>| {
        tasks.iter().filter_map(move |task| Some(([("task", task.name.as_str())], value(task)?)))
    };
    labeled_gauge(
        out,
        "task_enabled",
        "1 unless the task is disabled",
        per_task(|task| Some(i64::from(task.enabled))),
    )?;
    labeled_gauge(
        out,
        "task_last_run_success",
        "1 if the last run succeeded and the latest revision was not rejected, by task",
        per_task(|task| {
            task.events.first().map(|event| {
                i64::from(event.is_success() && task.status != quorate_core::task::report::Status::Errored)
            })
        }),
    )?;
    labeled_gauge(
        out,
        "task_last_run_timestamp_seconds",
        "End time of the last run, in Unix seconds, by task",
        per_task(|task| task.events.first().map(|event| event.end_time.as_second())),
    )?;
    labeled_gauge(
        out,
        "task_active_run_start_timestamp_seconds",
        "Start time of the current run, in Unix seconds, by task",
        per_task(|task| task.run.as_ref().map(|run| run.start_time.as_second())),
    )?;
    let next_run = |task: &TaskReport| task.next_run.map(Timestamp::as_second);
    labeled_gauge(
        out,
        "task_next_run_timestamp_seconds",
        "Time of the next scheduled run, in Unix seconds, by task",
        per_task(next_run),
    )?;
    let drifted = |task: &TaskReport| task.drift.as_ref().map(|drift| i64::from(drift.detected.is_some()));
    let help = "1 if the last drift check found drift, by task; absent before the first check";
    labeled_gauge(out, "task_drifted", help, per_task(drifted))?;
    let help = "1 while a hold blocks the task from applying, by task";
    labeled_gauge(out, "task_held", help, per_task(|task| Some(i64::from(task.holds.iter().any(|hold| hold.blocks)))))?;
    let help = "1 while the task has a warning for an operator to review, by task";
    labeled_gauge(
        out,
        "task_marked",
        help,
        per_task(|task| Some(i64::from(task.holds.iter().any(|hold| !hold.blocks)))),
    )?;
    encode_out_of_sync_times(out, snapshot)?;
    encode_instance_counts(out, snapshot)?;
    let help = "1 if an out-of-sync task needs operator action or has exceeded `warn_behind`, by task";
    let needs_attention =
        |task: &TaskReport| task.out_of_sync.as_ref().map(|it| i64::from(it.needs_attention() || it.is_overdue));
    labeled_gauge(out, "task_needs_attention", help, per_task(needs_attention))?;
    let help = "1 if the last run failed or timed out, by task; interrupted runs are ignored";
    labeled_gauge(out, "task_failing", help, per_task(|task| Some(i64::from(task.failed_run().is_some()))))?;
    let pending_plans = snapshot.plans.iter().filter(|(_, plan)| plan.decision.is_none());
    let pending_plans = pending_plans.map(|(task, plan)| ([("task", task.as_str())], plan.created_at.as_second()));
    let help = "Creation time of the plan awaiting approval, in Unix seconds, by task";
    labeled_gauge(out, "task_waiting_plan_timestamp_seconds", help, pending_plans)?;
    let help = "Agents whose task configuration differs from the leader's";
    gauge(out, "differing_agents", help, &snapshot.differences.len())?;
    gauge(out, "paused", "1 while the cluster is paused", &i64::from(snapshot.pause.is_some()))?;
    if let Some(pause) = &snapshot.pause {
        encode_pause(out, pause)?;
    }
    if !snapshot.executors.is_empty() {
        encode_executors(out, snapshot)?;
    }
    encode_sources(out, snapshot)
}

/// Encodes how many instances each task has applied, and how many its sources list.
fn encode_instance_counts(out: &mut DescriptorEncoder<'_>, snapshot: &TasksSnapshot) -> Result<(), Error> {
    let per_task = |count: fn(&TaskReport) -> Option<usize>| {
        let tasks = snapshot.tasks.iter();
        tasks.filter_map(move |task| Some(([("task", task.name.as_str())], i64::try_from(count(task)?).ok()?)))
    };
    let help = "Service instances in the last successful apply, by task; absent before the first one";
    labeled_gauge(out, "task_applied_instances", help, per_task(|task| task.applied_instances))?;
    let help =
        "Service instances in the latest responses of the task's sources, by task; absent until all have responded";
    labeled_gauge(out, "task_discovered_instances", help, per_task(|task| task.discovered_instances))
}

/// Encodes since when and why tasks are out of sync.
fn encode_out_of_sync_times(out: &mut DescriptorEncoder<'_>, snapshot: &TasksSnapshot) -> Result<(), Error> {
    let behind = || snapshot.tasks.iter().filter_map(|task| Some((task.name.as_str(), task.out_of_sync.as_ref()?)));
    let times = behind().map(|(task, it)| ([("task", task), ("reason", it.reason.kind.name())], it.since.as_second()));
    let help = "Time the task went out of sync, in Unix seconds, by task and obstacle; absent while it is in sync";
    labeled_gauge(out, "task_behind_since_timestamp_seconds", help, times)?;
    let times = behind().filter_map(|(task, it)| {
        it.current_revision.map(|(kind, since)| ([("task", task), ("reason", kind.name())], since.as_second()))
    });
    let help = "Time the current revision went out of sync, in Unix seconds, by task and obstacle; present only while \
         `revision-rejected` or `files-wait` hides that obstacle";
    labeled_gauge(out, "task_revision_behind_since_timestamp_seconds", help, times)
}

/// Encodes the task source metrics.
fn encode_sources(out: &mut DescriptorEncoder<'_>, snapshot: &TasksSnapshot) -> Result<(), Error> {
    let counts = |report: &crate::tasks_snapshot::SourceReport| {
        let failing = report.faults.iter().map(|fault| fault.queries.len()).sum();
        let states = [("failing", failing), ("waiting", report.waiting), ("watched", report.watched)];
        states.map(|(state, count)| (("state", state), i64::try_from(count).unwrap_or(i64::MAX)))
    };
    if snapshot.sources.is_empty() {
        return Ok(());
    }
    let samples = snapshot.sources.iter().flat_map(|(id, report)| {
        counts(report).map(|(state, count)| ([("kind", id.kind()), ("name", id.name()), state], count))
    });
    let help = "Queries per source, by state: watched (all), waiting for a first response, or failing";
    labeled_gauge(out, "source_queries", help, samples)?;
    let Some(consul) = snapshot.sources.get(&quorate_core::definition::SourceId::Consul) else { return Ok(()) };
    let help = "Consul queries by state: watched (all), waiting for a first response, or failing";
    labeled_gauge(out, "consul_queries", help, counts(consul).map(|(state, count)| ([state], count)))
}

/// Encodes the cluster pause metrics.
fn encode_pause(out: &mut DescriptorEncoder<'_>, pause: &Pause) -> Result<(), Error> {
    let (paused_by, reason) = (plain_text::escape_line(&pause.by), plain_text::escape_line(&pause.reason));
    let info = [([("by", &*paused_by), ("reason", &*reason)], 1)];
    labeled_gauge(out, "pause_info", "Who paused the cluster and why; always 1", info)?;
    let help = "Start time of the pause, in Unix seconds";
    gauge(out, "pause_start_timestamp_seconds", help, &pause.since().as_second())?;
    let Some(ends_at) = pause.until() else { return Ok(()) };
    gauge(
        out,
        "pause_end_timestamp_seconds",
        "Scheduled end of the pause, if any, in Unix seconds",
        &ends_at.as_second(),
    )
}

/// Encodes the executor metrics, for clusters that delegate runs.
fn encode_executors(out: &mut DescriptorEncoder<'_>, snapshot: &TasksSnapshot) -> Result<(), Error> {
    let unplaced_count = snapshot.tasks.iter().filter(|task| task.no_executor_reason.is_some()).count();
    gauge(out, "tasks_unplaced", "Tasks that are ready to run but have no eligible executor", &unplaced_count)?;
    let available_executors = || snapshot.executors.iter().filter(|member| member.is_available);
    let count = |value: usize| i64::try_from(value).unwrap_or(i64::MAX);
    let running = available_executors().map(|member| ([("member", member.id.as_str())], count(member.running)));
    labeled_gauge(out, "executor_runs", "Current runs, by executor", running)?;
    let capacity = available_executors().map(|member| ([("member", member.id.as_str())], count(member.capacity)));
    labeled_gauge(out, "executor_capacity", "Maximum number of concurrent runs, by member", capacity)?;
    let drained = available_executors().map(|member| ([("member", member.id.as_str())], i64::from(member.drained)));
    labeled_gauge(out, "executor_drained", "1 while a member is drained (`quorate drain`), by member", drained)
}

/// Adds a gauge without labels.
pub(super) fn gauge(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: &impl EncodeGaugeValue,
) -> Result<(), Error> {
    out.encode_descriptor(name, &format!("{help}."), None, MetricType::Gauge)?.encode_gauge(value)
}

/// Adds a gauge with labels. Without values nothing is added.
fn labeled_gauge<'a, const LABELS: usize>(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: impl IntoIterator<Item = ([(&'a str, &'a str); LABELS], i64)>,
) -> Result<(), Error> {
    let mut values = values.into_iter().peekable();
    if values.peek().is_none() {
        return Ok(());
    }
    let mut encoder = out.encode_descriptor(name, &format!("{help}."), None, MetricType::Gauge)?;
    for (labels, value) in values {
        encoder.encode_family(&labels)?.encode_gauge(&value)?;
    }
    Ok(())
}
