//! The metrics by subject, with their names and help texts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quorate_proto::seal::DropReason;

use super::labels::{
    ByDirection, ByEndpointAndStatus, ByKind, ByNotifyAndOutcome, ByOutcome, ByPath, ByReason, BySink, ByState,
    ByStatus, ByTask, ByTaskAndOutcome, LabelValue, Outcome, RunSeconds,
};
use crate::udp_queue;

/// Reasons for rejecting a control connection: per-address rate limit, no free slot, authentication timeout, and too
/// many member connections.
pub const CONNECTION_REJECTION_REASONS: [&str; 4] = ["rate", "full", "unproven", "members"];

/// The members and the failure detector.
#[derive(Debug, Default)]
pub(super) struct MembershipMetrics {
    pub(super) members: Family<ByState, Gauge>,
    pub(super) suspicions: Counter,
    pub(super) refutations: Counter,
    pub(super) renewals: Counter,
    pub(super) foca_errors: Family<ByKind, Counter>,
    pub(super) health_score: Gauge,
    pub(super) timer_lateness: Gauge<f64, AtomicU64>,
}

impl MembershipMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "members",
            "Members by gossip state, this agent included; a removed or replaced member that is down counts as left",
            metrics.members.clone(),
        );
        registry.register("suspicions", "Times this agent saw a member become suspect", metrics.suspicions.clone());
        registry.register("refutations", "Suspicions that were refuted", metrics.refutations.clone());
        registry.register(
            "identity_renewals",
            "Times this agent had to renew its gossip identity",
            metrics.renewals.clone(),
        );
        registry.register("gossip_errors", "Gossip library errors, by kind", metrics.foca_errors.clone());
        registry.register(
            "gossip_health_score",
            "Local health score, a self-measured indicator of slowness: 0 is healthy, 8 is the worst",
            metrics.health_score.clone(),
        );
        registry.register("timer_lateness_max_seconds", "Maximum timer delay", metrics.timer_lateness.clone());
        metrics
    }
}

/// Elections and the lease.
#[derive(Debug, Default)]
pub(super) struct LeadershipMetrics {
    pub(super) is_leader: Gauge,
    pub(super) quorum_held: Gauge,
    pub(super) failure_tolerance: Gauge,
    pub(super) tolerance_when_healthy: Gauge,
    pub(super) health: Family<ByStatus, Gauge>,
    pub(super) health_problems: Family<ByKind, Gauge>,
    pub(super) replication_faults: Family<ByPath, Gauge>,
    /// The faults that `replication_faults` shows.
    pub(super) exported_faults: Mutex<Vec<ByPath>>,
    pub(super) cluster_version: Gauge,
    pub(super) older_agents: Gauge,
    pub(super) epoch: Gauge<u64, AtomicU64>,
    pub(super) lease_remaining: Gauge<f64, AtomicU64>,
    /// When the lease ends, on `CLOCK_BOOTTIME`.
    pub(super) lease_expiry: Mutex<Option<Duration>>,
    pub(super) elections: Counter,
}

impl LeadershipMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("is_leader", "1 while this agent has a valid lease", metrics.is_leader.clone());
        registry.register(
            "quorum_held",
            "1 while this agent is the leader or knows of a leader with a valid lease",
            metrics.quorum_held.clone(),
        );
        registry.register(
            "failure_tolerance",
            "How many machines, whichever they are, can fail while tasks keep running",
            metrics.failure_tolerance.clone(),
        );
        registry.register(
            "failure_tolerance_when_healthy",
            "The failure tolerance that the same voters have without problems",
            metrics.tolerance_when_healthy.clone(),
        );
        registry.register("cluster_health", "1 for the cluster's current health status", metrics.health.clone());
        registry.register(
            "cluster_health_problems",
            "Problems that degrade the cluster's health, by kind",
            metrics.health_problems.clone(),
        );
        registry.register(
            "replication_fault",
            "1 while a live member, at this gossip address, cannot replicate with a peer",
            metrics.replication_faults.clone(),
        );
        registry.register("cluster_version", "Active cluster version", metrics.cluster_version.clone());
        registry.register(
            "older_agents",
            "Voters and live members that support a lower cluster version than this binary",
            metrics.older_agents.clone(),
        );
        registry.register("epoch", "Highest epoch seen", metrics.epoch.clone());
        registry.register(
            "lease_remaining_seconds",
            "Time remaining on this agent's lease, or 0 without a lease",
            metrics.lease_remaining.clone(),
        );
        registry.register("elections", "Elections started by this agent", metrics.elections.clone());
        metrics
    }
}

/// Datagrams and control connections between agents.
#[derive(Debug, Default)]
pub(super) struct TrafficMetrics {
    pub(super) packets: Family<ByDirection, Counter>,
    pub(super) bytes: Family<ByDirection, Counter>,
    pub(super) dropped: Family<ByReason, Counter>,
    /// The address of the gossip socket.
    pub(super) gossip_addr: Mutex<Option<SocketAddr>>,
    queue_drops: Counter,
    pub(super) connections_refused: Family<ByReason, Counter>,
    pub(super) implausible_messages: Family<ByReason, Counter>,
}

