//! Lists the tasks that were deployed from a task directory and are no longer defined in it.

use serde::Serialize;

use crate::api::bodies::{ClusterTaskBody, TaskDirectoryBody};
use crate::cli::color::clean;

/// A task whose file was deleted, or that was renamed, with the commands that an operator can choose from.
#[derive(Debug, Serialize)]
pub(super) struct MissingTask {
    task: String,
    /// Gives its resources to the renamed task. Empty if it has no Terraform state.
    #[serde(rename = "move")]
    move_state: Vec<String>,
    /// Deletes it with its resources. Empty if it has no Terraform state.
    destroy: Vec<String>,
    /// Deletes it and keeps its resources.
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

/// Finds the cluster's tasks that came from `directory` and are not among the names `defined` there.
pub(super) fn find(
    known: &[ClusterTaskBody],
    directory: &TaskDirectoryBody,
    defined: &[&str],
    successor: Successor<'_>,
) -> Vec<MissingTask> {
    let from_here = known.iter().filter(|task| task.directory.as_ref() == Some(directory));
    from_here.filter(|task| !defined.contains(&task.name.as_str())).map(|it| MissingTask::new(it, successor)).collect()
}

impl MissingTask {
    fn new(task: &ClusterTaskBody, successor: Successor<'_>) -> Self {
        let name = clean(&task.name);
        let (move_state, destroy) = match task.revision {
            Some(_) => (move_commands(&name, successor), vec![format!("quorate task destroy -delete {name}")]),
            None => (Vec::new(), Vec::new()),
        };
        Self { move_state, destroy, delete: vec![format!("quorate task delete {name}")], task: name }
    }
}

fn move_commands(old: &str, successor: Successor<'_>) -> Vec<String> {
    let new = match successor {
        Successor::Unknown => "NEW",
        Successor::Planned(name) | Successor::Applied(name) => name,
    };
    let mut commands = vec![
        format!("quorate task disable {old}"),
        format!("quorate state move {old} {new}"),
        format!("quorate task delete {old}"),
    ];
    // `state move` never overwrites a state that has resources.
    if matches!(successor, Successor::Applied(_)) {
        commands.insert(0, format!("quorate task destroy {new}"));
        commands.push(format!("quorate task enable {new}"));
    }
    commands
}

/// Formats one warning for each missing task.
pub(super) fn describe(missing: &[MissingTask], successor: Successor<'_>) -> String {
    let renamed = match successor {
        Successor::Unknown => "If it was renamed to NEW, move its state (destroy any duplicates of NEW first)".into(),
        Successor::Planned(new) => format!("If it was renamed to '{new}', move its state before you deploy"),
        Successor::Applied(new) => format!("If it was renamed to '{new}', destroy the duplicates and move its state"),
    };
    let mut lines = Vec::new();
    for MissingTask { task, move_state, destroy, delete } in missing {
        lines.push(format!("==> Warning: '{task}' is no longer in this directory, but still exists in the cluster\n"));
        let choices = [
            (renamed.as_str(), move_state),
            ("To destroy its resources and delete it", destroy),
            ("To delete it without destroying anything", delete),
        ];
        for (purpose, commands) in choices.iter().filter(|(_, commands)| !commands.is_empty()) {
            lines.push(format!("    {purpose}:\n"));
            lines.extend(commands.iter().map(|command| format!("      {command}\n")));
        }
    }
    lines.concat()
}
