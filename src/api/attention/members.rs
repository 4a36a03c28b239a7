//! Cluster and agent problems.

use std::collections::BTreeMap;

use chrono::{DateTime, TimeDelta, Utc};
use quorate_core::health::ProblemKind;
use quorate_source::limit;

use super::format_names;
use crate::bodies::{
    Cluster, ClusterTaskBody, ClusterTasksBody, DefinitionDiff, Details, Member, MemberHealthBody, ProblemBody,
    Severity, Subject,
};

/// How long before expiry a certificate is listed. A short-lived one degrades the cluster's health only later.
const CERTIFICATE_WARNING_PERIOD: TimeDelta = TimeDelta::days(14);
/// The highest health score that a single late probe can cause.
const HEALTH_SCORE_NORMAL: u8 = 2;

pub(super) fn problems(cluster: &Cluster, now: DateTime<Utc>) -> Vec<ProblemBody> {
    let alarms = cluster.alarms.iter().map(|text| ProblemBody::critical("alarm", Subject::cluster(), text));
    let mut problems: Vec<_> = alarms.chain(no_leader(cluster)).chain(down_members(cluster)).collect();
    let Some(details) = &cluster.details else { return problems };
    if let Some(error) = details.witness.as_ref().and_then(|witness| witness.error.as_ref()) {
        let text = format!("Consul is not responding, so losing one agent would stop all tasks: {error}");
        problems.push(ProblemBody::warning("witness", Subject::cluster(), text));
    }
    for id in details.cluster_version.iter().flat_map(|version| &version.too_old) {
        let text =
            format!("{id} is older than the cluster, so it cannot become the leader or execute runs; upgrade it");
        problems.push(ProblemBody::warning("too-old", Subject::agent(id), text));
    }
    for fault in &details.replication_faults {
        problems.push(ProblemBody::warning("cannot-replicate", Subject::agent(&fault.member), &fault.text));
    }
    problems.extend(dead_voters(cluster));
    problems.extend(not_ready(cluster, details));
    for (id, health) in &details.vitals {
        problems.extend(host_problems(id, health));
        problems.extend(standby_problems(id, health));
        problems.extend(certificate_problem(id, health, now));
    }
    problems.extend(missing_notify_blocks(cluster, details));
    problems.extend(other_health_problems(cluster, &problems));
    problems
}

/// Returns the problems in the cluster's health that are not yet listed with more detail.
fn other_health_problems(cluster: &Cluster, detailed: &[ProblemBody]) -> Vec<ProblemBody> {
    let is_listed = |problem: &ProblemBody| {
        let mut kinds = detailed.iter().filter(|it| it.subject == problem.subject).map(|it| it.kind.as_str());
        kinds.any(|kind| {
            kind == problem.kind
                || problem.kind == "cannot-work" && matches!(kind, "not-prepared" | "not-ready" | "terraform-too-old")
        })
    };
    let problems = cluster.health.iter().flat_map(|health| &health.problems).map(|problem| {
        let subject = problem.member.as_deref().map_or_else(Subject::cluster, Subject::agent);
        let body = ProblemBody::warning(&problem.kind, subject, &problem.text);
        match cluster.members.iter().find(|it| problem.kind == "stopped" && it.id == body.subject.name) {
            Some(member) => ProblemBody {
                text: format!(
                    "{}. Start it, or run `quorate force-leave {}` if it is gone for good",
                    body.text, member.id
                ),
                since: member.state_since.clone(),
                ..body
            },
            None => body,
        }
    });
    problems.filter(|problem| !is_listed(problem)).collect()
}

/// Reports the agents that would not send all notifications as the leader.
fn missing_notify_blocks(cluster: &Cluster, details: &Details) -> Vec<ProblemBody> {
    let blocks_of = |id: &String| details.vitals.get(id)?.notify.as_ref();
    let Some(leader_blocks) = cluster.leader.as_ref().and_then(blocks_of) else { return Vec::new() };
    let problems = cluster.members.iter().filter(|member| !member.is_witness()).filter_map(|member| {
        let (id, blocks) = (&member.id, blocks_of(&member.id)?);
        let missing: Vec<&String> = leader_blocks.iter().filter(|name| !blocks.contains(name)).collect();
        let text = format!(
            "{id} is missing the leader's `notify` blocks {}, so it would not send their notifications as the leader. Add \
             them to its configuration and restart it",
            format_names(&missing)
        );
        (!missing.is_empty()).then(|| ProblemBody::warning("notify-missing", Subject::agent(id), text))
    });
    problems.collect()
}

