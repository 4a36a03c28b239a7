//! Simulates hosts, the network, faults and leaseholder actions in one event queue.
//!
//! The checkers run after every event, and the first violation stops the simulation.

mod agents;
mod contents;
mod processes;
mod transport;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::Durable;
use quorate_core::cluster::leadership::Rules;
use quorate_core::cluster::output::Ticket;
use quorate_proto::message::{Message, Voter};
use quorate_proto::{BlobHash, Epoch, Instance, MemberId, WriteVersion};

use super::checkers::Checkers;
use super::clock::{HostClock, SimTime};
use super::disk::Disk;
use super::facts::{Fact, ProcessId, Value, Violation};
use super::network::Network;
use super::node::{Contact, Host, Input};
use super::resource::Resources;
use super::rng::Rng;
use super::scenario::{MS, Scenario, ViewAccuracy};
use super::stats::Stats;
use crate::event_queue::EventQueue;

/// The default grant duration D.
pub(crate) const GRANT: Duration = Duration::from_millis(1_050);
/// The time that must remain in a leader's window when it starts an action.
const MARGIN: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(crate) enum SimEvent {
    MessageArrived {
        to: usize,
        from: SocketAddr,
        message: Box<Message>,
    },
    Wake {
        host: usize,
        life: u32,
    },
    DiskDone {
        host: usize,
        life: u32,
        ticket: Ticket,
    },
    Work {
        host: usize,
        life: u32,
    },
    RunsStopped {
        host: usize,
        life: u32,
    },
    /// All runs from a past leadership term have exited.
    RunsEnded {
        host: usize,
        life: u32,
        epoch: Epoch,
    },
    /// A command sent to the fenced resource arrives.
    Effect {
        token: Epoch,
    },
    UpdateViews,
    Start {
        host: usize,
    },
    /// A leaving process exits and is restarted.
    Stop {
        host: usize,
        life: u32,
        restart_delay: SimTime,
    },
    Resume {
        host: usize,
        pause: u32,
    },
    Heal {
        what: TransientFault,
    },
    NextFault,
    /// A large value reached the proposer's disk, and can now be proposed.
    LocalBlobStored {
        host: usize,
        life: u32,
        key: String,
        value: Value,
    },
    /// A host receives a request for a blob.
    BlobRequest {
        requester: usize,
        life: u32,
        host: usize,
        hash: BlobHash,
    },
    /// A blob response arrives. If it contains the blob, the blob is then stored.
    BlobResponse {
        host: usize,
        life: u32,
        responder: SocketAddr,
        hash: BlobHash,
        found: bool,
    },
    /// The blob is on disk.
    FetchedBlobStored {
        host: usize,
        life: u32,
        hash: BlobHash,
    },
    SpaceFreed {
        host: usize,
    },
    SpaceReported {
        host: usize,
        life: u32,
    },
}

/// A fault that clears on its own.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TransientFault {
    Links,
    LinkQuality,
    ViewAccuracy,
}

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) rules: Rules,
    pub(crate) real: SimTime,
    pub(crate) rng: Rng,
    pub(crate) hosts: Vec<Host>,
    pub(crate) network: Network,
    pub(crate) view_accuracy: ViewAccuracy,
    pub(crate) stats: Stats,
    pub(crate) resources: Resources,
    checkers: Checkers,
    queue: EventQueue<SimEvent>,
    process_count: u32,
    disks: u32,
    values: u64,
    next_pause: u32,
    sent_voters: BTreeSet<WriteVersion>,
    /// The lost disks, each with the version of its voter set.
    pub(crate) lost: BTreeMap<Voter, WriteVersion>,
    /// When each process became an active leader, in chronological order.
    pub(crate) led: Vec<(SimTime, Epoch, ProcessId)>,
    pub(crate) stopped_faults: bool,
    trace: bool,
    violation: Option<Violation>,
}

pub(crate) fn member(host: usize) -> MemberId {
    MemberId::new(format!("n{}", host + 1)).unwrap()
}

fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(host + 1).unwrap()], 8559))
}

fn host_of(addr: SocketAddr) -> Option<usize> {
    match addr {
        SocketAddr::V4(v4) => usize::from(v4.ip().octets()[3]).checked_sub(1),
        SocketAddr::V6(_) => None,
    }
}

