//! Slow disks and broken routes, which only break ties.

use quorate_proto::autopilot::{Cause, Fault};

use super::*;
use crate::health::Drawbacks;

#[test]
fn a_leader_gives_way_only_to_an_equally_eligible_voter_without_its_drawback() {
    for (voters, successor) in [
        (["slow", "", ""], Some("a2")),
        (["slow", "slow", ""], Some("a3")),
        (["route", "slow", "route"], Some("a2")),
        (["slow blocked", "blocked", "blocked"], Some("a2")),
        (["slow", "slow", "slow"], None),
        (["route", "route", "route"], None),
        (["slow", "route", "route"], None),
        (["slow route", "blocked", "blocked"], None),
    ] {
        let mut leader = Leader::new("a1");
        leader.hear_reports(voters.map(voter), 30);
        assert_eq!(break_tie(&mut leader), None, "{voters:?}");
        assert!(!leader.abilities.expects_transfer(&leader.view), "no run waits for a successor");
        let decisions = leader.hear_reports(voters.map(voter), 2);
        assert!(!decisions.iter().any(|it| matches!(it, TransferLeadership(_))), "runs may be active");
        assert_eq!(break_tie(&mut leader), successor.map(id), "{voters:?}");
    }
}

#[test]
fn a_route_does_not_matter_to_a_leader_that_delegates() {
    for (drawback, successor) in [("route", None), ("slow", Some(id("a2")))] {
        let mut leader = Leader { executors: Executors::Members, ..Leader::new("a1") };
        leader.hear_reports([drawback, "", ""].map(voter), 60);
        assert_eq!(break_tie(&mut leader), successor);
    }
}

#[test]
fn a_tie_is_not_broken_against_a_step_down() {
    let mut leader = Leader::new("a1");
    leader.hear_reports(["slow", "", ""].map(voter), 60);
    let decisions = leader.abilities.break_tie(Some(&id("a2")), &leader.view, leader.now);
    assert_eq!(decisions.last(), Some(&TransferLeadership(id("a3"))));
}

#[test]
fn a_shared_slowdown_that_is_noticed_at_different_times_moves_nothing() {
    let mut leader = Leader::new("a1");
    for (voters, seconds) in [(["slow", "", ""], 28), (["slow"; 3], 600), (["slow", "slow", ""], 28), ([""; 3], 60)] {
        assert_eq!((leader.hear_reports(voters.map(voter), seconds), break_tie(&mut leader)), (vec![], None));
    }
}

#[test]
fn a_slow_voter_stays_last_until_its_recovery_delay_has_passed() {
    let mut leader = Leader::new("a2");
    for wait in [10, 20, 40] {
        assert_eq!(leader.hear_reports(["slow", "", ""].map(voter), 30), []);
        assert!(leader.abilities.may_be_ineligible(&id("a1"), &leader.view));
        assert_eq!(leader.hear_reports(["slow", "", ""].map(voter), 4), [MarkIneligible(id("a1"))]);
        assert_eq!(leader.hear_reports(["slow"; 3].map(voter), 600), []);
        assert_eq!(leader.hear_reports([""; 3].map(voter), wait), []);
        assert_eq!(leader.hear_reports([""; 3].map(voter), 2), [MarkEligible(id("a1"))], "{wait}");
    }
}

#[test]
fn a_voter_that_cannot_replicate_wins_no_tie_and_keeps_losing_one() {
    let fault = |member| Fault { member: id(member), peer: id("a3"), cause: Cause::Storage };
    let mut leader = Leader::new("a3");
    leader.view.replication_faults = vec![fault("a1")];
    leader.hear_reports(["", "slow", "slow"].map(voter), 60);
    assert_eq!(break_tie(&mut leader), None);
    assert_eq!(leader.hear_reports(["slow", "", ""].map(voter), 600), [MarkIneligible(id("a1"))]);
}

#[test]
fn a_repaired_voter_gets_leadership_back_on_slow_disks() {
    let mut leader = Leader::new("a2");
    assert_eq!(leader.hear_reports(["slow blocked", "slow", "slow"].map(voter), 12), [MarkIneligible(id("a1"))]);
    assert_eq!(leader.hear_reports(["slow"; 3].map(voter), 12), [MarkEligible(id("a1"))]);
    assert!(!leader.abilities.may_be_ineligible(&id("a1"), &leader.view));
}

#[test]
fn a_slow_voter_takes_over_before_one_that_can_run_fewer_tasks() {
    let mut leader = Leader::new("a3");
    assert_eq!(leader.hear_reports(["", "slow", ""].map(voter), 60), [MarkIneligible(id("a2"))]);
    let decisions = leader.hear_reports(["blocked", "slow", ""].map(voter), 120);
    assert_eq!(decisions, [MarkIneligible(id("a1")), MarkEligible(id("a2"))]);
    assert!(leader.abilities.may_be_ineligible(&id("a2"), &leader.view), "it only takes over after a failure");
}

#[test]
fn disks_that_keep_changing_their_speed_do_not_delay_a_necessary_transfer() {
    let mut leader = Leader::new("a1");
    let rounds = [["blocked", "", "slow"], ["blocked", "slow", ""]].repeat(3);
    let decisions: Vec<_> = rounds.into_iter().flat_map(|it| leader.hear_reports(it.map(voter), 2)).collect();
    assert_eq!(decisions.last(), Some(&TransferLeadership(id("a3"))));
}

/// Returns the report of a voter with these faults.
pub(super) fn voter(faults: &str) -> EligibilityReport {
    let broken_routes = faults.contains("route").then(|| "fw".to_owned()).into_iter().collect();
    EligibilityReport {
        drawbacks: Drawbacks { broken_routes, has_slow_disk: faults.contains("slow") },
        ..missing_prerequisites(Eligible, if faults.contains("blocked") { "t" } else { "" })
    }
}

fn break_tie(leader: &mut Leader) -> Option<MemberId> {
    match leader.abilities.break_tie(None, &leader.view, leader.now).pop()? {
        TransferLeadership(successor) => Some(successor),
        other => panic!("{other:?} ends the decisions"),
    }
}
