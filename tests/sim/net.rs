//! A simulated network and clock that deliver datagrams and wakeups in virtual time order.
//!
//! Hosts are identified by address. Faults (loss, delay, duplication and one-way partitions) are chosen when a datagram
//! is sent. A paused host receives nothing until it resumes. Like a real process, it then handles its buffered
//! datagrams before its timers. All randomness comes from one seeded generator, so a seed identifies a run.
//! [`Net::trace`] is a hash of all deliveries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The properties of the link from one host to another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    /// The fraction of datagrams that are lost.
    pub(crate) loss: f64,
    /// The minimum delay.
    pub(crate) delay: Duration,
    /// The maximum additional delay, uniformly distributed, so datagrams may arrive out of order.
    pub(crate) jitter: Duration,
    /// The fraction of datagrams that arrive twice.
    pub(crate) duplicate: f64,
}

impl Link {
    /// A good local network.
    pub(crate) const LAN: Self =
        Self { loss: 0.0, delay: Duration::from_micros(200), jitter: Duration::from_micros(600), duplicate: 0.0 };

    /// Returns this link with the specified loss rate.
    pub(crate) fn with_loss(self, loss: f64) -> Self {
        Self { loss, ..self }
    }
}

/// An output of the network.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// A datagram reaches a host.
    Datagram { from: SocketAddr, to: SocketAddr, bytes: Vec<u8> },
    /// A host's requested wakeup is due.
    Wake { host: SocketAddr },
}

#[derive(Debug)]
enum Queued {
    Datagram { from: SocketAddr, to: SocketAddr, bytes: Vec<u8> },
    Wake { host: SocketAddr, at: Duration },
}

/// Network counters, used to assert that faults actually occurred.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) bytes: u64,
    pub(crate) lost: u64,
    pub(crate) cut: u64,
    pub(crate) duplicated: u64,
}

/// Orders events by time, class (datagrams before wakeups) and insertion order.
type QueueKey = (Duration, u8, u64);

pub(crate) struct Net {
    now: Duration,
    queue: BTreeMap<QueueKey, Queued>,
    count: u64,
    rng: StdRng,
    link: Link,
    links: BTreeMap<(SocketAddr, SocketAddr), Link>,
    cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    paused: BTreeMap<SocketAddr, Duration>,
    wakes: BTreeMap<SocketAddr, Duration>,
    aliases: BTreeMap<SocketAddr, SocketAddr>,
    /// `None` if [`Net::trace`] is not needed.
    hasher: Option<blake3::Hasher>,
    /// The counts since the start or the last reset.
    pub(crate) counts: Counts,
}

impl Net {
    pub(crate) fn new(seed: u64, link: Link) -> Self {
        Self {
            now: Duration::ZERO,
            queue: BTreeMap::new(),
            count: 0,
            rng: StdRng::seed_from_u64(seed),
            link,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            paused: BTreeMap::new(),
            wakes: BTreeMap::new(),
            aliases: BTreeMap::new(),
            hasher: Some(blake3::Hasher::new()),
            counts: Counts::default(),
        }
    }