impl World {
    pub(crate) fn new(scenario: Scenario, rules: Rules, seed: u64, trace: bool) -> Self {
        let mut world = Self {
            rules,
            real: 0,
            rng: Rng::new(seed),
            hosts: Vec::new(),
            network: Network::new(scenario.agents),
            view_accuracy: scenario.view_accuracy,
            stats: Stats::default(),
            resources: Resources::default(),
            checkers: Checkers::default(),
            queue: EventQueue::new(),
            process_count: 0,
            disks: 0,
            values: 0,
            next_pause: 0,
            sent_voters: BTreeSet::new(),
            lost: BTreeMap::new(),
            led: Vec::new(),
            stopped_faults: false,
            trace,
            violation: None,
            scenario,
        };
        for host in 0..world.scenario.agents {
            let rate = world.random_clock_rate();
            let origin = Duration::from_millis(world.rng.range(0, 5_000_000));
            let disk = world.new_disk(host);
            world.hosts.push(Host {
                id: member(host),
                addr: address(host),
                role: world.scenario.role(host),
                clock: HostClock::new(rate, origin),
                excused_until: 0,
                disk,
                running: None,
                paused: false,
                pause: 0,
                contacts: vec![Contact::default(); world.scenario.agents],
            });
            let late = world.scenario.late_start.filter(|(first, _)| host >= *first).map_or(0, |(_, after)| after);
            let at = late + world.rng.range(0, 1_500 * MS);
            world.at(at, SimEvent::Start { host });
        }
        world.at(0, SimEvent::UpdateViews);
        if !world.scenario.faults.is_empty() {
            let first = world.scenario.faults_start + world.rng.exponential(world.scenario.fault_interval);
            world.at(first, SimEvent::NextFault);
        }
        world
    }

    pub(crate) fn random_clock_rate(&mut self) -> f64 {
        let unit = self.rng.signed_unit();
        1.0 + self.scenario.drift * if self.scenario.extreme_drift { unit.signum() } else { unit }
    }

    fn new_disk(&mut self, host: usize) -> Disk {
        self.disks += 1;
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&self.disks.to_be_bytes());
        bytes[15] = 1;
        Disk::new(self.disks, Durable::fresh(member(host), Instance(bytes)))
    }

    pub(crate) fn trace(&self, text: impl FnOnce() -> String) {
        if self.trace {
            let at = Duration::from_micros(self.real).as_secs_f64();
            println!("{at:>11.6} {}", text());
        }
    }

    pub(crate) fn at(&mut self, at: SimTime, event: SimEvent) {
        self.queue.push(at, event);
    }

    pub(crate) fn after(&mut self, delay: SimTime, event: SimEvent) {
        self.at(self.real + delay, event);
    }

    /// Runs until `end`, or to the first violation.
    pub(crate) fn run_until(&mut self, end: SimTime) -> Result<(), Violation> {
        while let Some((at, event)) = self.queue.pop_until(end) {
            self.real = self.real.max(at);
            self.handle_event(event);
            if self.violation.is_none() {
                self.check_windows();
            }
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
        self.real = self.real.max(end);
        Ok(())
    }

    #[inline]
    pub(crate) fn check_fact(&mut self, fact: &Fact<'_>) {
        if self.violation.is_none()
            && let Err(violation) = self.checkers.check(fact, self.real)
        {
            self.violation = Some(violation);
        }
    }

    fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::MessageArrived { to, from, message } => self.input(to, Input::Message(from, message)),
            SimEvent::Wake { host, life } => self.wake(host, life),
            SimEvent::DiskDone { host, life, ticket } => self.disk_done(host, life, ticket),
            SimEvent::Work { host, life } => self.work(host, life),
            SimEvent::RunsStopped { host, life } => {
                if self.is_process_alive(host, life) {
                    self.input(host, Input::RunsStopped);
                }
            }
            SimEvent::RunsEnded { host, life, epoch } => {
                if self.is_process_alive(host, life) {
                    self.input(host, Input::RunsEnded(epoch));
                }
            }
            SimEvent::Effect { token } => {
                if self.resources.fenced(token) {
                    self.check_fact(&Fact::Accepted { token });
                }
            }
            SimEvent::UpdateViews => self.update_views(),
            SimEvent::Start { host } => self.start(host),
            SimEvent::Stop { host, life, restart_delay } => {
                if self.is_process_alive(host, life) && self.crash(host) {
                    self.after(restart_delay, SimEvent::Start { host });
                }
            }
            SimEvent::Resume { host, pause } => self.resume(host, pause),
            SimEvent::Heal { what } => self.heal(what),
            SimEvent::NextFault => self.next_fault(),
            SimEvent::LocalBlobStored { host, life, key, value } => self.propose_stored_blob(host, life, &key, value),
            SimEvent::BlobRequest { requester, life, host, hash } => {
                self.handle_blob_request(requester, life, host, hash);
            }
            SimEvent::BlobResponse { host, life, responder, hash, found } => {
                self.handle_blob_response(host, life, responder, hash, found);
            }
            SimEvent::FetchedBlobStored { host, life, hash } => self.persist_fetched_blob(host, life, hash),
            SimEvent::SpaceFreed { host } => self.free_disk_space(host),
            SimEvent::SpaceReported { host, life } => {
                if self.is_process_alive(host, life) {
                    self.input(host, Input::DiskOk);
                }
            }
        }
    }

    fn is_process_alive(&self, host: usize, life: u32) -> bool {
        self.hosts[host].running.as_ref().is_some_and(|r| r.life == life)
    }
}
