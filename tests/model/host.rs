//! One modeled agent: the production state machine with its disk, clock, driver and guardian.
//!
//! A step is a pure function of the agent and one input, so it is memoized (`memo`), and model states share agents.

use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::cluster::durable::Change;
use quorate_core::cluster::leadership::registers::VERSION_KEY;
use quorate_core::cluster::leadership::{Leadership, Output, Peer};
use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::output::{Event, Ticket, WriteId};
use quorate_core::cluster::version::NEWEST;
use quorate_core::cluster::{Durable, Now};
use quorate_proto::identity::AgentRole;
use quorate_proto::identity::Versions;
use quorate_proto::message::{
    Body, Commits, Entry, Header, Message, Process, VOTERS_KEY, Value, Voter, Voters, decode_voters,
};
use quorate_proto::{BootNonce, ClusterId, Epoch, Generation, Seq, WriteVersion, codec};

use crate::config::{Clocks, Config, FAST, SLOW, address, agent_at, instance, member, seed_name};
use crate::consul::PendingRequest;
use crate::guard::{Guardian, fence};
use crate::input::{Envelope, Fact, Input, Step, hash64};

/// The key that leaders write in models with data.
pub(crate) const KEY: &str = "k";

/// The prefix of a batch's second key, which ends with the value. Each batch thus updates one key and creates another.
const CREATED_PREFIX: &str = "created/";

/// The invariant that a witness never claims leadership.
pub(crate) const WITNESS: &str = "I-witness";

/// A write that the driver proposes.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) enum Write {
    Value(u8),
    RunStarts { epoch: Epoch },
    RunEnds { epoch: Epoch },
}

#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub(crate) id: usize,
    pub(crate) machine: Leadership,
    pub(crate) disk: Durable,
    pub(crate) pending: VecDeque<(Ticket, Vec<Change>)>,
    /// Both clocks, in milliseconds.
    pub(crate) clock: u64,
    step: u64,
    pub(crate) steps: u8,
    pub(crate) instance: u8,
    boot: u8,
    alive_mask: u8,
    instances: Vec<u8>,
    /// Whether the agent has yet to check its timers after its clock advanced.
    pub(crate) asleep: bool,
    /// The highest epoch that the agent responded for, regardless of what is on disk (I2).
    acknowledged_epoch: Epoch,
    /// The process that this agent granted a lease to, and the expiry on this agent's clock (R1).
    granted: Option<(Process, u64)>,
    pub(crate) writes: BTreeMap<WriteId, Write>,
    pub(crate) active: Option<Epoch>,
    pub(crate) is_transferring: bool,
    pub(crate) ended: bool,
    /// The epoch whose window is open at this moment.
    pub(crate) lease_epoch: Option<Epoch>,
    /// The earliest time at which a run may start (W).
    pub(crate) wait_until: u64,
    pub(crate) guardians: Vec<Guardian>,
    pub(crate) hash: u64,
}

/// The results of a step.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) sent: Vec<Arc<Envelope>>,
    pub(crate) facts: Vec<Fact>,
    pub(crate) requests: Vec<PendingRequest>,
}

