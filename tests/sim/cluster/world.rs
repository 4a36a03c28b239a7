//! Simulates networked machines, clients and an external resource on one virtual timeline.
//!
//! `net` handles datagrams and wakeups, and all other events share one queue. The checkers run after every event, and
//! the first violation stops the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::Durable;
use quorate_core::cluster::leadership::Rules;
use quorate_core::cluster::output::Ticket;
use quorate_core::cluster::settings::LeadershipMode;
use quorate_proto::autopilot::Protocol;
use quorate_proto::message::Voter;
use quorate_proto::{Epoch, Generation, Instance, MemberId, WriteVersion};

use super::clients::Clients;
use super::gaps::{Gaps, Observation};
use super::host::{Host, Input, RunNumber};
use super::overlaps::{CheckFailure, Journal, Overlaps};
use super::registers;
use super::scenario::{MS, SECOND, Scenario};
use crate::event_queue::EventQueue;
use crate::leadership::checkers::Checkers;
use crate::leadership::clock::{HostClock, SimTime};
use crate::leadership::disk::Disk;
use crate::leadership::facts::{Fact, ProcessId, Violation};
use crate::leadership::resource::Resources;
use crate::leadership::rng::Rng;
use crate::leadership::stats::Stats;
use crate::net::{Arrival, Link, Net};

/// The interval between liveness checks.
const CHECK_INTERVAL: SimTime = 100 * MS;

/// A scheduled event other than a datagram or wakeup.
#[derive(Debug, Clone)]
pub(super) enum SimEvent {
    /// An input reaches the process with this number.
    Input {
        host: usize,
        life: u32,
        input: Input,
    },
    /// A control frame arrives, if its connection is still open.
    Frame {
        from: usize,
        to: usize,
        bytes: Vec<u8>,
    },
    DiskDone {
        host: usize,
        life: u32,
        ticket: Ticket,
    },
    GenerationDone {
        host: usize,
        life: u32,
        generation: Generation,
    },
    /// A child process exits, on its own or on request.
    RunEnds {
        host: usize,
        run: RunNumber,
    },
    /// A guardian checks its deadline.
    Deadline {
        host: usize,
        life: u32,
    },
    Effect {
        token: Epoch,
    },
    ClientRequest {
        client: u8,
    },
    CheckLiveness,
    Start {
        host: usize,
    },
    /// A process exited after a stop request.
    Exited {
        host: usize,
        life: u32,
        restart_delay: SimTime,
    },
    Resume {
        host: usize,
        pause: u32,
    },
    HealLinks,
    Unblock,
    EndStorm,
    NextFault,
}

pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) rules: Rules,
    pub(super) net: Net,
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    pub(super) clients: Clients,
    pub(super) resources: Resources,
    pub(super) overlaps: Overlaps,
    pub(super) journal: Journal,
    pub(super) gaps: Gaps,
    pub(super) stats: Stats,
    pub(super) checkers: Checkers,
    queue: EventQueue<SimEvent>,
    pub(super) process_count: u32,
    disks: u32,
    pub(super) runs: RunNumber,
    pauses: u32,
    pub(super) corrupt: u32,
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// The directions in which only TCP, or only UDP, is dropped.
    pub(super) blocked: BTreeSet<(usize, usize, Protocol)>,
    /// When each data directory first joined.
    pub(super) joined: BTreeMap<Instance, SimTime>,
    /// The number of hosts, starting from the first, that are seeds.
    pub(super) seeds: usize,
    pub(super) sent_voters: BTreeSet<WriteVersion>,
    pub(super) lost: BTreeMap<Voter, WriteVersion>,
    /// When each process became the leader, in chronological order.
    pub(super) led: Vec<(SimTime, Epoch, ProcessId)>,
    pub(super) stopped_faults: bool,
    pub(super) tracing: bool,
    violation: Option<Violation>,
}

pub(super) fn member(host: usize) -> MemberId {
    MemberId::new(format!("n{}", host + 1)).unwrap()
}

pub(super) fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(host + 1).unwrap()], 8559))
}

pub(super) fn host_of(addr: SocketAddr) -> Option<usize> {
    match addr {
        SocketAddr::V4(v4) => usize::from(v4.ip().octets()[3]).checked_sub(1),
        SocketAddr::V6(_) => None,
    }
}

pub(super) fn micros(d: Duration) -> SimTime {
    u64::try_from(d.as_micros()).unwrap_or(u64::MAX)
}

/// Returns a typical link, with a little loss and duplication.
pub(super) fn typical_link(scenario: &Scenario) -> Link {
    let rtt = scenario.profile.timing().gossip.probe_rtt;
    Link { loss: 0.002, delay: Duration::from_micros(150), jitter: rtt / 30, duplicate: 0.01 }
}

