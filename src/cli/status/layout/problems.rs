//! Removes the repetition between the verdict, the problems and the task rows.

use quorate_api::attention::format_names;
use quorate_api::bodies::{AttentionKind, Cluster, ClusterTasksBody, ProblemBody, SourceFaultBody};
use quorate_cluster::collections::Sort as _;

use crate::cli::color::clean;
use crate::cli::status::attention::resources_to_check;
use crate::cli::status::digest::Digest;
use crate::cli::time;
use crate::cli::time::LocalTime;

/// Returns the problems that need a paragraph, and removes their errors from the rows.
pub(super) fn condense(
    problems: &[ProblemBody],
    cluster: &Cluster,
    tasks: Option<&ClusterTasksBody>,
    rows: &mut [Digest<'_>],
    now: LocalTime,
) -> Vec<ProblemBody> {
    let is_repeated = |problem: &ProblemBody| match problem.kind.known() {
        Some(AttentionKind::NoLeader | AttentionKind::Down) => true,
        Some(AttentionKind::Behind | AttentionKind::Obstacle) => tasks.is_some(),
        Some(AttentionKind::Failed) => {
            rows.iter().any(|row| row.task.name == problem.subject.name && row.error.is_some())
        }
        // Its advice, `force-leave`, needs a leader.
        Some(AttentionKind::Stopped) => cluster.leader.is_none(),
        _ => false,
    };
    let mut paragraphs: Vec<ProblemBody> = problems.iter().filter(|it| !is_repeated(it)).cloned().collect();
    paragraphs.extend(absent_members(problems, cluster, now));
    // These are the likely causes of the others.
    let order = [AttentionKind::Alarm, AttentionKind::Down, AttentionKind::Stopped, AttentionKind::SourceFailing];
    paragraphs.stable_sort_by_key(|it| order.iter().position(|kind| it.kind == *kind).unwrap_or(order.len()));
    for source in paragraphs.iter_mut().filter(|it| it.kind == AttentionKind::SourceFailing) {
        let age = time::format_age(source.since.take().as_deref(), now).map(|age| format!(" (for {age})"));
        source
            .text
            .extend([age.as_deref().unwrap_or_default(), ". Fix the source or the access to it; tasks then resume"]);
    }
    let sources = tasks.iter().flat_map(|tasks| &tasks.sources);
    for fault in sources.flat_map(|source| &source.faults) {
        state_once(fault, &mut paragraphs, rows);
    }
    paragraphs
}

/// Adds the resources of a hold to its task's row, if that row replaces the hold's paragraph.
pub(super) fn list_held_resources(problems: &[ProblemBody], rows: &mut [Digest<'_>]) {
    for problem in problems.iter().filter(|problem| problem.obstacle.is_some()) {
        if let Some(text) = resources_to_check(problem)
            && let Some(row) = rows.iter_mut().find(|row| row.task.name == problem.subject.name)
        {
            row.reasons.push(text);
        }
    }
}

/// Explains why there is no leader, without the clauses that only list members that have their own paragraph.
pub(super) fn no_leader_reason(cluster: &Cluster, problems: &[ProblemBody]) -> String {
    cluster.explain_no_leader(|name| {
        let id = cluster.members.iter().find(|it| it.gossip_address == name).map_or(name, |it| &it.id);
        problems
            .iter()
            .any(|it| it.kind.is_any(&[AttentionKind::Down, AttentionKind::Stopped]) && it.subject.name == id)
    })
}

/// Leaves a source's error in that source's paragraph only. Every agent and task that reads the source reports it too.
fn state_once(fault: &SourceFaultBody, paragraphs: &mut [ProblemBody], rows: &mut [Digest<'_>]) {
    let error = format!(": {}", clean(&fault.error));
    if !paragraphs.iter().any(|it| it.kind == AttentionKind::SourceFailing && clean(&it.text).contains(&error)) {
        return;
    }
    let others = paragraphs.iter_mut().filter(|it| it.kind != AttentionKind::SourceFailing).map(|it| &mut it.text);
    for text in others.chain(rows.iter_mut().flat_map(|row| &mut row.reasons)) {
        *text = clean(text).replace(&error, " (see Source)");
    }
}

/// Merges the members that do not respond into one problem, with the advice that works at this moment.
fn absent_members(problems: &[ProblemBody], cluster: &Cluster, now: LocalTime) -> Option<ProblemBody> {
    let is_absent = |it: &&ProblemBody| {
        it.kind == AttentionKind::Down || it.kind == AttentionKind::Stopped && cluster.leader.is_none()
    };
    let absent: Vec<&ProblemBody> = problems.iter().filter(is_absent).collect();
    let first = *absent.first()?;
    let names = absent.iter().map(|problem| {
        let id = &problem.subject.name;
        let member = cluster.members.iter().find(|it| it.id == *id && !it.gossip_address.is_empty());
        member.map_or_else(|| id.clone(), |member| format!("{id} at {}", member.gossip_address))
    });
    let (pronoun, subject, id) =
        if absent.len() == 1 { ("it", "it is", first.subject.name.as_str()) } else { ("them", "they are", "ID") };
    let removal = if cluster.quorum.alive < cluster.quorum.needed {
        format!(". If {subject} gone for good, see docs/recovery.md")
    } else if cluster.leader.is_some() && problems.iter().all(|it| it.kind != AttentionKind::DeadVoters) {
        format!(". If {subject} gone for good, run `quorate force-leave {id}`")
    } else {
        String::new()
    };
    let age = time::format_age(absent.iter().filter_map(|it| it.since.as_deref()).max(), now);
    let text = format!(
        "no response from {}{}. Start {pronoun}, or check the network{removal}",
        format_names(&names.collect::<Vec<_>>()),
        age.map_or_default(|age| format!(" for {age}")),
    );
    Some(ProblemBody { text, since: None, ..first.clone() })
}
