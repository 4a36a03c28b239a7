//! Runs a range of seeds (a "band") on all cores.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::leadership::facts::Violation;
use crate::leadership::stats::Stats;

/// The result of a seed.
pub(crate) struct Outcome {
    pub(crate) stats: Stats,
    pub(crate) result: Result<(), Violation>,
    /// The simulated time, in microseconds.
    pub(crate) simulated: u64,
    /// The longest time without a leader while one could have been elected, in microseconds. Zero if not measured.
    pub(crate) gap: u64,
}

/// The combined result of a seed range.
#[derive(Default)]
pub(crate) struct SeedRangeReport {
    pub(crate) runs: u64,
    elapsed: Duration,
    pub(crate) simulated: u64,
    pub(crate) longest_gap: u64,
    pub(crate) stats: Stats,
    pub(crate) failures: Vec<Failure>,
}

/// A failure, with the information needed to reproduce it.
pub(crate) struct Failure {
    pub(crate) scenario: &'static str,
    pub(crate) seed: u64,
    pub(crate) violation: Violation,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { scenario, seed, violation } = self;
        write!(f, "{violation}\n  replay: scripts/sim --scenario {scenario} --seed {seed}")
    }
}

/// Calls `run` with each seed, on all cores, until `should_stop` returns `true` for a failure.
#[expect(clippy::disallowed_methods, reason = "the speed is only printed")]
pub(crate) fn run_seeds(
    scenario: &'static str,
    seeds: std::ops::Range<u64>,
    run: impl Fn(u64) -> Outcome + Sync,
    should_stop: impl Fn(&Violation) -> bool + Sync,
) -> SeedRangeReport {
    let started_at = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let halt = AtomicBool::new(false);
    let report = Mutex::new(SeedRangeReport::default());
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while !halt.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let outcome = run(seed);
                    if outcome.result.as_ref().is_err_and(&should_stop) {
                        halt.store(true, Ordering::Relaxed);
                    }
                    report.lock().unwrap().add(scenario, seed, outcome);
                }
            });
        }
    });
    let mut report = report.into_inner().unwrap();
    report.elapsed = started_at.elapsed();
    report.failures.sort_by_key(|failure| failure.seed);
    report
}

impl std::fmt::Display for SeedRangeReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (runs, seconds, simulated) = (self.runs, self.elapsed.as_secs_f64(), self.simulated / 1_000_000);
        let rate = u128::from(runs) * 1_000 / self.elapsed.as_millis().max(1);
        write!(f, "{runs} runs in {seconds:.1} s ({rate} seeds/s), {simulated} s simulated")
    }
}

impl SeedRangeReport {
    fn add(&mut self, scenario: &'static str, seed: u64, outcome: Outcome) {
        let Outcome { stats, result, simulated, gap } = outcome;
        self.runs += 1;
        self.simulated += simulated;
        self.longest_gap = self.longest_gap.max(gap);
        self.stats.merge(&stats);
        self.failures.extend(result.err().map(|violation| Failure { scenario, seed, violation }));
    }
}
