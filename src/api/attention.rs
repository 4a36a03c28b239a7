//! Decides what needs a person. `quorate status` and the web page only print this list.
//!
//! The list is a pure function of other answers of the API. So it shows a caller nothing that those would hide, and it can
//! be made from the answers of an older release, or from an agent's own copy while nobody leads.

mod members;
mod sources;
mod states;
mod tasks;
#[cfg(test)]
mod tests;
mod zones;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use quorate_cluster::collections::Sort as _;
use quorate_core::state::StateSummary;

pub use self::states::without_task as states_without_task;
pub use self::zones::need_definitions;
use super::bodies::{Cluster, ClusterTasksBody, ProblemBody, Subject, TaskObject};

/// The most names that a text lists.
const NAMED_MAX: usize = 8;

/// The answers from which the list is made. `Err` has the reason why one is missing.
#[derive(Debug, Clone, Copy)]
pub struct Answers<'a> {
    /// With the health of the members.
    pub cluster: &'a Cluster,
    /// The tasks, or why they could not be read.
    pub tasks: Result<&'a ClusterTasksBody, &'a str>,
    /// The Terraform states, or why they could not be read.
    pub states: Result<&'a [StateSummary], &'a str>,
    /// May be empty unless [`need_definitions`].
    pub definitions: &'a [TaskObject],
}

/// Everything that needs a person, the most urgent first.
pub fn problems(answers: Answers<'_>, now: DateTime<Utc>) -> Vec<ProblemBody> {
    let Answers { cluster, tasks, states, definitions } = answers;
    let mut found = members::problems(cluster, now);
    found.extend(zones::problem(cluster, definitions));
    match tasks {
        Ok(tasks) => {
            found.extend(members::differing_files(tasks));
            found.extend(members::differing_modules(cluster, &tasks.tasks));
            found.extend(sources::problems(tasks));
            found.extend(tasks.tasks.iter().flat_map(tasks::problems));
        }
        Err(why) => {
            // The problem `no-leader` has that reason.
            let short = why.strip_suffix(&format!(": {}", cluster.reason)).unwrap_or(why);
            found.push(ProblemBody::warning("tasks", Subject::cluster(), format!("not known: {short}")));
        }
    }
    match states {
        Ok(states) => found.extend(states::problems(states, tasks.ok())),
        Err(_) if cluster.leader.is_none() => {}
        Err(why) => found.push(ProblemBody::warning("states", Subject::cluster(), format!("not known: {why}"))),
    }
    grouped(found)
}

/// The part of the list that an agent knows without asking the leader.
pub(crate) fn local_problems(cluster: &Cluster, now: DateTime<Utc>) -> Vec<ProblemBody> {
    grouped(members::problems(cluster, now))
}

/// Sorts problems and numbers their groups. Of equal severity, those that may be the cause of the tasks' problems come
/// first, then those that only a person can end, then the larger groups. The oldest problem leads its group.
fn grouped(problems: Vec<ProblemBody>) -> Vec<ProblemBody> {
    let mut groups: BTreeMap<_, Vec<ProblemBody>> = BTreeMap::new();
    for problem in problems {
        let ends = problem.obstacle.as_ref().map(|obstacle| obstacle.ends.clone());
        groups.entry((problem.kind.clone(), problem.severity, wording(&problem), ends)).or_default().push(problem);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.order_by_key(|group| {
        let first = &group[0];
        (first.severity, first.subject.is_task(), first.command.is_none(), Reverse(group.len()))
    });
    let mut sorted = Vec::new();
    for (number, mut group) in groups.into_iter().enumerate() {
        group.order_by(|one, other| one.since.cmp(&other.since));
        sorted.extend(group.into_iter().map(|problem| ProblemBody { group: number, ..problem }));
    }
    sorted
}

/// The words of a problem's text and error, without the name of its subject.
fn wording(problem: &ProblemBody) -> Vec<String> {
    let texts = std::iter::once(&problem.text).chain(&problem.error);
    let words = texts.flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && it != '-' && it != '_'));
    words.filter(|word| *word != problem.subject.name).map(str::to_owned).collect()
}

/// Such as `a, b, c and 40 more`.
pub fn listed(names: &[impl AsRef<str>]) -> String {
    let first: Vec<&str> = names.iter().take(NAMED_MAX).map(AsRef::as_ref).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
