//! Holds a renamed task for an operator, because it would otherwise recreate all its resources (docs/protocol.md, W5).
//!
//! A new task is a suspected rename if it would do the same work as a removed task. The suspicion is stored before the
//! new task is, and the task cannot run until the driver has read the Terraform states. If the removed task has
//! resources and the new one has none, the new task is held until that state is moved or deleted. Tasks created through
//! the CTS-compatible API are never suspected.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use quorate_cluster::collections::{Collect as _, Sort as _};

use super::Output;
use super::context::{Context, delete_task_records};
use super::definitions;
use super::state::State;
use crate::definition::TaskSpec;
use crate::definition::spec::{Condition, Services};
use crate::hold::{Hold, HoldChange, Reason, dismiss_command};
use crate::records::{RENAME, RemovedTask, Rename};
use crate::revision::RevisionCause;
use crate::roster::{Task, TaskRevision, plain_variables};
use crate::rules::{Rule, Rules};
use crate::task::report::RunResult;
use crate::task::{ObstacleKind, SavedHistory, TaskName, Trigger};

const READING: &str = "the leader is reading the Terraform state of a removed task with the same module";

/// Records the removed tasks that these new tasks may have been renamed from. `stored_histories` provides the histories
/// during failover.
pub(super) fn detect_renames(added: &[TaskName], stored: Option<&BTreeMap<TaskName, SavedHistory>>, state: &mut State) {
    let history = |name: &TaskName| stored.and_then(|all| all.get(name)).or_else(|| state.tasks.view().history(name));
    if added.is_empty() || !state.settings.rules.is_enabled(Rule::RenameWaits) {
        return;
    }
    let previous = |(name, task): &(&TaskName, &Arc<Task>)| {
        let was_used = || {
            task.revisions.last().is_some_and(|last| !last.needs_validation())
                && !state.term.workspaces.get(*name).is_some_and(|it| it.is_destroyed())
        };
        RemovedTask { name: (*name).clone(), has_applied: history(name).map_or_else(was_used, has_applied) }
    };
    let gone: Vec<_> = state.registry.stored_tasks().iter().filter(|(_, task)| task.desired().is_none()).collect();
    let suspect = |name: &TaskName| {
        if state.term.rename(name).is_some() {
            return None;
        }
        let new = state.registry.revision(name)?;
        // Correcting a module's directory does not create a revision.
        let spec = state.registry.spec_of(new);
        let source = spec.module()?;
        let from: Vec<_> = gone
            .iter()
            .filter(|(_, task)| may_be_rename_of(new, source, task, state.settings.rules))
            .map(previous)
            .collect();
        (!from.is_empty()).then(|| (name.clone(), Rename { from, is_held: false }))
    };
    store_suspected_renames(added.iter().filter_map(suspect).collect_map(), state);
}

/// Whether a new task would do the same work as a removed one. Unknown values, such as secrets, are treated as equal.
fn may_be_rename_of(new: &TaskRevision, source: &str, removed: &Task, rules: Rules) -> bool {
    if !removed.record.deleted {
        // Earlier releases stored at most the module source.
        return removed.record.module.as_deref().is_none_or(|known| may_be_same_source(known, source));
    }
    let contents = |it: &TaskRevision| Some(it.module.as_ref()?.packages.get(it.spec.name.as_str())?.digest);
    removed.revisions.iter().any(|last| {
        let has_module = last.spec.module().is_some_and(|known| match contents(last).zip(contents(new)) {
            Some((was, is)) => was == is || Path::new(known) == Path::new(source),
            None => may_be_same_source(known, source),
        });
        let has_arguments = || arguments(&last.spec, &new.spec) == arguments(&new.spec, &last.spec);
        has_module && (has_arguments() || !rules.is_enabled(Rule::OtherTasksRun))
    })
}

/// Returns a task's condition and variables, normalized for comparison with those of `other`.
fn arguments(spec: &TaskSpec, other: &TaskSpec) -> (Condition, BTreeMap<String, String>) {
    let mut blocks = spec.condition.blocks().to_vec();
    let mut variables = plain_variables(spec);
    for block in &mut blocks {
        if let Condition::Services { services: Services::Names(names), .. } = block {
            names.order_by(|one, other| one.query.cmp(&other.query));
            names.dedup();
        }
    }
    blocks.order_by_key(Condition::queries);
    blocks.dedup();
    variables.retain(|name, _| !other.run.sensitive.contains(name));
    (Condition::from_blocks(blocks), variables)
}

/// Whether two module sources may be the same. Each agent may keep its local modules in a different directory.
fn may_be_same_source(one: &str, other: &str) -> bool {
    let one = Path::new(one);
    let other = Path::new(other);
    one == other || one.is_absolute() && other.is_absolute() && one.file_name() == other.file_name()
}

