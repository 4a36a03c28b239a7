//! The leader's records of where each task's Terraform state is stored (docs/internals/protocol.md, W1).
//!
//! [`state_pushes`] pushes the states that applies could not save, [`renames`] makes a new task wait for a removed
//! task's state, and [`task_removal`] decides which records and holds outlive a task.

pub(super) mod renames;
pub(super) mod state_pushes;
pub(super) mod task_removal;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use tracing::warn;

use super::Mode;
use super::state::State;
use crate::cluster::settings::LeadershipMode;
use crate::definition::TaskSpec;
use crate::hold::{Hold, HoldChange, Reason};
use crate::records::{self, WORKSPACE};
use crate::resource_changes::ResourcesToCheck;
use crate::rules::Rule;
use crate::state::holds::Replacement;
use crate::task::report::{RunEvent, RunResult};
use crate::task::speculative::{base_task_name, is_speculative_name};
use crate::task::{ObstacleKind, Outcome, RunId, RunKind, SavedHistory, TaskName, Trigger};
use crate::workspace::actions::PendingActions;
use crate::workspace::checks::FailedChecks;
use crate::workspace::usage::{Claim, LockAdvice};
use crate::workspace::{SearchWarnings, Workspace, WorkspaceWarnings, adoption_advice};

/// Loads the stored locations and releases the holds for missing state. This leader may use a different backend, so its
/// runs search again.
pub(super) fn recover(
    stored: BTreeMap<TaskName, Workspace>,
    holds: &mut BTreeMap<TaskName, Vec<Hold>>,
    state: &mut State,
) {
    for (task, workspace) in &stored {
        publish_warnings(task, workspace, state);
    }
    state.term.workspaces = stored.into_iter().map(|(task, workspace)| (task, workspace.into())).collect_map();
    holds.retain(|task, holds| {
        if HoldChange::Release(Reason::StateNotFound).apply(holds, 0) {
            state.recorder.write([records::holds_entry(task, holds)]);
        }
        !holds.is_empty()
    });
}

/// Returns the workspace record for a run of this task, or `None` if the task has no Terraform state or the cluster
/// does not store locations.
pub(super) fn for_run(spec: &TaskSpec, state: &State) -> Option<Arc<Workspace>> {
    if spec.module().is_none() || !stores_state_locations(state) {
        return None;
    }
    let mut workspace = workspace_record(&spec.name, state);
    // A run starts only after all earlier runs of its task have exited (I9).
    workspace.usage.record_unclean_exit(state.time.wall.as_millisecond());
    Some(Arc::new(workspace))
}

/// Returns a task's stored workspace record. Without one, infers from the task's events whether it has Terraform state
/// somewhere.
fn workspace_record(task: &TaskName, state: &State) -> Workspace {
    match state.term.workspaces.get(task) {
        Some(workspace) => Workspace::clone(workspace),
        None if state.tasks.view().history(task).is_some_and(has_created_resources) => {
            Workspace::with_unknown_location()
        }
        None => Workspace::default(),
    }
}

/// Stores the workspace record that a run sent. If another task owns the URL, fails with that task's name (W7).
pub(super) fn store_from_run(
    task: &TaskName,
    kind: RunKind,
    mut reported: Workspace,
    state: &mut State,
) -> Result<(), TaskName> {
    if is_speculative_name(task) {
        // A deployment's plan may be the only run that the name ever has.
        let (task, denied) = (base_task_name(task).into(), reported.warnings.missing_permission);
        if denied.is_some() && workspace_record(&task, state).location().is_none() {
            update(&task, state, |workspace| workspace.warnings.missing_permission = denied);
        }
        return Ok(());
    }
    let mut stored = workspace_record(task, state);
    if let Some(claim @ Claim::Owns(_)) = &reported.usage.claim
        && stored.usage.claim != reported.usage.claim
        && let Some(owner) = owner_of(claim, state)
    {
        return Err(owner.clone());
    }
    reported.actions.keep_dismissals(&stored.actions);
    if stored.location().is_some() && stored.warnings == SearchWarnings::default() {
        // An operator may have dismissed them during the run.
        reported.warnings = SearchWarnings::default();
    }
    if stored.usage.failed_checks != reported.usage.failed_checks {
        reported.usage.failed_checks.warnings().for_each(|text| warn!(task = task.as_str(), "{text}"));
    }
    stored.usage.clone_from(&reported.usage);
    let is_read_only = matches!(kind, RunKind::Inspect | RunKind::DriftCheck | RunKind::Prepare);
    if is_read_only && stored.location().is_none() && reported.warnings.missing_permission.is_some() {
        stored.warnings.missing_permission.clone_from(&reported.warnings.missing_permission);
    }
    if is_read_only || stored == reported {
        store(task, stored, state);
    } else {
        store(task, reported, state);
        state.change_holds(task, &HoldChange::Release(Reason::StateNotFound));
    }
    Ok(())
}

