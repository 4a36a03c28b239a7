//! The callers that wait for the end of a run, and what follows from its result.
//!
//! Only this leader knows them. A requested run is stored until it is over, so that the next leader starts it if this one
//! does not. No leader repeats a trial run.

use std::collections::BTreeMap;

use super::context::{Context, forget};
use super::manual::Manual;
use super::state::State;
use super::{Answer, CallId, ChangeError, Deployment, Output, TrialResult, deployments};
use crate::access::Caller;
use crate::records::{ACCEPTED, RUN_REQUEST, RunRequest};
use crate::revision::RevisionId;
use crate::roster::Submission;
use crate::task::{Outcome, RunId, RunKind, TaskName, TaskSpec};

/// An inspection is repeated at most so often, if members refuse it or are lost.
const REPEATS_MAX: u8 = 8;

/// What becomes of a request after its first step.
pub(super) enum Progress {
    Changed(Answer),
    Unchanged(Answer),
    Tries(RunId, Box<Trial>),
    /// It waits for the run of this task with this ticket.
    Waits(TaskName, u64, Option<Deployment>),
}

/// What a trial run is for.
#[derive(Debug)]
pub(super) enum Purpose {
    ShowPlan,
    ShowRevision,
    CheckPlan(RevisionId),
    Create { by: Caller, applies: bool },
    Enable(Caller),
    Manual(Manual),
}

/// A trial run for one caller.
#[derive(Debug)]
pub(super) struct Trial {
    task: TaskName,
    pub(super) purpose: Purpose,
    /// The revision that it tries, if that is not stored.
    pub(super) submission: Option<Submission>,
    /// The task was created, deleted, enabled or disabled meanwhile. The older request must not undo that.
    is_outdated: bool,
    /// The definition of an inspection that a member may get, and how often it can still be repeated.
    repeats: Option<(TaskSpec, u8)>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Callers {
    trials: BTreeMap<RunId, (CallId, Trial)>,
    /// What the trial runs that have just ended have found.
    pub(super) found: BTreeMap<RunId, TrialResult>,
    /// Those who wait for a run of the task itself, by ticket.
    requests: BTreeMap<u64, (CallId, TaskName, Option<Deployment>)>,
}

impl Trial {
    pub(super) fn new(task: TaskName, purpose: Purpose, submission: Option<Submission>) -> Box<Self> {
        Box::new(Self { task, purpose, submission, is_outdated: false, repeats: None })
    }

    /// Asks for an interrupted inspection again, so that another agent gets it.
    fn repeat(&mut self, state: &mut State) -> Option<RunId> {
        let (spec, left) = self.repeats.as_mut().filter(|_| !self.is_outdated)?;
        *left = left.checked_sub(1)?;
        state.tasks.begin_trial(spec.clone(), RunKind::Inspect, None, state.time.moment()).ok()
    }

    /// After such a run no client may repeat its request by itself.
    fn has_effects(&self) -> bool {
        match &self.purpose {
            Purpose::Create { applies, .. } => *applies,
            Purpose::Manual(manual) => manual.run.writes_state(),
            _ => false,
        }
    }
}

impl Callers {
    pub(super) fn trial(&self, run: RunId) -> Option<&Trial> {
        self.trials.get(&run).map(|(_, trial)| trial)
    }

    /// The revision that this run tries.
    pub(super) fn submission(&mut self, run: RunId) -> Option<&mut Submission> {
        self.trials.get_mut(&run)?.1.submission.as_mut()
    }

    /// A request or a reload has created, deleted, enabled or disabled this task.
    pub(super) fn outdate(&mut self, task: &TaskName) {
        self.trials.values_mut().for_each(|(_, trial)| trial.is_outdated |= trial.task == *task);
    }

