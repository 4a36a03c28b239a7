//! Detects that this agent itself is slow (Lifeguard, arXiv 1707.00788, "local health").
//!
//! The score is between 0 and 8. The probe timers are multiplied by the score plus one. The score falls with every
//! successful probe. It rises up to 8 when this agent is known to have stalled. It rises only up to 2 when this agent
//! had to refute a suspicion, or when two of its probes failed in a row, because that may be the fault of the network.
//! In a small cluster that loses a third of its packets the score would otherwise stay high, which would delay failure
//! detection by seconds without reducing false positives.

use std::time::Duration;

const SCORE_MAX: u8 = 8;
const INDIRECT_SCORE_MAX: u8 = 2;

/// The score and the data that it depends on.
#[derive(Debug, Default)]
pub(super) struct Health {
    score: u8,
    probing: bool,
    last_probe_failed: bool,
    last_probe: Duration,
}

impl Health {
    pub(super) fn score(&self) -> u8 {
        self.score
    }

    /// Scales the probe timer duration `timeout` by the current score.
    pub(super) fn scale_timeout(&self, timeout: Duration) -> Duration {
        timeout * (u32::from(self.score) + 1)
    }

    /// Records the start of a probe. The previous probe succeeded unless it was reported as failed.
    pub(super) fn handle_probe(&mut self, now: Duration) {
        if self.probing {
            self.score = self.score.saturating_sub(1);
            self.last_probe_failed = false;
        }
        self.probing = true;
        self.last_probe = now;
    }

    /// Records that the current probe failed.
    pub(super) fn handle_failure(&mut self) {
        if self.last_probe_failed {
            self.increment_score(INDIRECT_SCORE_MAX);
        }
        self.last_probe_failed = true;
        self.probing = false;
    }

    /// Records that another member suspected this agent.
    pub(super) fn handle_refutation(&mut self) {
        self.increment_score(INDIRECT_SCORE_MAX);
    }

    /// Records that this agent was stalled for `delay`.
    pub(super) fn handle_lateness(&mut self, delay: Duration) {
        self.increment_score(SCORE_MAX);
        self.probing = false;
        self.last_probe += delay;
    }

    /// Records that probing has restarted.
    pub(super) fn restart(&mut self, now: Duration) {
        self.probing = false;
        self.last_probe = now;
    }

    /// Returns the time since the last probe started.
    pub(super) fn time_since_probe(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_probe)
    }

    fn increment_score(&mut self, max_score: u8) {
        if self.score < max_score {
            self.score += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_health_degrades_only_after_two_consecutive_failed_probes() {
        let mut health = Health::default();
        let now = Duration::ZERO;
        health.handle_probe(now);
        health.handle_failure();
        assert_eq!(health.score(), 0);
        health.handle_probe(now);
        health.handle_failure();
        assert_eq!(health.score(), 1);
        health.handle_probe(now);
        health.handle_probe(now);
        assert_eq!(health.score(), 0, "a success heals");
    }

    #[test]
    fn local_timer_delays_scale_timeouts_more_than_refutations() {
        let mut health = Health::default();
        for _ in 0..20 {
            health.handle_refutation();
        }
        assert_eq!(health.scale_timeout(Duration::from_millis(250)), Duration::from_millis(750));
        for _ in 0..20 {
            health.handle_lateness(Duration::from_secs(1));
        }
        assert_eq!(health.scale_timeout(Duration::from_millis(250)), Duration::from_millis(2_250));
    }
}
