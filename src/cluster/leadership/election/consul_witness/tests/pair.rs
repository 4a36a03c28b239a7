//! Two agents and a Consul, which can be stopped and cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::message::Voter;
use quorate_proto::message::{Body, VOTERS_KEY};
use quorate_proto::{ClusterId, Epoch, MemberId, Seq, WriteVersion};

use super::super::*;
use crate::consul_witness::{Record, Request};
use crate::durable::Durable;
use crate::leadership::fixtures::{address, at, peers, process, settings};
use crate::leadership::{Leadership, Rules};
use crate::member::MemberState;
use crate::settings::Settings;

/// Voters a1 and a2, and a register in a Consul that may be unreachable. Disks are instant.
pub(super) struct Pair {
    pub(super) machines: BTreeMap<u8, Leadership>,
    pub(super) disks: BTreeMap<u8, Durable>,
    /// Agents that are cut off from the others.
    pub(super) cut: BTreeSet<u8>,
    /// Agents that do not reach Consul.
    pub(super) without_consul: BTreeSet<u8>,
    pub(super) index: u64,
    pub(super) record: Option<Record>,
    /// a2 uses another key: its index and its contents.
    pub(super) second: Option<(u64, Option<Record>)>,
    /// Whether reads return the state before the last change, like a stale cache.
    pub(super) stale: bool,
    /// Whether the link between the agents drops registers and passes only short messages.
    pub(super) narrow: bool,
    pub(super) requests: usize,
    pub(super) millis: u64,
    pub(super) events: Vec<(u8, Event)>,
    rules: Rules,
}

/// Serves a request as Consul would.
fn serve(index: &mut u64, held: &mut Option<Record>, request: Request) -> WitnessResponse {
    match request {
        Request::Read => WitnessResponse::Read {
            index: *index,
            contents: held.clone().map_or(WitnessContents::Missing, WitnessContents::Record),
        },
        Request::Swap { index: expected, record } if expected == *index => {
            (*index, *held) = (*index + 1, Some(record));
            WitnessResponse::Swapped(true)
        }
        Request::Swap { .. } => WitnessResponse::Swapped(false),
    }
}

pub(super) fn voter(number: u8) -> Voter {
    Voter { id: process(number).id, instance: process(number).instance }
}

impl Pair {
    pub(super) fn new(rules: Rules) -> Self {
        let mut pair = Self {
            machines: BTreeMap::new(),
            disks: BTreeMap::new(),
            cut: BTreeSet::new(),
            without_consul: BTreeSet::new(),
            index: 0,
            record: None,
            second: None,
            stale: false,
            narrow: false,
            requests: 0,
            millis: 0,
            events: Vec::new(),
            rules,
        };
        let voters = codec::encode(&Voters(vec![voter(1), voter(2)])).ok().map(Value::from);
        for number in [1, 2] {
            let mut durable = Durable::fresh(process(number).id, process(number).instance);
            durable.cluster = Some(ClusterId([7; 16]));
            let write_version = WriteVersion { epoch: Epoch(0), seq: Seq(1) };
            durable.registers.insert(VOTERS_KEY.to_owned(), (write_version, voters.clone()));
            pair.disks.insert(number, durable);
            pair.start(number);
        }
        pair
    }

    pub(super) fn now(&self) -> Now {
        at(Duration::from_millis(self.millis))
    }

    pub(super) fn start(&mut self, number: u8) {
        let mut durable = self.disks[&number].clone();
        durable.commits += 100;
        let boot = quorate_proto::BootNonce([u8::try_from(self.millis / 100 % 200).unwrap() + number; 16]);
        let settings = Settings { expect: 2, consul_witness: true, ..settings() };
        let machine = Leadership::new(&settings, durable, boot, self.rules, [number; 32], self.now());
        self.machines.insert(number, machine);
        self.cut.remove(&number);
        self.advise();
    }

    pub(super) fn stop(&mut self, number: u8) {
        if let Some(machine) = self.machines.remove(&number) {
            self.disks.insert(number, machine.durable().clone());
        }
        self.advise();
    }

    /// Restarts an agent so quickly that membership does not notice.
    pub(super) fn crash(&mut self, number: u8) {
        self.disks.insert(number, self.machines[&number].durable().clone());
        self.start(number);
    }

