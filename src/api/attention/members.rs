//! Cluster and agent problems.

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::member::MemberState;
use quorate_core::health::ProblemKind;
use quorate_core::task::{ObstacleKind, RELOAD_COMMAND};

use super::{configuration, format_names, health, vitals};
use crate::bodies::{
    AttentionKind, Cluster, ClusterTasksBody, DefinitionDiff, HeldBackFiles, MemberHealthBody, ObstacleBody,
    ProblemBody, Subject,
};

pub(super) fn problems(cluster: &Cluster, now: Timestamp) -> Vec<ProblemBody> {
    let alarms =
        cluster.alarms.iter().map(|text| ProblemBody::critical(AttentionKind::Alarm, Subject::cluster(), text));
    let verdict = &cluster.health.problems;
    let explained = verdict.iter().flat_map(|problem| health::explain(problem, cluster, now));
    let mut problems: Vec<_> = alarms.chain(explained).collect();
    let Some(details) = &cluster.details else { return problems };
    problems.extend(dead_voters(cluster));
    // These warnings are wider than the verdict: they include a site that is down for everyone, a task that is not
    // stored yet, and a short-lived certificate.
    for id in details.vitals.keys().chain([&cluster.observed_by]).collect_set() {
        let is_explained =
            |kind: ProblemKind| verdict.iter().any(|it| it.kind == kind && it.member.as_ref() == Some(id));
        if !is_explained(ProblemKind::CannotWork) {
            problems.extend(vitals::work_problems(cluster, id));
        }
        if !is_explained(ProblemKind::Certificate) {
            problems.extend(vitals::certificate_problem(cluster, id, now));
        }
    }
    problems.extend(details.vitals.iter().flat_map(|(id, health)| vitals::host_warnings(id, health)));
    problems.extend(configuration::problems(cluster));
    problems
}

/// Reports the tasks on which the leader's files have no effect.
pub(super) fn held_back_files(tasks: &ClusterTasksBody) -> impl Iterator<Item = ProblemBody> {
    tasks.held_back_files.iter().map(|(task, HeldBackFiles { reason, text, command })| {
        let kind = if reason == "rolled-back" { AttentionKind::RolledBack } else { AttentionKind::FilesDiffer };
        let problem = ProblemBody::warning(kind, Subject::task(task), text);
        // A pause refuses the deployment.
        match command.as_ref().filter(|_| tasks.pause.is_none()) {
            Some(command) => problem.with_step("To deploy the leader's files instead", command),
            None => problem,
        }
    })
}

/// Reports agents whose configured tasks differ from the cluster's definitions.
pub(super) fn differing_files(tasks: &ClusterTasksBody) -> impl Iterator<Item = ProblemBody> {
    tasks.differences.iter().filter_map(|(id, diffs)| {
        let is_leader = *id == tasks.answered_by;
        let diffs = diffs.iter().filter(|(task, _)| !is_leader || !tasks.held_back_files.contains_key(*task));
        let names: Vec<String> = diffs.clone().map(|(task, diff)| format!("{task} {}", diff.label())).collect();
        let advice = match diffs.clone().find(|(_, diff)| **diff == DefinitionDiff::OnlyHere) {
            // Each of these tasks has its own warning, which says what to do.
            _ if diffs.clone().all(|(task, _)| tasks.held_back_files.contains_key(task)) => String::new(),
            _ if !is_leader => {
                ". They have no effect. Update them, or copy them to the leader and reload it to apply them".to_owned()
            }
            Some((task, _)) => format!(
                ". Task {task} is not running. To create it, run `quorate reload` on {id}, and if that is not \
                 enough, `quorate task deploy {task}`"
            ),
            None => String::new(),
        };
        let text = format!(
            "the configuration files of {id} differ from the active configuration: {}{advice}",
            format_names(&names)
        );
        (!names.is_empty()).then(|| ProblemBody::warning(AttentionKind::FilesDiffer, Subject::agent(id), text))
    })
}

/// Reports agents whose local module files differ from the stored revisions. The advice depends on the tasks.
pub(super) fn differing_modules(cluster: &Cluster, tasks: &ClusterTasksBody) -> Vec<ProblemBody> {
    let members = cluster.details.iter().flat_map(|details| &details.vitals);
    members.filter_map(|(id, health)| module_mismatch(id, health, cluster, tasks)).collect()
}

/// Reports voters that are down or stopped, if removing them would improve failure tolerance.
fn dead_voters(cluster: &Cluster) -> Option<ProblemBody> {
    let stopped_voters =
        cluster.members.iter().filter(|it| it.voter && it.state.is_any(&[MemberState::Down, MemberState::Left]));
    let stopped_voters: Vec<&str> = stopped_voters.map(|member| member.id.as_str()).collect();
    let remaining_voters = cluster.quorum.voters.saturating_sub(stopped_voters.len());
    if cluster.leader.is_none() || stopped_voters.is_empty() || remaining_voters / 2 + 1 >= cluster.quorum.needed {
        return None;
    }
    let text = format!(
        "voters that are not running lower the failure tolerance: {}. Start them",
        format_names(&stopped_voters)
    );
    let commands: Vec<String> = stopped_voters.iter().map(|id| format!("quorate force-leave {id}")).collect();
    Some(
        ProblemBody::warning(AttentionKind::DeadVoters, Subject::cluster(), text)
            .with_step("If they are gone for good", commands.join(" && ")),
    )
}

fn module_mismatch(
    id: &str,
    health: &MemberHealthBody,
    cluster: &Cluster,
    tasks: &ClusterTasksBody,
) -> Option<ProblemBody> {
    // These tasks already report why the files differ. `task deploy` would undo the rollback or be rejected.
    let is_leader = cluster.leader.as_deref() == Some(id);
    let is_explained = |obstacle: &ObstacleBody| match obstacle.command.as_deref() {
        Some(command) => command == RELOAD_COMMAND,
        None => is_leader && obstacle.name.is_any(&[ObstacleKind::FilesWait, ObstacleKind::ClusterVersion]),
    };
    let is_held_back = |name: &String| is_leader && tasks.held_back_files.contains_key(name);
    let tasks = &tasks.tasks;
    // A health report can still name a task that has been deleted.
    let reported = health.differing_copies.iter().collect_set();
    let differing_tasks: Vec<&String> = tasks
        .iter()
        .filter(|task| reported.contains(&task.name) && !is_held_back(&task.name))
        .filter(|task| !task.files_rolled_back && !task.obstacles.iter().any(is_explained))
        .map(|task| &task.name)
        .collect();
    let task = match &differing_tasks[..] {
        [] => return None,
        [only] => only.as_str(),
        _ => "NAME",
    };
    let problem = |explanation| {
        let text =
            format!("the files of {id} differ from the revision of: {}; {explanation}", format_names(&differing_tasks));
        ProblemBody::warning(AttentionKind::CopiesDiffer, Subject::agent(id), text)
    };
    if !is_leader {
        return Some(problem("runs use the revision"));
    }
    let explanation = "new module edits take effect on the next run, but older files only if you deploy them, \
                       which replaces the current revision";
    // A pause refuses the deployment.
    let is_paused = tasks.iter().flat_map(|task| &task.obstacles).any(|obstacle| obstacle.name == ObstacleKind::Paused);
    let problem = problem(explanation);
    Some(if is_paused { problem } else { problem.with_step("To deploy them", format!("quorate task deploy {task}")) })
}