/// Whether any run since the last destroy got past the plan stage.
fn has_applied(history: &SavedHistory) -> bool {
    let mut since = history.events.iter().take_while(|it| !(it.is_success() && it.has_trigger(Trigger::Destroy)));
    since.any(|event| event.result != RunResult::Planned)
}

/// Stores new suspected renames. A task that is renamed again passes on its own predecessors.
fn store_suspected_renames(suspects: BTreeMap<TaskName, Rename>, state: &mut State) {
    if state.settings.mode != super::Mode::Daemon {
        return;
    }
    for (task, mut rename) in suspects {
        let earlier =
            rename.from.iter().filter_map(|previous| state.term.rename(&previous.name)).flat_map(|it| &it.from);
        for previous in earlier.cloned().collect::<Vec<_>>() {
            if previous.name != task && rename.from.iter().all(|known| known.name != previous.name) {
                rename.from.push(previous);
            }
        }
        state.recorder.write([RENAME.put(&task, &rename)]);
        state.term.entry(&task).rename = Some(rename);
    }
}

/// Requests the Terraform states needed to check the suspected renames, and blocks those tasks until the response
/// arrives.
pub(super) fn read_states(state: &mut State) {
    let mut tasks = BTreeSet::new();
    let mut blocked = Vec::new();
    for (task, rename) in state.term.renames().iter().filter(|(task, _)| is_decidable(task, state)) {
        tasks.extend(rename.from.iter().map(|previous| previous.name.clone()).chain([task.clone()]));
        blocked.extend((!rename.is_held).then(|| task.clone()));
    }
    if !tasks.is_empty()
        && let Some(epoch) = state.recorder.epoch()
    {
        state.emit(Output::ReadStates(epoch, tasks));
    }
    for task in &blocked {
        state.tasks.obstacles().place(task, ObstacleKind::RenameCheck.self_clearing(READING));
    }
}

/// Whether this leader can check a suspected rename. A leader with a different configuration leaves it unchanged.
fn is_decidable(task: &TaskName, state: &State) -> bool {
    state.registry.has(task) && !state.term.is_undecodable(task)
}

/// Which tasks have resources in their Terraform state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatesRead {
    /// The tasks that [`Output::ReadStates`] requested.
    pub tasks: BTreeSet<TaskName>,
    /// The tasks whose state has resources or is unreadable. `None` if an external backend stores the states.
    pub with_resources: Option<BTreeSet<TaskName>>,
}

/// Holds or releases each suspected rename. `may_be_running` returns whether a task may have a run in progress whose
/// resources are not in any state yet.
pub(super) fn decide(read: &StatesRead, may_run: impl Fn(&TaskName) -> bool, state: &mut State) {
    let is_read = |task: &TaskName, rename: &Rename| {
        read.tasks.contains(task) && rename.from.iter().all(|previous| read.tasks.contains(&previous.name))
    };
    for (task, mut rename) in state.term.renames() {
        if !is_decidable(&task, state) || !is_read(&task, &rename) {
            continue;
        }
        let stored = |task: &TaskName| read.with_resources.as_ref().map(|tasks| tasks.contains(task));

        // A leader may have moved the state and died before moving the pinned versions.
        let is_moved =
            |it: &&RemovedTask| rename.is_held && (stored(&it.name), stored(&task)) == (Some(false), Some(true));
        if let Some(previous) = rename.from.iter().find(is_moved) {
            state.registry.record_state_deleted(&previous.name, Some(&task), &definitions::leader(state));
        }
        let has_resources = |it: &RemovedTask| {
            let is_elsewhere = state.term.workspaces.get(&it.name).is_some_and(|workspace| workspace.is_in_backend());
            may_run(&it.name) || stored(&it.name).unwrap_or(it.has_applied) || is_elsewhere && it.has_applied
        };
        rename.from.retain(|previous| !state.registry.has(&previous.name) && has_resources(previous));
        let is_dismissed =
            rename.is_held && !state.tasks.view().holds_of(&task).iter().any(|it| it.reason == Reason::Renamed);
        if is_dismissed || !rename.is_held && stored(&task) == Some(true) {
            rename.from.clear();
        }
        hold_or_release(&task, rename, state);
    }
}

