//! The right to act as a leader: an epoch and the end of the window in which its holder may act.

use std::time::Duration;

use quorate_proto::Epoch;

use super::Now;

/// ρ: how far a clock's rate may be off (docs/protocol.md, "Lease argument").
pub(super) const RATE_BOUND: f64 = 0.01;

/// The right to act under an epoch until a moment. A majority grants it, and a delegated run gets a part of it. Code with
/// effects outside of the process takes a lease and checks it immediately before each effect (rule R15).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Lease {
    epoch: Epoch,
    /// When the round that a majority answered was sent.
    counted_from: Now,
    /// L, counted from there on the faster of the two clocks (R13, R14).
    length: Duration,
    /// How much longer a run that was started under it may go on. Zero for the lease of a leader itself.
    keep: Duration,
}

impl Lease {
    pub(crate) fn new(epoch: Epoch, counted_from: Now, length: Duration) -> Self {
        Self { epoch, counted_from, length, keep: Duration::ZERO }
    }

    /// The lease that a leader of this epoch gives to an executor that asked at `asked`. `left`: the rest of the
    /// leader's own lease when it answered. `keep`: how much longer started runs may go on. The lease counts from the
    /// request and is shortened for clock rates, so that it ends before the leader's own (as in
    /// docs/protocol.md, "Lease argument", with the leader in the place of the grantor).
    pub fn delegated(epoch: Epoch, asked: Now, left: Duration, keep: Duration) -> Self {
        let shorter = |duration: Duration| duration.mul_f64((1.0 - RATE_BOUND) / (1.0 + RATE_BOUND));
        Self { epoch, counted_from: asked, length: shorter(left), keep: shorter(keep) }
    }

    /// A lease that nobody granted. Only tests use it (`tests/guardian/runs.rs` checks this).
    #[doc(hidden)]
    pub fn fabricated(epoch: Epoch, counted_from: Now, length: Duration) -> Self {
        Self::new(epoch, counted_from, length)
    }

    /// The fencing token.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// L: its whole length.
    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    /// The rest of the window; zero when it is over.
    pub fn left(&self, now: Now) -> Duration {
        self.length.saturating_sub(now.since(self.counted_from))
    }

    /// Whether at least `margin` of the window is left.
    pub fn is_live(&self, margin: Duration, now: Now) -> bool {
        self.left(now) > margin
    }

    /// When its runs must end, on both clocks: with the window, or later for a delegated lease.
    pub fn keeps_until(&self) -> Now {
        Now { mono: self.ends_mono() + self.keep, boot: self.ends_boot() + self.keep }
    }

    /// When the window ends on `CLOCK_BOOTTIME`, if that clock advances normally: for the guardian's deadline.
    pub fn ends_boot(&self) -> Duration {
        self.counted_from.boot + self.length
    }

    /// When the window ends on `CLOCK_MONOTONIC_RAW`: for timers, never for decisions.
    pub fn ends_mono(&self) -> Duration {
        self.counted_from.mono + self.length
    }
}
