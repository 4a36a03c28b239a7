//! The callers that wait for the end of a run, and what follows from its result.
//!
//! Only this leader knows them. A requested run is stored until it is over, so that the next leader starts it if this one
//! does not. No leader repeats a trial run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::{Context, forget};
use super::deployments::DeploymentStep;
use super::manual::Manual;
use super::state::State;
use super::turns::Queued;
use super::{Answer, CallId, ChangeError, DeployOutcome, Deployment, Output, TrialResult, deployments};
use crate::access::Caller;
use crate::definition::TaskSpec;
use crate::records::{ACCEPTED, RUN_REQUEST, RunRequest};
use crate::roster::Submission;
use crate::task::{Outcome, RunId, RunKind, TaskError, TaskName};

/// An inspection is repeated at most so often, if members refuse it or are lost.
const REPEATS_MAX: u8 = 8;

/// What becomes of a request after its first step.
pub(super) enum RequestProgress {
    /// It is done, and has changed something.
    Changed(Answer),
    /// It is done and has changed nothing, so a client may repeat it if the answer is lost.
    Unchanged(Answer),
    /// It cannot begin before the present run of this task has ended.
    Busy(TaskName),
    /// It waits for this trial run.
    Tries(RunId, Box<Trial>),
    /// It waits for the run of this task with this ticket.
    Waits(TaskName, u64, Option<Deployment>),
}

/// What a trial run is for.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The plan of a task that is about to be created or enabled.
    ShowPlan,
    /// The plan of the newest revision of a task, also if that is rejected.
    InspectNewest,
    /// A step of a deployment, a roll-back or an upgrade.
    Deploy(DeploymentStep),
    /// The validation or the first apply of a task, which is created afterwards.
    Create { by: Caller, applies: bool },
    /// The validation of a task, which is enabled afterwards.
    Enable(Caller),
    /// A command of Terraform, or a destruction.
    Manual(Manual),
}

/// A trial run for one caller.
#[derive(Debug)]
pub(super) struct Trial {
    /// The task, or the slot of a speculative plan.
    task: TaskName,
    pub(super) purpose: Purpose,
    /// The revision that it tries, if that is not stored.
    pub(super) submission: Option<Submission>,
    /// The task was created, deleted, enabled or disabled meanwhile. The older request must not undo that.
    is_outdated: bool,
    /// The definition of an inspection that a member may get, and how often it can still be repeated.
    repeats: Option<(TaskSpec, u8)>,
}

/// A caller that waits for a run of the task itself.
#[derive(Debug)]
struct Waiter {
    caller: CallId,
    task: TaskName,
    /// The deployment that has requested the run.
    deployment: Option<Deployment>,
}

/// All callers that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct Callers {
    trials: BTreeMap<RunId, (CallId, Trial)>,
    /// What the trial runs that have just ended have found.
    pub(super) found: BTreeMap<RunId, TrialResult>,
    /// By the ticket of their run.
    waiters: BTreeMap<u64, Waiter>,
    /// The deployments that wait for their turn, oldest first.
    pub(super) queued: Vec<Queued>,
}

impl Trial {
    pub(super) fn new(task: TaskName, purpose: Purpose, submission: Option<Submission>) -> Box<Self> {
        Box::new(Self { task, purpose, submission, is_outdated: false, repeats: None })
    }

    /// Asks for an interrupted inspection again, so that another agent gets it.
    fn repeat(&mut self, state: &mut State) -> Option<RunId> {
        if self.is_outdated {
            return None;
        }
        let (spec, left) = self.repeats.as_mut()?;
        *left = left.checked_sub(1)?;
        state.tasks.begin_trial_in(self.task.clone(), spec.clone(), RunKind::Inspect, None, state.time.moment()).ok()
    }

    /// Whether the run may change resources or a state. No client may then repeat its request by itself.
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

    /// The slot of the trial run for which this caller waits.
    pub(super) fn slot_of(&self, caller: CallId) -> Option<&TaskName> {
        self.trials.values().find(|(id, _)| *id == caller).map(|(_, trial)| &trial.task)
    }

    /// The revision that this run tries.
    pub(super) fn submission(&mut self, run: RunId) -> Option<&mut Submission> {
        self.trials.get_mut(&run)?.1.submission.as_mut()
    }

    /// Whether this run inspects a rejected revision too.
    pub(super) fn inspects_newest(&self, run: RunId) -> bool {
        self.trial(run).is_some_and(|trial| matches!(trial.purpose, Purpose::InspectNewest))
    }

    /// Whether a deployment waits for its turn or for its plan.
    pub(super) fn has_deployment(&self) -> bool {
        !self.queued.is_empty() || self.trials.values().any(|(_, trial)| matches!(trial.purpose, Purpose::Deploy(_)))
    }