impl Host {
    pub(crate) fn start(config: &Config, id: usize, fast: bool) -> Step {
        let mut durable = Durable::fresh(member(id), instance(id, 0));
        if config.voters > 0 {
            let voter = |agent| Voter { id: member(agent), instance: instance(agent, 0) };
            let first_voters = config.initial_learners..config.initial_learners + config.voters;
            let voters = Voters(first_voters.clone().map(voter).collect());
            let version = WriteVersion { epoch: Epoch(0), seq: Seq(1) };
            durable.cluster = Some(ClusterId([7; 16]));
            // A learner starts without data.
            if first_voters.contains(&id) {
                durable
                    .registers
                    .insert(VOTERS_KEY.to_owned(), (version, codec::encode(&voters).ok().map(Value::from)));
                durable.registers.insert(VERSION_KEY.to_owned(), (version, Some(Value::from(vec![NEWEST]))));
            }
        }
        let instances = vec![0; config.agents];
        let machine = boot(config, &durable, id, 0, 0);
        let mut host = Self {
            id,
            machine,
            disk: durable,
            pending: VecDeque::new(),
            clock: 0,
            step: match config.clocks {
                Clocks::Free { .. } if config.consul_witness => FAST,
                Clocks::Free { .. } => config.grant_ms(),
                Clocks::Bound { .. } if fast => FAST,
                Clocks::Bound { .. } => SLOW,
            },
            steps: 0,
            instance: 0,
            boot: 0,
            alive_mask: config.initial_views[id],
            instances,
            asleep: false,
            acknowledged_epoch: Epoch(0),
            granted: None,
            writes: BTreeMap::new(),
            active: None,
            is_transferring: false,
            ended: false,
            lease_epoch: None,
            wait_until: 0,
            guardians: vec![Guardian::new(0)],
            hash: 0,
        };
        let mut outcome = Outcome::default();
        host.begin(config);
        host.drain_outputs(config, &mut outcome);
        Step { host: Arc::new(host), sent: outcome.sent, facts: outcome.facts, requests: outcome.requests }
    }

    /// Returns `None` if the input cannot happen or changes nothing.
    pub(crate) fn step(&self, input: &Input, config: &Config) -> Option<Step> {
        if self.ended && !matches!(input, Input::Crash | Input::LoseDisk | Input::Pass { .. }) {
            return None;
        }
        let mut host = self.clone();
        let mut outcome = Outcome::default();
        host.apply(input, config, &mut outcome);
        host.drain_outputs(config, &mut outcome);
        let Outcome { sent, facts, requests } = outcome;
        let idle = host.hash == self.hash && sent.is_empty() && facts.is_empty() && requests.is_empty();
        (!idle).then(|| Step { host: Arc::new(host), sent, facts, requests })
    }

    pub(crate) fn now(&self) -> Now {
        let now = Duration::from_millis(self.clock);
        Now { mono: now, boot: now }
    }

    fn begin(&mut self, config: &Config) {
        let seeds = (0..config.seeds).map(|agent| (seed_name(agent), vec![address(agent)])).collect();
        let now = self.now();
        self.report_members(config);
        self.machine.handle_seeds(seeds, address(self.id), now);
    }

    fn report_members(&mut self, config: &Config) {
        let peer = |agent: usize| {
            let state = if self.alive_mask >> agent & 1 == 1 { MemberState::Alive } else { MemberState::Down };
            let instance = instance(agent, self.instances[agent]);
            let (addr, generation, role) = (address(agent), Generation(0), config.role(agent));
            let alive_since = Duration::ZERO;
            let peer = Peer { instance, addr, generation, state, alive_since, versions: Versions::SUPPORTED, role };
            (member(agent), peer)
        };
        let peers = (0..self.instances.len()).filter(|agent| *agent != self.id).map(peer).collect();
        let now = self.now();
        self.machine.handle_members(peers, now);
    }

