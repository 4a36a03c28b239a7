//! Runs one seed of the composed core.

use quorate_core::cluster::leadership::Rules;

use super::scenario::{MS, SECOND, Scenario};
use super::world::World;
use crate::leadership::facts::Violation;
use crate::seeds::Outcome;

/// Runs one simulation, from bootstrap to recovery.
pub(super) fn run(scenario: &Scenario, rules: Rules, seed: u64, trace: bool) -> Outcome {
    let mut world = World::new(with_seeded_size(scenario, seed), rules, seed, trace);
    // A panic in the core is reported like any other failure, with its seed.
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| simulate(&mut world, seed)));
    let result = outcome.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map_or("a panic", String::as_str).to_owned();
        Err(Violation { invariant: "panic", text, at: world.real() })
    });
    let mut stats = std::mem::take(&mut world.stats);
    let counts = &world.net.counts;
    stats.add("datagrams", counts.sent);
    stats.add("lost datagrams", counts.lost);
    stats.add("doubled datagrams", counts.duplicated);
    stats.add("datagrams into a cut", counts.cut);
    stats.add("fenced off", world.resources.refused);
    stats.add("fence passed", world.resources.accepted);
    stats.add("excused overlaps of runs", world.overlaps.excused);
    Outcome { stats, result, simulated: world.real(), gap: world.gaps.longest }
}

/// Scenarios with the default timing have two to seven agents, depending on the seed.
fn with_seeded_size(scenario: &Scenario, seed: u64) -> Scenario {
    if scenario.name != "cluster-lan" {
        return scenario.clone();
    }
    let agents = 2 + usize::try_from(seed % 6).unwrap();
    Scenario { agents, bootstrap_voters: agents.min(5), ..scenario.clone() }
}

fn simulate(world: &mut World, seed: u64) -> Result<(), Violation> {
    world.run_until(world.scenario.faults_end)?;
    if let Some(timeout) = world.scenario.heals_within {
        world.end_faults();
        if world.is_stuck_by_lost_disks() {
            world.stats.count("stuck by lost disks");
            world.run_until(world.real() + 2 * SECOND)?;
        } else {
            let wait_for_lowest = seed.is_multiple_of(world.scenario.lowest_id_check_period);
            let elapsed = world.run_until_healed(timeout, wait_for_lowest)?;
            world.stats.add("healing, ms", elapsed / MS);
            world.stats.add("watched until the lowest leads", u64::from(wait_for_lowest));
            if let Some(leader) = world.only_leader() {
                world.read_all(leader);
            }
        }
    }
    world.check_histories();
    world.run_until(world.real())
}