    /// When the next queued request is refused, by `Now::mono`.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.queued.iter().map(|queued| queued.deadline).min()
    }

    /// Marks the trial runs of a task that was just created, deleted, enabled or disabled.
    pub(super) fn outdate(&mut self, task: &TaskName) {
        self.trials.values_mut().for_each(|(_, trial)| trial.is_outdated |= trial.task == *task);
    }

    /// Tells all callers that the leadership is over, and whether their request may have taken effect.
    pub(super) fn end(self, state: &mut State) {
        let trials = self.trials.into_values().map(|(caller, trial)| (caller, trial.has_effects()));
        let waiters = self.waiters.into_values().map(|waiter| (waiter.caller, true));
        let queued = self.queued.into_iter().map(|queued| (queued.caller, false));
        for (caller, has_effects) in trials.chain(waiters).chain(queued) {
            let error = if has_effects { ChangeError::Lost } else { ChangeError::NotLeading };
            state.emit(Output::Answer(caller, Err(error)));
        }
    }
}

/// Answers a caller, or lets it wait.
pub(super) fn proceed(caller: CallId, progress: Result<RequestProgress, ChangeError>, state: &mut State) {
    let callers = &mut state.leading.callers;
    match progress {
        Ok(RequestProgress::Changed(answer)) => state.answer(caller, Ok(answer)),
        Ok(RequestProgress::Unchanged(answer)) => state.answer_unchanged(caller, Ok(answer)),
        Ok(RequestProgress::Tries(run, trial)) => drop(callers.trials.insert(run, (caller, *trial))),
        Ok(RequestProgress::Waits(task, ticket, deployment)) => {
            callers.waiters.insert(ticket, Waiter { caller, task, deployment });
        }
        Ok(RequestProgress::Busy(task)) => state.answer_unchanged(caller, Err(TaskError::Active(task).into())),
        Err(error) => state.answer_unchanged(caller, Err(error)),
    }
}

/// Starts a trial run with this definition.
pub(super) fn start_trial(
    spec: TaskSpec,
    submission: Option<Submission>,
    purpose: Purpose,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    cx.check_triable(&spec)?;
    start_trial_in(spec.name.clone(), spec, submission, purpose, cx)
}

/// Starts a trial run in a slot that has no run of a former leader.
pub(super) fn start_trial_in(
    slot: TaskName,
    spec: TaskSpec,
    submission: Option<Submission>,
    purpose: Purpose,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let (kind, by) = match &purpose {
        Purpose::Create { by, applies: true } => (RunKind::FirstApply, Some(by.kept())),
        Purpose::Create { by, .. } | Purpose::Enable(by) => (RunKind::Prepare, Some(by.kept())),
        Purpose::Deploy(DeploymentStep::Validate(_)) => (RunKind::Prepare, None),
        _ => (RunKind::Inspect, None),
    };
    let mut trial = Trial::new(slot.clone(), purpose, submission);
    trial.repeats = (kind == RunKind::Inspect && !spec.run.run_on.is_default()).then(|| (spec.clone(), REPEATS_MAX));
    let run = cx.state.tasks.begin_trial_in(slot, spec, kind, by, cx.state.time.moment())?;
    cx.state.watch();
    Ok(RequestProgress::Tries(run, trial))
}

/// Continues the request whose trial run has ended.
pub(super) fn handle_tried(run: RunId, outcome: Outcome, found: Option<TrialResult>, cx: &mut Context<'_>) {
    let Some((caller, mut trial)) = cx.state.leading.callers.trials.remove(&run) else { return };
    if matches!(outcome, Outcome::Interrupted(_))
        && let Some(run) = trial.repeat(cx.state)
    {
        return proceed(caller, Ok(RequestProgress::Tries(run, trial.into())), cx.state);
    }
    let has_effects = trial.has_effects();
    let Trial { task, purpose, submission, is_outdated, .. } = trial;
    let ended = ChangeError::of_trial(outcome.clone());
    let submission = submission.ok_or_else(|| ChangeError::Unknown(task.clone()));
    let result = match purpose {
        Purpose::Manual(manual) => {
            let result = manual.end(&task, outcome, found, is_outdated, cx);
            return cx.state.answer(caller, result.map(|result| Answer::Manual(run, result)));
        }
        Purpose::Deploy(step) => {
            clean_up_trial(&task, cx);
            cx.state.recorder.end_decision();
            let plan = ended.map(|()| found.into());
            let progress = submission.and_then(|it| deployments::finish_step(step, run, it, plan, cx));
            proceed(caller, progress, cx.state);
            // The task's own run comes before the next queued deployment, which would replace this one unapplied.
            return cx.state.tasks.settle(cx.state.time.moment());
        }
        Purpose::ShowPlan | Purpose::InspectNewest => ended.map(|()| Answer::Plan(found.into())),
        Purpose::Create { .. } => ended.and(submission).and_then(|it| cx.create(&it)).map(|()| Answer::Done),
        Purpose::Enable(_) if is_outdated => ended.and(Err(ChangeError::Conflict(format!(
            "task '{task}' was changed while it was inspected, so it was not enabled: try again"
        )))),
        Purpose::Enable(by) => ended.and_then(|()| cx.set_enabled(&task, true, &by)).map(|()| Answer::Done),
    };
    clean_up_trial(&task, cx);
    if has_effects || result == Ok(Answer::Done) {
        cx.state.answer(caller, result);
    } else {
        cx.state.answer_unchanged(caller, result);
    }
}

