//! Handles operator requests. [`context`] has the changes that take effect immediately, [`callers`] the responses that
//! wait for a run, [`manual`] the manual Terraform commands and destroy runs, and [`removals`] has `force-leave`.
//!
//! As in CTS, a module is initialized and validated before its task is created or enabled. With `run=now`, a new task
//! must also run successfully first, unless its guard trips: then it is created, and its run waits.

pub(super) mod callers;
pub(super) mod context;
pub(super) mod enabling;
pub(super) mod inspections;
mod manual;
pub(super) mod pausing;
pub(super) mod removals;
pub(super) mod speculation;

use tracing::info;

use self::callers::{RequestProgress, rejected_revision, start_one_off, store_request};
use self::context::Context;
use super::definitions::commits;
use super::definitions::{self, deployments, rollout};
use super::runs::{applied, plans};
use super::state::State;
use super::state::pending_requests::OneOffPurpose;
use super::workspaces::{renames, state_pushes};
use super::{ChangeError, ChangeResponse, Output, Plan, Request, RunMode};
use crate::access::{Caller, Role};
use crate::definition::TaskSpec;
use crate::hold::{Hold, HoldChange, Reason};
use crate::registry::Source;
use crate::rules::Rule;
use crate::task::{RunKind, TaskError, TaskName};

/// Performs the first step of a request on the leader. On error, nothing is changed.
pub(super) fn handle_request(request: Request, cx: &mut Context<'_>) -> Result<RequestProgress, ChangeError> {
    use RequestProgress::{Changed, Unchanged};
    let done = |()| Changed(ChangeResponse::Done);
    let request = if cx.force { request } else { rollout::postpone_first_run(request, cx.state) };
    admit(&request, cx.force, cx.state)?;
    if let Some(task) = task_with_background_run(&request, cx.state) {
        return Ok(RequestProgress::Busy(task.clone()));
    }
    match request {
        Request::Forced(request) => {
            cx.force = true;
            handle_request(*request, cx)
        }
        Request::Pause { caller, reason, duration } => pausing::pause(&caller, reason, duration, cx.state)
            .map(|()| Changed(ChangeResponse::Pause(cx.state.term.pause.current().cloned()))),
        Request::Resume { caller } => {
            Ok(Changed(ChangeResponse::Pause(pausing::resume(&caller.to_stored(), cx.state))))
        }
        Request::Create { caller, spec, run } => create(*spec, run, caller, cx),
        Request::Delete { caller, task } => cx.delete(&task, &caller).map(done),
        Request::SetEnabled { caller, task, enabled, run } => set_enabled(task, enabled, run, caller, cx),
        Request::OverrideGuard { caller, task, removal } => override_guard(task, removal.as_deref(), &caller, cx),
        Request::ShowRemoval { task } => {
            cx.task(&task)?;
            Ok(Unchanged(ChangeResponse::Removal(cx.state.tasks.view().removal(&task, cx.state.time.moment()))))
        }
        Request::Run { caller, task } => {
            let ticket = request_run(&task, &caller, cx)?;
            retry_rejected(&task, cx);
            Ok(Changed(ChangeResponse::RunRequested { ticket, guarded_removals: None }))
        }
        Request::Manual { caller, task, run } => manual::begin(task, run, caller, cx),
        Request::ReplaceState { task, replacement } => {
            super::workspaces::record_replacement(&task, replacement, cx.state);
            plans::record_state_replaced(&task, cx.state);
            applied::record_state_replaced(&task, cx.state);
            Ok(Changed(ChangeResponse::Done))
        }
        Request::StateRemoved { task, to } => {
            cx.state.term.drop_empty_plan(&task);
            renames::record_state_deleted(&task, to.as_ref(), cx);
            Ok(Changed(ChangeResponse::Done))
        }
        Request::Cancel { caller, task, run, force } => {
            Ok(Changed(ChangeResponse::Cancelled(cx.cancel(&task, run, caller, force)?)))
        }
        Request::DecidePlan { task, plan, approved: true, .. } if plans::is_from_active_run(&task, plan, cx.state) => {
            Ok(RequestProgress::Busy(task))
        }
        Request::DecidePlan { caller, task, plan, approved } => {
            let decided_plan = cx.decide_plan(&task, plan, approved, &caller)?;
            Ok(Changed(ChangeResponse::PlanDecided(
                decided_plan,
                if approved { Some(request_approved(&task, &caller, cx)?) } else { None },
            )))
        }
        Request::Drain { caller, member, drained } => cx.drain(&member, drained, &caller).map(done),
        Request::Inspect { task } => inspect(&task, cx),
        Request::PlanRevision { caller, task, source, options } => {
            deployments::plan(&task, source, &options, caller, cx)
        }
        Request::SubmitRevision { caller, task, plan_id } => deployments::confirm(&task, plan_id, caller, cx),
        Request::RecordCommit(request) => commits::record(*request, cx.state).map(done),
        Request::ChangeHolds { task, changes } => change_holds(&task, &changes, cx).map(Unchanged),
        Request::ShowHold { task } => {
            cx.state.check_decodable(&task)?;
            Ok(Unchanged(ChangeResponse::Held(cx.state.tasks.view().task_holds(&task).first().map(Hold::summary))))
        }
        Request::AcceptHidden { caller, task } => cx.accept_hidden(&task, &caller).map(done),
        Request::ShowOutputs { task } => {
            Ok(Unchanged(ChangeResponse::Outputs(rollout::outputs(&cx.task(&task)?, cx.state)?)))
        }
        Request::Wait(query) => Ok(Unchanged(rollout::query_wait(&query, cx.state))),
        Request::Locate(name, roles) => {
            Ok(Unchanged(ChangeResponse::Locations(cx.state.tasks.waits().locate(&name, &roles))))
        }
        Request::FindService(service, roles) => {
            let tasks = cx.state.tasks.view().tasks_with_service(&service);
            Ok(Unchanged(ChangeResponse::Tasks(
                tasks.filter(|task| roles.allows_task(Role::Read, task)).cloned().collect(),
            )))
        }
        Request::Explain { name, patterns, roles } => {
            let known = cx.state.tasks.waits().explain(&name, patterns, roles);
            Ok(Unchanged(ChangeResponse::KnownInstances(known.map(Box::new))))
        }
        Request::ShowInstances { task, limit } => {
            cx.task(&task)?;
            Ok(Unchanged(ChangeResponse::Instances(cx.state.tasks.waits().instances(&task, limit))))
        }
        Request::ShowInputs { task } => Ok(Unchanged(ChangeResponse::Inputs(cx.inputs(&task)?))),
        Request::Reload(..)
        | Request::StepDown
        | Request::TransferTo(_)
        | Request::Leave
        | Request::ForceLeave { .. } => unreachable!("other state machines handle these requests"),
    }
}

