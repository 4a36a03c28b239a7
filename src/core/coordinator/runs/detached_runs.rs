//! Handles late reports about runs that lost their leader (docs/internals/protocol.md, "Exit reports").

use std::time::Duration;

use quorate_proto::MemberId;
use tracing::{info, warn};

use super::applied;
use crate::cluster::RunSuccess;
use crate::coordinator::leadership_term::recovery::Recovery;
use crate::coordinator::state::State;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::{CallId, Output};
use crate::delegation::calls::Reply;
use crate::delegation::exits::DetachedRun;
use crate::hold::HoldChange;
use crate::journal::JournalEntry;
use crate::rules::Rule;
use crate::task::stale_runs::AssumedExitedRun;
use crate::task::{RunId, TaskName};

/// Records a run that this leader stops waiting for although its exit was never observed.
pub(crate) fn assume_exited(task: &TaskName, entry: &JournalEntry, state: &mut State) {
    let run = AssumedExitedRun {
        run: entry.run,
        agent: entry.agent.clone(),
        epoch: entry.epoch,
        boot: entry.placement.as_ref().map(|placement| placement.boot),
        changes_resources: entry.changes_resources(),
    };
    if state.tasks.histories().assume_exited(task, run) {
        applied::record_sync(task, state);
    }
}

/// Stores the exits that an agent reports, and replies with its runs that must be killed.
pub(crate) fn handle_report(
    id: CallId,
    agent: &MemberId,
    runs: &[DetachedRun],
    recovery: &mut Recovery,
    state: &mut State,
) {
    let rules = state.settings.rules;
    // A leader whose own process was suspended may not know that it has a successor.
    if runs.iter().any(|it| Some(it.epoch) > state.recorder.epoch()) {
        return state.emit(Output::Reply(id, Reply::NotLeader));
    }
    let mut to_kill = Vec::new();
    for &DetachedRun { ref task, run, exit, .. } in runs {
        let is_assumed_exited = runs_assumed_exited(task, state).any(|it| it.run == run && it.agent == *agent);
        match exit {
            None => to_kill.extend((is_assumed_exited && rules.is_enabled(Rule::StaleRunIsKilled)).then_some(run)),
            Some(exit) if is_assumed_exited => handle_late_exit(task, run, agent, exit.time_since_exit, state),
            Some(exit) if rules.is_enabled(Rule::ExitEndsWait) => {
                if exit.has_succeeded {
                    state.successes.record(RunSuccess { run, ticket: exit.ticket }, false, state.time.wall);
                }
                recovery.handle_exit(task, run, agent, exit, state);
            }
            Some(_) => {}
        }
    }
    state.recorder.defer(DeferredAction::Reply(id, Reply::Kill(to_kill)));
}

/// Handles a report from a dead agent's guardian that these runs just exited. No exit report will follow.
pub(crate) fn handle_death_notification(
    agent: &MemberId,
    is_match: impl Fn(&AssumedExitedRun) -> bool,
    state: &mut State,
) {
    if !state.is_recovered {
        return;
    }
    for task in state.tasks.view().names_with_history() {
        let matching_run =
            runs_assumed_exited(&task, state).find(|it| it.agent == *agent && is_match(it)).map(|it| it.run);
        if let Some(run) = matching_run {
            handle_late_exit(&task, run, agent, Some(Duration::ZERO), state);
        }
    }
}

/// Returns a task's runs that are assumed to have exited, without confirmation.
fn runs_assumed_exited<'a>(task: &str, state: &'a State) -> impl Iterator<Item = &'a AssumedExitedRun> + use<'a> {
    state.tasks.view().history(task).into_iter().flat_map(|history| &history.attempts.stale_runs.assumed_exited)
}

/// Records the reported exit of a run that the leader stopped waiting for, and checks if it outlived a later apply.
fn handle_late_exit(
    task: &TaskName,
    run: RunId,
    agent: &MemberId,
    time_since_exit: Option<Duration>,
    state: &mut State,
) {
    let now = state.time.moment();
    let time_since_exit = time_since_exit.filter(|_| state.settings.rules.is_enabled(Rule::StaleRunIsRepaired));
    let exited_at = time_since_exit.and_then(|time_since_exit| now.wall.checked_sub(time_since_exit).ok());
    if state.tasks.histories().handle_late_exit(task, run, exited_at, now) {
        warn!(task = task.as_str(), %run, member = %agent, "a stale run outlived a later apply, so the task is out of sync");
        state.clear_cancellation(task);
    } else {
        info!(task = task.as_str(), %run, member = %agent, "confirmed the exit of a run that was assumed to have exited; it was not stale");
    }
    applied::record_sync(task, state);
}

/// After a successful apply, converts the unsaved-state holds that were reported during it into lost-apply warnings.
pub(super) fn handle_success(task: &TaskName, state: &mut State) {
    let holds = state.tasks.view().task_holds(task).iter();
    for hold in holds.filter(|hold| state.as_lost_apply(task, hold).is_some()).cloned().collect::<Vec<_>>() {
        state.change_holds(task, &HoldChange::Supersede { hold, writers: Vec::new() });
    }
}
