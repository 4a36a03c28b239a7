//! Adds details and advice to the problems in the cluster's health.

use jiff::Timestamp;
use quorate_core::health::ProblemKind;

use super::vitals;
use crate::bodies::{AttentionKind, Cluster, HealthProblemBody, Member, OpenEnum, ProblemBody, Subject};

/// Returns at least one entry for a problem. Without details, that has the verdict's own text.
pub(super) fn explain(problem: &HealthProblemBody, cluster: &Cluster, now: Timestamp) -> Vec<ProblemBody> {
    let subject = problem.member.as_deref().map_or_else(Subject::cluster, Subject::agent);
    let id = subject.name.as_str();
    let warning = |text: String| ProblemBody::warning(OpenEnum::parse(problem.kind.as_str()), subject.clone(), text);
    let absence =
        |text| ProblemBody { since: member(cluster, id).and_then(|it| it.state_since.clone()), ..warning(text) };
    let entries = match problem.kind.known() {
        Some(ProblemKind::NoLeader) => Vec::from_iter(no_leader(cluster)),
        Some(ProblemKind::Down) => {
            let (local, remote) = (address_suffix(cluster, &cluster.observed_by), address_suffix(cluster, id));
            vec![absence(format!("this agent{local} gets no response from {id}{remote}"))]
        }
        Some(ProblemKind::Stopped) => {
            vec![absence(format!(
                "{}. Start it, or run `quorate force-leave {id}` if it is gone for good",
                problem.text
            ))]
        }
        Some(ProblemKind::CannotReplicate) => {
            let faults = cluster.details.iter().flat_map(|details| &details.replication_faults);
            faults.filter(|fault| fault.member == id).map(|fault| warning(fault.text.clone())).collect()
        }
        Some(ProblemKind::CannotWork) => vitals::work_problems(cluster, id),
        Some(ProblemKind::TooOld) => vec![warning(format!(
            "{id} is older than the cluster, so it cannot become the leader or execute runs; upgrade it"
        ))],
        Some(ProblemKind::Witness) => Vec::from_iter(witness_error(cluster).map(|error| {
            warning(format!("Consul is not responding, so losing one agent would stop all tasks: {error}"))
        })),
        Some(ProblemKind::Certificate) => Vec::from_iter(vitals::certificate_problem(cluster, id, now)),
        Some(ProblemKind::MissingVote) | None => Vec::new(),
    };
    if entries.is_empty() { vec![warning(problem.text.clone())] } else { entries }
}

fn no_leader(cluster: &Cluster) -> Option<ProblemBody> {
    let Cluster { quorum, observed_by, .. } = cluster;
    if cluster.leader.is_some() {
        return None;
    }
    let is_bootstrapped = cluster.details.as_ref().is_none_or(|details| details.formed);
    let state = if is_bootstrapped && quorum.alive < quorum.needed { "has lost quorum" } else { "has no known leader" };
    let explanation = cluster.explain_no_leader(|_| false);
    Some(ProblemBody::critical(
        AttentionKind::NoLeader,
        Subject::cluster(),
        format!("{observed_by} {state}: {explanation}"),
    ))
}

fn witness_error(cluster: &Cluster) -> Option<&str> {
    cluster.details.as_ref()?.witness.as_ref()?.error.as_deref()
}

fn member<'a>(cluster: &'a Cluster, id: &str) -> Option<&'a Member> {
    cluster.members.iter().find(|member| member.id == id)
}

fn address_suffix(cluster: &Cluster, id: &str) -> String {
    let address = member(cluster, id).map(|member| &member.gossip_address).filter(|address| !address.is_empty());
    address.map_or_default(|address| format!(" at {address}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::attention::local_problems;

    /// Lists the problems of a cluster whose details report three faults of `a2`.
    fn list(health: &Value) -> Vec<ProblemBody> {
        let cluster = json!({
            "cluster_name": "edge", "members": [], "leader": "a1", "epoch": 1, "health": health,
            "quorum": {"mode": "quorum", "voters": 2, "alive": 2, "needed": 2, "held": true},
            "observed_by": "a1", "index": 1, "request_id": "r",
            "details": {
                "high_availability": true, "formed": true, "leading": true, "leader_why": "", "leaderships": [],
                "access": {"enabled": false, "anonymous": "write", "insecure": false},
                "replication_faults": [{"member": "a2", "address": "", "protocol": "tcp", "text": "details"}],
                "vitals": {"a2": {
                    "health_score": 0, "cannot_work": {"vault": "details"}, "certificate_expiry": "1970-01-02T00:00:00Z",
                }},
            },
        });
        local_problems(&serde_json::from_value(cluster).unwrap(), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn each_health_problem_is_listed_once_with_or_without_details() {
        for kind in ProblemKind::ALL.map(ProblemKind::as_str).into_iter().chain(["of-a-later-release"]) {
            for id in ["a2", "a3"] {
                let problem = json!({"kind": kind, "member": id, "text": "verdict"});
                let found = list(&json!({"status": "degraded", "failure_tolerance": 0, "problems": [problem]}));
                let matching = found.iter().filter(|it| it.kind.as_str() == kind && it.subject.name == id);
                assert_eq!(matching.count(), 1, "{kind} of {id}: {found:?}");
            }
        }
    }

    #[test]
    fn every_kind_of_health_problem_is_an_attention_kind() {
        for kind in ProblemKind::ALL {
            assert!(OpenEnum::<AttentionKind>::parse(kind.as_str()).known().is_some(), "{kind:?}");
        }
    }

    #[test]
    fn only_the_wider_warnings_go_beyond_the_verdict() {
        let problems = list(&json!({"status": "healthy", "failure_tolerance": 0, "problems": []}));
        let kinds: Vec<_> = problems.iter().map(|problem| problem.kind.as_str()).collect();
        assert_eq!(kinds, ["cannot-work", "certificate"]);
    }
}