impl World {
    pub(super) fn new(scenario: Scenario, rules: Rules, seed: u64, tracing: bool) -> Self {
        let link = if scenario.faults.is_empty() { Link::LAN } else { typical_link(&scenario) };
        let mut world = Self {
            rules,
            net: Net::new(seed, link).untraced(),
            rng: Rng::new(seed),
            hosts: Vec::new(),
            clients: Clients::default(),
            resources: Resources::default(),
            overlaps: Overlaps::default(),
            journal: Journal::default(),
            gaps: Gaps::default(),
            stats: Stats::default(),
            checkers: Checkers::default(),
            queue: EventQueue::new(),
            process_count: 0,
            disks: 0,
            runs: 0,
            pauses: 0,
            corrupt: 0,
            cuts: BTreeSet::new(),
            blocked: BTreeSet::new(),
            joined: BTreeMap::new(),
            seeds: scenario.bootstrap_voters,
            sent_voters: BTreeSet::new(),
            lost: BTreeMap::new(),
            led: Vec::new(),
            stopped_faults: false,
            tracing,
            violation: None,
            scenario,
        };
        for host in 0..world.scenario.agents {
            world.add_host(host);
        }
        world.at(0, SimEvent::CheckLiveness);
        for client in 0..3 {
            world.at(SECOND / 2, SimEvent::ClientRequest { client });
        }
        if !world.scenario.faults.is_empty() {
            let first = world.scenario.faults_start + world.rng.exponential(world.scenario.fault_interval);
            world.at(first, SimEvent::NextFault);
        }
        world
    }

    fn add_host(&mut self, host: usize) {
        let rate = self.random_clock_rate();
        let origin = Duration::from_millis(self.rng.range(0, 5_000_000));
        let disk = self.new_disk(host);
        self.hosts.push(Host {
            id: self.scenario.id(host),
            addr: address(host),
            clock: HostClock::new(rate, origin),
            wall_offset: 0,
            disk,
            generation: Generation(0),
            process: None,
            guardians: Vec::new(),
            paused: false,
            machine_paused: false,
            pause: 0,
            excused_until: 0,
            runs_excused_until: 0,
            is_provisioned: true,
        });
        let join_delay = if host < self.scenario.bootstrap_voters { 0 } else { self.scenario.faults_start };
        let at = join_delay + self.rng.range(0, 200 * MS);
        self.at(at, SimEvent::Start { host });
    }

    pub(super) fn random_clock_rate(&mut self) -> f64 {
        1.0 + self.scenario.drift * self.rng.signed_unit()
    }

