//! Collects member health on demand, because gossip does not carry it.
//!
//! Only a member itself knows its health score (Lifeguard's local health) and remaining lease. Members are queried
//! concurrently over the control connections. Responses are cached for [`CACHE_TTL`], so additional readers cost
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::clock;
use quorate_cluster::View;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::member::MemberState;
use quorate_cluster::view::MemberView;
use quorate_core::definition::Limit;
use quorate_core::health::{
    BlockedTasks, CheckFailures, ConfigReport, Drawbacks, Eligibility, EligibilityReport, MemberReport, Outages,
    PolledMember, StandbyReport,
};
use quorate_core::task::TaskName;
use quorate_core::version_13;
use quorate_peer::api_request::{ApiRequest, ApiResponse};
use quorate_peer::control::Control;
use quorate_peer::replica::Replica;
use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};
use quorate_report::health::Health;
use quorate_report::metrics::text::MetricsText;
use quorate_run::revisions::LocalFilesReport;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use super::epochs;
use super::past_leader::PastLeader;

/// Path for querying an agent's health. Served only on the control connection.
pub const PATH: &str = "/internal/vitals";
/// Path for asking an agent whether it has a command's program. Served only on the control connection.
pub const PROGRAM_PATH: &str = "/internal/program";
/// Timeout for querying a member. A UI page waits for the slowest one.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the leader's periodic eligibility queries, and for its queries about a program.
const ELIGIBILITY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How many of the members that neither vote nor execute runs the leader polls at a time.
const LEARNERS_PER_ROUND: usize = 8;
/// How long responses are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The health that an agent reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    /// Lifeguard's local health: 0 is good, 8 the worst.
    pub health_score: u8,
    /// The remaining lease in milliseconds. Absent unless the agent is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_left_ms: Option<u64>,
    /// Why the agent is not ready. Absent if it is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<String>,
    /// The name of its local time zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The offsets of that zone in each month, in seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub utc_offsets: Vec<i32>,
    /// The API certificate's expiry, in Unix seconds. Absent without a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expiry: Option<i64>,
    /// A problem with the agent's Consul service registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registration_warning: Option<String>,
    /// Whether the agent's disk finishes its writes, but slowly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slow_disk: bool,
    /// The binary's commit. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The status of the agent's local task files and Terraform binary.
    #[serde(default)]
    #[serde(rename = "survey")]
    pub health_report: LocalFilesReport,
    /// Whether the agent is eligible to be the leader.
    #[serde(default)]
    #[serde(rename = "ability")]
    pub eligibility: Eligibility,
    /// The tasks whose requirements the agent does not meet.
    #[serde(default)]
    pub blocked: BlockedTasks,
    /// The targets and windows that the agent is missing, by task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_blocks: Option<BTreeMap<TaskName, Vec<String>>>,
    /// What the agent's latest checks could not use.
    #[serde(default)]
    pub outages: Outages,
    /// The errors of failed dependency checks, by check name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "cannot_work")]
    pub failed_checks: BTreeMap<String, String>,
    /// The limits that made some of those checks fail. Absent below version 14: see [`Self::limits`].
    #[serde(default)]
    pub limits: Option<BTreeMap<String, Limit>>,
    /// The tasks prepared for standby. Absent if the agent prepares none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyReport>,
    /// The agent's contribution to the cluster's health.
    #[serde(default)]
    pub report: MemberReport,
    /// Whether a `/readyz` check fails.
    #[serde(default)]
    pub fails_readiness: bool,
    /// The names of the agent's `notify` blocks.
    #[serde(default)]
    pub notify: Option<Vec<String>>,
    /// What the agent has loaded from its configuration files.
    #[serde(default)]
    pub config: ConfigReport,
}

impl MemberHealth {
    /// Returns the limits that made checks fail, by check name.
    pub fn limits(&self) -> BTreeMap<String, Limit> {
        self.limits.clone().unwrap_or_else(|| version_13::limits(&self.failed_checks))
    }

    /// Returns what the leader needs from a member's response.
    fn into_polled(self, role: AgentRole) -> PolledMember {
        let failures = CheckFailures::new(self.failed_checks.keys().map(String::as_str), &self.limits());
        let Self { eligibility, blocked, report, fails_readiness, slow_disk, .. } = self;
        let drawbacks = Drawbacks { has_slow_disk: slow_disk, ..Drawbacks::default() };
        let outages = report.shortfalls.is_some().then_some(self.outages);
        let eligibility = (role == AgentRole::Agent).then_some(EligibilityReport {
            eligibility,
            blocked,
            missing_blocks: self.missing_blocks.map(|blocks| blocks.into_keys().collect_set()),
            failures,
            drawbacks,
            outages,
        });
        PolledMember { eligibility, report, is_ready: !fails_readiness }
    }
}

