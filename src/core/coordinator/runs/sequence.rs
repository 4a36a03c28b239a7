//! The CTS modes `-once` and `-inspect`. The agent runs or inspects each task once, in configuration order, and exits.
//! Tasks run after their dependencies. There are no retries or buffer periods, and the agent exits on the first error.

use std::collections::VecDeque;

use quorate_cluster::collections::Sort as _;
use tracing::info;

use crate::coordinator::state::State;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::{ChangeError, Mode, Output, Plan, SequenceError};
use crate::definition::TaskSpec;
use crate::rollout::chain::Chains;
use crate::task::{Outcome, RunId, RunKind, TaskName};

/// The progress of `-once` or `-inspect` through the tasks.
#[derive(Debug, Default)]
pub(crate) struct Sequence {
    /// The remaining tasks.
    tasks: VecDeque<TaskSpec>,
    current: Option<(RunId, TaskName, RunKind)>,
}

impl Sequence {
    /// Starts the first task, unless the agent is a daemon.
    pub(crate) fn begin(&mut self, state: &mut State) {
        self.tasks = match &state.settings.mode {
            Mode::Daemon => return,
            Mode::Inspect(names) if !names.is_empty() => {
                state.registry.tasks().into_iter().filter(|task| names.contains(&task.name)).collect()
            }
            Mode::Once { .. } | Mode::Inspect(_) => state.registry.tasks().into(),
        };
        let chains = Chains::new(state.tasks.view().all_specs());
        let rank = |task: &TaskSpec| state.tasks.view().spec(&task.name).map(|spec| chains.rank(spec));
        self.tasks.make_contiguous().stable_sort_by_key(rank);
        if self.tasks.is_empty() {
            info!("no tasks configured");
        }
        self.start_next(state);
    }

    /// Fails the current task because leadership was lost.
    pub(crate) fn abort(&mut self, reason: &str, state: &mut State) {
        if let Some((_, task, _)) = self.current.take() {
            fail(&task, &format!("it was interrupted: {reason}"), state);
        }
    }

    pub(crate) fn is_current_run(&self, run: RunId) -> bool {
        self.current.as_ref().is_some_and(|(current, ..)| *current == run)
    }

    /// Reports the current task's result and starts the next task. A failure aborts the sequence.
    pub(crate) fn handle_one_off_finished(
        &mut self,
        outcome: Outcome,
        mut plan: Plan,
        preview: &[String],
        state: &mut State,
    ) {
        let Some((_, task, kind)) = self.current.take() else { return };
        match ChangeError::check_outcome(outcome) {
            Err(error) => return fail(&task, &error.to_string(), state),
            Ok(()) if kind == RunKind::Prepare => info!(task_name = task.as_str(), "task is disabled, not run"),
            Ok(()) if kind == RunKind::Inspect => {
                info!(task_name = task.as_str(), "inspection results, plan:\n{}", plan.text);
                plan.append(preview);
                state.emit(Output::Inspected(task, plan.text));
            }
            Ok(()) => {}
        }
        self.start_next(state);
    }

    /// Starts the one-off run of the next task that needs one, or finishes the sequence.
    fn start_next(&mut self, state: &mut State) {
        let is_once = matches!(state.settings.mode, Mode::Once { .. });
        while let Some(spec) = self.tasks.pop_front() {
            let task = spec.name.clone();
            let kind = match (is_once, spec.enabled) {
                (true, true) => {
                    info!(task_name = task.as_str(), "running task once");
                    RunKind::FirstApply
                }
                // Validate the disabled task to surface its errors early.
                (true, false) => RunKind::Prepare,
                (false, true) => RunKind::Inspect,
                (false, false) => {
                    let plan = "Task is disabled, inspection was skipped.";
                    info!(task_name = task.as_str(), plan, "inspection results");
                    state.emit(Output::Inspected(task, plan.to_owned()));
                    continue;
                }
            };
            let now = state.time.moment();
            let result =
                state.check_decodable(&task).and_then(|()| Ok(state.tasks.begin_one_off(spec, kind, None, now)?));
            return match result {
                Ok(run) => self.current = Some((run, task, kind)),
                Err(error) => fail(&task, &error.to_string(), state),
            };
        }
        info!("{}", if is_once { "all tasks completed once" } else { "all tasks inspected" });
        state.recorder.defer(DeferredAction::Output(Output::Finished(Ok(()))));
    }
}

fn fail(task: &TaskName, reason: &str, state: &mut State) {
    let error =
        if matches!(state.settings.mode, Mode::Once { .. }) { SequenceError::Run } else { SequenceError::Inspect };
    state.recorder.defer(DeferredAction::Output(Output::Finished(Err(error(task.clone(), reason.to_owned())))));
}
