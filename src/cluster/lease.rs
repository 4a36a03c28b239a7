//! The leader lease: an epoch, and the deadline until which its holder may act.

use std::time::Duration;

use quorate_proto::Epoch;

use super::Now;

/// The maximum clock drift rate, ρ (docs/internals/protocol.md, "Lease argument").
pub(super) const MAX_CLOCK_DRIFT: f64 = 0.01;

/// The right to act under an epoch until a deadline. A majority grants the lease, and a delegated run gets a part of
/// it. Code with external side effects takes a lease and checks it immediately before each effect (R15).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Lease {
    epoch: Epoch,
    /// When the round that a majority acknowledged was sent.
    started_at: Now,
    /// The duration L, measured from `started_at` on the faster of the two clocks (R13, R14).
    length: Duration,
    /// How long a started run may outlive the lease, so that the next leader can take it over. Zero for the leader's
    /// own lease.
    adoption_window: Duration,
}

impl Lease {
    pub(crate) fn new(epoch: Epoch, started_at: Now, length: Duration) -> Self {
        Self { epoch, started_at, length, adoption_window: Duration::ZERO }
    }

    /// Creates the lease that a leader delegates to an executor whose request was sent at `requested_at`. `remaining`
    /// is the leader's remaining lease time when it responded, and `adoption_window` is how much longer started runs
    /// may continue. The lease is measured from the request and shortened for clock rates, so that it expires before
    /// the leader's (docs/internals/protocol.md, "Lease argument", with the leader as the grantor).
    pub fn delegated(epoch: Epoch, requested_at: Now, remaining: Duration, adoption_window: Duration) -> Self {
        let adjust_for_drift = |duration: Duration| duration.mul_f64((1.0 - MAX_CLOCK_DRIFT) / (1.0 + MAX_CLOCK_DRIFT));
        Self {
            epoch,
            started_at: requested_at,
            length: adjust_for_drift(remaining),
            adoption_window: adjust_for_drift(adoption_window),
        }
    }

    /// Creates a lease without a grant.
    #[cfg(feature = "testing")]
    pub fn fabricated(epoch: Epoch, started_at: Now, length: Duration) -> Self {
        Self::new(epoch, started_at, length)
    }

    /// The fencing token.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether this lease has the same epoch as `other`, and lasts at least as long.
    pub fn renews(&self, other: &Self) -> bool {
        self.epoch == other.epoch && self.expiry_mono() >= other.expiry_mono()
    }

    /// Returns the full lease duration, L.
    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    /// Returns the remaining lease time, or zero once the lease has expired.
    pub fn remaining(&self, now: Now) -> Duration {
        self.length.saturating_sub(now.since(self.started_at))
    }

    /// Whether the lease remains valid for more than `margin`.
    pub fn is_live(&self, margin: Duration, now: Now) -> bool {
        self.remaining(now) > margin
    }

    /// Returns the deadline for runs on both clocks: when the lease expires, or later for a delegated lease.
    pub fn run_deadline(&self) -> Now {
        Now { mono: self.expiry_mono() + self.adoption_window, boot: self.expiry_boot() + self.adoption_window }
    }

    /// Returns when the lease expires on `CLOCK_BOOTTIME`, if that clock advances normally. Used for the guardian's
    /// deadline.
    pub fn expiry_boot(&self) -> Duration {
        self.started_at.boot + self.length
    }

    /// Returns when the lease expires on `CLOCK_MONOTONIC_RAW`. Use this for timers, never for decisions.
    pub fn expiry_mono(&self) -> Duration {
        self.started_at.mono + self.length
    }
}
