//! The leader's records of where the states live (docs/protocol.md, W1).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Mode;
use super::state::State;
use crate::cluster::Feature;
use crate::cluster::settings::LeadershipMode;
use crate::hold::{Change, Hold, Reason};
use crate::records::{HOLDS, WORKSPACE};
use crate::rules::Rule;
use crate::task::report::RunResult;
use crate::task::{SavedHistory, TaskName, TaskSpec, Trigger};
use crate::workspace::Workspace;

/// A new leader has these records and holds. It may have another backend, so its runs search for missing states again.
pub(super) fn take_over(
    stored: BTreeMap<TaskName, Workspace>,
    holds: &mut BTreeMap<TaskName, Vec<Hold>>,
    state: &mut State,
) {
    state.leading.workspaces = stored.into_iter().map(|(task, workspace)| (task, workspace.into())).collect();
    holds.retain(|task, holds| {
        if Change::Release(Reason::StateNotFound).apply(holds, 0) {
            state.recorder.write([if holds.is_empty() { HOLDS.delete(task) } else { HOLDS.put(task, holds) }]);
        }
        !holds.is_empty()
    });
}

/// The record for a run of this task. `None`: it has no state, or the cluster stores no locations.
pub(super) fn for_run(spec: &TaskSpec, state: &State) -> Option<Arc<Workspace>> {
    spec.module().filter(|_| are_stored(state))?;
    Some(state.leading.workspaces.get(&spec.name).cloned().unwrap_or_else(|| {
        let has_created = state.tasks.kept(&spec.name).is_some_and(has_created);
        Arc::new(if has_created { Workspace::unlocated() } else { Workspace::default() })
    }))
}

/// A run has found the state, and this is its record.
pub(super) fn keep(task: &TaskName, workspace: Workspace, state: &mut State) {
    state.recorder.write([WORKSPACE.put(task, &workspace)]);
    state.leading.workspaces.insert(task.clone(), Arc::new(workspace));
}

/// The next run of a task goes on with whatever its backend has.
pub(super) fn forget_location(task: &TaskName, state: &mut State) {
    if !are_stored(state) || state.leading.is_undecodable(task) {
        return;
    }
    let mut workspace = state.leading.workspaces.remove(task).map(Arc::unwrap_or_clone).unwrap_or_default();
    workspace.forget_location();
    // Without a record, the events of an existing task would say that it has a state.
    if state.roster.has(task) || workspace != Workspace::default() {
        keep(task, workspace, state);
    } else {
        state.recorder.write([WORKSPACE.delete(task)]);
    }
}

/// The state of a task is deleted, or moved to the task `to`.
pub(super) fn note_state_gone(former: &TaskName, to: Option<&TaskName>, state: &mut State) {
    let version = state.leading.workspaces.get(former).and_then(|workspace| workspace.version().cloned());
    forget_location(former, state);
    if let Some((to, workspace)) = to.and_then(|to| Some((to, state.leading.workspaces.get(to)?))) {
        let mut workspace = Workspace::clone(workspace);
        workspace.set_version(version);
        keep(to, workspace, state);
    }
}

/// The resources of a task are destroyed. That stays known when its events are deleted.
pub(super) fn note_destroyed(task: &TaskName, state: &mut State) {
    if let Some(mut workspace) = state.leading.workspaces.get(task).map(|workspace| Workspace::clone(workspace)) {
        workspace.note_destroyed();
        keep(task, workspace, state);
    }
}

/// In mode `alive`, two leaders could store different locations.
fn are_stored(state: &State) -> bool {
    let (settings, view) = (&state.settings, &state.view);
    settings.mode == Mode::Daemon
        && (!settings.clustered || view.mode == LeadershipMode::Quorum)
        && view.version.allows(Feature::StateLocations)
        && settings.rules.keep(Rule::StateLocation)
}

/// Whether a run since the last destruction has created a resource.
fn has_created(history: &SavedHistory) -> bool {
    let since = history.events.iter().take_while(|event| !event.has_trigger(Trigger::Destroy));
    let applied = since.filter(|event| event.result == RunResult::Success);
    applied.filter_map(|event| event.resources.as_ref()).any(|resources| resources.summary.add > 0)
}
