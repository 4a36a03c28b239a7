//! Rolling replacement: automation replaces every machine under a new ID, and checks only the readiness of each new one.
//!
//! The seed chooses the size, the order of start and stop, the IDs, boot times, clean stops or power-offs, and a witness.

use quorate_core::cluster::leadership::Rules;

use super::fleet::{CheckResult, Fleet, SETTLE, TEN_MINUTES};
use super::scenario::{MS, SECOND};
use crate::leadership::rng::Rng;
use crate::leadership::{env_number, first_seed};
use crate::seeds::{Outcome, run_seeds};
use crate::selection::is_selected;

const NAME: &str = "cluster-rollout";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    StopFirst,
    StartFirst,
    /// Each old machine stops only when the next new one is ready too.
    Overlap,
}

/// What the automation checks before it stops the next machine.
type Gate = fn(&Fleet, &str) -> bool;

fn run(seed: u64, gate: Gate) -> Outcome {
    let mut rng = Rng::new(seed);
    let size = [3, 3, 5][rng.index(3)];
    let witness = rng.percent(25).then(|| rng.index(size));
    let role = |at: usize| if Some(at % size) == witness { "w" } else { "" };
    let ids: Vec<String> = (0..2 * size).map(|at| format!("i{}-{at}{}", rng.range(10, 99), role(at))).collect();
    let (old, new) = ids.split_at(size);
    let mut fleet = Fleet::new(old, Rules::default(), seed);
    let result = replace_all(&mut fleet, old, new, gate, &mut rng);
    let world = fleet.world;
    Outcome { result, simulated: world.real(), gap: world.gaps.longest, stats: world.stats }
}

fn replace_all(fleet: &mut Fleet, old: &[String], new: &[String], gate: Gate, rng: &mut Rng) -> CheckResult {
    let order = [Order::StopFirst, Order::StartFirst, Order::Overlap][rng.index(3)];
    fleet.world.trace(|| format!("{order:?}: {old:?} to {new:?}"));
    fleet.bootstrap()?;
    fleet.run_for(if rng.percent(50) { TEN_MINUTES } else { 0 })?;
    let started_at = fleet.world.real();
    for (at, id) in new.iter().enumerate() {
        if order == Order::StopFirst {
            fleet.destroy(&old[at], rng.percent(50));
        }
        fleet.run_for([0, 0, 400 * MS, SETTLE, 3 * SETTLE][rng.index(5)])?;
        fleet.create(id);
        // A new witness cannot replace an agent. If a lower ID has turned an old voter into a spare, it waits for that spare.
        let limit = 6 * SETTLE + if id.ends_with('w') && order != Order::StopFirst { TEN_MINUTES } else { 0 };
        fleet.wait_until(&format!("{id} becomes ready ({order:?})"), limit, |fleet| gate(fleet, id))?;
        match order {
            Order::StartFirst => fleet.destroy(&old[at], rng.percent(50)),
            Order::Overlap if at > 0 => fleet.destroy(&old[at - 1], rng.percent(50)),
            Order::StopFirst | Order::Overlap => {}
        }
    }
    if order == Order::Overlap {
        fleet.run_for(3 * SETTLE)?;
        fleet.destroy(&old[old.len() - 1], rng.percent(50));
    }
    let stopped_at = fleet.world.real();
    // After a long rollout, the last learner may have become a spare.
    let may_wait = order == Order::Overlap || stopped_at + 3 * SETTLE > started_at + TEN_MINUTES;
    let limit = 6 * SETTLE + if may_wait { TEN_MINUTES } else { 0 };
    let mut sorted = new.to_vec();
    sorted.sort();
    let lowest = sorted.iter().find(|id| !id.ends_with('w')).map(String::as_str);
    fleet.wait_until(&format!("exactly the new machines vote ({order:?})"), limit, |fleet| {
        fleet.voters() == sorted.join(" ")
    })?;
    fleet.wait_until("the lowest ID leads", 30 * SECOND, |fleet| {
        fleet.leader() == lowest && fleet.tolerates(new.len() / 2)
    })?;
    // In a longer rollout, a learner may become a spare before it takes a vote.
    if stopped_at + 3 * SETTLE < started_at + TEN_MINUTES {
        fleet.wait_until(&format!("all old machines are retired ({order:?})"), SETTLE, |fleet| {
            new.iter().all(|at| old.iter().all(|id| fleet.view(at).retired.iter().any(|it| it.id.as_str() == id)))
        })?;
    }
    fleet.world.check_histories();
    fleet.run_for(0)
}

#[test]
fn a_band_of_seeds_replaces_every_machine() {
    if !is_selected(NAME) {
        return;
    }
    let from = first_seed();
    let seeds = env_number("SIM_SEED").map_or(env_number("SIM_SEEDS").unwrap_or(20), |_| 1);
    let keep_going = env_number("SIM_KEEP_GOING").is_some();
    let band = run_seeds(NAME, from..from + seeds, |seed| run(seed, Fleet::is_ready), |_| !keep_going);
    println!("{NAME}: {band}; {}", band.stats);
    let failures: Vec<String> = band.failures.iter().map(ToString::to_string).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_rollout_tolerates_a_voter_whose_shutdown_exceeds_the_settle_time() -> CheckResult {
    [108, 277].into_iter().try_for_each(|seed| run(seed, Fleet::is_ready).result)
}

#[test]
fn a_new_leader_learns_which_learners_are_new_before_it_promotes_one() -> CheckResult {
    [30, 267, 294].into_iter().try_for_each(|seed| run(seed, Fleet::is_ready).result)
}

#[test]
fn a_rollout_that_only_waits_for_the_data_loses_quorum() {
    let has_data: Gate = |fleet, id| fleet.view(id).caught_up;
    assert!((1..=10).any(|seed| run(seed, has_data).result.is_err_and(|it| it.text.contains("follows None"))));
}
