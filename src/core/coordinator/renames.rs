//! A task that is renamed in the files would create all its resources again, so it waits for a person.
//!
//! A task is a suspect if it comes with a reload or a take-over while the files have lost one with the same module. That is
//! stored before the new task is. The suspect starts nothing until the driver has read the states. It is held if the former
//! task has resources and it has none, until their state is moved or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::Output;
use super::context::Context;
use super::state::State;
use crate::hold::{Change, Hold, Reason, dismiss_command};
use crate::records::{FormerTask, RENAME, Rename};
use crate::roster::{Origin, Record, Roster, Write};
use crate::task::report::CutShort;
use crate::task::{ObstacleKind, SavedHistory, TaskName, Trigger};

const READING: &str = "for a look at the state of a removed task with the same module";

/// The tasks of `after` that had no record, with the tasks that they may continue. `before`: the records up to now.
/// `is_take_over`: another agent may have written them, which has its local modules in another directory.
pub(super) fn suspects<'a>(
    before: &BTreeMap<TaskName, Record>,
    after: &Roster,
    is_take_over: bool,
    history: impl Fn(&str) -> Option<&'a SavedHistory>,
) -> BTreeMap<TaskName, Rename> {
    let is_of_files = |record: &Record| matches!(record.origin, Origin::Files { .. });
    let names: BTreeSet<&str> = after.files().iter().map(|spec| spec.name.as_str()).collect();
    let gone: Vec<_> = before.iter().filter(|(name, it)| is_of_files(it) && !names.contains(name.as_str())).collect();
    let added = after.files().iter().filter(|spec| !before.contains_key(&spec.name));
    let suspect = |name: &TaskName, module: &str| {
        // The records of earlier releases name no module.
        let is_same = |known: &String| {
            let (known, module) = (Path::new(known), Path::new(module));
            let may_be_moved = is_take_over && known.is_absolute() && module.is_absolute();
            known == module || may_be_moved && known.file_name() == module.file_name()
        };
        let same = gone.iter().filter(|(_, record)| record.module.as_ref().is_none_or(is_same));
        let former =
            |name: &TaskName| FormerTask { name: name.clone(), has_applied: history(name).is_some_and(has_applied) };
        let from: Vec<_> = same.map(|(name, _)| former(name)).collect();
        (!from.is_empty()).then(|| (name.clone(), Rename { from, is_held: false }))
    };
    added.filter_map(|spec| suspect(&spec.name, spec.module()?)).collect()
}

/// Whether a run since the last destruction has got further than its plan.
fn has_applied(history: &SavedHistory) -> bool {
    let mut since = history.events.iter().take_while(|it| !(it.success && it.has_trigger(Trigger::Destroy)));
    since.any(|event| event.cut_short != Some(CutShort::Planned))
}

/// Stores new suspects. A suspect that is renamed again passes its former tasks on.
pub(super) fn note(suspects: BTreeMap<TaskName, Rename>, state: &mut State) {
    for (task, mut rename) in suspects.into_iter().filter(|_| state.settings.mode == super::Mode::Daemon) {
        let earlier = rename.from.iter().filter_map(|former| state.renames.get(&former.name)).flat_map(|it| &it.from);
        for former in earlier.cloned().collect::<Vec<_>>() {
            if former.name != task && rename.from.iter().all(|known| known.name != former.name) {
                rename.from.push(former);
            }
        }
        state.recorder.write([RENAME.put(&task, &rename)]);
        state.renames.insert(task, rename);
    }
}

/// Asks for the states that decide about the suspects. They wait for the answer.
pub(super) fn read_states(state: &mut State) {
    let (mut tasks, mut blocked) = (BTreeSet::new(), Vec::new());
    for (task, rename) in state.renames.iter().filter(|(task, _)| is_decidable(task, state)) {
        tasks.extend(rename.from.iter().map(|former| former.name.clone()).chain([task.clone()]));
        blocked.extend((!rename.is_held).then(|| task.clone()));
    }
    if let Some(epoch) = state.recorder.epoch().filter(|_| !tasks.is_empty()) {
        state.emit(Output::ReadStates(epoch, tasks));
    }
    for task in &blocked {
        state.tasks.place_obstacle(task, ObstacleKind::RenameCheck.by_itself(READING));
    }
}

/// A leader with other files leaves a suspect as it is.
fn is_decidable(task: &TaskName, state: &State) -> bool {
    state.roster.has(task) && !state.undecodable.contains_key(task)
}

/// Whether the states of these tasks have resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatesRead {
    /// The tasks of [`Output::ReadStates`].
    pub tasks: BTreeSet<TaskName>,
    /// Those with resources, or with a state that cannot be read. `None`: another backend has the states.
    pub with_resources: Option<BTreeSet<TaskName>>,
}

/// Holds or releases the suspects. `may_run`: whether a run of a task may be alive, whose resources no state has yet.
pub(super) fn decide(read: &StatesRead, may_run: impl Fn(&TaskName) -> bool, state: &mut State) {
    let is_read = |task: &TaskName, rename: &Rename| {
        read.tasks.contains(task) && rename.from.iter().all(|former| read.tasks.contains(&former.name))
    };
    for (task, mut rename) in state.renames.clone() {
        if !is_decidable(&task, state) || !is_read(&task, &rename) {
            continue;
        }
        let stored = |task: &TaskName| read.with_resources.as_ref().map(|tasks| tasks.contains(task));
        let has_resources = |it: &FormerTask| may_run(&it.name) || stored(&it.name).unwrap_or(it.has_applied);
        rename.from.retain(|former| !state.roster.has(&former.name) && has_resources(former));
        let is_dismissed = rename.is_held && !state.tasks.holds(&task).iter().any(|it| it.reason == Reason::Renamed);
        if is_dismissed || !rename.is_held && stored(&task) == Some(true) {
            rename.from.clear();
        }
        settle(&task, rename, state);
    }
}

