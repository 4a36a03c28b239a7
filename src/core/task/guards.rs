//! The `min_instances` and `max_change_percent` guards, which compare a task's current instances with its last
//! successful apply. A task that sets neither has the [`default_guard`].
//!
//! A pool's stale instances may all be dead, so they do not count toward `min_instances` when a run would lower the
//! number of live ones.

use std::collections::BTreeSet;

use super::default_guard::Kind;
use super::keep::Keeping;
use super::sources::Sources;
use super::task_state::{Moment, TaskState};
use super::{AcceptedLoss, ClearsWhen, Obstacle, ObstacleKind, default_guard};
use crate::definition::spec::Guards;
use crate::definition::{TaskSpec, hashed_name};
use crate::rollout::failing::KeepPolicy;

const RESUMES: &str = "The task resumes when enough instances are back";
const NO_BASELINE: &str = "all instances fail their health checks, and the task cannot keep them, because it does not \
                           know which ones its Terraform state has";

/// Returns the guard obstacle that blocks a task, unless an operator overrode the guard.
pub(super) fn obstacle(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    match task_state.accepted_loss() {
        AcceptedLoss::Nothing => violation(task_state, sources),
        AcceptedLoss::Instances(accepted_instances)
            if exceeds_accepted_loss(task_state, accepted_instances, sources) =>
        {
            violation(task_state, sources)
        }
        AcceptedLoss::Instances(_) => lost_entries(task_state, sources),
        AcceptedLoss::Everything => None,
    }
}

/// Updates the advice of a task's guard after the task got into or out of sync. What the guard blocks stays the same.
pub(super) fn update_advice(task_state: &mut TaskState, sources: &Sources) {
    if let Some(index) = task_state.obstacles.iter().position(|obstacle| obstacle.kind == ObstacleKind::Guard)
        && let Some(guard) = obstacle(task_state, sources)
    {
        task_state.obstacles[index] = guard;
    }
}

/// Starts a buffer period if the task stopped keeping failing instances, or if a guard blocked it at the last scheduling pass
/// and accepts its current inputs.
pub(super) fn note_release(task_state: &mut TaskState, sources: &Sources, at: Moment) {
    let was_blocked = task_state.obstacles.iter().any(|it| it.kind == ObstacleKind::Guard);
    if task_state.failing.take_release() || was_blocked && violation(task_state, sources).is_none() {
        task_state.record_guard_release(at);
    }
}

/// Returns why a task's guards reject its current inputs, whether or not a run is due. Guards are not evaluated while
/// an input is missing.
pub(super) fn violation(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    match (instance_violation(task_state, sources), lost_entries(task_state, sources)) {
        // One override covers both, so the text must describe both.
        (Some(first), Some(second)) => {
            let alerts_when_overdue = first.alerts_when_overdue || first.command().is_none();
            Some(Obstacle { text: format!("{}. {}", first.text, second.text), alerts_when_overdue, ..second })
        }
        (first, second) => first.or(second),
    }
}

/// Returns the obstacle of a task that has only kept instances. It blocks no run.
pub(super) fn only_kept(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    let count = task_state.failing.names().len();
    let has_only_kept = count > 0
        && KeepPolicy::of(&task_state.definition.spec) == KeepPolicy::WhileNonePasses
        && default_guard::selects_nothing(task_state, Kind::Instances, sources)
        && !sources.order.retains_for_later(task_state.name());
    has_only_kept.then(|| {
        let cause = if count == 1 { "one fails its" } else { "ones fail their" };
        let text = format!("no instance is available, and the last {cause} health checks. {RESUMES}");
        Obstacle { kind: ObstacleKind::OnlyKept, ..overridable(task_state, &text, &override_effect(task_state, count)) }
    })
}

/// Returns the guard for the keys or catalog services that vanished unseen.
fn lost_entries(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    let describe = |(kind, count): (Kind, usize)| {
        let noun = if kind == Kind::Keys { "key" } else { "catalog service" };
        (format!("no {noun}"), format!("{count} missing {noun}{}", if count == 1 { "" } else { "s" }))
    };
    let (empty, lost): (Vec<_>, Vec<_>) =
        default_guard::lost_entries(task_state, sources).into_iter().map(describe).unzip();
    (!lost.is_empty() && sources.missing_input(task_state).is_none()).then(|| {
        let text = format!(
            "Consul has {} for the task, and the leader did not see the last ones removed: check Consul, and the task's \
             paths and patterns. The task resumes when one is back",
            empty.join(" and ")
        );
        overridable(task_state, &text, &format!("removes {}", lost.join(" and ")))
    })
}

