//! Elections and catch-ups with several MiB of registers, over slow connections and disks.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::{Body, Message, Put, Value};
use quorate_proto::seal::PLAINTEXT_MAX;
use quorate_proto::{Epoch, Seq, WriteVersion, codec};

use crate::durable::{Change, Promise};
use crate::leadership::fixtures::{address, at, machine, peers, process};
use crate::leadership::{Leadership, Output, registers};
use crate::member::MemberState;
use crate::output::{Event, Ticket};

const KEYS: usize = 3_000;
const VALUE_BYTES: usize = 2_000;
const STEP: Duration = Duration::from_millis(10);

enum Input {
    Message(u8, Box<Message>),
    Persisted(Ticket),
}

/// Three voters, of which some run. Each connection and each disk handles 1 MB a second, in order. Datagrams take one step.
#[derive(Default)]
struct SlowCluster {
    machines: BTreeMap<u8, Leadership>,
    now: Duration,
    /// Until when each connection is busy. A disk is the connection of an agent to itself.
    busy: BTreeMap<(u8, u8), Duration>,
    inputs: Vec<(Duration, u8, Input)>,
    /// Bytes sent over connections.
    sent: usize,
    /// Why the first agent failed to become the leader.
    failure: Option<String>,
    /// Changes a message of this agent. Returns whether it arrives.
    filter: Option<fn(u8, &mut Body) -> bool>,
}

impl SlowCluster {
    /// Starts an agent that has stored the keys with this prefix in this epoch.
    fn start(&mut self, number: u8, prefix: &str, epoch: u8) {
        let promise = Promise { epoch: Epoch(2), holder: process(3), lease: Duration::ZERO };
        let mut machine = machine(number, Some(promise));
        let write_version = |key| WriteVersion { epoch: Epoch(epoch.into()), seq: Seq(key as u64) };
        let register = |key| Change::Register {
            key: format!("{prefix}/{key}"),
            version: write_version(key),
            value: Some(value(epoch)),
        };
        machine.node.acceptor.apply(&(0..KEYS).map(register).collect::<Vec<_>>());
        let others: Vec<_> = (1..=3).filter(|it| *it != number).map(|it| (it, MemberState::Alive)).collect();
        machine.handle_members(peers(&others), at(self.now));
        self.machines.insert(number, machine);
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            assert_eq!(self.failure, None);
            self.now += STEP;
            assert!(self.now < Duration::from_secs(40), "not done in time");
            for (_, to, input) in self.inputs.extract_if(.., |(due, ..)| *due <= self.now) {
                let machine = self.machines.get_mut(&to).unwrap();
                match input {
                    Input::Message(from, message) => machine.handle_message(address(from), *message, at(self.now)),
                    Input::Persisted(ticket) => machine.handle_persisted(ticket, at(self.now)),
                }
            }
            let mut outputs = Vec::new();
            for (number, machine) in &mut self.machines {
                machine.handle_timeout(at(self.now));
                outputs.extend(std::iter::from_fn(|| Some((*number, machine.poll_output()?))));
            }
            for (from, output) in outputs {
                self.handle_output(from, output);
            }
        }
    }

    fn handle_output(&mut self, from: u8, output: Output) {
        match output {
            Output::Send { to, mut message } => {
                if self.filter.is_some_and(|arrives| !arrives(from, &mut message.body)) {
                    return;
                }
                let Some(to) = self.machines.keys().copied().find(|it| address(*it) == to) else { return };
                let bytes = codec::encode(&message).unwrap().len();
                let input = Input::Message(from, Box::new(message));
                if bytes > PLAINTEXT_MAX {
                    self.sent += bytes;
                    self.queue(from, to, bytes, input);
                } else {
                    self.inputs.push((self.now, to, input));
                }
            }
            Output::Persist { ticket, changes } => {
                self.queue(from, from, changes.len() * VALUE_BYTES, Input::Persisted(ticket));
            }
            Output::Event(Event::ClaimFailed { reason, .. } | Event::LeaseLost { reason, .. }) if from == 1 => {
                self.failure = Some(reason);
            }
            _ => {}
        }
    }

    fn queue(&mut self, from: u8, to: u8, bytes: usize, input: Input) {
        let busy = self.busy.entry((from, to)).or_default();
        *busy = self.now.max(*busy) + Duration::from_micros(bytes as u64);
        self.inputs.push((*busy, to, input));
    }

    fn first_leads(&self) -> bool {
        self.machines[&1].lease(at(self.now)).is_some()
    }

    /// How many keys of this agent have the value of epoch 2.
    fn newest_values(&self, number: u8) -> usize {
        let newest = Some(value(2));
        self.machines[&number].durable().registers.values().filter(|(_, value)| *value == newest).count()
    }
}