/// Reports agents whose configured tasks differ from the cluster's definitions.
pub(super) fn differing_files(tasks: &ClusterTasksBody) -> impl Iterator<Item = ProblemBody> {
    tasks.differences.iter().map(|(id, diffs)| {
        let names: Vec<String> = diffs.iter().map(|(task, diff)| format!("{task} {}", diff.as_str())).collect();
        let mut text =
            format!("the configuration files of {id} differ from the active configuration: {}", format_names(&names));
        if *id == tasks.answered_by
            && let Some((task, _)) = diffs.iter().find(|(_, diff)| **diff == DefinitionDiff::OnlyHere)
        {
            text = format!(
                "{text}. Task {task} is not running. To create it, run `quorate reload` on {id}, and if that is not \
                 enough, `quorate task deploy {task}`"
            );
        }
        ProblemBody::warning("files-differ", Subject::agent(id), text)
    })
}

/// Reports agents whose local module files differ from the stored revisions. The advice depends on the tasks.
pub(super) fn differing_modules(cluster: &Cluster, tasks: &[ClusterTaskBody]) -> Vec<ProblemBody> {
    let members = cluster.details.iter().flat_map(|details| &details.vitals);
    members.filter_map(|(id, health)| module_mismatch(id, health, cluster, tasks)).collect()
}

fn no_leader(cluster: &Cluster) -> Option<ProblemBody> {
    let Cluster { quorum, observed_by, reason, .. } = cluster;
    if cluster.leader.is_some() {
        return None;
    }
    let is_bootstrapped = cluster.details.as_ref().is_none_or(|details| details.formed);
    let state = if is_bootstrapped && quorum.alive < quorum.needed { "has lost quorum" } else { "has no known leader" };
    let explanation =
        if reason.is_empty() { "an election is in progress" } else { reason.trim_start_matches("no quorum: ") };
    Some(ProblemBody::critical("no-leader", Subject::cluster(), format!("{observed_by} {state}: {explanation}")))
}

fn down_members(cluster: &Cluster) -> impl Iterator<Item = ProblemBody> {
    let address_suffix = |address: &str| if address.is_empty() { String::new() } else { format!(" at {address}") };
    let local_member = cluster.members.iter().find(|member| member.id == cluster.observed_by);
    let local = local_member.map(|local| address_suffix(&local.gossip_address)).unwrap_or_default();
    let is_down = |member: &&Member| match &cluster.health {
        Some(health) => health.has_problem(ProblemKind::Down, &member.id),
        None => member.state == "down",
    };
    cluster.members.iter().filter(is_down).map(move |member| {
        let text =
            format!("this agent{local} gets no response from {}{}", member.id, address_suffix(&member.gossip_address));
        ProblemBody {
            since: member.state_since.clone(),
            ..ProblemBody::warning("down", Subject::agent(&member.id), text)
        }
    })
}

/// Reports voters that are down or stopped, if removing them would improve failure tolerance.
fn dead_voters(cluster: &Cluster) -> Option<ProblemBody> {
    let stopped_voters = cluster.members.iter().filter(|it| it.voter && matches!(it.state.as_str(), "down" | "left"));
    let stopped_voters: Vec<&str> = stopped_voters.map(|member| member.id.as_str()).collect();
    let remaining_voters = cluster.quorum.voters.saturating_sub(stopped_voters.len());
    if cluster.leader.is_none() || stopped_voters.is_empty() || remaining_voters / 2 + 1 >= cluster.quorum.needed {
        return None;
    }
    let text = format!(
        "voters that are not running lower the failure tolerance: {}. Start them, or remove them if they are gone for good",
        format_names(&stopped_voters)
    );
    let commands: Vec<String> = stopped_voters.iter().map(|id| format!("quorate force-leave {id}")).collect();
    Some(ProblemBody::warning("dead-voters", Subject::cluster(), text).with_command(commands.join(" && ")))
}

