//! Sends the datagrams prepared by a dead or hung agent. Each is sent three times, from a new socket every time.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_cluster::Now;

use crate::message::{Datagram, Expiry, OnDeath, OnSuccess};

/// Send times, relative to the first. With 10% packet loss, a message still arrives in 999 of 1000 cases.
const SEND_OFFSETS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(20), Duration::from_millis(60)];

/// The messages that the guardian sends to the other agents when its agent is dead.
#[derive(Debug, Default)]
pub(super) struct DeathNotifications {
    prepared: OnDeath,
    lease_ended: Option<ResendSchedule>,
    release: Option<ResendSchedule>,
    on_success: Vec<OnSuccess>,
    /// The runs in `on_success` that succeeded, each with its lease expiry.
    succeeded: BTreeMap<[u8; 16], (Expiry, Option<ResendSchedule>)>,
}

impl DeathNotifications {
    /// Replaces the prepared datagrams.
    pub(super) fn prepare(&mut self, datagrams: OnDeath) {
        self.prepared = datagrams;
    }

    /// Replaces the success datagrams. A run that is no longer listed has had its result stored.
    pub(super) fn prepare_successes(&mut self, on_success: Vec<OnSuccess>) {
        self.succeeded.retain(|run, _| on_success.iter().any(|it| it.run == *run));
        self.on_success = on_success;
    }

    /// Records that a run exited with status 0 and has no processes left.
    pub(super) fn record_success(&mut self, run: [u8; 16], expiry: Expiry) {
        if self.on_success.iter().any(|it| it.run == run) {
            self.succeeded.insert(run, (expiry, None));
        }
    }

    /// Reports the successes that the agent can no longer store. Returns the time until the next send.
    pub(super) fn send_successes(&mut self, is_agent_exiting: bool, now: Now) -> Option<Duration> {
        let next = self.on_success.iter().filter_map(|OnSuccess { run, datagrams, .. }| {
            let (expiry, schedule) = self.succeeded.get_mut(run)?;
            if !is_agent_exiting && !expiry.remaining(now).is_zero() {
                return Some(expiry.remaining(now));
            }
            schedule.get_or_insert_with(|| ResendSchedule::begin(now)).advance(self.prepared.from, datagrams, now)
        });
        next.min()
    }

    /// Returns the marker files for the successes that the agent has not stored.
    pub(super) fn success_files(&self) -> impl Iterator<Item = &Path> {
        let succeeded = self.on_success.iter().filter(|it| self.succeeded.contains_key(&it.run));
        succeeded.map(|it| Path::new(OsStr::from_bytes(&it.file)))
    }

    /// Whether there is a lease release message to send once all runs have exited.
    pub(super) fn has_release(&self) -> bool {
        !self.prepared.release.is_empty()
    }

    /// Returns how many agents were notified that all runs have exited.
    pub(super) fn notified_count(&self) -> usize {
        if self.release.is_some() { self.prepared.release.len() } else { 0 }
    }

    /// Notifies the other agents not to wait for the lease, while runs are still stopping. Returns the time until the
    /// next resend.
    pub(super) fn send_lease_ended(&mut self, now: Now) -> Option<Duration> {
        let schedule = self.lease_ended.get_or_insert_with(|| ResendSchedule::begin(now));
        schedule.advance(self.prepared.from, &self.prepared.lease_ended, now)
    }

    /// Notifies the other agents that all runs have exited. Returns the time until the next resend.
    pub(super) fn send_release(&mut self, now: Now) -> Option<Duration> {
        let schedule = self.release.get_or_insert_with(|| ResendSchedule::begin(now));
        schedule.advance(self.prepared.from, &self.prepared.release, now)
    }
}

/// The resend schedule of a set of datagrams.
#[derive(Debug)]
struct ResendSchedule {
    since: Now,
    sent: usize,
}

impl ResendSchedule {
    fn begin(now: Now) -> Self {
        Self { since: now, sent: 0 }
    }

    /// Sends the datagrams if they are due. Returns the time until the next resend, or `None` after the last.
    fn advance(&mut self, from: Option<IpAddr>, datagrams: &[Datagram], now: Now) -> Option<Duration> {
        let elapsed = now.since(self.since);
        while SEND_OFFSETS.get(self.sent).is_some_and(|due| *due <= elapsed) {
            self.sent += 1;
            send(from, datagrams);
        }
        SEND_OFFSETS.get(self.sent).map(|due| due.saturating_sub(elapsed))
    }
}

/// Sends the datagrams, ignoring errors. At worst, the other agents wait as long as they would without a notification.
fn send(from: Option<IpAddr>, datagrams: &[Datagram]) {
    for datagram in datagrams {
        if let Some(socket) = socket(from, datagram.to) {
            drop(socket.send_to(&datagram.bytes, datagram.to));
        }
    }
}

fn socket(from: Option<IpAddr>, to: SocketAddr) -> Option<UdpSocket> {
    let unspecified = if to.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let source_ip = from.filter(|from| from.is_ipv4() == to.is_ipv4());
    let socket = source_ip.into_iter().chain([unspecified]).find_map(|ip| UdpSocket::bind((ip, 0)).ok())?;
    socket.set_nonblocking(true).ok()?;
    Some(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_success_is_broadcast_only_if_the_agent_cannot_store_it() {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        peer.set_nonblocking(true).unwrap();
        let to = peer.local_addr().unwrap();
        let of = |run: u8| OnSuccess {
            run: [run; 16],
            datagrams: vec![Datagram { to, bytes: vec![run] }],
            file: vec![b'0' + run],
        };
        let at = |ms| Now { mono: Duration::from_millis(ms), boot: Duration::from_millis(ms) };
        let mut event_sender = DeathNotifications::default();
        event_sender.prepare_successes([1, 2, 3, 4].map(of).to_vec());
        for (run, ms) in [(1, 500), (2, 500), (3, 900), (5, 500)] {
            event_sender.record_success([run; 16], Expiry { boot: at(ms).boot, mono: at(ms).mono });
        }
        event_sender.prepare_successes([2, 3, 4].map(of).to_vec());
        let mut told = |is_agent_exiting, ms| {
            event_sender.send_successes(is_agent_exiting, at(ms));
            let mut bytes = [0];
            std::iter::from_fn(|| peer.recv(&mut bytes).ok().map(|_| bytes[0])).collect::<Vec<_>>()
        };
        assert_eq!([told(false, 499), told(false, 500), told(true, 501)], [vec![], vec![2], vec![3]]);
        assert_eq!(event_sender.success_files().collect::<Vec<_>>(), ["2", "3"].map(Path::new));
    }

    #[test]
    fn each_datagram_is_sent_three_times_on_schedule() {
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        peer.set_nonblocking(true).unwrap();
        let to = peer.local_addr().unwrap();
        let what = [Datagram { to, bytes: b"sealed".to_vec() }];
        let at = |ms| Now { mono: Duration::from_millis(ms), boot: Duration::from_millis(ms) };
        let received = || std::iter::from_fn(|| peer.recv_from(&mut [0; 16]).ok()).count();
        let mut schedule = ResendSchedule::begin(at(100));
        assert_eq!(schedule.advance(None, &what, at(100)), Some(Duration::from_millis(20)));
        assert_eq!(received(), 1);
        assert_eq!(schedule.advance(None, &what, at(119)), Some(Duration::from_millis(1)));
        assert_eq!(received(), 0);
        assert_eq!(schedule.advance(None, &what, at(170)), None);
        assert_eq!(received(), 2);
    }
}
