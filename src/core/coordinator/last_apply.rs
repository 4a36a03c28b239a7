//! Stores the revision and the inputs of each successful apply of a module, for the first run on another agent.

use quorate_proto::message::{Entry, VALUE_MAX};

use super::state::State;
use crate::cluster::version::Feature;
use crate::records::{LAST_APPLY, LastApply};
use crate::roster::Task;
use crate::task::{Inputs, RunId, TaskName};

/// Stores the revision and the inputs of an apply that has just succeeded. Without inputs, as for an adopted run, or with
/// too large ones, it deletes the record.
pub(super) fn record(task: &TaskName, run: RunId, inputs: Option<Inputs>, state: &mut State) {
    let event = state.tasks.slots.history(task).and_then(|kept| kept.events.front());
    let Some(revision) = event.and_then(|event| event.revision) else { return };
    let fits = |entry: &Entry| entry.value.as_ref().is_some_and(|value| value.len() <= VALUE_MAX / 2);
    if state.view.version.allows(Feature::ExtensibleRecords) {
        let entry = inputs.map(|inputs| LAST_APPLY.put(task, &LastApply::new(run, revision, inputs))).filter(fits);
        state.recorder.write([entry.unwrap_or_else(|| LAST_APPLY.delete(task))]);
    }
}

/// Forgets the last apply when another module or other variables become current. Their runs may fail halfway, and a roll-back
/// then has a good reason to delete resources.
pub(super) fn forget_if_replaced(task: &TaskName, before: &Task, now: &Task, state: &mut State) {
    let both = before.current().zip(now.current());
    let is_replaced = both.is_some_and(|(was, is)| was.number != is.number && was.id() != is.id());
    if is_replaced && state.view.version.allows(Feature::ExtensibleRecords) {
        state.recorder.write([LAST_APPLY.delete(task)]);
    }
}
