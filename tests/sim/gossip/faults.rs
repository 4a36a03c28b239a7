//! Checks that every member rejoins after partitions, pauses and false failure reports, without a message flood (G3,
//! G7).

use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::membership::Event;
use quorate_core::cluster::settings::Profile;
use quorate_proto::Generation;

use super::world::{World, addr, id, ms, secs};
use crate::net::Link;

#[test]
fn a_healed_partition_converges_within_the_reseed_period_plus_two_seconds() {
    let limit = Profile::Lan.timing().gossip.reseed_period.mul_f64(1.1) + secs(2);
    for (count, seed) in [(5, 1), (5, 2), (6, 3), (6, 4), (3, 5), (7, 6), (2, 7)] {
        let mut world = World::formed(seed, count, Link::LAN.with_loss(0.05));
        let (side_a, side_b): (Vec<_>, Vec<_>) =
            ((0..count / 2).map(addr).collect(), (count / 2..count).map(addr).collect());
        world.net.partition(&side_a, &side_b);
        world.run_for(secs(30));
        assert!(world.count(|event| matches!(event, Event::Down { .. })) >= count);
        world.net.heal();
        world.run_until("all see all", limit, World::all_see_all);
        world.run_for(secs(20));
        assert!(world.all_see_all());
        assert!(world.total(|stats| stats.renewals) <= 2 * count as u64, "each renews about once");
    }
}

#[test]
fn members_isolated_for_a_day_find_each_other_again() {
    let mut world = World::formed(1, 3, Link::LAN);
    let hosts: Vec<_> = (0..3).map(addr).collect();
    for host in &hosts {
        let others: Vec<_> = hosts.iter().copied().filter(|other| other != host).collect();
        world.net.partition(&[*host], &others);
    }
    world.run_for(secs(26 * 60 * 60));
    assert!(world.agents.values().all(|agent| agent.membership.members().count() == 1), "the dead are forgotten");
    world.net.heal();
    world.run_until("all see all", secs(5), World::all_see_all);
}

#[test]
fn a_broken_link_between_two_members_causes_no_false_failures() {
    for both_ways in [false, true] {
        let mut world = World::formed(1, 3, Link::LAN);
        world.net.cut(addr(0), addr(1));
        if both_ways {
            world.net.cut(addr(1), addr(0));
        }
        world.run_for(secs(120));
        assert!(world.net.counts.cut > 100);
        assert_eq!(world.false_downs, []);
        assert!(world.all_see_all());
    }
}

/// During an election, a false verdict about the next candidate would let a higher ID win.
#[test]
fn a_member_that_cannot_receive_gets_no_healthy_member_declared_down() {
    for (count, seed) in [3, 5].into_iter().flat_map(|count| (0..50).map(move |seed| (count, seed))) {
        let mut world = World::formed(seed, count, Link::LAN);
        world.run_for(ms(10 * seed));
        for other in 1..count {
            world.net.cut(addr(other), addr(0));
        }
        world.run_for(secs(10));
        assert_eq!(world.state(0, 1), Some(MemberState::Down));
        world.net.heal();
        world.run_until("all see all", secs(15), World::all_see_all);
        world.false_downs.retain(|(_, observer, subject)| *observer != addr(0) && *subject != id(0));
        assert_eq!(world.false_downs, [], "{count} members, seed {seed}");
    }
}

#[test]
fn the_exit_of_a_member_that_once_refuted_a_suspicion_spreads_by_gossip() {
    let mut world = World::formed(1, 3, Link::LAN);
    world.net.pause(addr(2), ms(950));
    world.run_for(secs(3));
    assert!(world.stats(2).refutations > 0);
    world.kill(2);
    world.act(addr(0), |membership, now| membership.handle_process_exit(&id(2), Generation(u64::MAX), now));
    world.run_until("all know before a probe fails", ms(50), |world| world.all_see(2, MemberState::Down));
}

#[test]
fn heavy_one_way_packet_loss_causes_no_false_failures() {
    let mut world = World::formed(1, 5, Link::LAN);
    world.net.set_link_between(addr(0), addr(1), Link::LAN.with_loss(0.9));
    world.run_for(secs(120));
    assert!(world.net.counts.lost > 50);
    assert_eq!(world.false_downs, []);
}

#[test]
fn a_pause_shorter_than_probe_period_plus_suspicion_timeout_is_tolerated() {
    for seed in 0..10 {
        let mut world = World::formed(seed, 3, Link::LAN);
        for _ in 0..20 {
            world.net.pause(addr(1), ms(950));
            world.run_for(secs(6));
        }
        assert_eq!(world.false_downs, []);
        assert!(world.count(|event| matches!(event, Event::Late { .. })) >= 15);
    }
}

#[test]
fn a_paused_agent_rejoins_and_declares_no_member_down() {
    for seed in 0..10 {
        let mut world = World::formed(seed, 5, Link::LAN.with_loss(0.1));
        world.clear_events();
        world.net.pause(addr(0), secs(5));
        world.run_for(secs(4));
        assert_eq!(world.state(1, 0), Some(MemberState::Down));
        world.run_until("it is back", secs(5), World::all_see_all);
        world.run_for(secs(5));
        assert_eq!(world.agent(0).events.iter().filter(|(_, event)| matches!(event, Event::Down { .. })).count(), 0);
        assert!(world.false_downs.iter().all(|(_, _, about)| *about == id(0)), "{:?}", world.false_downs);
    }
}

#[test]
fn a_renewed_agent_rejoins_even_if_its_first_messages_are_lost() {
    for seed in 0..10 {
        let mut world = World::formed(seed, 3, Link::LAN);
        declare_down(&mut world, 2);
        world.run_until("it hears of it", secs(1), |world| world.stats(2).phase == "declared down");
        let others: Vec<_> = (0..2).map(addr).collect();
        world.net.partition(&[addr(2)], &others);
        world.run_until("it renews", ms(200), |world| world.stats(2).renewals == 1);
        world.run_for(ms(50));
        world.net.heal();
        world.run_until("all see all", ms(1_200), World::all_see_all);
    }
}

#[test]
fn identity_renewals_back_off_when_an_agent_is_repeatedly_declared_down() {
    let mut world = World::formed(1, 3, Link::LAN);
    for _ in 0..1_200 {
        declare_down(&mut world, 2);
        world.run_for(ms(50));
    }
    let renewals = world.stats(2).renewals;
    assert!((5..=20).contains(&renewals), "{renewals} in a minute");
    world.run_until("all see all", secs(10), World::all_see_all);
}

/// Falsely reports to the other agents that an agent is down.
pub(super) fn declare_down(world: &mut World, number: usize) {
    for other in (0..3).filter(|other| *other != number) {
        world
            .act(addr(other), |membership, now| membership.handle_process_exit(&id(number), Generation(u64::MAX), now));
    }
}
