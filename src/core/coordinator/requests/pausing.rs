//! Pauses and resumes the cluster, and decides which requests bypass a pause (docs/internals/protocol.md, O9).
//!
//! A pause prevents new runs but does not terminate runs in progress. Triggers are retained, so each triggered task
//! runs once after the pause.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tracing::{info, warn};

use crate::access::Caller;
use crate::coordinator::ChangeError;
use crate::coordinator::state::State;
use crate::records::{PAUSE, Pause, RESUMED, TASK, Values};
use crate::rules::Rule;
use crate::task::{ObstacleKind, TaskName};
use crate::time;

/// How often to compare the wall clock with a pause's expiry time. Timers do not detect clock adjustments.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The pause state stored in the registers.
#[derive(Debug)]
pub(crate) enum StoredPause {
    Paused(Pause),
    Running,
    /// The cluster has never had a task or a pause.
    New,
}

impl StoredPause {
    pub(crate) fn read(values: &Values) -> Self {
        match PAUSE.scan(values).find(|(suffix, _)| suffix.is_empty()) {
            Some((_, Some(pause))) => Self::Paused(pause),
            Some((_, None)) => {
                let reason = "the stored pause cannot be read; a newer version may have written it".to_owned();
                Self::Paused(Pause::new("an unknown caller".to_owned(), reason, Timestamp::UNIX_EPOCH, None))
            }
            None if TASK.scan(values).next().is_none() && RESUMED.scan(values).next().is_none() => Self::New,
            None => Self::Running,
        }
    }
}

/// Restores the stored pause, or starts one if the cluster was bootstrapped as paused. Call it before the scheduler
/// gets the lease.
pub(crate) fn recover(stored: StoredPause, state: &mut State) {
    match stored {
        StoredPause::Paused(pause) if state.settings.rules.is_enabled(Rule::PauseOutlivesLeader) => {
            warn!(by = pause.by, reason = pause.reason, "the cluster is paused: automatic runs are suspended");
            set(Some(pause), state);
        }
        StoredPause::New if state.view.bootstrapped_paused => {
            let reason = "the new cluster is waiting for `quorate snapshot restore` or `quorate resume`; resuming \
                          without a restore may create existing resources again"
                .to_owned();
            begin(Pause::new("start -paused".to_owned(), reason, state.time.wall, None), state);
        }
        StoredPause::Paused(_) | StoredPause::New | StoredPause::Running => set(None, state),
    }
}

/// Pauses the cluster, or updates the reason and expiry time of the current pause.
pub(super) fn pause(
    caller: &Caller,
    reason: String,
    duration: Option<Duration>,
    state: &mut State,
) -> Result<(), ChangeError> {
    let now = state.time.wall;
    let expiry_after = |duration| now.checked_add(duration).ok();
    let too_long = || ChangeError::Invalid("the pause is too long: omit the duration".to_owned());
    let until = duration.map(|duration| expiry_after(duration).ok_or_else(too_long)).transpose()?;
    let previous = state.term.pause.current.clone();
    let mut pause = Pause::new(caller.to_stored(), reason, previous.as_ref().map_or(now, |it| it.since()), until);
    pause.forced = previous.map_or_default(|it| it.forced.clone());
    begin(pause, state);
    Ok(())
}

fn begin(pause: Pause, state: &mut State) {
    let until = pause.until().map(|until| format!("{:.3}", time::in_zone(until, &time::UTC)));
    warn!(by = pause.by, reason = pause.reason, until, "the cluster is paused: automatic runs are suspended");
    state.recorder.write([PAUSE.put("", &pause)]);
    set(Some(pause), state);
}

/// Lifts the pause and returns it. `resumed_by` is human-readable.
pub(super) fn resume(resumed_by: &str, state: &mut State) -> Option<Arc<Pause>> {
    let lifted_pause = state.term.pause.current.clone()?;
    info!(by = resumed_by, "cluster resumed; tasks are catching up");
    state.recorder.write([PAUSE.delete(""), RESUMED.put("", &state.time.wall.as_second())]);
    set(None, state);
    Some(lifted_pause)
}

/// Lets the run with this ticket bypass the obstacles that `-force` overrides, even after a failover.
pub(super) fn force(task: &TaskName, ticket: u64, state: &mut State) {
    let bypassed = state.tasks.requests().forceable_obstacles(task, state.time.moment());
    if bypassed.is_empty() {
        return;
    }
    if let Some(pause) = state.term.pause.current.as_mut().map(Arc::make_mut) {
        pause.forced.insert(task.clone(), ticket);
        state.recorder.write([PAUSE.put("", pause)]);
    }
    state.tasks.requests().force(task, ticket, &bypassed);
}

/// Lets the previous leader's unfinished forced runs bypass the pause. Call it after the scheduler gets the lease.
pub(crate) fn continue_forced(state: &mut State) {
    let Some(pause) = state.term.pause.current.clone() else { return };
    for (task, ticket) in &pause.forced {
        state.tasks.requests().force(task, *ticket, &[ObstacleKind::Paused]);
    }
}

/// Lifts an expired pause. Call it only while this leader accepts changes.
pub(crate) fn handle_timeout(state: &mut State) {
    if state.term.pause.current.as_ref().and_then(|it| it.until()).is_some_and(|until| until <= state.time.wall) {
        resume("its time limit", state);
    }
}

/// Schedules the next expiry check. A leader that cannot lift an expired pause leaves that to its successor.
pub(crate) fn schedule_expiry_check(may_resume: bool, state: &mut State) {
    if !may_resume {
        state.term.pause.check_at = None;
        return;
    }
    let until = state.term.pause.current.as_ref().and_then(|it| it.until());
    let remaining = until.map(|until| time::elapsed(state.time.wall, until));
    state.term.pause.check_at = remaining.map(|remaining| state.time.now.mono + remaining.min(CLOCK_CHECK_INTERVAL));
}

/// Replaces the in-memory pause, and blocks or unblocks the tasks.
fn set(pause: Option<Pause>, state: &mut State) {
    state.term.pause.current = pause.map(Arc::new);
    state.is_snapshot_stale = true;
    state.tasks.obstacles().set_pause(state.term.pause.current.as_deref().map(Pause::obstacle));
    schedule_expiry_check(true, state);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_pause_record_means_paused_and_only_an_unused_cluster_is_new() {
        let read = |key: &str| StoredPause::read(&Values::from([(key.to_owned(), b"?".to_vec())]));
        assert!(matches!(read("pause"), StoredPause::Paused(pause) if pause.until().is_none()));
        assert!(matches!((read("task/a"), read("resumed")), (StoredPause::Running, StoredPause::Running)));
        assert!(matches!(read("token/a"), StoredPause::New));
    }
}
