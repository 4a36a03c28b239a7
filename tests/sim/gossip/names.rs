//! Two processes with one name cause warnings, but no flood of messages.

use quorate_core::cluster::membership::Event;
use quorate_proto::message::Voter;
use quorate_proto::{Generation, Identity, Instance};

use super::world::{World, addr, id, identity, secs};
use crate::net::Link;

fn is_conflict(event: &Event) -> bool {
    matches!(event, Event::Conflict { id: name, .. } if *name == id(2))
}

fn is_duplicate_agent(event: &Event) -> bool {
    matches!(event, Event::DuplicateProcess { id: name, .. } if *name == id(2))
}

#[test]
fn a_second_data_directory_with_a_live_members_id_raises_a_conflict_everywhere() {
    for (seed, generation) in [(1, 2_000), (2, 500)] {
        let mut world = World::formed(seed, 3, Link::LAN);
        world.start(Identity { instance: Instance([77; 16]), gossip_addr: addr(5), ..identity(2, generation) });
        world.run_for(secs(30));
        for number in 0..2 {
            let heard = world.agent(number).events.iter().any(|(_, event)| is_conflict(event));
            assert!(heard, "generation {generation}: agent {number} noticed");
        }
        let before = world.net.counts.sent;
        world.run_for(secs(60));
        assert!(world.net.counts.sent - before < 60 * 60, "no storm: {}", world.net.counts.sent - before);
        assert!(world.total(|stats| stats.renewals) < 60, "{}", world.total(|stats| stats.renewals));
        assert!(world.false_downs.iter().all(|(_, _, about)| *about == id(2)));
    }
}

#[test]
fn a_copied_data_directory_raises_an_alarm_without_a_message_storm() {
    let mut world = World::formed(1, 3, Link::LAN);
    world.start(Identity { gossip_addr: addr(5), ..identity(2, 2_000) });
    world.run_for(secs(60));
    assert!(world.count(is_duplicate_agent) > 0);
    let before = world.net.counts.sent;
    world.run_for(secs(60));
    assert!(world.net.counts.sent - before < 60 * 60, "no storm: {}", world.net.counts.sent - before);
    let adoptions = world.total(|stats| stats.adoptions);
    assert!(adoptions < 60, "{adoptions} generations taken in two minutes");
}

#[test]
fn a_voter_keeps_its_id_against_another_data_directory() {
    let mut world = World::formed(1, 3, Link::LAN);
    let voters: Vec<_> = (0..3).map(|n| Voter { id: id(n), instance: identity(n, 0).instance }).collect();
    for number in 0..3 {
        world.act(addr(number), |membership, _| membership.handle_voters(&voters));
    }
    let rogue = Identity { instance: Instance([77; 16]), gossip_addr: addr(5), ..identity(2, 2_000) };
    let seen = |world: &World, number: usize| {
        let member = world.agent(number).membership.member(&id(2)).unwrap();
        (member.identity.instance, member.state.as_str())
    };
    let voter = identity(2, 0).instance;
    world.start(rogue.clone());
    world.run_for(secs(60));
    assert_eq!(world.false_downs.iter().filter(|(_, observer, _)| *observer != addr(5)).count(), 0);
    assert_eq!([seen(&world, 0), seen(&world, 1)], [(voter, "alive"); 2]);
    assert!(world.count(is_conflict) > 0, "it is noticed");
    // While the voter is down, the duplicate takes its place.
    world.kill(2);
    world.run_for(secs(20));
    assert_eq!([seen(&world, 0), seen(&world, 1)], [(rogue.instance, "alive"); 2]);
    world.start(identity(2, 1_500));
    world.act(addr(2), |membership, _| membership.handle_voters(&voters));
    world.run_for(secs(20));
    assert_eq!([seen(&world, 0), seen(&world, 1)], [(voter, "alive"); 2]);
}

#[test]
fn generations_never_decrease() {
    let mut world = World::formed(1, 3, Link::LAN.with_loss(0.1));
    let mut last = Generation(0);
    for round in 0..20 {
        super::faults::declare_down(&mut world, 2);
        if round % 5 == 4 {
            world.kill(2);
            world.start(identity(2, 1_000 - round));
        }
        world.run_for(secs(3));
        let own = world.agent(0).membership.member(&id(2)).unwrap().identity.generation;
        assert!(own >= last, "{own} after {last}");
        last = own;
    }
}
