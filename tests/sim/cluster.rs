//! Tests the composed core (membership and leadership) under simulated faults, with runs and clients on top.
//!
//! `world` orders the events, `driver` drives the core as `peer::gossip` does, and `runs` simulates the agent's event
//! loop and guardian. `clients` sends requests and records the responses, `faults` injects faults, and `healing` checks
//! the recovery. The checkers are those of `leadership`, plus `overlaps` (I9, I8), `gaps` (liveness) and `history`
//! (linearizability). `scripts/sim` sets the environment variables `SIM_SCENARIO`, `SIM_SEED` (one traced run), and
//! `SIM_SEEDS` and `SIM_FROM` (a seed range).
//!
//! `runs` is a small fake coordinator. It exposes the journal and the guardian to faults that `agent` omits: frozen
//! machines, clock changes, lost disks and voter changes.
//!
//! Encryption, framing and names are not simulated, and corruption is treated as loss. Torn sectors are not simulated
//! either: the store's checksums discard a torn transaction, and so does the simulated disk.

mod autopilot;
mod clients;
mod disks;
mod driver;
mod faults;
mod fleet;
mod gaps;
mod healing;
mod host;
mod id_conflicts;
mod mutations;
mod overlaps;
mod quiet;
mod registers;
mod replacements;
mod rollouts;
mod runner;
mod runs;
mod scenario;
mod world;

use quorate_core::cluster::leadership::Rules;

use crate::leadership::stats::Stats;
use crate::leadership::{env_number, first_seed};
use crate::seeds::{Failure, run_seeds};
use crate::selection::is_selected;
use runner::run;
use scenario::Scenario;

/// Seeds that once found a defect, kept as regression tests.
const REGRESSION_SEEDS: &[(&str, u64)] = &[
    // A losing claimant's release was mistaken for the winner's, so two runs of one task overlapped (I9).
    ("cluster-splits", 1_795_429_874_000_037),
];

fn selected_scenarios() -> Vec<Scenario> {
    Scenario::all().into_iter().filter(|scenario| is_selected(scenario.name)).collect()
}

#[test]
fn regression_seeds_pass() {
    for (name, seed) in REGRESSION_SEEDS {
        let scenario = Scenario::all().into_iter().find(|s| s.name == *name).unwrap();
        let outcome = run(&scenario, Rules::default(), *seed, false);
        if let Err(violation) = outcome.result {
            panic!("{}", Failure { scenario: name, seed: *seed, violation });
        }
    }
}

#[test]
fn the_simulation_is_deterministic_per_seed() {
    let trace = |seed| {
        let outcome = run(&Scenario::mixed(), Rules::default(), seed, false);
        (outcome.simulated, outcome.stats.to_string())
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5), trace(6));
}

#[test]
fn a_band_of_seeds_keeps_every_invariant() {
    if let Some(seed) = env_number("SIM_SEED") {
        return replay(seed);
    }
    let from = first_seed();
    let keep_going = env_number("SIM_KEEP_GOING").is_some();
    println!("seeds from {from}");
    for scenario in selected_scenarios() {
        let seeds = env_number("SIM_SEEDS").unwrap_or(scenario.seeds_in_ci());
        let run = |seed| run(&scenario, Rules::default(), seed, false);
        let band = run_seeds(scenario.name, from..from + seeds, run, |_| !keep_going);
        let gap = band.longest_gap / 1_000;
        println!("{}: {band}, longest avoidable time without a leader {gap} ms; {}", scenario.name, band.stats);
        for failure in &band.failures {
            println!("{failure}");
        }
        assert!(band.failures.is_empty(), "{}: {} of {} runs failed", scenario.name, band.failures.len(), band.runs);
        if band.runs >= 200 {
            assert_eq!(idle(&scenario, &band.stats), Vec::<&str>::new(), "{}: these never happened", scenario.name);
        }
    }
}

/// Replays one seed with a full trace.
fn replay(seed: u64) {
    for scenario in selected_scenarios() {
        let outcome = run(&scenario, Rules::default(), seed, true);
        println!("{}", outcome.stats);
        if let Err(violation) = outcome.result {
            panic!("{violation}");
        }
    }
}

/// Returns the expected events that never occurred. A run whose faults had no effect proves nothing.
fn idle(scenario: &Scenario, stats: &Stats) -> Vec<&'static str> {
    let mut expected: Vec<&'static str> = scenario.faults.iter().map(|(fault, _)| fault.name()).collect();
    expected.extend(["leaders", "lost datagrams", "runs", "members down"]);
    if scenario.mode == quorate_core::cluster::settings::LeadershipMode::Quorum {
        expected.extend([
            "writes acknowledged",
            "calls answered",
            "calls of unknown outcome",
            "histories",
            "runs stopped",
        ]);
        expected.extend(["deaths heard", "waits for unfinished runs"]);
    }
    expected.retain(|event| stats.get(event) == 0);
    expected
}
