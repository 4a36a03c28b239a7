//! For tests: three machines with instant disks and a network without faults.
#![expect(clippy::unwrap_used, reason = "a test may fail this way")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::identity::{AgentRole, Versions};
use quorate_proto::message::{Process, Put, VOTERS_KEY, Value, Voter, Voters};
use quorate_proto::{BootNonce, ClusterId, Epoch, Generation, Instance, MemberId, Seq, WriteVersion, codec};

use super::{Leadership, Output, Peer, Rules};
use crate::Now;
use crate::durable::{Durable, Promise};
use crate::member::MemberState;
use crate::output::Event;
use crate::settings::{LeadershipMode, Profile, Settings};

const START: Duration = Duration::from_mins(1);

/// Parses a member ID, and panics if it is invalid.
pub fn id(text: &str) -> MemberId {
    MemberId::new(text).unwrap()
}

/// A time after the start of the machines.
pub fn at(elapsed: Duration) -> Now {
    Now { mono: START + elapsed, boot: START + elapsed }
}

/// The settings of three voters.
pub fn settings() -> Settings {
    Settings {
        name: "edge".to_owned(),
        expect: 3,
        seeds: Vec::new(),
        mode: LeadershipMode::Quorum,
        timing: Profile::Lan.timing(),
        max_voters: 5,
        replace_after: Duration::from_mins(10),
        contacts: Vec::new(),
        bootstraps_paused: false,
        role: AgentRole::Agent,
        consul_witness: false,
        version: Versions::SUPPORTED.max,
    }
}

/// The address of agent `a<number>`.
pub fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 8559))
}

/// The process of agent `a<number>`.
pub fn process(number: u8) -> Process {
    Process { id: id(&format!("a{number}")), instance: Instance([number; 16]), boot: BootNonce([number; 16]) }
}

/// Agent `a<number>` of three voters.
pub fn machine(number: u8, promised: Option<Promise>) -> Leadership {
    machine_with(number, promised, &settings(), Rules::default())
}

/// Creates agent `a<number>` of three voters, with custom settings and rules.
pub fn machine_with(number: u8, promised: Option<Promise>, settings: &Settings, rules: Rules) -> Leadership {
    let local_process = process(number);
    let mut durable = Durable::fresh(local_process.id, local_process.instance);
    let voters = (1..=3).map(|voter| Voter { id: process(voter).id, instance: process(voter).instance }).collect();
    let write_version = WriteVersion { epoch: Epoch(0), seq: Seq(1) };
    durable.cluster = Some(ClusterId([7; 16]));
    durable
        .registers
        .insert(VOTERS_KEY.to_owned(), (write_version, codec::encode(&Voters(voters)).ok().map(Value::from)));
    durable.promised = promised;
    Leadership::new(settings, durable, local_process.boot, rules, [number; 32], at(Duration::ZERO))
}

/// Builds a peer list from agent numbers and their states.
pub fn peers(states: &[(u8, MemberState)]) -> BTreeMap<MemberId, Peer> {
    let peer = |(number, state): &(u8, MemberState)| {
        let (addr, generation) = (address(*number), Generation(1));
        let peer = Peer {
            instance: process(*number).instance,
            addr,
            generation,
            state: *state,
            alive_since: Duration::ZERO,
            versions: Versions::SUPPORTED,
            role: AgentRole::Agent,
        };
        (process(*number).id, peer)
    };
    states.iter().map(peer).collect()
}

/// Delivers messages between machines until none is left. Disks are instant and nothing is lost. Returns the events.
pub fn deliver_messages(machines: &mut [(u8, Leadership)], now: Now) -> Vec<(u8, Event)> {
    let mut events = Vec::new();
    loop {
        let mut in_flight = Vec::new();
        for (number, machine) in machines.iter_mut() {
            while let Some(output) = machine.poll_output() {
                match output {
                    Output::Send { to, message } => in_flight.push((*number, to, message)),
                    Output::Persist { ticket, .. } => machine.handle_persisted(ticket, now),
                    Output::Event(event) => events.push((*number, event)),
                    Output::Fetch { .. } | Output::DropBlob { .. } | Output::QueryWitness { .. } => {}
                }
            }
        }
        if in_flight.is_empty() {
            return events;
        }
        for (from, to, message) in in_flight {
            for (_, machine) in machines.iter_mut().filter(|(number, _)| address(*number) == to) {
                machine.handle_message(address(from), message.clone(), now);
            }
        }
    }
}

