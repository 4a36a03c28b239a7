//! Checks the production state machine with `stateright`, which explores every behavior within small bounds.
//!
//! The models run production code: `cluster::leadership::Leadership` with its registers, lease and death notification,
//! and `journal`. `host` drives one state machine as a driver must: it handles outputs in order, and its disk loses
//! unsynced writes. `guard` adds runs and their guardian, and `consul` adds the external register that two agents can
//! use. `world` combines them into the model. `invariants` defines the safety properties, and `models` the bounds.
//! `mutations` disables each rule and expects a violation. A sent message can arrive at any later time, twice, or
//! never. Membership views are arbitrary.
//!
//! Each step is a pure function of an agent and its input, so it is computed once, and states share agents. Millions of
//! states need only tens of thousands of steps of the production state machine.
//!
//! # What is covered
//!
//! - I1 to I5, I8, I10, I11 and I16 with unbounded clocks (I12), and I6 and I9 with every clock at its drift bound.
//! - R1 and R5 as per-agent rules.
//! - Crashes, lost disks, bootstrap with N + 1 and 2N agents, voter removal, replacement and addition, leadership
//!   transfer, the journal, the guardian, releases and the wait W.
//!
//! In the report, `exhausted` means that every behavior within the model's bounds was explored, and `cut off` means all
//! behaviors up to about the reported depth. The short run uses one thread per model, so it is deterministic. It
//! extends the search automatically if an expected state was not reached (`runner`).
//!
//! # What is not covered
//!
//! - More than three epochs, two crashes, two removals or a few clock steps per behavior, and anything beyond the
//!   reported depth.
//! - Pre-claims in `bare` models, which therefore explore a superset of the real behaviors.
//! - Varying clock rates. Clocks are slow or fast for a whole behavior, and advance together by a third or half of D.
//! - The thread, socket and process code in `peer`, `run`, `agent` and `guardian`, which `guard` emulates. The
//!   simulator covers suspended clocks, VM freezes, `settle` and flapping, the `alive` mode, and duplicate agent names.
//! - Collisions: states with the same 64-bit fingerprint are treated as equal (`leadership::fingerprint` documents what
//!   it omits).

#![expect(clippy::print_stdout, reason = "counts and traces are for the person who runs it")]

mod config;
mod consul;
mod delegation;
mod guard;
mod host;
mod input;
mod invariants;
mod memo;
mod models;
mod mutations;
mod runner;
mod script;
mod world;

use std::time::Duration;

use runner::{Bounds, explore_all, explore_briefly, explore_with_retry};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of states generated per model in the short run. Most models are bounded by this number instead of time,
/// so that they do the same work on every machine.
const SHORT_STATES: usize = 40_000;
/// The bound within which the short run looks for a model's expected states.
const STATES: usize = 400_000;

#[expect(clippy::disallowed_methods, reason = "the switches come from scripts/model")]
fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Whether the searches have their short form, because `scripts/model` has set no limit.
fn is_short_run() -> bool {
    env_var("MODEL_SECONDS").is_none() && env_var("MODEL_STATES").is_none()
}

/// Returns the number of states that a state-bounded model explores.
fn state_limit(short: usize) -> usize {
    env_var("MODEL_STATES").and_then(|text| text.parse().ok()).unwrap_or(short)
}

#[test]
fn every_model_keeps_every_invariant() {
    let number = |name| env_var(name).and_then(|text| text.parse::<usize>().ok());
    let long_run_seconds = number("MODEL_SECONDS");
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    // The short run uses one thread per model and is bounded only by state count, so it is deterministic. The long run
    // explores one model at a time with all threads, as far as it gets.
    let (threads, parallelism) = if long_run_seconds.is_some() { (cores, 1) } else { (1, cores) };
    let bounds = Bounds {
        time: long_run_seconds.map_or(Duration::from_hours(1), |seconds| Duration::from_secs(seconds as u64)),
        depth: number("MODEL_DEPTH"),
        states: number("MODEL_STATES").unwrap_or(if long_run_seconds.is_some() { usize::MAX } else { STATES }),
        threads,
    };
    let only = env_var("MODEL_NAME");
    if only.as_deref() == Some(delegation::NAME) {
        return;
    }
    let chosen = models::all().into_iter().filter(|config| only.as_ref().is_none_or(|only| only == config.name));
    let chosen: Vec<_> = chosen
        .map(|config| {
            let states = bounds.states.saturating_mul(config.state_limit_factor);
            (config, Bounds { states, ..bounds })
        })
        .collect();
    let names: Vec<_> = models::all().iter().map(|config| config.name).chain([delegation::NAME]).collect();
    assert!(!chosen.is_empty(), "no model has that name; choose from: {}", names.join(", "));
    let explore = |config, bounds| {
        if is_short_run() { explore_briefly(config, bounds, SHORT_STATES) } else { explore_with_retry(config, bounds) }
    };
    let reports = explore_all(chosen, parallelism, explore, |report| println!("{report}"));
    let (states, unique) = reports.iter().fold((0, 0), |(s, u), report| (s + report.states, u + report.unique));
    println!("together {states} states, {unique} unique");
    let failed = reports.iter().filter(|report| !report.violations.is_empty() || !report.missing.is_empty());
    let failed: Vec<_> = failed.map(|report| report.name).collect();
    assert!(failed.is_empty(), "failed: {failed:?}");
}