    /// The leadership is over.
    pub(super) fn end(self, state: &mut State) {
        let trials = self.trials.into_values().map(|(caller, trial)| (caller, trial.has_effects()));
        for (caller, has_effects) in trials.chain(self.requests.into_values().map(|(caller, ..)| (caller, true))) {
            let error = if has_effects { ChangeError::Lost } else { ChangeError::NotLeading };
            state.emit(Output::Answer(caller, Err(error)));
        }
    }
}

/// Answers a caller, or lets it wait.
pub(super) fn proceed(caller: CallId, progress: Result<Progress, ChangeError>, state: &mut State) {
    let callers = &mut state.leading.callers;
    match progress {
        Ok(Progress::Changed(answer)) => state.answer(caller, Ok(answer)),
        Ok(Progress::Unchanged(answer)) => state.answer_unchanged(caller, Ok(answer)),
        Ok(Progress::Tries(run, trial)) => drop(callers.trials.insert(run, (caller, *trial))),
        Ok(Progress::Waits(task, ticket, deployed)) => drop(callers.requests.insert(ticket, (caller, task, deployed))),
        Err(error) => state.answer_unchanged(caller, Err(error)),
    }
}

/// Starts a trial run with this definition.
pub(super) fn try_out(
    spec: TaskSpec,
    submission: Option<Submission>,
    purpose: Purpose,
    cx: &mut Context<'_>,
) -> Result<Progress, ChangeError> {
    cx.check_triable(&spec)?;
    let (kind, by) = match &purpose {
        Purpose::Create { by, applies: true } => (RunKind::FirstApply, Some(by.kept())),
        Purpose::Create { by, .. } | Purpose::Enable(by) => (RunKind::Prepare, Some(by.kept())),
        _ => (RunKind::Inspect, None),
    };
    let mut trial = Trial::new(spec.name.clone(), purpose, submission);
    trial.repeats = (kind == RunKind::Inspect && !spec.run.run_on.is_default()).then(|| (spec.clone(), REPEATS_MAX));
    let run = cx.state.tasks.begin_trial(spec, kind, by, cx.state.time.moment())?;
    cx.state.watch();
    Ok(Progress::Tries(run, trial))
}

/// A trial run is over.
pub(super) fn handle_tried(run: RunId, outcome: Outcome, found: Option<TrialResult>, cx: &mut Context<'_>) {
    let Some((caller, mut trial)) = cx.state.leading.callers.trials.remove(&run) else { return };
    if matches!(outcome, Outcome::Interrupted(_))
        && let Some(run) = trial.repeat(cx.state)
    {
        return proceed(caller, Ok(Progress::Tries(run, trial.into())), cx.state);
    }
    let (has_effects, Trial { task, purpose, submission, is_outdated, .. }) = (trial.has_effects(), trial);
    let ended = ChangeError::of_trial(outcome.clone());
    let submission = ended.clone().and(submission.ok_or_else(|| ChangeError::Unknown(task.clone())));
    let result = match purpose {
        Purpose::Manual(manual) => {
            let result = manual.end(&task, outcome, found, is_outdated, cx);
            return cx.state.answer(caller, result.map(|result| Answer::Manual(run, result)));
        }
        Purpose::ShowPlan => ended.map(|()| Answer::Plan(found.into())),
        Purpose::ShowRevision => submission.map(|it| deployments::show(run, it, found.into(), cx.state)),
        Purpose::CheckPlan(id) => submission.and_then(|it| deployments::compare(id, &it, &found.into(), cx.state)),
        Purpose::Create { .. } => submission.and_then(|it| cx.create(&it)).map(|()| Answer::Done),
        Purpose::Enable(_) if is_outdated => ended.and(Err(ChangeError::Conflict(format!(
            "task '{task}' was changed while it was inspected, so it was not enabled: try again"
        )))),
        Purpose::Enable(by) => ended.and_then(|()| cx.set_enabled(&task, true, &by)).map(|()| Answer::Done),
    };
    if cx.state.tasks.is_provisional(&task) {
        cx.state.tasks.remove(&task, cx.state.time.moment());
        // The files of another agent may have a task of this name, whose events stay.
        if !cx.state.roster.is_known(&task) {
            forget(&task, cx.runs, cx.recovery, cx.state);
        }
    }
    cx.state.watch();
    if has_effects || result == Ok(Answer::Done) {
        cx.state.answer(caller, result);
    } else {
        cx.state.answer_unchanged(caller, result);
    }
}

/// Stores the request for the run with this ticket.
pub(super) fn store_request(task: &TaskName, ticket: u64, by: &Caller, cx: &mut Context<'_>) {
    let (state, by) = (&mut *cx.state, Some(by.kept()));
    state.leading.entry(task).requests.insert(ticket);
    state.recorder.write([RUN_REQUEST.put(task, &RunRequest { ticket, by })]);
    state.recorder.write(state.tasks.accepted(task).map(|loss| ACCEPTED.put(task, &(ticket, loss.clone()))));
    cx.waive(task, ticket);
}

/// The run with this ticket has ended, with all its attempts, or will not start.
pub(super) fn handle_served(ticket: u64, task: &TaskName, error: Option<String>, state: &mut State) {
    if state.leading.get_mut(task).is_some_and(|it| it.requests.remove(&ticket) && it.requests.is_empty()) {
        state.recorder.write([RUN_REQUEST.delete(task)]);
    }
    let Some((caller, _, deployed)) = state.leading.callers.requests.remove(&ticket) else { return };
    deployments::drop_confirmed(task, deployed.as_ref(), state);
    let result = match (deployed, error) {
        (deployed, None) => Ok(deployed.map_or(Answer::Done, Answer::Deployment)),
        (Some(it), Some(why)) => Err(format!("the task has revision {}, but its run has failed: {why}", it.to.number)),
        (None, Some(why)) => Err(format!("Unable to run the task: {why}")),
    };
    state.answer(caller, result.map_err(ChangeError::Failed));
}

/// An attempt starts with the revision of this number. Answers those of its callers who have deployed an earlier one.
pub(super) fn answer_overtaken(tickets: &[u64], number: u64, state: &mut State) {
    for ticket in tickets {
        let Some((caller, _, Some(deployed))) = state.leading.callers.requests.get(ticket) else { continue };
        let (caller, own) = (*caller, deployed.to.number);
        if own < number {
            state.leading.callers.requests.remove(ticket);
            let text = format!("revision {number} has replaced revision {own} before that was applied");
            state.answer(caller, Err(ChangeError::Conflict(text)));
        }
    }
}

/// Answers the callers whose run has met a lasting obstacle.
pub(super) fn answer_stuck(state: &mut State) {
    let mut requests = std::mem::take(&mut state.leading.callers.requests);
    requests.retain(|_, (caller, task, deployed)| {
        let no_executor = || deployed.as_ref().and(state.tasks.lacks_executor(task)).map(ToString::to_string);
        let Some(obstacle) = state.tasks.stuck_at(task).map(ToString::to_string).or_else(no_executor) else {
            return true;
        };
        let stored = deployed.as_ref().map(|it| format!("the task has revision {}, but ", it.to.number));
        let text = format!("{}the requested run waits: {obstacle}", stored.unwrap_or_default());
        deployments::drop_confirmed(task, deployed.as_ref(), state);
        state.answer(*caller, Err(ChangeError::Conflict(text)));
        false
    });
    state.leading.callers.requests = requests;
}
