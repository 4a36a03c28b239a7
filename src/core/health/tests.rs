//! Tests of the verdict, the record and the readiness gate.

mod checks;

use quorate_cluster::view::ConsulWitnessView;
use quorate_proto::message::Voter;

use super::*;
use crate::cluster::member::MemberState::{Alive, Down, Left};

#[test]
fn tolerance_counts_only_agents_that_can_do_what_any_voter_can() {
    use HealthStatus::{Degraded, Healthy};
    for (shortfalls, status, tolerance) in [
        (&[""][..], Healthy, 0),
        (&["", "", ""], Healthy, 1),
        (&["", "", "t"], Degraded, 1),
        (&["", "t", "t"], Degraded, 0),
        (&["", "storage", "t"], Degraded, 0),
        (&["t", "t", "t"], Degraded, 1),
        (&["t", "t u", "t u"], Degraded, 0),
        (&["t", "u", "v"], Degraded, 0),
        (&["fra", "fra", "fra"], Healthy, 1),
        (&["fra", "fra", "unnamed"], Healthy, 1),
        (&["ams", "fra", "fra"], Degraded, 0),
        (&["", "", "t", "t", "t"], Degraded, 1),
        (&["", "delegated", "delegated"], Degraded, 0),
        (&["delegated", "delegated", "delegated"], Degraded, 1),
        (&["", "placed", "placed"], Degraded, 1),
    ] {
        let health = Sample::new(shortfalls).health();
        assert_eq!((health.status, health.failure_tolerance()), (status, tolerance), "{shortfalls:?}");
        assert_eq!(health.tolerance_when_healthy, shortfalls.len() / 2);
    }
}

#[test]
fn a_shared_fault_causes_no_member_notification() {
    let notifies = |shortfalls| Sample::new(shortfalls).health().problems[0].notification_delay().is_some();
    assert_eq!((notifies(&["t", "t", "t"]), notifies(&["", "", "t"])), (false, true));
}

#[test]
fn an_absent_member_is_a_problem_until_it_is_retired() {
    for (state, kind) in [(Left, ProblemKind::Stopped), (Down, ProblemKind::Down)] {
        let mut sample = Sample::new(&["", "", ""]);
        let voter = sample.view.voter_set[2].clone();
        sample.set(3, state, true);
        assert_eq!((sample.kinds(), sample.health().failure_tolerance()), (vec![kind], 0));
        sample.set(4, Alive, true);
        sample.set(3, state, false);
        assert_eq!((sample.kinds(), sample.health().failure_tolerance()), (vec![kind], 1), "a spare took its vote");
        sample.view.retired = [voter].into();
        sample.set(5, Left, false);
        assert_eq!(sample.kinds(), []);
    }
}

#[test]
fn a_witness_that_one_voter_cannot_reach_is_a_lost_vote() {
    let mut sample = Sample::new(&["", ""]);
    let listed_voters = vec![id(1), id(2)];
    sample.view.consul_witness =
        Some(ConsulWitnessView { listed_voters, is_solo: false, leader_needs_me: false, last_error: None });
    assert_eq!(sample.health().failure_tolerance(), 1);
    sample.record.add_report(&id(2), MemberReport { witness: Some(WitnessAccess::Unreachable), ..report("") }, true);
    let health = sample.health();
    assert_eq!(
        (sample.kinds(), health.failure_tolerance(), health.tolerance_when_healthy),
        (vec![ProblemKind::Witness], 0, 1)
    );
}

#[test]
fn a_cluster_without_a_leader_is_unavailable() {
    let mut sample = Sample::new(&["", "", ""]);
    sample.view.leader = None;
    assert_eq!((sample.health().status, sample.health().failure_tolerance()), (HealthStatus::Unavailable, 0));
}

