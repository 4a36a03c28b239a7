//! Records where datagrams come from, and whether any reach the address that this agent advertises.
//!
//! An Announce may be sent to the address of a seed. Every other datagram is sent to the advertised address of its
//! receiver, and so proves that this address works.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::{Identity, Instance, MemberId};

use super::own_address::Arrivals;
use super::table::MEMBERS_MAX;

/// The maximum gap between datagrams of one streak. Agents retry missing members more often than this.
const GAP_MAX: Duration = Duration::from_secs(15);
/// The time within which a down member that is sending rejoins, provided that it receives the responses.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The first and last arrival times of an uninterrupted sequence of datagrams.
#[derive(Debug, Clone, Copy, Default)]
struct Streak(Option<(Duration, Duration)>);

impl Streak {
    fn add(&mut self, now: Duration) {
        let first = self.0.filter(|(_, last)| now < *last + GAP_MAX).map_or(now, |(first, _)| first);
        self.0 = Some((first, now));
    }

    /// Whether the streak has lasted at least `length` and is ongoing.
    fn has_lasted(self, length: Duration, now: Duration) -> bool {
        self.0.is_some_and(|(first, last)| last >= first + length && now < last + GAP_MAX)
    }
}

/// The sender details from a member's last datagram.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) instance: Instance,
    /// The source address on the network.
    pub(super) from: SocketAddr,
    pub(super) advertised: SocketAddr,
    down_streak: Streak,
}

/// The senders and destinations of the datagrams that have arrived.
#[derive(Debug, Default)]
pub(super) struct ArrivalLog {
    senders: BTreeMap<MemberId, Sender>,
    /// When a datagram last arrived at the advertised address.
    last_reached_at: Option<Duration>,
    /// The Announces received since `last_reached_at`.
    announces: Streak,
}

impl ArrivalLog {
    /// Records a datagram. `is_down` is whether its sender is considered down.
    pub(super) fn record_datagram(
        &mut self,
        from: SocketAddr,
        src: &Identity,
        is_announce: bool,
        is_down: bool,
        now: Duration,
    ) {
        if is_announce {
            self.announces.add(now);
        } else {
            (self.last_reached_at, self.announces) = (Some(now), Streak::default());
        }
        let mut sender =
            Sender { instance: src.instance, from, advertised: src.gossip_addr, down_streak: Streak::default() };
        if is_down {
            sender.down_streak = self.senders.get(&src.id).map_or_default(|existing| existing.down_streak);
            sender.down_streak.add(now);
        }
        if let Some(existing) = self.senders.get_mut(&src.id) {
            *existing = sender;
        } else {
            if self.senders.len() >= MEMBERS_MAX {
                // Live senders are recorded again with their next datagram.
                self.senders.clear();
            }
            self.senders.insert(src.id.clone(), sender);
        }
    }

    /// Resets the log after this agent has changed its advertised address.
    pub(super) fn restart(&mut self) {
        (self.last_reached_at, self.announces) = (None, Streak::default());
    }

    /// Classifies the traffic to the advertised address. `timeout` is the longest tolerated silence.
    pub(super) fn arrivals(&self, timeout: Duration, now: Duration) -> Arrivals {
        match self.last_reached_at {
            Some(at) if now < at + timeout => Arrivals::Recent,
            _ if self.announces.has_lasted(timeout, now) => Arrivals::Elsewhere,
            Some(_) => Arrivals::Ceased,
            None => Arrivals::Never,
        }
    }

    pub(super) fn sender(&self, id: &MemberId) -> Option<&Sender> {
        self.senders.get(id)
    }

    /// Returns the members that kept sending while they were considered down.
    pub(super) fn senders_marked_down(&self, now: Duration) -> impl Iterator<Item = (&MemberId, &Sender)> {
        self.senders.iter().filter(move |(_, sender)| sender.down_streak.has_lasted(REJOIN_TIMEOUT, now))
    }
}