    fn apply(&mut self, input: &Input, config: &Config, outcome: &mut Outcome) {
        let now = self.now();
        match input {
            Input::Message(envelope) => {
                if let Body::Release { holder, .. } | Body::LeaseEnded { holder, .. } = &envelope.message.body
                    && self.granted.as_ref().is_some_and(|(to, _)| to == holder)
                {
                    self.granted = None;
                }
                let before = self.machine.durable().promised.as_ref().map(|p| p.epoch);
                self.machine.handle_message(envelope.from, envelope.message.clone(), now);
                let follows = matches!(envelope.message.body, Body::Write { .. } | Body::Values { .. });
                if follows && self.machine.durable().promised.as_ref().map(|p| p.epoch) > before {
                    self.granted = None; // A majority has granted the newer epoch already (R3).
                }
            }
            Input::Persisted => self.persisted(outcome),
            Input::Pass { wakes } => {
                self.clock += self.step;
                self.steps += 1;
                self.asleep = true;
                let now = self.clock;
                for guardian in &mut self.guardians {
                    guardian.advance_to(now, config.bug);
                }
                if *wakes && !self.ended {
                    self.wake();
                }
            }
            Input::Wake => self.wake(),
            Input::Crash => self.crash(config, outcome),
            Input::LoseDisk => {
                self.instance += 1;
                self.instances[self.id] = self.instance;
                self.disk = Durable::fresh(member(self.id), instance(self.id, self.instance));
                (self.acknowledged_epoch, self.granted) = (Epoch(0), None);
                self.crash(config, outcome);
            }
            Input::Advise { sees, instances } => {
                self.alive_mask = *sees;
                self.instances.clone_from(instances);
                self.report_members(config);
            }
            Input::Answer { boot, id, answer } if *boot == self.boot => {
                self.machine.handle_witness_response(*id, answer.clone(), now);
            }
            Input::Answer { .. } => {}
            Input::Propose(value) => self.propose(*value, outcome),
            Input::StepDown => self.machine.step_down("asked to", false, now),
            Input::RunsStopped => {
                self.is_transferring = false;
                self.machine.runs_stopped(now);
                outcome.facts.push(Fact::LeadershipTransferred);
            }
            Input::Remove(agent) => {
                let result = self.machine.remove_voter(&member(*agent), now);
                assert_ne!(result, Err(quorate_cluster::leadership::RemoveVoterError::NotLeader));
            }
            Input::StartRun | Input::RunEnds | Input::RunDies(_) | Input::TellOfDeath(_) | Input::SendRelease(_) => {
                self.run_input(input, config, outcome);
            }
        }
    }

    fn wake(&mut self) {
        self.asleep = false;
        let now = self.now();
        self.machine.handle_timeout(now);
    }

    fn persisted(&mut self, outcome: &mut Outcome) {
        let Some((ticket, changes)) = self.pending.pop_front() else { return };
        let before = self.disk.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let before_fence = fence(&self.disk);
        for change in changes {
            change.apply(&mut self.disk);
        }
        if fence(&self.disk) < before_fence {
            outcome.facts.push(Fact::Violation("I8"));
        }
        if let Some(cluster) = self.disk.cluster {
            outcome.facts.push(Fact::Formed(cluster));
        }
        if self.disk.promised.as_ref().map_or(Epoch(0), |p| p.epoch) < before {
            outcome.facts.push(Fact::Violation("I2"));
        }
        let now = self.now();
        self.machine.handle_persisted(ticket, now);
    }

    /// Crashes and restarts the process. Any prefix of the unsynced writes may have reached the disk. Behaviors with a
    /// crash after `Persisted` cover that case, because the messages sent at that point may be lost.
    fn crash(&mut self, config: &Config, outcome: &mut Outcome) {
        if self.disk.promised.as_ref().map_or(Epoch(0), |p| p.epoch) < self.acknowledged_epoch {
            outcome.facts.push(Fact::Violation("I2"));
        }
        self.pending.clear();
        self.writes.clear();
        self.boot += 1;
        (self.active, self.is_transferring, self.ended, self.asleep) = (None, false, false, false);
        let clock = self.clock;
        for guardian in &mut self.guardians {
            guardian.agent_died(clock);
        }
        self.guardians.retain(Guardian::has_pending_work);
        self.guardians.push(Guardian::new(self.boot));
        self.machine = boot(config, &self.disk, self.id, self.boot, self.clock);
        self.begin(config);
    }

    fn propose(&mut self, value: u8, outcome: &mut Outcome) {
        let now = self.now();
        let batch =
            [KEY.to_owned(), format!("{CREATED_PREFIX}{value}")].map(|key| Entry { key, value: Some(vec![value]) });
        let Some(id) = self.machine.propose(&batch, now) else {
            return;
        };
        self.writes.insert(id, Write::Value(value));
        if let Some((version, _)) = self.machine.durable().registers.get(KEY) {
            outcome.facts.push(Fact::Proposed { value, version: *version });
        }
    }

