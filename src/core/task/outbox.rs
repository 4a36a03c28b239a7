//! Buffers task outputs until the coordinator polls them.

use std::collections::VecDeque;

use crate::task::task_state::TaskState;
use crate::task::{Level, Log, ObstacleKind, Outcome, RunId, TaskName, TaskOutput};

/// The outputs, oldest first.
#[derive(Debug, Default)]
pub(super) struct Outbox(VecDeque<TaskOutput>);

impl Outbox {
    pub(super) fn push(&mut self, output: TaskOutput) {
        self.0.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<TaskOutput> {
        self.0.pop_front()
    }

    pub(super) fn has_one_off_result(&self) -> bool {
        self.0.iter().any(|output| matches!(output, TaskOutput::OneOffFinished { .. }))
    }

    /// Signals that the reports may have changed, unless that is already the last output.
    pub(super) fn signal_changed(&mut self) {
        if !matches!(self.0.back(), Some(TaskOutput::ReportsChanged)) {
            self.push(TaskOutput::ReportsChanged);
        }
    }

    pub(super) fn log(&mut self, level: Level, task: &TaskName, run: Option<RunId>, text: String) {
        // Keep each log entry on one line, even if a failed process printed several.
        let text = if text.contains('\n') { text.split_whitespace().collect::<Vec<_>>().join(" ") } else { text };
        self.push(TaskOutput::Log(Log { level, task: task.clone(), run, text }));
    }

    /// Logs that a due task became blocked or unblocked. Returns whether anything was logged.
    pub(super) fn log_obstacle(&mut self, task_state: &mut TaskState) -> bool {
        // A push passes the hold, which still blocks the task.
        let kinds = [task_state.one_off.as_ref().map(|it| it.kind), task_state.run.as_ref().map(|it| it.kind)];
        if kinds.contains(&Some(super::RunKind::PushState)) {
            return false;
        }
        let blocker = task_state.long_lived_obstacle().filter(|it| !it.is_intentional()).cloned();
        let blocker = blocker.or_else(|| task_state.progress().filter(|it| it.kind == ObstacleKind::NoExecutor));
        let keeping_guard = task_state.keeping_guard().filter(|_| blocker.is_none()).cloned();
        let summary = if keeping_guard.is_some() { "task is out of sync" } else { "task cannot run" };
        let blocker = blocker.or(keeping_guard);
        let (level, text) =
            match (std::mem::replace(&mut task_state.logged_obstacle, blocker), &task_state.logged_obstacle) {
                (previous, Some(current)) if previous.as_ref() != Some(current) => {
                    (Level::Warn, format!("{summary}: {current}"))
                }
                (Some(previous), None) => (Level::Info, format!("obstacle cleared: {}", previous.kind.name())),
                _ => return false,
            };
        self.log(level, task_state.name(), None, text);
        true
    }

    /// Aborts a one-off run that has not started.
    pub(super) fn drop_one_off(&mut self, task_state: &mut TaskState, outcome: Outcome) {
        if let Some(one_off) = task_state.one_off.take() {
            self.push(TaskOutput::OneOffFinished { run: one_off.id, outcome });
            self.signal_changed();
        }
    }

    /// Reports the requests whose run finished. `HistoryChanged` follows, so that responses can wait until the history
    /// is persisted.
    pub(super) fn report_completed_requests(&mut self, task_state: &mut TaskState) {
        let has_completed = !task_state.requests.completed.is_empty();
        for (ticket, error) in task_state.requests.completed.drain(..) {
            self.push(TaskOutput::RequestCompleted { ticket, task: task_state.definition.spec.name.clone(), error });
        }
        if task_state.history.take_dirty() || has_completed {
            self.push(TaskOutput::HistoryChanged(task_state.name().clone()));
        }
    }
}