fn value(epoch: u8) -> Value {
    Value::from(vec![epoch; VALUE_BYTES])
}

/// Two of three voters, with the data of these epochs, after the first of them has become the leader.
fn elected(claimant: u8, voter: u8) -> SlowCluster {
    let mut cluster = SlowCluster::default();
    cluster.start(1, "task", claimant);
    cluster.start(2, "task", voter);
    cluster.run_until(SlowCluster::first_leads);
    assert_eq!([1, 2].map(|number| cluster.newest_values(number)), [KEYS; 2]);
    cluster
}

#[test]
fn a_claim_wins_although_all_keys_of_the_voter_are_older() {
    elected(2, 1);
}

#[test]
fn a_claim_succeeds_without_resending_when_recovery_spans_many_lease_periods() {
    let sent = elected(1, 2).sent;
    // One pull and one write-back.
    assert!(sent < 2 * KEYS * (VALUE_BYTES + 100), "{sent} bytes");
}

#[test]
fn a_follower_with_extra_uncommitted_keys_in_every_bucket_catches_up() {
    let mut cluster = elected(2, 2);
    cluster.start(3, "uncommitted", 1);
    cluster.run_until(|cluster| cluster.machines[&3].node.acceptor.applied() > Seq(0));
    assert_eq!(cluster.newest_values(3), KEYS);
}

#[test]
fn a_claim_ignores_data_from_a_voter_whose_transfer_is_incomplete() {
    let arrives = |from, body: &mut Body| from != 3 || !matches!(body, Body::Values { complete: true, .. });
    let mut cluster = SlowCluster { filter: Some(arrives), ..SlowCluster::default() };
    cluster.start(1, "task", 0);
    cluster.start(2, "task", 1);
    cluster.start(3, "task", 2);
    cluster.run_until(SlowCluster::first_leads);
    assert_eq!(cluster.newest_values(1), 0);
}

#[test]
fn a_follower_stores_no_part_of_an_uncommitted_batch() {
    let mut cluster = elected(2, 2);
    cluster.filter = Some(|_, body| !matches!(body, Body::Write { .. }));
    let batch: Vec<_> = (0..200).map(|key| Put { key: format!("batch/{key}"), value: None }).collect();
    cluster.machines.get_mut(&1).unwrap().propose(&batch, at(cluster.now)).unwrap();
    cluster.start(3, "task", 1);
    cluster.run_until(|cluster| cluster.newest_values(3) > 0);
    assert_eq!(cluster.machines[&3].tombstone_count(), 0);
    cluster.filter = None;
    cluster.run_until(|cluster| cluster.machines[&3].node.acceptor.applied() > Seq(0));
    assert_eq!((cluster.machines[&3].tombstone_count(), cluster.newest_values(3)), (200, KEYS));
}

#[test]
fn a_recovery_keeps_the_keys_of_a_batch_together() {
    let register = |(key, seq): (&str, u64)| (key.to_owned(), (WriteVersion { epoch: Epoch(1), seq: Seq(seq) }, None));
    let batches = registers::batches([("a", 1), ("b", 2), ("c", 1)].map(register).into(), 1);
    let keys: Vec<String> = batches.iter().map(|batch| batch.iter().map(|put| put.key.as_str()).collect()).collect();
    assert_eq!(keys, ["ac", "b"]);
}

#[test]
fn a_claim_without_responses_is_abandoned_after_two_lease_periods() {
    let mut cluster = SlowCluster::default();
    cluster.start(1, "task", 1);
    cluster.start(2, "task", 2);
    cluster.run_until(|cluster| cluster.sent > 0);
    cluster.filter = Some(|from, _| from == 1);
    cluster.run_until(|cluster| cluster.failure.is_some());
    assert!(cluster.now < Duration::from_secs(2), "{:?}", cluster.now);
}

#[test]
fn acknowledgements_of_a_learner_do_not_prolong_a_recovery() {
    let arrives = |from, body: &mut Body| from != 2 || !matches!(body, Body::Ack { .. });
    let mut cluster = SlowCluster { filter: Some(arrives), ..SlowCluster::default() };
    for number in [1, 2, 4] {
        cluster.start(number, "task", 2);
    }
    let with_learner = peers(&[2, 3, 4].map(|number| (number, MemberState::Alive)));
    cluster.machines.get_mut(&1).unwrap().handle_members(with_learner, at(cluster.now));
    cluster.run_until(|cluster| cluster.failure.is_some());
    assert!(
        cluster.machines[&4].node.acceptor.promised_epoch() > Epoch(2)
            && cluster.failure.unwrap().contains("too few voters store")
    );
}
