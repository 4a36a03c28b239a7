//! Tracks the callers that are waiting for a run to finish, and acts on the run's result.
//!
//! Callers are known only to this leader. A run request is persisted until the run finishes, so that the next leader
//! starts the run if this one does not. One-off runs are not repeated after a failover.

use super::context::{Context, delete_task_records};
use crate::access::Caller;
use crate::coordinator::definitions::deployments;
use crate::coordinator::state::State;
use crate::coordinator::state::pending_requests::{Callers, DeploymentStep, OneOffPurpose, OneOffRun, Waiter};
use crate::coordinator::{CallId, ChangeError, ChangeResponse, DeployOutcome, Deployment, OneOffResult, Output, Plan};
use crate::definition::TaskSpec;
use crate::records::{ACCEPTED_LOSS, RUN_REQUEST, RunRequest};
use crate::registry::Submission;
use crate::task::AcceptedLoss;
use crate::task::{Next, Outcome, RunId, RunKind, StartAttempt, TaskError, TaskName};

/// The maximum number of retries for an inspection whose executor rejects it or is lost.
const MAX_INSPECTION_RETRIES: u8 = 8;

/// The state of a request after its first step.
pub(crate) enum RequestProgress {
    /// The request completed and made a change.
    Changed(ChangeResponse),
    /// The request completed without a change, so a client can safely retry if the response is lost.
    Unchanged(ChangeResponse),
    /// The request cannot start until this task's current run finishes.
    Busy(TaskName),
    /// The request is waiting for this one-off run.
    AwaitingOneOff(RunId, Box<OneOffRun>),
    /// The request is waiting for the task's run with this ticket.
    AwaitingRun(TaskName, u64, Option<Deployment>),
}

impl OneOffRun {
    /// Retries an interrupted inspection, so that another agent executes it.
    fn retry_inspection(&mut self, state: &mut State) -> Option<RunId> {
        if self.is_outdated {
            return None;
        }
        let (spec, retries_left) = self.retries.as_mut()?;
        *retries_left = retries_left.checked_sub(1)?;
        let spec = spec.clone();
        self.begin(spec, RunKind::Inspect, None, state).ok()
    }

    fn begin(
        &self,
        spec: TaskSpec,
        kind: RunKind,
        requested_by: Option<String>,
        state: &mut State,
    ) -> Result<RunId, TaskError> {
        let run = state.tasks.begin_one_off_as(self.task.clone(), spec, kind, requested_by, state.time.moment())?;
        // The guard's advice is to review its override with this plan.
        if self.inspects_newest() {
            state.tasks.requests().preview_override(&self.task);
        }
        Ok(run)
    }
}

/// Notifies all callers that leadership was lost, and whether their request may have taken effect.
pub(crate) fn fail_all(callers: Callers, state: &mut State) {
    let one_off_callers = callers.one_off_runs.into_values().map(|(caller, one_off)| (caller, one_off.has_effects()));
    let waiters = callers.waiters.into_values().map(|waiter| (waiter.caller, true));
    let queued = callers.queued.into_iter().map(|queued| (queued.caller, false));
    for (caller, has_effects) in one_off_callers.chain(waiters).chain(queued) {
        let error = if has_effects { ChangeError::LeadershipLost } else { ChangeError::NotLeader };
        state.emit(Output::Response(caller, Err(error)));
    }
}

/// Calls `step` with the one-off run that has this ID, if there is one. The run is missing from [`Callers`] during the
/// call, so `step` must not create, delete, enable or disable a task ([`Callers::mark_stale`]).
pub(crate) fn with_one_off<T>(
    run: RunId,
    state: &mut State,
    step: impl FnOnce(Option<&mut OneOffRun>, &mut State) -> T,
) -> T {
    let mut entry = state.term.callers.one_off_runs.remove(&run);
    let result = step(entry.as_mut().map(|(_, one_off)| one_off), state);
    state.term.callers.one_off_runs.extend(entry.map(|entry| (run, entry)));
    result
}

/// Notes which instances an attempt would add and remove, if it inspects a command.
pub(crate) fn record_preview(start: &StartAttempt, state: &mut State) {
    if start.kind == RunKind::Inspect && start.spec.module().is_none() {
        state.term.callers.previews.insert(start.run, state.tasks.waits().preview(start));
    }
}

