//! Detects two live processes with one ID, on different data directories or on copies of the same one
//! (docs/internals/protocol.md, "Special cases").
//!
//! Two identities alone prove nothing, because one process may have just exited. But if an agent receives packets from
//! the older one, from the newer one half a second later, and then from the older one again, both are running. A packet
//! with an agent's own ID is proof as soon as packets from its previous process can no longer be in flight.
//!
//! `owners` decides which process keeps the ID, and `leadership` decides which must stop.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{Generation, Identity, Instance, MemberId};

use super::Event;

/// How long a packet from an exited process may still be in flight.
const PACKET_LIFETIME: Duration = Duration::from_millis(500);
/// The minimum interval between alarms about one ID.
const ALARM_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of watched IDs, which bounds memory use.
const WATCHED_MAX: usize = 64;

/// Identifies a process by its data directory and generation.
type Process = (Instance, Generation);

#[derive(Debug)]
struct SuspectedConflict {
    loser: Process,
    winner: Process,
    loser_seen_at: Duration,
    winner_seen_since: bool,
}

/// The IDs that two processes may be using.
#[derive(Debug, Default)]
pub(super) struct IdConflicts {
    /// When this process started.
    started_at: Duration,
    watched: BTreeMap<MemberId, SuspectedConflict>,
    suppressed_until: BTreeMap<MemberId, Duration>,
}

impl IdConflicts {
    pub(super) fn new(started_at: Duration) -> Self {
        Self { started_at, ..Self::default() }
    }

    /// Handles a packet from `sender`. `stored` is the stored identity with that ID before the packet is applied, and
    /// `keep_stored` is set if the packet cannot replace it.
    pub(super) fn handle_packet(
        &mut self,
        sender: &Identity,
        stored: &Identity,
        keep_stored: bool,
        now: Duration,
    ) -> Option<Event> {
        let (loser, winner) = (process(sender), process(stored));
        if loser == winner {
            if let Some(conflict) = self.watched.get_mut(&sender.id).filter(|conflict| conflict.winner == winner) {
                conflict.winner_seen_since |= now.saturating_sub(conflict.loser_seen_at) >= PACKET_LIFETIME;
            }
            return None;
        }
        if sender.generation > stored.generation && !keep_stored {
            return None;
        }
        match self.watched.get_mut(&sender.id).filter(|conflict| (conflict.loser, conflict.winner) == (loser, winner)) {
            Some(conflict) if conflict.winner_seen_since => {
                conflict.winner_seen_since = false;
                conflict.loser_seen_at = now;
                self.alarm(stored, sender, now)
            }
            Some(_) => None,
            None => {
                if self.watched.len() < WATCHED_MAX || self.watched.contains_key(&sender.id) {
                    let conflict = SuspectedConflict { loser, winner, loser_seen_at: now, winner_seen_since: false };
                    self.watched.insert(sender.id.clone(), conflict);
                }
                None
            }
        }
    }

    /// Handles a packet from another process that uses this agent's ID.
    pub(super) fn handle_own_id(&mut self, local: &Identity, other: &Identity, now: Duration) -> Option<Event> {
        let may_be_stale = now.saturating_sub(self.started_at) < PACKET_LIFETIME;
        if process(local) == process(other) || may_be_stale { None } else { self.alarm(local, other, now) }
    }

    /// Returns the event for two live processes with one ID, or `None` if it was reported recently.
    pub(super) fn alarm(&mut self, first: &Identity, second: &Identity, now: Duration) -> Option<Event> {
        if self.suppressed_until.get(&first.id).is_some_and(|until| now < *until) {
            return None;
        }
        self.suppressed_until.retain(|_, until| now < *until);
        self.suppressed_until.insert(first.id.clone(), now + ALARM_INTERVAL);
        let id = first.id.clone();
        Some(if first.instance == second.instance {
            Event::DuplicateProcess {
                id,
                instance: first.instance,
                generations: [first.generation, second.generation],
                addresses: [first.gossip_addr, second.gossip_addr],
            }
        } else {
            Event::Conflict {
                id,
                instances: [first.instance, second.instance],
                addresses: [first.gossip_addr, second.gossip_addr],
            }
        })
    }
}

fn process(identity: &Identity) -> Process {
    (identity.instance, identity.generation)
}

#[cfg(test)]
mod tests {
    use super::super::testing::identity;
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn an_older_process_is_a_conflict_only_while_it_keeps_sending() {
        let (old, new) = (identity("a", 1), identity("a", 2));
        let mut conflicts = IdConflicts::default();
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(0)), None);
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(10)), None, "too soon to mean anything");
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(20)), None);
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(900)), None);
        let alarm = conflicts.handle_packet(&old, &new, false, ms(1_000));
        assert!(matches!(alarm, Some(Event::DuplicateProcess { .. })), "{alarm:?}");
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(2_000)), None);
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(2_100)), None, "said a moment ago");
    }

    #[test]
    fn another_data_directory_with_the_local_id_is_a_conflict_after_a_grace_period() {
        let ours = identity("a", 5);
        let theirs = Identity { instance: Instance([9; 16]), ..identity("a", 3) };
        assert_eq!(IdConflicts::default().handle_own_id(&ours, &theirs, ms(100)), None, "our last life");
        let alarm = IdConflicts::default().handle_own_id(&ours, &theirs, ms(600));
        assert!(matches!(alarm, Some(Event::Conflict { .. })), "{alarm:?}");
    }
}
