use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::{Body, Header, Message};

use super::super::fixtures::*;
use super::super::{Leadership, Output, Rules};
use super::*;
use crate::leadership::election::Role;
use crate::output::Event;

const EPOCH: Epoch = Epoch(1_800_000_000_000);
const LOST: ClusterId = ClusterId([5; 16]);

type Machines = Vec<(u8, Leadership)>;

fn put(key: &str, value: &[u8]) -> Put {
    Put { key: key.to_owned(), value: Some(Value::from(value.to_vec())) }
}

fn values(machine: &Leadership) -> BTreeMap<&str, &[u8]> {
    let of_users = |(key, ..): &(&String, WriteVersion, &Value)| key.starts_with("task/") || key.starts_with("token/");
    let all = with_prefix(&machine.durable().registers, "").filter(of_users);
    all.map(|(key, _, value)| (key.as_str(), value.inline().unwrap())).collect()
}

const BEFORE: [(&str, &[u8]); 3] = [("task/both", b"own"), ("task/own", b"own"), ("token/both", b"own")];
const SNAPSHOT: [(&str, &[u8]); 3] = [("task/both", b"saved"), ("token/both", b"saved"), ("token/saved", b"saved")];
const AFTER: [(&str, &[u8]); 3] = [("task/both", b"saved"), ("token/both", b"own"), ("token/saved", b"saved")];

/// Three voters with data of their own and a staged snapshot. The first one has proposed the decision.
fn deciding() -> Machines {
    let (mut three, now) = (cluster_with_leader(), at(Duration::ZERO));
    let staged = SNAPSHOT.map(|(key, value)| put(&staged_key(7, key), value));
    for batch in [&BEFORE.map(|(key, value)| put(key, value))[..], &staged[..1], &staged[1..]] {
        three[0].1.propose(batch, now).unwrap();
        deliver_messages(&mut three, now);
    }
    let lost_clusters = vec![LostCluster { id: LOST, epoch: Epoch(9), voters: vec![Instance([55; 16])] }];
    let restore =
        Restore { id: 7, staged_count: 3, epoch: EPOCH, retained_keys: vec!["token/".to_owned()], lost_clusters };
    three[0].1.propose(&[put(PENDING_KEY, &codec::encode(&restore).unwrap())], now).unwrap();
    three
}

fn run(machines: &mut Machines, from_second: u64, messages: usize) -> bool {
    run_agents(machines, from_second, messages, |leader, epoch| {
        let seen = values(leader);
        assert!(seen == BEFORE.into() || seen == AFTER.into() && epoch >= EPOCH, "{seen:?}");
    })
}

fn leader(machines: &Machines) -> &Leadership {
    let mut leaders =
        machines.iter().filter(|(_, it)| matches!(it.election.role(), Role::Leading(it) if it.is_active()));
    &leaders.next().expect("a leader").1
}

#[test]
fn a_restore_is_atomic_across_a_leader_crash_and_restart() {
    let mut outcomes = Vec::new();
    for messages in 0..60 {
        let mut machines = deciding();
        run(&mut machines, 0, messages);
        let dead = machines.remove(0);
        run(&mut machines, 10, usize::MAX);
        let is_restored = values(leader(&machines)) == AFTER.into();
        assert_eq!(leader(&machines).lost_clusters().len(), usize::from(is_restored), "{messages}");

        machines[0] = restarted(&dead, Rules::default(), 20);
        run(&mut machines, 20, usize::MAX);
        let expected = if is_restored { AFTER } else { BEFORE };
        assert_eq!(values(leader(&machines)), expected.into(), "{messages}");
        assert_eq!(with_prefix(&leader(&machines).durable().registers, STAGED_PREFIX).count(), 0, "{messages}");
        outcomes.push(is_restored);
    }
    assert!(outcomes.is_sorted() && !outcomes[0] && outcomes[59], "{outcomes:?}");
}

#[test]
fn a_voter_that_missed_the_restore_accepts_post_restore_epochs() {
    let mut machines = deciding();
    let away = machines.pop().unwrap();
    run(&mut machines, 0, usize::MAX);
    machines[0] = away;
    run(&mut machines, 10, usize::MAX);
    assert_eq!(values(leader(&machines)), AFTER.into());
    assert!(machines.iter().all(|(_, machine)| machine.node.acceptor.promised_epoch() > EPOCH));
}

/// Whether a machine stops on this `Replaced` message from another cluster.
fn stops(machine: &mut Leadership, lost: ClusterId, epoch: Epoch) -> bool {
    let header = Header { cluster: Some(ClusterId([8; 16])), ..machine.node.header() };
    let message = Message { header, body: Body::Replaced { replaced_clusters: vec![lost], epoch } };
    machine.handle_message(address(9), message, at(Duration::from_secs(10)));
    is_stopped(machine)
}

fn is_stopped(machine: &mut Leadership) -> bool {
    while let Some(output) = machine.poll_output() {
        match output {
            Output::Persist { ticket, .. } => machine.handle_persisted(ticket, at(Duration::from_secs(10))),
            Output::Event(Event::Fatal { text }) => return text.contains("lost cluster"),
            _ => {}
        }
    }
    false
}

#[test]
fn an_agent_of_a_replaced_cluster_stops_permanently() {
    let mut three = cluster_with_leader();
    assert!(!stops(&mut three[0].1, LOST, EPOCH), "that is about another cluster");
    assert!(stops(&mut three[0].1, ClusterId([7; 16]), EPOCH));
    assert!(is_stopped(&mut restarted(&three[0], Rules::default(), 20).1));
}

#[test]
fn the_later_of_two_restores_of_a_cluster_wins() {
    let mut machines = deciding();
    run(&mut machines, 0, usize::MAX);
    assert!(!stops(&mut machines[0].1, LOST, Epoch(EPOCH.0 - 1)));
    assert!(!stops(&mut machines[0].1, ClusterId([6; 16]), EPOCH.next()));
    assert!(stops(&mut machines[0].1, LOST, EPOCH.next()));
}