/// Changes the holds of a task, and responds with the reason why it is still held.
fn change_holds(task: &TaskName, changes: &[HoldChange], cx: &mut Context<'_>) -> Result<ChangeResponse, ChangeError> {
    cx.state.check_decodable(task)?;
    for change in changes {
        match change {
            HoldChange::Dismiss => dismiss(task, cx)?,
            change => cx.state.change_holds(task, change),
        }
    }
    renames::update_advice(task, cx.state);
    Ok(ChangeResponse::Held(cx.state.tasks.view().hold_message(task)))
}

/// Returns the task of a request that must wait for a drift check or a state push. An operator has not asked for such a
/// run, and cannot know when the next one starts.
fn task_with_background_run<'a>(request: &'a Request, state: &State) -> Option<&'a TaskName> {
    let (task, waits_for_push) = match request {
        Request::Manual { task, .. } | Request::Inspect { task } => (task, true),
        Request::SetEnabled { task, enabled: true, .. } => (task, false),
        _ => return None,
    };
    (state.tasks.view().is_checking_drift(task) || waits_for_push && state_pushes::is_active(task, state))
        .then_some(task)
}

/// Dismisses a task's holds, warnings and pending Terraform actions. A held task keeps its actions, because no run
/// could repeat them during the hold. A task without its state runs with what the backend has.
fn dismiss(task: &TaskName, cx: &mut Context<'_>) -> Result<(), ChangeError> {
    let state = &mut *cx.state;
    if !cx.force {
        state_pushes::check_none_is_pending(task, state)?;
    }
    let holds = state.tasks.view().task_holds(task);
    let is_held = holds.iter().any(|hold| hold.blocks);
    let is_state_missing = holds.iter().any(|hold| hold.reason == Reason::StateNotFound);
    super::workspaces::dismiss_holds(task, state);
    if is_state_missing {
        cx.runs.mark_record_dismissed(task);
        state.tasks.requests().repeat_without_state(task, state.time.moment());
    }
    if !is_held && super::workspaces::take_actions(task, state).is_some() {
        tracing::warn!(task = task.as_str(), "pending Terraform actions dismissed");
        plans::delete_action_plan(task, state);
        state.tasks.requests().repeat(task, state.time.moment());
    }
    Ok(())
}