/// Responds to a caller, or registers it as waiting.
pub(crate) fn respond_or_wait(caller: CallId, progress: Result<RequestProgress, ChangeError>, state: &mut State) {
    let callers = &mut state.term.callers;
    match progress {
        Ok(RequestProgress::Changed(response)) => state.respond(caller, Ok(response)),
        Ok(RequestProgress::Unchanged(response)) => state.respond_unchanged(caller, Ok(response)),
        Ok(RequestProgress::AwaitingOneOff(run, one_off)) => drop(callers.one_off_runs.insert(run, (caller, *one_off))),
        Ok(RequestProgress::AwaitingRun(task, ticket, deployment)) => {
            callers.waiters.insert(ticket, Waiter { caller, task, deployment });
        }
        Ok(RequestProgress::Busy(task)) => state.respond_unchanged(caller, Err(TaskError::Active(task).into())),
        Err(error) => state.respond_unchanged(caller, Err(error)),
    }
}

/// Starts a one-off run with this definition.
pub(crate) fn start_one_off(
    spec: TaskSpec,
    submission: Option<Submission>,
    purpose: OneOffPurpose,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    cx.check_one_off_allowed(&spec)?;
    cx.state.registry.check_blocks(&spec)?;
    start_one_off_in(spec.name.clone(), spec, submission, purpose, cx)
}

/// Starts a one-off run under this task or speculative plan name, which must have no run from a previous leader.
pub(super) fn start_one_off_in(
    task_name: TaskName,
    spec: TaskSpec,
    submission: Option<Submission>,
    purpose: OneOffPurpose,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let (kind, requested_by) = match &purpose {
        OneOffPurpose::Create { caller, applies: true } => (RunKind::FirstApply, Some(caller.to_stored())),
        OneOffPurpose::Create { caller, .. } | OneOffPurpose::Enable(caller) => {
            (RunKind::Prepare, Some(caller.to_stored()))
        }
        OneOffPurpose::Deploy(DeploymentStep::Validate(_)) => (RunKind::Prepare, None),
        _ => (RunKind::Inspect, None),
    };
    let mut one_off = OneOffRun::new(task_name, purpose, submission);
    one_off.retries =
        (kind == RunKind::Inspect && !spec.run.run_on.is_default()).then(|| (spec.clone(), MAX_INSPECTION_RETRIES));
    let run = one_off.begin(spec, kind, requested_by, cx.state)?;
    cx.state.update_watches();
    Ok(RequestProgress::AwaitingOneOff(run, one_off))
}

