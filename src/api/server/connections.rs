//! The connection table and its eviction policy. Performs no I/O and reads no clock.
//!
//! A client is an IPv4 address or an IPv6 /64. Connections are limited per client and in total. At a limit, a new
//! connection evicts an idle one: from the same client at the per-client limit, otherwise from the client with the most
//! connections. A flooding client therefore loses its own connections. The longest-idle connection is evicted first,
//! then the longest-waiting read. Write requests are never evicted.
//!
//! `body` enforces request body limits, and `server` closes connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use quorate_cluster::collections::Sort as _;

use crate::limits;

/// The client of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    /// An IPv4 address, or the first 64 bits of an IPv6 address.
    Net(IpAddr),
    /// A user of this machine, over a Unix socket.
    User(u32),
}

impl Client {
    /// The client for an address.
    pub(crate) fn from_addr(addr: IpAddr) -> Self {
        Self::Net(match addr.to_canonical() {
            IpAddr::V6(addr) => IpAddr::V6(Ipv6Addr::from_bits(addr.to_bits() & !u128::from(u64::MAX))),
            addr @ IpAddr::V4(_) => addr,
        })
    }
}

impl std::fmt::Display for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Net(addr @ IpAddr::V6(_)) => write!(f, "{addr}/64"),
            Self::Net(addr) => addr.fmt(f),
            Self::User(uid) => write!(f, "the user {uid}"),
        }
    }
}

/// The ID of a connection. Newer connections have higher IDs.
pub(crate) type Id = u64;

/// The activity of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The connection is new and has sent nothing.
    New,
    /// A part of a request's head has arrived.
    Head,
    /// A read request is in progress, or a request body is still arriving.
    ReadRequest,
    /// A write request is in progress.
    WriteRequest,
    /// The connection is idle between requests.
    Idle,
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// A new connection needed the slot.
    Evicted,
    /// The client did not send a complete request head in time.
    HeaderTimeout,
    /// The client did not read the response.
    SlowReader,
    /// The idle timeout expired.
    Idle,
}

impl CloseReason {
    /// The reason as a label for metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Evicted => "evicted",
            Self::HeaderTimeout => "slow-head",
            Self::SlowReader => "slow-reader",
            Self::Idle => "idle",
        }
    }
}

/// Why a new connection is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectReason {
    /// The client has reached its limit, and all its connections are busy.
    ClientLimit,
    /// The limit for all clients is reached, and no connection may be closed for the new one.
    TotalLimit,
}

impl RejectReason {
    /// The reason as a label for metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::ClientLimit => "client",
            Self::TotalLimit => "total",
        }
    }
}

#[derive(Debug)]
struct Entry {
    client: Client,
    phase: Phase,
    /// The start of the phase.
    phase_started_at: Duration,
    /// When writes started blocking because the client is not reading.
    blocked_since: Option<Duration>,
    /// Whether the kernel timed out the connection.
    timed_out: bool,
}

impl Entry {
    /// The order in which connections are closed. `None` means never.
    fn eviction_rank(&self) -> Option<(bool, Duration)> {
        match self.phase {
            Phase::WriteRequest => None,
            Phase::ReadRequest => Some((true, self.phase_started_at)),
            Phase::New | Phase::Head | Phase::Idle => Some((false, self.phase_started_at)),
        }
    }

    fn timeout_reason(&self, now: Duration) -> Option<CloseReason> {
        // While a response cannot be written, the server does not read the next request. So its head is not late.
        if let Some(blocked_since) = self.blocked_since {
            return (now.saturating_sub(blocked_since) > limits::RESPONSE_TIMEOUT).then_some(CloseReason::SlowReader);
        }
        let (limit, reason) = match self.phase {
            // The server itself returns 408 for a slow head. This closes a connection that is still open after that.
            Phase::New | Phase::Head => {
                (limits::REQUEST_HEAD_TIMEOUT + limits::CLOSE_MARGIN, CloseReason::HeaderTimeout)
            }
            Phase::Idle => (limits::KEEP_ALIVE + limits::CLOSE_MARGIN, CloseReason::Idle),
            Phase::ReadRequest | Phase::WriteRequest => return None,
        };
        (now.saturating_sub(self.phase_started_at) > limit).then_some(reason)
    }
}

/// The connections of one listener. All times must come from the same clock.
#[derive(Debug)]
pub(crate) struct Table {
    max: usize,
    max_per_client: usize,
    next_id: Id,
    entries: BTreeMap<Id, Entry>,
    clients: BTreeMap<Client, BTreeSet<Id>>,
}

impl Table {
    /// Creates an empty table.
    pub(crate) fn new(max: usize, max_per_client: usize) -> Self {
        Self { max, max_per_client, next_id: 0, entries: BTreeMap::new(), clients: BTreeMap::new() }
    }

