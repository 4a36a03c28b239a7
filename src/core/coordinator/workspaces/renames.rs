//! Holds a renamed task for an operator, because it would otherwise recreate all its resources
//! (docs/internals/protocol.md, W5).
//!
//! A new task is a suspected rename if it has the module and variables of a removed task, and shares a query with it. The suspicion is stored before the
//! new task is, and the task cannot run until the driver has read the Terraform states. If the removed task has
//! resources and the new one has none, the new task is held until that state is moved or deleted. Tasks created through
//! the CTS-compatible API are never suspected.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_cluster::collections::Collect as _;

use crate::coordinator::requests::context::{Context, delete_task_records};
use crate::coordinator::runs::applied;
use crate::coordinator::state::State;
use crate::coordinator::{Mode, Output, definitions, workspaces};
use crate::definition::TaskSpec;
use crate::hold::{Hold, HoldChange, Reason, dismiss_command};
use crate::records::{RENAME, RemovedTask, Rename};
use crate::registry::{Task, TaskRevision, plain_variables};
use crate::revision::RevisionCause;
use crate::rules::{Rule, Rules};
use crate::task::report::RunResult;
use crate::task::{ObstacleKind, SavedHistory, TaskName, Trigger};

const READING_STATE_MESSAGE: &str = "the leader is reading the Terraform state of a removed task with the same module";

/// Records the removed tasks that these new tasks may have been renamed from. `stored_histories` provides the histories
/// during failover.
pub(crate) fn detect_renames(
    added: &[TaskName],
    stored_histories: Option<&BTreeMap<TaskName, SavedHistory>>,
    state: &mut State,
) {
    let history = |name: &TaskName| {
        stored_histories.and_then(|histories| histories.get(name)).or_else(|| state.tasks.view().history(name))
    };
    if added.is_empty() || !state.settings.rules.is_enabled(Rule::RenamedTaskIsHeld) {
        return;
    }
    let to_removed_task = |(name, task): &(&TaskName, Task)| {
        let was_used = || {
            task.revisions.last().is_some_and(|last| !last.needs_validation())
                && !state.term.workspaces.get(*name).is_some_and(|it| it.is_destroyed())
        };
        RemovedTask { name: (*name).clone(), has_applied: history(name).map_or_else(was_used, has_applied) }
    };
    let removed_tasks = state.registry.stored_tasks().iter().filter(|(_, task)| task.desired().is_none());
    let mut removed_tasks: Vec<_> = removed_tasks.map(|(name, task)| (name, Task::clone(task))).collect();
    for (name, task) in &mut removed_tasks {
        task.end_absence(name);
    }
    let suspected_rename = |name: &TaskName| {
        if state.term.rename(name).is_some() {
            return None;
        }
        let new_revision = state.registry.revision(name)?;
        // Correcting a module's directory does not create a revision.
        let spec = state.registry.spec_of(new_revision);
        let source = spec.module()?;
        let predecessors: Vec<_> = removed_tasks
            .iter()
            .filter(|(_, task)| may_be_rename_of(new_revision, source, task, state.settings.rules))
            .map(to_removed_task)
            .collect();
        (!predecessors.is_empty()).then(|| (name.clone(), Rename { predecessors, is_held: false }))
    };
    store_suspected_renames(added.iter().filter_map(suspected_rename).collect_map(), state);
}

/// Whether a new task would do the same work as a removed one. Unknown values, such as secrets, are treated as equal.
fn may_be_rename_of(new_revision: &TaskRevision, source: &str, removed: &Task, rules: Rules) -> bool {
    if !removed.record.deleted {
        // Earlier releases stored at most the module source.
        return removed.record.module.as_deref().is_none_or(|old_source| may_be_same_source(old_source, source));
    }
    let module_digest = |it: &TaskRevision| Some(it.module.as_ref()?.packages.get(it.spec.name.as_str())?.digest);
    removed.revisions.iter().any(|old_revision| {
        let has_same_module = old_revision.spec.module().is_some_and(|old_source| {
            match module_digest(old_revision).zip(module_digest(new_revision)) {
                Some((old_digest, new_digest)) => {
                    old_digest == new_digest || Path::new(old_source) == Path::new(source)
                }
                None => may_be_same_source(old_source, source),
            }
        });
        let is_related = || have_related_arguments(&old_revision.spec, &new_revision.spec);
        has_same_module && (is_related() || !rules.is_enabled(Rule::UnrelatedTaskIsNotHeld))
    })
}

