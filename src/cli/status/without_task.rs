//! The stored states that belong to no task.

use super::super::color::{Color, Style};
use super::StatusOutput;
use crate::api::bodies::ClusterTasksBody;
use crate::state::Summary;

/// Their names. Without a leader, the list of tasks may be incomplete.
pub(super) fn names(states: &[Summary], tasks: Option<&ClusterTasksBody>) -> Vec<String> {
    let Some(tasks) = tasks.filter(|tasks| tasks.stale_since.is_none()) else { return Vec::new() };
    let is_left = |state: &&Summary| state.current.is_some() && tasks.tasks.iter().all(|task| task.name != state.task);
    states.iter().filter(is_left).map(|state| state.task.clone()).collect()
}

pub(super) fn render(names: &[String], color: Color) -> String {
    if names.is_empty() {
        return String::new();
    }
    let mut screen = StatusOutput { text: "\n".to_owned(), color };
    screen.line("States", Style::Warn, &format!("without a task: {}", names.join(", ")));
    screen.line("", Style::Plain, "quorate state move OLD NEW, or quorate state delete NAME");
    screen.text
}
