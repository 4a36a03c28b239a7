//! Persists what each task has applied, and updates that record when its Terraform state is deleted or moved.
//!
//! The values are part of the task history. [`crate::records::applied`] maps them to registers.
//!
//! `max_change_percent` compares against the *baseline*: the instances that a module last applied. Like the module's
//! resources, the baseline outlives the task. It guards the next task that inherits the state, until that task's first
//! apply.

use std::collections::{BTreeMap, BTreeSet};

use crate::coordinator::Output;
use crate::coordinator::state::State;
use crate::definition::{Query, TaskSpec};
use crate::ids::ResourceId;
use crate::records::applied::{AppliedBeforeAbsence, ResidualHistory};
use crate::records::{self, SyncRecord};
use crate::registry::Task;
use crate::task::speculative::{base_task_name, is_speculative_name};
use crate::task::{NewQueries, SavedHistory, SeenNames, SeenNamesByQuery, StartAttempt, TaskName, seen_names};

/// Adds the separately stored parts to the histories that a new leader loaded, and notifies the sources of the service,
/// node and key names to expect.
pub(crate) fn recover(
    residual_history: ResidualHistory,
    histories: &mut BTreeMap<TaskName, SavedHistory>,
    state: &mut State,
) {
    residual_history.add_to(histories);
    for (task, SavedHistory { last_success, attempts, .. }) in &mut *histories {
        // A task that is missing from this leader's configuration leaves its guard baseline behind, like a removed
        // task.
        if !state.registry.has(task) && last_success.instances.is_some() {
            last_success.inherited_baseline.clone_from(&last_success.instances);
        }
        // These names are left over from the first run of a task that was never created.
        if !state.registry.is_known(task) && !attempts.latest.seen_names.is_empty() {
            attempts.latest.seen_names.clear();
            state.recorder.write([records::applied::seen_names_entry(task, &attempts.latest.seen_names)]);
        }
    }
    state.emit(Output::ExpectNames(seen_names::merge(
        histories.values().map(|history| &history.attempts.latest.seen_names),
    )));
}

// Runs.

/// Stores the service, node and key names in a starting attempt's inputs, if the attempt is an apply.
pub(crate) fn record_start(start: &StartAttempt, state: &mut State) {
    if start.kind.applies() {
        let tasks = state.tasks.view();
        let is_in_sync = tasks.history(&start.task).is_some_and(|history| history.sync.difference.is_none());
        let is_unchanged = is_in_sync && start.trigger.is_condition_change();
        // The output of a check raises the index, and Consul loses no input by going back to before that.
        let index_of = |query: &Query| {
            let index = tasks.response_index(query);
            let seen = seen_input_names(&start.task, state).iter().find(|(other, _)| other == query);
            seen.filter(|(_, seen)| is_unchanged && seen.index > 0).map_or(index, |(_, seen)| seen.index.min(index))
        };
        let names = seen_names::names_in_inputs(&start.inputs, index_of);
        set_seen_input_names(&start.task, names, state);
    }
}

/// Stores the inputs and resources of an apply that has just succeeded, for the first run on another agent.
pub(super) fn record_success(task: &TaskName, resources: Option<&[ResourceId]>, state: &mut State) {
    if let Some(history) = state.tasks.view().history(task) {
        state.recorder.write(records::applied::full_inputs_entry(task, history, resources));
    }
}

/// Stores a task's updated history and publishes its new events. Drops the inherited guard baseline once the task has
/// applied.
pub(crate) fn record_history(task: &TaskName, state: &mut State) {
    let Some(history) = state.tasks.view().history(task) else { return };
    if !may_write(task, state) || history.count == 0 {
        return;
    }
    let written_history = &mut state.term.entry(task).written_history;
    state.recorder.write(records::history::entries(task, history, written_history));
    state.events.record_history(task, history);
    if history.latest_run_applied() {
        set_inherited_baseline(task, None, state);
    }
}

/// Stores the time at which a task went out of sync.
pub(crate) fn record_sync(task: &TaskName, state: &mut State) {
    if may_write(task, state)
        && let Some(history) = state.tasks.view().history(task)
    {
        state.recorder.write([records::applied::sync_entry(task, history)]);
    }
}