/// Creates three voters, with the first as the leader.
pub fn cluster_with_leader() -> Vec<(u8, Leadership)> {
    let mut machines: Vec<(u8, Leadership)> = (1..=3).map(|number| (number, machine(number, None))).collect();
    for (number, machine) in &mut machines {
        let others: Vec<_> = (1..=3).filter(|other| other != number).map(|other| (other, MemberState::Alive)).collect();
        machine.handle_members(peers(&others), at(Duration::ZERO));
    }
    let events = deliver_messages(&mut machines, at(Duration::ZERO));
    assert_eq!(leaders(&events).len(), 1, "{events:?}");
    machines
}

/// The first machine writes or deletes the keys `task/<name>`. Panics if that is not committed.
pub fn write_all(machines: &mut [(u8, Leadership)], names: std::ops::Range<u64>, value: Option<&[u8]>) {
    let entry = |name| Put { key: format!("task/{name}"), value: value.map(|bytes| Value::from(bytes.to_vec())) };
    let entries: Vec<Put> = names.map(entry).collect();
    assert!(machines[0].1.propose(&entries, at(Duration::ZERO)).is_some());
    let events = deliver_messages(machines, at(Duration::ZERO));
    assert!(events.iter().any(|(_, event)| matches!(event, Event::Committed(_))), "{events:?}");
}

/// The machines that gained a lease, each with its epoch.
pub fn leaders(events: &[(u8, Event)]) -> Vec<(u8, Epoch)> {
    let lease_gained = |(number, event): &(u8, Event)| match event {
        Event::LeaseGained(lease) => Some((*number, lease.epoch())),
        _ => None,
    };
    events.iter().filter_map(lease_gained).collect()
}

/// Runs the agents for a limited number of messages or ten seconds. Returns whether the time ran out first.
pub fn run_agents(
    machines: &mut [(u8, Leadership)],
    from_second: u64,
    mut message_budget: usize,
    mut on_lease: impl FnMut(&Leadership, Epoch),
) -> bool {
    let numbers: Vec<u8> = machines.iter().map(|(number, _)| *number).collect();
    for millis in (0..10_000).step_by(50) {
        let now = at(Duration::from_millis(from_second * 1000 + millis));
        for (number, machine) in machines.iter_mut() {
            let state = |other| if numbers.contains(&other) { MemberState::Alive } else { MemberState::Down };
            let others: Vec<_> = (1..=3).filter(|other| other != number).map(|other| (other, state(other))).collect();
            machine.handle_members(peers(&others), now);
        }
        let next_output = |machines: &mut [(u8, Leadership)]| {
            machines.iter_mut().enumerate().find_map(|(index, (_, machine))| Some((index, machine.poll_output()?)))
        };
        while let Some((index, output)) = next_output(machines) {
            let from = machines[index].0;
            match output {
                Output::Persist { ticket, .. } => machines[index].1.handle_persisted(ticket, now),
                Output::Send { .. } if message_budget == 0 => return false,
                Output::Send { to, message } => {
                    message_budget -= 1;
                    for (_, machine) in machines.iter_mut().filter(|(number, _)| address(*number) == to) {
                        machine.handle_message(address(from), message.clone(), now);
                    }
                }
                Output::Event(Event::LeaseGained(lease)) => on_lease(&machines[index].1, lease.epoch()),
                _ => {}
            }
        }
    }
    true
}

/// Restarts an agent with its durable state.
pub fn restarted((number, machine): &(u8, Leadership), rules: Rules, second: u64) -> (u8, Leadership) {
    let (mut durable, now) = (machine.durable().clone(), at(Duration::from_secs(second)));
    durable.commits = 1_000_000;
    (*number, Leadership::new(&settings(), durable, BootNonce([99; 16]), rules, [*number; 32], now))
}
