//! Probes of the network paths to other members.
//!
//! Gossip and leases need only small datagrams, and gossip routes around a broken path. So a member can look alive while
//! it could take no part in a failover. A probe and its echo fill whole packets, over UDP and over TCP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::autopilot::{AutopilotMessage, Protocol};
use quorate_proto::{Generation, MemberId};

use crate::leadership::Peer;

/// The number of intervals between probes of a working path. Other paths are probed every interval.
const INTERVALS_PER_PROBE: u32 = 5;
/// A path has failed after this many intervals without an echo. Counting attempts makes a pause of this agent harmless.
pub(super) const ATTEMPTS: u32 = 8;
const PROTOCOLS: [Protocol; 2] = [Protocol::Udp, Protocol::Tcp];
/// To save traffic, only every Nth TCP probe of a working path fills a jumbo frame.
const PROBES_PER_JUMBO: u32 = 12;

#[derive(Debug, Default, Clone, Copy)]
struct Path {
    echoes: u32,
    missed_echoes: u32,
    next_probe: Duration,
}

impl Path {
    /// Returns padding that fills a datagram (UDP), or a jumbo or standard Ethernet frame (TCP), to detect MTU
    /// problems. Retries have the largest size, because a smaller probe could get through and clear the fault.
    fn padding(self, protocol: Protocol) -> Vec<u8> {
        match protocol {
            Protocol::Udp => vec![0; 960],
            Protocol::Tcp if self.missed_echoes > 0 || self.echoes.is_multiple_of(PROBES_PER_JUMBO) => vec![0; 9_000],
            Protocol::Tcp => vec![0; 1_500],
        }
    }
}

/// The paths to the current process of each probed member.
#[derive(Debug)]
pub(super) struct Probes {
    interval: Duration,
    paths: BTreeMap<MemberId, (Generation, [Path; 2])>,
}

impl Probes {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, paths: BTreeMap::new() }
    }

    /// Drops the paths to members that are not in `members`, and returns the probes that are due.
    pub(super) fn advance(
        &mut self,
        members: &[(&MemberId, &Peer)],
        now: Duration,
    ) -> Vec<(SocketAddr, AutopilotMessage)> {
        self.paths
            .retain(|id, (generation, _)| members.iter().any(|(it, peer)| *it == id && peer.generation == *generation));
        let mut due_probes = Vec::new();
        for (id, peer) in members {
            let (_, paths) = self.paths.entry((*id).clone()).or_insert((peer.generation, Default::default()));
            for (protocol, path) in PROTOCOLS.into_iter().zip(paths).filter(|(_, path)| now >= path.next_probe) {
                let confirmed = path.echoes > 0 && path.missed_echoes == 0;
                due_probes.push((
                    peer.addr,
                    AutopilotMessage::Probe { protocol, confirmed, padding: path.padding(protocol) },
                ));
                path.missed_echoes = path.missed_echoes.saturating_add(1);
                path.next_probe = now + self.interval;
            }
        }
        due_probes
    }

    pub(super) fn handle_echo(&mut self, from: &MemberId, protocol: Protocol, now: Duration) {
        let next_probe = now + self.interval * INTERVALS_PER_PROBE;
        if let Some(path) = self.path(from, protocol) {
            *path = Path { echoes: path.echoes.saturating_add(1), missed_echoes: 0, next_probe };
        }
    }

    /// Skips the next probe of a working path, because the other end has just tested it.
    pub(super) fn skip_next(&mut self, to: &MemberId, protocol: Protocol, now: Duration) {
        let next_probe = now + self.interval * (INTERVALS_PER_PROBE + 1);
        if let Some(path) = self.path(to, protocol).filter(|path| path.missed_echoes == 0) {
            path.next_probe = next_probe;
        }
    }

    /// The paths that have failed.
    pub(super) fn failed(&self) -> impl Iterator<Item = (&MemberId, Protocol)> {
        self.matching(|path| path.missed_echoes > ATTEMPTS)
    }

    /// The paths that have never worked.
    pub(super) fn unverified(&self) -> impl Iterator<Item = (&MemberId, Protocol)> {
        self.matching(|path| path.echoes == 0)
    }

    fn matching(&self, matches: fn(&Path) -> bool) -> impl Iterator<Item = (&MemberId, Protocol)> {
        self.paths.iter().flat_map(move |(id, (_, paths))| {
            PROTOCOLS
                .into_iter()
                .zip(paths)
                .filter(move |(_, path)| matches(path))
                .map(move |(protocol, _)| (id, protocol))
        })
    }

    fn path(&mut self, id: &MemberId, protocol: Protocol) -> Option<&mut Path> {
        self.paths.get_mut(id).map(|(_, paths)| &mut paths[protocol as usize])
    }
}
