//! Determines what needs attention. `quorate status` and the UI only display this list.
//!
//! The list is a pure function of other API responses, so it reveals nothing that they would redact. It can also be
//! built from an agent's local replica while there is no leader.

mod configuration;
mod health;
mod members;
mod sources;
mod states;
mod tasks;
#[cfg(test)]
mod tests;
mod vitals;
mod zones;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use quorate_cluster::collections::Sort as _;
use quorate_cluster::text;
use quorate_core::definition::Limit;
use quorate_core::hold::dismiss_command;
use quorate_core::state::StateSummary;
use quorate_core::version_13;

pub use self::states::orphaned_states as states_without_task;
pub use self::zones::needs_definitions;
use super::bodies::{
    AdviceBody, AttentionKind, Cluster, ClusterTaskBody, ClusterTasksBody, ProblemBody, Subject, TaskObject,
};

/// What replaces the command of a held task's warning.
pub const RESOLVE_HOLD_FIRST: &str =
    "Do not dismiss this warning while the task is held: that would also drop the hold";
/// Why the tasks are unknown without a leader. The problem `no-leader` has the details.
pub const NO_LEADER: &str = "there is no leader";
/// The maximum number of names in a message.
const LISTED_NAMES_MAX: usize = 8;

/// The API responses that the list is built from. `Err` holds the reason why a response is missing.
#[derive(Debug, Clone, Copy)]
pub struct AttentionInputs<'a> {
    /// The cluster status, including member health.
    pub cluster: &'a Cluster,
    /// The tasks, or why they could not be read.
    pub tasks: Result<&'a ClusterTasksBody, &'a str>,
    /// The Terraform states, or why they could not be read.
    pub states: Result<&'a [StateSummary], &'a str>,
    /// May be empty unless [`needs_definitions`].
    pub definitions: &'a [TaskObject],
}

/// Returns all problems that need attention, most urgent first.
pub fn problems(inputs: AttentionInputs<'_>, now: Timestamp) -> Vec<ProblemBody> {
    let AttentionInputs { cluster, tasks, states, definitions } = inputs;
    let mut problems = members::problems(cluster, now);
    problems.extend(zones::problem(cluster, definitions));
    match tasks {
        Ok(tasks) => {
            problems.extend(members::differing_files(tasks));
            problems.extend(members::held_back_files(tasks));
            problems.extend(members::differing_modules(cluster, tasks));
            problems.extend(sources::problems(tasks));
            problems.extend(states::search_problems(tasks));
            problems.extend(states::removed_task_problems(tasks));
            problems.extend(tasks.tasks.iter().flat_map(tasks::problems));
        }
        Err(reason) => {
            problems.push(ProblemBody::warning(AttentionKind::Tasks, Subject::cluster(), format!("unknown: {reason}")));
        }
    }
    match states {
        Ok(states) => problems.extend(states::problems(states, tasks.ok())),
        Err(_) if cluster.leader.is_none() => {}
        Err(reason) => {
            problems.push(ProblemBody::warning(
                AttentionKind::States,
                Subject::cluster(),
                format!("unknown: {reason}"),
            ));
        }
    }
    sort_and_group(problems)
}

/// Offers `state dismiss` for a warning, unless its task is held: that would also drop the hold, and an unsaved state.
fn with_dismissal(warning: ProblemBody, task: &ClusterTaskBody) -> ProblemBody {
    if !task.is_held() {
        return warning.with_step("To dismiss this warning", dismiss_command(&task.name));
    }
    let reason = format!("{}. {RESOLVE_HOLD_FIRST}", warning.text);
    warning.with_advice(AdviceBody { reason, ..AdviceBody::default() })
}

/// Returns the problems that an agent can detect without querying the leader.
pub(crate) fn local_problems(cluster: &Cluster, now: Timestamp) -> Vec<ProblemBody> {
    sort_and_group(members::problems(cluster, now))
}

/// Sorts problems and numbers their groups. Within a severity, possible causes of task problems come first, then
/// problems that only an operator can fix, then larger groups. Each group starts with its oldest problem.
fn sort_and_group(problems: Vec<ProblemBody>) -> Vec<ProblemBody> {
    let mut groups: BTreeMap<_, Vec<ProblemBody>> = BTreeMap::new();
    for problem in problems {
        let clears_when = problem.obstacle.as_ref().map(|obstacle| obstacle.ends.clone());
        groups
            .entry((problem.kind.to_string(), problem.severity.clone(), message_words(&problem), clears_when))
            .or_default()
            .push(problem);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.stable_sort_by_key(|group| {
        let first = &group[0];
        let command = first.obstacle.as_ref().map_or(&first.command, |obstacle| &obstacle.command);
        (first.severity.clone(), first.subject.is_task(), command.is_none(), Reverse(group.len()))
    });
    let mut sorted = Vec::new();
    for (group_index, mut group) in groups.into_iter().enumerate() {
        group.stable_sort_by(|a, b| a.since.cmp(&b.since));
        sorted.extend(group.into_iter().map(|problem| ProblemBody { group: group_index, ..problem }));
    }
    sorted
}

/// The words of a problem's text and error, without the name of its subject.
fn message_words(problem: &ProblemBody) -> Vec<String> {
    let texts = std::iter::once(&problem.text).chain(&problem.error);
    let words = texts.flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && it != '-' && it != '_'));
    words.filter(|word| *word != problem.subject.name).map(str::to_owned).collect()
}

/// Returns an error, followed by the advice about the limit that it points to.
fn with_limit_advice(error: &str, advice: Option<&String>) -> String {
    match advice.map_or_else(|| version_13::limit(error).map_or_default(Limit::advice), String::as_str) {
        "" => error.to_owned(),
        advice => format!("{error}. {advice}"),
    }
}

/// Formats names as a truncated list, such as `a, b, c and 40 more`.
pub fn format_names(names: &[impl AsRef<str>]) -> String {
    text::list(names.iter().map(AsRef::as_ref), LISTED_NAMES_MAX)
}