#[test]
fn without_voters_every_agent_counts() {
    let mut sample = Sample::new(&["", "", ""]);
    sample.view.mode = LeadershipMode::Alive;
    assert_eq!((sample.kinds(), sample.health().failure_tolerance()), (vec![], 2));
    sample.set(4, Left, false);
    assert_eq!(sample.kinds(), [ProblemKind::Stopped]);
    sample.record.add_report(&id(2), report("t"), true);
    assert_eq!((sample.health().failure_tolerance(), sample.health().tolerance_when_healthy), (0, 3));
}

#[test]
fn a_drained_executor_takes_over_no_runs() {
    let mut sample = Sample::new(&["", "", ""]);
    for (member, tolerance) in [("a2", 1), ("a3", 0)] {
        sample.record.drained.insert(member.to_owned());
        assert_eq!((sample.kinds(), sample.health().failure_tolerance()), (vec![], tolerance));
    }
}

#[test]
fn a_certificate_is_expiring_in_its_last_twentieth_or_two_weeks() {
    for (lifetime_hours, warning_hours) in [(20, 1), (20 * 24, 24), (3_650 * 24, 14 * 24)] {
        let validity = CertificateValidity { not_before: 0, not_after: lifetime_hours * 3_600 };
        let start = (lifetime_hours - warning_hours) * 3_600;
        assert_eq!([start, start + 1, start * 2].map(|now| validity.is_expiring(now)), [false, true, true]);
    }
}

#[test]
fn only_a_new_shortfall_holds_back_a_starting_agent() {
    let mut sample = Sample::new(&["u", "u", "u fra"]);
    sample.set(3, Left, true);
    sample.set(4, Alive, false);
    for agent in [3, 4] {
        let passes = ["", "u", "u fra", "ams", "t", "storage"].map(|shortfalls| sample.passes(agent, shortfalls));
        assert_eq!(passes, [true, true, true, false, false, false]);
    }
}

#[test]
fn a_voter_that_was_never_ready_with_a_shortfall_excuses_nobody() {
    let mut sample = Sample::new(&["", "", ""]);
    sample.record.add_report(&id(3), report("t"), false);
    assert!(!sample.passes(3, "t") && !sample.passes(2, "t"));
}

#[test]
fn a_removed_voter_is_a_precedent_until_its_successor_is_ready() {
    let mut sample = Sample::new(&["", "", "fra"]);
    sample.set(3, Left, false);
    sample.set(4, Alive, true);
    assert!(sample.passes(4, "fra"));
    sample.record.add_report(&id(4), report(""), true);
    sample.set(5, Alive, false);
    assert_eq!((sample.passes(5, "fra"), sample.passes(3, "fra")), (false, true));
}

#[test]
fn the_gate_waits_for_the_first_checks_unless_the_agent_is_exempt() {
    let Sample { view, record } = Sample::new(&["", "", ""]);
    let waits = |first: &View, role, now: &View| {
        EligibilityGate::new(first, role).check(now, &record, None, ExpectedWork::All).is_some()
    };
    assert!(waits(&view, AgentRole::Agent, &view));
    assert!(!waits(&view, AgentRole::Witness, &view));
    assert!(!waits(&View { formed: false, ..view.clone() }, AgentRole::Agent, &view), "it bootstraps the cluster");
    for (expected, passes) in [(ExpectedWork::All, [false; 2]), (ExpectedWork::Leading, [true, false])] {
        let check =
            |words| EligibilityGate::Starting.check(&view, &record, report(words).shortfalls.as_ref(), expected);
        assert_eq!(["delegated", "t"].map(|words| check(words).is_none()), passes);
    }
}

#[test]
fn a_placed_executor_is_exempt_unless_all_voters_have_its_tasks() {
    let Sample { view, mut record } = Sample::new(&["", "", ""]);
    let [own, other] = ["fra", "ams"].map(|tasks| crate::revision::Digest::of(&tasks));
    for (voter, placement, passes) in [(2, own, true), (3, other, true), (3, own, false)] {
        record.add_report(&id(voter), MemberReport { placement: Some(placement), ..report("") }, true);
        let local = report("t").shortfalls;
        let reason = EligibilityGate::Starting.check(&view, &record, local.as_ref(), ExpectedWork::Placed(own));
        assert_eq!(reason.is_none(), passes);
    }
}

