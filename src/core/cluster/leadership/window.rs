//! The time in which a leader may act, and the margins for clocks whose rates differ.

use std::time::Duration;

use super::{Rule, Rules};
use crate::cluster::Now;
use crate::cluster::lease::{Lease, RATE_BOUND};

/// The window that the grant of one voter gives. Ordered by its rest, on the clock that advanced further (R14).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) left: Duration,
    pub(super) lease: Lease,
}

impl Window {
    pub(super) fn new(lease: Lease, now: Now) -> Self {
        Self { left: lease.left(now), lease }
    }
}

impl PartialOrd for Window {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Window {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.left.cmp(&other.left)
    }
}

/// The length of a grant (D) as its holder counts it: L = D (1 - ρ) / (1 + ρ) (R13).
pub(super) fn holder_length(grant: Duration, rules: Rules) -> Duration {
    if rules.keep(Rule::RateMargin) { grant.mul_f64((1.0 - RATE_BOUND) / (1.0 + RATE_BOUND)) } else { grant }
}

/// The time on this clock after which `length` has certainly passed on another clock.
pub(super) fn surely_over(length: Duration) -> Duration {
    length.mul_f64((1.0 + RATE_BOUND) / (1.0 - RATE_BOUND))
}

/// A length as messages carry it.
pub(super) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