/// Resumes the request whose one-off run finished.
pub(crate) fn handle_one_off_finished(
    run: RunId,
    outcome: Outcome,
    run_result: Option<OneOffResult>,
    cx: &mut Context<'_>,
) {
    let Some((caller, mut one_off)) = cx.state.term.callers.one_off_runs.remove(&run) else { return };
    let block_check = match &one_off.submission {
        Some(submission) => deployments::executor_blocks::check(&submission.spec, &one_off.task, cx.state),
        None => Ok(()),
    };
    if matches!(outcome, Outcome::Interrupted(_))
        && block_check.is_ok()
        && let Some(run) = one_off.retry_inspection(cx.state)
    {
        return respond_or_wait(caller, Ok(RequestProgress::AwaitingOneOff(run, one_off.into())), cx.state);
    }
    let (has_effects, plans_enabling) = (one_off.has_effects(), one_off.plans_enabling());
    let OneOffRun { task, purpose, submission, is_outdated, .. } = one_off;
    let run_status = block_check.map_err(ChangeError::from).and(ChangeError::check_outcome(outcome.clone()));
    let submission = submission.ok_or_else(|| ChangeError::Unknown(task.clone()));
    let result = match purpose {
        OneOffPurpose::Manual(manual) => {
            let result = manual.handle_result(&task, outcome, run_result, is_outdated, cx);
            return cx.state.respond(caller, result.map(|result| ChangeResponse::Manual(run, result)));
        }
        OneOffPurpose::Deploy(step) => {
            clean_up_one_off(&task, cx);
            cx.state.recorder.end_decision();
            let plan = run_status.map(|()| run_result.into());
            let progress = submission.and_then(|it| deployments::finish_step(step, run, it, plan, cx));
            respond_or_wait(caller, progress, cx.state);
            // Start the task's own run first. Otherwise the next queued deployment would replace this one before it is
            // applied.
            return cx.state.tasks.process_changes(cx.state.time.moment());
        }
        OneOffPurpose::ShowPlan if plans_enabling => {
            with_enabling_warning(run_status.map(|()| run_result.into()), &task, cx.state).map(ChangeResponse::Plan)
        }
        OneOffPurpose::ShowPlan | OneOffPurpose::InspectNewest => {
            run_status.map(|()| ChangeResponse::Plan(run_result.into()))
        }
        OneOffPurpose::Create { caller: requester, applies } => {
            let result = run_status.and(submission).and_then(|it| cx.create(&it));
            // A guard has turned the first run into a validation.
            if applies && result.is_ok() && cx.state.tasks.view().history(&task).is_some_and(|it| it.count == 0) {
                let progress = request_first_run(task, &requester, cx);
                return respond_or_wait(caller, progress, cx.state);
            }
            result.map(|()| ChangeResponse::Done)
        }
        OneOffPurpose::Enable(_) if is_outdated => run_status.and(Err(ChangeError::Conflict(format!(
            "task '{task}' was not enabled because it changed during the inspection: try again"
        )))),
        OneOffPurpose::Enable(requester) => {
            run_status.and_then(|()| cx.set_enabled(&task, true, &requester)).map(|()| {
                super::enabling::handle_enabled(&task, run, requester.to_stored(), cx.state);
                ChangeResponse::Done
            })
        }
    };
    clean_up_one_off(&task, cx);
    if has_effects || result == Ok(ChangeResponse::Done) {
        cx.state.respond(caller, result);
    } else {
        cx.state.respond_unchanged(caller, result);
    }
}

/// Requests the run of a task that was created without one.
fn request_first_run(task: TaskName, caller: &Caller, cx: &mut Context<'_>) -> Result<RequestProgress, ChangeError> {
    let ticket = cx.state.tasks.requests().trigger(&task, Some(caller.to_stored()), cx.state.time.moment())?;
    store_request(&task, ticket, caller, cx);
    cx.state.tasks.process_changes(cx.state.time.moment());
    Ok(RequestProgress::AwaitingRun(task, ticket, None))
}

/// Warns if enabling a task does not use its latest revision.
fn with_enabling_warning(
    mut result: Result<Plan, ChangeError>,
    task: &TaskName,
    state: &State,
) -> Result<Plan, ChangeError> {
    if let Ok(Plan { text, .. }) | Err(ChangeError::Failed(text)) = &mut result
        && let Some(number) = rejected_revision(task, state)
    {
        let warning = format!("revision {number} was rejected, so enabling the task now uses an earlier one");
        text.extend(["\n\nWarning: ", &warning]);
    }
    result
}

/// Removes a task that existed only for its one-off run, and stops the watches that only this run needed.
fn clean_up_one_off(task: &TaskName, cx: &mut Context<'_>) {
    if cx.state.tasks.view().is_provisional(task) {
        cx.state.tasks.definitions().remove(task, cx.state.time.moment());
        // Another agent's configuration may define a task with this name, whose events must be retained.
        if !cx.state.registry.is_known(task) {
            delete_task_records(task, cx.runs, cx.recovery, cx.state);
        }
    }
    cx.state.update_watches();
}

/// Stores the request for the run with this ticket, and the loss of instances that it accepts.
pub(crate) fn store_request(task: &TaskName, ticket: u64, caller: &Caller, cx: &mut Context<'_>) {
    let state = &mut *cx.state;
    let requested_by = Some(caller.to_stored());
    state.term.entry(task).request_tickets.insert(ticket);
    state.recorder.write([RUN_REQUEST.put(task, &RunRequest { ticket, requested_by })]);
    let accepted_loss = state.tasks.view().accepted_loss(task);
    if *accepted_loss != AcceptedLoss::Nothing {
        state.recorder.write([ACCEPTED_LOSS.put(task, &(ticket, accepted_loss.clone()))]);
    }
    cx.apply_force(task, ticket);
}