#[test]
fn a_broken_route_is_remembered_until_the_agent_connects_or_stops_checking() {
    let fw = || BTreeSet::from(["fw".to_owned()]);
    let observed = |observations| MemberReport { observations, ..report("") };
    let down = Observations { unreachable_targets: fw(), ..Observations::default() };
    for end in [Observations { reached_targets: fw(), ..Observations::default() }, Observations::default()] {
        let Sample { view, mut record } = Sample::new(&["", "", ""]);
        let mut is_broken_after = |report| {
            let eligibility = EligibilityReport::default();
            let round = [(id(1), PolledMember { eligibility: Some(eligibility), report, is_ready: true })].into();
            record.add_round(round, &view)[&id(1)].drawbacks.broken_routes == fw()
        };
        assert!(!is_broken_after(observed(down.clone())));
        assert!(is_broken_after(observed(Observations { broken_routes: fw(), ..down.clone() })));
        assert!(is_broken_after(observed(down.clone())), "the device went down for everyone");
        assert!(is_broken_after(MemberReport::default()) && is_broken_after(observed(down.clone())), "a restart");
        assert!(!is_broken_after(observed(end)) && !is_broken_after(observed(down.clone())));
    }
}

/// A cluster as its leader `a1` sees it.
struct Sample {
    view: View,
    record: HealthRecord,
}

impl Sample {
    /// Creates one ready voter for each list of shortfalls.
    fn new(shortfalls: &[&str]) -> Self {
        let view = View { leader: Some(id(1)), ..quorate_cluster::samples::view(1, &[("a1", Alive)]) };
        let mut sample = Self { view, record: HealthRecord::default() };
        for (number, words) in (1..).zip(shortfalls) {
            sample.record.add_report(&id(number), report(words), true);
            sample.set(number, Alive, true);
        }
        sample
    }

    fn set(&mut self, number: usize, state: MemberState, voter: bool) {
        let mut members = self.view.members.to_vec();
        members.resize(members.len().max(number), members[0].clone());
        members[number - 1] = MemberView { id: id(number), state, voter, ..members[0].clone() };
        let (view, voters) = (&mut self.view, members.iter().filter(|member| member.voter));
        view.voter_set = voters.clone().map(|it| Voter { id: it.id.clone(), instance: it.instance }).collect();
        (view.voters, view.voters_alive) = (view.voter_set.len(), voters.filter(|it| it.is_live()).count());
        view.members = members.into();
        self.record.follow_view(view);
    }

    fn health(&self) -> ClusterHealth {
        ClusterHealth::assess(&self.view, &self.record, self.record.report(&id(1)).unwrap())
    }

    fn kinds(&self) -> Vec<ProblemKind> {
        self.health().problems.iter().map(|problem| problem.kind).collect()
    }

    /// Whether an agent that starts with these shortfalls passes the gate.
    fn passes(&self, number: usize, words: &str) -> bool {
        let view = View { observer: id(number), ..self.view.clone() };
        EligibilityGate::Starting
            .check(&view, &self.record, report(words).shortfalls.as_ref(), ExpectedWork::All)
            .is_none()
    }
}

fn id(number: usize) -> MemberId {
    MemberId::new(format!("a{number}")).unwrap()
}

fn report(words: &str) -> MemberReport {
    let work = words.split_whitespace().map(|word| match word {
        "storage" => Duty::Storage,
        "ams" | "fra" => Duty::Site(word.to_owned()),
        "unnamed" => Duty::Site(String::new()),
        "delegated" => Duty::DelegatedTask("t".into()),
        "placed" => Duty::PlacedTask("t".into()),
        task => Duty::Task(task.into()),
    });
    MemberReport {
        shortfalls: Some(Shortfalls { work: work.collect(), cause: String::new() }),
        ..MemberReport::default()
    }
}