    /// Tells every agent which others are alive and reachable.
    pub(super) fn advise(&mut self) {
        let now = self.now();
        let here = |number: u8| self.machines.contains_key(&number) && !self.cut.contains(&number);
        let both = here(1) && here(2);
        for (number, machine) in &mut self.machines {
            let state = if both { MemberState::Alive } else { MemberState::Down };
            machine.handle_members(peers(&[(3 - number, state)]), now);
        }
    }

    pub(super) fn cut(&mut self, number: u8) {
        self.cut.insert(number);
        self.advise();
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.advise();
    }

    /// Advances the time by `millis`.
    pub(super) fn pass(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.millis += 10;
            let now = self.now();
            self.machines.values_mut().for_each(|machine| machine.handle_timeout(now));
            while self.deliver_messages() {}
            let leaders = self.machines.values().filter(|machine| machine.lease(now).is_some()).count();
            assert!(leaders < 2, "two leaders after {} ms", self.millis);
        }
    }

    pub(super) fn deliver_messages(&mut self) -> bool {
        let now = self.now();
        let (mut sent, mut busy) = (Vec::new(), false);
        for (number, machine) in &mut self.machines {
            while let Some(output) = machine.poll_output() {
                busy = true;
                match output {
                    Output::Send { to, message } => sent.push((*number, to, message)),
                    Output::Persist { ticket, .. } => machine.handle_persisted(ticket, now),
                    Output::Event(event) => self.events.push((*number, event)),
                    Output::QueryWitness { .. } if self.without_consul.contains(number) => {}
                    Output::QueryWitness { id, request } => {
                        let (index, held) = match &mut self.second {
                            Some((index, held)) if *number == 2 => (index, held),
                            _ => (&mut self.index, &mut self.record),
                        };
                        let mut response = serve(index, held, request);
                        if let (WitnessResponse::Read { index, .. }, true) = (&mut response, self.stale) {
                            *index -= 1;
                        }
                        self.requests += 1;
                        assert!(self.requests < 1_000, "requests without a pause");
                        machine.handle_witness_response(id, response, now);
                    }
                    Output::Fetch { .. } | Output::DropBlob { .. } => {}
                }
            }
        }
        for (from, to, message) in sent {
            let number = if to == address(1) { 1 } else { 2 };
            let passes = !self.narrow || !matches!(message.body, Body::Pull { .. } | Body::Values { .. });
            if self.cut.is_empty()
                && passes
                && let Some(machine) = self.machines.get_mut(&number)
            {
                machine.handle_message(address(from), message, now);
            }
        }
        busy
    }

    /// Transfers leadership from this agent, which has no runs, to the other one.
    pub(super) fn step_down(&mut self, number: u8, leaving: bool) {
        let now = self.now();
        let machine = self.machines.get_mut(&number).unwrap();
        machine.step_down("asked to", leaving, now);
        machine.runs_stopped(now);
    }

    /// Stops an agent gracefully: once another agent is the leader and no longer needs it, or after two seconds.
    pub(super) fn stop_orderly(&mut self, number: u8) {
        self.step_down(number, true);
        for _ in 0..200 {
            self.pass(10);
            let machine = &self.machines[&number];
            let succeeded = machine.leader().is_some_and(|leader| *leader != process(number).id);
            if succeeded && !machine.consul_witness().unwrap().leader_needs_me {
                break;
            }
        }
        self.stop(number);
    }

    pub(super) fn names(&self) -> Vec<MemberId> {
        self.record.iter().flat_map(|record| &record.members).map(|voter| voter.id.clone()).collect()
    }

    pub(super) fn leader(&self) -> Option<u8> {
        self.machines.iter().find(|(_, machine)| machine.lease(self.now()).is_some()).map(|(number, _)| *number)
    }

    /// Whether this agent acknowledges a write soon.
    pub(super) fn writes(&mut self, number: u8, name: &str) -> bool {
        let entry = Put { key: name.to_owned(), value: Some(Value::from(vec![1])) };
        let now = self.now();
        let Some(id) = self.machines.get_mut(&number).unwrap().propose(&[entry], now) else { return false };
        self.pass(2_000);
        self.events.iter().any(|(by, event)| *by == number && *event == Event::Committed(id))
    }

    pub(super) fn has(&self, number: u8, name: &str) -> bool {
        self.machines[&number].durable().registers.contains_key(name)
    }
}