/// Stores the updated progress of chained tasks. Must be called before any process starts.
pub(crate) fn record_progress(state: &mut State) {
    while let Some((task, progress)) = state.tasks.poll_unsaved_progress() {
        let entry = records::applied::progress(&task, progress);
        if may_write(&task, state) {
            state.recorder.write([entry]);
        } else {
            state.tasks.record_progress_dropped(&task);
        }
    }
}

/// Whether this leader has loaded all of a task's records, so that a write cannot lose data.
fn may_write(task: &str, state: &State) -> bool {
    state.is_recovered && !state.term.is_undecodable(task)
}

// Changes to a task or its Terraform state.

/// Prevents any leader from skipping the task's next run, even if the inputs match its last successful run.
pub(super) fn forbid_skip(task: &TaskName, state: &mut State) {
    if state.tasks.histories().forbid_skip(task) {
        record_history(task, state);
    }
}

/// Prevents skipping the next run of a newly enabled module task, because operators disable a task to edit its
/// Terraform state.
pub(crate) fn assume_state_edited(task: &TaskName, state: &mut State) {
    if state.registry.task(task).is_some_and(|spec| spec.enabled && spec.module().is_some()) {
        forbid_skip(task, state);
    }
}

/// Discards the last successful run's inputs when a different module or different variables become current. Their runs
/// may fail halfway, in which case a rollback legitimately deletes resources.
pub(crate) fn delete_inputs_if_module_changed(task: &TaskName, old_task: &Task, new_task: &Task, state: &mut State) {
    let revisions = old_task.current().zip(new_task.current());
    if revisions.is_some_and(|(old, new)| old.number != new.number && old.id() != new.id()) {
        state.recorder.write([records::LAST_APPLY.delete(task)]);
    }
}

/// Clears the input names that a deleted task last saw. Also deletes its guard baseline if that may be the undecodable
/// record.
pub(crate) fn remove_task(task: &TaskName, state: &mut State) {
    set_seen_input_names(task, SeenNamesByQuery::new(), state);
    if state.term.is_undecodable(task) && baseline(task, state).is_none() {
        state.recorder.write([records::applied::inherited_instances_entry(task, None)]);
    }
}

/// Stores the last applied instances of a module task that is about to be removed, as the guard baseline of its
/// Terraform state.
pub(crate) fn keep_baseline(task: &TaskName, state: &mut State) {
    if state.tasks.view().spec(task).is_some_and(|spec| spec.module().is_some()) {
        set_inherited_baseline(task, baseline(task, state), state);
    }
}

/// Keeps what a task has applied, in case it returns to the configuration files. Call it before the scheduler drops the task.
pub(crate) fn keep_for_return(task: &TaskName, state: &mut State) {
    let tasks = state.tasks.view();
    let Some(mut history) = tasks.history(task).cloned() else { return };
    // The events are not kept, and without them the device would seem to have the last success.
    if history.attempts.has_run_since_success() || tasks.has_run(task) {
        history.last_success.desired = None;
    }
    let applied = AppliedBeforeAbsence {
        instances: history.last_success.baseline().cloned(),
        sync: SyncRecord::from_history(&history),
        progress: tasks.progress(task).cloned(),
    };
    state.registry.keep_applied(task, applied.encode());
}

/// Gives a task that has returned to the configuration files what it had applied. `before` is its entry during the absence.
pub(crate) fn restore_after_return(task: &TaskName, before: &Task, state: &mut State) {
    let applied = state.registry.entry(task).applied_before_absence(before).and_then(AppliedBeforeAbsence::decode);
    let Some(AppliedBeforeAbsence { instances, sync, progress }) = applied else { return };
    let mut history = SavedHistory::default();
    sync.add_to(&mut history);
    history.last_success.instances.clone_from(&instances);
    state.tasks.histories().resume(task, history);
    // The other instances are stored only with an event.
    set_inherited_baseline(task, instances, state);
    record_sync(task, state);
    if let Some(progress) = progress {
        state.tasks.failover().restore_progress(task, progress, state.view.restore_epoch);
    }
}

/// Deletes the guard baseline of a deleted Terraform state, or moves it to the task `successor`, which inherits the
/// state.
pub(crate) fn transfer_baseline(previous: &TaskName, successor: Option<&TaskName>, state: &mut State) {
    let baseline = baseline(previous, state);
    if baseline.is_some() {
        state.recorder.write([records::applied::delete_instances(previous)]);
    }
    state.tasks.histories().clear_applied_instances(previous);
    set_inherited_baseline(previous, None, state);
    if let Some(successor) = successor {
        set_inherited_baseline(successor, baseline, state);
    }
}

