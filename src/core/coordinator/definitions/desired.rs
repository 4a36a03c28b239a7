//! Passes each task's desired revision to the scheduler, which compares it with the last successful run to decide
//! whether the task is in sync.

use super::revisions::event_revision_number;
use super::uses_local_config;
use crate::coordinator::state::State;
use crate::registry::Secrets;
use crate::revision::Digest;
use crate::task::report::RunResult;
use crate::task::{RevisionKey, TaskName};

/// Passes a task's current revision to the scheduler. Call it after every registry change to the task.
pub(super) fn update(task: &TaskName, state: &mut State) {
    if let Some(key) = revision_key(task, state) {
        state.tasks.definitions().set_revision(task, key);
        if let [.., before, latest] = state.registry.entry(task).revisions.as_slice()
            && latest.number == key.number
            && latest.differs_only_in_written_buffer(before)
        {
            state.tasks.definitions().renumber_applied_revision(task, before.number, latest.number);
        }
    }
    // Only a guard that keeps instances compares revisions by their content.
    let keeps_instances = state.registry.revision(task).is_some_and(|revision| revision.spec.run.keeps_instances);
    let numbers = if keeps_instances { state.registry.entry(task).revisions_with_same_effect() } else { Vec::new() };
    state.tasks.definitions().set_revisions_with_same_effect(task, numbers);
}

/// Passes a new task's first revision to the scheduler. The first run may have succeeded before that revision was
/// stored.
pub(crate) fn record_created(task: &TaskName, state: &mut State) {
    if let Some(key) = revision_key(task, state) {
        state.tasks.definitions().set_revision(task, key);
        state.tasks.definitions().assume_applied_revision(task, key);
    }
}

/// Fills in the revision of last-success records from earlier releases, which did not store it.
pub(crate) fn backfill_applied_revisions(state: &mut State) {
    for task in state.registry.names() {
        let applied = state.tasks.view().history(&task).and_then(|history| history.last_success.desired.as_ref());
        if applied.is_none_or(|applied| applied.revision.is_some()) {
            continue;
        }
        let Some(mut key) = revision_key(&task, state) else { continue };
        if !uses_local_config(state)
            && let Some(number) = last_applied_number(&task, state)
        {
            key.number = number;
        }
        state.tasks.definitions().assume_applied_revision(&task, key);
    }
}

/// Returns the number of the revision that an earlier release applied. This is the stored revision, not one that was
/// since created from this leader's configuration, unless the last successful run used a different module, variables or
/// command.
fn last_applied_number(name: &TaskName, state: &State) -> Option<u64> {
    let task = state.registry.before_changes(name).cloned().unwrap_or_else(|| state.registry.entry(name));
    let stored_revision = task.desired()?;
    let mut events = state.tasks.view().history(name).into_iter().flat_map(|history| &history.events);
    let success = events.find(|event| event.result == RunResult::Success);
    match success.and_then(|event| task.revision_by_number(event_revision_number(event, &task)?)) {
        Some(applied) if !applied.is_equivalent_to(stored_revision) => Some(applied.number),
        _ => Some(stored_revision.number),
    }
}

/// Returns a key that identifies what the task's next run will use. Paths are excluded because they differ between
/// agents.
fn revision_key(task: &TaskName, state: &State) -> Option<RevisionKey> {
    let revision = state.registry.revision(task)?;
    let secrets = Secrets::from_spec(&state.registry.spec_of(revision));
    Some(if uses_local_config(state) {
        // This agent renumbers its revisions on every start, so only their contents can be compared.
        RevisionKey { number: 0, local_values_hash: Digest::of(&(revision.digest(), secrets)).short() }
    } else {
        RevisionKey { number: revision.number, local_values_hash: Digest::of(&(task, secrets)).short() }
    })
}
