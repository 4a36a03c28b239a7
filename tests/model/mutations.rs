//! One mutation test per rule. With the rule disabled, the checker must find a violation and a shortest trace
//! (docs/protocol.md, "Tests").

use std::time::Duration;

use quorate_core::cluster::leadership::Rule;

use crate::config::{Config, DriverBug};
use crate::host::WITNESS;
use crate::models;
use crate::runner::{Bounds, explore};
use crate::world::R_ALONE as ALONE;

/// Explores until one of the invariants in `breaks` is violated.
fn must_break(mutation: &str, config: Config, breaks: &'static [&'static str]) {
    let name = config.name;
    let config = Config { stop_on_rule_violation: breaks.iter().any(|name| name.starts_with('R')), ..config };
    // Only the state count may end the search, because a busy machine leaves this test very little CPU time.
    let bounds = Bounds { time: Duration::from_hours(1), depth: None, states: 2_000_000, threads: 1 };
    let report = explore(config, bounds, Some(breaks));
    let Some((invariant, trace)) = report.shortest_violation(breaks) else {
        panic!("without {mutation}: nothing of {breaks:?} breaks\n{report}");
    };
    println!(
        "without {mutation}: {invariant} after {} steps of {name} ({} unique states, {:.1} s)",
        trace.len(),
        report.unique,
        report.took.as_secs_f64()
    );
    for (number, step) in trace.iter().enumerate() {
        println!("  {:>2}. {step}", number + 1);
    }
}

// The simulator covers StateFirst (`sim`, leadership::mutations). A pull compares bucket hashes, so a lagging member
// catches up within one step of `removal`, and no model within these bounds keeps it lagging long enough.
macro_rules! mutations {
    ($($name:ident: $rule:ident in $model:expr => $breaks:expr;)*) => {
        $(#[test]
        fn $name() {
            must_break(stringify!($rule), $model.without(Rule::$rule), &$breaks);
        })*
    };
}

mutations! {
    one_claimant_per_epoch: OneClaimantPerEpoch in models::network() => ["I1"];
    boot_nonce: BootNonce in models::restarts() => ["R1"];
    promise_is_durable: PromiseIsDurable in models::disks() => ["I2", "I1"];
    write_is_durable: WriteIsDurable in models::succession() => ["I4"];
    stale_epoch_is_refused: RejectStaleEpoch in models::stale() => ["I4"];
    a_fence_never_falls: RejectStaleEpoch in models::runs_late() => ["I8"];
    own_promise_first: OwnPromiseFirst in models::disks() => ["I1", "I2"];
    pre_claim_first: PreClaimFirst in models::restarts() => ["R5"];
    a_claim_given_up_is_over: DropAbandonedClaim in models::given_up() => ["I6"];
    merge_over_quorum: MergeOverQuorum in models::unseen() => ["I4"];
    write_back: WriteBack in models::minority() => ["I5"];
    no_leftovers: NoLeftovers in models::broken_recovery() => ["I16"];
    whole_recovery: AtomicRecovery in models::broken_recovery() => ["I16"];
    majority: Majority in models::disks() => ["I1", "I3", "I4"];
    quiet_period: QuietPeriod in models::renewed() => ["I6"];
    count_from_sending: LeaseFromSendTime in models::slow_election() => ["I6"];
    rate_margin: RateMargin in models::take_over() => ["I6"];
    highest_voter_set: HighestVoterSet in models::growth() => ["I4"];
    one_voter_at_a_time: OneVoterAtATime in models::removal() => ["I10", "I4"];
    window_first: LeaseBeforeVoterChange in models::window() => ["I6"];
    seeds_in_proposal: SeedsInProposal in models::founding_twice() => ["I11"];
    a_witness_never_leads: WitnessNeverLeads in models::witness() => [WITNESS];
    a_witness_keeps: WitnessPersists in models::witness() => ["I4"];
    who_takes_the_register_waits_for_the_lease: SoloWaitsForLease in models::pair() => ["I6"];
    only_who_is_named_takes_the_register: SoloRequiresListing in models::pair_lost() => ["I4"];
    who_was_alone_is_so_no_longer_when_both_are_named: ExitSoloMode in models::pair_again() => ["I4"];
    both_are_named_when_both_have_everything: CatchUpBeforeListing in models::pair_hasty() => ["I4"];
    both_are_named_after_the_other_has_answered: ResponseAfterRead in models::pair_late() => [ALONE];
    a_change_without_an_answer_does_not_count: OutcomeIsKnown in models::pair_unheard() => [ALONE];
    all_founders: UnanimousBootstrap in models::founding_split() => ["I11"];
}

macro_rules! driver_bugs {
    ($($name:ident: $bug:ident in $model:expr => $breaks:expr;)*) => {
        $(#[test]
        fn $name() {
            must_break(stringify!($bug), $model.with_bug(DriverBug::$bug), &$breaks);
        })*
    };
}

driver_bugs! {
    the_successor_waits: NoWait in models::runs_orphaned() => ["I9"];
    the_release_is_sent_when_nothing_runs: EarlyRelease in models::runs_orphaned() => ["I9"];
    the_lease_is_checked_again: NoCheck in models::runs_late() => ["I9"];
    the_journal_comes_first: JournalLater in models::runs_start() => ["I9"];
    a_hand_over_waits_for_runs: HandOverAlive in models::runs_handed_over() => ["I9"];
    a_release_is_of_one_agent: AnyRelease in models::competing_claims() => ["I9"];
    the_guardian_tells_of_a_death_that_it_saw: EarlyDeath in models::runs_handed_over() => ["I6", "I9"];
    the_guardian_has_a_deadline: NoDeadline in models::runs_paused() => ["I9"];
}
