//! The `min_instances` and `max_change_percent` guards, which compare a task's current instances with its last
//! successful apply.

use std::collections::BTreeSet;

use super::sources::Sources;
use super::task_state::TaskState;
use super::{AcceptedLoss, Obstacle, ObstacleKind};
use crate::definition::TaskSpec;
use crate::definition::spec::Guards;

/// Returns the guard obstacle that blocks a task, unless an operator overrode the guard.
pub(super) fn obstacle(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    match task_state.accepted_loss() {
        AcceptedLoss::Nothing => violation(task_state, sources),
        AcceptedLoss::Instances(accepted_instances)
            if exceeds_accepted_loss(&task_state.definition.spec, accepted_instances, sources) =>
        {
            violation(task_state, sources)
        }
        AcceptedLoss::Instances(_) | AcceptedLoss::Everything => None,
    }
}

/// Returns why a task's guards reject its current inputs, whether or not a run is due. Guards are not evaluated while
/// an input is missing.
pub(super) fn violation(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    let spec = &task_state.definition.spec;
    if spec.guards == Guards::default() || sources.missing_input(task_state).is_some() {
        return None;
    }
    let success = &task_state.history.saved().last_success;
    let instances = sources.instances(spec);
    let deferred = sources.order.deferred(task_state.name());
    // Only a loss at the source needs an operator. Instances withheld by chain ordering arrive automatically.
    let mut expected = instances.clone();
    if !deferred.is_empty() {
        let results = task_state.definition.queries.iter().filter_map(|query| sources.latest_result(spec, query));
        expected.extend(results.flat_map(|result| &result.hashes).map(|(name, _)| *name));
    }
    let min = min_instances(spec);
    // A guard override propagates to the upstream task, whose success triggers this one again.
    let was_accepted =
        |it: &BTreeSet<u64>| !spec.run.rollout.after.is_empty() && success.instances.as_ref() == Some(it);
    let is_too_few = |it: &BTreeSet<u64>| it.len() < min && !was_accepted(it);
    let text = if is_too_few(&instances) {
        let subject = if instances.len() == 1 { "instance is" } else { "instances are" };
        let text = format!("only {} {subject} available and min_instances is {min}", instances.len());
        if !is_too_few(&expected) {
            let pending_changes: Vec<String> = deferred.iter().map(ToString::to_string).collect();
            return Some(ObstacleKind::Guard.self_clearing(format!("{text}: {}", pending_changes.join(", and "))));
        }
        text
    } else {
        let percent = spec.guards.max_change_percent?;
        let baseline = success.baseline()?;
        let removed_count = too_many_removed(baseline, &expected, percent)?;
        let total = baseline.len();
        format!(
            "{removed_count} of {total} previously applied instances are missing and max_change_percent is {percent}"
        )
    };
    Some(ObstacleKind::Guard.cleared_by(format!("quorate task run {}", task_state.name()), text))
}

/// Whether the guards reject the additional loss since an operator accepted `accepted_instances` as the remaining
/// instances.
fn exceeds_accepted_loss(spec: &TaskSpec, accepted_instances: &BTreeSet<u64>, sources: &Sources) -> bool {
    let current = sources.instances(spec);
    current.len() < accepted_instances.len().min(min_instances(spec))
        || spec
            .guards
            .max_change_percent
            .is_some_and(|percent| too_many_removed(accepted_instances, &current, percent).is_some())
}

fn min_instances(spec: &TaskSpec) -> usize {
    spec.guards.min_instances.map_or(0, |min| usize::try_from(min).unwrap_or(usize::MAX))
}

/// Returns the number of removed instances if their share exceeds `percent`.
fn too_many_removed(baseline: &BTreeSet<u64>, current: &BTreeSet<u64>, percent: u8) -> Option<usize> {
    let removed_count = baseline.difference(current).count();
    (removed_count * 100 > baseline.len() * usize::from(percent)).then_some(removed_count)
}
