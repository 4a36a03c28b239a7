//! Tests the leadership core under simulated faults. Checkers run after every event, and mutation tests prove that they
//! detect errors.
//!
//! `world` is the event loop, `scenario` defines the settings, `faults` injects faults, `checkers` defines the
//! invariants, and `healing` checks the recovery. `scripts/sim` sets the environment variables `SIM_SCENARIO`,
//! `SIM_SEED` (one traced run), and `SIM_SEEDS` and `SIM_FROM` (a seed range).

pub(crate) mod checkers;
pub(crate) mod clock;
mod conflicts;
pub(crate) mod disk;
pub(crate) mod facts;
mod faults;
mod healing;
mod hostile;
mod lowest_id_fails;
mod mutations;
mod network;
mod node;
mod oracle;
pub(crate) mod resource;
pub(crate) mod rng;
mod runner;
mod scenario;
pub(crate) mod stats;
mod timing;
mod world;

use quorate_core::cluster::leadership::Rules;

use runner::run;
use scenario::Scenario;
use stats::Stats;

use crate::seeds::{Failure, run_seeds};
use crate::selection::is_selected;

#[expect(clippy::disallowed_methods, reason = "the simulator's switches come from scripts/sim")]
pub(crate) fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the selected scenarios, or none if `SIM_SCENARIO` belongs to another simulator.
fn selected_scenarios() -> Vec<Scenario> {
    Scenario::all().into_iter().filter(|scenario| is_selected(scenario.name)).collect()
}

/// Returns the start of a seed range. It is the same in every run, unless `scripts/sim` chooses another one.
pub(crate) fn first_seed() -> u64 {
    env_number("SIM_SEED").or_else(|| env_number("SIM_FROM")).unwrap_or(1)
}

/// Seeds that once found a defect, kept as regression tests.
const REGRESSION_SEEDS: &[(&str, u64)] = &[
    // A voter that had promised an epoch to the losing claimant rejected the winner forever (healing).
    ("three", 47),
    ("three", 59),
    // An uncommitted removal of a voter leaves a new key on one follower (R23).
    ("lying", 10_971),
    // A renewal granted a duration longer than a restarted voter's quiet period (I6).
    ("mixed", 2762),
    ("mixed", 2782),
    // A removed voter that came back was mistaken for the process that had left (healing).
    ("changing", 1),
    ("changing", 1_795_418_660_000_273),
    // Two changes of the voter set within one window: the latest majority had not granted it (I6).
    ("founding-twice", 11),
    // Only one grantor had a newer voter set, and that set's other voters were never contacted (healing).
    ("founding-twice", 1_795_419_576_000_214),
    // Learners whose grants were a quarter of the leader's never covered its window, and were never promoted (healing).
    ("mixed", 15_222_184_858_939),
];

#[test]
fn regression_seeds_pass() {
    for (name, seed) in REGRESSION_SEEDS {
        let outcome = run(&Scenario::by_name(name).unwrap(), Rules::default(), *seed, false);
        if let Err(violation) = outcome.result {
            panic!("{}", Failure { scenario: name, seed: *seed, violation });
        }
    }
}

#[test]
fn a_band_of_seeds_keeps_every_invariant() {
    if let Some(seed) = env_number("SIM_SEED") {
        return replay(seed);
    }
    let from = first_seed();
    let seeds = env_number("SIM_SEEDS").unwrap_or(100);
    let keep_going = env_number("SIM_KEEP_GOING").is_some();
    println!("seeds from {from}");
    for scenario in selected_scenarios() {
        let run = |seed| run(&scenario, Rules::default(), seed, false);
        let band = run_seeds(scenario.name, from..from + seeds, run, |_| !keep_going);
        println!("{}: {band}; {}", scenario.name, band.stats);
        for failure in &band.failures {
            println!("{failure}");
        }
        assert!(band.failures.is_empty(), "{}: {} of {} runs failed", scenario.name, band.failures.len(), band.runs);
        if band.runs >= 100 {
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
    let always = ["elections", "leaders", "claims failed", "writes acknowledged", "effects", "lost messages"];
    let mut expected: Vec<&'static str> = scenario.faults.iter().map(|(fault, _)| fault.name()).collect();
    expected.extend(always);
    if scenario.allow_window_overlap {
        expected.extend(["moments of overlap", "fenced off"]);
    }
    if scenario.hostile > 0 {
        expected.push("odd numbers refused");
    }
    if scenario.small_limits {
        expected.extend(["deletions", "deletions forgotten"]);
    }
    if scenario.uses_relays {
        expected.push("relayed writes");
    }
    expected.retain(|event| stats.get(event) == 0);
    expected
}
