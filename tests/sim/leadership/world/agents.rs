//! The events of agents, and their actions while they hold a lease.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::cluster::leadership::registers::Registers;
use quorate_core::cluster::output::Event;
use quorate_proto::Epoch;
use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Entry, Put};

use super::{GRANT, MARGIN, SimEvent, World};
use crate::leadership::checkers::{second_write, value_of};
use crate::leadership::clock::SimTime;
use crate::leadership::facts::{Fact, ProcessId, Value};
use crate::leadership::scenario::{MS, SECOND};

impl World {
    pub(super) fn handle_agent_event(&mut self, host: usize, who: ProcessId, event: &Event) {
        self.trace(|| format!("n{} {event:?}", host + 1));
        let now = self.hosts[host].now(self.real);
        match event {
            Event::LeaseGained(lease) => {
                let lease = *lease;
                self.stats.count("leaders");
                self.led.push((self.real, lease.epoch(), who));
                self.check_fact(&Fact::Leads { epoch: lease.epoch(), who });
                let Some(running) = &mut self.hosts[host].running else { return };
                running.lease = Some(lease);
                let registers: Registers = running.machine.durable().registers.clone();
                self.check_lease(lease.remaining(now));
                self.check_fact(&Fact::Active { epoch: lease.epoch(), registers: &registers });
                self.check_blobs(host, lease.epoch());
                self.serve(host, lease.epoch());
                let first = self.rng.range(0, self.scenario.work_interval);
                self.after(first, SimEvent::Work { host, life: who.life });
            }
            Event::LeaseExtended(lease) => {
                let lease = *lease;
                if let Some(running) = &mut self.hosts[host].running {
                    running.lease = Some(lease);
                }
                self.check_lease(lease.remaining(now));
            }
            Event::LeaseLost { epoch, .. } => {
                self.stats.count("leases lost");
                if let Some(running) = &mut self.hosts[host].running {
                    running.lease = None;
                }
                let delay = self.run_exit_delay();
                self.after(delay, SimEvent::RunsEnded { host, life: who.life, epoch: *epoch });
            }
            Event::TransferLeadership { .. } => {
                self.stats.count("hand-overs");
                let delay = self.run_exit_delay();
                self.after(delay, SimEvent::RunsStopped { host, life: who.life });
            }
            Event::Committed(id) => {
                let write = self.hosts[host].running.as_mut().and_then(|r| r.writes.remove(id));
                if let Some((key, value)) = write {
                    self.stats.count("writes acknowledged");
                    self.check_fact(&Fact::Acknowledged { key: &key, value });
                }
            }
            Event::OutcomeUnknown(id) => {
                self.stats.count("writes unknown");
                if let Some(running) = &mut self.hosts[host].running {
                    running.writes.remove(id);
                }
            }
            Event::Fatal { .. } => {
                self.stats.count("processes told to stop");
                self.check_fact(&Fact::Fatal { life: who.life });
                // The driver reacts a little later.
                let restart = self.rng.range(SECOND, 3 * SECOND);
                while self.hosts[host].running.as_mut().is_some_and(|r| r.machine.poll_output().is_some()) {
                    self.check_fact(&Fact::Output { life: who.life });
                }
                self.crash(host);
                self.after(restart, SimEvent::Start { host });
            }
            Event::ImplausibleNumber { .. } => self.stats.count("odd numbers refused"),
            Event::TombstonesCollected { .. } => self.stats.count("deletions forgotten"),
            Event::Claiming { epoch, .. } => {
                self.stats.count("claims");
                if self.hosts[host].role == AgentRole::Witness {
                    self.check_fact(&Fact::WitnessClaims { epoch: *epoch, who });
                }
            }
            Event::ClaimAbandoned { epoch, .. } => {
                self.stats.count("claims given up");
                self.check_fact(&Fact::ClaimAbandoned { epoch: *epoch, who });
            }
            Event::ClaimFailed { .. } => self.stats.count("claims failed"),
            Event::Formed { .. } => self.stats.count("formed"),
            Event::Alarm { .. } => self.stats.count("alarms"),
            _ => {}
        }
    }

    pub(super) fn check_lease(&mut self, remaining: Duration) {
        let longest = GRANT * if self.scenario.mixed_grants { 2 } else { 1 };
        let micros = |d: Duration| u64::try_from(d.as_micros()).unwrap_or(u64::MAX);
        self.check_fact(&Fact::Lease { left: micros(remaining), longest: micros(longest) });
    }