/// Creates a task, or starts the one-off run that must succeed first.
fn create(spec: TaskSpec, run: RunMode, caller: Caller, cx: &mut Context<'_>) -> Result<RequestProgress, ChangeError> {
    cx.check_can_create(&spec)?;
    let source = Source::Uploaded { spec: spec.clone().into(), module: None };
    let submission =
        cx.state.registry.plan(&spec.name, source, caller.to_stored(), &definitions::leader_info(cx.state))?;
    let purpose = match run {
        RunMode::Inspect => OneOffPurpose::ShowPlan,
        RunMode::Now if spec.enabled => OneOffPurpose::Create { caller, applies: true },
        _ if spec.module().is_some() => OneOffPurpose::Create { caller, applies: false },
        // A one-off run is using this name for another definition, or its process has not exited yet.
        _ if cx.state.tasks.view().spec(&spec.name).is_some() => return Err(TaskError::Active(spec.name).into()),
        _ => return cx.create(&submission).map(|()| RequestProgress::Changed(ChangeResponse::Done)),
    };
    start_one_off(submission.spec.clone(), Some(submission), purpose, cx)
}

/// Enables or disables a task, and plans or runs it if requested.
fn set_enabled(
    task: TaskName,
    enabled: bool,
    run: RunMode,
    caller: Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    let current_spec = cx.task(&task)?;
    let was_enabled = current_spec.enabled;
    let needs_validation = enabled && !was_enabled && current_spec.module().is_some();
    let spec = TaskSpec { enabled, ..current_spec };
    match run {
        RunMode::Inspect if !enabled => return Ok(RequestProgress::Unchanged(ChangeResponse::Plan(Plan::default()))),
        RunMode::Inspect if was_enabled => return inspect(&task, cx),
        RunMode::Inspect => return start_one_off(spec, None, OneOffPurpose::ShowPlan, cx),
        RunMode::Later if needs_validation => return start_one_off(spec, None, OneOffPurpose::Enable(caller), cx),
        // The response would wait for a run that may hang.
        RunMode::Now if enabled && cx.state.tasks.view().has_regular_run(&task) => {
            return Err(TaskError::Active(task).into());
        }
        RunMode::Now if enabled && cx.leadership.is_transferring() => return Err(ChangeError::NotLeader),
        RunMode::Now | RunMode::Later => {}
    }
    cx.set_enabled(&task, enabled, &caller)?;
    if run == RunMode::Later || !enabled {
        return Ok(RequestProgress::Changed(ChangeResponse::Done));
    }
    let ticket = cx.state.tasks.requests().apply_plan(&task, Some(caller.to_stored()), cx.state.time.moment())?;
    cx.apply_force(&task, ticket);
    if was_enabled {
        retry_rejected(&task, cx);
    }
    Ok(RequestProgress::AwaitingRun(task, ticket, None))
}

/// Starts a plan with the revision that a requested run would try first.
fn inspect(task: &TaskName, cx: &mut Context<'_>) -> Result<RequestProgress, ChangeError> {
    let mut spec = cx.task(task)?;
    if let Some(rejected) = cx.state.registry.entry(task).latest()
        && let Some(rejection) = &rejected.rejection
    {
        if !rejected.needs_validation() {
            return Err(ChangeError::Failed(format!(
                "revision {} was rejected: {}",
                rejected.number, rejection.reason
            )));
        }
        spec = cx.state.registry.spec_of(rejected);
    }
    start_one_off(TaskSpec { enabled: true, ..spec }, None, OneOffPurpose::InspectNewest, cx)
}

/// Makes the newly requested run retry a rejected revision, unless it has an approved plan to apply.
fn retry_rejected(task: &TaskName, cx: &mut Context<'_>) {
    let has_approved_plan = cx.state.term.plan(task).is_some_and(|plan| plan.is_approved());
    if rejected_revision(task, cx.state).is_some() && !has_approved_plan {
        // After a request that overrides the guard, the task keeps no instances.
        definitions::retries::retry_or_defer(task, cx.state);
        definitions::apply_registry_changes(Some(task), cx.runs, cx.recovery, cx.state);
    }
}

