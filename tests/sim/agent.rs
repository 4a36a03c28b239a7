//! Tests the whole agent under simulated faults, with the real coordinator, commit queue, cluster core, and state and
//! attempt logic.
//!
//! Only the environment is simulated. The environment variables are the same as for `cluster`.
//!
//! - `host` drives the pure components as `peer::gossip` and `agent::driver` do. `runs` simulates the runner and its
//!   guardian, `successes` the guardian's reports, and `executor` an executor's messages.
//! - `terraform` is a fake Terraform with non-idempotent resources, served by `state_handler`. In `unsaved`, applies
//!   leave their states in files. `apply_faults` strikes at each step of an apply, and in `pushes` a backend fails.
//! - `clients` and `faults` generate events, and `checks` verifies the results.
//! - `probes` supplies the results of the dependency checks, and `outages` disconnects some agents from Consul.
//! - `pause` and `holds` block runs.
//! - `reviews`, `guards`, `manual`, `editions` and `renames` each add a task with its operator and invariants.
//! - `witness` is the Consul witness for two agents, `replacements` changes the voters, and `restores` restores
//!   snapshots.
//! - `files` gives each run its revision, `revisions` changes and checks revisions, and `stories` distributes
//!   configuration files step by step.
//! - `emptied` has each cause of an empty list, with a failover at each step. `per_service` does the same for broken
//!   checks, failed services and unready instances.
//! - `events` and `sync` check what leaders report, and `advice` checks that their suggested commands work.
//! - `devices` has tasks with ordering, a target, a window and `changes`. `deployments` compares each apply with the
//!   reviewed plan.
//! - `blips` has network outages, paused machines and recovery time bounds.
//! - `unattended` has devices that fail and must become right without an operator. In `waits`, they must do so in time.
//! - `health` compares the health verdict with what a rollout or a failure then does.
//! - `eligibility` has faults that block only some tasks, and `ties` those that block none.
//! - `transfers` has `step-down -to`, the advice to use it, and missing SSH keys.
//! - `regressions` lists the bugs that seeds found, and shows that a test still reaches each of them.
//! - `pools` has tasks with several sources, and `sites` has those sources and their outages. In `kept`, their
//!   guards trip with `guard_mode = "keep"`, and in `blocked` a chain's guard blocks.
//!
//! Encryption, run logs and tokens are not simulated.

mod advice;
mod apply_faults;
mod backends;
mod blips;
mod blocked;
mod checks;
mod clients;
mod deployments;
mod devices;
mod editions;
mod eligibility;
mod emptied;
mod events;
mod executor;
mod exit_reports;
mod faults;
mod files;
mod guards;
mod health;
mod holds;
mod host;
mod kept;
mod leftovers;
mod manual;
mod next_steps;
mod outages;
mod pause;
mod per_service;
mod pools;
mod probes;
mod pushes;
mod regressions;
mod renames;
mod replacements;
mod restores;
mod reviews;
mod revisions;
mod runs;
mod scenario;
mod sites;
mod speculative;
mod state_handler;
mod stories;
mod successes;
mod sync;
mod terraform;
mod ties;
mod transfers;
mod unattended;
mod unsaved;
mod waits;
mod witness;
mod world;

use std::ops::Range;

use quorate_core::definition::spec::Guards;
use quorate_core::rules::{Rule, Rules};

use self::scenario::Scenario;
use self::world::run;
use crate::leadership::{env_number, first_seed};
use crate::recorded::{find_seed, find_violation};
use crate::seeds::run_seeds;
use crate::selection::is_selected;

