//! Comes back after others declared this agent down, but not too often (rules G7 and G8).
//!
//! A member that others see as down takes a new bump. If others remember a later generation of it, it takes the
//! generation after that, once that is stored. Two processes with one id would make each other do this for ever, so
//! each repetition within a minute doubles the wait, up to five seconds.

use std::time::Duration;

use foca::Incarnation;
use quorate_proto::Generation;

/// A member that has refuted this many suspicions takes a new bump, and the count starts at zero again. With the
/// highest number it could not refute any more, and that number means "left".
pub(super) const INCARNATION_LIMIT: Incarnation = 60_000;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// After this long without a repetition, waits start small again.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(1);
/// More adoptions than this without a calm minute mean that another process uses the same id and data.
const ADOPTIONS_ALLOWED: u32 = 3;
/// A bump beyond this is not believed either.
pub(super) const BUMP_MAX: u32 = u32::MAX / 2;
/// A generation beyond this is not believed. No clock gives such a number, and too few could follow it.
const GENERATION_MAX: u64 = super::bytes::GENERATION_LIMIT / 2;

/// Waits that grow while something keeps happening.
#[derive(Debug, Default)]
struct Backoff {
    wait: Duration,
    last: Option<Duration>,
}

impl Backoff {
    /// Returns the time of the next repetition, and notes it as done at that time.
    fn next(&mut self, now: Duration) -> Duration {
        self.wait = if self.is_calm(now) { BACKOFF_MIN } else { (self.wait * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        self.last = Some(now + self.wait);
        now + self.wait
    }

    fn is_calm(&self, now: Duration) -> bool {
        self.last.is_none_or(|last| now.saturating_sub(last) > BACKOFF_RESET_AFTER)
    }

    fn is_waiting(&self, now: Duration) -> bool {
        self.last.is_some_and(|last| now < last)
    }
}

/// Renewals and adoptions, with separate waits. While others remember a later generation of a member, it renews in vain
/// until it adopts one. Its earlier renewals must not delay that.
#[derive(Debug, Default)]
pub(super) struct IdentityRenewals {
    renewed: Backoff,
    adopted: Backoff,
    adoptions: u32,
    adopting: Option<Generation>,
}

impl IdentityRenewals {
    /// When the next renewal may happen.
    pub(super) fn schedule(&mut self, backoff: bool, now: Duration) -> Duration {
        if backoff { self.renewed.next(now) } else { now }
    }

    /// Others remember the generation `theirs` of this agent. Returns the generation to adopt, if it is time for that.
    pub(super) fn adopt(&mut self, theirs: Generation, now: Duration) -> Option<Generation> {
        if self.adopting.is_some() || self.adopted.is_waiting(now) || theirs.0 >= GENERATION_MAX {
            return None;
        }
        self.adoptions = if self.adopted.is_calm(now) { 1 } else { self.adoptions + 1 };
        self.adopted.next(now);
        self.adopting = Some(theirs.next());
        self.adopting
    }

    /// The adopted generation is on disk, or another one is.
    pub(super) fn handle_generation(&mut self) {
        self.adopting = None;
    }

    /// Whether adoptions are so frequent that another process must be using the same id and data.
    pub(super) fn is_contested(&self) -> bool {
        self.adoptions > ADOPTIONS_ALLOWED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn waits_double_to_five_seconds_and_calm_down() {
        let mut renewals = IdentityRenewals::default();
        let mut now = ms(0);
        let mut waits = Vec::new();
        for _ in 0..8 {
            let at = renewals.schedule(true, now);
            waits.push(at.saturating_sub(now).as_millis());
            now = at;
        }
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        now += BACKOFF_RESET_AFTER + ms(1);
        assert_eq!(renewals.schedule(true, now), now + BACKOFF_MIN);
    }

    #[test]
    fn a_generation_is_adopted_once_and_not_from_the_far_future() {
        let mut renewals = IdentityRenewals::default();
        assert_eq!(renewals.adopt(Generation(u64::MAX), ms(0)), None);
        assert_eq!(renewals.adopt(Generation(7), ms(0)), Some(Generation(8)));
        assert_eq!(renewals.adopt(Generation(9), ms(5_000)), None, "the first is not on disk yet");
        renewals.handle_generation();
        assert_eq!(renewals.adopt(Generation(9), ms(5_000)), Some(Generation(10)));
        assert!(!renewals.is_contested());
    }
}
