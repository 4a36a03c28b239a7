//! Starts, pauses, crashes and wakes processes, and delivers their inputs.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use quorate_core::cluster::DiskFault;
use quorate_core::cluster::leadership::{Leadership, Output, Rules};
use quorate_proto::message::{VOTERS_KEY, Voter};
use quorate_proto::{BootNonce, Epoch, WriteVersion};

use super::{GRANT, SimEvent, World, address};
use crate::leadership::clock::{ClockState, SimTime};
use crate::leadership::facts::Fact;
use crate::leadership::node::{Contact, Input, Running};
use crate::leadership::scenario::SECOND;

impl World {
    pub(crate) fn start(&mut self, host: usize) {
        if self.hosts[host].running.is_some() {
            return;
        }
        self.process_count += 1;
        let life = self.process_count;
        let mut nonce = [0; 16];
        nonce[..4].copy_from_slice(&life.to_be_bytes());
        nonce[15] = 2;
        let seeds: BTreeMap<String, Vec<SocketAddr>> =
            (0..self.scenario.seeds).map(|i| (format!("n{}:8559", i + 1), vec![address(i)])).collect();
        let grant = match (self.scenario.mixed_grants, self.rng.index(3)) {
            (true, 0) => GRANT / 2,
            (true, 1) => GRANT * 2,
            _ => GRANT,
        };
        let settings = self.scenario.settings(host, seeds.keys().cloned().collect(), grant);
        let durable = self.hosts[host].disk.open();
        let promised = durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let now = self.hosts[host].now(self.real);
        let seed = self.rng.seed32();
        let machine = Leadership::new(&settings, durable, BootNonce(nonce), self.scenario_rules(), seed, now);
        self.hosts[host].contacts.fill(Contact::default());
        self.hosts[host].running = Some(Running {
            machine,
            life,
            lease: None,
            leader_epoch: None,
            writes: BTreeMap::new(),
            timeout: None,
            wake_at: None,
            queued_inputs: VecDeque::new(),
            peers: BTreeMap::new(),
            fatal: false,
        });
        self.trace(|| format!("n{} starts as process {life}", host + 1));
        self.check_fact(&Fact::OnDisk { disk: self.hosts[host].disk.number, promised });
        self.with_machine(host, |machine, now| machine.handle_seeds(seeds, address(host), now));
    }

    fn scenario_rules(&self) -> Rules {
        let rules = if self.scenario.small_limits { self.rules.with_small_limits() } else { self.rules };
        if self.scenario.uses_relays { rules.with_relays() } else { rules }
    }

    /// Kills the process. Unsynced writes may be lost.
    pub(crate) fn crash(&mut self, host: usize) -> bool {
        if self.hosts[host].running.take().is_none() {
            return false;
        }
        self.trace(|| format!("n{} crashes", host + 1));
        if self.hosts[host].disk.crash(&mut self.rng) {
            self.stats.count("writes kept by a crash");
            self.read_disk(host);
        }
        self.hosts[host].paused = false;
        self.hosts[host].pause = 0;
        let real = self.real;
        self.hosts[host].clock.set_state(ClockState::Running, real);
        true
    }

    /// Discards the data directory, so that the host becomes a new instance.
    pub(crate) fn lose_disk(&mut self, host: usize) {
        let durable = &self.hosts[host].disk.durable;
        let version = durable.registers.get(VOTERS_KEY).map_or(WriteVersion::default(), |(version, _)| *version);
        self.lost.insert(Voter { id: durable.id.clone(), instance: durable.instance }, version);
        self.hosts[host].disk = self.new_disk(host);
        self.trace(|| format!("n{} has a new disk", host + 1));
    }

    pub(crate) fn pause(&mut self, host: usize, flow: ClockState, length: SimTime) -> bool {
        if self.hosts[host].paused || self.hosts[host].running.is_none() {
            return false;
        }
        self.trace(|| format!("n{} pauses for {length} us ({flow:?})", host + 1));
        self.next_pause += 1;
        let (pause, real) = (self.next_pause, self.real);
        let node = &mut self.hosts[host];
        node.paused = true;
        node.pause = pause;
        if flow != ClockState::Running {
            node.clock.set_state(flow, real);
        }
        if flow == ClockState::Frozen {
            node.excused_until = real + length + 3 * SECOND;
        }
        self.after(length, SimEvent::Resume { host, pause });
        true
    }

