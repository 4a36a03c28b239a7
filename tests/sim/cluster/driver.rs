//! The driver of one agent, like `peer::gossip`. It handles the outputs of the core in order, and notifies the agent's
//! loop.

mod events;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::durable::Change;
use quorate_core::cluster::output::Ticket;
use quorate_core::cluster::{Cluster, Now, Output};
use quorate_proto::autopilot::Protocol;
use quorate_proto::identity::Versions;
use quorate_proto::message::{Body, Message, Put, Renewal, VOTERS_KEY, Value, Voter};
use quorate_proto::seal::{KIND_CONTROL, KIND_RENEWAL, PLAINTEXT_MAX};
use quorate_proto::{BootNonce, Epoch, Generation, Identity, WriteVersion, codec};

use super::host::{Guardian, Input, Process, SOCKET_CAPACITY};
use super::registers;
use super::scenario::{MS, SECOND};
use super::world::{SimEvent, World, address, host_of};
use crate::leadership::clock::ClockState;
use crate::leadership::facts::{Fact, ProcessId};

/// The interval at which seed names are resolved again.
const SEED_RESOLVE_INTERVAL: u64 = 5 * SECOND;

impl World {
    pub(super) fn start(&mut self, host: usize) {
        if self.hosts[host].process.is_some() || !self.hosts[host].is_provisioned {
            return;
        }
        self.process_count += 1;
        let (life, real) = (self.process_count, self.real());
        let mut nonce = [0; 16];
        nonce[..4].copy_from_slice(&life.to_be_bytes());
        nonce[15] = 2;
        let machine = &mut self.hosts[host];
        let wall = i64::try_from(real / MS + 1_000_000).unwrap() + machine.wall_offset;
        // Like the store when it opens, this never goes below the value on disk.
        let generation = Generation(machine.generation.0 + 1).max(Generation(u64::try_from(wall).unwrap_or(1)));
        machine.generation = generation;
        let identity = Identity {
            id: machine.id.clone(),
            instance: machine.disk.durable.instance,
            generation,
            bump: 0,
            gossip_addr: machine.addr,
            api_addr: SocketAddr::new(machine.addr.ip(), 8558),
            address: String::new(),
            versions: Versions::SUPPORTED,
            software: (0, 1, 0),
            role: self.scenario.role(host),
        };
        let mut durable = machine.disk.open();
        durable.time_since_join = self.joined.get(&durable.instance).map(|at| Duration::from_micros(real - at));
        let (disk, promised) = (machine.disk.number, durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch));
        let now = machine.now(real);
        let seeds = (0..self.scenario.bootstrap_voters).map(|i| format!("n{}:8559", i + 1)).collect();
        let settings = self.scenario.settings(host, seeds);
        let seed = self.rng.seed32();
        let cluster = Cluster::new(settings, durable, identity, BootNonce(nonce), self.rules, seed, now);
        self.hosts[host].process = Some(Process {
            cluster,
            life,
            window: None,
            lease: None,
            leader_epoch: None,
            writes: BTreeMap::new(),
            queued_inputs: VecDeque::new(),
            queued_datagrams: 0,
            wake_at: None,
            fatal: false,
            last_notification_at: real,
            active_runs: BTreeMap::new(),
            waits: BTreeMap::new(),
            transfer_pending: false,
            waits_for_runs: false,
            stopping: None,
            work_check_scheduled: false,
            view_index: 0,
        });
        let guardian = Guardian {
            life,
            deadline: Duration::ZERO,
            watching: false,
            runs: BTreeMap::new(),
            agent_dead: false,
            death_notification: None,
            death_reported: false,
        };
        self.hosts[host].guardians.retain(|g| !g.runs.is_empty());
        self.hosts[host].guardians.push(guardian);
        self.trace(|| format!("n{} starts as process {life}, generation {generation}", host + 1));
        self.stats.count("starts");
        self.check_fact(&Fact::OnDisk { disk, promised });
        self.handle_input(host, Input::Seeds);
    }

    /// Kills the agent with SIGKILL, which the guardian detects. Unsynced writes may be lost.
    pub(super) fn kill(&mut self, host: usize) -> bool {
        let Some(process) = self.hosts[host].process.take() else { return false };
        self.trace(|| format!("n{} is killed", host + 1));
        let pending = self.hosts[host].disk.pending.len();
        let kept = self.hosts[host].disk.crash(&mut self.rng);
        self.stats.add("un-synced writes lost", u64::from(!kept && pending > 0));
        if kept {
            self.stats.count("un-synced writes kept");
            self.read_disk(host);
        }
        let addr = self.hosts[host].addr;
        self.net.remove_host(addr);
        let machine_paused = self.hosts[host].machine_paused;
        self.hosts[host].paused = machine_paused;
        self.count_lost_calls(&process.writes);
        self.agent_died(host, process.life);
        true
    }

    /// Powers off a machine, which kills all its processes.
    pub(super) fn power_off(&mut self, host: usize) -> bool {
        let real = self.real();
        let runs: Vec<u64> = self.hosts[host].guardians.drain(..).flat_map(|g| g.runs.into_keys()).collect();
        for run in runs {
            self.overlaps.end(run);
        }
        let killed = self.kill(host);
        let machine = &mut self.hosts[host];
        (machine.paused, machine.machine_paused, machine.pause) = (false, false, 0);
        machine.clock.set_state(ClockState::Running, real);
        killed
    }

    pub(super) fn input(&mut self, host: usize, input: Input) {
        let machine = &mut self.hosts[host];
        let Some(process) = &mut machine.process else { return };
        if process.fatal {
            return;
        }
        if !machine.paused {
            return self.handle_input(host, input);
        }
        if matches!(input, Input::Datagram(..)) {
            if process.queued_datagrams >= SOCKET_CAPACITY {
                self.stats.count("socket overruns");
                return;
            }
            process.queued_datagrams += 1;
        }
        process.queued_inputs.push_back(input);
    }

    /// Handles one input on the host's agent.
    pub(super) fn handle_input(&mut self, host: usize, input: Input) {
        match input {
            Input::Datagram(from, bytes) => {
                self.with_cluster(host, |cluster, now| handle_datagram(cluster, from, &bytes, now));
            }
            Input::Frame(from, bytes) => self.with_cluster(host, |cluster, now| {
                cluster.handle_control(from, &bytes, now).unwrap();
            }),
            Input::Persisted(ticket) => self.with_cluster(host, |cluster, now| cluster.handle_persisted(ticket, now)),
            Input::Generation(generation) => self.with_cluster(host, |cluster, now| {
                cluster.handle_generation(generation, now);
            }),
            Input::Seeds => {
                let seeds = (0..self.seeds).map(|i| (format!("n{}:8559", i + 1), vec![address(i)])).collect();
                self.with_cluster(host, |cluster, now| cluster.handle_seeds(seeds, now));
                self.later(host, SEED_RESOLVE_INTERVAL, Input::Seeds);
            }
            Input::Notification(notification) => self.handle_notification(host, notification),
            Input::RunEnded(run) => self.handle_run_ended(host, run),
            Input::CheckForWork => self.poll_for_work(host),
            Input::TransferTimeout => self.handle_transfer_timeout(host),
            Input::Call(call) => self.handle_call(host, call),
        }
    }

    /// Schedules an input for the host's current process.
    pub(super) fn later(&mut self, host: usize, delay: u64, input: Input) {
        if let Some(process) = &self.hosts[host].process {
            let life = process.life;
            self.after(delay, SimEvent::Input { host, life, input });
        }
    }

    pub(super) fn wake(&mut self, host: usize) {
        let real = self.real();
        if !self.hosts[host].is_up() {
            return;
        }
        let now = self.hosts[host].now(real);
        let Some(process) = &mut self.hosts[host].process else { return };
        process.wake_at = None;
        let life = process.life;
        if process.cluster.poll_timeout().is_none_or(|(at, _)| at > now.mono) {
            self.schedule_wake(host);
            return;
        }
        self.with_cluster(host, Cluster::handle_timeout);
        let Some(process) = &self.hosts[host].process else { return };
        match process.cluster.poll_timeout() {
            Some((at, reason)) if at <= now.mono => self.check_fact(&Fact::PastDeadline { life, reason }),
            Some(_) | None => self.check_fact(&Fact::FutureDeadline { life }),
        }
    }

    pub(super) fn schedule_wake(&mut self, host: usize) {
        let real = self.real();
        let machine = &mut self.hosts[host];
        let Some(process) = &mut machine.process else { return };
        let at = process.cluster.poll_timeout().map(|(mono, _)| machine.clock.real_at(mono, real));
        // An early wakeup is harmless, because the process then requests the next one.
        if process.wake_at.is_none_or(|scheduled_at| scheduled_at < real || at.is_some_and(|at| at < scheduled_at)) {
            process.wake_at = at;
            let addr = machine.addr;
            self.net.wake(addr, at.map(Duration::from_micros));
        }
    }

    /// Calls a host's core and handles its outputs.
    pub(super) fn with_cluster(&mut self, host: usize, call: impl FnOnce(&mut Cluster, Now)) {
        let now = self.hosts[host].now(self.real());
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.fatal {
            return;
        }
        let life = process.life;
        call(&mut process.cluster, now);
        loop {
            let Some(process) = &mut self.hosts[host].process else { return };
            let Some(output) = process.cluster.poll_output() else { break };
            self.check_fact(&Fact::Output { life });
            self.handle_output(host, output);
        }
        let Some(process) = &mut self.hosts[host].process else { return };
        let epoch = process.cluster.view().epoch;
        if let Some(generation) = process.cluster.take_pending_generation() {
            self.stats.count("generations adopted");
            let delay = self.rng.range(200, self.scenario.fsync);
            self.after(delay, SimEvent::GenerationDone { host, life, generation });
        }
        self.check_fact(&Fact::HighestEpoch { life, epoch });
        self.refresh_death_notification(host);
        let Some(process) = &self.hosts[host].process else { return };
        if process.cluster.has_left() {
            self.stats.count("goodbyes");
            self.kill(host);
            let restart_delay = self.rng.exponential(1_500 * MS);
            self.after(restart_delay, SimEvent::Start { host });
            return;
        }
        self.schedule_wake(host);
    }

    fn refresh_death_notification(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        let Some(process) = &mut machine.process else { return };
        let index = process.cluster.view().index;
        if process.view_index != index {
            process.view_index = index;
            let notification = process.cluster.death_notification();
            let life = process.life;
            if let Some(guardian) = machine.guardians.iter_mut().find(|g| g.life == life) {
                guardian.death_notification = notification;
            }
        }
    }

    fn handle_output(&mut self, host: usize, output: Output) {
        let Some(process_id) = self.hosts[host].process_id(host) else { return };
        match output {
            Output::Transmit { to, plaintext } => self.transmit(host, process_id, to, plaintext),
            Output::Persist { ticket, changes } => self.persist(host, process_id, ticket, changes),
            Output::Event(event) => self.handle_core_event(host, process_id, &event),
            // Only the `leadership` scenarios have large values.
            Output::Fetch { .. } | Output::DropBlob { .. } | Output::QueryWitness { .. } => {}
        }
    }

    fn transmit(&mut self, host: usize, process_id: ProcessId, to: SocketAddr, plain: Vec<u8>) {
        if plain[0] == KIND_RENEWAL {
            let renewal: Renewal = codec::decode_datagram(&plain[1..]).unwrap();
            self.trace(|| format!("n{} -> {to}: {renewal:?}", host + 1));
            self.stats.count("short renewals");
            if self.requires_quorum() {
                self.record_leader(host, process_id, renewal.epoch);
            }
        } else if plain[0] == KIND_CONTROL {
            let message: Message = codec::decode_frame(&plain[1..]).unwrap();
            self.trace(|| format!("n{} -> {to}: {}", host + 1, without_padding(&message.body)));
            if self.requires_quorum() {
                self.record_sent_message(host, process_id, &message);
            }
            let data = matches!(message.body, Body::Write { .. } | Body::Values { .. });
            if data && !self.stopped_faults && self.rng.percent(self.scenario.write_loss) {
                return;
            }
        }
        if self.corrupt > 0 && self.rng.percent(self.corrupt) {
            // The receiver cannot decrypt it.
            self.stats.count("corrupted messages");
            return;
        }
        let Some(target) = host_of(to).filter(|t| *t < self.hosts.len()) else { return };
        let protocol = if plain.len() > PLAINTEXT_MAX { Protocol::Tcp } else { Protocol::Udp };
        if self.blocked.contains(&(host, target, protocol)) {
            return;
        }
        if protocol == Protocol::Tcp {
            self.stats.count("frames");
            let delay = self.rng.range(MS, 15 * MS);
            self.after(delay, SimEvent::Frame { from: host, to: target, bytes: plain[1..].to_vec() });
            return;
        }
        self.net.send(address(host), to, plain);
    }

    /// Reports a sent message to the checkers.
    fn record_sent_message(&mut self, host: usize, process_id: ProcessId, message: &Message) {
        match &message.body {
            Body::Write { epoch, seq, entries } => {
                let stamp = WriteVersion { epoch: *epoch, seq: *seq };
                for Put { key, value } in entries {
                    self.check_fact(&Fact::RegisterWritten { key, stamp, value: value.as_ref() });
                    if key == VOTERS_KEY && self.sent_voters.insert(stamp) {
                        self.record_sent_voters(stamp, value.as_ref().and_then(Value::inline).unwrap_or_default());
                    }
                }
                self.record_leader(host, process_id, *epoch);
            }
            Body::Renew { epoch, .. } => self.record_leader(host, process_id, *epoch),
            Body::Grant { epoch, .. } | Body::Ack { epoch, .. } => {
                self.check_fact(&Fact::VoterResponded { disk: process_id.disk, epoch: *epoch });
            }
            _ => {}
        }
    }

    fn record_sent_voters(&mut self, stamp: WriteVersion, value: &[u8]) {
        let Ok(voters) = codec::decode_frame(value) else { return };
        let mut on_disk = self.lost.clone();
        on_disk.extend(self.hosts.iter().filter_map(|h| {
            let (stamp, _) = registers::voters(&h.disk.durable)?;
            Some((Voter { id: h.id.clone(), instance: h.disk.durable.instance }, stamp))
        }));
        self.trace(|| format!("voters {stamp}: {voters:?}"));
        self.stats.count("voter sets");
        self.check_fact(&Fact::VotersSent { stamp, voters: &voters, on_disk: &on_disk });
    }

    fn record_leader(&mut self, host: usize, process_id: ProcessId, epoch: Epoch) {
        self.check_fact(&Fact::Leads { epoch, who: process_id });
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.leader_epoch == Some(epoch) {
            return;
        }
        process.leader_epoch = Some(epoch);
        // A majority has granted the new epoch, so no agent may act under an older one.
        let mut open = self.open_windows(host);
        if !self.is_exempt(host) {
            open.push((epoch, process_id));
        }
        self.check_fact(&Fact::Windows { open: &open });
    }

    fn persist(&mut self, host: usize, process_id: ProcessId, ticket: Ticket, changes: Vec<Change>) {
        let delay = self.rng.range(200, self.scenario.fsync);
        let real = self.real();
        let done = self.hosts[host].disk.queue(ticket, changes, delay, real);
        self.at(done, SimEvent::DiskDone { host, life: process_id.life, ticket });
    }

    pub(super) fn disk_done(&mut self, host: usize, life: u32, ticket: Ticket) {
        if !self.is_process_alive(host, life) {
            return;
        }
        let completed = self.hosts[host].disk.complete();
        assert_eq!(completed, Some(ticket), "the simulated disk completes in order");
        self.read_disk(host);
        self.input(host, Input::Persisted(ticket));
    }

    pub(super) fn read_disk(&mut self, host: usize) {
        let disk = &self.hosts[host].disk;
        let promised = disk.durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let (number, cluster) = (disk.number, disk.durable.cluster);
        self.check_fact(&Fact::OnDisk { disk: number, promised });
        if let Some(cluster) = cluster {
            self.check_fact(&Fact::Formed { cluster });
            let real = self.real();
            self.joined.entry(self.hosts[host].disk.durable.instance).or_insert(real);
        }
    }
}

fn handle_datagram(cluster: &mut Cluster, from: SocketAddr, plain: &[u8], now: Now) {
    match plain[0] {
        KIND_CONTROL => cluster.handle_control(from, &plain[1..], now).unwrap(),
        // A voter drops the renewal if it has since restarted or promised a later epoch.
        KIND_RENEWAL => drop(cluster.handle_renewal(from, &plain[1..], now)),
        _ => {
            let _ = cluster.handle_gossip(from, &plain[1..], now);
        }
    }
}

fn without_padding(body: &Body) -> String {
    let text = format!("{body:?}");
    text.split_once(", padding").map_or(text.as_str(), |(head, _)| head).to_owned()
}