#[test]
fn a_band_of_seeds_keeps_every_promise_of_the_agent() {
    let from = first_seed();
    let (trace, keep_going) = (env_number("SIM_SEED").is_some(), env_number("SIM_KEEP_GOING").is_some());
    for scenario in Scenario::ALL.iter().filter(|scenario| is_selected(scenario.name)) {
        // A run with outages is several times as long as the others.
        let default_seeds = if scenario.has_outages() || scenario.has_blips() || scenario.has_pools() { 4 } else { 12 };
        let seeds = if trace { 1 } else { env_number("SIM_SEEDS").unwrap_or(default_seeds) };
        let run = |seed| run(scenario, Rules::default(), seed, trace);
        let band = run_seeds(scenario.name, from..from + seeds, run, |_| !keep_going);
        println!("{}: {band}; {}", scenario.name, band.stats);
        for failure in &band.failures {
            println!("{failure}");
        }
        assert!(band.failures.is_empty(), "{}: {} of {} runs failed", scenario.name, band.failures.len(), band.runs);
        // A seed range in which nothing happened proves nothing.
        let client_stats = ["ticks", "first runs", "changes acknowledged", "reads"];
        let mut required_stats = vec!["processes"];
        let has_own_tasks = scenario.has_pools() || scenario.is_unattended();
        required_stats.extend((!has_own_tasks).then_some("states stored"));
        let has_script = scenario.has_blips() || scenario.has_apply_faults() || scenario.has_pushes();
        let has_clients = !has_script && !has_own_tasks && !scenario.checks_health();
        required_stats.extend(client_stats.iter().filter(|_| has_clients));
        assert!(
            trace || required_stats.iter().all(|stat| band.stats.get(stat) > 0),
            "{}: {}",
            scenario.name,
            band.stats
        );
        // A few seeds can miss a rare event by chance, so search additional seeds.
        let happens = |stat: &str| (from + seeds..from + seeds + 300).any(|seed| run(seed).stats.get(stat) > 0);
        let is_missing = |stat: &&&str| band.runs >= default_seeds && band.stats.get(stat) == 0 && !happens(stat);
        assert_eq!(scenario.due().iter().find(is_missing), None, "{}: this never happened", scenario.name);
    }
}

/// This case is too rare to expect in every seed range.
#[test]
fn some_seed_covers_a_deployment_whose_plan_differs_from_its_preview() {
    if !is_selected(Scenario::REVISIONS.name) {
        return;
    }
    let differs =
        |seed: &u64| run(&Scenario::REVISIONS, Rules::default(), *seed, false).stats.get("plans not as shown") > 0;
    assert!(find_seed("agent-revisions plans not as shown", 6_000, |mut seeds| seeds.find(differs)).is_some());
}

#[test]
fn the_agent_simulation_is_deterministic_per_seed() {
    let stats = |seed| run(&Scenario::MIXED, Rules::default(), seed, false).stats.to_string();
    assert_eq!(stats(5), stats(5));
    assert_ne!(stats(5), stats(6));
}

#[test]
fn a_leader_that_is_cut_off_as_a_delegated_run_starts_or_ends_delays_no_task() {
    for seed in [1_060, 1_273, 1_474] {
        assert_eq!(run(&Scenario::BLIPS_DELEGATED, Rules::default(), seed, false).result, Ok(()), "seed {seed}");
    }
}

