//! Explores a model, and reports the result.

#![expect(
    clippy::disallowed_methods,
    reason = "how long an exploration takes is measured, and decides nothing in a model"
)]

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};

use crate::config::Config;
use crate::world::{INVARIANTS, World};

/// Limits of an exploration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) time: Duration,
    pub(crate) depth: Option<usize>,
    /// The maximum number of generated states, including duplicates. This bounds memory use.
    pub(crate) states: usize,
    /// The thread count. With one thread, the exploration is deterministic.
    pub(crate) threads: usize,
}

/// An exploration that was cut off too early is repeated with this many times the states.
const RETRY_FACTOR: usize = 4;

/// The result of an exploration.
pub(crate) struct Report {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) states: usize,
    pub(crate) unique: usize,
    pub(crate) depth: usize,
    /// The number of agent steps that were computed rather than read from the cache.
    pub(crate) steps: usize,
    pub(crate) took: Duration,
    /// Whether every state within the bounds was visited.
    pub(crate) exhausted: bool,
    /// The violated invariants, each with its trace.
    pub(crate) violations: Vec<(&'static str, Vec<String>)>,
    /// The expected states that were reached, and how many states had been generated when each was first seen.
    pub(crate) reached: Vec<(&'static str, usize)>,
    /// The expected states that were not reached.
    pub(crate) missing: Vec<&'static str>,
    /// The state limit of the first exploration, if it was cut off before reaching an expected state.
    pub(crate) cut_off_at: Option<usize>,
}

impl Report {
    /// Whether there is no need to search further for an expected state.
    fn is_conclusive(&self) -> bool {
        self.missing.is_empty() || self.exhausted || !self.violations.is_empty()
    }

    pub(crate) fn shortest_violation(&self, invariants: &[&str]) -> Option<&(&'static str, Vec<String>)> {
        self.violations.iter().filter(|(name, _)| invariants.contains(name)).min_by_key(|(_, trace)| trace.len())
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let coverage = if self.exhausted { "exhausted" } else { "cut off" };
        let held: Vec<&str> = INVARIANTS.into_iter().filter(|i| !self.violations.iter().any(|(b, _)| b == i)).collect();
        let Self { name, description, states, unique, depth, steps, .. } = self;
        let seconds = self.took.as_secs_f64();
        write!(
            f,
            "{name:<14} {states:>11} states {unique:>10} unique, depth {depth:>3}, {steps:>8} steps of agents, \
             {seconds:>6.1} s, {coverage}; held: {}",
            held.join(" ")
        )?;
        write!(f, "\n{:14} {description}", "")?;
        for (invariant, trace) in &self.violations {
            write!(f, "\n  {invariant} BROKEN after {} steps:", trace.len())?;
            for (number, step) in trace.iter().enumerate() {
                write!(f, "\n    {:>2}. {step}", number + 1)?;
            }
        }
        if let Some(states) = self.cut_off_at {
            write!(f, "\n  explored again, {RETRY_FACTOR} times as far: something was missing after {states} states")?;
        }
        for (what, states) in &self.reached {
            write!(f, "\n  after {states} states: {what}")?;
        }
        if !self.missing.is_empty() {
            write!(f, "\n  never reached: {}", self.missing.join("; "))?;
        }
        Ok(())
    }
}

/// Explores a model, and retries once with a higher limit if the search is cut off before reaching all expected states.
/// A state machine change may move such a state beyond the limit without making it unreachable.
pub(crate) fn explore_with_retry(config: Config, bounds: Bounds) -> Report {
    let report = explore(config.clone(), bounds, None);
    if report.is_conclusive() {
        return report;
    }
    let further = Bounds { states: bounds.states.saturating_mul(RETRY_FACTOR), ..bounds };
    Report { cut_off_at: Some(report.states), ..explore(config, further, None) }
}

/// Explores a model only until it has generated `states` states and reached all expected states. Like
/// [`explore_with_retry`], it may go beyond `bounds` to reach those.
pub(crate) fn explore_briefly(config: Config, bounds: Bounds, states: usize) -> Report {
    let report = explore(config.clone(), Bounds { states, ..bounds }, None);
    if report.is_conclusive() {
        return report;
    }
    let further = Bounds { states: bounds.states.saturating_mul(RETRY_FACTOR), ..bounds };
    let all_reached = HasDiscoveries::AllOf(config.sometimes.iter().copied().collect());
    let report = explore_until(config, further, all_reached);
    Report { exhausted: report.exhausted && !report.missing.is_empty(), ..report }
}

/// Explores models, `parallelism` at a time, largest first. Calls `on_report` as each finishes. Returns the reports in
/// model order.
pub(crate) fn explore_all(
    models: Vec<(Config, Bounds)>,
    parallelism: usize,
    explore: impl Fn(Config, Bounds) -> Report + Sync,
    on_report: impl Fn(&Report) + Sync,
) -> Vec<Report> {
    let mut waiting: Vec<_> = models.into_iter().enumerate().collect();
    // Models are taken from the end.
    waiting.sort_by_key(|(number, (_, bounds))| (bounds.states, std::cmp::Reverse(*number)));
    let waiting = Mutex::new(waiting);
    let reports = Mutex::new(BTreeMap::new());
    let next = || waiting.lock().unwrap().pop();
    std::thread::scope(|scope| {
        for _ in 0..parallelism {
            scope.spawn(|| {
                while let Some((number, (config, bounds))) = next() {
                    let report = explore(config, bounds);
                    let mut reports = reports.lock().unwrap();
                    on_report(&report);
                    reports.insert(number, report);
                }
            });
        }
    });
    reports.into_inner().unwrap().into_values().collect()
}

/// Explores breadth-first, so the first trace found is a shortest one (guaranteed only with one thread).
pub(crate) fn explore(config: Config, bounds: Bounds, stop_at: Option<&[&'static str]>) -> Report {
    let goal =
        stop_at.map_or(HasDiscoveries::AnyFailures, |names| HasDiscoveries::AnyOf(names.iter().copied().collect()));
    explore_until(config, bounds, goal)
}

fn explore_until(config: Config, bounds: Bounds, goal: HasDiscoveries) -> Report {
    let (name, description, sometimes) = (config.name, config.description, config.sometimes);
    let started_at = Instant::now();
    let mut builder = World::new(config).checker().threads(bounds.threads).timeout(bounds.time);
    builder = builder.target_state_count(bounds.states);
    if let Some(depth) = bounds.depth {
        builder = builder.target_max_depth(depth);
    }
    let checker = builder.finish_when(goal).spawn_bfs().join();
    let took = started_at.elapsed();
    let mut violations = Vec::new();
    for (property, path) in checker.discoveries().into_iter().collect::<BTreeMap<_, _>>() {
        if INVARIANTS.contains(&property) {
            let trace = path.into_actions().iter().map(|action| format!("{action:?}")).collect();
            violations.push((property, trace));
        }
    }
    violations.sort();
    let reached = checker.model().reached();
    let is_missing = |name: &&str| !reached.iter().any(|(had, _)| had == name);
    let missing = sometimes.iter().copied().filter(is_missing).collect();
    Report {
        name,
        description,
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        steps: checker.model().memo.len(),
        took,
        exhausted: took < bounds.time && checker.state_count() < bounds.states && violations.is_empty(),
        violations,
        reached,
        missing,
        cut_off_at: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::models;
    use crate::world::{SUCCESSION, TRANSFER};

    fn bounds(states: usize) -> Bounds {
        Bounds { time: Duration::from_hours(1), depth: None, states, threads: 1 }
    }

    #[test]
    fn the_search_continues_for_a_state_beyond_the_bound() {
        let report = explore(models::succession(), bounds(100_000), None);
        let found = report.reached.iter().find(|(what, _)| *what == SUCCESSION);
        let (_, enough) = found.unwrap_or_else(|| panic!("{report}"));
        let short = explore(models::succession(), bounds(enough / 2), None);
        assert_eq!(short.missing, [SUCCESSION], "{short}");
        let report = explore_with_retry(models::succession(), bounds(enough / 2));
        assert_eq!((report.cut_off_at, report.missing.len()), (Some(short.states), 0), "{report}");
    }

    #[test]
    fn an_unreachable_state_is_reported_as_missing() {
        // This model has no step-down requests.
        let config = Config { sometimes: &[TRANSFER], ..models::lease() };
        let report = explore_with_retry(config, bounds(20_000));
        assert_eq!(report.missing, [TRANSFER], "{report}");
        assert!(report.cut_off_at.is_some() && report.states >= RETRY_FACTOR * 20_000, "{report}");
    }

    #[test]
    fn a_brief_search_ends_at_the_last_expected_state_or_reports_it_as_missing() {
        let report = explore_briefly(models::succession(), bounds(1_000_000), 1_000);
        assert!(report.missing.is_empty() && !report.exhausted && report.states < 1_000_000, "{report}");
        let unreachable = Config { sometimes: &[TRANSFER], ..models::lease() };
        assert_eq!(explore_briefly(unreachable, bounds(2_000), 1_000).missing, [TRANSFER]);
    }

    #[test]
    fn single_threaded_exploration_is_deterministic() {
        let counts = || {
            let report = explore(models::take_over(), bounds(50_000), None);
            (report.states, report.unique, report.depth, report.reached)
        };
        assert_eq!(counts(), counts());
    }
}
