//! Mutation tests: the checkers must find a violation when any one rule is disabled (docs/internals/protocol.md,
//! "Tests").
//!
//! Each rule has a scenario that frequently produces the situations that the rule guards against. One of the listed
//! invariants must be violated within a bounded number of seeds.
//!
//! `WatermarkFirst` is omitted, because disabling it causes an error only after three rare losses in a row.
//! `leadership::replication::tombstones` tests that history.

use quorate_core::cluster::leadership::{Rule, Rules};

use super::runner::run;
use super::scenario::{Fault, MS, SECOND, Scenario, ViewAccuracy};
use crate::recorded::find_violation;
use crate::seeds::Failure;
use crate::selection::is_selected;

/// A disabled rule, its scenario, and the invariants that may be violated.
struct Mutation {
    rule: Rule,
    scenario: Scenario,
    invariants: &'static [&'static str],
    /// The number of seeds to try.
    max_seeds: u64,
}

const RESTARTS: &[(Fault, u32)] = &[
    (Fault::Crash, 10),
    (Fault::CrashLeader, 10),
    (Fault::PowerLoss, 10),
    (Fault::RestartFollowers, 10),
    (Fault::SlowDisk, 10),
    (Fault::IsolateLeader, 6),
    (Fault::Storm, 4),
    (Fault::StepDown, 4),
    (Fault::InaccurateViews, 6),
];

const SPLITS: &[(Fault, u32)] = &[
    (Fault::Partition, 8),
    (Fault::IsolateLeader, 12),
    (Fault::RandomCuts, 8),
    (Fault::Storm, 6),
    (Fault::PauseLeader, 6),
    (Fault::SlowDisk, 3),
    (Fault::Crash, 3),
    (Fault::InaccurateViews, 8),
];

const VOTERS: &[(Fault, u32)] = &[
    (Fault::LoseDisk, 6),
    (Fault::RemoveVoter, 25),
    (Fault::IsolateLeader, 10),
    (Fault::Partition, 10),
    (Fault::CrashLeader, 8),
    (Fault::Crash, 6),
    (Fault::Storm, 4),
    (Fault::SlowDisk, 4),
];

const CONTENTION: &[(Fault, u32)] = &[
    (Fault::CrashLeaderWithRelease, 20),
    (Fault::StepDown, 6),
    (Fault::SlowDisk, 6),
    (Fault::Storm, 10),
    (Fault::InaccurateViews, 10),
];

fn restarts() -> Scenario {
    Scenario { name: "restarts", faults: RESTARTS, fault_interval: 900 * MS, work_interval: 60 * MS, ..quick() }
}

fn splits() -> Scenario {
    Scenario { name: "splits", faults: SPLITS, fault_interval: 1_200 * MS, work_interval: 60 * MS, ..quick() }
}

/// Leaders die and their guardians report it, so two agents often claim one epoch. Grants arrive late.
pub(crate) fn contention() -> Scenario {
    Scenario {
        name: "contention",
        faults: CONTENTION,
        view_accuracy: ViewAccuracy::Erratic,
        fault_interval: 500 * MS,
        ..quick()
    }
}

fn drifting() -> Scenario {
    Scenario { name: "drifting", drift: 0.0099, extreme_drift: true, ..splits() }
}

fn voters() -> Scenario {
    Scenario {
        name: "voters",
        agents: 6,
        late_start: Some((3, 3 * SECOND)),
        faults: VOTERS,
        fault_interval: 900 * MS,
        work_interval: 100 * MS,
        replace_after: std::time::Duration::from_secs(3),
        faults_end: 60 * SECOND,
        ..quick()
    }
}

/// Most values are large, and leaders are short-lived.
fn without_contents() -> Scenario {
    Scenario { name: "contents", blob_percent: 80, ..restarts() }
}

/// Claims and renewals arrive, but most data is lost.
fn unwritten() -> Scenario {
    Scenario { name: "unwritten", write_loss: 70, ..splits() }
}

/// Five voters, some of which miss most writes and never catch up; then two are removed.
fn behind() -> Scenario {
    Scenario {
        name: "behind",
        agents: 5,
        expect: 5,
        seeds: 5,
        faults: &[(Fault::RemoveVoter, 30), (Fault::CrashLeader, 10), (Fault::IsolateLeader, 5)],
        fault_interval: 500 * MS,
        work_interval: 300 * MS,
        write_loss: 60,
        values_loss: 100,
        faults_end: 15 * SECOND,
        ..quick()
    }
}

/// Two agents and a witness with the lowest ID; the agents take turns.
fn witness() -> Scenario {
    Scenario { name: "witness-splits", witnesses: 0b001, ..splits() }
}

/// Keys are deleted and their tombstones pruned while members lag.
fn forgetting() -> Scenario {
    Scenario { name: "deleted", deletes: 50, keys: 6, small_limits: true, write_loss: 40, ..splits() }
}

