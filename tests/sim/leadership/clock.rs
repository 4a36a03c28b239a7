//! The clocks of one simulated host: both run at one rate, may be frozen together (VM freeze), or only the
//! monotonic one stops (suspend to memory).

use std::cell::Cell;
use std::time::Duration;

use quorate_core::cluster::Now;

/// Real time of the simulation, in microseconds since its start.
pub(crate) type SimTime = u64;

/// The maximum relative clock rate error in the absence of faults.
pub(crate) const CALM_DRIFT: f64 = 0.0009;

/// How the host's time passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockState {
    Running,
    /// Both clocks are stopped.
    Frozen,
    /// Only the boot clock runs.
    Suspended,
}

#[derive(Debug, Clone)]
pub(crate) struct HostClock {
    since: SimTime,
    mono: Duration,
    boot: Duration,
    rate: f64,
    state: ClockState,
    /// The last result of `now`. Most events query the same moment several times.
    last: Cell<Option<(SimTime, Now)>>,
}

impl HostClock {
    pub(crate) fn new(rate: f64, origin: Duration) -> Self {
        Self { since: 0, mono: origin, boot: origin * 3, rate, state: ClockState::Running, last: Cell::new(None) }
    }

    pub(crate) fn now(&self, real: SimTime) -> Now {
        match self.last.get() {
            Some((at, now)) if at == real => now,
            _ => {
                let now = self.compute(real);
                self.last.set(Some((real, now)));
                now
            }
        }
    }

    fn compute(&self, real: SimTime) -> Now {
        let elapsed = Duration::from_nanos(scale(real.saturating_sub(self.since) * 1_000, self.rate));
        match self.state {
            ClockState::Running => Now { mono: self.mono + elapsed, boot: self.boot + elapsed },
            ClockState::Frozen => Now { mono: self.mono, boot: self.boot },
            ClockState::Suspended => Now { mono: self.mono, boot: self.boot + elapsed },
        }
    }

    /// Estimates the real time at which the monotonic clock reaches `mono`, rounding up.
    pub(crate) fn real_at(&self, mono: Duration, real: SimTime) -> SimTime {
        let remaining = mono.saturating_sub(self.now(real).mono);
        if remaining.is_zero() {
            return real;
        }
        let nanos = u64::try_from(remaining.as_nanos()).unwrap_or(u64::MAX);
        real + scale(nanos, self.rate.recip()) / 1_000 + 2
    }

    fn rebase(&mut self, real: SimTime) {
        let now = self.now(real);
        (self.since, self.mono, self.boot) = (real, now.mono, now.boot);
        self.last.set(None);
    }

    pub(crate) fn set_rate(&mut self, rate: f64, real: SimTime) {
        self.rebase(real);
        self.rate = rate;
    }

    pub(crate) fn set_state(&mut self, state: ClockState, real: SimTime) {
        self.rebase(real);
        self.state = state;
    }
}

/// Multiplies and rounds. `Duration::mul_f64` takes several times as long.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "exact for 100 days, and rates are positive"
)]
fn scale(nanos: u64, factor: f64) -> u64 {
    (nanos as f64 * factor + 0.5) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_runs_ahead_and_a_frozen_clock_does_not_advance() {
        let mut clock = HostClock::new(1.01, Duration::ZERO);
        assert_eq!(clock.now(1_000_000).mono, Duration::from_millis(1010));
        clock.set_state(ClockState::Frozen, 1_000_000);
        assert_eq!(clock.now(9_000_000).mono, Duration::from_millis(1010));
        clock.set_state(ClockState::Suspended, 9_000_000);
        let now = clock.now(10_000_000);
        assert_eq!((now.mono, now.boot), (Duration::from_millis(1010), Duration::from_millis(2020)));
    }

    #[test]
    fn a_deadline_is_never_reached_early() {
        let clock = HostClock::new(0.993, Duration::from_secs(7));
        let at = clock.real_at(Duration::from_secs(9), 1234);
        assert!(clock.now(at).mono >= Duration::from_secs(9));
    }
}
