//! The pause of the cluster: when it begins and ends, and which requests pass it (docs/protocol.md, O9).
//!
//! A pause keeps runs from starting and ends none. The tasks keep their triggers, so each runs once afterwards.

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, TimeDelta};
use tracing::{info, warn};

use super::ChangeError;
use super::state::State;
use crate::access::Caller;
use crate::cluster::Feature;
use crate::records::{PAUSE, Pause, RESUMED, TASK, Values};
use crate::rules::Rule;
use crate::task::{ObstacleKind, TaskName};

/// How often the wall clock is compared with the end of a pause. Timers do not notice when somebody sets it.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// What the registers say about the pause.
#[derive(Debug)]
pub(super) enum StoredPause {
    Paused(Pause),
    Running,
    /// The cluster has had no task and no pause yet.
    New,
}

impl StoredPause {
    pub(super) fn read(values: &Values) -> Self {
        match PAUSE.each(values).find(|(rest, _)| rest.is_empty()) {
            Some((_, Some(pause))) => Self::Paused(pause),
            Some((_, None)) => {
                let reason = "the stored pause cannot be read; a newer version may have written it".to_owned();
                Self::Paused(Pause::new("an unknown caller".to_owned(), reason, DateTime::UNIX_EPOCH, None))
            }
            None if TASK.each(values).next().is_none() && RESUMED.each(values).next().is_none() => Self::New,
            None => Self::Running,
        }
    }
}

/// The pause as this leader has decided it.
#[derive(Debug, Default)]
pub(super) struct Pausing {
    current: Option<Arc<Pause>>,
    /// When the wall clock is next compared with its end.
    check_at: Option<Duration>,
}

impl Pausing {
    pub(super) fn current(&self) -> Option<&Arc<Pause>> {
        self.current.as_ref()
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.check_at
    }

    /// Continues the stored pause, or begins that of a cluster which was founded paused. Call it before the tasks get their lease.
    pub(super) fn take_over(stored: StoredPause, state: &mut State) {
        match stored {
            StoredPause::Paused(pause) if state.settings.rules.keep(Rule::PauseOutlivesLeader) => {
                warn!(by = pause.by, reason = pause.reason, "the cluster is paused: no run starts by itself");
                Self::set(Some(pause), state);
            }
            StoredPause::New if state.view.founded_paused => {
                let reason = "a new cluster waits for `quorate snapshot restore` or `quorate resume`".to_owned();
                Self::begin(Pause::new("start -paused".to_owned(), reason, state.time.wall.to_utc(), None), state);
            }
            StoredPause::Paused(_) | StoredPause::New | StoredPause::Running => Self::set(None, state),
        }
    }

    /// Pauses the cluster, or replaces the reason and the end of its pause.
    pub(super) fn pause(
        by: &Caller,
        reason: String,
        duration: Option<Duration>,
        state: &mut State,
    ) -> Result<(), ChangeError> {
        state.view.version.require(Feature::Pause).map_err(|why| ChangeError::Conflict(why.to_string()))?;
        let now = state.time.wall.to_utc();
        let end = |duration| now.checked_add_signed(TimeDelta::from_std(duration).ok()?);
        let too_long = || ChangeError::Invalid("the pause is too long: leave out its duration".to_owned());
        let until = duration.map(|duration| end(duration).ok_or_else(too_long)).transpose()?;
        let before = state.leading.pause.current.clone();
        let mut pause = Pause::new(by.kept(), reason, before.as_ref().map_or(now, |it| it.since()), until);
        pause.forced = before.map(|it| it.forced.clone()).unwrap_or_default();
        Self::begin(pause, state);
        Ok(())
    }

    fn begin(pause: Pause, state: &mut State) {
        let until = pause.until().map(|until| until.to_rfc3339());
        warn!(by = pause.by, reason = pause.reason, until, "the cluster is paused: no run starts by itself");
        state.recorder.write([PAUSE.put("", &pause)]);
        Self::set(Some(pause), state);
    }

    /// Ends the pause, and returns it. `by` is for people.
    pub(super) fn resume(by: &str, state: &mut State) -> Option<Arc<Pause>> {
        let ended = state.leading.pause.current.clone()?;
        info!(by, "the pause is over: the tasks catch up");
        state.recorder.write([PAUSE.delete(""), RESUMED.put("", &state.time.wall.timestamp())]);
        Self::set(None, state);
        Some(ended)
    }

    /// Lets the requested run with this ticket pass the obstacles that `-force` passes, also under the next leader.
    pub(super) fn force(task: &TaskName, ticket: u64, state: &mut State) {
        let passes = state.tasks.requests().forceable(task, state.time.moment());
        if passes.is_empty() {
            return;
        }
        if let Some(pause) = state.leading.pause.current.as_mut().map(Arc::make_mut) {
            pause.forced.insert(task.clone(), ticket);
            state.recorder.write([PAUSE.put("", pause)]);
        }
        state.tasks.requests().force(task, ticket, &passes);
    }

    /// Lets the forced runs that the former leader has not finished pass the pause. Call it after the tasks have their lease.
    pub(super) fn continue_forced(state: &mut State) {
        let Some(pause) = state.leading.pause.current.clone() else { return };
        for (task, ticket) in &pause.forced {
            state.tasks.requests().force(task, *ticket, &[ObstacleKind::Paused]);
        }
    }

    /// Ends a pause whose time is over. Call it only while this leader takes changes.
    pub(super) fn handle_timeout(state: &mut State) {
        if state.leading.pause.current.as_ref().and_then(|it| it.until()).is_some_and(|until| until <= state.time.wall)
        {
            Self::resume("its time limit", state);
        }
    }

    /// Sets the next look at the wall clock. A leader that cannot end an expired pause leaves it to the next one.
    pub(super) fn schedule(may_end: bool, state: &mut State) {
        if !may_end {
            state.leading.pause.check_at = None;
            return;
        }
        let until = state.leading.pause.current.as_ref().and_then(|it| it.until());
        let left = until.map(|until| (until - state.time.wall.to_utc()).to_std().unwrap_or_default());
        state.leading.pause.check_at = left.map(|left| state.time.now.mono + left.min(CLOCK_CHECK_INTERVAL));
    }

    /// Replaces the pause in memory, and stops or releases the tasks.
    fn set(pause: Option<Pause>, state: &mut State) {
        state.leading.pause.current = pause.map(Arc::new);
        state.is_outdated = true;
        state.tasks.obstacles().set_pause(state.leading.pause.current.as_deref().map(Pause::obstacle));
        Self::schedule(true, state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_that_cannot_be_read_is_a_pause_and_only_an_unused_cluster_is_new() {
        let read = |key: &str| StoredPause::read(&Values::from([(key.to_owned(), b"?".to_vec())]));
        assert!(matches!(read("pause"), StoredPause::Paused(pause) if pause.until().is_none()));
        assert!(matches!((read("task/a"), read("resumed")), (StoredPause::Running, StoredPause::Running)));
        assert!(matches!(read("token/a"), StoredPause::New));
    }
}
