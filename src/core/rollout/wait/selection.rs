//! Selects the tasks that a wait covers.

use std::collections::BTreeSet;

use quorate_cluster::collections::Sort as _;

use super::{WaitError, WaitPoll};
use crate::access::{Role, matches};
use crate::definition::TaskSpec;
use crate::definition::spec::Condition;
use crate::rollout::chain::{Chains, has_instances};

/// Selects from the tasks that the caller may read, in dependency order.
///
/// A task that watches nothing, such as a commit, completes the work of the tasks before it, so selecting either also
/// selects the other.
pub fn select<'a>(request: &WaitPoll, all_tasks: &[&'a TaskSpec]) -> Result<Vec<&'a TaskSpec>, WaitError> {
    let WaitPoll { patterns, roles, goal, .. } = request;
    let chains = Chains::new(all_tasks.iter().copied());
    let mut tasks: Vec<&TaskSpec> =
        all_tasks.iter().copied().filter(|it| roles.allows_task(Role::Read, &it.name)).collect();
    tasks.stable_sort_by_key(|task| chains.rank(task));
    if let Some(unmatched) = patterns.iter().find(|pattern| !tasks.iter().any(|task| matches(pattern, &task.name))) {
        return Err(WaitError::NoMatch(unmatched.clone()));
    }

    let mut selected = BTreeSet::new();
    for task in tasks.iter().copied().rev() {
        let is_named = patterns.iter().any(|pattern| matches(pattern, &task.name));
        if is_named || patterns.is_empty() && is_triggered_by_instances(task, &chains) {
            selected.insert(&task.name);
        }
        if selected.contains(&task.name) && watches_nothing(task) {
            selected.extend(&task.run.rollout.after);
        }
    }
    for task in tasks.iter().copied() {
        if task.run.rollout.after.iter().any(|name| selected.contains(name)) && watches_nothing(task) {
            selected.insert(&task.name);
        }
    }
    tasks.retain(|task| selected.contains(&task.name));

    if tasks.is_empty() {
        return Err(WaitError::NoTask);
    }
    if goal.instance().is_some() && !tasks.iter().any(|task| has_instances(task)) {
        return Err(WaitError::NoInstances);
    }
    Ok(tasks)
}

pub(super) fn watches_nothing(task: &TaskSpec) -> bool {
    matches!(task.condition, Condition::None | Condition::Schedule { .. }) && !has_instances(task)
}

/// The instances of a `module_input` trigger a task only if another task of its chain has instances too.
fn is_triggered_by_instances<'a>(task: &'a TaskSpec, chains: &Chains<'a>) -> bool {
    match task.condition {
        _ if task.condition.services().next().is_some() => true,
        Condition::Schedule { .. } => false,
        _ => has_instances(task) && chains.upstream_tasks(task).chain(chains.downstream_tasks(task)).any(has_instances),
    }
}
