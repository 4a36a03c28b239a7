//! Runs one seed.

use quorate_core::cluster::leadership::Rules;

use super::facts::Violation;
use super::scenario::Scenario;
use super::world::World;
use crate::seeds::Outcome;

/// Runs one simulation, from bootstrap to recovery.
pub(super) fn run(scenario: &Scenario, rules: Rules, seed: u64, trace: bool) -> Outcome {
    let mut world = World::new(scenario.clone(), rules, seed, trace);
    // A panic in the core is reported like any other failure, with its seed.
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| simulate(&mut world)));
    let result = outcome.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map_or("a panic", String::as_str).to_owned();
        Err(Violation { invariant: "panic", text, at: world.real })
    });
    let mut stats = std::mem::take(&mut world.stats);
    stats.add("messages", world.network.sent);
    stats.add("lost messages", world.network.lost);
    stats.add("doubled messages", world.network.duplicated);
    stats.add("messages into a cut", world.network.cut_off);
    stats.add("fenced off", world.resources.refused);
    stats.add("fence passed", world.resources.accepted);
    Outcome { stats, result, simulated: world.real, gap: 0 }
}

fn simulate(world: &mut World) -> Result<(), Violation> {
    world.run_until(world.scenario.faults_end)?;
    if !world.scenario.must_heal {
        return Ok(());
    }
    world.end_faults();
    if world.is_stuck_by_lost_disks() {
        world.stats.count("stuck by lost disks");
        return world.run_until(world.real + 5 * super::scenario::SECOND);
    }
    let elapsed = world.run_until_healed()?;
    world.stats.add("healing, ms", elapsed / 1_000);
    Ok(())
}