/// Returns the part of [`violation`] that concerns instances.
pub(super) fn instance_violation(task_state: &TaskState, sources: &Sources) -> Option<Obstacle> {
    let spec = &task_state.definition.spec;
    let is_unknown = default_guard::may_remove_unknown(task_state, sources);
    let has_lost_instances = default_guard::has_lost_instances(task_state, sources);
    let may_trip = is_unknown || has_lost_instances || spec.guards != Guards::default();
    if !may_trip || sources.missing_input(task_state).is_some() {
        return None;
    }
    if is_unknown {
        return Some(overridable(
            task_state,
            &format!("{NO_BASELINE}. {RESUMES}"),
            "runs the module without instances",
        ));
    }
    let success = &task_state.history.saved().last_success;
    let expected = expected_instances(task_state, sources);
    let min = min_instances(spec);
    // A guard override propagates to the upstream task, whose success triggers this one again.
    let was_accepted =
        |it: &BTreeSet<u64>| !spec.run.rollout.after.is_empty() && success.instances.as_ref() == Some(it);
    let replaced_count = sources.order.replaced_count(task_state.name());
    let shortage = |it: &BTreeSet<u64>| {
        if it.len() < min && !was_accepted(it) {
            return Some(too_few(it.len(), min));
        }
        let live_count = too_few_live(spec, success.baseline()?, replaced_count, it, sources)?;
        Some(format!("{}, not counting {} from stale sources", too_few(live_count, min), it.len() - live_count))
    };
    let text = if has_lost_instances && sources.counted_inputs(task_state).all(|name| !expected.contains(&name)) {
        "no instance is available, and the leader did not see the last ones deregistered: check the source, and the \
         task's service names and filter"
            .to_owned()
    } else if let Some(text) = shortage(&expected) {
        // An override would change nothing. A loss that waits for a schedule leaves the task in sync too, but needs one.
        if task_state.history.saved().sync.differs_since.is_none() && success.instances.as_ref() == Some(&expected) {
            let text = format!("the task is below min_instances: {text}. If that is intended, lower min_instances");
            return Some(Obstacle { clears_when: ClearsWhen::TaskChanges, ..ObstacleKind::Guard.self_clearing(text) });
        }
        text
    } else if let Some(text) = shortage(&sources.instances(spec)) {
        // Only a loss at the source needs an operator. Instances withheld by chain ordering arrive automatically.
        let pending_changes: Vec<String> =
            sources.order.deferred(task_state.name()).iter().map(ToString::to_string).collect();
        return Some(ObstacleKind::Guard.self_clearing(format!("{text}: {}", pending_changes.join(", and "))));
    } else {
        let percent = spec.guards.max_change_percent?;
        let baseline = success.baseline()?;
        let removed_count = too_many_removed(baseline, &expected, percent)?;
        let total = baseline.len();
        format!(
            "{removed_count} of {total} previously applied instances are missing and max_change_percent is {percent}"
        )
    };
    let applied = applied_names(task_state, sources);
    let consequence = consequence(task_state, expected.difference(&applied).count());
    let effect = override_effect(task_state, applied.difference(&expected).count());
    let obstacle = overridable(task_state, &format!("{text}. {consequence}"), &effect);
    Some(Obstacle { alerts_when_overdue: has_lost_instances, ..obstacle })
}

/// Creates a guard obstacle whose override has this effect. It often clears by itself, so it alerts only when overdue.
fn overridable(task_state: &TaskState, text: &str, effect: &str) -> Obstacle {
    let task = task_state.name();
    let text = format!("{text}. An override {effect}, so review it first with `quorate task inspect {task}`");
    Obstacle { alerts_when_overdue: true, ..ObstacleKind::Guard.cleared_by(override_command(task), text) }
}

pub(super) fn override_command(task: &str) -> String {
    format!("quorate task run -override-guard {task}")
}

/// Lets the run with this ticket remove the instances that are missing now.
pub(super) fn accept_lost_instances(task_state: &mut TaskState, ticket: u64, sources: &Sources) {
    let remaining_instances = expected_instances(task_state, sources);
    task_state.requests.guard_override = Some((ticket, AcceptedLoss::Instances(remaining_instances)));
}

/// Returns why a task's instances are too few for `-once`, which compares them with no baseline.
pub(super) fn shortage_without_baseline(task_state: &TaskState, sources: &Sources) -> Option<String> {
    let spec = task_state.next_spec();
    let count = sources.instances(spec).len();
    let min = min_instances(spec);
    let text = if default_guard::may_remove_unknown(task_state, sources) {
        NO_BASELINE.to_owned()
    } else {
        (count < min).then(|| too_few(count, min))?
    };
    Some(format!("guard: {text}. To apply that, add -override-guard"))
}