fn not_ready(cluster: &Cluster, details: &Details) -> Vec<ProblemBody> {
    let mut reasons = BTreeMap::from([(&cluster.observed_by, details.not_ready.as_ref())]);
    if cluster.leader.is_some() {
        for (id, health) in &details.vitals {
            reasons.entry(id).or_insert(health.not_ready.as_ref());
        }
    } else {
        // Without a leader no agent is ready, and `no-leader` reports why.
        reasons.retain(|_, reason| *reason != Some(&cluster.reason));
    }
    let problem = |id: &str, reason| {
        ProblemBody::warning("not-ready", Subject::agent(id), format!("{id} is not ready: {reason}"))
    };
    reasons.into_iter().filter_map(|(id, reason)| Some(problem(id, reason?))).collect()
}

/// Returns the problems that must be fixed on an agent's host.
fn host_problems(id: &str, health: &MemberHealthBody) -> Vec<ProblemBody> {
    let mut problems = Vec::new();
    for (check, error) in &health.cannot_work {
        // Consul's own errors, such as "Unexpected response code: 403", do not identify their source.
        let source = if check == "consul" && !error.contains("Consul") { "Consul check failed: " } else { "" };
        let message = format!("{source}{}", limit::with_advice(error));
        problems.push(if health.only_pool_sources_fail {
            ProblemBody::warning(
                "cannot-work",
                Subject::agent(id),
                format!("{id} cannot read a pool source: {message}"),
            )
        } else {
            ProblemBody::critical("cannot-work", Subject::agent(id), format!("{id} cannot run tasks: {message}"))
        });
    }
    if !health.terraform_too_old_for.is_empty() {
        let binary = health.terraform.as_deref().unwrap_or("Terraform");
        let tasks = format_names(&health.terraform_too_old_for);
        let text = format!("{binary} on {id} is too old for the stored state of: {tasks}; upgrade it on that agent");
        problems.push(ProblemBody::critical("terraform-too-old", Subject::agent(id), text));
    }
    if let Some(warning) = &health.registration_warning {
        problems.push(ProblemBody::warning(
            "registration",
            Subject::agent(id),
            format!("{id} is healthy, but {warning}"),
        ));
    }
    if health.health_score > HEALTH_SCORE_NORMAL {
        let text = format!("{id} is running slowly: its host or network is overloaded");
        problems.push(ProblemBody::warning("slow", Subject::agent(id), text));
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
    texts.map(|text| ProblemBody::warning("not-prepared", Subject::agent(id), text)).collect()
}

fn module_mismatch(
    id: &str,
    health: &MemberHealthBody,
    cluster: &Cluster,
    tasks: &[ClusterTaskBody],
) -> Option<ProblemBody> {
    // These tasks already report why the files differ. `task deploy` would undo the rollback or be rejected.
    let needs_reload =
        |task: &ClusterTaskBody| task.obstacles.iter().any(|it| it.command.as_deref() == Some("quorate reload"));
    let mut differing_tasks = health.differing_copies.clone();
    for task in tasks.iter().filter(|task| task.files_rolled_back || needs_reload(task)) {
        differing_tasks.retain(|name| *name != task.name);
    }
    let task = match &differing_tasks[..] {
        [] => return None,
        [only] => only,
        _ => "NAME",
    };
    let problem = |explanation| {
        let text =
            format!("the files of {id} differ from the revision of: {}; {explanation}", format_names(&differing_tasks));
        ProblemBody::warning("copies-differ", Subject::agent(id), text)
    };
    if cluster.leader.as_deref() != Some(id) {
        return Some(problem("runs use the revision"));
    }
    let explanation = "new module edits take effect on the next run, but older files only if you deploy them, \
                       which replaces the current revision";
    Some(problem(explanation).with_command(format!("quorate task deploy {task}")))
}

fn certificate_problem(id: &str, health: &MemberHealthBody, now: DateTime<Utc>) -> Option<ProblemBody> {
    let expires_at = DateTime::parse_from_rfc3339(health.certificate_expiry.as_deref()?).ok()?.to_utc();
    if expires_at - now >= CERTIFICATE_WARNING_PERIOD {
        return None;
    }
    let (severity, verb) =
        if expires_at <= now { (Severity::Critical, "expired") } else { (Severity::Warning, "expires") };
    let text = format!(
        "the certificate of {id} {verb} on {}. Issue a new one from your CA, or with the command below if \
         `config init` generated it. Then copy it to {id}; no restart is needed",
        expires_at.format("%Y-%m-%d at %H:%M UTC")
    );
    let problem = ProblemBody { severity, ..ProblemBody::warning("certificate", Subject::agent(id), text) };
    Some(problem.with_command("quorate config init -out DIR -renew"))
}