/// The health of all members that responded, and its age.
#[derive(Debug, Clone, Default)]
pub struct AllMemberHealth {
    /// The reported health, by member.
    pub members: Arc<BTreeMap<MemberId, MemberHealth>>,
    /// Time since the members were queried.
    pub age: Duration,
}

/// The time of the responses, by `Now::mono`, and the responses.
type CachedResponses = (Duration, Arc<BTreeMap<MemberId, MemberHealth>>);

/// Queries other members' health and serves their queries. Each agent has one.
#[derive(Debug)]
pub struct MemberHealthService {
    views: watch::Receiver<Arc<View>>,
    health: watch::Receiver<Health>,
    metrics: Arc<dyn MetricsText>,
    control: Control,
    replica: Replica,
    health_report: watch::Receiver<LocalFilesReport>,
    notify_blocks: Vec<String>,
    registration_warning: watch::Sender<Option<String>>,
    /// The last responses with their time (`Now::mono`). Concurrent requests wait for the same responses.
    cache: Mutex<Option<CachedResponses>>,
}

impl MemberHealthService {
    pub(super) fn new(
        views: watch::Receiver<Arc<View>>,
        health: watch::Receiver<Health>,
        metrics: Arc<dyn MetricsText>,
        control: Control,
        replica: Replica,
        health_report: watch::Receiver<LocalFilesReport>,
        notify_blocks: Vec<String>,
    ) -> Self {
        Self {
            views,
            health,
            metrics,
            control,
            replica,
            health_report,
            notify_blocks,
            registration_warning: watch::Sender::default(),
            cache: Mutex::default(),
        }
    }

    /// Watches the status of this agent's task files and Terraform binary.
    pub(crate) fn watch_files(&self) -> watch::Receiver<LocalFilesReport> {
        self.health_report.clone()
    }

    /// Sets or clears what this agent reports about its service in Consul.
    pub fn set_registration_warning(&self, warning: Option<String>) {
        self.registration_warning.send_replace(warning);
    }

    /// Returns past leaders, oldest first: the stored list combined with those that this agent observed.
    pub async fn past_leaders(&self, observed_terms: &[PastLeader]) -> Vec<PastLeader> {
        epochs::merge_terms(epochs::load_all(&self.replica.committed()).await, observed_terms)
    }

    /// Returns the stored leadership term for an epoch, or `None` if it has not replicated to this agent.
    pub async fn stored_term(&self, leader: &MemberId, epoch: Epoch) -> Option<PastLeader> {
        epochs::load_term(&self.replica.committed(), leader, epoch).await
    }