    /// Performs a leader action under the lease.
    pub(super) fn work(&mut self, host: usize, life: u32) {
        if !self.is_process_alive(host, life) || self.hosts[host].paused {
            if self.is_process_alive(host, life) {
                self.after(20 * MS, SimEvent::Work { host, life });
            }
            return;
        }
        let now = self.hosts[host].now(self.real);
        let Some(who) = self.hosts[host].process_id(host) else { return };
        let Some(lease) = self.hosts[host].running.as_ref().and_then(|r| r.lease) else { return };
        let next = self.rng.exponential(self.scenario.work_interval);
        self.after(next, SimEvent::Work { host, life });
        if !lease.is_live(MARGIN.min(GRANT / 3), now) {
            return;
        }
        let epoch = lease.epoch();
        match self.rng.index(4) {
            0 | 1 => self.propose(host),
            2 => {
                let excused = self.is_exempt(host) || self.scenario.allow_window_overlap;
                self.stats.count("effects");
                self.check_fact(&Fact::Effect { epoch, who, live: lease.is_live(Duration::ZERO, now), excused });
                if self.resources.unfenced(epoch, self.real) {
                    self.stats.count("unfenced effects overtaken");
                }
                let delay = if self.rng.percent(10) { 3 * SECOND } else { 10 * MS };
                let arrival = self.rng.range(0, delay);
                self.after(arrival, SimEvent::Effect { token: epoch });
            }
            _ => {
                self.check_blobs(host, epoch);
                self.serve(host, epoch);
            }
        }
    }

    pub(crate) fn propose(&mut self, host: usize) {
        let key = format!("k{}", self.rng.index(self.scenario.keys));
        self.values += 1;
        let value = self.values;
        if self.scenario.deletes > 0 && self.rng.percent(self.scenario.deletes) {
            return self.write(host, &Entry::new(key, None), value);
        }
        if self.scenario.blob_percent > 0 && self.rng.percent(self.scenario.blob_percent) {
            return self.store_blob(host, key, value);
        }
        self.write(host, &Entry::new(key, Some(value.to_le_bytes().to_vec())), value);
    }

    pub(super) fn write<P>(&mut self, host: usize, entry: &P, value: Value)
    where
        for<'a> Put: From<&'a P>,
    {
        let Put { key, value: contents } = Put::from(entry);
        let puts = [Put::from(entry), second_write(value)];
        let mut id = None;
        let now = self.hosts[host].now(self.real);
        let mut stamp = None;
        if let Some(running) = &mut self.hosts[host].running {
            id = running.machine.propose::<Put>(&puts, now);
            stamp = running.machine.durable().registers.get(&key).map(|(stamp, _)| *stamp);
            if let Some(id) = id {
                running.writes.insert(id, (key.clone(), value));
            }
        }
        if let (Some(_), Some(stamp)) = (id, stamp) {
            self.stats.count("writes");
            self.check_fact(&Fact::Batch { stamp, puts: &puts });
            if contents.is_some() {
                self.check_fact(&Fact::Proposed { value, stamp });
            } else {
                self.stats.count("deletions");
                self.check_fact(&Fact::Deleted { key: &key, value, stamp });
            }
        }
        self.with_machine(host, |_, _| {});
    }

    fn run_exit_delay(&mut self) -> SimTime {
        let mean = if self.rng.percent(10) { 2 * SECOND } else { 50 * MS };
        self.rng.exponential(mean)
    }

    /// Serves all committed values to a client, except keys that this leader is currently writing.
    pub(super) fn serve(&mut self, host: usize, epoch: Epoch) {
        let Some(running) = &self.hosts[host].running else { return };
        let pending: BTreeSet<&String> = running.writes.values().map(|(key, _)| key).collect();
        let served: Vec<(String, u64)> = running
            .machine
            .durable()
            .registers
            .iter()
            .filter(|(key, _)| !pending.contains(key))
            .filter_map(|(key, (_, value))| Some((key.clone(), value_of(value.as_ref())?)))
            .collect();
        for (key, value) in served {
            self.check_fact(&Fact::Served { key: &key, value, epoch });
        }
    }
}