/// Returns the hashed names of the instances that count as present when a guard decides whether it needs an operator.
///
/// These are the instances that the sources list, even if they still wait for an earlier task. A blocking guard also
/// counts those that are retained for a later task, or a firewall could never admit replacements. Placeholders never
/// count: a run with them would move the baseline, and so split one loss into several that pass the guard.
fn expected_instances(task_state: &TaskState, sources: &Sources) -> BTreeSet<u64> {
    let spec = &task_state.definition.spec;
    if sources.order.deferred(&spec.name).is_empty() {
        return sources.instances(spec);
    }
    let mut expected =
        if spec.run.keeps_instances { BTreeSet::new() } else { without_placeholders(task_state, sources) };
    let results = task_state.definition.queries.iter().filter_map(|query| sources.latest_result(spec, query));
    expected.extend(results.flat_map(|result| &result.hashes).map(|(name, _)| *name));
    expected.extend(sources.order.kept_failing(&spec.name));
    expected
}

/// Returns the hashed names of the instances that a run gets, except those that stay only until their replacements arrive.
pub(super) fn without_placeholders(task_state: &TaskState, sources: &Sources) -> BTreeSet<u64> {
    let mut instances = sources.instances(&task_state.definition.spec);
    for placeholder in sources.order.placeholders(task_state.name()) {
        instances.remove(&hashed_name(placeholder));
    }
    instances
}

/// Returns the hashed names of the instances in the last success. With kept instances, that is not the baseline.
pub(super) fn applied_names(task_state: &TaskState, sources: &Sources) -> BTreeSet<u64> {
    if sources.order.count_with_kept(task_state.name()).is_some() {
        return sources.order.last_applied_names(task_state.name());
    }
    task_state.history.saved().last_success.baseline().cloned().unwrap_or_default()
}

/// Describes what a run that overrides a guard does to the device.
fn override_effect(task_state: &TaskState, missing_count: usize) -> String {
    match missing_count {
        0 if min_instances(&task_state.definition.spec) == 0 => "accepts the current instances".to_owned(),
        0 => "applies too few instances".to_owned(),
        1 => "removes 1 missing instance".to_owned(),
        count => format!("removes {count} missing instances"),
    }
}

/// Explains what happens to the device while the guard trips.
fn consequence(task_state: &TaskState, new_count: usize) -> String {
    let why_blocked = match &task_state.keeping {
        Some(Keeping::Active(_)) => {
            return "The task keeps the missing instances and adds new ones, until enough instances are back"
                .to_owned();
        }
        Some(Keeping::Blocked(reason)) => format!("`guard_mode = \"keep\"` does not apply, because {reason}. "),
        None => String::new(),
    };
    let waiting = match new_count {
        0 => String::new(),
        1 => "1 new instance is waiting. ".to_owned(),
        count => format!("{count} new instances are waiting. "),
    };
    format!("{waiting}{why_blocked}{RESUMES}")
}

fn too_few(count: usize, min: usize) -> String {
    let subject = if count == 1 { "instance is" } else { "instances are" };
    format!("only {count} {subject} available and min_instances is {min}")
}

/// Returns the number of a pool's live instances if it is below both `min_instances` and their number in `baseline`.
/// `replaced_count` instances of the baseline were applied alongside their replacements, and are not counted twice.
fn too_few_live(
    spec: &TaskSpec,
    baseline: &BTreeSet<u64>,
    replaced_count: usize,
    current: &BTreeSet<u64>,
    sources: &Sources,
) -> Option<usize> {
    let mut stale = Some(sources.stale_instances(spec)).filter(|it| !it.is_empty())?;
    let live_count = current.difference(&stale).count();
    // What a site lost just before it failed must not block changes to the live sites.
    if live_count > 0 {
        let applied = sources.order.last_applied(&spec.name).filter(|(query, _)| sources.is_stale(spec, query));
        stale.extend(applied.flat_map(|(_, instances)| instances).map(hashed_name).filter(|it| !current.contains(it)));
    }
    let previous_count = baseline.difference(&stale).count().saturating_sub(replaced_count);
    (live_count < previous_count.min(min_instances(spec))).then_some(live_count)
}

/// Whether the guards reject the additional loss since an operator accepted `accepted_instances` as the remaining
/// instances.
fn exceeds_accepted_loss(task_state: &TaskState, accepted_instances: &BTreeSet<u64>, sources: &Sources) -> bool {
    let spec = &task_state.definition.spec;
    let current = expected_instances(task_state, sources);
    current.len() < accepted_instances.len().min(min_instances(spec))
        || too_few_live(spec, accepted_instances, 0, &current, sources).is_some()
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