/// Recoveries have many parts, most data is lost, and leaders are short-lived.
fn broken_recoveries() -> Scenario {
    Scenario { name: "broken-recoveries", deletes: 40, keys: 9, small_limits: true, write_loss: 60, ..restarts() }
}

fn quick() -> Scenario {
    Scenario { name: "quick", faults_end: 40 * SECOND, must_heal: false, ..Scenario::three() }
}

fn founding(extra: usize, name: &'static str) -> Scenario {
    Scenario { name, must_heal: false, ..Scenario::founding(extra) }
}

/// Returns the scenarios that target individual rules.
pub(crate) fn scenarios() -> Vec<Scenario> {
    all().into_iter().map(|m| m.scenario).collect()
}

fn all() -> Vec<Mutation> {
    let mutation = |rule, scenario, invariants, max_seeds| Mutation { rule, scenario, invariants, max_seeds };
    vec![
        mutation(Rule::BlobsFirst, without_contents(), &["contents"], 1_000),
        mutation(Rule::OneClaimantPerEpoch, splits(), &["I1", "I3"], 1_000),
        mutation(Rule::PromiseIsDurable, restarts(), &["I2", "I1"], 1_000),
        mutation(Rule::WriteIsDurable, restarts(), &["I4", "I5"], 1_000),
        mutation(Rule::RejectStaleEpoch, splits(), &["I4", "I5"], 1_000),
        mutation(Rule::OwnPromiseFirst, restarts(), &["I1", "I2", "I3"], 1_000),
        mutation(Rule::DropAbandonedClaim, contention(), &["given up", "I6", "I7"], 1_000),
        mutation(Rule::MergeOverQuorum, splits(), &["I4", "I5"], 1_000),
        mutation(Rule::WriteBack, unwritten(), &["I5", "I4"], 1_000),
        mutation(Rule::Majority, splits(), &["I1", "I3", "I4", "I6", "I7"], 1_000),
        mutation(Rule::QuietPeriod, restarts(), &["I6"], 1_000),
        mutation(Rule::LeaseFromSendTime, splits(), &["I6"], 1_000),
        mutation(Rule::RateMargin, drifting(), &["I6"], 1_000),
        mutation(Rule::HighestVoterSet, voters(), &["I4", "I5", "I6", "I10"], 4_000),
        mutation(Rule::OneVoterAtATime, voters(), &["I10", "I4", "I5"], 1_000),
        mutation(Rule::CatchUpBeforeVoterChange, behind(), &["I4", "I5"], 40_000),
        mutation(Rule::LeaseBeforeVoterChange, voters(), &["I6"], 4_000),
        mutation(Rule::DeleteBelowWatermark, forgetting(), &["I4", "I5"], 4_000),
        mutation(Rule::RewriteFirst, forgetting(), &["I4", "I5"], 1_000),
        mutation(Rule::NoLeftovers, broken_recoveries(), &["I16"], 4_000),
        mutation(Rule::AtomicRecovery, broken_recoveries(), &["I16"], 4_000),
        mutation(
            Rule::RejectImplausibleNumbers,
            Scenario::hostile(),
            &["healing", "I4", "I5", "I6", "I10", "panic"],
            1_000,
        ),
        mutation(Rule::SeedsInProposal, founding(3, "seeds"), &["I11"], 1_000),
        mutation(Rule::UnanimousBootstrap, Scenario::few_seeds(), &["I11"], 1_000),
        mutation(Rule::WitnessNeverLeads, witness(), &["witness"], 1_000),
        mutation(Rule::WitnessPersists, witness(), &["I4", "I5"], 1_000),
    ]
}

#[test]
fn removing_any_rule_breaks_an_invariant() {
    let mut unnoticed = Vec::new();
    let chosen = all().into_iter().filter(|mutation| is_selected(mutation.scenario.name));
    for Mutation { rule, scenario, invariants, max_seeds } in chosen {
        let run_without = |seed| run(&scenario, Rules::without(rule), seed, false);
        let found = find_violation(scenario.name, &format!("{rule:?}"), invariants, max_seeds, run_without);
        let Some(Failure { seed, violation, .. }) = found else {
            println!("without {rule:?}: nothing in {max_seeds} runs of {}", scenario.name);
            unnoticed.push(rule);
            continue;
        };
        println!("without {rule:?}: {violation} (seed {seed} of {})", scenario.name);
        // The same seed passes with the rule enabled, so the missing rule caused the failure.
        let kept = run(&scenario, Rules::default(), seed, false);
        assert_eq!(kept.result, Ok(()), "{} {seed} fails with all rules", scenario.name);
    }
    assert!(
        unnoticed.is_empty(),
        "nothing breaks without {unnoticed:?}: the rule is not in force, or no checker bites"
    );
}
