//! `max_change_percent` compares with the instances that a module has applied last. Its resources outlive the task, and so
//! does this baseline: it guards the next task that gets the state, until that has applied.

use std::collections::{BTreeMap, BTreeSet};

use super::state::State;
use crate::records::{APPLIED, BASELINE};
use crate::task::{SavedHistory, TaskName};

/// The baselines that a new leader knows: the stored ones, and those of tasks that its files lack.
pub(super) fn take_over(
    mut stored: BTreeMap<TaskName, BTreeSet<u64>>,
    histories: &BTreeMap<TaskName, SavedHistory>,
    state: &mut State,
) {
    let lacking = histories.iter().filter(|(task, _)| !state.roster.has(task));
    stored.extend(lacking.filter_map(|(task, history)| Some((task.clone(), history.last_success.instances.clone()?))));
    state.tasks.restore_baselines(stored);
}

/// Stores the baseline of a module whose task is about to be removed.
pub(super) fn keep(task: &TaskName, state: &mut State) {
    if state.tasks.slots.spec(task).is_some_and(|spec| spec.module().is_some()) {
        set(task, of(task, state), state);
    }
}

/// Deletes the baseline of a state that is gone, or gives it to the task `to`, which gets that state.
pub(super) fn pass_on(former: &TaskName, to: Option<&TaskName>, state: &mut State) {
    let baseline = of(former, state);
    state.recorder.write(baseline.is_some().then(|| APPLIED.delete(former)));
    state.tasks.forget_applied(former);
    set(former, None, state);
    if let Some(to) = to {
        set(to, baseline, state);
    }
}

/// Gives a task that may be a renamed one the baseline of its former name. A person replaces its state, probably by that one.
pub(super) fn note_state_replaced(task: &TaskName, state: &mut State) {
    let mut formers = state.leading.rename(task).into_iter().flat_map(|rename| &rename.from);
    if let Some(baseline) = formers.find_map(|former| of(&former.name, state)) {
        set(task, Some(baseline), state);
    }
}

/// Deletes the inherited baseline of a task that has just applied, and so has its own.
pub(super) fn note_history(task: &TaskName, state: &mut State) {
    if state.tasks.slots.history(task).is_some_and(SavedHistory::has_just_applied) {
        set(task, None, state);
    }
}

fn of(task: &TaskName, state: &State) -> Option<BTreeSet<u64>> {
    state.tasks.baseline(task).cloned()
}

fn set(task: &TaskName, baseline: Option<BTreeSet<u64>>, state: &mut State) {
    let entry = baseline.as_ref().map_or_else(|| BASELINE.delete(task), |it| BASELINE.put(task, it));
    if state.tasks.set_baseline(task, baseline) {
        state.recorder.write([entry]);
    }
}