    /// Disables the delivery hash, to speed up many short runs.
    pub(crate) fn untraced(mut self) -> Self {
        self.hasher = None;
        self
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Returns the generator, for a scenario's other random choices.
    pub(crate) fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    /// Sets the default link between hosts.
    pub(crate) fn set_link(&mut self, link: Link) {
        self.link = link;
    }

    /// Overrides the link in one direction between two hosts.
    pub(crate) fn set_link_between(&mut self, from: SocketAddr, to: SocketAddr, link: Link) {
        self.links.insert((from, to), link);
    }

    /// Drops all traffic in one direction.
    pub(crate) fn cut(&mut self, from: SocketAddr, to: SocketAddr) {
        self.cuts.insert((from, to));
    }

    /// Partitions two groups in both directions.
    pub(crate) fn partition(&mut self, side_a: &[SocketAddr], side_b: &[SocketAddr]) {
        for one in side_a {
            for other in side_b {
                self.cut(*one, *other);
                self.cut(*other, *one);
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Simulates NAT: datagrams for `alias` reach `host`, and datagrams from `host` appear to come from `alias`.
    pub(crate) fn alias(&mut self, alias: SocketAddr, host: SocketAddr) {
        self.aliases.insert(alias, host);
    }

    fn seen_as(&self, host: SocketAddr) -> SocketAddr {
        self.aliases.iter().find(|(_, real)| **real == host).map_or(host, |(alias, _)| *alias)
    }

    pub(crate) fn pause(&mut self, host: SocketAddr, length: Duration) {
        self.paused.insert(host, self.now + length);
    }

    /// Discards a removed host's wakeup.
    pub(crate) fn remove_host(&mut self, host: SocketAddr) {
        self.wakes.remove(&host);
        self.paused.remove(&host);
    }

    pub(crate) fn send(&mut self, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let to = self.aliases.get(&to).copied().unwrap_or(to);
        let link = self.links.get(&(from, to)).copied().unwrap_or(self.link);
        self.counts.sent += 1;
        self.counts.bytes += bytes.len() as u64;
        let is_cut = self.cuts.contains(&(from, to));
        let from = self.seen_as(from);
        if is_cut {
            self.counts.cut += 1;
        } else if self.rng.random_bool(link.loss) {
            self.counts.lost += 1;
        } else {
            if link.duplicate > 0.0 && self.rng.random_bool(link.duplicate) {
                self.counts.duplicated += 1;
                let at = self.arrival(link);
                self.push(at, Queued::Datagram { from, to, bytes: bytes.clone() });
            }
            let at = self.arrival(link);
            self.push(at, Queued::Datagram { from, to, bytes });
        }
    }

    /// Schedules a host's single wake-up, replacing any earlier one.
    pub(crate) fn wake(&mut self, host: SocketAddr, at: Option<Duration>) {
        let Some(at) = at.map(|at| at.max(self.now)) else {
            self.wakes.remove(&host);
            return;
        };
        if self.wakes.insert(host, at) != Some(at) {
            self.push(at, Queued::Wake { host, at });
        }
    }

    /// Returns the next event up to `until`, or `None` once that time is reached.
    pub(crate) fn next(&mut self, until: Duration) -> Option<Arrival> {
        while let Some(entry) = self.queue.first_entry() {
            let key = *entry.key();
            if key.0 > until {
                break;
            }
            let queued = entry.remove();
            self.now = key.0;
            let host = match &queued {
                Queued::Datagram { to, .. } => *to,
                Queued::Wake { host, .. } => *host,
            };
            if let Some(resume) = self.paused.get(&host).copied().filter(|resume| *resume > self.now) {
                self.queue.insert((resume, key.1, key.2), queued);
                continue;
            }
            match queued {
                Queued::Datagram { from, to, bytes } => {
                    if let Some(hasher) = &mut self.hasher {
                        hasher.update(format!("{:?} {from} {to}", self.now).as_bytes());
                        hasher.update(&bytes);
                    }
                    return Some(Arrival::Datagram { from, to, bytes });
                }
                Queued::Wake { host, at } => {
                    if self.wakes.get(&host) == Some(&at) {
                        self.wakes.remove(&host);
                        return Some(Arrival::Wake { host });
                    }
                }
            }
        }
        self.now = until;
        None
    }

    /// Returns a hash of all deliveries so far and their times.
    pub(crate) fn trace(&self) -> String {
        self.hasher.as_ref().map_or_else(String::new, |hasher| hasher.finalize().to_hex().to_string())
    }

    fn arrival(&mut self, link: Link) -> Duration {
        self.now + link.delay + link.jitter.mul_f64(self.rng.random_range(0.0..1.0))
    }

    fn push(&mut self, at: Duration, queued: Queued) {
        self.count += 1;
        let class = match queued {
            Queued::Datagram { .. } => 0,
            Queued::Wake { .. } => 1,
        };
        self.queue.insert((at, class, self.count), queued);
    }
}