/// Clears the warning about a missing state once an attempt has planned with that state. Warns about the creations
/// without a response once the task is in sync, because no later apply repeats them.
pub(super) fn record_attempt(task: &TaskName, kind: RunKind, outcome: &Outcome, state: &mut State) {
    if (kind.applies() || kind == RunKind::Destroy)
        && matches!(outcome, Outcome::Success | Outcome::Unchanged)
        && let Some(resources) = state.term.workspaces.get(task).map(|it| &it.usage.unanswered_creations)
        && !resources.changes.is_empty()
    {
        state.change_holds(task, &HoldChange::Place(Hold::unanswered_creations(task, resources.clone())));
        update(task, state, |workspace| workspace.usage.unanswered_creations = ResourcesToCheck::default());
    }
    let has_planned = (kind.applies() || matches!(kind, RunKind::DriftCheck | RunKind::Inspect))
        && matches!(outcome, Outcome::Success | Outcome::Planned(_) | Outcome::Drifted(_));
    let is_warning = |hold: &Hold| hold.reason == Reason::StateNotFound && !hold.blocks;
    if has_planned && state.tasks.view().task_holds(task).iter().any(is_warning) {
        state.change_holds(task, &HoldChange::Release(Reason::StateNotFound));
    }
}

/// Returns the task that has claimed this Terraform state URL. A removed task's claim is ignored, because its resources
/// in the state already prevent reuse.
fn owner_of<'a>(claim: &Claim, state: &'a State) -> Option<&'a TaskName> {
    let claimants = state.term.workspaces.iter().filter(|(_, workspace)| workspace.usage.claim.as_ref() == Some(claim));
    claimants.map(|(task, _)| task).find(|task| state.registry.has(task) || state.tasks.view().has_run(task))
}

/// Stores a task's workspace record, and reports any state lock that blocked its last run as an obstacle.
fn store(task: &TaskName, mut workspace: Workspace, state: &mut State) {
    workspace.retire_imported();
    publish_warnings(task, &workspace, state);
    match &workspace.usage.blocked_by {
        Some(lock) => {
            // The stored advice of an earlier release is `task run`, which overrides guards.
            let LockAdvice { text, command, .. } = LockAdvice::new(task, lock.text.clone(), lock.release_command());
            state.tasks.obstacles().set_obstacle(task, ObstacleKind::StateLocked.cleared_by(command, text));
        }
        None => state.tasks.obstacles().clear_obstacle(task, ObstacleKind::StateLocked),
    }
    // Without a record, an existing task's events would imply that it has Terraform state.
    if state.registry.has(task) || workspace != Workspace::default() {
        state.recorder.write([WORKSPACE.put(task, &workspace)]);
        state.term.workspaces.insert(task.clone(), Arc::new(workspace));
    } else {
        state.recorder.write([WORKSPACE.delete(task)]);
        state.term.workspaces.remove(task);
    }
}

/// Updates the warnings that the task status shows.
fn publish_warnings(task: &TaskName, workspace: &Workspace, state: &mut State) {
    let mut search = workspace.warnings.clone();
    search.missing_permission.take_if(|_| state.term.is_denied_search_dismissed);
    let warnings = WorkspaceWarnings { search, failed_checks: workspace.usage.failed_checks.clone() };
    let warnings = Some(warnings).filter(|it| *it != WorkspaceWarnings::default());
    if state.term.workspace_warnings.get(task) != warnings.as_ref() {
        let published = Arc::make_mut(&mut state.term.workspace_warnings);
        match warnings {
            Some(warnings) => published.insert(task.clone(), warnings),
            None => published.remove(task),
        };
        state.is_snapshot_stale = true;
    }
}

/// Changes the record of a task name, if the cluster stores such records.
fn update(task: &TaskName, state: &mut State, change: impl FnOnce(&mut Workspace)) {
    if stores_state_locations(state) && !state.term.is_undecodable(task) {
        let mut workspace = workspace_record(task, state);
        change(&mut workspace);
        store(task, workspace, state);
    }
}

/// Forgets a removed task's failed checks, and deletes its record if it has nothing else to say.
pub(super) fn drop_if_blank(task: &TaskName, state: &mut State) {
    if state.term.workspaces.get(task).is_some_and(|it| it.usage.failed_checks != FailedChecks::default()) {
        update(task, state, |workspace| workspace.usage.failed_checks = FailedChecks::default());
    }
    if state.term.workspaces.get(task).is_some_and(|it| **it == Workspace::default()) {
        state.recorder.write([WORKSPACE.delete(task)]);
        state.term.workspaces.remove(task);
    }
}

/// Places a warning on a task whose apply may have exited without saving its Terraform state. If the cluster stores the
/// state, the state lock detects this more reliably (`state::holds`).
pub(super) fn record_lost_apply(task: &TaskName, run: RunId, agent: &MemberId, state: &mut State) {
    if state.settings.stores_terraform_state || state.registry.task(task).is_none_or(|spec| spec.module().is_none()) {
        return;
    }
    // A later lock must not be attributed to the lost run while the task is held (W6).
    if let Some(mut workspace) = state.term.workspaces.get(task).map(|workspace| Workspace::clone(workspace)) {
        workspace.usage.record_unclean_exit(state.time.wall.as_millisecond());
        store(task, workspace, state);
    }
    state.change_holds(task, &HoldChange::Place(Hold::lost_apply(task, run, agent)));
}

