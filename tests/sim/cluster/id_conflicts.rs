//! A second agent is started by mistake with a voter's ID, on another machine. Its service manager restarts it after
//! every forced stop.

use quorate_core::cluster::Durable;
use quorate_core::cluster::leadership::Rules;
use quorate_core::cluster::settings::Profile;
use quorate_proto::Instance;

use super::registers;
use super::scenario::{MS, SECOND, Scenario};
use super::world::{SimEvent, World, member};
use crate::leadership::clock::SimTime;
use crate::leadership::disk::Disk;

const VOTERS: usize = 3;
/// The host of the second agent.
const SECOND_AGENT: usize = 3;
const ITS_INSTANCE: Instance = Instance([99; 16]);

/// Creates three agents without faults, then starts a fourth with the ID of `copied`.
fn cluster(copied: usize, seed: u64) -> World {
    let calm =
        Scenario { bootstrap_voters: VOTERS, faults_start: 5 * SECOND, ..Scenario::calm(Profile::Lan, VOTERS + 1) };
    let mut world = World::new(calm, Rules::default(), seed, crate::leadership::env_number("SIM_SEED").is_some());
    world.hosts[SECOND_AGENT].id = member(copied);
    world.hosts[SECOND_AGENT].disk = Disk::new(99, Durable::fresh(member(copied), ITS_INSTANCE));
    world.run_until(20 * SECOND).unwrap();
    world
}

fn voters(world: &World, host: usize) -> Vec<Instance> {
    let (_, voters) = registers::voters(&world.hosts[host].disk.durable).unwrap();
    voters.0.iter().map(|voter| voter.instance).collect()
}

/// Restarts the voter after a downtime of `away`.
fn restart(copied: usize, away: SimTime, seed: u64) {
    let mut world = cluster(copied, seed);
    assert!(world.stats.get("processes told to stop") > 0, "seed {seed}");
    let before = voters(&world, 0);
    assert!(!before.contains(&ITS_INSTANCE));
    assert!(world.kill(copied));
    world.after(away, SimEvent::Start { host: copied });
    world.run_until(world.real() + away + SECOND).unwrap();
    let lives: Vec<_> = (0..VOTERS).map(|host| world.hosts[host].process.as_ref().map(|it| it.life)).collect();
    assert!(lives.iter().all(Option::is_some), "seed {seed}: {lives:?}");
    let told = world.stats.get("processes told to stop");
    world.run_until(world.real() + 60 * SECOND).unwrap();
    let after: Vec<_> = (0..VOTERS).map(|host| world.hosts[host].process.as_ref().map(|it| it.life)).collect();
    assert_eq!(lives, after, "seed {seed}, n{}, {away} us: no voter is told to stop", copied + 1);
    assert!(world.stats.get("processes told to stop") > told, "the second agent is");
    for host in 0..VOTERS {
        assert_eq!(voters(&world, host), before, "seed {seed}: n{} knows the same voters", host + 1);
    }
    assert_eq!(world.only_leader(), Some(0), "seed {seed}");
}

#[test]
fn a_voter_that_restarts_keeps_its_id_against_a_second_agent() {
    for seed in 1..=6 {
        for copied in 0..VOTERS {
            restart(copied, 100 * MS, seed);
            restart(copied, 1_500 * MS, seed);
            // Long enough that all others see the second agent in its place. `replace_after` is four seconds here.
            restart(copied, 4_500 * MS, seed);
        }
    }
}

#[test]
fn a_voter_that_does_not_come_back_is_replaced_from_another_address() {
    let mut world = cluster(2, 1);
    assert!(world.kill(2));
    world.run_until(world.real() + 60 * SECOND).unwrap();
    let now = voters(&world, 0);
    assert!(now.contains(&ITS_INSTANCE) && now.len() == VOTERS, "{now:?}");
}