    /// Drains the state machine's outputs in order, as a driver must.
    pub(crate) fn drain_outputs(&mut self, config: &Config, outcome: &mut Outcome) {
        loop {
            while let Some(output) = self.machine.poll_output() {
                match output {
                    Output::Send { to, message } => self.send(config, to, message, outcome),
                    Output::Persist { ticket, changes } => {
                        self.note_own_promise(&changes, outcome);
                        self.pending.push_back((ticket, changes));
                    }
                    Output::Event(event) => self.handle_event(config, &event, outcome),
                    // Models have no large values.
                    Output::Fetch { .. } | Output::DropBlob { .. } => {}
                    Output::QueryWitness { id, request } => {
                        outcome.requests.push(PendingRequest { boot: self.boot, id, request });
                    }
                }
            }
            if !config.instant_disk || self.pending.is_empty() {
                break;
            }
            self.persisted(outcome);
        }
        self.discard_stale_writes();
        self.lease_epoch = self.machine.lease(self.now()).map(|lease| lease.epoch());
        if config.runs {
            self.renew_death_notification();
        }
        self.hash = self.fingerprint();
    }

    fn note_own_promise(&self, changes: &[Change], outcome: &mut Outcome) {
        for change in changes {
            if let Change::Promise(promise) = change
                && promise.holder == *self.machine.process()
            {
                outcome.facts.push(Fact::Promised { epoch: promise.epoch });
            }
        }
    }

    pub(crate) fn transmit(&self, config: &Config, to: SocketAddr, message: Message, outcome: &mut Vec<Arc<Envelope>>) {
        let Some(to) = agent_at(to).filter(|to| *to < config.agents && *to != self.id) else { return };
        if !(config.is_deliverable)(&message.body) {
            return;
        }
        let from = address(self.id);
        let hash = hash64(&(from, to, &message));
        if !outcome.iter().any(|sent| sent.hash == hash) {
            outcome.push(Arc::new(Envelope { from, to, message, hash }));
        }
    }

    fn send(&mut self, config: &Config, to: SocketAddr, message: Message, outcome: &mut Outcome) {
        let me = self.machine.process();
        // Only `Rule::RejectStaleCopies` uses the count. Clearing it deduplicates otherwise identical messages.
        let message = Message { header: Header { commits: Commits::default(), ..message.header }, ..message };
        match &message.body {
            Body::Write { epoch, seq, entries } => {
                let version = WriteVersion { epoch: *epoch, seq: *seq };
                let leads = Fact::Leads { epoch: *epoch, instance: me.instance, boot: self.boot };
                let stamped = Fact::WriteSent { version, content: hash64(entries) };
                outcome.facts.extend([leads, stamped]);
                let voters = entries.iter().find(|e| e.key == VOTERS_KEY).and_then(|e| e.value.as_ref()?.inline());
                if let Some((voters, _)) = voters.and_then(|bytes| decode_voters(bytes).ok()) {
                    outcome.facts.push(Fact::VotersSent { version, voters });
                }
                self.acknowledged_epoch = self.acknowledged_epoch.max(*epoch);
            }
            Body::Renew { epoch, .. } => {
                outcome.facts.push(Fact::Leads { epoch: *epoch, instance: me.instance, boot: self.boot });
            }
            Body::Grant { epoch, lease_ms, .. } => {
                self.acknowledged_epoch = self.acknowledged_epoch.max(*epoch);
                let holder = self.machine.durable().promised.as_ref().map(|p| p.holder.clone());
                if let Some(holder) = holder {
                    let overlaps =
                        self.granted.as_ref().is_some_and(|(to, until)| *to != holder && *until > self.clock);
                    if overlaps {
                        outcome.facts.push(Fact::Violation("R1"));
                    }
                    self.granted = Some((holder, self.clock + u64::from(*lease_ms)));
                }
            }
            Body::Renewed { lease_ms, .. } => {
                let until = self.clock + u64::from(*lease_ms);
                if let Some(promise) = &self.machine.durable().promised {
                    self.granted = Some((promise.holder.clone(), until));
                }
            }
            Body::Claim { epoch, .. } | Body::Ack { epoch, .. } => {
                self.acknowledged_epoch = self.acknowledged_epoch.max(*epoch);
            }
            _ => {}
        }
        self.transmit(config, to, message, &mut outcome.sent);
    }