    pub(super) fn new_disk(&mut self, host: usize) -> Disk {
        self.disks += 1;
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&self.disks.to_be_bytes());
        bytes[15] = 1;
        Disk::new(self.disks, Durable::fresh(self.scenario.id(host), Instance(bytes)))
    }

    pub(super) fn real(&self) -> SimTime {
        micros(self.net.now())
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        if self.tracing {
            println!("{:>11.6} {}", self.net.now().as_secs_f64(), text());
        }
    }

    pub(super) fn at(&mut self, at: SimTime, event: SimEvent) {
        self.queue.push(at.max(self.real()), event);
    }

    pub(super) fn after(&mut self, delay: SimTime, event: SimEvent) {
        self.at(self.real() + delay, event);
    }

    pub(super) fn check_fact(&mut self, fact: &Fact<'_>) {
        if self.violation.is_none()
            && let Err(violation) = self.checkers.check(fact, self.real())
        {
            self.violation = Some(violation);
        }
    }

    /// Records the result of a checker.
    pub(super) fn record_check(&mut self, result: Result<(), CheckFailure>) {
        if let (Err((invariant, text)), None) = (result, &self.violation) {
            self.violation = Some(Violation { invariant, text, at: self.real() });
        }
    }

    /// Runs until `end`, or to the first violation.
    pub(super) fn run_until(&mut self, end: SimTime) -> Result<(), Violation> {
        loop {
            let next = self.queue.next_time().map_or(end, |at| at.min(end));
            if let Some(arrival) = self.net.next(Duration::from_micros(next)) {
                self.handle_arrival(arrival);
            } else if let Some((_, event)) = self.queue.pop_until(end) {
                self.handle_event(event);
            } else {
                return Ok(());
            }
            self.stats.count("events");
            if self.violation.is_none() && self.requires_quorum() {
                self.check_windows();
            }
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
    }

    fn handle_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Datagram { from, to, bytes } => {
                if let Some(host) = host_of(to) {
                    self.input(host, Input::Datagram(from, bytes));
                }
            }
            Arrival::Wake { host } => {
                if let Some(host) = host_of(host) {
                    self.wake(host);
                }
            }
        }
    }

    fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Input { host, life, input } => {
                if self.is_process_alive(host, life) {
                    self.input(host, input);
                }
            }
            SimEvent::Frame { from, to, bytes } => {
                let open = !self.cuts.contains(&(from, to)) && !self.cuts.contains(&(to, from));
                if open {
                    self.input(to, Input::Frame(address(from), bytes));
                }
            }
            SimEvent::DiskDone { host, life, ticket } => self.disk_done(host, life, ticket),
            SimEvent::GenerationDone { host, life, generation } => {
                if self.is_process_alive(host, life) {
                    self.hosts[host].generation = generation;
                    self.input(host, Input::Generation(generation));
                }
            }
            SimEvent::RunEnds { host, run } => self.handle_child_exit(host, run),
            SimEvent::Deadline { host, life } => self.check_deadline(host, life),
            SimEvent::Effect { token } => {
                if self.resources.fenced(token) {
                    self.check_fact(&Fact::Accepted { token });
                }
            }
            SimEvent::ClientRequest { client } => self.send_next_request(client),
            SimEvent::CheckLiveness => self.check_liveness(),
            SimEvent::Start { host } => self.start(host),
            SimEvent::Exited { host, life, restart_delay } => {
                if self.is_process_alive(host, life) {
                    self.kill(host);
                    self.after(restart_delay, SimEvent::Start { host });
                }
            }
            SimEvent::Resume { host, pause } => self.resume(host, pause),
            SimEvent::HealLinks => {
                self.cuts.clear();
                self.net.heal();
            }
            SimEvent::Unblock => self.blocked.clear(),
            SimEvent::EndStorm => {
                self.corrupt = 0;
                let link = typical_link(&self.scenario);
                self.net.set_link(link);
            }
            SimEvent::NextFault => self.next_fault(),
        }
    }

    pub(super) fn is_process_alive(&self, host: usize, life: u32) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|p| p.life == life)
    }

    pub(super) fn next_pause(&mut self) -> u32 {
        self.pauses += 1;
        self.pauses
    }

    /// Whether leadership requires a quorum. Otherwise I1, I3 to I6 and I9 are not guaranteed
    /// (docs/internals/protocol.md, "Special cases").
    pub(super) fn requires_quorum(&self) -> bool {
        self.scenario.mode == LeadershipMode::Quorum
    }

    pub(super) fn is_exempt(&self, host: usize) -> bool {
        self.scenario.allow_window_overlap || self.hosts[host].excused_until > self.real()
    }

    pub(super) fn open_windows(&self, except: usize) -> Vec<(Epoch, ProcessId)> {
        let open = |(i, host): (usize, &Host)| {
            let lease = host.live_lease(self.real())?;
            (i != except && !self.is_exempt(i)).then_some((lease.epoch(), host.process_id(i)?))
        };
        self.hosts.iter().enumerate().filter_map(open).collect()
    }

    fn check_windows(&mut self) {
        let real = self.real();
        if self.hosts.iter().filter(|h| h.live_lease(real).is_some()).count() < 2 {
            return;
        }
        self.stats.count("moments of overlap");
        let open = self.open_windows(usize::MAX);
        self.check_fact(&Fact::Windows { open: &open });
    }

    /// Checks whether there is a leader when one could be elected, and how long there was none.
    fn check_liveness(&mut self) {
        self.after(CHECK_INTERVAL, SimEvent::CheckLiveness);
        let real = self.real();
        let bits =
            |set: &dyn Fn(usize) -> bool| (0..self.hosts.len()).filter(|i| set(*i)).fold(0_u8, |all, i| all | (1 << i));
        let has_leader = self.hosts.iter().any(|h| h.live_lease(real).is_some() && h.is_up());
        let newest =
            self.hosts.iter().filter_map(|h| registers::voters(&h.disk.durable)).max_by_key(|(version, _)| *version);
        let Some((_, voters)) = newest else { return };
        let is_voter = |i: usize| {
            voters.0.iter().any(|v| v.id == self.hosts[i].id && v.instance == self.hosts[i].disk.durable.instance)
        };
        let calm = self.corrupt == 0;
        let is_fast = |disk: &Disk| disk.extra_latency == 0 && disk.busy_until < real + 50 * MS;
        let healthy = |i: usize| calm && self.hosts[i].is_up() && is_fast(&self.hosts[i].disk);
        let passes =
            |from, to| !self.cuts.contains(&(from, to)) && self.blocked.iter().all(|it| (it.0, it.1) != (from, to));
        let reach: Vec<u8> = (0..self.hosts.len()).map(|i| bits(&|j| passes(i, j) && passes(j, i))).collect();
        let lives: Vec<u32> = self.hosts.iter().map(|h| h.process.as_ref().map_or(0, |p| p.life)).collect();
        // A voter with a lost disk still counts, although no agent has its identity any more.
        let (voting, healthy) = (bits(&is_voter), bits(&healthy));
        let size = u32::try_from(voters.0.len()).unwrap();
        let has_majority = (voting & healthy).count_ones() * 2 > size;
        let eligible = self.scenario.eligible_hosts();
        let observation = Observation {
            led: has_leader || !has_majority,
            voters: voting,
            eligible,
            healthy,
            reach: &reach,
            lives: &lives,
        };
        let gap = self.gaps.look(observation, real);
        let bound = self.max_leaderless_time();
        if gap > bound && self.requires_quorum() {
            let text = format!("nobody leads for {gap} us, though a majority could");
            self.record_check(Err(("liveness", text)));
        }
    }

    /// Returns the maximum election time for a healthy majority. This allows for failure detection, quiet periods,
    /// outstanding grants and promises, and a few collisions.
    fn max_leaderless_time(&self) -> SimTime {
        let timing = self.scenario.profile.timing();
        let detection = timing.gossip.probe_period * 2 + timing.gossip.suspect_to_down;
        micros(detection * 4 + timing.lease.grant * 6) + 2 * SECOND
    }
}