    /// The number of connections.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds a connection. Returns its ID, and the ID of any connection that must be evicted to make room.
    pub(crate) fn admit(&mut self, client: Client, now: Duration) -> Result<(Id, Option<Id>), RejectReason> {
        let client_connections = self.clients.get(&client).map_or(0, BTreeSet::len);
        let to_evict = if client_connections >= self.max_per_client {
            Some(self.eviction_candidate(client).ok_or(RejectReason::ClientLimit)?)
        } else if self.entries.len() >= self.max {
            let candidate = self.busiest_client_candidate(client_connections);
            Some(candidate.or_else(|| self.eviction_candidate(client)).ok_or(RejectReason::TotalLimit)?)
        } else {
            None
        };
        if let Some(id) = to_evict {
            self.remove(id);
        }
        let id = self.next_id;
        self.next_id += 1;
        self.entries.insert(
            id,
            Entry { client, phase: Phase::New, phase_started_at: now, blocked_since: None, timed_out: false },
        );
        self.clients.entry(client).or_default().insert(id);
        Ok((id, to_evict))
    }

    /// Removes and returns a connection to close when the process has no descriptors left. It belongs to the client
    /// with the most connections.
    pub(crate) fn evict_one(&mut self) -> Option<Id> {
        let id = self.busiest_client_candidate(0)?;
        self.remove(id);
        Some(id)
    }

    fn eviction_candidate(&self, client: Client) -> Option<Id> {
        let ids = self.clients.get(&client)?.iter();
        let ranked = ids.filter_map(|id| Some((self.entries.get(id)?.eviction_rank()?, *id)));
        ranked.min().map(|(_, id)| id)
    }

    /// Picks a connection to evict from the client with the most connections, if it has more than `threshold`.
    fn busiest_client_candidate(&self, threshold: usize) -> Option<Id> {
        let mut clients: Vec<_> = self.clients.iter().map(|(client, ids)| (ids.len(), *client)).collect();
        clients.stable_sort_by(|a, b| b.cmp(a));
        clients
            .into_iter()
            .take_while(|(count, _)| *count > threshold)
            .find_map(|(_, client)| self.eviction_candidate(client))
    }

