//! Warnings about the configuration that an agent has not loaded, or would use differently as the leader.

use quorate_cluster::collections::Collect as _;
use quorate_core::time;

use super::format_names;
use crate::bodies::{AttentionKind, Cluster, MemberHealthBody, ProblemBody, Subject};

pub(super) fn problems(cluster: &Cluster) -> Vec<ProblemBody> {
    let health_of = |id: &String| cluster.details.as_ref()?.vitals.get(id);
    let leader = cluster.leader.as_ref().and_then(health_of);
    let mut problems = Vec::new();
    for member in &cluster.members {
        let id = &member.id;
        let Some(health) = health_of(id) else { continue };
        problems.extend(failed_reload(id, health));
        problems.extend(pending_restart(id, health));
        // The task's obstacle says it all for a single agent.
        if member.voter && cluster.members.len() > 1 {
            problems.extend(missing_blocks(id, health));
        }
        if let Some(leader) = leader
            && !member.is_witness()
        {
            problems.extend(differing_blocks(id, health, leader));
            problems.extend(missing_notify_blocks(id, health, leader));
        }
    }
    problems
}

fn failed_reload(id: &str, health: &MemberHealthBody) -> Option<ProblemBody> {
    let failed_at = time::parse(health.reload_failed_at.as_deref()?)?;
    let text = format!(
        "{id} failed to reload its configuration on {}. It keeps the previous one, and may not start again. On its host, \
         `quorate config check` or the log shows the error. Correct the files, and reload",
        failed_at.strftime("%Y-%m-%d at %H:%M UTC")
    );
    let problem = ProblemBody {
        since: health.reload_failed_at.clone(),
        ..ProblemBody::warning(AttentionKind::ReloadFailed, Subject::agent(id), text)
    };
    Some(match &health.config_check_command {
        Some(command) => problem.with_step("To see the error", command),
        None => problem,
    })
}

fn pending_restart(id: &str, health: &MemberHealthBody) -> Option<ProblemBody> {
    let text = format!(
        "{id} needs a restart for its changes to {}. Run `quorate config check` and restart one agent at a time, or \
         revert the changes and reload",
        health.needs_restart.join(", ")
    );
    let is_pending = !health.needs_restart.is_empty();
    is_pending.then(|| ProblemBody::warning(AttentionKind::RestartPending, Subject::agent(id), text))
}

fn missing_blocks(id: &str, health: &MemberHealthBody) -> Option<ProblemBody> {
    let tasks: Vec<&String> = health.missing_blocks.keys().collect();
    let blocks: Vec<&String> = health.missing_blocks.values().flatten().collect_set().into_iter().collect();
    let text = format!(
        "{id} is missing {}, so as the leader it could not run {}. Unless a rollout is replacing those blocks, add them \
         and reload it, or restart it for a provider's address",
        format_names(&blocks),
        format_names(&tasks)
    );
    (!tasks.is_empty()).then(|| ProblemBody::warning(AttentionKind::BlocksMissing, Subject::agent(id), text))
}

/// Reports the targets and windows that both agents have, with different values.
fn differing_blocks(id: &str, health: &MemberHealthBody, leader: &MemberHealthBody) -> Option<ProblemBody> {
    let differs = |block: &&String| leader.blocks.get(*block).is_some_and(|digest| *digest != health.blocks[*block]);
    let blocks: Vec<&String> = health.blocks.keys().filter(differs).collect();
    let text = format!(
        "{id} has other values than the leader in {}, and would use them after a failover. Give both agents the same \
         values, and reload them",
        format_names(&blocks)
    );
    (!blocks.is_empty()).then(|| ProblemBody::warning(AttentionKind::BlocksDiffer, Subject::agent(id), text))
}

/// Reports an agent that would not send all notifications as the leader.
fn missing_notify_blocks(id: &str, health: &MemberHealthBody, leader: &MemberHealthBody) -> Option<ProblemBody> {
    let blocks = health.notify.as_ref()?;
    let missing: Vec<&String> = leader.notify.as_ref()?.iter().filter(|name| !blocks.contains(name)).collect();
    let text = format!(
        "{id} is missing the leader's `notify` blocks {}, so it would not send their notifications as the leader. Add \
         them to its configuration and restart it",
        format_names(&missing)
    );
    (!missing.is_empty()).then(|| ProblemBody::warning(AttentionKind::NotifyMissing, Subject::agent(id), text))
}