#[test]
fn removing_any_agent_rule_breaks_an_invariant() {
    let mutations: [(Rule, &Scenario, &[&str]); _] = [
        (Rule::OrderedWrites, &Scenario::STALLS, &["linearizable", "overlap", "one event"]),
        (Rule::RespondAfterCommit, &Scenario::STALLS, &["linearizable"]),
        (Rule::WaitForEarlierWrites, &Scenario::STALLS, &["state"]),
        (Rule::ReportAfterRecovery, &Scenario::SINGLE, &["linearizable", "in sync"]),
        (Rule::FenceOutlivesTask, &Scenario::STALLS, &["overlap"]),
        (Rule::FirstRunSeesChanges, &Scenario::CALM, &["newest inputs"]),
        (Rule::ScheduleFromNow, &Scenario::CALM, &["tick"]),
        (Rule::PauseOutlivesLeader, &Scenario::PAUSES, &["pause"]),
        (Rule::HoldOutlivesLeader, &Scenario::HOLDS, &["hold"]),
        (Rule::PublishAfterCommit, &Scenario::CALM, &["events"]),
        (Rule::SuccessWithinGrace, &Scenario::TRANSFERS, &["tick"]),
        (Rule::LateSuccess, &Scenario::ONE_FAULT, &["tick"]),
        (Rule::LateSuccess, &Scenario::ONE_FAULT_DELEGATED, &["tick"]),
        (Rule::LateSuccess, &Scenario::ONE_FAULT_SINGLE, &["tick"]),
        (Rule::CancelOutlivesLeader, &Scenario::OPERATED_DELEGATED, &["cancel"]),
        (Rule::FilesAreReadTogether, &Scenario::REVISIONS, &["whole revision", "new revision"]),
        (Rule::RunUsesOnlyRevision, &Scenario::REVISIONS, &["whole revision"]),
        (Rule::AdoptOnlyChangedFiles, &Scenario::REVISIONS, &["new revision"]),
        (Rule::CandidateIsStored, &Scenario::REVISIONS, &["lost revision"]),
        (Rule::StoreBeforeWrite, &Scenario::REVISIONS, &["stored revision"]),
        (Rule::NewTaskInheritsNothing, &Scenario::REVISIONS, &["new task"]),
        (Rule::OneDeploymentWins, &Scenario::REVISIONS, &["new revision"]),
        (Rule::DeploymentAppliesPlan, &Scenario::REVISIONS, &["deployed plan"]),
        (Rule::PinsFollowState, &Scenario::RENAMES, &["pins"]),
        (Rule::DecideOnce, &Scenario::OPERATED, &["approval"]),
        (Rule::StalePlanIsRejected, &Scenario::EDITS, &["outdated plan"]),
        (Rule::PlanIsBoundToInputs, &Scenario::OPERATED, &["outdated plan"]),
        (Rule::CompareInputs, &Scenario::CALM, &["in sync"]),
        (Rule::DisableBeforeDestroy, &Scenario::OPERATED, &["destroy"]),
        (Rule::RenamedTaskIsHeld, &Scenario::RENAMES, &["state"]),
        (Rule::UnrelatedTaskIsNotHeld, &Scenario::RENAMES, &["rename"]),
        (Rule::StateLocation, &Scenario::BACKENDS, &["state location"]),
        (Rule::RestoreKeepsHolds, &Scenario::RESTORES_SINGLE, &["restored holds"]),
        (Rule::RestoreSkipsMissedTicks, &Scenario::RESTORES_SINGLE, &["tick"]),
        (Rule::NoSkipAfterRestore, &Scenario::RESTORES_SINGLE, &["restored skip"]),
        (Rule::ExitEndsWait, &Scenario::BLIPS, &["start bound"]),
        (Rule::StaleRunIsKilled, &Scenario::BLIPS, &["stale run"]),
        (Rule::StaleRunIsKilled, &Scenario::BLIPS_DELEGATED, &["stale run"]),
        (Rule::StaleRunIsRepaired, &Scenario::BLIPS, &["wrong device"]),
        (Rule::StaleRunIsRepaired, &Scenario::BLIPS_DELEGATED, &["wrong device"]),
        (Rule::LaterApplyEndsHold, &Scenario::BLIPS, &["no operator"]),
        (Rule::LaterApplyEndsHold, &Scenario::APPLY_FAULTS, &["no operator"]),
        (Rule::DrainOutlivesLeader, &Scenario::DELEGATED, &["drain"]),
        (Rule::StaleSourceKeepsInstances, &Scenario::POOLS, &["dead site"]),
        (Rule::StaleSourceKeepsInstances, &Scenario::POOLS_DELEGATED, &["dead site"]),
        (Rule::AdditionsForward, &Scenario::POOLS, &["order"]),
        (Rule::RemovalsBackward, &Scenario::POOLS, &["order"]),
    ];
    let mut undetected = Vec::new();
    for (rule, scenario, invariants) in mutations.into_iter().filter(|(_, scenario, _)| is_selected(scenario.name)) {
        let run_without = |seed| run(scenario, Rules::without(rule), seed, false);
        let Some(found) = find_violation(scenario.name, &format!("{rule:?}"), invariants, 12_000, run_without) else {
            undetected.push(rule);
            continue;
        };
        println!("without {rule:?}: {} (seed {} of {})", found.violation, found.seed, scenario.name);
        let baseline = run(scenario, Rules::default(), found.seed, false);
        assert_eq!(baseline.result, Ok(()), "{} {} fails with all rules", scenario.name, found.seed);
    }
    assert_eq!(undetected, [], "the rule is not in force, or no checker bites");
}

