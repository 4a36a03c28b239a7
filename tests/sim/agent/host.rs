//! One machine and its agent. The cluster and the coordinator run on separate threads, so messages between them are
//! slightly delayed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use quorate_core::attempt::SavedPlans;
use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::settings::{LeadershipMode, Profile};
use quorate_core::cluster::{self, Cluster, Durable, Event, Lease, Now, leadership, version};
use quorate_core::commit::{CommitQueue, FinishedOperation, Freshness, ProposeError};
use quorate_core::coordinator::{
    self, CallId, ChangeError, ChangeResponse, Coordinator, Mode, Output, PendingWork, RecoveredData, Snapshot, Time,
};
use quorate_core::definition::ResponseInfo;
use quorate_core::definition::spec::Executor as Capacity;
use quorate_core::definition::{Data, Query};
use quorate_core::delegation::DelegationTiming;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::records::Values;
use quorate_core::task::{self, RunId, SchedulerSettings};
use quorate_proto::identity::{AgentRole, Versions};
use quorate_proto::message::{Entry, INLINE_MAX, Put, Value};
use quorate_proto::seal::{KIND_CONTROL, KIND_RENEWAL, PLAINTEXT_MAX};
use quorate_proto::{BlobHash, BootNonce, Epoch, Generation, Identity, Instance, MemberId};

use super::events::ReportedEvents;
use super::executor::Executor;
use super::exit_reports::ExitReports;
use super::health::Defect;
use super::probes::Probes;
use super::revisions::SiteFiles;
use super::runs::{Attempt, Guardian};
use super::scenario::{self, MS, SECOND};
use super::sites::SourceStatus;
use super::world::{ProcessId, World};
use crate::leadership::clock::{HostClock, SimTime};
use crate::leadership::disk::Disk;
use crate::leadership::rng::Rng;
use quorate_core::cluster::DiskFault;

/// An action that a process executes.
pub(super) type Input = Box<dyn FnOnce(&mut World)>;
/// A callback that handles a result.
pub(super) type Callback<T> = Box<dyn FnOnce(&mut World, T)>;

pub(super) struct Host {
    pub(super) id: MemberId,
    pub(super) clock: HostClock,
    pub(super) disk: Disk,
    generation: Generation,
    pub(super) has_extra_task: bool,
    pub(super) edition: usize,
    pub(super) site: SiteFiles,
    /// The earliest time at which the host's agent starts.
    pub(super) down_until: SimTime,
    /// Whether the host's agent is unable to decrypt the stored data.
    pub(super) lacks_key: bool,
    /// The success records that dead agents' guardians will write to this disk, and those already written.
    pub(super) pending_successes: Vec<(ProcessId, cluster::RunSuccess)>,
    pub(super) stored_successes: Vec<cluster::RunSuccess>,
    /// Whether the agent next starts with an empty disk.
    pub(super) is_replaced: bool,
    /// How far ahead the host's wall clock is.
    pub(super) wall_error: SignedDuration,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) life: ProcessId,
    pub(super) boot: BootNonce,
    pub(super) cluster: Cluster,
    commits: CommitQueue<Callback<Result<(), ProposeError>>, Callback<Values>>,
    pub(super) coordinator: Coordinator,
    /// The lease and tasks that the event loop last published.
    pub(super) lease: Option<Lease>,
    pub(super) snapshot: Option<Arc<Snapshot>>,
    pub(super) reported: ReportedEvents,
    pub(super) guardian: Guardian,
    pub(super) attempts: BTreeMap<RunId, Attempt>,
    pub(super) executor: Executor,
    pub(super) exit_reports: ExitReports,
    pub(super) probes: Probes,
    pub(super) saved_plans: SavedPlans,
    /// The tasks with a state request in progress, and that request's number.
    pub(super) state_locks: BTreeMap<String, u64>,
    pub(super) is_watching: bool,
    pub(super) source_status: SourceStatus,
    pub(super) pending_requests: BTreeMap<CallId, Callback<Result<ChangeResponse, ChangeError>>>,
    pending_calls: BTreeMap<CallId, Callback<Reply>>,
    /// The inputs queued while the process is stopped.
    pub(super) queued_while_stopped: Option<Vec<Input>>,
    view_index: u64,
    /// The arrival times of the last messages to and from the event loop.
    queues: [SimTime; 2],
    /// The earliest scheduled wakeups of the cluster and the coordinator.
    wakeups: [Option<SimTime>; 2],
}