/// The state of a task is deleted, or moved to the task `to`.
pub(super) fn note_state_gone(former: &TaskName, to: Option<&TaskName>, cx: &mut Context<'_>) {
    super::baselines::pass_on(former, to, cx.state);
    super::workspaces::note_state_gone(former, to, cx.state);
    let roster = &cx.state.roster;
    if to.is_some() && !roster.has(former) && roster.is_known(former) {
        // Another agent may still have the old name in its files. Without the record, that task is a suspect there.
        let write = Write { task: former.clone(), record: None };
        cx.state.record_task(&write);
        cx.state.roster.apply(write);
        cx.forget(former);
    }
    let state = &mut *cx.state;
    if let Some(to) = to {
        let lost = state.tasks.holds(former).iter().filter(|hold| hold.reason == Reason::LostApply);
        for hold in lost.map(|hold| Hold { command: dismiss_command(to), ..hold.clone() }).collect::<Vec<_>>() {
            state.change_holds(to, &Change::Place(hold));
        }
    }
    state.change_holds(former, &Change::Dismiss);
    for (task, mut rename) in state.renames.clone() {
        let before = rename.from.clone();
        // A state under a name that no task has, such as a mistyped one, may still be that of the suspect.
        if let Some(to) = to.filter(|to| !state.roster.has(to)) {
            rename.from.iter_mut().filter(|it| it.name == *former).for_each(|it| it.name = to.clone());
        }
        rename.from.retain(|it| it.name != *former && to != Some(&task));
        if rename.from != before && (rename.is_held || rename.from.is_empty()) {
            settle(&task, rename, state);
        }
    }
}

fn settle(task: &TaskName, mut rename: Rename, state: &mut State) {
    if rename.from.is_empty() {
        state.renames.remove(task);
        state.recorder.write([RENAME.delete(task)]);
        state.change_holds(task, &Change::Release(Reason::Renamed));
    } else {
        rename.is_held = true;
        state.recorder.write([RENAME.put(task, &rename)]);
        state.change_holds(task, &Change::Place(hold(task, &rename.from, state.settings.keeps_states)));
        state.renames.insert(task.clone(), rename);
    }
    state.tasks.lift_obstacle(task, ObstacleKind::RenameCheck);
}

fn hold(task: &TaskName, from: &[FormerTask], is_in_cluster: bool) -> Hold {
    let (former, dismiss) = (&from[0].name, dismiss_command(task));
    let others: Vec<&str> = from[1..].iter().take(5).map(|it| it.name.as_str()).collect();
    let others = if others.is_empty() { String::new() } else { format!(" (so has {})", others.join(", ")) };
    let delete =
        if is_in_cluster { format!("`quorate state delete {former}` forgets them, and ") } else { String::new() };
    let text = format!(
        "it would create the resources of '{former}' again, which has the same module and has left the files{others}. If \
         it is another task, {delete}`{dismiss}` keeps that state and lets it run. Otherwise make sure that it is \
         '{former}' under a new name"
    );
    Hold { command: format!("quorate state move {former} {task}"), ..Hold::new(task, Reason::Renamed, text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::TaskSpec;
    use crate::task::spec::{TerraformWork, Work};

    fn roster(tasks: &[(&str, &str)]) -> Roster {
        let work = |module: &str| match module {
            "" => Work::Command { argv: vec!["true".to_owned()] },
            _ => Work::Terraform(TerraformWork {
                module: module.to_owned(),
                version: String::new(),
                providers: Vec::new(),
                variables: BTreeMap::new(),
            }),
        };
        let mut roster =
            Roster::new(tasks.iter().map(|(name, it)| TaskSpec::new(name, work(it))).collect(), BTreeMap::new());
        roster.adopt(0);
        roster
    }

    fn found(before: &[(&str, &str)], after: &[(&str, &str)]) -> Vec<String> {
        let suspects = suspects(roster(before).records(), &roster(after), true, |_| None);
        suspects.iter().flat_map(|(task, it)| it.from.iter().map(move |it| format!("{}>{task}", it.name))).collect()
    }

    #[test]
    fn a_task_that_was_deleted_at_run_time_may_still_have_resources() {
        let mut before = roster(&[("a", "./m")]);
        before.apply(before.delete("a").unwrap());
        assert_eq!(suspects(before.records(), &roster(&[("b", "./m")]), false, |_| None)["b"].from[0].name, "a");
    }

    #[test]
    fn a_new_task_is_a_suspect_if_one_with_its_module_has_left() {
        assert_eq!(found(&[("a", "./m"), ("b", "./n")], &[("c", "./m/"), ("d", "./m"), ("e", "./o")]), ["a>c", "a>d"]);
        assert_eq!(found(&[("a", "./m")], &[("a", "./m"), ("b", "./m")]), [""; 0], "none has left");
        assert_eq!(found(&[("a", "./m"), ("b", "./m")], &[("b", "./m")]), [""; 0], "none is new");
        assert_eq!(found(&[("a", "/one/m")], &[("b", "/two/m"), ("c", "/one/n")]), ["a>b"]);
        assert_eq!(found(&[("a", "")], &[("b", "./m"), ("c", "")]), [""; 0], "a command has no state");
    }
}