/// Asserts that some seed up to `max_seed` violates `invariant`, if the scenario is selected.
fn assert_violates(scenario: &Scenario, disabled: Option<Rule>, defect: &str, invariant: &str, max_seed: u64) {
    if is_selected(scenario.name) {
        let run = |seed| run(scenario, disabled.map_or_default(Rules::without), seed, false);
        let found = find_violation(scenario.name, defect, &[invariant], max_seed, run);
        assert!(found.is_some(), "{defect}: {invariant} holds");
    }
}

#[test]
fn removing_any_rollout_rule_or_setting_breaks_its_invariant() {
    let site = Scenario::DEVICES;
    for (scenario, rule, invariant) in [
        (site, Some(Rule::AdditionsForward), "order"),
        (site, Some(Rule::RemovalsBackward), "order"),
        (site, Some(Rule::ProgressOutlivesLeader), "order"),
        (Scenario::DEVICES_DELEGATED, Some(Rule::ProgressOutlivesLeader), "changes"),
        (Scenario::KEPT, Some(Rule::RemovalsBackward), "order"),
        (Scenario::KEPT, Some(Rule::ProgressOutlivesLeader), "order"),
        (Scenario::BLOCKED, Some(Rule::PlaceholdersAreMissing), "guard bypass"),
        (site, Some(Rule::TargetOutlivesLeader), "interval"),
        (Scenario::DEVICES_DELEGATED, Some(Rule::TargetOutlivesLeader), "target"),
        (Scenario { mutate_task: |task| task.run.rollout.only_in.clear(), ..site }, None, "window"),
        (Scenario { mutate_task: |task| task.inputs.clear(), ..site }, None, "outputs"),
        (Scenario { mutate_task: devices::hide_instances_from_dns, ..site }, None, "wait"),
    ] {
        let defect = rule.map_or_else(|| invariant.to_owned(), |rule| format!("{rule:?}"));
        assert_violates(&scenario, rule, &defect, invariant, 300);
    }
}

#[test]
fn a_health_verdict_without_one_of_its_inputs_breaks_an_invariant() {
    use health::Defect;
    for (defect, scenario, invariant) in [
        (Defect::NothingIsPublished, Scenario::HEALTH, "tolerance"),
        (Defect::NobodyIsRetired, Scenario::HEALTH, "healthy"),
        (Defect::NothingIsPublished, Scenario::ELIGIBILITY, "problems"),
        (Defect::NoTaskIsReported, Scenario::ELIGIBILITY, "best leader"),
        (Defect::EveryStartIsReady, Scenario::ELIGIBILITY, "readiness"),
        (Defect::NoTieIsBroken, Scenario::TIES, "slow leader"),
        (Defect::NoTieIsBroken, Scenario::TIES, "broken route"),
        (Defect::AnySuccessorIsTaken, Scenario::DRILLS, "chosen leader"),
        (Defect::AnySuccessorIsTaken, Scenario::DRILLS, "refusal"),
        (Defect::NothingIsPublished, Scenario::DRILLS, "missing key"),
    ] {
        let scenario = Scenario { defect: Some(defect), ..scenario };
        assert_violates(&scenario, None, invariant, invariant, 1_000);
    }
}