/// Completes the request with this ticket and responds to its caller. The run has finished or will never start.
pub(crate) fn complete_run_request(ticket: u64, task: &TaskName, error: Option<String>, state: &mut State) {
    if state.term.get_mut(task).is_some_and(|it| it.request_tickets.remove(&ticket) && it.request_tickets.is_empty()) {
        state.recorder.write([RUN_REQUEST.delete(task)]);
    }
    let Some(waiter) = state.term.callers.waiters.remove(&ticket) else { return };
    let rejected = rejected_revision(task, state)
        .filter(|number| waiter.deployment.as_ref().is_none_or(|it| it.new_revision.number == *number));
    let rejection = rejected.map(|number| {
        format!("revision {number} was rejected, so the run used an earlier one: quorate task history {task}")
    });
    let outcome = match error.or(rejection) {
        Some(reason) => DeployOutcome::Failed(reason),
        None if state.term.plan(task).is_some() => DeployOutcome::NeedsApproval,
        None => DeployOutcome::Applied,
    };
    waiter.respond(outcome, state);
}

/// Returns the number of a task's latest revision, if it was rejected.
pub(crate) fn rejected_revision(task: &TaskName, state: &State) -> Option<u64> {
    state.registry.entry(task).latest().filter(|latest| latest.rejection.is_some()).map(|latest| latest.number)
}

/// Responds to the deployments among `tickets` that were superseded because their run starts with the later revision
/// `number`.
pub(crate) fn respond_superseded(tickets: &[u64], number: u64, state: &mut State) {
    let is_superseded = |ticket: &u64, waiter: &mut Waiter| {
        tickets.contains(ticket) && waiter.deployment.as_ref().is_some_and(|it| it.new_revision.number < number)
    };
    let superseded: Vec<_> = state.term.callers.waiters.extract_if(.., is_superseded).collect();
    for (_, waiter) in superseded {
        waiter.respond(DeployOutcome::Superseded(number), state);
    }
}

/// Responds to the callers whose run is blocked by a long-lived obstacle. The run requests remain pending.
pub(crate) fn respond_blocked(state: &mut State) {
    for (ticket, waiter) in std::mem::take(&mut state.term.callers.waiters) {
        if let Some(reason) = waiter.blocked_reason(state) {
            waiter.respond(DeployOutcome::Blocked(reason), state);
        } else {
            state.term.callers.waiters.insert(ticket, waiter);
        }
    }
}

impl Waiter {
    /// Returns why the run may not start for hours, if that is the case.
    fn blocked_reason(&self, state: &State) -> Option<String> {
        let tasks = state.tasks.view();
        if let Some(obstacle) = tasks.long_lived_obstacle(&self.task) {
            return Some(tasks.advice_for(&self.task, obstacle).to_string());
        }
        // A hold can be placed before the run that caused it has reported its result.
        let next = if tasks.has_run(&self.task) { None } else { tasks.next(&self.task) };
        match next.filter(Next::ends_wait).and_then(|next| next.as_obstacle()) {
            Some(obstacle) => Some(obstacle.to_string()),
            None if self.deployment.is_some() => tasks.stall_reason(&self.task),
            None => None,
        }
    }

    /// Responds to the caller with the run's outcome.
    fn respond(self, outcome: DeployOutcome, state: &mut State) {
        let result = match (self.deployment, outcome) {
            (Some(deployment), outcome) => {
                deployments::drop_confirmed(&self.task, deployment.id, state);
                Ok(ChangeResponse::Deployment(Deployment { outcome, ..deployment }))
            }
            (None, DeployOutcome::Failed(reason)) => {
                Err(ChangeError::Failed(format!("Unable to run the task: {reason}")))
            }
            (None, DeployOutcome::Blocked(reason)) => Err(ChangeError::Conflict(format!(
                "the change is stored and the request stays pending, but the run is waiting: {reason}"
            ))),
            (None, _) => Ok(ChangeResponse::Done),
        };
        state.respond(self.caller, result);
    }
}