/// Dismisses a task's holds and warnings. Dismissing `state-not-found` also gives up the recorded state, unless the task
/// was held for using another task's URL and so has not lost its own state. Dismissing `unrepeatable-action` gives up that
/// action.
pub(super) fn dismiss_holds(task: &TaskName, state: &mut State) {
    let record = workspace_record(task, state);
    if record.warnings.missing_permission.is_some() && !state.term.is_denied_search_dismissed {
        dismiss_denied_searches(state);
    }
    if record.warnings != SearchWarnings::default() {
        update(task, state, |workspace| workspace.warnings = SearchWarnings::default());
    }
    let has_hold = |reason| state.tasks.view().task_holds(task).iter().any(|hold| hold.reason == reason);
    let (is_state_missing, is_action_stuck) = (has_hold(Reason::StateNotFound), has_hold(Reason::UnrepeatableAction));
    if is_action_stuck {
        update(task, state, |workspace| workspace.actions.dismiss_first());
    }
    if is_state_missing && record.usage.claim != Some(Claim::Refused) {
        if let Some(location) = record.location().filter(|_| record.version().is_some()) {
            let advice = adoption_advice(task);
            warn!(task = task.as_str(), "the state in {location} is no longer used. To use it after all, {advice}");
        }
        update(task, state, Workspace::record_dismissed);
    }
    state.change_holds(task, &HoldChange::Dismiss);
}

/// Lets every task start without the state that Consul may hide, and runs those that waited for it.
fn dismiss_denied_searches(state: &mut State) {
    state.term.is_denied_search_dismissed = true;
    state.recorder.write([records::DENIED_SEARCH_DISMISSED.put("", &state.time.wall.as_second())]);
    let published = state.term.workspace_warnings.clone();
    for (task, _) in published.iter().filter(|(_, warnings)| warnings.search.missing_permission.is_some()) {
        let workspace = workspace_record(task, state);
        publish_warnings(task, &workspace, state);
        if workspace.location().is_none() {
            update(task, state, |workspace| workspace.warnings.missing_permission = None);
        }
        if state.tasks.view().history(task).and_then(|history| history.events.front()).is_some_and(RunEvent::is_failure)
        {
            state.tasks.requests().repeat(task, state.time.moment());
        }
    }
}

/// Removes and returns a task's pending Terraform actions, if it has any.
pub(super) fn take_actions(task: &TaskName, state: &mut State) -> Option<PendingActions> {
    let mut workspace = Workspace::clone(state.term.workspaces.get(task).filter(|it| !it.actions.is_empty())?);
    let actions = workspace.actions.clone();
    workspace.actions.dismiss();
    store(task, workspace, state);
    Some(actions)
}

/// Records that an operator is about to replace a task's state in the cluster.
pub(super) fn record_replacement(task: &TaskName, replacement: Replacement, state: &mut State) {
    match replacement {
        Replacement::Push => update(task, state, Workspace::record_push),
        Replacement::Removal => update(task, state, Workspace::record_removal),
        Replacement::Restore => {}
    }
}

/// Records that a run of `successor` moved the state of `previous` within its backend.
pub(super) fn record_moved(previous: &TaskName, successor: &TaskName, state: &mut State) {
    let successor = workspace_record(successor, state);
    update(previous, state, |workspace| workspace.record_moved(&successor));
}

/// Records that a state was deleted, or moved to the task `successor`, which inherits the pending actions.
pub(super) fn record_state_deleted(previous: &TaskName, successor: Option<&TaskName>, state: &mut State) {
    if let Some((actions, successor)) = take_actions(previous, state).zip(successor) {
        update(successor, state, |workspace| workspace.actions.inherit(&actions, previous, successor));
    }
    update(previous, state, Workspace::record_deleted);
}

/// Records that a task's resources were destroyed. This record outlives the task's events.
pub(super) fn record_destroyed(task: &TaskName, state: &mut State) {
    if let Some(mut workspace) = state.term.workspaces.get(task).map(|workspace| Workspace::clone(workspace)) {
        workspace.record_destroyed();
        store(task, workspace, state);
    }
}

/// Whether the cluster stores state locations. In `alive` mode, two leaders could store conflicting ones.
pub(super) fn stores_state_locations(state: &State) -> bool {
    let settings = &state.settings;
    let view = &state.view;
    settings.mode == Mode::Daemon
        && (!settings.clustered || view.mode == LeadershipMode::Quorum)
        && settings.rules.is_enabled(Rule::StateLocation)
}

/// Whether any run since the last destroy created a resource.
fn has_created_resources(history: &SavedHistory) -> bool {
    let events_since_destroy = history.events.iter().take_while(|event| !event.has_trigger(Trigger::Destroy));
    let successes = events_since_destroy.filter(|event| event.result == RunResult::Success);
    successes.filter_map(|event| event.resources.as_ref()).any(|resources| resources.summary.add > 0)
}
