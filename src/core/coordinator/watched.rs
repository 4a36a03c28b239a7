//! A leader whose files still have an earlier condition or module input of a task would destroy what the later one has made.
//!
//! So the task is held under that leader. Going back counts if an operator reloads it, restarts the agent that brought the
//! later one, or dismisses the hold. Files that no leader has had are taken as they are.

use super::own_instance;
use super::state::State;
use crate::cluster::Feature;
use crate::hold::{Change, Hold, Reason};
use crate::records::{WATCHED, Watched};
use crate::revision::{Digest, RevisionId};
use crate::task::spec::Condition;
use crate::task::{TaskName, TaskSpec};

/// The number of earlier hashes that are recognised.
const REPLACED_MAX: usize = 32;

/// `None`: the task has no module. The times of a schedule do not change what is applied.
fn hash(spec: &TaskSpec) -> Option<RevisionId> {
    let condition = Some(&spec.condition).filter(|it| !matches!(it, Condition::Schedule { .. }));
    spec.module().map(|_| Digest::of(&(condition, &spec.inputs)).short())
}

/// Compares the files of this leader with the records. `before`: its files before a reload.
pub(super) fn compare(before: &[TaskSpec], state: &mut State) {
    if !state.view.version.allows(Feature::Revisions) || state.settings.mode != super::Mode::Daemon {
        return;
    }
    let instance = own_instance(&state.view);
    let files = state.roster.files().iter().filter(|spec| state.roster.has(&spec.name));
    for (task, own) in files.filter_map(|spec| Some((spec.name.clone(), hash(spec)?))).collect::<Vec<_>>() {
        let is_edited = || before.iter().any(|spec| spec.name == task && hash(spec) != Some(own));
        let is_outdated = |known: &Watched| known.replaced.contains(&own) && known.instance != instance;
        if state.watched.get(&task).is_some_and(is_outdated) && !is_edited() {
            let text = format!(
                "the files of the leader, {}, have an earlier `condition` or `module_input` than its last runs. Give that \
                 agent the current files and reload it, which releases the task. To go back to the earlier ones instead, \
                 check `quorate task inspect {task}`",
                state.settings.me
            );
            state.change_holds(&task, &Change::Place(Hold::new(&task, Reason::OutdatedFiles, text)));
        } else {
            accept(&task, state);
            state.change_holds(&task, &Change::Release(Reason::OutdatedFiles));
        }
        state.recorder.end_decision();
    }
}

/// What this leader's files say about the task is in force from now on.
pub(super) fn accept(task: &TaskName, state: &mut State) {
    let known = state.watched.get(task);
    let own = state.roster.task(task).and_then(|spec| hash(&spec));
    let Some(current) = own.filter(|own| known.is_none_or(|known| known.current != *own)) else { return };
    if state.undecodable.contains_key(task) {
        return;
    }
    let earlier = known.into_iter().flat_map(|known| known.replaced.iter().chain([&known.current]));
    let mut replaced: Vec<RevisionId> = earlier.copied().filter(|hash| *hash != current).collect();
    replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
    let watched = Watched { current, instance: own_instance(&state.view), replaced };
    state.recorder.write([WATCHED.put(task, &watched)]);
    state.watched.insert(task.clone(), watched);
}