    pub(super) fn resume(&mut self, host: usize, pause: u32) {
        if !self.hosts[host].paused || self.hosts[host].pause != pause {
            return;
        }
        self.trace(|| format!("n{} goes on", host + 1));
        let real = self.real;
        self.hosts[host].paused = false;
        self.hosts[host].clock.set_state(ClockState::Running, real);
        let Some(life) = self.hosts[host].running.as_ref().map(|r| r.life) else { return };
        // Work in progress comes first, then the timers and the queue in random order.
        if self.rng.percent(50) {
            self.work(host, life);
        }
        let timers_first = self.rng.percent(50);
        if timers_first {
            self.poll_timers(host);
        }
        loop {
            let Some(running) = &mut self.hosts[host].running else { return };
            let Some(input) = running.queued_inputs.pop_front() else { break };
            self.input(host, input);
        }
        self.poll_timers(host);
    }

    /// Makes the process check its timers, whether or not they are due.
    pub(super) fn poll_timers(&mut self, host: usize) {
        self.with_machine(host, Leadership::handle_timeout);
    }

    pub(super) fn input(&mut self, host: usize, input: Input) {
        let node = &mut self.hosts[host];
        let Some(running) = &mut node.running else { return };
        if running.fatal {
            return;
        }
        if node.paused {
            // A real socket's queue is bounded too.
            if running.queued_inputs.len() < 400 || !matches!(input, Input::Message(..)) {
                running.queued_inputs.push_back(input);
            }
            return;
        }
        self.with_machine(host, |machine, now| match input {
            Input::Message(from, message) => machine.handle_message(from, *message, now),
            Input::Persisted(ticket) => machine.handle_persisted(ticket, now),
            Input::RunsStopped => machine.runs_stopped(now),
            Input::RunsEnded(epoch) => machine.runs_ended(epoch, now),
            Input::Blob(hash) => machine.handle_blob(hash, now),
            Input::BlobGone(hash, from) => machine.handle_blob_failed(hash, from, true, now),
            Input::DiskFull => machine.handle_disk_fault(DiskFault::Full("the disk is full".to_owned()), now),
            Input::DiskOk => machine.handle_disk_ok(now),
        });
    }

    pub(super) fn wake(&mut self, host: usize, life: u32) {
        if !self.is_process_alive(host, life) || self.hosts[host].paused {
            return;
        }
        let now = self.hosts[host].now(self.real);
        let Some(running) = &mut self.hosts[host].running else { return };
        if running.wake_at.is_none_or(|at| at > self.real) || running.fatal {
            return; // This wakeup was superseded.
        }
        running.wake_at = None;
        let due = running.timeout.filter(|(at, _)| *at <= now.mono);
        if due.is_none() {
            self.schedule_wake(host);
            return;
        }
        self.with_machine(host, Leadership::handle_timeout);
        let Some(running) = &self.hosts[host].running else { return };
        match running.timeout {
            Some((at, reason)) if at <= now.mono => self.check_fact(&Fact::PastDeadline { life, reason }),
            Some(_) | None => self.check_fact(&Fact::FutureDeadline { life }),
        }
    }

    pub(super) fn schedule_wake(&mut self, host: usize) {
        let node = &mut self.hosts[host];
        let Some(running) = &mut node.running else { return };
        let Some((deadline, _)) = running.timeout else { return };
        let at = node.clock.real_at(deadline, self.real);
        if running.wake_at.is_none_or(|scheduled_at| at < scheduled_at || scheduled_at < self.real) {
            running.wake_at = Some(at);
            let life = running.life;
            self.at(at, SimEvent::Wake { host, life });
        }
    }

    /// Calls a host's state machine and handles its outputs.
    pub(crate) fn with_machine(&mut self, host: usize, call: impl FnOnce(&mut Leadership, quorate_core::cluster::Now)) {
        let now = self.hosts[host].now(self.real);
        let Some(running) = &mut self.hosts[host].running else { return };
        if running.fatal {
            return;
        }
        let life = running.life;
        call(&mut running.machine, now);
        loop {
            let Some(running) = &mut self.hosts[host].running else { return };
            let Some(output) = running.machine.poll_output() else { break };
            self.check_fact(&Fact::Output { life });
            self.handle_output(host, output);
        }
        let Some(running) = &mut self.hosts[host].running else { return };
        running.timeout = running.machine.poll_timeout();
        let epoch = running.machine.epoch();
        self.check_fact(&Fact::HighestEpoch { life, epoch });
        self.schedule_wake(host);
    }

    pub(super) fn handle_output(&mut self, host: usize, output: Output) {
        let Some(who) = self.hosts[host].process_id(host) else { return };
        match output {
            Output::Send { to, message } => self.send(host, who, to, message),
            Output::Persist { ticket, changes } => self.persist(host, who, ticket, changes),
            Output::Fetch { hash, from, .. } => self.fetch(host, who.life, hash, from),
            Output::DropBlob { hash } => self.drop_blob(host, hash),
            // These scenarios have no external register. `tests/model` covers it.
            Output::QueryWitness { .. } => {}
            Output::Event(event) => self.handle_agent_event(host, who, &event),
        }
    }
}
