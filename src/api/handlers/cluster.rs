//! Cluster status, which every agent serves from its own view even without a leader, and leadership transfer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use quorate_agent::handle::{ClusterSnapshot, PastLeader, Request};
use quorate_agent::member_health::MemberHealth;
use quorate_agent::snapshot::current_reason;
use quorate_cluster::autopilot::faults;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::member::MemberState;
use quorate_cluster::version::{ClusterVersion, NEWEST};
use quorate_cluster::view::{ConsulWitnessView, MemberView, View};
use quorate_core::access::{AnonymousPolicy, RequiredPermission, Role, Scope};
use quorate_core::definition::duration;
use quorate_core::health::HealthStatus;
use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};

use super::access::visible_check_errors;
use super::call::{AgentContext, Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::{form_pairs, parse_number};
use super::time::{rfc3339, rfc3339_of_seconds};
use crate::bodies::{
    AccessBody, Cluster, ClusterVersionBody, Details, LeadershipBody, Member, MemberHealthBody, Quorum,
    ReplicationFaultBody, StandbyBody, SteppedDown, TransferAccepted, WitnessBody,
};
use crate::{ApiContext, limits};

/// `GET /v1/status/cluster`: 405 without high availability, as in CTS.
pub(crate) async fn status(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    if !context.api.handle.snapshots.cluster.borrow().high_availability {
        let text = "this endpoint is only available with high availability configured";
        return Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let required = call.query_param("require");
    if let Some(value) = required.as_ref().filter(|value| *value != HealthStatus::Healthy.as_str()) {
        return Err(ApiError::invalid(format!("require must be \"healthy\", not {value:?}")));
    }
    let snapshot = poll(context.api, call).await?;
    let render = || json(StatusCode::OK, &cluster_body(&snapshot, &context.api.service_name, call.request_id));
    let mut response = context.api.cluster_status.respond(&snapshot, call.request_id, render);
    if required.is_some() && snapshot.health.status != HealthStatus::Healthy {
        response.status = StatusCode::SERVICE_UNAVAILABLE.as_u16();
    }
    Ok(response)
}

/// `GET /v1/cluster`: the cluster status with details. Also works on a standalone agent.
pub(crate) async fn overview(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    let snapshot = poll(context.api, call).await?;
    let is_full = form_pairs(call.query).iter().any(|(key, value)| key == "full" && value == "true");
    Ok(json(StatusCode::OK, &detailed_status(context.api, &snapshot, call, is_full).await))
}

/// Builds the detailed cluster status. With `is_full`, also queries the members' health.
pub(super) async fn detailed_status(
    context: &ApiContext,
    snapshot: &ClusterSnapshot,
    call: &Call<'_>,
    is_full: bool,
) -> Cluster {
    let mut details = details(context, snapshot);
    add_leader_record(context, snapshot, &mut details).await;
    details.leader_why = current_reason(&details.leader_why, &snapshot.view);
    if is_full {
        add_health_and_history(context, snapshot, call, &mut details).await;
    }
    let mut response =
        Cluster { details: Some(details), ..cluster_body(snapshot, &context.service_name, call.request_id) };
    if context.insecure {
        response.alarms.push(format!(
            "anyone who can reach the API of {} can run and change everything: it is not restricted to \
             loopback and requires no credentials (insecure = true)",
            snapshot.view.observer
        ));
    }
    response
}

/// Returns the cluster snapshot, after waiting if the request is a long poll.
async fn poll(context: &ApiContext, call: &Call<'_>) -> ApiResult<Arc<ClusterSnapshot>> {
    let poll = LongPoll::parse(call.query)?;
    let Some(LongPoll { index, wait }) = poll else { return Ok(context.handle.cluster()) };
    Ok(tokio::select! {
        snapshot = context.handle.cluster_after(index, wait) => snapshot,
        () = context.shutdown.cancelled() => context.handle.cluster(),
    })
}

/// The parameters of a long poll.
#[derive(Debug, PartialEq, Eq)]
struct LongPoll {
    index: u64,
    wait: Duration,
}

impl LongPoll {
    /// Returns `None` if the request is not a long poll. As in Consul, `wait` has no effect without `index`.
    fn parse(query: &str) -> ApiResult<Option<Self>> {
        let (mut index, mut wait) = (None, limits::WAIT_DEFAULT);
        for (key, value) in form_pairs(query) {
            match key.as_str() {
                "index" => index = Some(parse_number("index", &value)?),
                "wait" => {
                    wait = duration::parse(&value).map_err(|_| {
                        ApiError::invalid(format!("wait must be a duration such as 30s or 1m30s, not {value:?}"))
                    })?;
                }
                _ => {}
            }
        }
        Ok(index.map(|index| Self { index, wait: wait.min(limits::WAIT_MAX) }))
    }
}

fn details(context: &ApiContext, snapshot: &ClusterSnapshot) -> Details {
    let rules = context.handle.authorizer.rules();
    let lease_left = context.handle.metrics.lease_remaining().filter(|_| snapshot.is_leader);
    Details {
        high_availability: snapshot.high_availability,
        formed: snapshot.view.formed,
        leading: snapshot.is_leader,
        leader_since: snapshot.leader_since.map(rfc3339),
        leader_why: snapshot.leader_reason.clone(),
        lease_left_ms: lease_left.map(|remaining| u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)),
        leaderships: snapshot.past_leaders.iter().map(leadership_body).collect(),
        leaderships_kept: false,
        vitals: BTreeMap::new(),
        vitals_age_ms: None,
        not_ready: context.handle.health().not_ready_reason,
        access: AccessBody {
            enabled: rules.is_some(),
            anonymous: rules.map_or(AnonymousPolicy::Write, |rules| rules.default).into(),
            insecure: context.insecure,
        },
        state_encrypted: snapshot.encrypted_at_rest,
        losses_survived: snapshot.view.has_voters().then(|| snapshot.health.failure_tolerance()),
        losses_survived_after_leave: snapshot.health.tolerance_after_leave,
        replication_faults: replication_faults(&snapshot.view),
        witness: snapshot.view.consul_witness.as_ref().map(witness_body),
        cluster_version: (snapshot.view.formed && snapshot.view.no_data_advice.is_none())
            .then(|| cluster_version(&snapshot.view.version)),
    }
}

fn replication_faults(view: &View) -> Vec<ReplicationFaultBody> {
    let bodies = faults::describe(view).into_iter().map(|(member, cause, text)| ReplicationFaultBody {
        member: member.to_string(),
        address: view.member(member).map_or_default(|it| it.gossip_addr.to_string()),
        protocol: cause.as_str().to_owned(),
        text,
    });
    bodies.collect()
}

fn cluster_version(version: &ClusterVersion) -> ClusterVersionBody {
    ClusterVersionBody {
        version: version.number,
        newest: NEWEST,
        held_by: version.blocking_agents().filter(|_| version.number < NEWEST).map(ToString::to_string).collect(),
        too_old: version.outdated_agents().map(ToString::to_string).collect(),
    }
}

fn witness_body(consul_witness: &ConsulWitnessView) -> WitnessBody {
    let names = consul_witness.listed_voters.iter().map(ToString::to_string).collect();
    WitnessBody { names, alone: consul_witness.is_solo, error: consul_witness.last_error.clone() }
}

/// Uses the leader's own record of when and why it was elected. This agent may have learned of the election later, for
/// example after a partition.
async fn add_leader_record(context: &ApiContext, snapshot: &ClusterSnapshot, details: &mut Details) {
    let (Some(service), Some(leader)) = (&context.handle.member_health, &snapshot.view.leader) else { return };
    if let Some(term) = service.stored_term(leader, snapshot.view.epoch).await {
        details.leader_since = Some(rfc3339(term.started_at));
        details.leader_why = term.election_reason;
    }
}

/// Adds member health and the stored leadership history.
async fn add_health_and_history(
    context: &ApiContext,
    snapshot: &ClusterSnapshot,
    call: &Call<'_>,
    details: &mut Details,
) {
    let Some(service) = &context.handle.member_health else { return };
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (member_health, past_leaders) = tokio::join!(service.all(), service.past_leaders(&snapshot.past_leaders));
    let roles = context.handle.authorizer.admit(call.caller).map_or_default(|(_, roles)| roles);
    let is_visible = |task: &&String| roles.allows_task(Role::Read, task);
    let reads_all_tasks = roles.allows(&RequiredPermission::new(Role::Read, Scope::Global));
    let health_body = |health: &MemberHealth| MemberHealthBody {
        health_score: health.health_score,
        lease_left_ms: health.lease_left_ms,
        not_ready: health.not_ready.clone(),
        timezone: health.timezone.clone(),
        utc_offsets: health.utc_offsets.clone(),
        certificate_expiry: health.certificate_expiry.map(rfc3339_of_seconds),
        registration_warning: health.registration_warning.clone(),
        slow_disk: health.slow_disk,
        commit: health.commit.clone(),
        notify: health.notify.clone(),
        reload_failed_at: health.config.failed_reload.as_ref().map(|failure| rfc3339_of_seconds(failure.at)),
        // A file may be named after a task.
        config_check_command: match &health.config.failed_reload {
            Some(failure) if reads_all_tasks => Some(failure.check_command.clone()),
            _ => None,
        },
        needs_restart: health.config.needs_restart.clone(),
        blocks: health.config.blocks.iter().map(|(block, digest)| (block.clone(), String::from(*digest))).collect_map(),
        missing_blocks: health
            .missing_blocks
            .iter()
            .flatten()
            .map(|(task, blocks)| (task.to_string(), blocks.clone()))
            .filter(|(task, _)| is_visible(&task))
            .collect_map(),
        differing_copies: health.health_report.differing.iter().filter(is_visible).cloned().collect(),
        terraform: health.health_report.terraform.clone(),
        terraform_too_old_for: health.health_report.too_old_for.iter().filter(is_visible).cloned().collect(),
        cannot_work: visible_check_errors(health, &roles),
        limit_advice: limit_advice(health),
        only_pool_sources_fail: health.blocked.is_only_missing_sites(),
        standby: health.standby.as_ref().map(|report| StandbyBody::from_report(report, |task| is_visible(&task))),
    };
    details.vitals =
        member_health.members.iter().map(|(id, health)| (id.to_string(), health_body(health))).collect_map();
    details.vitals_age_ms = Some(millis(member_health.age));
    details.leaderships = past_leaders.iter().map(leadership_body).collect();
    details.leaderships_kept = true;
}

fn leadership_body(term: &PastLeader) -> LeadershipBody {
    LeadershipBody {
        leader: term.leader.to_string(),
        epoch: term.epoch.0,
        from: rfc3339(term.started_at),
        until: term.ended_at.map(rfc3339),
        why: term.election_reason.clone(),
        end: term.end_reason.clone(),
    }
}

/// Builds the cluster status. All members are assumed to register in Consul under the same `service_name`.
fn cluster_body(snapshot: &ClusterSnapshot, service_name: &str, request_id: &str) -> Cluster {
    let view = &snapshot.view;
    Cluster {
        cluster_name: view.name.clone(),
        members: view.members.iter().map(|member| member_body(snapshot, member, service_name)).collect(),
        leader: view.leader.as_ref().map(ToString::to_string),
        epoch: view.epoch.0,
        quorum: Quorum {
            mode: view.mode.into(),
            voters: view.voters,
            alive: view.voters_alive,
            needed: view.quorum_size,
            held: view.has_live_lease,
        },
        observed_by: view.observer.to_string(),
        index: view.index,
        request_id: request_id.to_owned(),
        reason: view.reason.to_string(),
        reason_clauses: view.reason.clauses().iter().cloned().map(Into::into).collect(),
        alarms: view.alarms.clone(),
        health: snapshot.health.as_ref().into(),
        details: None,
    }
}

fn limit_advice(health: &MemberHealth) -> BTreeMap<String, String> {
    let limits = health.limits();
    let advice = |check: &String| limits.get(check).map_or_default(|limit| limit.advice().to_owned());
    health.failed_checks.keys().map(|check| (check.clone(), advice(check))).collect_map()
}

fn member_body(snapshot: &ClusterSnapshot, member: &MemberView, service_name: &str) -> Member {
    // Port 0 means a Unix socket, which only its own machine can reach, or that the address is unknown.
    let format_addr = |addr: SocketAddr| if addr.port() == 0 { String::new() } else { addr.to_string() };
    Member {
        id: member.id.to_string(),
        service_name: service_name.to_owned(),
        address: member.address.clone(),
        healthy: member.state == MemberState::Alive,
        leader: member.leader,
        state: member.state.into(),
        voter: member.voter,
        incarnation: member.incarnation,
        gossip_address: format_addr(member.gossip_addr),
        api_address: format_addr(member.api_addr),
        version: match member.software {
            (0, 0, 0) => String::new(),
            (major, minor, patch) => format!("{major}.{minor}.{patch}"),
        },
        state_since: snapshot.member_state_since.get(&member.id).copied().map(rfc3339),
        role: match member.role {
            AgentRole::Agent => String::new(),
            AgentRole::Witness => member.role.as_str().to_owned(),
        },
    }
}

/// `POST /v1/cluster/step-down`.
pub(crate) async fn step_down(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let leader = context.cluster.view.observer.to_string();
    if let Some(shown) = call.query_param("leader").filter(|shown| *shown != leader) {
        return Err(ApiError::conflict(format!(
            "the leader has changed from {shown} to {leader}, which did not step down"
        )));
    }
    let successor = context.handle.request::<Option<MemberId>>(Request::StepDown).await;
    let successor = successor.map_err(|error| ApiError::from_rejection(StatusCode::CONFLICT, error))?;
    let successor = successor.map(|id| id.to_string());
    Ok(json(StatusCode::OK, &SteppedDown { former: leader, successor, request_id: call.id() }))
}

/// `POST /v1/cluster/transfer-leadership`.
pub(crate) async fn transfer_leadership(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let successor = super::members::parse_request(call.body)?;
    let response = context.handle.request::<Epoch>(Request::TransferTo(successor.clone())).await;
    let epoch = response.map_err(|error| ApiError::from_rejection(StatusCode::CONFLICT, error))?;
    let body = TransferAccepted {
        former: context.cluster.view.observer.to_string(),
        successor: successor.to_string(),
        epoch: epoch.0,
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_poll_is_bounded() {
        let wait = |query| LongPoll::parse(query).unwrap().map(|poll| (poll.index, poll.wait.as_secs()));
        assert_eq!(wait(""), None);
        assert_eq!(wait("wait=30s"), None);
        assert_eq!(wait("index=7"), Some((7, 300)));
        assert_eq!(wait("index=7&wait=30s"), Some((7, 30)));
        assert_eq!(wait("index=7&wait=9h"), Some((7, 600)));
    }

    #[test]
    fn a_bad_long_poll_is_explained() {
        for query in ["index=x", "index=-1", "index=1&wait=30", "wait=soon"] {
            assert!(LongPoll::parse(query).is_err(), "{query}");
        }
    }
}