/// Whether two tasks have the same variables, and either the same condition or a query in common.
fn have_related_arguments(a: &TaskSpec, b: &TaskSpec) -> bool {
    let variables = |spec: &TaskSpec, other: &TaskSpec| {
        let mut variables = plain_variables(spec);
        variables.retain(|name, _| !other.run.sensitive.contains(name));
        variables
    };
    let queries = b.queries();
    variables(a, b) == variables(b, a)
        && (a.condition == b.condition || a.queries().iter().any(|query| queries.contains(query)))
}

/// Whether two module sources may be the same. Each agent may keep its local modules in a different directory.
fn may_be_same_source(a: &str, b: &str) -> bool {
    let a = Path::new(a);
    let b = Path::new(b);
    a == b || a.is_absolute() && b.is_absolute() && a.file_name() == b.file_name()
}

/// Whether any run since the last destroy got past the plan stage.
fn has_applied(history: &SavedHistory) -> bool {
    let mut events_since_destroy =
        history.events.iter().take_while(|it| !(it.is_success() && it.has_trigger(Trigger::Destroy)));
    events_since_destroy.any(|event| event.result != RunResult::Planned)
}

/// Stores new suspected renames. A task that is renamed again passes on its own predecessors.
fn store_suspected_renames(suspects: BTreeMap<TaskName, Rename>, state: &mut State) {
    if state.settings.mode != Mode::Daemon {
        return;
    }
    for (task, mut rename) in suspects {
        let inherited = rename
            .predecessors
            .iter()
            .filter_map(|previous| state.term.rename(&previous.name))
            .flat_map(|it| &it.predecessors);
        for previous in inherited.cloned().collect::<Vec<_>>() {
            if previous.name != task && rename.predecessors.iter().all(|existing| existing.name != previous.name) {
                rename.predecessors.push(previous);
            }
        }
        state.recorder.write([RENAME.put(&task, &rename)]);
        state.term.entry(&task).rename = Some(rename);
    }
}

/// Requests the Terraform states needed to check the suspected renames, and blocks those tasks until the response
/// arrives.
pub(crate) fn read_states(state: &mut State) {
    let mut tasks = BTreeSet::new();
    let mut blocked = Vec::new();
    for (task, rename) in state.term.renames().iter().filter(|(task, _)| can_check_rename(task, state)) {
        tasks.extend(rename.predecessors.iter().map(|previous| previous.name.clone()).chain([task.clone()]));
        blocked.extend((!rename.is_held).then(|| task.clone()));
    }
    if !tasks.is_empty()
        && let Some(epoch) = state.recorder.epoch()
    {
        state.emit(Output::ReadStates(epoch, tasks));
    }
    for task in &blocked {
        state.tasks.obstacles().set_obstacle(task, ObstacleKind::RenameCheck.self_clearing(READING_STATE_MESSAGE));
    }
}

/// Whether this leader can check a suspected rename. A leader with a different configuration leaves it unchanged.
fn can_check_rename(task: &TaskName, state: &State) -> bool {
    state.registry.has(task) && !state.term.is_undecodable(task)
}

/// Which tasks have resources in their Terraform state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateReadResult {
    /// The tasks that [`Output::ReadStates`] requested.
    pub tasks: BTreeSet<TaskName>,
    /// The tasks whose state has resources or is unreadable. `None` if an external backend stores the states.
    pub with_resources: Option<BTreeSet<TaskName>>,
}

/// Holds or releases each suspected rename. `may_be_running` returns whether a task may have a run in progress whose
/// resources are not in any state yet.
pub(crate) fn resolve_renames(states: &StateReadResult, may_be_running: impl Fn(&TaskName) -> bool, state: &mut State) {
    let is_read = |task: &TaskName, rename: &Rename| {
        states.tasks.contains(task) && rename.predecessors.iter().all(|previous| states.tasks.contains(&previous.name))
    };
    for (task, mut rename) in state.term.renames() {
        if !can_check_rename(&task, state) || !is_read(&task, &rename) {
            continue;
        }
        let state_has_resources = |task: &TaskName| states.with_resources.as_ref().map(|tasks| tasks.contains(task));

        // A leader may have moved the state and died before moving the pinned versions.
        let is_moved = |it: &&RemovedTask| {
            rename.is_held && (state_has_resources(&it.name), state_has_resources(&task)) == (Some(false), Some(true))
        };
        if let Some(previous) = rename.predecessors.iter().find(is_moved) {
            state.registry.record_state_deleted(&previous.name, Some(&task), &definitions::leader_info(state));
        }
        let has_resources = |it: &RemovedTask| {
            let is_in_backend = state.term.workspaces.get(&it.name).is_some_and(|workspace| workspace.is_in_backend());
            may_be_running(&it.name)
                || state_has_resources(&it.name).unwrap_or(it.has_applied)
                || is_in_backend && it.has_applied
        };
        rename.predecessors.retain(|previous| !state.registry.has(&previous.name) && has_resources(previous));
        let is_dismissed =
            rename.is_held && !state.tasks.view().task_holds(&task).iter().any(|it| it.reason == Reason::Renamed);
        if is_dismissed || !rename.is_held && state_has_resources(&task) == Some(true) {
            rename.predecessors.clear();
        }
        hold_or_release(&task, rename, state);
    }
}

