//! Mutation tests: the composed core must also fail when a rule is disabled (docs/internals/protocol.md, "Tests").

use quorate_core::cluster::leadership::{Rule, Rules};

use super::runner::run;
use super::scenario::{Fault, MS, SECOND, Scenario};
use crate::recorded::find_violation;
use crate::selection::is_selected;

/// The number of seeds to try for each rule.
const SEEDS: u64 = 3_000;

struct Mutation {
    rule: Rule,
    scenario: Scenario,
    breaks: &'static [&'static str],
}

const RESTARTS: &[(Fault, u32)] = &[
    (Fault::PowerLoss, 10),
    (Fault::ColdStart, 10),
    (Fault::MassRestart, 6),
    (Fault::KillLeader, 10),
    (Fault::SlowDisk, 10),
    (Fault::IsolateLeader, 8),
    (Fault::Storm, 4),
    (Fault::StepDown, 4),
];

const SPLITS: &[(Fault, u32)] = &[
    (Fault::Partition, 8),
    (Fault::IsolateLeader, 12),
    (Fault::RandomCuts, 8),
    (Fault::Storm, 8),
    (Fault::StopLeader, 6),
    (Fault::SlowDisk, 3),
    (Fault::KillLeader, 3),
];

fn quick(name: &'static str, faults: &'static [(Fault, u32)]) -> Scenario {
    Scenario {
        name,
        faults,
        faults_end: 25 * SECOND,
        fault_interval: 500 * MS,
        request_interval: 30 * MS,
        heals_within: None,
        ..Scenario::mixed()
    }
}

fn restarts() -> Scenario {
    quick("cluster-restarts", RESTARTS)
}

fn splits() -> Scenario {
    quick("cluster-splits", SPLITS)
}

/// Claims and renewals arrive, but most data is lost.
fn unwritten() -> Scenario {
    Scenario { name: "cluster-unwritten", write_loss: 60, ..splits() }
}

fn all() -> Vec<Mutation> {
    let mutation = |rule, scenario, breaks| Mutation { rule, scenario, breaks };
    vec![
        mutation(Rule::PromiseIsDurable, restarts(), &["I2", "I1"]),
        mutation(Rule::WriteIsDurable, restarts(), &["I4", "I5", "I8", "linearizable"]),
        mutation(Rule::RejectStaleEpoch, splits(), &["I4", "I5", "I8", "linearizable"]),
        mutation(Rule::MergeOverQuorum, splits(), &["I4", "I5", "I8", "linearizable"]),
        mutation(Rule::WriteBack, unwritten(), &["I4", "I5", "I8", "linearizable"]),
        mutation(Rule::Majority, splits(), &["I1", "I3", "I4", "I6", "I7"]),
        mutation(Rule::QuietPeriod, restarts(), &["I6"]),
        mutation(Rule::LeaseFromSendTime, splits(), &["I6"]),
    ]
}

/// Returns the scenarios that target individual rules. They pass with all rules enabled.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![restarts(), splits(), unwritten()]
}

#[test]
fn removing_any_rule_breaks_an_invariant() {
    let mut unnoticed = Vec::new();
    let chosen = all().into_iter().filter(|mutation| is_selected(mutation.scenario.name));
    for Mutation { rule, scenario, breaks } in chosen {
        let run_without = |seed| run(&scenario, Rules::without(rule), seed, false);
        let Some(found) = find_violation(scenario.name, &format!("{rule:?}"), breaks, SEEDS, run_without) else {
            println!("without {rule:?}: nothing in {SEEDS} runs of {}", scenario.name);
            unnoticed.push(rule);
            continue;
        };
        println!("without {rule:?}: {} (seed {} of {})", found.violation, found.seed, scenario.name);
        // The same seed passes with the rule enabled, so the missing rule caused the failure.
        let kept = run(&scenario, Rules::default(), found.seed, false);
        assert_eq!(kept.result, Ok(()), "{} {} fails with all rules", scenario.name, found.seed);
    }
    assert!(
        unnoticed.is_empty(),
        "nothing breaks without {unnoticed:?}: the rule is not in force, or no checker bites"
    );
}
