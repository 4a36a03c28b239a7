//! The timing of an *early run*, which applies an instance change before the default buffer period ends.
//!
//! Whether a task [may run early](crate::task::early_runs) can change until its run starts, so the trigger keeps both
//! deadlines.

use std::time::Duration;

use super::{BufferState, Moment, PendingTrigger, TaskState};
use crate::definition::spec::Buffer;
use crate::time;

/// A watch responds at most every 100 ms, so the minimum also covers a failing check that follows its registration.
const EARLY_BUFFER: Buffer = Buffer { min: Duration::from_millis(250), max: Duration::from_secs(1) };
/// The least time from a task's start to an early run. A task whose runs take longer, or must be further apart, has none.
pub(in crate::task) const START_INTERVAL: Duration = Duration::from_secs(5);

/// The two buffer periods of a trigger that may run early. Its `buffer_state` follows one of them.
#[derive(Debug, Clone, Copy)]
pub(in crate::task) struct EarlyTrigger {
    early: BufferState,
    ordinary: BufferState,
}

impl PendingTrigger {
    /// Returns the trigger to its ordinary buffer period. Returns the early one, if there was one.
    pub(super) fn take_early(&mut self, now: Duration) -> Option<BufferState> {
        let EarlyTrigger { early, ordinary } = self.early.take()?;
        if !(matches!(self.buffer_state, BufferState::Due(_)) && ordinary.expires_at() <= now) {
            self.buffer_state = ordinary;
        }
        Some(early)
    }

    /// Starts the early buffer period for an instance change, or extends the `previous` one.
    pub(super) fn buffer_early(&mut self, previous: Option<BufferState>, at: Moment) {
        if let ordinary @ BufferState::Buffering { .. } = self.buffer_state {
            let early =
                previous.map_or_else(|| BufferState::start(EARLY_BUFFER, at), |early| early.extend(EARLY_BUFFER, at));
            self.early = Some(EarlyTrigger { early, ordinary });
        }
    }
}

impl TaskState {
    /// Whether the pending trigger is an instance change in the default buffer period.
    pub(in crate::task) fn has_early_trigger(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.early.is_some())
    }

    /// Makes the pending trigger follow its early or its ordinary buffer period. Returns whether its state changed.
    pub(in crate::task) fn set_runs_early(&mut self, runs_early: bool, now: Duration) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        let Some(EarlyTrigger { early, ordinary }) = pending.early else { return false };
        let previous = pending.buffer_state;
        if ordinary.expires_at() <= now {
            pending.early = None;
            pending.buffer_state = BufferState::Due(previous.expires_at());
        } else if runs_early && let BufferState::Buffering { expires_at, max_expires_at } = early {
            let earliest = self.last_run.started_at.map(|started_at| started_at.plus(START_INTERVAL));
            let expires_at = earliest.filter(|earliest| earliest.mono > expires_at.mono).unwrap_or(expires_at);
            pending.buffer_state = if expires_at.mono <= now {
                BufferState::Due(expires_at.mono)
            } else {
                BufferState::Buffering { expires_at, max_expires_at }
            };
        } else {
            pending.buffer_state = ordinary;
        }
        pending.buffer_state != previous
    }

    /// Takes the task's previous start from its events, at a failover.
    pub(in crate::task) fn restore_last_start(&mut self, at: Moment) {
        let latest = self.history.saved().events.iter().find(|event| !event.is_skipped);
        self.last_run.started_at = latest.map(|event| {
            let mono = at.mono.saturating_sub(time::elapsed(event.start_time, at.wall));
            Moment { mono, wall: event.start_time.min(at.wall), ..at }
        });
    }
}
