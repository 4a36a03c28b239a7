//! Limits unauthenticated connections to the control port.
//!
//! An attacker can open connections quickly and from many addresses, so members and seeds have reserved slots. All
//! other addresses share a few slots, with a per-address limit. When the slots are full, the oldest connection is
//! evicted: a legitimate new member needs its slot only for milliseconds, even if an attacker has the same address (a
//! shared host, a NAT). Authenticated connections do not use a slot.
//!
//! This module does no I/O: the driver closes rejected connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quorate_proto::network;

/// Slots per member or seed address. Many agents may share a host.
const SLOTS_PER_KNOWN: usize = 64;
/// Slots per unknown address.
const SLOTS_PER_UNKNOWN: usize = 16;
/// Total slots for unknown addresses.
const UNKNOWN_SLOTS: usize = 64;
/// Maximum connections per second from an unknown address, and the maximum number of tracked addresses.
const UNKNOWN_RATE: u32 = 32;
const TRACKED_ADDRESSES_MAX: usize = 4_096;
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// Tracks unauthenticated connections.
#[derive(Debug, Default)]
pub(super) struct Admissions {
    connections: BTreeMap<u64, WaitingConnection>,
    next_ticket: u64,
    /// For each address: the start of the current second, and the number of connections since.
    rate_windows: BTreeMap<IpAddr, (Duration, u32)>,
}

#[derive(Debug, Clone, Copy)]
struct WaitingConnection {
    addr: IpAddr,
    is_known: bool,
}

/// The decision about a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// Close the new connection. The reason is a metric label.
    Rejected(&'static str),
    /// The new connection may authenticate.
    Admitted {
        /// The argument for [`Admissions::release`].
        ticket: u64,
        /// Close this older connection to make room.
        evicted: Option<u64>,
    },
}

impl Admissions {
    /// Admits or rejects a new connection. `is_known` is set for member and seed addresses. `now` is monotonic.
    pub(super) fn admit(&mut self, addr: IpAddr, is_known: bool, now: Duration) -> Admission {
        let addr = if is_known { addr } else { network(addr) };
        let per_address = if is_known { SLOTS_PER_KNOWN } else { SLOTS_PER_UNKNOWN };
        if !is_known && !self.check_rate(addr, now) {
            return Admission::Rejected("rate");
        }
        // Ticket numbers increase, so the first ticket belongs to the oldest connection.
        let oldest_if_full = |predicate: &dyn Fn(&WaitingConnection) -> bool, capacity: usize| {
            let matching_tickets =
                || self.connections.iter().filter(|(_, connection)| predicate(connection)).map(|(ticket, _)| *ticket);
            if matching_tickets().count() >= capacity { matching_tickets().next() } else { None }
        };
        let same_address =
            oldest_if_full(&|connection| connection.addr == addr && connection.is_known == is_known, per_address);
        let evicted = match same_address {
            None if !is_known => oldest_if_full(&|connection| !connection.is_known, UNKNOWN_SLOTS),
            same_address => same_address,
        };
        if let Some(evicted) = evicted {
            self.connections.remove(&evicted);
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.connections.insert(ticket, WaitingConnection { addr, is_known });
        Admission::Admitted { ticket, evicted }
    }

    /// Frees the slot of a connection that authenticated or closed.
    pub(super) fn release(&mut self, ticket: u64) {
        self.connections.remove(&ticket);
    }

    /// Counts a connection from an address. Returns false if there are too many connections or too many addresses.
    fn check_rate(&mut self, addr: IpAddr, now: Duration) -> bool {
        let is_expired = |window_start: Duration| now.saturating_sub(window_start) >= RATE_WINDOW;
        if self.rate_windows.len() >= TRACKED_ADDRESSES_MAX && !self.rate_windows.contains_key(&addr) {
            self.rate_windows.retain(|_, (window_start, _)| !is_expired(*window_start));
            if self.rate_windows.len() >= TRACKED_ADDRESSES_MAX {
                return false;
            }
        }
        let (window_start, count) = self.rate_windows.entry(addr).or_insert((now, 0));
        if is_expired(*window_start) {
            (*window_start, *count) = (now, 0);
        }
        *count += 1;
        *count <= UNKNOWN_RATE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn unknown_address(n: u16) -> IpAddr {
        let [high, low] = n.to_be_bytes();
        [198, 51, high, low].into()
    }

    fn admit(admissions: &mut Admissions, addr: IpAddr, is_known: bool) -> (Option<u64>, Option<u64>) {
        match admissions.admit(addr, is_known, NOW) {
            Admission::Admitted { ticket, evicted } => (Some(ticket), evicted),
            Admission::Rejected(_) => (None, None),
        }
    }

    #[test]
    fn unknown_addresses_cannot_use_member_connection_slots() {
        let mut admissions = Admissions::default();
        for n in 0..10_000 {
            let _ = admissions.admit(unknown_address(n), false, NOW);
        }
        assert_eq!(admissions.connections.len(), UNKNOWN_SLOTS);
        let member: IpAddr = [10, 0, 0, 1].into();
        let mut tickets = Vec::new();
        for _ in 0..SLOTS_PER_KNOWN {
            let (Some(ticket), None) = admit(&mut admissions, member, true) else { panic!("no place of its own") };
            tickets.push(ticket);
        }
        assert_eq!(
            admit(&mut admissions, member, true).1,
            Some(tickets[0]),
            "its own connections make room, the oldest first"
        );
        assert!(
            matches!(admit(&mut admissions, [10, 0, 0, 2].into(), true), (Some(_), None)),
            "another member has its own"
        );
    }

    #[test]
    fn connection_slots_are_limited_per_address_and_reusable_after_release() {
        let mut admissions = Admissions::default();
        let tickets: Vec<_> =
            (0..SLOTS_PER_UNKNOWN).map(|_| admit(&mut admissions, unknown_address(1), false).0.unwrap()).collect();
        assert_eq!(
            admit(&mut admissions, unknown_address(1), false).1,
            Some(tickets[0]),
            "another client at this address has a chance"
        );
        assert_eq!(admit(&mut admissions, unknown_address(2), false).1, None);
        admissions.release(tickets[3]);
        assert_eq!(admit(&mut admissions, unknown_address(1), false).1, None);
    }

    #[test]
    fn the_oldest_unauthenticated_connection_is_evicted() {
        let mut admissions = Admissions::default();
        for n in 0..UNKNOWN_SLOTS {
            admit(&mut admissions, unknown_address(u16::try_from(n).unwrap()), false);
        }
        assert_eq!(admit(&mut admissions, unknown_address(7_000), false).1, Some(0));
        assert_eq!(admit(&mut admissions, unknown_address(7_001), false).1, Some(1));
        assert_eq!(admissions.connections.len(), UNKNOWN_SLOTS);
    }

    #[test]
    fn new_connections_are_rate_limited_per_address() {
        let mut admissions = Admissions::default();
        let mut attempts = |now| {
            let all = (0..100).filter(|_| match admissions.admit(unknown_address(1), false, now) {
                Admission::Admitted { ticket, .. } => {
                    admissions.release(ticket);
                    true
                }
                Admission::Rejected(reason) => {
                    assert_eq!(reason, "rate");
                    false
                }
            });
            all.count()
        };
        assert_eq!(attempts(NOW), 32);
        assert_eq!(attempts(NOW + Duration::from_millis(900)), 0);
        assert_eq!(attempts(NOW + RATE_WINDOW), 32);
    }
}
