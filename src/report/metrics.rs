//! Prometheus metrics for this process.
//!
//! There is one [`Metrics`] per agent. Other modules call plain setters and do not depend on the metrics library. Names
//! start with `quorate_`, times are in seconds, and sizes in bytes. [`Metrics::observe_view`] sets all values of a
//! [`View`] together, so that they are consistent.
//!
//! Task, token, disk and process metrics are read at scrape time (`scrape`, `process`).
//!
//! Clients that request OpenMetrics get [`CONTENT_TYPE`], and others get [`CLASSIC_CONTENT_TYPE`]. A test (`reference`)
//! generates `docs/metrics.md`.
//!
//! Cardinality is bounded: labels take no values from clients or peers, and a deleted task's series are removed.

mod classic;
mod groups;
mod labels;
mod process;
mod scrape;
pub mod text;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate_base::clock;
use quorate_cluster::View;
use quorate_cluster::member::MemberState;
use quorate_cluster::view::MemberView;
use quorate_core::health::{CertificateValidity, ClusterHealth, HealthStatus, ProblemKind};

pub use self::classic::CONTENT_TYPE as CLASSIC_CONTENT_TYPE;
pub use self::groups::CONNECTION_REJECTION_REASONS;
use self::groups::{
    AuditMetrics, DeliveryMetrics, HttpMetrics, LeadershipMetrics, MembershipMetrics, RunMetrics, StoreMetrics,
    TrafficMetrics,
};
use self::labels::{
    ByDirection, ByEndpointAndStatus, ByKind, ByNotifyAndOutcome, ByOutcome, ByPath, ByReason, BySink, ByState,
    ByStatus, ByTask, ByTaskAndOutcome, LabelValue,
};
pub use self::labels::{Direction, Outcome, SpanOutcome};
use self::scrape::ScrapeCollector;
pub use self::scrape::Sources;
use self::text::MetricsText;