    /// Sets the phase of a connection.
    pub(crate) fn set_phase(&mut self, id: Id, phase: Phase, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.phase = phase;
            entry.phase_started_at = now;
        }
    }

    /// The phase of a connection. `None` if it is closing or closed.
    pub(crate) fn phase(&self, id: Id) -> Option<Phase> {
        self.entries.get(&id).map(|entry| entry.phase)
    }

    /// Records whether writing to the connection is blocked.
    pub(crate) fn set_blocked(&mut self, id: Id, blocked: bool, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            if blocked {
                entry.blocked_since = entry.blocked_since.or(Some(now));
            } else if entry.blocked_since.take().is_some() {
                entry.phase_started_at = now;
            }
        }
    }

    /// Records that the kernel timed out the connection.
    pub(crate) fn mark_timed_out(&mut self, id: Id) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.timed_out = entry.blocked_since.is_some();
        }
    }

    /// Removes a closed connection. Returns the reason if the kernel or the server timed it out, because that is not
    /// counted yet. The server's clock is coarse, so its timeout can expire early.
    pub(crate) fn remove_closed(&mut self, id: Id, now: Duration) -> Option<CloseReason> {
        let entry = self.remove(id)?;
        if entry.timed_out {
            return Some(CloseReason::SlowReader);
        }
        let waited = now.saturating_sub(entry.phase_started_at) + limits::CLOSE_MARGIN;
        (entry.phase == Phase::Head && waited > limits::REQUEST_HEAD_TIMEOUT).then_some(CloseReason::HeaderTimeout)
    }

    fn remove(&mut self, id: Id) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        if let Some(ids) = self.clients.get_mut(&entry.client) {
            ids.remove(&id);
            if ids.is_empty() {
                self.clients.remove(&entry.client);
            }
        }
        Some(entry)
    }

    /// Removes and returns the connections that take too long, with the reasons.
    pub(crate) fn remove_timed_out(&mut self, now: Duration) -> Vec<(Id, CloseReason)> {
        let timed_out: Vec<_> =
            self.entries.iter().filter_map(|(id, entry)| Some((*id, entry.timeout_reason(now)?))).collect();
        for (id, _) in &timed_out {
            self.remove(*id);
        }
        timed_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(text: &str) -> Client {
        Client::from_addr(text.parse().unwrap())
    }

    fn at(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn clients_are_identified_by_ipv4_address_or_ipv6_prefix() {
        assert_eq!(client("10.0.0.1"), client("::ffff:10.0.0.1"));
        assert_ne!(client("10.0.0.1"), client("10.0.0.2"));
        assert_eq!(client("2001:db8::1"), client("2001:db8::ffff:1"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_eq!(client("2001:db8::1").to_string(), "2001:db8::/64");
    }

    #[test]
    fn a_client_at_its_limit_loses_its_longest_idle_connection() {
        let mut table = Table::new(10, 2);
        let (first, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        let (second, _) = table.admit(client("10.0.0.1"), at(1)).unwrap();
        table.set_phase(first, Phase::Idle, at(2));
        let (third, to_evict) = table.admit(client("10.0.0.1"), at(3)).unwrap();
        assert_eq!(to_evict, Some(second));
        table.set_phase(third, Phase::WriteRequest, at(3));
        table.set_phase(first, Phase::ReadRequest, at(4));
        assert_eq!(
            table.admit(client("10.0.0.1"), at(5)).unwrap().1,
            Some(first),
            "a read is evicted for a new connection"
        );
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn a_connection_with_a_write_request_is_never_evicted() {
        let mut table = Table::new(2, 1);
        let (id, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        table.set_phase(id, Phase::WriteRequest, at(0));
        assert_eq!(table.admit(client("10.0.0.1"), at(1)), Err(RejectReason::ClientLimit));
        let (candidate, _) = table.admit(client("10.0.0.2"), at(1)).unwrap();
        table.set_phase(candidate, Phase::WriteRequest, at(1));
        assert_eq!(table.admit(client("10.0.0.3"), at(1)), Err(RejectReason::TotalLimit));
        table.remove(id);
        assert!(table.admit(client("10.0.0.1"), at(2)).is_ok());
    }

    #[test]
    fn the_largest_client_loses_a_connection_at_the_global_limit() {
        let mut table = Table::new(6, 4);
        for n in 0..4 {
            table.admit(client("10.0.0.1"), at(n)).unwrap();
        }
        for _ in 0..2 {
            table.admit(client("10.0.0.2"), at(4)).unwrap();
        }
        assert_eq!(
            table.admit(client("10.0.0.3"), at(5)).unwrap().1,
            Some(0),
            "the oldest connection of the busiest client"
        );
        assert_eq!(table.admit(client("10.0.0.3"), at(6)).unwrap().1, Some(1));
        assert_eq!(table.admit(client("10.0.0.3"), at(7)).unwrap().1, Some(6), "the busiest client evicts its own");
        assert_eq!(table.len(), 6);
        assert!(table.evict_one().is_some());
        assert_eq!(table.len(), 5);
    }

    #[test]
    fn a_slow_connection_is_closed() {
        let mut table = Table::new(10, 10);
        let ids: Vec<Id> = (0..5).map(|_| table.admit(client("10.0.0.1"), at(0)).unwrap().0).collect();
        table.set_phase(ids[1], Phase::ReadRequest, at(0));
        table.set_phase(ids[2], Phase::Idle, at(0));
        table.set_phase(ids[3], Phase::Idle, at(0));
        table.set_blocked(ids[3], true, at(0));
        table.set_phase(ids[3], Phase::Head, at(1));
        table.set_phase(ids[4], Phase::Head, at(5));
        assert_eq!(table.remove_timed_out(at(5)), []);
        assert_eq!(table.remove_timed_out(at(8)), [(ids[0], CloseReason::HeaderTimeout)]);
        assert_eq!(table.remove_timed_out(at(12)), [(ids[4], CloseReason::HeaderTimeout)]);
        table.set_phase(ids[2], Phase::Idle, at(30));
        table.set_blocked(ids[3], true, at(30));
        assert_eq!(
            table.remove_timed_out(at(61)),
            [(ids[3], CloseReason::SlowReader)],
            "the first blocked time is retained"
        );
        assert_eq!(table.remove_timed_out(at(92)), [(ids[2], CloseReason::Idle)]);
        assert_eq!(table.remove_timed_out(at(9999)), [], "a request in progress never times out");
        assert_eq!(table.len(), 1);
    }
    #[test]
    fn a_tcp_timeout_is_reported_as_slow_reader_only_if_a_response_was_blocked() {
        let mut table = Table::new(10, 10);
        let (waits, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        let (rests, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        let (reads_again, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        table.set_blocked(waits, true, at(1));
        table.set_blocked(reads_again, true, at(1));
        table.set_blocked(reads_again, false, at(2));
        for id in [waits, rests, reads_again] {
            table.mark_timed_out(id);
        }
        assert_eq!(table.remove_closed(waits, at(3)), Some(CloseReason::SlowReader));
        assert_eq!((table.remove_closed(rests, at(3)), table.remove_closed(reads_again, at(3))), (None, None));
        assert_eq!(table.remove_closed(waits, at(3)), None, "once");
    }

    #[test]
    fn a_closed_connection_is_reported_as_slow_only_if_its_head_was_late() {
        let mut table = Table::new(10, 10);
        for (phase, closed_at, reason) in
            [(Phase::Head, 5, Some(CloseReason::HeaderTimeout)), (Phase::Head, 1, None), (Phase::Idle, 5, None)]
        {
            let (id, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
            table.set_phase(id, phase, at(0));
            assert_eq!(table.remove_closed(id, at(closed_at)), reason);
        }
    }

    #[test]
    fn the_header_timeout_is_suspended_while_the_previous_response_is_blocked() {
        let mut table = Table::new(10, 10);
        let (id, _) = table.admit(client("10.0.0.1"), at(0)).unwrap();
        table.set_phase(id, Phase::Head, at(1));
        table.set_blocked(id, true, at(1));
        assert_eq!(table.remove_timed_out(at(40)), []);
        table.set_blocked(id, false, at(40));
        assert_eq!(table.remove_timed_out(at(44)), [], "the timeout restarts");
        assert_eq!(table.remove_timed_out(at(50)), [(id, CloseReason::HeaderTimeout)]);
    }
}