#[test]
fn a_final_disk_error_or_an_unchecked_push_breaks_an_invariant() {
    use health::Defect;
    for (defect, scenario, invariant) in [
        (Defect::FullDiskIsFinal, Scenario::APPLY_FAULTS, "disk fault"),
        (Defect::PushIsUnchecked, Scenario::PUSHES, "overwrite"),
    ] {
        let scenario = Scenario { defect: Some(defect), ..scenario };
        assert_violates(&scenario, None, invariant, invariant, 1_000);
    }
}

#[test]
fn removing_guards_or_drift_checks_breaks_their_invariants() {
    let unguarded = Scenario { mutate_task: |task| task.guards = Guards::default(), ..Scenario::OPERATED };
    // After a fault the task usually runs anyway, which also corrects the drift.
    let unchecked = Scenario { mutate_task: |task| task.run.drift = None, faults: &[], ..Scenario::OPERATED };
    for (scenario, invariant) in [(unguarded, "guard"), (unchecked, "drift")] {
        assert_violates(&scenario, None, invariant, invariant, 200);
    }
}

#[test]
fn a_blocking_guard_no_guard_or_no_drift_correction_breaks_the_invariants_of_kept_instances() {
    let site = Scenario::KEPT;
    for (defect, scenario, invariant) in [
        ("block", Scenario { mutate_task: |task| task.run.keeps_instances = false, ..site }, "live instances"),
        ("no guard", Scenario { mutate_task: |task| task.guards = Guards::default(), ..site }, "kept"),
        ("no drift", Scenario { mutate_task: |task| task.run.drift = None, ..site }, "live instances"),
    ] {
        assert_violates(&scenario, None, defect, invariant, 200);
    }
}

#[test]
fn removing_retries_repeats_or_buffer_periods_breaks_the_unattended_invariants() {
    let site = Scenario::UNATTENDED;
    for (defect, scenario, invariant) in [
        (
            "no retries",
            Scenario { mutate_task: |task| task.retry.retries *= u32::from(task.module().is_some()), ..site },
            "catches up",
        ),
        ("no repeats", Scenario { mutate_task: |task| task.run.drift = None, ..site }, "catches up"),
        ("no buffer", Scenario { mutate_task: |task| task.buffer = None, ..site }, "early removal"),
    ] {
        assert_violates(&scenario, None, defect, invariant, 200);
    }
}

#[test]
fn removing_the_check_the_default_backoff_or_drift_correction_breaks_the_time_limit() {
    type Mutation = fn(&mut quorate_core::definition::TaskSpec);
    let defects: [(&str, Mutation); 3] = [
        ("no check", |task| task.run.rollout.targets.clear()),
        ("the long backoff", |task| task.run.retry_later.enabled = Some(true)),
        ("only reported drift", |task| {
            if task.run.skips_refresh {
                task.run.drift.iter_mut().for_each(|drift| drift.corrects = false);
            }
        }),
    ];
    for (defect, mutate_task) in defects {
        let scenario = Scenario { mutate_task, ..Scenario::WAITS };
        assert_violates(&scenario, None, defect, "catches up", 200);
    }
}

/// Returns at least `min_count` seeds for a test that plays about 30 scripts with each of them.
fn script_seeds(min_count: u64) -> Range<u64> {
    let count = if env_number("SIM_SEED").is_some() {
        1
    } else {
        min_count.max(env_number("SIM_SEEDS").unwrap_or_default() / 30)
    };
    first_seed()..first_seed() + count
}

