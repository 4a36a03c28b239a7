//! Records when this agent first observed each leadership term. A majority grants an epoch only after the leases of all
//! earlier epochs have ended, so every previous leader has lost its authority by then, however often the leader changes
//! later.
//!
//! This state machine makes no decisions with these times. `journal` determines how long runs may outlive their leader.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::Epoch;

/// The maximum number of stored terms. Beyond that, the oldest are dropped, and waits are measured from a later one.
const TERMS_MAX: usize = 256;

/// The known leadership terms, each with the `Now::mono` time at which this agent first observed it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PastLeaders(BTreeMap<Epoch, Duration>);

impl PastLeaders {
    /// Records that a majority has granted this epoch.
    pub fn observe(&mut self, epoch: Epoch, now: Duration) {
        if self.0.contains_key(&epoch) {
            return;
        }
        if self.0.len() >= TERMS_MAX {
            self.0.pop_first();
        }
        self.0.insert(epoch, now);
    }

    /// Returns a lower bound on the time since this epoch's leader lost its lease.
    pub fn time_since_superseded(&self, epoch: Epoch, now: Duration) -> Duration {
        let superseded_at = self.0.range(epoch.next()..).map(|(_, since)| *since).min();
        superseded_at.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn an_epoch_is_superseded_by_the_first_later_term_rather_than_the_latest() {
        let mut heard = PastLeaders::default();
        heard.observe(Epoch(4), at(1));
        assert_eq!(heard.time_since_superseded(Epoch(4), at(9)), Duration::ZERO, "it may still lead");
        heard.observe(Epoch(6), at(3));
        heard.observe(Epoch(6), at(5));
        heard.observe(Epoch(7), at(8));
        assert_eq!(heard.time_since_superseded(Epoch(4), at(9)), at(6));
        assert_eq!(heard.time_since_superseded(Epoch(5), at(9)), at(6));
        assert_eq!(heard.time_since_superseded(Epoch(6), at(9)), at(1));
        assert_eq!(heard.time_since_superseded(Epoch(7), at(9)), Duration::ZERO);
    }

    #[test]
    fn remembered_leaderships_are_bounded_and_never_overcount() {
        let mut heard = PastLeaders::default();
        (1..=1_000).for_each(|epoch| heard.observe(Epoch(epoch), at(epoch)));
        assert_eq!(heard.0.len(), TERMS_MAX);
        assert_eq!(heard.time_since_superseded(Epoch(1), at(1_000)), at(255));
    }
}
