//! Scenarios without one of the rules. They must fail, because a scenario that passes without its rule proves nothing.
//!
//! Each test here has its counterpart with the rule in place in the other modules.

use quorate_core::cluster::membership::{Event, Membership, Rule};

use super::faults::declare_down;
use super::world::{World, addr, id, identity, ms, secs};
use crate::net::Link;

#[test]
fn without_rejoining_a_lost_first_message_is_not_repeated() {
    let slow = |tweak: fn(&mut Membership)| {
        let mut world = World::with_tweak(1, tweak);
        let others: Vec<_> = (1..3).map(addr).collect();
        world.net.partition(&[addr(0)], &others);
        world.net.partition(&[addr(1)], &[addr(2)]);
        world.start_all(3);
        world.run_for(secs(1));
        world.net.heal();
        world.run_for(secs(30));
        world.all_see_all()
    };
    assert!(slow(|_| {}));
    assert!(!slow(|membership| {
        membership.disable_rule(Rule::Rejoin);
        membership.disable_rule(Rule::Reseed);
    }));
}

#[test]
fn without_reseeding_partitioned_groups_never_merge() {
    let mut world = World::with_tweak(1, |membership| membership.disable_rule(Rule::Reseed));
    world.seeds = (0..6).map(addr).collect();
    let (side_a, side_b): (Vec<_>, Vec<_>) = ((0..3).map(addr).collect(), (3..6).map(addr).collect());
    world.net.partition(&side_a, &side_b);
    world.start_all(6);
    world.run_for(secs(20));
    world.net.heal();
    world.run_for(secs(120));
    assert!(!world.all_see_all());
}

#[test]
fn without_the_join_burst_a_large_cluster_converges_slowly() {
    let mut world = World::with_tweak(1, |membership| {
        membership.disable_rule(Rule::Burst);
        membership.disable_rule(Rule::RetransmitBudget);
    });
    world.start_all(50);
    world.run_for(secs(2));
    assert!(!world.all_see_all());
}

#[test]
fn without_dropping_refuted_suspicions_healthy_agents_are_declared_down() {
    let mut world =
        World::formed_with(1, 3, Link::LAN.with_loss(0.2), |membership| membership.disable_rule(Rule::StaleTimer));
    world.run_for(secs(600));
    assert!(world.total(|stats| stats.renewals) > 10, "{}", world.total(|stats| stats.renewals));
}

#[test]
fn without_backoff_identity_renewals_are_unthrottled() {
    let mut world = World::formed_with(1, 3, Link::LAN, |membership| membership.disable_rule(Rule::Backoff));
    for _ in 0..200 {
        declare_down(&mut world, 2);
        world.run_for(ms(50));
    }
    let renewals = world.stats(2).renewals;
    assert!(renewals > 30, "{renewals} in ten seconds");
}

#[test]
fn without_generation_adoption_an_agent_with_a_stale_generation_cannot_rejoin() {
    let mut world = World::formed_with(1, 3, Link::LAN, |membership| membership.disable_rule(Rule::AdoptGeneration));
    world.kill(2);
    world.run_for(secs(10));
    world.start(identity(2, 5));
    world.run_for(secs(60));
    assert!(!world.all_see_all());
}

#[test]
fn a_leave_sent_only_once_sometimes_arrives_late() {
    use quorate_core::cluster::member::MemberState;
    let count_late_leaves = |tweak: fn(&mut Membership)| {
        (0..150)
            .filter(|seed| {
                let mut world = World::formed_with(*seed, 3, Link::LAN.with_loss(0.3), tweak);
                world.act(addr(1), Membership::leave);
                world.run_for(secs(1));
                !world.all_see(1, MemberState::Left)
            })
            .count()
    };
    let (with, without) =
        (count_late_leaves(|_| {}), count_late_leaves(|membership| membership.disable_rule(Rule::LeaveRepeats)));
    assert!(with == 0 && without > 3, "{with} with the rule, {without} without");
}

#[test]
fn without_retransmit_budget_and_buddy_system_healthy_suspects_are_declared_down() {
    let false_downs = |tweak: fn(&mut Membership)| {
        let mut world = World::formed_with(1, 3, Link::LAN.with_loss(0.2), tweak);
        world.run_for(secs(600));
        world.false_downs.len()
    };
    let neither = false_downs(|membership| {
        membership.disable_rule(Rule::RetransmitBudget);
        membership.disable_rule(Rule::NotifySuspects);
    });
    let no_buddy = false_downs(|membership| membership.disable_rule(Rule::NotifySuspects));
    let no_budget = false_downs(|membership| membership.disable_rule(Rule::RetransmitBudget));
    assert!(neither > 50, "{neither}");
    assert_eq!((no_buddy, no_budget), (0, 0), "either alone is enough for three agents");
}

#[test]
fn probing_that_stopped_starts_again_only_with_the_watchdog() {
    let detects = |tweak: fn(&mut Membership)| {
        let mut world = World::formed_with(1, 2, Link::LAN, tweak);
        world.act(addr(0), |membership, _| membership.stop_probing());
        world.run_for(secs(3));
        world.kill(1);
        world.run_for(secs(10));
        world.agent(0).events.iter().any(|(_, event)| *event == Event::Down { id: id(1) })
    };
    assert!(detects(|_| {}));
    assert!(!detects(|membership| membership.disable_rule(Rule::Watchdog)));
}

#[test]
fn without_pause_compensation_a_paused_agent_suspects_healthy_members() {
    let suspicions = |tweak: fn(&mut Membership)| {
        let mut total = 0;
        for seed in 0..20 {
            let slow = Link { delay: ms(20), ..Link::LAN.with_loss(0.3) };
            let mut world = World::formed_with(seed, 3, slow, tweak);
            for _ in 0..20 {
                let before = world.stats(0).suspicions;
                world.net.pause(addr(0), ms(900));
                world.run_for(ms(905));
                total += world.stats(0).suspicions - before;
                world.run_for(secs(2));
            }
        }
        total
    };
    let (with, without) = (suspicions(|_| {}), suspicions(|membership| membership.disable_rule(Rule::Lateness)));
    assert!(with * 3 < without, "{with} with the rule, {without} without");
}

#[test]
fn a_partitioned_member_evicts_healthy_ones_unless_its_down_reports_are_ignored() {
    let count_false_downs = |tweak: fn(&mut Membership)| {
        let mut total = 0;
        for seed in 0..30 {
            let mut world = World::formed_with(seed, 5, Link::LAN, tweak);
            world.net.partition(&[addr(4)], &(0..4).map(addr).collect::<Vec<_>>());
            world.run_for(ms(2_000 + 250 * seed));
            world.net.heal();
            world.run_until("all see all", secs(15), World::all_see_all);
            world.run_for(secs(5));
            total += world
                .false_downs
                .iter()
                .filter(|(_, observer, subject)| *observer != addr(4) && *subject != id(4))
                .count();
        }
        total
    };
    let (with, without) =
        (count_false_downs(|_| {}), count_false_downs(|membership| membership.disable_rule(Rule::IgnoreStaleVerdicts)));
    assert!(with == 0 && without > 30, "{with} with the rule, {without} without");
}
