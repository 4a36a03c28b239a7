//! Reports how many tasks each agent has downloaded and initialized in advance of a failover.

use std::collections::BTreeMap;

use quorate_api::attention::format_names;
use quorate_api::bodies::{Cluster, MemberHealthBody, StandbyBody};
use quorate_cluster::collections::Collect as _;

/// The reports of the agents that have something to prepare.
pub(super) fn reports_by_agent(cluster: &Cluster) -> BTreeMap<&str, &StandbyBody> {
    let members = cluster.details.iter().flat_map(|details| &details.vitals);
    let reports = members.filter_map(|(id, member)| Some((id.as_str(), member.standby.as_ref()?)));
    reports.filter(|(_, report)| report.total() > 0).collect_map()
}

/// Summarizes standby readiness, such as `a1, a3: ready for 4 of 4 tasks; a2: ready for 3 of 4 tasks`.
pub(super) fn summary(cluster: &Cluster) -> Option<String> {
    let mut agents: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (id, report) in reports_by_agent(cluster) {
        let health = cluster.details.as_ref().and_then(|details| details.vitals.get(id));
        let summary = match health.and_then(not_ready_reason) {
            Some(reason) => format!("{} of {} prepared, but {reason}", report.ready, report.total()),
            None => report.summary(),
        };
        agents.entry(summary).or_default().push(id);
    }
    let summaries: Vec<String> =
        agents.iter().map(|(summary, ids)| format!("{}: {summary}", format_names(ids))).collect();
    (!summaries.is_empty()).then(|| summaries.join("; "))
}

/// Why an agent must not be called ready, however many tasks it has prepared.
fn not_ready_reason(health: &MemberHealthBody) -> Option<&'static str> {
    if !health.cannot_work.is_empty() {
        Some(if health.only_pool_sources_fail { "cannot read a pool source" } else { "cannot run tasks" })
    } else if !health.terraform_too_old_for.is_empty() {
        Some("Terraform is too old")
    } else {
        health.not_ready.as_ref().map(|_| "not ready")
    }
}