/// Updates all references to a task's Terraform state after it is deleted, or moved to the task `successor`.
pub(super) fn record_state_deleted(previous: &TaskName, to: Option<&TaskName>, cx: &mut Context<'_>) {
    super::applied::transfer_baseline(previous, to, cx.state);
    super::workspaces::record_state_deleted(previous, to, cx.state);
    if to.is_some() && !cx.state.registry.has(previous) && cx.state.registry.is_known(previous) {
        delete_task_records(previous, cx.runs, cx.recovery, cx.state);
    }
    cx.state.registry.record_state_deleted(previous, to, &definitions::leader(cx.state));
    definitions::apply_registry_changes(None, cx.runs, cx.recovery, cx.state);
    let state = &mut *cx.state;
    if let Some(to) = to {
        let lost = state.tasks.view().holds_of(previous).iter().filter(|hold| hold.reason == Reason::LostApply);
        for hold in lost.map(|hold| Hold { command: dismiss_command(to), ..hold.clone() }).collect::<Vec<_>>() {
            state.change_holds(to, &HoldChange::Place(hold));
        }
    }
    state.change_holds(previous, &HoldChange::Dismiss);
    for (task, mut rename) in state.term.renames() {
        let before = rename.from.clone();
        // A state that is moved to an unused name, such as a typo, may still belong to the renamed task.
        if let Some(to) = to.filter(|to| !state.registry.has(to)) {
            rename.from.iter_mut().filter(|it| it.name == *previous).for_each(|it| it.name = to.clone());
        }
        rename.from.retain(|it| it.name != *previous && to != Some(&task));
        if rename.from != before && (rename.is_held || rename.from.is_empty()) {
            hold_or_release(&task, rename, state);
        }
    }
}

/// Completes a rename check. Holds the task if a possible predecessor remains, and releases it otherwise.
fn hold_or_release(task: &TaskName, mut rename: Rename, state: &mut State) {
    if rename.from.is_empty() {
        state.term.entry(task).rename = None;
        state.recorder.write([RENAME.delete(task)]);
        state.change_holds(task, &HoldChange::Release(Reason::Renamed));
    } else {
        rename.is_held = true;
        state.recorder.write([RENAME.put(task, &rename)]);
        state.change_holds(task, &HoldChange::Place(hold(task, &rename.from, state)));
        state.term.entry(task).rename = Some(rename);
    }
    state.tasks.obstacles().lift(task, ObstacleKind::RenameCheck);
}

/// Builds the hold for a task that may be a rename of one of these removed tasks, with the commands that an operator
/// can choose from.
fn hold(task: &TaskName, from: &[RemovedTask], state: &State) -> Hold {
    let previous = &from[0].name;
    let dismiss = dismiss_command(task);
    let others: Vec<&str> = from[1..].iter().take(5).map(|it| it.name.as_str()).collect();
    let others = if others.is_empty() { String::new() } else { format!(" (like {})", others.join(", ")) };
    let delete = if state.settings.keeps_states {
        format!("`quorate state delete {previous}` stops tracking those resources, and ")
    } else {
        String::new()
    };
    let last = state.registry.entry(previous).revisions.last().map(|last| last.cause);
    let deployed = if matches!(last, Some(RevisionCause::Deploy | RevisionCause::Rollback)) {
        format!(" It runs its own definition and does not inherit the last deployment or rollback of '{previous}'.")
    } else {
        String::new()
    };
    let text = format!(
        "it would recreate the resources of '{previous}', a removed task with the same module, condition and \
         variables{others}.{deployed} If it is a different task, {delete}`{dismiss}` keeps the old Terraform \
         state and lets the task run. Otherwise, make sure that it is '{previous}' under a new name"
    );
    Hold { command: format!("quorate state move {previous} {task}"), ..Hold::new(task, Reason::Renamed, text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::ServiceQuery;
    use crate::definition::spec::{NamedService, TerraformWork, Work};
    use crate::revision::{Digest, Package, PackedModule};
    use crate::roster::Providers;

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
    fn a_new_task_continues_one_with_its_condition_its_variables_and_its_module() {
        let removed = Task { revisions: vec![revision("old", "/a/m", "one", "1").into()], ..Task::default() };
        let waits = |new: &TaskRevision| may_be_rename_of(new, new.spec.module().unwrap(), &removed, Rules::default());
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
    fn the_order_of_names_and_a_variable_that_becomes_sensitive_hide_no_rename() {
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
        let waits = |old: &TaskRevision, new: &TaskRevision| {
            may_be_rename_of(
                new,
                "/a/m",
                &Task { revisions: vec![old.clone().into()], ..Task::default() },
                Rules::default(),
            )
        };
        let old = watching(["api", "web"]);
        let mut sensitive = watching(["api", "web"]);
        assert!(waits(&old, &watching(["web", "api"])) && !waits(&old, &watching(["web", "db"])));
        sensitive.spec.run.sensitive.extend(["tenant".to_owned()]);
        assert!(waits(&old, &sensitive) && waits(&sensitive, &old));
    }
}
