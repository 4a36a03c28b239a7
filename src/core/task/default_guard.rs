//! The guard of a task without `min_instances` and `max_change_percent`: the task removes its last instances only if the
//! leader saw them deregistered or put in maintenance.
//!
//! An instance is *present* while a source lists it, or while the task has applied it and it fails its health checks. If
//! no instance is present, and nothing interrupted the leader's view since one was, the task is empty on purpose. That
//! decision is stored, so it outlasts the leader.

use std::collections::BTreeSet;

use super::sources::Sources;
use super::task_state::TaskState;
use crate::definition::spec::Guards;
use crate::definition::{Query, hashed_name};

/// What this leader has seen of a task's instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum InstanceView {
    /// Instances may have left unnoticed: before the first response, during an outage or through an edit.
    #[default]
    Interrupted,
    /// The leader has seen every change since an instance was present.
    Continuous,
}

/// Updates the decision. Call it after every response, and after the task's baseline or queries change.
pub(super) fn observe(task_state: &mut TaskState, sources: &Sources) {
    let spec = &task_state.definition.spec;
    let is_empty = |query: &Query| sources.latest_result(spec, query).map(|result| result.hashes.is_empty());
    // What a pool last applied from a silent site is no listing, but it is not empty either.
    if instance_queries(task_state).any(|query| sources.has_responded(query) && is_empty(query) == Some(false)) {
        task_state.instance_view = InstanceView::Continuous;
        task_state.history.sync_mut().is_empty_on_purpose = false;
    } else if instance_queries(task_state).all(|query| is_empty(query) == Some(true)) {
        if failing_count(task_state, sources) > 0 {
            task_state.instance_view = InstanceView::Continuous;
        } else if task_state.instance_view == InstanceView::Continuous {
            task_state.history.sync_mut().is_empty_on_purpose = true;
        }
    }
}

/// Whether a run of this task without instances needs an override.
pub(super) fn is_armed(task_state: &TaskState) -> bool {
    let history = task_state.history.saved();
    task_state.definition.spec.guards == Guards::default()
        && instance_queries(task_state).next().is_some()
        && history.last_success.baseline().is_some_and(|baseline| !baseline.is_empty())
        && !history.sync.is_empty_on_purpose
}

/// Explains why a task without instances waits.
pub(super) fn describe(task_state: &TaskState, sources: &Sources) -> String {
    let cause = match failing_count(task_state, sources) {
        0 => {
            "the leader did not see the last ones deregistered: check the source, and the task's service names and filter"
        }
        1 => "the last one fails its health checks",
        _ => "the last ones fail their health checks",
    };
    format!("no instance is available, and {cause}")
}

/// Counts the failing instances that the task has applied or is applying.
fn failing_count(task_state: &TaskState, sources: &Sources) -> usize {
    let spec = &task_state.definition.spec;
    let applied = task_state.applied();
    let running = applied.running.and_then(|basis| basis.instances.as_ref());
    let versions = [applied.success.baseline(), running];
    let is_applied = |name: &u64| versions.iter().flatten().any(|instances| instances.contains(name));
    let responses = instance_queries(task_state).filter_map(|query| sources.response_info(query));
    let results = instance_queries(task_state).filter_map(|query| sources.latest_result(spec, query));
    let set_aside = results.flat_map(|result| &result.failing).map(hashed_name);
    responses.flat_map(|info| &info.failing).copied().chain(set_aside).filter(is_applied).collect::<BTreeSet<_>>().len()
}

fn instance_queries(task_state: &TaskState) -> impl Iterator<Item = &Query> {
    task_state.definition.queries.iter().filter(|query| query.lists_instances())
}
