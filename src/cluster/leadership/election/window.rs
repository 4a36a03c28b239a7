//! The time in which a leader may act, and the margins for clocks whose rates differ.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::message::Round;

use crate::Now;
use crate::leadership::{Rule, Rules};
use crate::lease::{Lease, MAX_CLOCK_DRIFT};

/// How many rounds are retained to match their responses.
const ROUNDS_MAX: usize = 64;

/// When each round was sent, newest last.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Rounds(VecDeque<(Round, Now)>);

impl Rounds {
    pub(crate) fn record_sent(&mut self, round: Round, now: Now) {
        if self.0.len() == ROUNDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((round, now));
    }

    pub(crate) fn sent_at(&self, round: Round) -> Option<Now> {
        self.0.iter().rev().find(|(r, _)| *r == round).map(|(_, sent_at)| *sent_at)
    }

    pub(crate) fn last_sent_at(&self) -> Option<Now> {
        self.0.back().map(|(_, sent_at)| *sent_at)
    }
}

/// The lease granted by one voter, ordered by remaining time on the clock that advanced further (R14).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseWindow {
    pub(crate) remaining: Duration,
    pub(crate) lease: Lease,
}

impl LeaseWindow {
    pub(crate) fn new(lease: Lease, now: Now) -> Self {
        Self { remaining: lease.remaining(now), lease }
    }
}

impl PartialOrd for LeaseWindow {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for LeaseWindow {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.remaining.cmp(&other.remaining)
    }
}

/// Shortens a granted lease duration D by the clock rate margin, for use by the holder: L = D (1 - ρ) / (1 + ρ) (R13).
pub(crate) fn holder_lease_duration(grant: Duration, rules: Rules) -> Duration {
    if rules.enforces(Rule::RateMargin) {
        grant.mul_f64((1.0 - MAX_CLOCK_DRIFT) / (1.0 + MAX_CLOCK_DRIFT))
    } else {
        grant
    }
}

/// Returns the local duration after which `length` is guaranteed to have elapsed on another clock.
pub(crate) fn with_clock_margin(length: Duration) -> Duration {
    length.mul_f64((1.0 + MAX_CLOCK_DRIFT) / (1.0 - MAX_CLOCK_DRIFT))
}

/// Converts a duration to milliseconds for the wire format.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
