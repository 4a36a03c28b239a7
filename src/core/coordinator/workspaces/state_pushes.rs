//! Pushes the states that applies could not save to a Terraform backend, for as long as their holds stand
//! (docs/internals/protocol.md, W9).
//!
//! Each attempt is a one-off run on the leader, so it has the task's lease and follows every earlier run.

use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use tracing::{info, warn};

use crate::coordinator::requests::context::Context;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::ActivePush;
use crate::coordinator::{ChangeError, OneOffResult, TaskEventKind, workspaces};
use crate::extensible::Unencoded;
use crate::hold::{Hold, HoldChange, PushStatus};
use crate::task::CancelReason;
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::{Outcome, RunId, TaskName};
use crate::workspace::unsaved::PushResult;

/// The delay after a failed attempt grows by this much each time, up to [`RETRY_DELAY`].
const RETRY_STEP: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// After this many attempts, the delay is [`LONG_OUTAGE_DELAY`].
const FREQUENT_ATTEMPTS: usize = 40;
const LONG_OUTAGE_DELAY: Duration = Duration::from_mins(1);
/// The delay while an operator has to decide. The next attempt notices if they have pushed the file.
const OPERATOR_DELAY: Duration = Duration::from_mins(5);
/// The delay while the task is busy.
const BUSY_DELAY: Duration = Duration::from_secs(1);

/// Starts the pushes that are due, and cancels those whose hold is gone.
pub(crate) fn advance(cx: &mut Context<'_>) {
    let now = cx.state.time.now.mono;
    for (task, mut schedule) in std::mem::take(&mut cx.state.term.pushes) {
        let holds = cx.state.unsaved_holds(&task);
        match &mut schedule.active {
            Some(push) if !push.is_cancelled && cx.runs.get(push.run).is_some() => {
                push.is_cancelled = !stands(&push.hold, &holds);
                if push.is_cancelled {
                    // `state push` ignores SIGINT.
                    let reason = CancelReason::Requested("cancelled because the hold was released".to_owned());
                    cx.runs.cancel(push.run, reason, Some(Duration::ZERO), cx.state);
                }
            }
            None if holds.is_empty() || !workspaces::stores_state_locations(cx.state) => {
                cx.state.tasks.obstacles().set_push(&task, None);
                continue;
            }
            None if schedule.due_at <= now => {
                schedule.progress.next_attempt = None;
                schedule.due_at = now + BUSY_DELAY;
                // An agent that is down must not keep another's file waiting.
                schedule.active = start(&task, &holds[schedule.attempts % holds.len()], cx);
            }
            _ => {}
        }
        let is_absent = |agent: &String| {
            !cx.state.view.members.iter().any(|member| member.id.as_str() == agent && member.is_live())
        };
        schedule.progress.absent_agents =
            holds.into_iter().filter_map(|hold| hold.agent).filter(is_absent).collect_set();
        cx.state.tasks.obstacles().set_push(&task, Some(&schedule.progress));
        cx.state.term.pushes.insert(task, schedule);
    }
}

/// Returns when [`advance`] is next due, on the `Now::mono` clock.
pub(crate) fn poll_timeout(state: &State) -> Option<Duration> {
    state.term.pushes.values().filter(|it| it.active.is_none()).map(|it| it.due_at).min()
}

/// Whether a push of this task has been started, and has not finished.
pub(crate) fn is_active(task: &TaskName, state: &State) -> bool {
    state.term.pushes.get(task).is_some_and(|it| it.active.is_some())
}

/// Fails while the leader still tries to push one of a task's unsaved states. The next attempt is then due at
/// once, because the caller may just have pushed the file.
pub(crate) fn check_none_is_pending(task: &TaskName, state: &mut State) -> Result<(), ChangeError> {
    let is_pending = |hold: &Hold| matches!(hold.push_status(), Some(PushStatus::Retrying { .. } | PushStatus::Locked));
    if !workspaces::stores_state_locations(state) || !state.unsaved_holds(task).iter().any(is_pending) {
        return Ok(());
    }
    if let Some(schedule) = state.term.pushes.get_mut(task) {
        schedule.due_at = state.time.now.mono;
    }
    Err(ChangeError::Conflict(format!(
        "nothing was dismissed, because the leader is still trying to push an unsaved state of task '{task}'. It releases \
         the task once the backend has that state, whoever pushed it: see `quorate task show {task}`. Only if the machine \
         with the file never returns, give up the file with -force (in the API: force=true)"
    )))
}

