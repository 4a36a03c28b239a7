//! Checks delegated runs under every message order, using the production state machines of both sides
//! (`quorate_core::delegation`) and the production journal (`quorate_core::journal`).
//!
//! The model has three successive leaders and two executors. Time advances in seconds. A message may arrive at any
//! time, once, twice, or never. Leaders step down, a lease expires while a start is being written to the journal, and
//! executors die, stop responding, or restart. There is a single clock. Clock drift is covered by the shortening of
//! delegated leases, which also applies in this model, and by docs/internals/protocol.md, "Lease argument". Each
//! delegation rule is disabled in turn, and the checker must then find two concurrent runs of one task, or a member
//! that follows a stale leader.

mod state;
mod world;

use std::collections::BTreeSet;

use quorate_core::delegation::{DelegationRule, DelegationRules};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use stateright::{Checker, HasDiscoveries, Model};

use state::{
    ADOPTED, ADOPTED_TWICE, Action, Bounds, EXIT_REPORTED, LEASE_LOST_AFTER_JOURNAL, NEVER_TWO, NEWEST, REPLACED,
    RESTARTED, SECOND_ATTEMPT,
};
use world::World;

/// The model's name for `scripts/model --model`.
pub(crate) const NAME: &str = "delegation";
/// The number of states that `scripts/model` explores breadth-first per minute, as memory allows.
const STATES: usize = 1_000_000;
const STATES_MAX: usize = 6_000_000;
/// The number of random walks, which reach deeper states.
const WALKS: u64 = 20_000;
/// The short run divides the states and the walks by this number.
const SHORT_RUN_DIVISOR: u8 = 10;
/// The number of steps per walk.
const STEPS: usize = 80;

fn bounds(rules: DelegationRules) -> Bounds {
    Bounds { rules, time_limit: 14, runs: 3, messages: 3, max_queries: 5, leaders: 3, is_fault_free: false }
}

/// Returns the states that the random walks reached, and the trace of the first violation.
fn walk(bounds: Bounds, walks: u64) -> (BTreeSet<&'static str>, Option<Vec<String>>) {
    let world = World { bounds };
    let mut seen = BTreeSet::new();
    for seed in 0..walks {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = world.init_states().remove(0);
        let mut trace = Vec::new();
        // Most actions are rejected and change nothing, so they can all use one copy.
        let mut copy = state.clone();
        for _ in 0..STEPS {
            let mut actions = Vec::new();
            world.actions(&state, &mut actions);
            let mut next = None;
            while next.is_none() && !actions.is_empty() {
                // Actions that advance a run are more likely, otherwise few walks would get far.
                let total: u32 = actions.iter().map(Action::weight).sum();
                let mut ticket = rng.random_range(0..total);
                let chosen = actions.iter().position(|action| {
                    let is_chosen = ticket < action.weight();
                    ticket = ticket.saturating_sub(action.weight());
                    is_chosen
                });
                let action = actions.swap_remove(chosen.unwrap_or(0));
                let is_possible = world.apply_within_bounds(&mut copy, action.clone());
                if copy == state {
                    continue;
                }
                if is_possible {
                    state.clone_from(&copy);
                    next = Some(action);
                } else {
                    copy.clone_from(&state);
                }
            }
            let Some(action) = next else { break };
            trace.push(action);
            if let Some(property) = state.violation() {
                let trace = trace.iter().map(|action| format!("{action:?}")).chain([property.to_owned()]).collect();
                return (seen, Some(trace));
            }
        }
        seen.extend(state.seen());
    }
    (seen, None)
}

#[test]
fn two_runs_of_a_task_are_never_alive_wherever_they_are_made() {
    if crate::env_var("MODEL_NAME").is_some_and(|only| only != NAME) {
        return;
    }
    let minutes = crate::env_var("MODEL_SECONDS").and_then(|text| text.parse::<usize>().ok()).unwrap_or(60) / 60;
    let divisor = if crate::is_short_run() { SHORT_RUN_DIVISOR } else { 1 };
    let states = crate::state_limit((STATES * minutes.max(1)).min(STATES_MAX)) / usize::from(divisor);
    let world = World { bounds: bounds(DelegationRules::default()) };
    let checker = world.checker().threads(1).target_state_count(states).finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    for property in [NEVER_TWO, NEWEST] {
        let Some(path) = checker.discovery(property) else { continue };
        let trace: Vec<String> = path.into_actions().iter().map(|action| format!("{action:?}")).collect();
        panic!("{property} is broken:\n{}", trace.join("\n"));
    }
    let walks = WALKS.saturating_mul(u64::try_from(states.div_ceil(STATES)).unwrap()) / u64::from(divisor);
    let all = bounds(DelegationRules::default());
    // With fewer failures, more runs finish.
    let searches = [all, Bounds { is_fault_free: true, ..all }, Bounds { is_fault_free: true, leaders: 1, ..all }];
    let (mut reached, mut violation) = (BTreeSet::new(), None);
    for search in searches {
        let (seen, found) = walk(search, walks);
        reached.extend(seen);
        violation = violation.or(found);
    }
    println!(
        "delegation: {} states, depth {}; 3 times {walks} walks of {STEPS} steps",
        checker.state_count(),
        checker.max_depth()
    );
    assert!(violation.is_none(), "after these steps something is broken:\n{}", violation.unwrap().join("\n"));
    for property in
        [ADOPTED, ADOPTED_TWICE, REPLACED, EXIT_REPORTED, RESTARTED, SECOND_ATTEMPT, LEASE_LOST_AFTER_JOURNAL]
    {
        assert!(reached.contains(property), "never reached: {property}");
    }
}

#[test]
fn each_rule_is_needed() {
    // Each rule, with the number of leaders needed to expose its absence.
    let rules = [
        (DelegationRule::MeasureFromSend, 1),
        (DelegationRule::GrantRequiresLease, 2),
        (DelegationRule::ListedRunsOnly, 1),
        (DelegationRule::OneAssignment, 1),
        (DelegationRule::EndAfterReaping, 1),
        (DelegationRule::WaitForDeadline, 1),
        (DelegationRule::AdoptWhileWaiting, 2),
        (DelegationRule::NewestLeaderOnly, 2),
    ];
    let mut undetected = Vec::new();
    for (rule, leaders) in rules {
        let bounds = Bounds { leaders, is_fault_free: true, runs: 2, ..bounds(DelegationRules::without(rule)) };
        match walk(bounds, WALKS * 15).1 {
            Some(trace) => println!("without {rule:?}: {} after {} steps", trace.last().unwrap(), trace.len() - 1),
            None => undetected.push(format!("{rule:?}")),
        }
    }
    assert!(undetected.is_empty(), "the checker sees nothing without: {}", undetected.join(", "));
}
