//! One mutation test per rule. With the rule disabled, the checker must find a violation and a shortest trace
//! (docs/internals/protocol.md, "Tests").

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
    fencing_token_never_decreases: RejectStaleEpoch in models::runs_late() => ["I8"];
    own_promise_first: OwnPromiseFirst in models::disks() => ["I1", "I2"];
    pre_claim_first: PreClaimFirst in models::restarts() => ["R5"];
    abandoned_claim_is_dropped: DropAbandonedClaim in models::given_up() => ["I6"];
    merge_over_quorum: MergeOverQuorum in models::unseen() => ["I4"];
    write_back: WriteBack in models::minority() => ["I5"];
    no_leftovers: NoLeftovers in models::broken_recovery() => ["I16"];
    recovery_is_atomic: AtomicRecovery in models::broken_recovery() => ["I16"];
    majority: Majority in models::disks() => ["I1", "I3", "I4"];
    quiet_period: QuietPeriod in models::renewed() => ["I6"];
    lease_is_measured_from_send_time: LeaseFromSendTime in models::slow_election() => ["I6"];
    rate_margin: RateMargin in models::take_over() => ["I6"];
    highest_voter_set: HighestVoterSet in models::growth() => ["I4"];
    one_voter_at_a_time: OneVoterAtATime in models::removal() => ["I10", "I4"];
    voter_change_requires_a_lease: LeaseBeforeVoterChange in models::window() => ["I6"];
    seeds_in_proposal: SeedsInProposal in models::founding_twice() => ["I11"];
    a_witness_never_leads: WitnessNeverLeads in models::witness() => [WITNESS];
    a_witness_persists_writes: WitnessPersists in models::witness() => ["I4"];
    solo_mode_waits_for_lease_expiry: SoloWaitsForLease in models::pair() => ["I6"];
    only_a_listed_agent_enters_solo_mode: SoloRequiresListing in models::pair_lost() => ["I4"];
    solo_mode_ends_when_both_agents_are_listed: ExitSoloMode in models::pair_again() => ["I4"];
    peer_is_listed_only_after_catching_up: CatchUpBeforeListing in models::pair_hasty() => ["I4"];
    peer_is_listed_only_after_a_fresh_response: ResponseAfterRead in models::pair_late() => [ALONE];
    witness_write_with_unknown_outcome_is_not_trusted: OutcomeIsKnown in models::pair_unheard() => [ALONE];
    bootstrap_is_unanimous: UnanimousBootstrap in models::founding_split() => ["I11"];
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
    the_journal_is_written_before_a_run_starts: JournalLater in models::runs_start() => ["I9"];
    a_leadership_transfer_waits_for_runs: HandOverAlive in models::runs_handed_over() => ["I9"];
    a_release_applies_to_only_one_agent: AnyRelease in models::competing_claims() => ["I9"];
    the_guardian_reports_only_an_observed_agent_exit: EarlyDeath in models::runs_handed_over() => ["I6", "I9"];
    the_guardian_has_a_deadline: NoDeadline in models::runs_paused() => ["I9"];
}
