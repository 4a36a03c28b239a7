//! The callers that wait for a manual run, and what follows from its result.
//!
//! A task is disabled before the run that destroys its resources enters the journal. So no leader creates them again,
//! whatever becomes of that run. If the run refuses to destroy anything, the task is enabled again.

use std::collections::BTreeMap;

use tracing::info;

use super::context::Context;
use super::state::State;
use super::{Answer, CallId, ChangeError, Output, renames};
use crate::access::Caller;
use crate::rules::Rule;
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::{Outcome, RunId, TaskError, TaskName};

/// A request that waits for its run.
#[derive(Debug)]
struct Waiting {
    caller: CallId,
    by: Caller,
    task: TaskName,
    run: ManualRun,
    /// The request has disabled the task.
    has_disabled: bool,
    /// The task was changed meanwhile. The older request must not undo that.
    is_outdated: bool,
    result: Option<ManualResult>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ManualRuns(BTreeMap<RunId, Waiting>);

impl ManualRuns {
    /// Starts a run, whose end answers the caller.
    pub(super) fn begin(
        &mut self,
        caller: CallId,
        task: TaskName,
        run: ManualRun,
        by: Caller,
        cx: &mut Context<'_>,
    ) -> Result<(), ChangeError> {
        let spec = cx.task(&task)?;
        if spec.module().is_none() {
            return Err(ChangeError::Invalid(format!("task '{task}' runs a command: it has no module and no state")));
        }
        if let (ManualRun::MoveState { from }, true) = (&run, cx.state.settings.keeps_states) {
            return Err(ChangeError::Conflict(format!(
                "the cluster stores no state of '{from}': see `quorate state list`"
            )));
        }
        cx.check_triable(&spec)?;
        let (has_disabled, time) = (spec.enabled && matches!(run, ManualRun::Destroy { .. }), cx.state.time);
        let id = match cx.state.tasks.begin_manual(spec, run.clone(), by.kept(), time.moment()) {
            Err(TaskError::Active(_)) => {
                return Err(ChangeError::Conflict(format!(
                    "task '{task}' is active: wait for the end of its run, or end it (quorate task cancel {task})"
                )));
            }
            begun => begun?,
        };
        if has_disabled && cx.state.settings.rules.keep(Rule::DisableBeforeDestroy) {
            cx.set_enabled(&task, false, &by)?;
        }
        self.0.insert(id, Waiting { caller, by, task, run, has_disabled, is_outdated: false, result: None });
        Ok(())
    }

    pub(super) fn has(&self, run: RunId) -> bool {
        self.0.contains_key(&run)
    }

    /// Another request has changed this task.
    pub(super) fn outdate(&mut self, task: &TaskName) {
        for waiting in self.0.values_mut().filter(|waiting| waiting.task == *task) {
            waiting.is_outdated = true;
        }
    }

    pub(super) fn note_result(&mut self, run: RunId, result: ManualResult) {
        if let Some(waiting) = self.0.get_mut(&run) {
            waiting.result = Some(result);
        }
    }

    /// The run is over.
    pub(super) fn handle_tried(&mut self, run: RunId, outcome: Outcome, cx: &mut Context<'_>) {
        let Some(mut waiting) = self.0.remove(&run) else { return };
        let answer = match (waiting.result.take(), outcome) {
            (Some(ManualResult::Refused(why)), _) => waiting.undo(cx).and(Err(ChangeError::Failed(why))),
            (Some(ManualResult::Conflict(why)), _) => waiting.undo(cx).and(Err(ChangeError::Conflict(why))),
            (Some(result @ ManualResult::Printed(_)), _) => Ok(result),
            (Some(result), Outcome::Success) => waiting.finish(cx).map(|()| result),
            (_, outcome) => ChangeError::of_trial(outcome).and(Err(ChangeError::Lost)),
        };
        cx.state.answer(waiting.caller, answer.map(|result| Answer::Manual(run, result)));
    }

    /// The leadership is over. No leader repeats these runs, and no client may do so by itself after one with effects.
    pub(super) fn end(self, state: &mut State) {
        for Waiting { caller, run, .. } in self.0.into_values() {
            let error = if run.writes_state() { ChangeError::Lost } else { ChangeError::NotLeading };
            state.emit(Output::Answer(caller, Err(error)));
        }
    }
}

impl Waiting {
    /// Enables the task again. It runs if its inputs have changed meanwhile.
    fn undo(&self, cx: &mut Context<'_>) -> Result<(), ChangeError> {
        if self.has_disabled && !self.is_outdated {
            cx.set_enabled(&self.task, true, &self.by)?;
            cx.state.tasks.handle_reload([&self.task], cx.state.time.moment());
        }
        Ok(())
    }

    /// What follows a successful run.
    fn finish(&self, cx: &mut Context<'_>) -> Result<(), ChangeError> {
        if let ManualRun::MoveState { from } = &self.run {
            renames::note_state_gone(from, Some(&self.task), cx);
        }
        let (ManualRun::Destroy { deletes_task, .. }, task) = (&self.run, &self.task) else { return Ok(()) };
        info!(task = task.as_str(), by = self.by.kept(), "the resources of the task are destroyed");
        super::workspaces::note_destroyed(task, cx.state);
        match (deletes_task, self.is_outdated) {
            (true, false) => cx.delete(task, &self.by),
            (true, true) if cx.state.roster.has(task) => Err(ChangeError::Conflict(format!(
                "the resources are destroyed, but task '{task}' was changed meanwhile, so it was not deleted"
            ))),
            (false, true) if cx.state.roster.task(task).is_some_and(|spec| spec.enabled) => {
                Err(ChangeError::Conflict(format!(
                    "the resources are destroyed, but task '{task}' was enabled meanwhile, so its next run creates them again"
                )))
            }
            _ => Ok(()),
        }
    }
}
