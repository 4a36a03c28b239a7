//! Without faults nothing changes over simulated hours: no leader loses its lease, and no member is declared down.

use quorate_core::cluster::leadership::Rules;
use quorate_core::cluster::settings::Profile;

use super::scenario::{MS, SECOND, Scenario};
use super::world::World;
use crate::leadership::env_number;

/// The simulated minutes per profile. Set `SIM_CALM_MINUTES` to simulate hours.
const MINUTES: u64 = 4;

fn check(profile: Profile, agents: usize, factor: u64) {
    let busy = Scenario {
        drift: 0.0049,
        request_interval: 200 * MS * factor,
        run_interval: SECOND * factor,
        ..Scenario::calm(profile, agents)
    };
    let mut world = World::new(busy, Rules::default(), 1, env_number("SIM_SEED").is_some());
    // Allow for bootstrap, and a leadership transfer if the lowest ID was not the first leader.
    let settled = settle_micros(profile) * 4 + 20 * SECOND;
    world.run_until(settled).unwrap();
    let (before, down) = (world.led.len(), world.stats.get("members down"));
    let leader = world.only_leader();
    assert_eq!(leader, Some(0), "{profile}: the lowest id leads");
    let minutes = env_number("SIM_CALM_MINUTES").unwrap_or(MINUTES) * factor;
    world.run_until(settled + minutes * 60 * SECOND).unwrap();
    assert_eq!(world.led.len(), before, "{profile}: a leader fell though nothing was wrong: {:?}", world.led);
    assert_eq!(world.stats.get("members down"), down, "{profile}: somebody was taken for dead");
    assert_eq!(world.only_leader(), Some(0));
    assert_eq!(world.stats.get("leases lost"), u64::try_from(before).unwrap() - 1);
    assert!(world.stats.get("runs") > minutes * 20 / factor, "{}", world.stats);
    println!("{profile}: {agents} agents, {minutes} quiet minutes; {}", world.stats);
}

fn settle_micros(profile: Profile) -> u64 {
    u64::try_from(profile.timing().lease.settle.as_micros()).unwrap()
}

/// Returns the leader and the number of leadership terms after `minutes` at these clock rates.
fn with_clocks(rates: [f64; 3], minutes: u64) -> (Option<usize>, usize) {
    let slow = Scenario { request_interval: 10 * SECOND, run_interval: 10 * SECOND, ..Scenario::calm(Profile::Lan, 3) };
    let mut world = World::new(slow, Rules::default(), 1, false);
    for (host, rate) in rates.into_iter().enumerate() {
        world.hosts[host].clock.set_rate(rate, 0);
    }
    world.run_until(30 * SECOND).unwrap();
    assert_eq!(world.only_leader(), Some(0));
    let before = world.led.len();
    world.run_until((30 + minutes * 60) * SECOND).unwrap();
    (world.only_leader(), world.led.len() - before)
}

#[test]
fn follower_clock_drift_does_not_change_the_leader() {
    assert_eq!(with_clocks([1.0, 1.0, 1.015], 5), (Some(0), 0));
    assert_eq!(with_clocks([1.0, 0.984, 1.0], 5), (Some(0), 0));
}

#[test]
fn a_leader_with_clock_drift_steps_down() {
    let (_, changes) = with_clocks([1.03, 1.0, 1.0], 2);
    assert!(changes > 0);
}

#[test]
fn a_fault_free_local_cluster_keeps_its_leader() {
    check(Profile::Local, 3, 1);
}

#[test]
fn a_fault_free_lan_cluster_keeps_its_leader() {
    check(Profile::Lan, 5, 1);
}

#[test]
fn a_fault_free_wan_cluster_keeps_its_leader() {
    check(Profile::Wan, 5, 8);
}
