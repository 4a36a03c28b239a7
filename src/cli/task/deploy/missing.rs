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

/// Finds the cluster's tasks that came from `directory` and are no longer defined there.
/// `successor` is the only new module task, if there is exactly one.
/// `stores_state` tells whether a task's state is in the cluster, and not in another backend.
pub(super) fn find(
    cluster_tasks: &[ClusterTaskBody],
    directory: &TaskDirectoryBody,
    defined_names: &[&str],
    successor: Option<&str>,
    stores_state: impl Fn(&str) -> bool,
) -> Vec<MissingTask> {
    let from_directory = cluster_tasks.iter().filter(|task| task.directory.as_ref() == Some(directory));
    let missing = from_directory.filter(|task| !defined_names.contains(&task.name.as_str()));
    missing.map(|task| MissingTask::new(task, successor, stores_state(&task.name))).collect()
}

impl MissingTask {
    fn new(task: &ClusterTaskBody, successor: Option<&str>, is_state_stored: bool) -> Self {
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

/// Returns the names of the missing tasks that may have resources.
pub(super) fn modules(missing: &[MissingTask]) -> Vec<&str> {
    missing.iter().filter(|it| !it.destroy.is_empty()).map(|it| it.task.as_str()).collect()
}

/// The note and the commands for moving a state to the renamed task.
fn move_advice(old: &str, successor: Option<&str>, is_state_stored: bool) -> (String, Vec<String>) {
    let new = successor.unwrap_or("NEW");
    let mut commands = vec![
        format!("quorate task disable {old}"),
        format!("quorate state move {old} {new}"),
        format!("quorate task delete {old}"),
    ];
    let note = if is_state_stored {
        format!("If it was renamed to '{new}', move its state before you deploy")
    } else {
        // Only a run of the new task can reach another backend. `disable` fails first if that task does not exist.
        commands.insert(0, format!("quorate task disable {new}"));
        commands.push(format!("quorate task enable {new}"));
        format!("If it was renamed to '{new}', first deploy '{new}' with `enabled = false`, then move its state")
    };
    let hint = "\n(replace NEW with the name; if that task has created duplicates, destroy them first)";
    (if successor.is_some() { note } else { note + hint }, commands)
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