    fn local_health(&self) -> MemberHealth {
        let lease_remaining = self.metrics.lease_remaining();
        let zone = clock::local_zone();
        let health = self.health.borrow().clone();
        let findings = &health.dependency_checks;
        let failed_checks = findings
            .results()
            .filter_map(|(dependency, error)| Some((dependency.as_str().to_owned(), error?.to_owned())));
        MemberHealth {
            eligibility: findings.eligibility(health.not_ready_reason.is_some()),
            blocked: findings.blocked_tasks(),
            missing_blocks: findings.missing_blocks().cloned(),
            outages: findings.outages().clone(),
            failed_checks: failed_checks.collect_map(),
            limits: Some(findings.limits()),
            standby: findings.standby().cloned(),
            timezone: Some(zone.name),
            utc_offsets: zone.offsets,
            health_score: self.metrics.health_score(),
            lease_left_ms: lease_remaining.map(|remaining| u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)),
            not_ready: health.not_ready_reason.clone(),
            report: MemberReport::clone(&health.report),
            fails_readiness: health.failed_checks().next().is_some(),
            notify: Some(self.notify_blocks.clone()),
            config: ConfigReport::clone(&health.config),
            certificate_expiry: self.metrics.api_certificate().map(|validity| validity.not_after),
            registration_warning: self.registration_warning.borrow().clone(),
            slow_disk: self.views.borrow().has_slow_disk,
            commit: quorate_base::build_commit::current().map(str::to_owned),
            health_report: self.health_report.borrow().clone(),
        }
    }

    pub(crate) fn delegates_runs(&self) -> bool {
        self.health.borrow().dependency_checks.delegates_runs()
    }

    /// Collects the reports of this agent, the voters and the executors. Other members take turns, by `round`.
    pub(crate) async fn poll(&self, round: usize) -> BTreeMap<MemberId, PolledMember> {
        let view = self.views.borrow().clone();
        let local_id = &view.observer;
        let delegates_runs = self.delegates_runs();
        let peers = view.members.iter().filter(|it| it.id != *local_id && it.state == MemberState::Alive);
        let (mut polled, learners): (Vec<_>, Vec<_>) = peers.partition(|it| it.voter || delegates_runs);
        let turn = round % learners.len().div_ceil(LEARNERS_PER_ROUND).max(1);
        polled.extend(learners.into_iter().skip(turn * LEARNERS_PER_ROUND).take(LEARNERS_PER_ROUND));
        let query = async |member| Some((member, self.query_member(local_id, member, ELIGIBILITY_TIMEOUT).await?));
        let responses = join_all(polled.into_iter().map(query)).await.into_iter().flatten();
        let all = responses.chain(view.member(local_id).map(|member| (member, self.local_health())));
        all.map(|(member, health)| (member.id.clone(), health.into_polled(member.role))).collect_map()
    }

    /// Returns this agent's response to another agent.
    pub fn respond_to_peer(&self) -> ApiResponse {
        let body = serde_json::to_vec(&self.local_health()).unwrap_or_default();
        ApiResponse { status: 200, content_type: "application/json".to_owned(), body }
    }

    /// Returns the health of every member that responds in time.
    pub async fn all(&self) -> AllMemberHealth {
        let mut cached = self.cache.lock().await;
        let now = clock::now().mono;
        let view = self.views.borrow().clone();
        if let Some((cached_at, members)) = &*cached
            && now.saturating_sub(*cached_at) < CACHE_TTL
            // An operator checks the status right after a reload.
            && members.get(&view.observer).is_some_and(|local| local.config == *self.health.borrow().config)
        {
            return AllMemberHealth { members: members.clone(), age: now.saturating_sub(*cached_at) };
        }
        let peers = view.members.iter().filter(|member| {
            matches!(member.state, MemberState::Alive | MemberState::Suspect) && member.id != view.observer
        });
        let queries = peers.map(async |member| {
            Some((member.id.clone(), self.query_member(&view.observer, member, MEMBER_TIMEOUT).await?))
        });
        let mut members: BTreeMap<MemberId, MemberHealth> = join_all(queries).await.into_iter().flatten().collect_map();
        members.insert(view.observer.clone(), self.local_health());
        let members = Arc::new(members);
        *cached = Some((clock::now().mono, members.clone()));
        AllMemberHealth { members, age: Duration::ZERO }
    }

    /// Asks a member what it is missing to run a command. Returns `None` if it does not respond.
    pub async fn query_program(&self, member: &MemberView, body: Vec<u8>) -> Option<Vec<String>> {
        let request = ApiRequest::from_member(&self.views.borrow().observer, "POST", PROGRAM_PATH, body);
        let response = self.control.request(member.gossip_addr, request, ELIGIBILITY_TIMEOUT).await?;
        (response.status == 200).then(|| serde_json::from_slice(&response.body).ok()).flatten()
    }

    /// Queries one member. Returns `None` if it does not respond.
    async fn query_member(&self, local_id: &MemberId, member: &MemberView, timeout: Duration) -> Option<MemberHealth> {
        let request = ApiRequest::from_member(local_id, "GET", PATH, Vec::new());
        let response = self.control.request(member.gossip_addr, request, timeout).await?;
        (response.status == 200).then(|| serde_json::from_slice(&response.body).ok()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_text_makes_a_limit_only_if_the_member_reports_no_limits() {
        let hit_limit = |error: &str, limits| {
            let sent = serde_json::json!({"health_score": 0, "cannot_work": {"consul": error}, "limits": limits});
            let health: MemberHealth = serde_json::from_value(sent).unwrap();
            health.into_polled(AgentRole::Agent).eligibility.unwrap().failures.hit_limit
        };
        let reset = "cannot reach Consul at c: Connection reset by peer (os error 104)";
        assert!(hit_limit("other words", serde_json::json!({"consul": "connections"})));
        assert!(!hit_limit(reset, serde_json::json!({})));
        assert!(hit_limit(reset, serde_json::Value::Null));
    }
}