    fn handle_event(&mut self, config: &Config, event: &Event, outcome: &mut Outcome) {
        match event {
            Event::LeaseGained(lease) => {
                let epoch = lease.epoch();
                self.active = Some(epoch);
                let value =
                    self.machine.durable().registers.get(KEY).and_then(|(_, v)| v.as_ref()?.inline()?.first().copied());
                let instance = self.machine.process().instance;
                outcome.facts.push(Fact::Leads { epoch, instance, boot: self.boot });
                outcome.facts.push(Fact::Active { epoch, value, created: self.created_keys() });
                if config.runs {
                    self.handle_lease_gained(config, lease);
                }
            }
            Event::Claiming { .. } if config.role(self.id) == AgentRole::Witness => {
                outcome.facts.push(Fact::Violation(WITNESS));
            }
            Event::LeaseExtended(lease) => self.extend(lease),
            Event::LeaseLost { .. } => {
                self.active = None;
                self.is_transferring = false;
                self.interrupt();
            }
            Event::TransferLeadership { .. } => self.is_transferring = true,
            Event::Committed(id) => match self.writes.remove(id) {
                Some(Write::Value(value)) => outcome.facts.push(Fact::Acknowledged { value }),
                Some(write) => self.handle_journaled(config, write, outcome),
                None => {}
            },
            Event::OutcomeUnknown(id) => {
                self.writes.remove(id);
            }
            Event::Fatal { .. } => {
                self.ended = true;
                self.active = None;
            }
            _ => {}
        }
    }

    /// The values whose second key exists.
    fn created_keys(&self) -> Vec<u8> {
        let existing = self.machine.durable().registers.iter().filter(|(_, (_, value))| value.is_some());
        existing.filter_map(|(key, _)| key.strip_prefix(CREATED_PREFIX)?.parse().ok()).collect()
    }

    /// Discards the writes of past leadership terms, as the driver does.
    fn discard_stale_writes(&mut self) {
        if self.active.is_none() {
            self.writes.clear();
        }
    }

    fn fingerprint(&self) -> u64 {
        let changes: Vec<&Vec<Change>> = self.pending.iter().map(|(_, changes)| changes).collect();
        let writes: Vec<&Write> = self.writes.values().collect();
        let driver =
            (writes, self.active, self.is_transferring, self.ended, self.asleep, self.wait_until, &self.guardians);
        let history_variables = (self.acknowledged_epoch, &self.granted);
        let place = (self.id, self.clock, self.step, self.instance, self.boot, self.alive_mask, &self.instances);
        hash64(&(&self.machine, &self.disk, changes, place, driver, history_variables))
    }
}

/// Starts a process from the state on disk.
fn boot(config: &Config, disk: &Durable, id: usize, number: u8, clock: u64) -> Leadership {
    let mut nonce = [0; 16];
    (nonce[0], nonce[1], nonce[2]) = (number, u8::try_from(id).unwrap(), 2);
    // Rounds start at a random number that differs per process.
    let seed = [number; 32];
    let now = Duration::from_millis(clock);
    Leadership::new(
        &config.settings(id),
        disk.clone(),
        BootNonce(nonce),
        config.rules,
        seed,
        Now { mono: now, boot: now },
    )
}