impl TrafficMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("packets", "Datagrams by direction", metrics.packets.clone());
        registry.register("packet_bytes", "Datagram bytes by direction", metrics.bytes.clone());
        registry.register("packets_dropped", "Datagrams dropped, by reason", metrics.dropped.clone());
        registry.register(
            "packets_dropped_by_kernel",
            "Datagrams dropped because the gossip socket's receive queue was full",
            metrics.queue_drops.clone(),
        );
        registry.register(
            "control_connections_refused",
            "Control connections rejected, by reason",
            metrics.connections_refused.clone(),
        );
        registry.register(
            "messages_refused",
            "Messages rejected for an implausible numeric value, by kind of value",
            metrics.implausible_messages.clone(),
        );
        for reason in DropReason::ALL {
            drop(metrics.dropped.get_or_create(&ByReason { reason: LabelValue(reason.as_str()) }));
        }
        for reason in CONNECTION_REJECTION_REASONS {
            drop(metrics.connections_refused.get_or_create(&ByReason { reason: LabelValue(reason) }));
        }
        metrics
    }

    /// Reads how many datagrams the kernel has dropped.
    pub(super) fn refresh_queue_drops(&self) {
        let bind_addr = *self.gossip_addr.lock();
        if let Some(dropped) = bind_addr.and_then(udp_queue::drop_count) {
            self.queue_drops.inner().store(dropped, std::sync::atomic::Ordering::Relaxed);
        }
    }
}

/// The replicated store and its disk.
#[derive(Debug)]
pub(super) struct StoreMetrics {
    pub(super) keys: Family<ByState, Gauge>,
    pub(super) commit_seconds: Histogram,
}

impl StoreMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            keys: Family::default(),
            // Buckets range from a write that only reaches the page cache to one on a degraded disk.
            commit_seconds: Histogram::new([0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0]),
        };
        registry.register(
            "store_keys",
            "Keys in the replicated store, by state; deleted keys are garbage-collected later",
            metrics.keys.clone(),
        );
        registry.register(
            "store_commit_duration_seconds",
            "Duration of durable writes",
            metrics.commit_seconds.clone(),
        );
        metrics
    }
}

/// Runs, by task.
#[derive(Debug)]
pub(super) struct RunMetrics {
    /// Tasks that have their own series.
    tasks: Mutex<BTreeSet<String>>,
    pub(super) started: Family<ByTask, Counter>,
    pub(super) finished: Family<ByTaskAndOutcome, Counter>,
    pub(super) seconds: Family<ByTask, Histogram, RunSeconds>,
    pub(super) time_to_sync: Histogram,
}

impl RunMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            tasks: Mutex::default(),
            started: Family::default(),
            finished: Family::default(),
            seconds: Family::new_with_constructor(RunSeconds),
            time_to_sync: Histogram::new([
                1.0, 2.5, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 3_600.0, 86_400.0,
            ]),
        };
        registry.register("runs_started", "Runs started, by task", metrics.started.clone());
        registry.register("runs_finished", "Runs finished, by task and outcome", metrics.finished.clone());
        registry.register("run_duration_seconds", "Run duration, by task", metrics.seconds.clone());
        let help = "Time from a change or scheduled time to the end of the successful run that applied it";
        registry.register("time_to_sync_seconds", help, metrics.time_to_sync.clone());
        metrics
    }

    /// Records that this task has its own series.
    pub(super) fn add_task(&self, task: &str) {
        let mut tasks = self.tasks.lock();
        if !tasks.contains(task) {
            tasks.insert(task.to_owned());
        }
    }

    /// Removes the series of the tasks that no longer exist.
    pub(super) fn retain(&self, exists: impl Fn(&String) -> bool) {
        let mut tasks = self.tasks.lock();
        for task in tasks.extract_if(.., |task| !exists(task)) {
            for outcome in Outcome::ALL {
                self.finished.remove(&ByTaskAndOutcome { task: task.clone(), outcome: outcome.label() });
            }
            let label = ByTask { task };
            self.started.remove(&label);
            self.seconds.remove(&label);
        }
    }
}

/// Notifications and spans that this agent sends to other systems.
#[derive(Debug, Default)]
pub(super) struct DeliveryMetrics {
    pub(super) notifications: Family<ByNotifyAndOutcome, Counter>,
    pub(super) trace_spans: Family<ByOutcome, Counter>,
}

impl DeliveryMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "notices",
            "Notification delivery attempts, by notify block and outcome",
            metrics.notifications.clone(),
        );
        registry.register("trace_spans", "Trace spans by outcome", metrics.trace_spans.clone());
        metrics
    }
}

/// Requests and connections of the API.
#[derive(Debug, Default)]
pub(super) struct HttpMetrics {
    pub(super) requests: Family<ByEndpointAndStatus, Counter>,
    pub(super) connections: Gauge,
    pub(super) connections_refused: Family<ByReason, Counter>,
    pub(super) connections_ended: Family<ByReason, Counter>,
}

impl HttpMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("http_requests", "API requests served, by endpoint and status", metrics.requests.clone());
        registry.register("http_connections", "Open API connections", metrics.connections.clone());
        registry.register(
            "http_connections_refused",
            "API connections rejected, by reason",
            metrics.connections_refused.clone(),
        );
        registry.register(
            "http_connections_ended",
            "Connections that the agent closed, by reason",
            metrics.connections_ended.clone(),
        );
        metrics
    }
}

/// Lines of the audit trail.
#[derive(Debug, Default)]
pub(super) struct AuditMetrics {
    pub(super) written: Counter,
    pub(super) failed: Family<BySink, Counter>,
    pub(super) lost: Counter,
    pub(super) suppressed: Counter,
}

impl AuditMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("audit_lines", "Audit trail lines written", metrics.written.clone());
        registry.register(
            "audit_sink_failures",
            "Audit trail lines that a sink failed to write",
            metrics.failed.clone(),
        );
        registry.register("audit_lines_lost", "Audit trail lines lost", metrics.lost.clone());
        registry.register(
            "audit_refusals_counted",
            "Rejected requests omitted from the audit trail because their address exceeded the rate limit",
            metrics.suppressed.clone(),
        );
        metrics
    }
}