/// Gives a possibly renamed task the guard baseline of its previous name. Called when an operator replaces the task's
/// Terraform state, probably with the previous task's.
pub(crate) fn record_state_replaced(task: &TaskName, state: &mut State) {
    let mut predecessors = state.term.rename(task).into_iter().flat_map(|rename| &rename.predecessors);
    if let Some(baseline) = predecessors.find_map(|previous| baseline(&previous.name, state)) {
        set_inherited_baseline(task, Some(baseline), state);
    }
}

/// Returns the guard baseline stored under this name, unless it is empty. If the task does not exist, there can only be
/// an inherited guard baseline.
fn baseline(task: &str, state: &State) -> Option<BTreeSet<u64>> {
    let baseline = match state.tasks.view().history(task) {
        Some(history) => history.last_success.baseline(),
        None => inherited_baseline(task, state),
    };
    baseline.filter(|instances| !instances.is_empty()).cloned()
}

fn inherited_baseline<'a>(task: &str, state: &'a State) -> Option<&'a BTreeSet<u64>> {
    state.tasks.view().history_by_name(task)?.last_success.inherited_baseline.as_ref()
}

/// Replaces and stores the inherited guard baseline under a name.
fn set_inherited_baseline(task: &TaskName, baseline: Option<BTreeSet<u64>>, state: &mut State) {
    if baseline.is_some() || inherited_baseline(task, state).is_some() {
        state.recorder.write([records::applied::inherited_instances_entry(task, baseline.as_ref())]);
        state.tasks.histories().set_inherited_baseline(task, baseline);
    }
}

// Names that the sources are expected to return.

/// Returns the queries whose results no task has applied yet.
pub(crate) fn new_queries(state: &State) -> NewQueries {
    new_queries_of(&mut state.tasks.view().all_specs(), state)
}

/// Returns [`new_queries`], restricted to `queries`. Examines only the tasks that use them.
pub(crate) fn new_queries_among(queries: &BTreeSet<Query>, state: &State) -> NewQueries {
    let mut new = new_queries_of(&mut state.tasks.view().specs_using(queries), state);
    new.retain(|query, _| queries.contains(query));
    new
}

fn new_queries_of<'a>(specs: &mut dyn Iterator<Item = &'a TaskSpec>, state: &'a State) -> NewQueries {
    let tasks = state.tasks.view();
    let has_run = |task: &str| tasks.history(task).is_some_and(|history| history.count > 0);
    // The placeholder task of a speculative plan has no history, so it says nothing about the queries of an existing
    // task.
    let specs =
        specs.filter(|spec| !(is_speculative_name(&spec.name) && state.registry.has(base_task_name(&spec.name))));
    seen_names::new_queries(specs.map(|spec| (spec, seen_input_names(&spec.name, state), has_run(&spec.name))))
}

/// Records that this task, and every other task that uses these queries, expects no particular names in their results.
pub(crate) fn clear_expected_names(task: &TaskName, queries: &[Query], state: &mut State) {
    for name in state.tasks.view().names_with_history() {
        let mut names = seen_input_names(&name, state).to_vec();
        if name == *task {
            names.retain(|(query, _)| !queries.contains(query));
            names.extend(queries.iter().map(|query| (query.clone(), SeenNames::default())));
        } else {
            for (_, seen) in names.iter_mut().filter(|(query, _)| queries.contains(query)) {
                *seen = SeenNames::default();
            }
        }
        set_seen_input_names(&name, names, state);
    }
}

/// Returns the service, node and key names in the inputs of a task's latest attempt.
fn seen_input_names<'a>(task: &str, state: &'a State) -> &'a [(Query, SeenNames)] {
    state.tasks.view().history_by_name(task).map_or(&[], |history| &history.attempts.latest.seen_names)
}

/// Replaces and stores the service, node and key names that a task's latest attempt saw.
fn set_seen_input_names(task: &TaskName, names: SeenNamesByQuery, state: &mut State) {
    if seen_input_names(task, state) != names {
        state.recorder.write([records::applied::seen_names_entry(task, &names)]);
        state.tasks.histories().set_seen_input_names(task, names);
    }
}