/// Serves `-override-guard`. If a source withholds a response for lost entries, the request first waits for that response, so
/// that it covers the loss.
fn override_guard(
    task: TaskName,
    removal: Option<&str>,
    caller: &Caller,
    cx: &mut Context<'_>,
) -> Result<RequestProgress, ChangeError> {
    cx.task(&task)?;
    let at = cx.state.time.moment();
    let tasks = cx.state.tasks.view();
    if tasks.expects_response(&task) && !tasks.removal(&task, at).ends_wait() {
        return Ok(RequestProgress::Busy(task));
    }
    if removal.is_some_and(|id| !cx.state.tasks.requests().confirm_removal(&task, id, at)) {
        return Err(ChangeError::Conflict(format!(
            "the removal has changed since it was shown, so the guard of task '{task}' was not overridden. Review it again"
        )));
    }
    let waiting = cx.state.tasks.inputs().end_waits(&task);
    if !waiting.is_empty() {
        info!(task = task.as_str(), by = caller.to_stored(), "ending the wait for the entries that Consul lost");
        cx.state.emit(Output::StopAwaiting(waiting));
        return Ok(RequestProgress::Busy(task));
    }
    let guarded_removals = cx.state.tasks.view().guarded_removals(&task, at);
    let ticket = cx.state.tasks.requests().override_guard(&task, Some(caller.to_stored()), at)?;
    store_request(&task, ticket, caller, cx);
    retry_rejected(&task, cx);
    Ok(RequestProgress::Changed(ChangeResponse::RunRequested { ticket, guarded_removals }))
}

/// Requests the run of an approved plan, and persists the request. Returns its ticket.
fn request_approved(task: &TaskName, caller: &Caller, cx: &mut Context<'_>) -> Result<u64, ChangeError> {
    let ticket = cx.state.tasks.requests().apply_approved(task, Some(caller.to_stored()), cx.state.time.moment())?;
    store_request(task, ticket, caller, cx);
    Ok(ticket)
}

/// Requests a run and persists the request, unless a guard blocks the task. Returns its ticket.
fn request_run(task: &TaskName, caller: &Caller, cx: &mut Context<'_>) -> Result<u64, ChangeError> {
    cx.task(task)?;
    if let Some(guard) = cx.state.tasks.view().blocking_guard(task) {
        return Err(ChangeError::blocked_by(task, &guard));
    }
    let ticket = cx.state.tasks.requests().trigger(task, Some(caller.to_stored()), cx.state.time.moment())?;
    store_request(task, ticket, caller, cx);
    Ok(ticket)
}

/// Rejects a request whose run would be blocked by a long-lived obstacle. Requests for unknown tasks are rejected
/// later.
fn admit(request: &Request, force: bool, state: &State) -> Result<(), ChangeError> {
    let check = |task: &TaskName, run| state.registry.task(task).map_or(Ok(()), |spec| state.admit(&spec, run, force));
    let check_enabled = |spec: TaskSpec, force| state.admit(&TaskSpec { enabled: true, ..spec }, RunKind::Apply, force);
    match request {
        Request::Create { spec, run: RunMode::Now, .. } if spec.enabled && !state.registry.has(&spec.name) => {
            rollout::check_definition(spec, state)?;
            state.admit(spec, RunKind::FirstApply, force)
        }
        Request::Run { task, .. } | Request::OverrideGuard { task, .. }
            if state.tasks.view().needs_run_request(task) =>
        {
            admit_decision(task, state)
        }
        Request::Run { task, .. } | Request::OverrideGuard { task, .. } => check(task, RunKind::Apply),
        Request::Manual {
            task, run: run @ crate::task::manual::ManualRun::Destroy { deletes_task: true, .. }, ..
        } => rollout::check_removal(task, state).and_then(|()| check(task, run.kind())),
        Request::Manual { task, run, .. } => check(task, run.kind()),
        Request::SetEnabled { task, enabled: true, run: RunMode::Now, .. } => {
            state.registry.task(task).map_or(Ok(()), |spec| check_enabled(spec, force))
        }
        Request::DecidePlan { task, approved: true, .. } => admit_decision(task, state),
        _ => Ok(()),
    }
}

/// Admits an operator decision that a task is waiting for. A pause or closed window only delays the run, and does not
/// reject the decision.
fn admit_decision(task: &TaskName, state: &State) -> Result<(), ChangeError> {
    let force = state.settings.rules.is_enabled(Rule::SuggestedCommandsAreAllowed);
    state.registry.task(task).map_or(Ok(()), |spec| state.admit(&spec, RunKind::Apply, force))
}