/// Updates all references to a task's Terraform state after it is deleted, or moved to the task `successor`.
pub(crate) fn record_state_deleted(previous: &TaskName, successor: Option<&TaskName>, cx: &mut Context<'_>) {
    applied::transfer_baseline(previous, successor, cx.state);
    workspaces::record_state_deleted(previous, successor, cx.state);
    if successor.is_some() && !cx.state.registry.has(previous) && cx.state.registry.is_known(previous) {
        delete_task_records(previous, cx.runs, cx.recovery, cx.state);
    }
    cx.state.registry.record_state_deleted(previous, successor, &definitions::leader_info(cx.state));
    definitions::apply_registry_changes(None, cx.runs, cx.recovery, cx.state);
    let state = &mut *cx.state;
    if let Some(successor) = successor {
        let lost_applies =
            state.tasks.view().task_holds(previous).iter().filter(|hold| hold.reason == Reason::LostApply);
        for hold in
            lost_applies.map(|hold| Hold { command: dismiss_command(successor), ..hold.clone() }).collect::<Vec<_>>()
        {
            state.change_holds(successor, &HoldChange::Place(hold));
        }
    }
    state.change_holds(previous, &HoldChange::Dismiss);
    for (task, mut rename) in state.term.renames() {
        let old_predecessors = rename.predecessors.clone();
        // A state that is moved to an unused name, such as a typo, may still belong to the renamed task.
        if let Some(successor) = successor.filter(|successor| !state.registry.has(successor)) {
            rename.predecessors.iter_mut().filter(|it| it.name == *previous).for_each(|it| it.name = successor.clone());
        }
        rename.predecessors.retain(|it| it.name != *previous && successor != Some(&task));
        if rename.predecessors != old_predecessors && (rename.is_held || rename.predecessors.is_empty()) {
            hold_or_release(&task, rename, state);
        }
    }
}

/// Updates the advice of the tasks that are held as a rename of `previous`, whose own holds changed.
pub(crate) fn update_advice(previous: &TaskName, state: &mut State) {
    if state.registry.has(previous) {
        return;
    }
    for (task, rename) in state.term.renames() {
        let is_held = state.tasks.view().task_holds(&task).iter().any(|hold| hold.reason == Reason::Renamed);
        if is_held && rename.predecessors.first().is_some_and(|first| first.name == *previous) {
            state.change_holds(&task, &HoldChange::Place(rename_hold(&task, &rename.predecessors, state)));
        }
    }
}

/// Completes a rename check. Holds the task if a possible predecessor remains, and releases it otherwise.
fn hold_or_release(task: &TaskName, mut rename: Rename, state: &mut State) {
    if rename.predecessors.is_empty() {
        state.term.entry(task).rename = None;
        state.recorder.write([RENAME.delete(task)]);
        state.change_holds(task, &HoldChange::Release(Reason::Renamed));
    } else {
        rename.is_held = true;
        state.recorder.write([RENAME.put(task, &rename)]);
        state.change_holds(task, &HoldChange::Place(rename_hold(task, &rename.predecessors, state)));
        state.term.entry(task).rename = Some(rename);
    }
    state.tasks.obstacles().clear_obstacle(task, ObstacleKind::RenameCheck);
}

