//! Turns elapsed time into triggers: task timers and schedules.
//!
//! # Wall-clock steps
//!
//! Each scheduled time fires once. The clock is checked every [`CLOCK_CHECK_INTERVAL`], so if it steps forward past a
//! scheduled time, the task runs once, at most that late. After a backward step, past times do not fire again, and the
//! task waits for the next new one. Only a backward step of more than three hours is treated as a clock correction,
//! which restarts the schedule from the corrected time. If the clock then jumps forward again, the last scheduled run
//! is not repeated.

use std::time::Duration;

use jiff::Timestamp;

use super::comparison::SyncCheck;
use super::outbox::Outbox;
use super::report::{RunEvent, RunResult};
use super::scheduler::Scheduler;
use super::sources::Sources;
use super::task_state::{CLOCK_STEP_MAX, Moment, TaskState};
use super::task_states::TaskStates;
use super::{Level, Trigger, skip};
use crate::definition::duration;
use crate::time;

/// How often the wall clock is checked while a scheduled run is pending. Monotonic timers do not detect clock changes.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Tracks the time up to which timers have been handled.
#[derive(Debug, Default)]
pub(super) struct Timers {
    last_checked_at: Option<Moment>,
}

impl Timers {
    /// The last reading of the clocks.
    pub(super) fn last_checked_at(&self) -> Option<Moment> {
        self.last_checked_at
    }

    /// Returns when the next timer or scheduled run is due, on the `Now::mono` clock, and why.
    pub(super) fn poll_timeout(&self, task_states: &TaskStates) -> Option<(Duration, &'static str)> {
        let last = self.last_checked_at?;
        let tick = task_states.next_tick().map(|next| {
            let wait = time::elapsed(last.wall, next);
            let reason = if wait > CLOCK_CHECK_INTERVAL { "check the wall clock" } else { "schedule" };
            (last.mono.saturating_add(wait.min(CLOCK_CHECK_INTERVAL)), reason)
        });
        task_states.next_timer().into_iter().chain(tick).min()
    }

    /// Handles the timers and schedules that are due by `at`, without starting runs. Returns whether a task changed.
    pub(super) fn advance(
        &mut self,
        task_states: &mut TaskStates,
        sync_check: SyncCheck<'_>,
        scheduler: &mut Scheduler,
        outbox: &mut Outbox,
        at: Moment,
    ) -> bool {
        if self.last_checked_at.replace(at).is_some_and(|last| clock_stepped_back(last, at)) {
            task_states.iter_mut().for_each(|task_state| task_state.schedule.restart());
        }
        if !scheduler.is_leader() {
            return false;
        }
        task_states.mark_due_dirty(at);
        let mut changed = false;
        for id in task_states.dirty_ids() {
            let task_state = &mut task_states[id];
            if let Some(wait) = task_state.previous_run_wait.take_if(|wait| wait.until <= at.mono) {
                outbox.log(
                    Level::Info,
                    task_state.name(),
                    None,
                    format!("task unblocked (was: {})", wait.obstacle.text),
                );
                changed = true;
            }
            changed |= task_state.expire_timers(at);
            if task_state.expire_stall_timer(at) {
                let run = task_state.run.as_ref().map(|run| run.id);
                let text =
                    format!("run is stalled: it has taken more than {}", duration::show(task_state.stall_limit()));
                outbox.log(Level::Warn, task_state.name(), run, text);
                changed = true;
            }
            if let Some(tick) = task_state.schedule.next.take_if(|next| *next <= at.wall) {
                handle_tick(task_state, tick, sync_check.sources, scheduler, outbox, at);
                changed = true;
            }
            changed |= sync_check.compare_inherited_run(task_state, at);
        }
        changed
    }
}

/// Triggers a task for a scheduled time, or skips that time if the task is running or has nothing to do.
fn handle_tick(
    task_state: &mut TaskState,
    tick: Timestamp,
    sources: &Sources,
    scheduler: &mut Scheduler,
    outbox: &mut Outbox,
    at: Moment,
) {
    task_state.schedule.last_tick = Some(tick);
    let has_jumped = Duration::try_from(at.wall - tick).is_ok_and(|delay| delay > CLOCK_CHECK_INTERVAL);
    if has_jumped && task_state.schedule.has_run_last_tick(&task_state.history, at) {
        return;
    }
    if let Some(run) = task_state.regular_run().filter(|run| run.trigger != Trigger::DriftCheck) {
        let text = format!("task '{}' is active and cannot be run at this time", task_state.name());
        outbox.log(Level::Error, task_state.name(), Some(run.id), text);
    } else if skip::tick_needs_run(task_state, sources) {
        task_state.record_tick(tick);
        task_state.add_trigger(Trigger::Schedule, None, at);
    } else {
        let epoch = scheduler.lease.unwrap_or_default();
        let run = scheduler.new_run_id();
        let event = RunEvent::new(run, RunResult::Success, Trigger::Schedule.as_str(), epoch.0, at.wall);
        task_state.history.record_skipped(event);
        outbox.log(Level::Info, task_state.name(), Some(run), "scheduled task triggered but had no changes".to_owned());
    }
}

/// Whether the wall clock went back by more than a repeated hour could explain.
fn clock_stepped_back(last: Moment, at: Moment) -> bool {
    last.plus(at.mono.saturating_sub(last.mono)).wall - at.wall > CLOCK_STEP_MAX
}