const LOOP: usize = 0;
const GOSSIP: usize = 1;

pub(super) fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(host + 1).unwrap()], 8559))
}

fn host_of(address: SocketAddr) -> usize {
    let SocketAddr::V4(address) = address else { panic!("{address} is no host") };
    usize::from(address.ip().octets()[3]) - 1
}

impl Host {
    pub(super) fn new(host: usize, rng: &mut Rng) -> Self {
        Self::with_id(host, &format!("n{}", host + 1), rng)
    }

    pub(super) fn with_id(host: usize, id: &str, rng: &mut Rng) -> Self {
        let id = MemberId::new(id).unwrap();
        let number = u8::try_from(host + 1).unwrap();
        Self {
            clock: HostClock::new(1.0 + 0.0009 * rng.signed_unit(), Duration::from_millis(rng.range(0, 5_000_000))),
            disk: Disk::new(number.into(), Durable::fresh(id.clone(), Instance([number; 16]))),
            id,
            generation: Generation(0),
            has_extra_task: false,
            edition: 0,
            site: SiteFiles::of(0),
            down_until: 0,
            lacks_key: false,
            pending_successes: Vec::new(),
            stored_successes: Vec::new(),
            is_replaced: false,
            wall_error: SignedDuration::ZERO,
            process: None,
        }
    }
}

impl World {
    pub(super) fn process(&mut self, life: ProcessId) -> Option<&mut Process> {
        self.hosts[life.host].process.as_mut().filter(|process| process.life == life)
    }

    pub(super) fn life_of(&self, host: usize) -> Option<ProcessId> {
        self.hosts[host].process.as_ref().map(|process| process.life)
    }

    pub(super) fn life_of_member(&self, id: &MemberId) -> Option<ProcessId> {
        self.life_of(self.hosts.iter().position(|host| host.id == *id)?)
    }

    /// Returns the process with a valid lease. A machine whose clocks were frozen may still hold an older lease.
    pub(super) fn leader(&self) -> Option<ProcessId> {
        let leaders = self.hosts.iter().filter_map(|host| {
            let process = host.process.as_ref().filter(|process| self.blips.paused != Some(process.life.host))?;
            let lease = process.lease.filter(|lease| lease.is_live(Duration::ZERO, host.clock.now(self.now)))?;
            Some((lease.epoch(), process.life))
        });
        leaders.max_by_key(|(epoch, _)| *epoch).map(|(_, life)| life)
    }