#[test]
fn a_band_of_seeds_ends_each_file_rollout_with_the_expected_revision() {
    let trace = env_number("SIM_SEED").is_some();
    let mut failures = Vec::new();
    for seed in script_seeds(stories::ORDERS.len() as u64) {
        let all = stories::all(stories::ORDERS[usize::try_from(seed % 6).unwrap()]).into_iter();
        for (name, steps, expected) in all.filter(|(name, ..)| is_selected(name)) {
            let broken = stories::play(&steps, expected, Rules::default(), seed, trace).err();
            failures.extend(broken.map(|it| format!("{it}\n  replay: scripts/sim --scenario {name:?} --seed {seed}")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_band_of_seeds_resolves_any_two_problems_with_the_suggested_commands() {
    use advice::{Problem, Wait};
    let name = Scenario::ADVICE.name;
    if !is_selected(name) {
        return;
    }
    let mut failures = Vec::new();
    for seed in script_seeds(1) {
        let replay = format!("replay: scripts/sim --scenario {name} --seed {seed}");
        for (index, first) in Problem::ALL.into_iter().enumerate() {
            for second in Problem::ALL.into_iter().skip(index + 1) {
                for wait in [Wait::Pause, Wait::Freeze] {
                    let broken = advice::play(wait, [first, second], Rules::default(), seed).err();
                    failures.extend(broken.map(|it| format!("{wait:?} {first:?} {second:?}: {it}\n  {replay}")));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_band_of_seeds_can_rely_on_the_next_step() {
    let name = Scenario::ADVICE.name;
    if !is_selected(name) {
        return;
    }
    for seed in script_seeds(15) {
        if let Err(violation) = next_steps::play(next_steps::LEADER, seed, env_number("SIM_SEED").is_some()) {
            panic!("{violation}\n  replay: scripts/sim --scenario {name} --seed {seed}");
        }
    }
}

#[test]
fn each_check_of_the_next_step_finds_wrong_advice() {
    for (invariant, advisor) in next_steps::DEFECTS {
        let is_found = (1..=30).any(|seed| {
            next_steps::play(advisor, seed, false).is_err_and(|violation| violation.invariant == invariant)
        });
        assert!(is_found, "{invariant}");
    }
}

#[test]
fn the_suggested_commands_fail_when_a_rule_is_removed() {
    use advice::{Problem, Wait};
    for (rule, expected_error) in
        [(Rule::CompareRevision, "not in sync as it says"), (Rule::SuggestedCommandsAreAllowed, "is refused")]
    {
        let result = advice::play(Wait::Freeze, [Problem::NewFiles, Problem::Loss], Rules::without(rule), 1);
        assert!(result.as_ref().is_err_and(|it| it.text.contains(expected_error)), "{rule:?}: {result:?}");
    }
}

#[test]
fn a_file_rollout_scenario_ends_with_the_wrong_revision_when_its_rule_is_removed() {
    for (rule, story) in [
        (Rule::AdoptRevertedFiles, "back"),
        (Rule::OperatorOwnsTask, "a rollback, then an unrelated edit"),
        (Rule::OutdatedFilesAreIgnored, "a slow rollout behind the leader"),
        (Rule::DeathIsNoAgreement, "followers first, then the leader dies"),
        (Rule::ReturningVoterIsNeeded, "a voter returns, and fails again"),
        (Rule::AllVotersEndOwnership, "a revert on the leader is overwritten"),
        (Rule::AllVotersSettle, "the same while a voter is down"),
        (Rule::RestoreComparesFiles, "files that are newer than the snapshot"),
        (Rule::AdoptOnlyChangedFiles, "the leader removes the task and dies"),
    ] {
        let (_, steps, expected) =
            stories::all(stories::ORDERS[1]).into_iter().find(|(name, ..)| *name == story).unwrap();
        let broken = stories::play(&steps, expected, Rules::without(rule), 1, false).map_err(|it| it.invariant);
        assert_eq!(broken, Err("story"), "{rule:?}");
    }
}
