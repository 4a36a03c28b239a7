//! Faults that follow the leader, across many leadership transfers.

use super::*;

const HOUR: u64 = 3_600;

#[test]
fn each_voter_tries_once_when_only_the_leader_hits_a_limit() {
    let mut site = Site::new();
    assert_eq!(site.run(24 * HOUR, |_, leads| if leads { at_limit() } else { healthy() }), ["a2", "a3"]);
    assert!(!site.leader.abilities.expects_transfer(&site.leader.view), "no run waits for a successor");
    assert!(!site.leader.abilities.is_last_eligible(&id("a3")), "`step-down` still works");

    assert_eq!(site.run(60, |_, _| healthy()), ["a1"], "the limit was raised");
    assert!(site.run(HOUR, |_, _| healthy()).is_empty());
    assert_eq!(site.resignations, BTreeMap::new());
}

#[test]
fn a_leader_with_a_local_fault_resigns_after_rotation_has_stopped() {
    let mut both = failing("terraform");
    both.failures.hit_limit = true;
    for fault in [failing("consul"), both, missing_prerequisites(Eligible, "t")] {
        let mut site = Site::new();
        site.run(HOUR, |_, leads| if leads { at_limit() } else { healthy() });
        assert_eq!(site.run(14, |id, _| if id == "a3" { fault.clone() } else { healthy() }), ["a1"], "{fault:?}");
    }
}

#[test]
fn a_disk_that_is_slow_only_under_the_leaders_load_backs_off() {
    let mut site = Site::new();
    let fault = |_: &str, leads| ties::voter(if leads { "slow" } else { "" });
    assert_eq!(site.run(34, fault), ["a2"]);
    let first_day = site.run(24 * HOUR, fault);
    assert!(first_day.len() < 40, "{}", first_day.len());
    let second_day = site.run(24 * HOUR, fault);
    assert!(second_day.len() <= 6, "{second_day:?}");
}

#[test]
fn an_unrecognized_fault_that_follows_the_leader_backs_off() {
    let mut site = Site::new();
    let fault = |_: &str, leads| if leads { failing("inventory") } else { healthy() };
    assert_eq!(site.run(170, fault), ["a2", "a3"]);
    assert_eq!(site.run(30, fault), ["a1"], "it may have been three separate faults");
    assert!(site.run(24 * HOUR, fault).len() < 15);
    assert!(site.run(24 * HOUR, fault).len() <= 2);
}

#[test]
fn a_lower_id_that_alone_hits_a_limit_stops_taking_leadership_back_until_it_restarts() {
    let mut site = Site::new();
    let fault = |id: &str, leads| if leads && id == "a1" { at_limit() } else { healthy() };
    assert_eq!(site.run(HOUR, fault), ["a2", "a1", "a2"]);
    std::sync::Arc::make_mut(&mut site.leader.view.members)[0].generation += 1;
    assert_eq!(site.run(60, |_, _| healthy()), ["a1"]);
}

#[test]
fn two_different_faults_do_not_pass_leadership_back_and_forth() {
    let mut site = Site::new();
    let fault = |id: &str, leads| match id {
        "a1" if leads => {
            EligibilityReport { failures: at_limit().failures, ..missing_prerequisites(Ineligible, "t u") }
        }
        "a1" => healthy(),
        _ => EligibilityReport { failures: failing("vault").failures, ..missing_prerequisites(Ineligible, "t") },
    };
    site.run(HOUR, fault);
    assert!(site.run(HOUR, fault).len() <= 2);
}

#[test]
fn a_fault_that_begins_well_after_a_transfer_moves_leadership_without_delay() {
    for fault in [failing("consul"), at_limit()] {
        let mut site = Site::new();
        assert_eq!(site.run(60, |id, _| if id == "a2" { healthy() } else { fault.clone() }), ["a2"]);
        assert_eq!(site.run(14, |id, _| if id == "a1" { healthy() } else { fault.clone() }), ["a1"]);
    }
}

fn healthy() -> EligibilityReport {
    missing_prerequisites(Eligible, "")
}

fn at_limit() -> EligibilityReport {
    EligibilityReport {
        failures: CheckFailures { hit_limit: true, ..CheckFailures::default() },
        ..missing_prerequisites(Ineligible, "")
    }
}

fn failing(check: &str) -> EligibilityReport {
    let failures = CheckFailures { hit_limit: false, other_checks: [check.to_owned()].into() };
    EligibilityReport { failures, ..missing_prerequisites(Ineligible, "") }
}

/// Three voters. Each leader knows only what the earlier ones stored.
struct Site {
    leader: Leader,
    resignations: BTreeMap<MemberId, Resignations>,
}

impl Site {
    fn new() -> Self {
        Self { leader: Leader::new("a1"), resignations: BTreeMap::new() }
    }

    /// Returns the new leaders. `report` receives a voter's ID and whether it is the leader.
    fn run(&mut self, seconds: u64, report: impl Fn(&str, bool) -> EligibilityReport) -> Vec<String> {
        (0..seconds / 2).filter_map(|_| self.step(&report)).map(|leader| leader.to_string()).collect()
    }

    fn step(&mut self, report: impl Fn(&str, bool) -> EligibilityReport) -> Option<MemberId> {
        let me = self.leader.view.observer.clone();
        let mut successor = None;
        let mut decisions = self.leader.decide_on(["a1", "a2", "a3"].map(|id| report(id, id == me.as_str())), 2);
        decisions.extend(self.leader.abilities.break_tie(None, &self.leader.view, self.leader.now));
        for decision in decisions {
            match decision {
                EligibilityDecision::StoreResignations(record) => drop(self.resignations.insert(me.clone(), record)),
                EligibilityDecision::RemoveResignations(member) => drop(self.resignations.remove(&member)),
                TransferLeadership(next) => successor = Some(next),
                MarkIneligible(_) | MarkEligible(_) => {}
            }
        }
        let Leader { abilities, view, .. } = &mut self.leader;
        let takes_back =
            |id: &MemberId| *id < me && !abilities.is_flagged_ineligible(id) && !abilities.may_be_ineligible(id, view);
        view.observer = successor.or_else(|| ["a1", "a2"].map(id).into_iter().find(takes_back))?;
        let marked = std::mem::take(abilities).flagged_ineligible;
        abilities.restore(marked);
        abilities.restore_resignations(self.resignations.clone());
        Some(view.observer.clone())
    }
}