/// The `Content-Type` of the OpenMetrics text.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// All metrics of one process. Setters never fail and never wait.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    scrape: Arc<ScrapeCollector>,
    runs: RunMetrics,
    membership: MembershipMetrics,
    leadership: LeadershipMetrics,
    traffic: TrafficMetrics,
    store: StoreMetrics,
    delivery: DeliveryMetrics,
    http: HttpMetrics,
    audit: AuditMetrics,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates the metrics with all values at zero.
    pub fn new() -> Self {
        let (mut registry, scrape) = (Registry::default(), Arc::<ScrapeCollector>::default());
        registry.register_collector(Box::new(process::Process::default()));
        let sub_registry = registry.sub_registry_with_prefix("quorate");
        sub_registry.register_collector(Box::new(scrape.clone()));
        Self {
            membership: MembershipMetrics::register(sub_registry),
            leadership: LeadershipMetrics::register(sub_registry),
            traffic: TrafficMetrics::register(sub_registry),
            store: StoreMetrics::register(sub_registry),
            runs: RunMetrics::register(sub_registry),
            delivery: DeliveryMetrics::register(sub_registry),
            http: HttpMetrics::register(sub_registry),
            audit: AuditMetrics::register(sub_registry),
            scrape,
            registry,
        }
    }

    /// Sets the sources that are read at scrape time. Later calls are ignored.
    pub fn set_sources(&self, sources: Sources) {
        self.scrape.set_sources(sources);
    }

    /// Removes the series of deleted tasks. Only a leader knows which tasks exist.
    fn prune_deleted_tasks(&self) {
        if let Some(names) = self.scrape.task_names() {
            self.runs.retain(|task| names.contains(task));
        }
    }

    /// Updates the membership, epoch and leadership metrics. `is_leader` means that this agent has a valid lease.
    pub fn observe_view(&self, view: &View, is_leader: bool) {
        let state_of =
            |it: &MemberView| if !it.is_live() && view.is_retired(it) { MemberState::Left } else { it.state };
        for state in [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left] {
            let count = view.members.iter().filter(|member| state_of(member) == state).count();
            let label = ByState { state: LabelValue(state.as_str()) };
            self.membership.members.get_or_create(&label).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        self.leadership.epoch.set(view.epoch.0);
        self.leadership.cluster_version.set(i64::from(view.version.number));
        self.leadership.older_agents.set(i64::try_from(view.version.older_agents.len()).unwrap_or(i64::MAX));
        self.leadership.quorum_held.set(i64::from(view.has_live_lease));
        self.leadership.is_leader.set(i64::from(is_leader));
        self.observe_faults(view);
    }

    /// Updates the metrics that show the cluster's health.
    pub fn observe_health(&self, health: &ClusterHealth) {
        let (metrics, number) = (&self.leadership, |count: usize| i64::try_from(count).unwrap_or(i64::MAX));
        metrics.failure_tolerance.set(number(health.failure_tolerance()));
        metrics.tolerance_when_healthy.set(number(health.tolerance_when_healthy));
        for status in HealthStatus::ALL {
            let label = ByStatus { status: LabelValue(status.as_str()) };
            metrics.health.get_or_create(&label).set(i64::from(status == health.status));
        }
        for kind in ProblemKind::ALL {
            let count = health.problems.iter().filter(|problem| problem.kind == kind).count();
            metrics.health_problems.get_or_create(&ByKind { kind: LabelValue(kind.as_str()) }).set(number(count));
        }
    }

    /// Keeps one series for each replication fault. A lasting fault is never missing from a scrape.
    fn observe_faults(&self, view: &View) {
        let mut exported_paths = self.leadership.exported_faults.lock();
        let paths = view.replication_faults.iter().map(|fault| ByPath {
            member: fault.member.to_string(),
            address: view.member(&fault.member).map_or_default(|it| it.gossip_addr.to_string()),
            peer: fault.peer.to_string(),
            protocol: LabelValue(fault.cause.as_str()),
        });
        let paths: Vec<ByPath> = paths.collect();
        for cleared_path in exported_paths.iter().filter(|path| !paths.contains(path)) {
            self.leadership.replication_faults.remove(cleared_path);
        }
        for path in &paths {
            self.leadership.replication_faults.get_or_create(path).set(1);
        }
        *exported_paths = paths;
    }

    /// Counts a successful or failed notification delivery for a `notify` block.
    pub fn record_notification(&self, block: &str, is_delivered: bool) {
        let outcome = LabelValue(if is_delivered { "delivered" } else { "failed" });
        self.delivery.notifications.get_or_create(&ByNotifyAndOutcome { notify: block.to_owned(), outcome }).inc();
    }

    /// Counts spans by outcome.
    pub fn record_spans(&self, outcome: SpanOutcome, count: u64) {
        self.delivery.trace_spans.get_or_create(&ByOutcome { outcome: outcome.label() }).inc_by(count);
    }

    /// Sets the end of this agent's lease on `CLOCK_BOOTTIME` ([`quorate_cluster::Now::boot`]), or `None` if it has
    /// none.
    pub fn set_lease_expiry(&self, expires_at: Option<Duration>) {
        *self.leadership.lease_expiry.lock() = expires_at;
    }

    /// Counts an election started by this agent.
    pub fn record_election(&self) {
        self.leadership.elections.inc();
    }

    /// Counts a member that became suspect.
    pub fn record_suspicion(&self) {
        self.membership.suspicions.inc();
    }

    /// Counts a suspect that proved to be alive.
    pub fn record_refutation(&self) {
        self.membership.refutations.inc();
    }

    /// Counts a rejoin under a new gossip identity.
    pub fn record_identity_renewal(&self) {
        self.membership.renewals.inc();
    }

    /// Counts `packets` datagrams totaling `bytes`.
    pub fn record_packets(&self, direction: Direction, packets: u64, bytes: usize) {
        let label = ByDirection { direction: direction.label() };
        self.traffic.packets.get_or_create(&label).inc_by(packets);
        self.traffic.bytes.get_or_create(&label).inc_by(bytes as u64);
    }

    /// Counts rejected datagrams; `reason` is a short fixed word such as `bad_seal`.
    pub fn record_dropped_packets(&self, reason: &'static str, packets: u64) {
        self.traffic.dropped.get_or_create(&ByReason { reason: LabelValue(reason) }).inc_by(packets);
    }

    /// Sets the address of the gossip socket, for which the kernel counts dropped datagrams.
    pub fn set_gossip_addr(&self, bind_addr: SocketAddr) {
        *self.traffic.gossip_addr.lock() = Some(bind_addr);
    }

    /// Counts a rejected control connection; `reason` is one of [`CONNECTION_REJECTION_REASONS`].
    pub fn record_rejected_connection(&self, reason: &'static str) {
        self.traffic.connections_refused.get_or_create(&ByReason { reason: LabelValue(reason) }).inc();
    }

    /// Counts an encrypted message that contains an implausibly large number. `field` is a fixed label for the field.
    pub fn record_implausible_message(&self, field: &'static str) {
        self.traffic.implausible_messages.get_or_create(&ByReason { reason: LabelValue(field) }).inc();
    }

    /// Sets the number of live keys and tombstones.
    pub fn set_keys(&self, live: usize, deleted: usize) {
        for (state, count) in [("live", live), ("deleted", deleted)] {
            self.store
                .keys
                .get_or_create(&ByState { state: LabelValue(state) })
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Counts an error of the gossip library; `kind` is a short fixed word.
    pub fn record_gossip_error(&self, kind: &'static str) {
        self.membership.foca_errors.get_or_create(&ByKind { kind: LabelValue(kind) }).inc();
    }

    /// Reports how late a timer fired. The metric keeps the maximum.
    pub fn record_timer_lateness(&self, lateness: Duration) {
        // Positive floats order like their bits, so this is a maximum without a lock.
        self.membership
            .timer_lateness
            .inner()
            .fetch_max(lateness.as_secs_f64().to_bits(), std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets the local health score, a self-measured indicator of slowness.
    pub fn set_health_score(&self, score: u8) {
        self.membership.health_score.set(score.into());
    }

    /// Counts a started run of this task.
    pub fn run_started(&self, task: &str) {
        self.runs.add_task(task);
        self.runs.started.get_or_create(&ByTask { task: task.to_owned() }).inc();
    }

    /// Counts a finished run of this task.
    pub fn run_finished(&self, task: &str, outcome: Outcome, duration: Duration) {
        self.runs.add_task(task);
        let label = ByTaskAndOutcome { task: task.to_owned(), outcome: outcome.label() };
        self.runs.finished.get_or_create(&label).inc();
        self.runs.seconds.get_or_create(&ByTask { task: task.to_owned() }).observe(duration.as_secs_f64());
    }

    /// Records the time from a change to the end of the successful run that applied it.
    pub fn change_applied(&self, duration: Duration) {
        self.runs.time_to_sync.observe(duration.as_secs_f64());
    }

    /// Reports how long a durable write took.
    pub fn record_store_commit(&self, duration: Duration) {
        self.store.commit_seconds.observe(duration.as_secs_f64());
    }

    fn refresh_lease(&self) {
        self.leadership.lease_remaining.set(MetricsText::lease_remaining(self).unwrap_or_default().as_secs_f64());
    }
}

impl MetricsText for Metrics {
    fn text(&self) -> String {
        self.refresh_lease();
        self.traffic.refresh_queue_drops();
        self.prune_deleted_tasks();
        let mut text = String::new();
        match encode(&mut text, &self.registry) {
            Ok(()) => text,
            // Writing to a string does not fail. If it did, a scraper must not receive partial output.
            Err(error) => format!("# cannot render the metrics: {error}\n"),
        }
    }

    fn classic_text(&self) -> String {
        classic::from_openmetrics(&self.text())
    }

    fn api_certificate(&self) -> Option<CertificateValidity> {
        self.scrape.certificate()
    }

    fn set_api_certificate(&self, validity: CertificateValidity) {
        self.scrape.set_certificate(validity);
    }

    fn lease_remaining(&self) -> Option<Duration> {
        let expires_at = (*self.leadership.lease_expiry.lock())?;
        Some(expires_at.saturating_sub(clock::now().boot))
    }

    fn health_score(&self) -> u8 {
        u8::try_from(self.membership.health_score.get()).unwrap_or(u8::MAX)
    }

    fn http_request(&self, endpoint: &'static str, status: u16) {
        self.http.requests.get_or_create(&ByEndpointAndStatus { endpoint: LabelValue(endpoint), status }).inc();
    }

    fn audit_written(&self) {
        self.audit.written.inc();
    }

    fn audit_failed(&self, sink: &'static str) {
        self.audit.failed.get_or_create(&BySink { sink: LabelValue(sink) }).inc();
    }

    fn audit_lost(&self) {
        self.audit.lost.inc();
    }

    fn audit_suppressed(&self) {
        self.audit.suppressed.inc();
    }

    fn add_http_connections(&self, delta: i64) {
        self.http.connections.inc_by(delta);
    }

    fn http_connection_refused(&self, reason: &'static str) {
        self.http.connections_refused.get_or_create(&ByReason { reason: LabelValue(reason) }).inc();
    }

    fn http_connection_ended(&self, reason: &'static str) {
        self.http.connections_ended.get_or_create(&ByReason { reason: LabelValue(reason) }).inc();
    }
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
