//! Three voters and many learners, with instant disks.

use std::collections::BTreeMap;

use quorate_proto::message::{Message, Put, Value};

use super::*;
use crate::leadership::fixtures::{address, at, id, machine, peers};
use crate::leadership::{Leadership, Output};

/// The first one is the leader.
struct TestCluster {
    machines: BTreeMap<u8, Leadership>,
    time: Duration,
    /// The messages since the last call of `traffic_of_leader`, with sender and receiver.
    sent: Vec<(u8, u8, Message)>,
    /// This member receives no batches.
    deaf: Option<u8>,
}

impl TestCluster {
    fn new(size: u8) -> Self {
        let mut machines: BTreeMap<_, _> = (1..=size).map(|number| (number, machine(number, None))).collect();
        for (number, machine) in &mut machines {
            let others: Vec<_> = (1..=size).filter(|it| it != number).map(|it| (it, MemberState::Alive)).collect();
            machine.handle_members(peers(&others), at(Duration::ZERO));
        }
        let mut cluster = Self { machines, time: Duration::ZERO, sent: Vec::new(), deaf: None };
        cluster.run_rounds(4, |_| {});
        cluster.sent.clear();
        cluster
    }

    fn deliver(&mut self) {
        let now = at(self.time);
        let mut delivered = self.sent.len();
        loop {
            for (number, machine) in &mut self.machines {
                while let Some(output) = machine.poll_output() {
                    match output {
                        Output::Send { to, message } => {
                            self.sent.push((*number, (1..=u8::MAX).find(|it| address(*it) == to).unwrap(), message));
                        }
                        Output::Persist { ticket, .. } => machine.handle_persisted(ticket, now),
                        _ => {}
                    }
                }
            }
            if delivered == self.sent.len() {
                return;
            }
            for (from, to, message) in &self.sent[delivered..] {
                let is_lost =
                    self.deaf == Some(*to) && matches!(message.body, Body::RelayedWrite { .. } | Body::Write { .. });
                if let Some(machine) = self.machines.get_mut(to).filter(|_| !is_lost) {
                    machine.handle_message(address(*from), message.clone(), now);
                }
            }
            delivered = self.sent.len();
        }
    }

    /// `check` sees the members just before each round.
    fn run_rounds(&mut self, rounds: u32, check: impl Fn(&Self)) {
        for _ in 0..rounds {
            self.deliver();
            self.time += self.machines[&1].node.timing.renew;
            self.machines.values_mut().for_each(|machine| machine.handle_timeout(at(self.time)));
            check(self);
            self.deliver();
        }
    }

    fn write(&mut self, key: &str) {
        let put = Put { key: key.to_owned(), value: Some(Value::from(vec![1])) };
        self.machines.get_mut(&1).unwrap().propose(&[put], at(self.time)).unwrap();
        self.deliver();
    }

    fn without(&self, key: &str) -> Vec<u8> {
        let lacking = self.machines.iter().filter(|(_, machine)| !machine.durable().registers.contains_key(key));
        lacking.map(|(number, _)| *number).collect()
    }

    fn all_know_the_leader(&self) {
        for (number, machine) in &self.machines {
            assert_eq!(machine.leader(), Some(&id("a1")), "a{number} after {:?}", self.time);
        }
    }

    fn traffic_of_leader(&mut self) -> usize {
        self.sent.drain(..).filter(|(from, to, _)| *from == 1 || *to == 1).count()
    }
}

#[test]
fn the_traffic_of_the_leader_does_not_grow_with_the_learners() {
    let traffic = |size| {
        let mut cluster = TestCluster::new(size);
        cluster.write("k");
        assert_eq!(cluster.without("k"), [0_u8; 0], "every member has the batch at once");
        cluster.run_rounds(8, TestCluster::all_know_the_leader);
        cluster.traffic_of_leader()
    };
    assert_eq!(traffic(20), traffic(80));
}

#[test]
fn learners_keep_their_leader_and_get_all_data_when_every_relay_dies() {
    let mut cluster = TestCluster::new(30);
    cluster.run_rounds(1, |_| {});
    let named = cluster.sent.iter().filter(|(.., message)| matches!(message.body, Body::Relay { .. }));
    let relays: Vec<u8> = named.map(|(_, to, _)| *to).collect();
    assert_eq!(relays.len(), RELAYS_MAX);
    cluster.machines.retain(|number, _| !relays.contains(number));
    cluster.write("k");
    assert_ne!(cluster.without("k"), [0_u8; 0]);
    cluster.run_rounds(8, TestCluster::all_know_the_leader);
    assert_eq!(cluster.without("k"), [0_u8; 0]);
}

#[test]
fn only_the_learner_that_missed_a_batch_pulls() {
    let mut cluster = TestCluster::new(30);
    cluster.deaf = Some(9);
    cluster.write("k");
    assert_eq!(cluster.without("k"), [9]);
    cluster.run_rounds(6, TestCluster::all_know_the_leader);
    assert_eq!(cluster.without("k"), [0_u8; 0]);
    let pulls = cluster.sent.iter().filter(|(.., message)| matches!(message.body, Body::Pull { .. }));
    assert_eq!(pulls.map(|(from, ..)| *from).collect::<Vec<_>>(), [9]);
}

#[test]
fn a_voter_with_many_keys_pulls_only_if_a_batch_stays_missing() {
    let mut cluster = TestCluster::new(3);
    for number in 0..1_000 {
        cluster.write(&format!("k{number}"));
    }
    cluster.sent.clear();
    cluster.deaf = Some(3);
    for key in ["late-1", "late-2", "late-3"] {
        cluster.write(key);
        let write = cluster.sent.iter().rfind(|(_, to, it)| *to == 3 && matches!(it.body, Body::Write { .. }));
        let write = write.unwrap().2.clone();
        cluster.run_rounds(1, |_| {});
        assert_eq!(cluster.without(key), [3]);
        cluster.machines.get_mut(&3).unwrap().handle_message(address(1), write, at(cluster.time));
    }
    assert!(!cluster.sent.iter().any(|(.., message)| matches!(message.body, Body::Pull { .. })));
    cluster.write("lost");
    cluster.run_rounds(2, |_| {});
    assert_eq!(cluster.without("lost"), [0_u8; 0]);
}
