//! The member with the lowest ID cannot be the leader: its disk often stalls for longer than a lease, or it is
//! unreachable over TCP. Another member must be the leader most of the time.

use std::time::Duration;

use quorate_core::cluster::leadership::Rules;

use super::clock::SimTime;
use super::scenario::{SECOND, Scenario};
use super::world::World;

const STEP: SimTime = SECOND / 20;
const LENGTH: SimTime = 1_200 * SECOND;

/// Returns the percentage of time without a leader, and the longest leaderless period.
fn measure_leaderless(world: &mut World) -> (f64, SimTime) {
    world.run_until(10 * SECOND).unwrap();
    let (mut total, mut current_gap, mut longest) = (0, 0, 0);
    while world.real < LENGTH {
        world.run_until(world.real + STEP).unwrap();
        if world.leaders().is_empty() {
            total += STEP;
            current_gap += STEP;
            longest = longest.max(current_gap);
        } else {
            current_gap = 0;
        }
    }
    (100.0 * Duration::from_micros(total).div_duration_f64(Duration::from_micros(LENGTH)), longest)
}

#[test]
fn while_the_disk_of_the_lowest_id_hangs_the_others_lead() {
    let scenario = Scenario { faults: &[], work_interval: 20 * SECOND, ..Scenario::hanging_first() };
    for seed in 0..20 {
        let mut world = World::new(scenario.clone(), Rules::default(), seed, false);
        let (share, longest) = measure_leaderless(&mut world);
        let longest = Duration::from_micros(longest);
        assert!(share < 6.0 && longest < Duration::from_secs(20), "seed {seed}: {share:.1} %, at most {longest:?}");
    }
}

#[test]
fn while_the_writes_of_the_lowest_id_get_lost_the_others_lead() {
    let scenario =
        Scenario { faults: &[], blocked_tcp: [true, false], work_interval: 20 * SECOND, ..Scenario::three() };
    for seed in 0..20 {
        let mut world = World::new(scenario.clone(), Rules::default(), seed, false);
        let (share, longest) = measure_leaderless(&mut world);
        let longest = Duration::from_micros(longest);
        assert!(share < 20.0 && longest < Duration::from_secs(20), "seed {seed}: {share:.1} %, at most {longest:?}");
    }
}

#[test]
fn another_agent_leads_when_the_lowest_id_cannot_receive_data() {
    let scenario = Scenario { faults: &[], blocked_tcp: [false, true], ..Scenario::three() };
    for seed in 0..20 {
        let mut world = World::new(scenario.clone(), Rules::default(), seed, false);
        world.run_until(10 * SECOND).unwrap();
        assert!(world.crash(0));
        world.run_until(20 * SECOND).unwrap();
        world.start(0);
        world.run_until(25 * SECOND).unwrap();
        assert!(world.crash(1));
        world.run_until(28 * SECOND).unwrap();
        world.start(1);
        let begun = world.real;
        while world.leaders().is_empty() {
            world.run_until(world.real + STEP).unwrap();
            assert!(world.real < begun + 10 * SECOND, "seed {seed}: nobody leads");
        }
    }
}

#[test]
fn an_active_leader_whose_writes_are_dropped_is_replaced() {
    for seed in 0..5 {
        let scenario = Scenario { faults: &[], work_interval: 2 * SECOND, ..Scenario::three() };
        let mut world = World::new(scenario, Rules::default(), seed, false);
        world.run_until(10 * SECOND).unwrap();
        assert_eq!(world.leaders(), [0]);
        world.scenario.blocked_tcp = [true, false];
        world.propose(0);
        world.run_until(135 * SECOND).unwrap();
        assert!(world.led.iter().any(|(at, _, who)| *at > 10 * SECOND && who.host != 0), "seed {seed}");
    }
}
