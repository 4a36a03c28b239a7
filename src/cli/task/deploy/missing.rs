//! Lists the tasks that were deployed from a task directory and are no longer defined in it.

use quorate_api::bodies::{ClusterTaskBody, TaskDirectoryBody};
use serde::Serialize;

use crate::cli::color::clean;

/// A task whose file was deleted, or that was renamed, with the commands that an operator can choose from.
#[derive(Debug, Serialize)]
pub(super) struct MissingTask {
    task: String,
    /// Commands that move the resources to the renamed task. Empty if there is no Terraform state.
    #[serde(rename = "move")]
    move_state: Vec<String>,
    /// What to do or check before running the `move_state` commands.
    move_note: String,
    /// Commands that destroy the resources and delete the task. Empty if there is no Terraform state.
    destroy: Vec<String>,
    /// Commands that delete the task and keep its resources.
    delete: Vec<String>,
}

/// The task that may be a missing task under a new name.
#[derive(Debug, Clone, Copy)]
pub(super) enum Successor<'a> {
    /// The deployment adds no module task, or several.
    Unknown,
    /// The only new module task, before it has created resources.
    Planned(&'a str),
    /// The only new module task, after it has created resources.
    Applied(&'a str),
}

/// Finds the cluster's tasks that came from `directory` and are no longer defined there.
/// `stores_state` tells whether a task's state is in the cluster, and not in another backend.
pub(super) fn find(
    cluster_tasks: &[ClusterTaskBody],
    directory: &TaskDirectoryBody,
    defined_names: &[&str],
    successor: Successor<'_>,
    stores_state: impl Fn(&str) -> bool,
) -> Vec<MissingTask> {
    let from_directory = cluster_tasks.iter().filter(|task| task.directory.as_ref() == Some(directory));
    let missing = from_directory.filter(|task| !defined_names.contains(&task.name.as_str()));
    missing.map(|task| MissingTask::new(task, successor, stores_state(&task.name))).collect()
}

impl MissingTask {
    fn new(task: &ClusterTaskBody, successor: Successor<'_>, is_state_stored: bool) -> Self {
        let name = clean(&task.name);
        let ((move_note, move_state), destroy) = match task.revision {
            Some(_) => {
                (move_advice(&name, successor, is_state_stored), vec![format!("quorate task destroy -delete {name}")])
            }
            None => Default::default(),
        };
        Self { move_state, move_note, destroy, delete: vec![format!("quorate task delete {name}")], task: name }
    }
}

/// The note and the commands for moving a state to the renamed task.
fn move_advice(old: &str, successor: Successor<'_>, is_state_stored: bool) -> (String, Vec<String>) {
    let new = match successor {
        Successor::Unknown => "NEW",
        Successor::Planned(name) | Successor::Applied(name) => name,
    };
    let (note, preparation) = match successor {
        // `state move` never overwrites a state that has resources.
        Successor::Applied(_) => (
            format!(
                "If it was renamed to '{new}', check the device. If both tasks manage the same objects, destroying either\n\
                 removes them, so only delete '{old}'. If there are duplicates, destroy them and move its state"
            ),
            Some("destroy"),
        ),
        _ if is_state_stored => (format!("If it was renamed to '{new}', move its state before you deploy"), None),
        // Only a run of the new task can reach another backend. `disable` fails first if that task does not exist.
        _ => (
            format!("If it was renamed to '{new}', first deploy '{new}' with `enabled = false`, then move its state"),
            Some("disable"),
        ),
    };
    let mut commands = Vec::from_iter(preparation.map(|verb| format!("quorate task {verb} {new}")));
    commands.extend([
        format!("quorate task disable {old}"),
        format!("quorate state move {old} {new}"),
        format!("quorate task delete {old}"),
    ]);
    commands.extend(preparation.map(|_| format!("quorate task enable {new}")));
    match successor {
        Successor::Unknown => (
            format!("{note}\n(replace NEW with the name; if that task has created duplicates, destroy them first)"),
            commands,
        ),
        _ => (note, commands),
    }
}

/// Formats one warning for each missing task.
pub(super) fn describe(missing: &[MissingTask]) -> String {
    let mut lines = Vec::new();
    for MissingTask { task, move_state, move_note, destroy, delete } in missing {
        lines.push(format!("==> Warning: '{task}' is no longer in this directory, but still exists in the cluster\n"));
        let choices = [
            (move_note.as_str(), move_state),
            ("To destroy its resources and delete it", destroy),
            ("To delete it without destroying anything", delete),
        ];
        for (purpose, commands) in choices.iter().filter(|(_, commands)| !commands.is_empty()) {
            lines.push(format!("    {}:\n", purpose.replace('\n', "\n    ")));
            lines.extend(commands.iter().map(|command| format!("      {command}\n")));
        }
    }
    lines.concat()
}