/// Builds the hold for a task that may be a rename of one of these removed tasks, with the commands that an operator
/// can choose from.
fn rename_hold(task: &TaskName, predecessors: &[RemovedTask], state: &State) -> Hold {
    let previous = &predecessors[0].name;
    let dismiss = dismiss_command(task);
    let other_names: Vec<&str> = predecessors[1..].iter().take(5).map(|it| it.name.as_str()).collect();
    let others_hint =
        if other_names.is_empty() { String::new() } else { format!(" (like {})", other_names.join(", ")) };
    let delete_hint = if state.settings.stores_terraform_state {
        format!("`quorate state delete {previous}` stops tracking those resources, and ")
    } else {
        String::new()
    };
    let last_cause = state.registry.entry(previous).revisions.last().map(|last_cause| last_cause.cause);
    let deployment_hint = if matches!(last_cause, Some(RevisionCause::Deploy | RevisionCause::Rollback)) {
        format!(" It runs its own definition and does not inherit the last deployment or rollback of '{previous}'.")
    } else {
        String::new()
    };
    let unsaved_hint = if state.unsaved_holds(previous).is_empty() {
        String::new()
    } else {
        ", and first resolve its unsaved state, as `quorate status` describes".to_owned()
    };
    let message = format!(
        "it would recreate the resources of '{previous}', a removed task with the same module and variables, and an \
         overlapping condition{others_hint}.{deployment_hint} If it is a different task, {delete_hint}`{dismiss}` keeps \
         the old Terraform state and lets the task run. Otherwise, make sure that it is '{previous}' under a new \
         name{unsaved_hint}"
    );
    Hold { command: format!("quorate state move {previous} {task}"), ..Hold::new(task, Reason::Renamed, message) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::ServiceQuery;
    use crate::definition::spec::{Condition, NamedService, Services, TerraformWork, Work};
    use crate::registry::Providers;
    use crate::revision::{Digest, Package, PackedModule};

    fn revision(name: &str, module: &str, contents: &str, tenant: &str) -> TaskRevision {
        let variables = BTreeMap::from([("tenant".to_owned(), tenant.to_owned())]);
        let work =
            TerraformWork { module: module.to_owned(), version: String::new(), providers: Vec::new(), variables };
        let packages =
            BTreeMap::from([(name.to_owned(), Package { digest: Digest::of(&contents), ..Package::default() })]);
        let revision = TaskRevision::new(&TaskSpec::new(name, Work::Terraform(work)), &Providers::default());
        revision.with_module(None, Some(&PackedModule { packages, ..PackedModule::default() }))
    }

    #[test]
    fn a_rename_is_detected_by_matching_condition_variables_and_module() {
        let removed = Task { revisions: vec![revision("old", "/a/m", "one", "1").into()], ..Task::default() };
        let waits = |new_revision: &TaskRevision| {
            may_be_rename_of(new_revision, new_revision.spec.module().unwrap(), &removed, Rules::default())
        };
        assert!(waits(&revision("new", "/a/m/", "edited", "1")), "the same source");
        assert!(waits(&revision("new", "/a/renamed", "one", "1")), "the same contents");
        assert!(!waits(&revision("new", "/b/m", "other", "1")), "another module with the same name");
        assert!(!waits(&revision("new", "/a/m", "one", "2")), "other variables");
        let mut other = revision("new", "/a/m", "one", "1");
        other.spec.condition = Condition::Members { use_as_module_input: true };
        assert!(!waits(&other), "another condition");
        let mut deployed = removed.clone();
        deployed.revisions.push(revision("old", "/sent", "two", "2").into());
        assert!(
            may_be_rename_of(&revision("new", "/a/m", "one", "1"), "/a/m", &deployed, Rules::default()),
            "its files are renamed"
        );
    }

    #[test]
    fn rename_detection_needs_one_shared_query_and_ignores_variable_sensitivity() {
        let watching = |names: [&str; 2]| {
            let named = |name: &str| NamedService {
                query: ServiceQuery { name: name.to_owned(), ..ServiceQuery::default() },
                meta: BTreeMap::new(),
            };
            let mut revision = revision("task", "/a/m", "one", "1");
            revision.spec.condition =
                Condition::Services { services: Services::Names(names.map(named).into()), use_as_module_input: true };
            revision
        };
        let waits = |old: &TaskRevision, new_revision: &TaskRevision| {
            may_be_rename_of(
                new_revision,
                "/a/m",
                &Task { revisions: vec![old.clone().into()], ..Task::default() },
                Rules::default(),
            )
        };
        let old = watching(["api", "web"]);
        let mut sensitive = watching(["api", "web"]);
        assert!(waits(&old, &watching(["web", "api"])) && waits(&old, &watching(["web", "db"])));
        assert!(!waits(&old, &watching(["cache", "db"])));
        sensitive.spec.run.sensitive.extend(["tenant".to_owned()]);
        assert!(waits(&old, &sensitive) && waits(&sensitive, &old));
    }
}
