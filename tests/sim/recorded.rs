//! Shortens the searches for a seed by trying the one in `recorded-seeds.txt` first.
//!
//! A change to the core can alter what every seed does. An outdated or missing line then only costs the time of the
//! search. `scripts/sim --record` rewrites the file, and `scripts/sim --search` ignores it.

use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;

use crate::leadership::env_number;
use crate::leadership::facts::Violation;
use crate::seeds::{Failure, Outcome, run_seeds};

/// Each line has a seed and the name of its search. It is read at run time, so that recording needs no new build.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/recorded-seeds.txt");

/// Finds a seed up to `max_seed` that violates one of `invariants`. `defect` names what `run` has disabled or injected,
/// and is unique within the scenario.
pub(crate) fn find_violation(
    scenario: &'static str,
    defect: &str,
    invariants: &[&str],
    max_seed: u64,
    run: impl Fn(u64) -> Outcome + Sync,
) -> Option<Failure> {
    let is_expected = |violation: &Violation| invariants.contains(&violation.invariant);
    let mut found = None;
    find_seed(&format!("{scenario} {defect}"), max_seed, |seeds| {
        let band = run_seeds(scenario, seeds, &run, is_expected);
        found = band.failures.into_iter().find(|failure| is_expected(&failure.violation));
        found.as_ref().map(|failure| failure.seed)
    });
    found
}

/// Calls `search` with the seed that is recorded for `name`, and with all seeds up to `max_seed` if that finds nothing.
/// Appends the result to the file `SIM_FOUND_SEEDS`, if that variable is set.
pub(crate) fn find_seed(name: &str, max_seed: u64, search: impl FnMut(Range<u64>) -> Option<u64>) -> Option<u64> {
    let recorded = if env_number("SIM_SEARCH").is_some() { String::new() } else { fs::read_to_string(FILE).unwrap() };
    let seed = ranges_to_try(&recorded, name, max_seed).find_map(search)?;
    if let Some(path) = std::env::var_os("SIM_FOUND_SEEDS") {
        let mut file = File::options().create(true).append(true).open(path).unwrap();
        // One write, because other tests append at the same time.
        file.write_all(format!("{seed} {name}\n").as_bytes()).unwrap();
    }
    Some(seed)
}

fn ranges_to_try(recorded: &str, name: &str, max_seed: u64) -> impl Iterator<Item = Range<u64>> {
    let seed = recorded.lines().find_map(|line| line.strip_suffix(name)?.strip_suffix(' ')?.parse::<u64>().ok());
    seed.map(|seed| seed..seed + 1).into_iter().chain(std::iter::once(1..max_seed + 1))
}

#[test]
fn the_recorded_seed_is_tried_before_the_whole_search() {
    let recorded = "2 cluster-splits Majority\n3 splits Majority\n";
    let seeds = |name| ranges_to_try(recorded, name, 4).flatten().collect::<Vec<_>>();
    assert_eq!(seeds("splits Majority"), [3, 1, 2, 3, 4]);
    assert_eq!(seeds("splits WriteBack"), [1, 2, 3, 4]);
}