    pub(super) fn start(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            return;
        }
        if self.now < self.hosts[host].down_until {
            return self.after(self.hosts[host].down_until - self.now, move |world| world.start(host));
        }
        let life = ProcessId { host, number: u32::try_from(self.number()).unwrap() };
        let (time, agents, timing) = (self.time(host), self.hosts.len(), Profile::Local.timing());
        let (seeds, boot) = ([self.rng.seed32(), self.rng.seed32()], BootNonce(u128::from(life.number).to_le_bytes()));
        let machine = &mut self.hosts[host];
        if std::mem::take(&mut machine.is_replaced) {
            machine.disk = Disk::new(life.number, Durable::fresh(machine.id.clone(), Instance(boot.0)));
            machine.stored_successes.clear();
            self.site.record_new_machine(machine.site);
        }
        machine.generation = Generation(machine.generation.0 + 1);
        let identity = Identity {
            id: machine.id.clone(),
            instance: machine.disk.durable.instance,
            generation: machine.generation,
            bump: 0,
            gossip_addr: address(host),
            api_addr: address(host),
            address: String::new(),
            versions: Versions::SUPPORTED,
            software: (0, 2, 0),
            role: AgentRole::Agent,
        };
        let delegation = DelegationTiming::from_lease_timing(&timing.lease);
        let settings = cluster::Settings {
            name: "sim".to_owned(),
            expect: u16::try_from(self.scenario.agents).unwrap(),
            seeds: (0..agents).map(|other| address(other).to_string()).collect(),
            mode: LeadershipMode::Quorum,
            timing,
            max_voters: 5,
            replace_after: Duration::from_mins(5),
            contacts: Vec::new(),
            bootstraps_paused: self.restores.lost_cluster.is_some(),
            role: AgentRole::Agent,
            consul_witness: self.scenario.agents == 2,
            version: version::NEWEST,
        };
        let rules = leadership::Rules::default();
        let cluster = Cluster::new(settings, machine.disk.open(), identity, boot, rules, seeds[0], time.now);
        let settings = coordinator::Settings {
            local_id: machine.id.clone(),
            mode: Mode::Daemon,
            clustered: agents > 1,
            is_witness: false,
            stores_terraform_state: !self.scenario.has_pushes(),
            tasks: SchedulerSettings::default(),
            executor: self.scenario.delegates.then(|| Capacity { labels: BTreeMap::new(), capacity: 2 }),
            delegation,
            machine: quorate_core::registry::LocalSettings::default(),
            rules: self.rules,
        };
        let (files, view) = (scenario::files(&self.scenario, self.module, machine), Arc::new(cluster.view().clone()));
        let mut coordinator = Coordinator::new(settings, files, view, seeds[1], time);
        coordinator.set_rollout_blocks(super::devices::blocks());
        machine.process = Some(Process {
            life,
            boot,
            probes: Probes::new(cluster.view(), self.scenario.delegates),
            cluster,
            commits: CommitQueue::new(self.rules),
            snapshot: coordinator.snapshot().cloned(),
            coordinator,
            lease: None,
            reported: ReportedEvents::default(),
            guardian: Guardian::default(),
            attempts: BTreeMap::new(),
            executor: Executor::new(delegation),
            exit_reports: ExitReports::default(),
            saved_plans: SavedPlans::default(),
            state_locks: BTreeMap::new(),
            is_watching: false,
            source_status: SourceStatus::default(),
            pending_requests: BTreeMap::new(),
            pending_calls: BTreeMap::new(),
            queued_while_stopped: None,
            view_index: 0,
            queues: [0; 2],
            wakeups: [None; 2],
        });
        self.trace(|| format!("n{} starts", host + 1));
        self.read_successes(life);
        self.report_files_periodically(life);
        self.resolve_seeds(life);
        if self.scenario.delegates {
            self.poll_leader(life);
        }
        if self.scenario.loses_states() {
            self.deliver_leftover_states(life);
        }
        if self.scenario.has_outages() {
            self.start_probes(life);
        }
    }

    fn resolve_seeds(&mut self, life: ProcessId) {
        let seeds = (0..self.hosts.len()).map(|host| (address(host).to_string(), vec![address(host)])).collect();
        self.with_cluster(life, |cluster, now| cluster.handle_seeds(seeds, now));
        self.deliver_after(life, 5 * SECOND, move |world| world.resolve_seeds(life));
    }

    pub(super) fn deliver(&mut self, life: ProcessId, input: Input) {
        match self.process(life).map(|process| &mut process.queued_while_stopped) {
            Some(Some(waiting)) => waiting.push(input),
            Some(None) => input(self),
            None => {}
        }
    }

    /// Sends an input to the other thread, in FIFO order.
    fn send_to_thread(&mut self, life: ProcessId, to: usize, input: impl FnOnce(&mut Self) + 'static) {
        let delay = self.rng.range(0, 400);
        self.send_to_thread_after(life, to, delay, input);
    }

    fn send_to_thread_after(
        &mut self,
        life: ProcessId,
        to: usize,
        delay: SimTime,
        input: impl FnOnce(&mut Self) + 'static,
    ) {
        let (now, Some(process)) = (self.now, self.process(life)) else { return };
        process.queues[to] = process.queues[to].max(now + delay);
        let delay = process.queues[to] - now;
        self.deliver_after(life, delay, input);
    }

    /// Schedules the next timeout of a thread, unless an earlier one is scheduled.
    fn schedule_wakeup(&mut self, life: ProcessId, thread: usize, at: Option<Duration>) {
        let now = self.now;
        let Some(at) = at.and_then(|at| self.hosts[life.host].clock.real_at(at, now).max(now).checked_add(20)) else {
            return;
        };
        let Some(process) =
            self.process(life).filter(|it| it.wakeups[thread].is_none_or(|scheduled_at| at < scheduled_at))
        else {
            return;
        };
        process.wakeups[thread] = Some(at);
        self.deliver_after(life, at - now, move |world| {
            if world
                .process(life)
                .and_then(|it| it.wakeups[thread].take_if(|scheduled_at| *scheduled_at == at))
                .is_none()
            {
                return;
            }
            if thread == GOSSIP {
                world.with_cluster(life, Cluster::handle_timeout);
            } else {
                world.with_coordinator(life, Coordinator::handle_timeout);
            }
        });
    }

    // The gossip thread.

    pub(super) fn with_cluster(&mut self, life: ProcessId, call: impl FnOnce(&mut Cluster, Now)) {
        let now = self.hosts[life.host].clock.now(self.now);
        let Some(process) = self.process(life) else { return };
        call(&mut process.cluster, now);
        self.drain_cluster(life, now);
    }

    fn drain_cluster(&mut self, life: ProcessId, now: Now) {
        loop {
            let Some(process) = self.process(life) else { return };
            if let Some(output) = process.cluster.poll_output() {
                self.handle_cluster_output(life, output);
            } else if !process.commits.advance(&mut process.cluster, now) {
                break;
            }
        }
        self.publish_view(life);
        while let Some(finished) = self.process(life).and_then(|process| process.commits.poll_finished()) {
            let delay = self.rng.range(0, 400);
            match finished {
                FinishedOperation::Write(then, outcome) => {
                    self.deliver_after(life, delay, move |world| then(world, outcome));
                }
                FinishedOperation::Read(then, registers) => {
                    let values =
                        registers.into_iter().filter_map(|(key, _, value)| Some((key, self.load(life, value)?)));
                    let values: Values = values.collect();
                    self.deliver_after(life, delay, move |world| then(world, values));
                }
            }
        }
        let Some(process) = self.process(life) else { return };
        let (adopted, timeout) =
            (process.cluster.take_pending_generation(), process.cluster.poll_timeout().map(|(at, _)| at));
        if process.cluster.has_left() {
            self.stats.count("goodbyes");
            return self.kill(life.host, false);
        }
        if let Some(generation) = adopted {
            self.hosts[life.host].generation = generation;
            self.deliver_after(life, MS, move |world| {
                world.with_cluster(life, |it, now| it.handle_generation(generation, now));
            });
        }
        self.schedule_wakeup(life, GOSSIP, timeout);
    }

    /// Returns a value's contents, if this disk has them.
    pub(super) fn load(&self, life: ProcessId, value: Value) -> Option<Vec<u8>> {
        match value {
            Value::Inline(bytes) => Some(bytes.to_vec()),
            Value::Blob { hash, .. } => {
                self.hosts[life.host].disk.durable.blobs.get(&hash).map(|hash| self.contents[hash].clone())
            }
        }
    }

    fn publish_view(&mut self, life: ProcessId) {
        let Some(process) = self.process(life).filter(|it| it.view_index != it.cluster.view().index) else { return };
        let view = Arc::new(process.cluster.view().clone());
        process.view_index = view.index;
        process.guardian.death_notification = process.cluster.death_notification();
        process.guardian.runs_ended = process.cluster.runs_ended_message();
        let live_members =
            view.members.iter().filter(|it| matches!(it.state, MemberState::Alive | MemberState::Suspect));
        let members =
            live_members.map(|it| task::MemberInput { id: it.id.to_string(), ..task::MemberInput::default() });
        let members: Option<Vec<_>> = self.scenario.is_operated().then(|| members.collect());
        if self.scenario.has_outages() {
            self.update_verdict(life);
        }
        self.send_to_thread(life, LOOP, move |world| {
            world.with_coordinator(life, |it, time| it.handle_view(view, members.as_deref(), time));
        });
    }

    fn handle_cluster_output(&mut self, life: ProcessId, output: cluster::Output) {
        let host = life.host;
        // Storing a large value syncs its file and its directory.
        let fetch_time = 5 * MS + 2 * self.hosts[host].disk.extra_latency;
        match output {
            cluster::Output::Transmit { to, plaintext } => self.transmit(host, to, plaintext),
            cluster::Output::Persist { ticket, changes } => {
                let (now, delay) = (self.now, self.rng.range(200, 4 * MS));
                let delay = self.hosts[host].disk.queue(ticket, changes, delay, now) - now;
                self.after(delay, move |world| {
                    if world.process(life).is_some() {
                        assert_eq!(world.hosts[host].disk.complete(), Some(ticket));
                        world.deliver_after(life, 0, move |it| {
                            it.with_cluster(life, |it, now| it.handle_persisted(ticket, now));
                        });
                    }
                });
            }
            cluster::Output::Fetch { hash, from, .. } => self.deliver_after(life, fetch_time, move |world| {
                let is_connected = world.is_connected(host, host_of(from)) && world.life_of(host_of(from)).is_some();
                if is_connected && world.hosts[host_of(from)].disk.durable.blobs.contains(&hash) {
                    world.store_blob(life, hash);
                } else {
                    world.with_cluster(life, |cluster, now| cluster.handle_blob_failed(hash, from, is_connected, now));
                }
            }),
            cluster::Output::DropBlob { hash } => drop(self.hosts[host].disk.durable.blobs.remove(&hash)),
            cluster::Output::QueryWitness { id, request } => self.query_witness(life, id, request),
            cluster::Output::Event(event) => self.handle_event(life, event),
        }
    }

    fn store_blob(&mut self, life: ProcessId, hash: BlobHash) {
        self.hosts[life.host].disk.durable.blobs.insert(hash);
        self.with_cluster(life, |cluster, now| cluster.handle_blob(hash, now));
    }

    pub(super) fn transmit(&mut self, host: usize, to: SocketAddr, plain: Vec<u8>) {
        let (from, is_frame) = (address(host), plain.len() > PLAINTEXT_MAX);
        let Some(to) = self.life_of(host_of(to)) else { return };
        let receive = move |world: &mut Self| {
            world.with_cluster(to, |cluster, now| match plain[0] {
                KIND_CONTROL => cluster.handle_control(from, &plain[1..], now).unwrap(),
                KIND_RENEWAL => drop(cluster.handle_renewal(from, &plain[1..], now)),
                _ => drop(cluster.handle_gossip(from, &plain[1..], now)),
            });
        };
        if is_frame {
            self.send(host, to, receive);
        } else if !self.cuts.contains(&(host, to.host)) && self.rng.index(500) > 0 {
            let delay = self.rng.range(150, 2 * MS);
            self.deliver_after(to, delay, receive);
        }
    }

    fn handle_event(&mut self, life: ProcessId, event: Event) {
        if !matches!(event, Event::LeaseExtended(_) | Event::Committed(_)) {
            self.trace(|| format!("n{} {event:?}", life.host + 1));
        }
        let Some(process) = self.process(life) else { return };
        match &event {
            Event::DiskFailed(fault) => process.probes.disk_fault = Some(fault.clone()),
            Event::DiskRecovered(_) => process.probes.disk_fault = None,
            _ => {}
        }
        match event {
            Event::Committed(id) => process.commits.handle_outcome(id, Ok(())),
            Event::OutcomeUnknown(id) => process.commits.handle_outcome(id, Err(ProposeError::OutcomeUnknown)),
            Event::Fatal { text } => self.fail("fatal", text),
            Event::LeaseGained(lease) => {
                let (released, past_leaders) =
                    (process.cluster.released_epochs().clone(), process.cluster.past_leaders().clone());
                process.view_index = 0;
                self.stats.count("leaders");
                self.publish_view(life);
                self.send_to_thread(life, LOOP, move |world| {
                    world.with_coordinator(life, |it, time| it.handle_lease(lease, released, past_leaders, time));
                });
            }
            event @ Event::MemberChanged(_) => self.send_to_thread_after(life, LOOP, 0, move |world| {
                world.with_coordinator(life, |it, time| it.handle_event(&event, time));
            }),
            event => self.send_to_thread(life, LOOP, move |world| {
                world.with_coordinator(life, |it, time| it.handle_event(&event, time));
            }),
        }
    }

    /// Writes through the commit queue. Large values go to the disk first.
    pub(super) fn propose(
        &mut self,
        life: ProcessId,
        epoch: Epoch,
        entries: Vec<Entry>,
        then: Callback<Result<(), ProposeError>>,
    ) {
        let put = |Entry { key, value }| {
            let value = value.map(|bytes: Vec<u8>| {
                if bytes.len() <= INLINE_MAX {
                    return Value::from(bytes);
                }
                let (hash, len) = (BlobHash(*blake3::hash(&bytes).as_bytes()), u32::try_from(bytes.len()).unwrap());
                self.contents.insert(hash, bytes);
                Value::Blob { hash, len }
            });
            Put { key, value }
        };
        let puts: Vec<Put> = entries.into_iter().map(put).collect();
        self.send_to_thread(life, GOSSIP, move |world| {
            let (keys, Some(process)) = (puts.iter().map(|put| put.key.clone()).collect(), world.process(life)) else {
                return;
            };
            let write_id = process.commits.write(epoch, keys, BTreeMap::new(), then);
            let blobs: Vec<BlobHash> = puts.iter().filter_map(|put| Some(put.value.as_ref()?.blob()?.0)).collect();
            let is_full = matches!(process.probes.disk_fault, Some(DiskFault::Full(_)));
            // The other scenarios have recorded seeds, in which a leader always stores its blobs.
            let can_fail = world.scenario.has_apply_faults() && !blobs.is_empty();
            let error = (can_fail && is_full).then(|| match world.scenario.defect {
                Some(Defect::FullDiskIsFinal) => ProposeError::Rejected("it is full".to_owned()),
                _ => ProposeError::DiskFull("it is full".to_owned()),
            });
            let stall = world.hosts[life.host].disk.busy_until.saturating_sub(world.now);
            let delay = if blobs.is_empty() { 0 } else { 6 * MS } + if can_fail && !is_full { stall } else { 0 };
            world.deliver_after(life, delay, move |world| {
                for hash in blobs.into_iter().filter(|_| error.is_none()) {
                    world.store_blob(life, hash);
                }
                if let Some(process) = world.process(life) {
                    process.commits.handle_prepared(write_id, error.map_or(Ok(puts), Err));
                }
                world.with_cluster(life, |_, _| {});
            });
        });
    }

    pub(super) fn read(&mut self, life: ProcessId, prefix: String, then: Callback<Values>) {
        self.send_to_thread(life, GOSSIP, move |world| {
            if let Some(process) = world.process(life) {
                process.commits.read(prefix, Freshness::AfterWrites, then);
            }
            world.with_cluster(life, |_, _| {});
        });
    }

    // The event loop.

    pub(super) fn request(
        &mut self,
        life: ProcessId,
        request: coordinator::Request,
        then: Callback<Result<ChangeResponse, ChangeError>>,
    ) {
        self.count_inspection(life, &request);
        let id = self.call_id();
        if let Some(process) = self.process(life) {
            process.pending_requests.insert(id, then);
            self.with_coordinator(life, |coordinator, time| coordinator.handle_request(id, request, time));
        }
    }

    pub(super) fn call(&mut self, life: ProcessId, call: Call, then: Callback<Reply>) {
        let id = self.call_id();
        if let Some(process) = self.process(life) {
            process.pending_calls.insert(id, then);
            self.with_coordinator(life, |coordinator, time| coordinator.handle_call(id, call, time));
        }
    }

    fn set_watching(&mut self, life: ProcessId, watches: bool) {
        let Some(process) = self.process(life) else { return };
        if !std::mem::replace(&mut process.is_watching, watches) {
            process.source_status = SourceStatus::default();
            self.notify_watch(life);
        }
    }

    fn refresh(&mut self, life: ProcessId, queries: BTreeSet<Query>, requested_at: Duration) {
        if self.scenario.has_per_service() {
            return self.refresh_per_service_watches(life, queries, requested_at);
        }
        if !self.scenario.has_pools() {
            return self.refresh_instances(life, requested_at);
        }
        for query in queries {
            self.read_source(life, query, Some(requested_at));
        }
    }

    /// Delivers the current Consul value to a leader.
    pub(super) fn notify_watch(&mut self, life: ProcessId) {
        if self.scenario.has_pools() {
            return self.notify_site_watches(life);
        }
        if self.scenario.has_per_service() {
            return self.notify_per_service_watches(life);
        }
        let delay = self.rng.range(MS, 20 * MS);
        self.deliver_after(life, delay, move |world| {
            let data = Arc::new(Data::Kv([("k".to_owned(), world.consul.to_string())].into()));
            let (is_disconnected, is_down) =
                (world.outages.disconnected.contains(&life.host), world.now < world.consul_down_until);
            if !is_disconnected && world.process(life).is_some_and(|process| process.is_watching) {
                let faults = is_down.then(|| (scenario::query(), "Consul does not answer".to_owned()));
                world.with_coordinator(life, |it, time| {
                    it.handle_faults(
                        faults
                            .into_iter()
                            .map(|(query, reason)| (query, quorate_core::definition::QueryFault::new(reason)))
                            .collect(),
                        time,
                    );
                });
                if is_down {
                    return;
                }
                world.with_coordinator(life, |it, time| {
                    it.handle_data([(scenario::query(), data, ResponseInfo::default())], time);
                });
                let has_devices = world.scenario.has_devices();
                if world.scenario.has_waits() {
                    let data = Arc::new(world.waits.data());
                    world.with_coordinator(life, |it, time| {
                        it.handle_data([(scenario::services_query(), data, ResponseInfo::default())], time);
                    });
                } else if world.scenario.has_guarded() || world.scenario.is_unattended() || has_devices {
                    let data = Arc::new(if has_devices { world.devices.data() } else { world.guarded.data() });
                    let info = world.guarded.info.clone();
                    let query = world.guarded.other_query.clone().unwrap_or_else(scenario::services_query);
                    world.with_coordinator(life, |it, time| {
                        it.handle_data([(query, data, info)], time);
                    });
                }
            }
        });
    }

    pub(super) fn with_coordinator(&mut self, life: ProcessId, call: impl FnOnce(&mut Coordinator, Time)) {
        let time = self.time(life.host);
        let Some(process) = self.process(life) else { return };
        call(&mut process.coordinator, time);
        while let Some(process) = self.process(life) {
            let load = || PendingWork {
                has_unreplicated_logs: false,
                has_delegated_runs: !process.executor.runs.is_empty(),
                has_undelivered_states: !process.exit_reports.exits.runs_with_pending_delivery().is_empty(),
            };
            let Some(output) = process.coordinator.poll_output(load) else {
                let timeout = process.coordinator.poll_timeout();
                if let Some(task) = process.coordinator.find_outdated_choice().cloned() {
                    self.fail(
                        "outdated choice",
                        format!("choosing the instances of {task} again gives another result"),
                    );
                }
                self.check_reported_events(life);
                if self.scenario.has_site() {
                    self.check_site(life);
                }
                return self.schedule_wakeup(life, LOOP, timeout);
            };
            self.handle_coordinator_output(life, output);
        }
    }

    fn trace_output(&self, life: ProcessId, output: &Output) {
        self.trace(|| match output {
            Output::Propose(_, entries) => {
                let keys: Vec<_> = entries.iter().filter(|it| it.value.is_some()).map(|it| &it.key).collect();
                // With the hash, two traces are equal only if they have stored the same bytes.
                let hash = blake3::hash(format!("{entries:?}").as_bytes()).to_hex();
                let deletions = entries.len() - keys.len();
                format!("n{} writes {keys:?} and {deletions} deletions ({})", life.host + 1, &hash[..8])
            }
            Output::Run(start) | Output::Assign(start, _) => {
                format!("n{} starts {} {} {:?} {:?}", life.host + 1, start.task, start.run, start.trigger, start.tick)
            }
            Output::Lease(_) | Output::Publish | Output::Watch(_) | Output::AddWatches(_) => String::new(),
            other => format!("n{} {other:?}", life.host + 1),
        });
    }

    fn handle_coordinator_output(&mut self, life: ProcessId, output: Output) {
        self.trace_output(life, &output);
        match &output {
            Output::Run(start) => self.check_start(life, start, &self.hosts[life.host].id.clone()),
            Output::Assign(start, member) => self.check_start(life, start, member),
            Output::Propose(..) | Output::Recover(_) => self.check_data_readable(life),
            _ => {}
        }
        let Some(process) = self.process(life) else { return };
        match output {
            Output::Cluster(command) => {
                self.send_to_thread(life, GOSSIP, move |world| {
                    world.with_cluster(life, |cluster, now| command.apply(cluster, now));
                });
            }
            Output::Propose(epoch, entries) => {
                let written = entries.clone();
                let then = move |world: &mut Self, outcome: Result<(), ProposeError>| {
                    if outcome.is_ok() {
                        world.process(life).unwrap().reported.record_committed(written);
                    }
                    world.with_coordinator(life, |it, time| it.handle_write_outcome(epoch, outcome, time));
                };
                self.propose(life, epoch, entries, Box::new(then));
            }
            Output::Recover(epoch) => {
                let then = move |world: &mut Self, values: Values| {
                    if world.hosts[life.host].lacks_key {
                        world.stats.count("leaders without the key");
                        let unreadable = Err(quorate_core::coordinator::RecoverError("no key".to_owned()));
                        return world
                            .with_coordinator(life, |it, time| it.handle_recovered_data(epoch, unreadable, time));
                    }
                    world.check_restored(life, epoch, &values);
                    let mut stored = RecoveredData::decode(&values);
                    let requests =
                        stored.tasks.registry(world.process(life).unwrap().coordinator.registry()).scan_requests();
                    stored.module_scans = world.read_modules(life.host, requests);
                    stored.tasks_with_logs.extend(world.checks.tasks_with_logs.iter().cloned());
                    world.process(life).unwrap().reported.committed = values;
                    world.with_coordinator(life, |it, time| it.handle_recovered_data(epoch, Ok(stored), time));
                };
                self.read(life, String::new(), Box::new(then));
            }
            Output::Lease(lease) => {
                process.lease = lease;
                process.guardian.lease = lease.or(process.guardian.lease);
            }
            Output::Publish => {
                (process.snapshot, process.reported.has_published) = (process.coordinator.snapshot().cloned(), true);
                self.count_published_situations(life);
                self.check_published(life);
            }
            Output::Replay(recap) => self.check_recap(life, *recap),
            Output::Event(event) => self.check_event(life, *event),
            Output::MemberEvent(change) => {
                process.reported.record_member_change(change);
                self.stats.count("events about members");
            }
            Output::ReadStates(epoch, tasks) => self.read_states(life, epoch, tasks),
            Output::Refresh(queries, requested_at) => self.refresh(life, queries, requested_at),
            Output::CheckState(_) | Output::StopAwaiting(_) => panic!("no scenario causes {output:?}"),
            Output::ExpectNames(expected) => self.check_expected(&expected),
            Output::Watch(queries) => self.set_watching(life, !queries.is_empty()),
            Output::AddWatches(queries) if !process.is_watching => self.set_watching(life, !queries.is_empty()),
            Output::Response(id, result) => {
                let then = process.pending_requests.remove(&id).expect("a request gets one answer");
                self.after(100, move |world| then(world, result));
            }
            Output::Reply(id, reply) => {
                let then = process.pending_calls.remove(&id).expect("a call gets one reply");
                self.deliver_after(life, 100, move |world| then(world, reply));
            }
            Output::Run(start) => self.deliver_after(life, 100, move |world| world.execute(life, &start)),
            Output::Assign(start, member) => self.assign(life, *start, &member),
            Output::Cancel { run, reason, .. } => self.cancel(life, run, reason),
            Output::CancelRemote { member, run, reason, .. } => {
                self.cancel_on_member(life, &member, run, reason);
            }
            Output::StopRuns { epoch, .. } => {
                process.guardian.stopped_until = process.guardian.stopped_until.max(epoch);
                let delegated: Vec<RunId> = process.executor.runs.runs().collect();
                self.update_exits(life, |exits| exits.detach(|run| !delegated.contains(&run)));
            }
            Output::RequestRemoval(leader) => self.remove_voter(life, host_of(leader)),
            Output::StopExecuting(_) => process.executor.stop(),
            Output::RunEnded(report) => self.handle_run_report(life, &report),
            Output::Delegated { run, is_adopted: true, .. } => {
                self.stats.count("adoptions");
                self.check_adoption(life, run);
            }
            Output::DeleteLogs(_, task) => self.delete_logs(life, &task),
            Output::RunFound { .. } => self.stats.count("runs found interrupted"),
            _ => {}
        }
    }
}
