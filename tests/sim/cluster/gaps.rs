//! Liveness: how long there is no leader while the same majority of voters is up, connected and undisturbed.

use crate::leadership::clock::SimTime;

/// Measures leaderless periods. Host sets are bitmasks.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    since: SimTime,
    stable_quorum: u8,
    lives: Vec<u32>,
    /// The longest gap so far.
    pub(super) longest: SimTime,
}

/// One sample of the world's state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation<'a> {
    pub(super) led: bool,
    /// The hosts that are voters, eligible for leadership, and healthy.
    pub(super) voters: u8,
    pub(super) eligible: u8,
    pub(super) healthy: u8,
    /// The hosts that each host reaches in both directions, itself included.
    pub(super) reach: &'a [u8],
    /// The process number on each host.
    pub(super) lives: &'a [u32],
}

impl Gaps {
    /// Returns the current gap, or zero if there is a leader or none could be elected.
    pub(super) fn look(&mut self, observation: Observation<'_>, now: SimTime) -> SimTime {
        let same = |i: usize| self.lives.get(i) == observation.lives.get(i);
        let not_restarted = (0..observation.lives.len()).filter(|i| same(*i)).fold(0_u8, |all, i| all | (1 << i));
        let stable_quorum =
            if observation.led { 0 } else { largest_quorum(observation, self.stable_quorum & not_restarted) };
        if stable_quorum == 0 {
            let fresh = if observation.led { 0 } else { largest_quorum(observation, u8::MAX) };
            (self.since, self.stable_quorum) = (now, fresh);
        } else {
            self.stable_quorum = stable_quorum;
        }
        self.lives.clear();
        self.lives.extend_from_slice(observation.lives);
        let gap = now - self.since;
        self.longest = self.longest.max(gap);
        gap
    }
}

/// Returns the largest majority of healthy, mutually reachable voters within `among`, or an empty set if there is none.
fn largest_quorum(observation: Observation<'_>, among: u8) -> u8 {
    let candidates = among & observation.voters & observation.healthy;
    let is_connected_quorum = |set: &u8| {
        let has_eligible = *set & observation.eligible != 0;
        let is_quorum =
            has_eligible && *set & candidates == *set && set.count_ones() * 2 > observation.voters.count_ones();
        is_quorum
            && (0..observation.reach.len()).filter(|i| set & (1 << i) != 0).all(|i| observation.reach[i] & set == *set)
    };
    (1..=candidates).filter(is_connected_quorum).max_by_key(|set| set.count_ones()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [u8; 3] = [7, 7, 7];

    fn observation<'a>(led: bool, healthy: u8, reach: &'a [u8], lives: &'a [u32]) -> Observation<'a> {
        Observation { led, voters: 7, eligible: 7, healthy, reach, lives }
    }

    #[test]
    fn leaderless_time_is_measured_while_a_quorum_is_available() {
        let mut gaps = Gaps::default();
        let lives = [1, 2, 3];
        assert_eq!(gaps.look(observation(true, 7, &ALL, &lives), 10), 0);
        assert_eq!(gaps.look(observation(false, 7, &ALL, &lives), 20), 0);
        assert_eq!(gaps.look(observation(false, 6, &ALL, &lives), 90), 70, "two of three go on");
        assert_eq!(gaps.look(observation(false, 2, &ALL, &lives), 95), 0, "one of three cannot");
        assert_eq!(gaps.longest, 70);
    }

    #[test]
    fn witnesses_alone_cannot_lead() {
        let mut gaps = Gaps::default();
        let lives = [1, 2, 3];
        let look = |eligible| Observation { eligible, ..observation(false, 6, &ALL, &lives) };
        gaps.look(look(1), 10);
        assert_eq!(gaps.look(look(1), 90), 0, "the only one that leads is away");
        gaps.look(look(2), 100);
        assert_eq!(gaps.look(look(2), 150), 50);
    }

    #[test]
    fn restarted_or_partitioned_voters_do_not_count_toward_an_available_quorum() {
        let mut gaps = Gaps::default();
        gaps.look(observation(false, 3, &ALL, &[1, 2, 3]), 10);
        assert_eq!(gaps.look(observation(false, 3, &ALL, &[1, 4, 3]), 50), 0, "another process");
        assert_eq!(gaps.look(observation(false, 3, &[1, 2, 4], &[1, 4, 3]), 60), 0, "out of sight");
    }
}
