//! Detects two live processes with one ID, on different data directories or on copies of the same one
//! (docs/protocol.md, "Special cases").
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
struct Watch {
    loser: Process,
    winner: Process,
    loser_heard: Duration,
    winner_heard_after: bool,
}

/// The IDs that two processes may be using.
#[derive(Debug, Default)]
pub(super) struct IdConflicts {
    /// When this process started.
    started: Duration,
    watched: BTreeMap<MemberId, Watch>,
    quiet_until: BTreeMap<MemberId, Duration>,
}

impl IdConflicts {
    pub(super) fn new(started: Duration) -> Self {
        Self { started, ..Self::default() }
    }

    /// Handles a packet from `sender`. `stored` is the stored identity with that ID before the packet is applied, and
    /// `keep_stored` is set if the packet cannot replace it.
    pub(super) fn handle_packet(
        &mut self,
        heard: &Identity,
        known: &Identity,
        stays: bool,
        now: Duration,
    ) -> Option<Event> {
        let (loser, winner) = (process(heard), process(known));
        if loser == winner {
            if let Some(watch) = self.watched.get_mut(&heard.id).filter(|watch| watch.winner == winner) {
                watch.winner_heard_after |= now.saturating_sub(watch.loser_heard) >= PACKET_LIFETIME;
            }
            return None;
        }
        if heard.generation > known.generation && !stays {
            return None;
        }
        match self.watched.get_mut(&heard.id).filter(|watch| (watch.loser, watch.winner) == (loser, winner)) {
            Some(watch) if watch.winner_heard_after => {
                watch.winner_heard_after = false;
                watch.loser_heard = now;
                self.alarm(known, heard, now)
            }
            Some(_) => None,
            None => {
                if self.watched.len() < WATCHED_MAX || self.watched.contains_key(&heard.id) {
                    let watch = Watch { loser, winner, loser_heard: now, winner_heard_after: false };
                    self.watched.insert(heard.id.clone(), watch);
                }
                None
            }
        }
    }

    /// Handles a packet from another process that uses this agent's ID.
    pub(super) fn handle_own_id(&mut self, own: &Identity, other: &Identity, now: Duration) -> Option<Event> {
        let may_be_echo = now.saturating_sub(self.started) < PACKET_LIFETIME;
        if process(own) == process(other) || may_be_echo { None } else { self.alarm(own, other, now) }
    }

    /// Returns the event for two live processes with one ID, or `None` if it was reported recently.
    pub(super) fn alarm(&mut self, one: &Identity, other: &Identity, now: Duration) -> Option<Event> {
        if self.quiet_until.get(&one.id).is_some_and(|until| now < *until) {
            return None;
        }
        self.quiet_until.retain(|_, until| now < *until);
        self.quiet_until.insert(one.id.clone(), now + ALARM_INTERVAL);
        let id = one.id.clone();
        Some(if one.instance == other.instance {
            Event::Twin {
                id,
                instance: one.instance,
                generations: [one.generation, other.generation],
                addresses: [one.gossip_addr, other.gossip_addr],
            }
        } else {
            Event::Conflict {
                id,
                instances: [one.instance, other.instance],
                addresses: [one.gossip_addr, other.gossip_addr],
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
    fn an_older_process_is_a_conflict_only_while_it_lives() {
        let (old, new) = (identity("a", 1), identity("a", 2));
        let mut conflicts = IdConflicts::default();
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(0)), None);
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(10)), None, "too soon to mean anything");
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(20)), None);
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(900)), None);
        let alarm = conflicts.handle_packet(&old, &new, false, ms(1_000));
        assert!(matches!(alarm, Some(Event::Twin { .. })), "{alarm:?}");
        assert_eq!(conflicts.handle_packet(&new, &new, false, ms(2_000)), None);
        assert_eq!(conflicts.handle_packet(&old, &new, false, ms(2_100)), None, "said a moment ago");
    }

    #[test]
    fn another_data_directory_under_our_own_name_is_a_conflict_once_our_last_life_is_silent() {
        let ours = identity("a", 5);
        let theirs = Identity { instance: Instance([9; 16]), ..identity("a", 3) };
        assert_eq!(IdConflicts::default().handle_own_id(&ours, &theirs, ms(100)), None, "our last life");
        let alarm = IdConflicts::default().handle_own_id(&ours, &theirs, ms(600));
        assert!(matches!(alarm, Some(Event::Conflict { .. })), "{alarm:?}");
    }
}