/// Whether this run pushes an unsaved state.
pub(crate) fn is_push(run: RunId, state: &State) -> bool {
    state.term.pushes.values().any(|it| it.active.as_ref().is_some_and(|push| push.run == run))
}

/// Releases or replaces the hold according to a push's result, or schedules the next attempt.
pub(crate) fn handle_finished(run: RunId, outcome: &Outcome, result: Option<OneOffResult>, state: &mut State) {
    let finished = state.term.pushes.iter_mut().find_map(|(task, schedule)| {
        let push = schedule.active.take_if(|push| push.run == run)?;
        schedule.attempts += 1;
        Some((task.clone(), push, schedule.attempts))
    });
    let Some((task, ActivePush { hold, .. }, attempts)) = finished else { return };
    if !stands(&hold, &state.unsaved_holds(&task)) {
        return;
    }
    let mut locked = None;
    let delay = match result {
        Some(OneOffResult::Manual(ManualResult::Unsaved(PushResult::Locked(lock)))) => {
            locked = lock.release_command().and_then(|command| hold.with_lock(&lock.text, command));
            retry_delay(&task, &lock.text, attempts)
        }
        Some(OneOffResult::Manual(ManualResult::Unsaved(result))) => handle_result(&task, hold, result, state),
        _ => retry_delay(&task, &outcome.result().1.unwrap_or_default(), attempts),
    };
    let has_others = state.unsaved_holds(&task).len() > 1;
    let due_at = state.time.moment().plus(if has_others { delay.min(LONG_OUTAGE_DELAY) } else { delay });
    let Some(schedule) = state.term.pushes.get_mut(&task) else { return };
    if let Some(hold) = locked.as_ref().filter(|hold| schedule.progress.locked.as_ref() != Some(hold)) {
        state.events.enqueue(&task, TaskEventKind::Held(hold.clone()));
    }
    schedule.due_at = due_at.mono;
    schedule.progress.next_attempt = Some(due_at.wall);
    schedule.progress.locked = locked;
}

/// Logs a failed attempt, and returns the delay until the next one.
fn retry_delay(task: &TaskName, reason: &str, attempts: usize) -> Duration {
    warn!(task = task.as_str(), reason, "failed to push an unsaved state, will retry");
    let steps = u32::try_from(attempts).unwrap_or(u32::MAX);
    if attempts > FREQUENT_ATTEMPTS { LONG_OUTAGE_DELAY } else { RETRY_DELAY.min(RETRY_STEP * steps) }
}

/// Changes the hold for a file that was compared with the backend's state. Returns the delay until the next attempt.
fn handle_result(task: &TaskName, hold: Hold, result: PushResult, state: &mut State) -> Duration {
    let (change, delay) = match result {
        PushResult::Saved if let Some((run, agent)) = hold.run.zip(hold.agent.clone()) => {
            info!(task = task.as_str(), %run, "the backend has the state that an apply could not save");
            (HoldChange::Saved { run, agent }, BUSY_DELAY)
        }
        PushResult::Superseded(resources) => {
            let hold = Hold { resources: Unencoded(resources), ..hold };
            (HoldChange::Supersede { hold, writers: Vec::new() }, BUSY_DELAY)
        }
        PushResult::Conflict if let Some(hold) = hold.with_conflict(task) => (HoldChange::Place(hold), OPERATOR_DELAY),
        PushResult::Unavailable if let Some(hold) = hold.without_file(task) => {
            (HoldChange::Place(hold), OPERATOR_DELAY)
        }
        _ => return OPERATOR_DELAY,
    };
    state.change_holds(task, &change);
    delay
}

fn stands(hold: &Hold, holds: &[Hold]) -> bool {
    holds.iter().any(|it| (it.run, &it.agent) == (hold.run, &hold.agent))
}

/// Starts the run for a hold, unless the task is busy or gone.
fn start(task: &TaskName, hold: &Hold, cx: &mut Context<'_>) -> Option<ActivePush> {
    let spec = cx.state.registry.task(task).filter(|spec| spec.module().is_some())?;
    let request = ManualRun::PushUnsaved { run: hold.run?, agent: MemberId::new(hold.agent.clone()?).ok()? };
    if !cx.leadership.accepts_changes(cx.state) || cx.check_one_off_allowed(&spec).is_err() {
        return None;
    }
    let (leader, now) = (cx.state.settings.local_id.to_string(), cx.state.time.moment());
    let run = cx.state.tasks.begin_manual(spec, request, leader, now).ok()?;
    Some(ActivePush { run, hold: hold.clone(), is_cancelled: false })
}