/// Removes a task that existed only for its trial run, and ends the watches that only this run needed.
fn clean_up_trial(task: &TaskName, cx: &mut Context<'_>) {
    if cx.state.tasks.view().is_provisional(task) {
        cx.state.tasks.definitions().remove(task, cx.state.time.moment());
        // The files of another agent may have a task of this name, whose events stay.
        if !cx.state.roster.is_known(task) {
            forget(task, cx.runs, cx.recovery, cx.state);
        }
    }
    cx.state.watch();
}

/// Stores the request for the run with this ticket.
pub(super) fn store_request(task: &TaskName, ticket: u64, by: &Caller, cx: &mut Context<'_>) {
    let state = &mut *cx.state;
    let by = Some(by.kept());
    state.leading.entry(task).requests.insert(ticket);
    state.recorder.write([RUN_REQUEST.put(task, &RunRequest { ticket, by })]);
    state
        .recorder
        .write(state.tasks.view().accepted_loss(task).map(|loss| ACCEPTED.put(task, &(ticket, loss.clone()))));
    cx.waive(task, ticket);
}

/// Ends the request with this ticket and answers its caller. Its run is over, or will not start.
pub(super) fn handle_served(ticket: u64, task: &TaskName, error: Option<String>, state: &mut State) {
    if state.leading.get_mut(task).is_some_and(|it| it.requests.remove(&ticket) && it.requests.is_empty()) {
        state.recorder.write([RUN_REQUEST.delete(task)]);
    }
    let Some(waiter) = state.leading.callers.waiters.remove(&ticket) else { return };
    let rejected = rejected_revision(task, state)
        .filter(|number| waiter.deployment.as_ref().is_none_or(|it| it.to.number == *number));
    let rejection = rejected.map(|number| {
        format!("revision {number} is rejected, so the run has used an earlier one: quorate task history {task}")
    });
    let outcome = match error.or(rejection) {
        Some(why) => DeployOutcome::Failed(why),
        None if state.leading.plan(task).is_some() => DeployOutcome::AwaitsApproval,
        None => DeployOutcome::Applied,
    };
    waiter.answer(outcome, state);
}

/// The number of a task's newest revision, if that is rejected.
pub(super) fn rejected_revision(task: &TaskName, state: &State) -> Option<u64> {
    state.roster.entry(task).newest().filter(|newest| newest.rejection.is_some()).map(|newest| newest.number)
}

/// Answers the deployments among these tickets whose run starts with a later revision than theirs, of this number.
pub(super) fn answer_overtaken(tickets: &[u64], number: u64, state: &mut State) {
    let is_overtaken = |ticket: &u64, waiter: &mut Waiter| {
        tickets.contains(ticket) && waiter.deployment.as_ref().is_some_and(|it| it.to.number < number)
    };
    let overtaken: Vec<_> = state.leading.callers.waiters.extract_if(.., is_overtaken).collect();
    for (_, waiter) in overtaken {
        waiter.answer(DeployOutcome::Replaced(number), state);
    }
}

/// Answers the callers whose run has met a lasting obstacle. Their runs stay requested.
pub(super) fn answer_stuck(state: &mut State) {
    for (ticket, waiter) in std::mem::take(&mut state.leading.callers.waiters) {
        if let Some(why) = waiter.lasting_wait(state) {
            waiter.answer(DeployOutcome::Blocked(why), state);
        } else {
            state.leading.callers.waiters.insert(ticket, waiter);
        }
    }
}

impl Waiter {
    /// Says why its run may not start for hours, if that is so.
    fn lasting_wait(&self, state: &State) -> Option<String> {
        let obstacle = state.tasks.view().stuck_at(&self.task).map(ToString::to_string);
        if obstacle.is_some() || self.deployment.is_none() {
            return obstacle;
        }
        state.tasks.view().why_stalled(&self.task)
    }

    /// Tells the caller what has become of its run.
    fn answer(self, outcome: DeployOutcome, state: &mut State) {
        let result = match (self.deployment, outcome) {
            (Some(deployment), outcome) => {
                deployments::drop_confirmed(&self.task, deployment.id, state);
                Ok(Answer::Deployment(Deployment { outcome, ..deployment }))
            }
            (None, DeployOutcome::Failed(why)) => Err(ChangeError::Failed(format!("Unable to run the task: {why}"))),
            (None, DeployOutcome::Blocked(why)) => {
                Err(ChangeError::Conflict(format!("the requested run waits: {why}")))
            }
            (None, _) => Ok(Answer::Done),
        };
        state.answer(self.caller, result);
    }
}
