//! The problems that one agent reports about itself.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use quorate_core::time;

use super::format_names;
use crate::bodies::{AttentionKind, Cluster, MemberHealthBody, ProblemBody, Severity, Subject};

/// How long before expiry a certificate is listed. A short-lived one degrades the cluster's health only later.
const CERTIFICATE_WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(14 * 24);
/// The highest health score that a single late probe can cause.
const HEALTH_SCORE_NORMAL: u8 = 2;

fn of<'a>(cluster: &'a Cluster, id: &str) -> Option<&'a MemberHealthBody> {
    cluster.details.as_ref()?.vitals.get(id)
}

/// Returns the reasons why an agent cannot do some work.
pub(super) fn work_problems(cluster: &Cluster, id: &str) -> Vec<ProblemBody> {
    let mut problems = Vec::from_iter(not_ready(cluster, id));
    if let Some(health) = of(cluster, id) {
        problems.extend(host_problems(id, health));
        problems.extend(standby_problems(id, health));
    }
    problems
}

fn not_ready(cluster: &Cluster, id: &str) -> Option<ProblemBody> {
    // Without a leader no agent is ready, and `no-leader` reports why.
    let has_leader = cluster.leader.is_some();
    let reason = if id == cluster.observed_by {
        cluster.details.as_ref()?.not_ready.as_ref().filter(|reason| has_leader || **reason != cluster.reason)?
    } else {
        of(cluster, id)?.not_ready.as_ref().filter(|_| has_leader)?
    };
    Some(ProblemBody::warning(AttentionKind::NotReady, Subject::agent(id), format!("{id} is not ready: {reason}")))
}

/// Returns the problems that must be fixed on an agent's host.
fn host_problems(id: &str, health: &MemberHealthBody) -> Vec<ProblemBody> {
    let mut problems = Vec::new();
    for (check, error) in &health.cannot_work {
        // Consul's own errors, such as "Unexpected response code: 403", do not identify their source.
        let source = if check == "consul" && !error.contains("Consul") { "Consul check failed: " } else { "" };
        let message = format!("{source}{}", super::with_limit_advice(error, health.limit_advice.get(check)));
        problems.push(if health.only_pool_sources_fail {
            ProblemBody::warning(
                AttentionKind::CannotWork,
                Subject::agent(id),
                format!("{id} cannot read a pool source: {message}"),
            )
        } else {
            ProblemBody::critical(
                AttentionKind::CannotWork,
                Subject::agent(id),
                format!("{id} cannot run tasks: {message}"),
            )
        });
    }
    if !health.terraform_too_old_for.is_empty() {
        let binary = health.terraform.as_deref().unwrap_or("Terraform");
        let tasks = format_names(&health.terraform_too_old_for);
        let text = format!("{binary} on {id} is too old for the stored state of: {tasks}; upgrade it on that agent");
        problems.push(ProblemBody::critical(AttentionKind::TerraformTooOld, Subject::agent(id), text));
    }
    problems
}

/// Returns the problems on an agent's host that block no work.
pub(super) fn host_warnings(id: &str, health: &MemberHealthBody) -> Vec<ProblemBody> {
    let mut problems = Vec::new();
    if let Some(warning) = &health.registration_warning {
        problems.push(ProblemBody::warning(
            AttentionKind::Registration,
            Subject::agent(id),
            format!("{id} is healthy, but {warning}"),
        ));
    }
    if health.slow_disk {
        let text =
            format!("{id} has a slow disk, so runs and elections take longer: check the storage of its `data_dir`");
        problems.push(ProblemBody::warning(AttentionKind::SlowDisk, Subject::agent(id), text));
    }
    if health.health_score > HEALTH_SCORE_NORMAL {
        let text = format!("{id} is running slowly: its host or network is overloaded");
        problems.push(ProblemBody::warning(AttentionKind::Slow, Subject::agent(id), text));
    }
    problems
}

/// Reports each reason why an agent could not download and initialize tasks in advance.
fn standby_problems(id: &str, health: &MemberHealthBody) -> Vec<ProblemBody> {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (task, reason) in health.standby.iter().flat_map(|standby| &standby.reasons) {
        by_reason.entry(reason).or_default().push(task);
    }
    let texts =
        by_reason.iter().map(|(reason, tasks)| format!("{id} is not ready for {}: {reason}", format_names(tasks)));
    texts.map(|text| ProblemBody::warning(AttentionKind::NotPrepared, Subject::agent(id), text)).collect()
}

pub(super) fn certificate_problem(cluster: &Cluster, id: &str, now: Timestamp) -> Option<ProblemBody> {
    let expires_at = time::parse(of(cluster, id)?.certificate_expiry.as_deref()?)?;
    if expires_at - now >= CERTIFICATE_WARNING_PERIOD {
        return None;
    }
    let (severity, verb) =
        if expires_at <= now { (Severity::Critical, "expired") } else { (Severity::Warning, "expires") };
    let text = format!(
        "the certificate of {id} {verb} on {}. Issue a new one from your CA, and copy it to {id}; no restart is needed",
        expires_at.strftime("%Y-%m-%d at %H:%M UTC")
    );
    let problem = ProblemBody {
        severity: severity.into(),
        ..ProblemBody::warning(AttentionKind::Certificate, Subject::agent(id), text)
    };
    Some(problem.with_step("If `config init` generated it", "quorate config init -out DIR -renew"))
}
