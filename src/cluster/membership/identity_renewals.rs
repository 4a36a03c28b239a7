//! Rejoins with backoff after peers have declared this agent down (G7, G8).
//!
//! A member that peers consider down increments its bump. If peers remember a later generation of the member, it
//! persists and then adopts the generation after that one. Two processes with one ID would trigger each other forever,
//! so each repetition within a minute doubles the backoff, up to five seconds.

use std::time::Duration;

use foca::Incarnation;
use quorate_proto::Generation;

/// The incarnation at which a member renews its identity and restarts from zero. At the maximum incarnation, which
/// means "left", it could no longer refute suspicions.
pub(super) const INCARNATION_LIMIT: Incarnation = 60_000;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The backoff resets after this long without a repetition.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(1);
/// More generation changes than this without a quiet minute mean that another process uses the same ID and data.
const ADOPTIONS_MAX: u32 = 3;
/// The maximum plausible rejoin counter (`bump`).
pub(super) const BUMP_MAX: u32 = u32::MAX / 2;
/// The maximum plausible generation. No clock yields a higher one, and too few generations could follow it.
const GENERATION_MAX: u64 = super::bytes::GENERATION_LIMIT / 2;

/// Exponential backoff for a recurring event.
#[derive(Debug, Default)]
struct Backoff {
    delay: Duration,
    scheduled_at: Option<Duration>,
}

impl Backoff {
    /// Schedules the next repetition, and returns its time.
    fn next(&mut self, now: Duration) -> Duration {
        self.delay = if self.has_reset(now) { BACKOFF_MIN } else { (self.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        self.scheduled_at = Some(now + self.delay);
        now + self.delay
    }

    fn has_reset(&self, now: Duration) -> bool {
        self.scheduled_at.is_none_or(|scheduled_at| now.saturating_sub(scheduled_at) > BACKOFF_RESET_AFTER)
    }

    fn is_waiting(&self, now: Duration) -> bool {
        self.scheduled_at.is_some_and(|scheduled_at| now < scheduled_at)
    }
}

/// Separate backoffs for incrementing the rejoin counter and for switching to a newer generation. The first has no
/// effect while peers remember a later generation, so it must not delay the second.
#[derive(Debug, Default)]
pub(super) struct IdentityRenewals {
    renewal_backoff: Backoff,
    generation_backoff: Backoff,
    adoptions: u32,
    pending_generation: Option<Generation>,
}

impl IdentityRenewals {
    /// Schedules the next identity renewal, and returns its time.
    pub(super) fn schedule(&mut self, backoff: bool, now: Duration) -> Duration {
        if backoff { self.renewal_backoff.next(now) } else { now }
    }

    /// Returns the generation to adopt, if the backoff allows it. `remembered` is the generation that peers remember
    /// for this agent.
    pub(super) fn adopt(&mut self, remembered: Generation, now: Duration) -> Option<Generation> {
        if self.pending_generation.is_some()
            || self.generation_backoff.is_waiting(now)
            || remembered.0 >= GENERATION_MAX
        {
            return None;
        }
        self.adoptions = if self.generation_backoff.has_reset(now) { 1 } else { self.adoptions + 1 };
        self.generation_backoff.next(now);
        self.pending_generation = Some(remembered.next());
        self.pending_generation
    }

    /// Clears the pending generation change once it is on disk.
    pub(super) fn handle_generation(&mut self) {
        self.pending_generation = None;
    }

    /// Whether generation changes are so frequent that another process must be using the same ID and data.
    pub(super) fn is_contested(&self) -> bool {
        self.adoptions > ADOPTIONS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn renewal_backoff_doubles_up_to_five_seconds_and_resets_when_idle() {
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
    fn generations_are_adopted_one_at_a_time_and_implausible_ones_are_rejected() {
        let mut renewals = IdentityRenewals::default();
        assert_eq!(renewals.adopt(Generation(u64::MAX), ms(0)), None);
        assert_eq!(renewals.adopt(Generation(7), ms(0)), Some(Generation(8)));
        assert_eq!(renewals.adopt(Generation(9), ms(5_000)), None, "the first is not on disk yet");
        renewals.handle_generation();
        assert_eq!(renewals.adopt(Generation(9), ms(5_000)), Some(Generation(10)));
        assert!(!renewals.is_contested());
    }
}
