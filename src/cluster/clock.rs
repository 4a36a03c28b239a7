//! Readings of the two clocks. The core gets them as arguments and never reads a clock itself.

use std::time::Duration;

/// A reading of both clocks, each since an arbitrary origin of its own that does not change while the process lives.
///
/// Timers and grantors use `mono` (a slow clock is safe for a grantor). A lease holder uses the clock that advanced
/// further (rule R14), because `CLOCK_MONOTONIC_RAW` stops while the machine is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Now {
    /// `CLOCK_MONOTONIC_RAW`.
    pub mono: Duration,
    /// `CLOCK_BOOTTIME`.
    pub boot: Duration,
}

impl Now {
    /// The time since `earlier` for a lease holder: the larger of the two differences (R14).
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        self.mono.saturating_sub(earlier.mono).max(self.boot.saturating_sub(earlier.boot))
    }
}

/// A wakeup time on the monotonic clock, and its reason.
pub(super) type Timeout = Option<(Duration, &'static str)>;

/// Returns the earliest timeout, or the first one in a tie.
pub(super) fn earliest<const N: usize>(timeouts: [Timeout; N]) -> Timeout {
    let mut earliest: Timeout = None;
    for (deadline, reason) in timeouts.iter().flatten() {
        if earliest.is_none_or(|(first, _)| *deadline < first) {
            earliest = Some((*deadline, reason));
        }
    }
    earliest
}
