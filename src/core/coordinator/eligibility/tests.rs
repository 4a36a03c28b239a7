mod rotation;
mod ties;

use quorate_proto::Epoch;
use quorate_proto::message::Voter;

use super::Eligibility::{Eligible, Ineligible, Unknown, Unneeded};
use super::EligibilityDecision::{MarkEligible, MarkIneligible, TransferLeadership};
use super::*;
use crate::cluster::ClusterVersion;
use crate::cluster::leadership::fixtures::{id, process};
use crate::cluster::view::MemberView;
use crate::health::{BlockedTasks, CheckFailures};

#[test]
fn an_ineligible_leader_transfers_leadership_to_the_lowest_eligible_id() {
    let mut leader = Leader::new("a1");
    assert_eq!(leader.hear([Ineligible, Eligible, Eligible], 10), []);
    assert_eq!(
        leader.hear([Ineligible, Eligible, Eligible], 60),
        [MarkIneligible(id("a1")), TransferLeadership(id("a2"))]
    );
    for second in [Ineligible, Unknown] {
        let decisions = Leader::new("a1").hear([Ineligible, second, Eligible], 12);
        assert_eq!(
            decisions,
            [MarkIneligible(id("a1")), MarkIneligible(id("a2")), TransferLeadership(id("a3"))],
            "{second:?}"
        );
    }
}

#[test]
fn an_outage_that_affects_all_voters_does_not_change_eligibility() {
    let mut leader = Leader::new("a1");
    let outage = [
        ([Eligible; 3], 60),
        ([Ineligible, Eligible, Eligible], 8),
        ([Ineligible; 3], 600),
        ([Ineligible, Ineligible, Eligible], 8),
    ];
    for (reports, seconds) in outage.into_iter().chain([([Eligible; 3], 60)]) {
        assert_eq!(leader.hear(reports, seconds), [], "{reports:?}");
    }
}

#[test]
fn a_flapping_voter_waits_longer_each_time_to_become_eligible() {
    let mut leader = Leader::new("a2");
    for wait in [10, 20, 40, 80, 160, 320, 320] {
        assert_eq!(leader.hear([Ineligible, Eligible, Eligible], 12), [MarkIneligible(id("a1"))]);
        assert!(!leader.abilities.is_recovering(&id("a1")));
        assert_eq!(leader.hear([Eligible; 3], wait), []);
        assert!(leader.abilities.is_recovering(&id("a1")));
        assert_eq!(leader.hear([Eligible; 3], 2), [MarkEligible(id("a1"))], "{wait}");
    }
}

#[test]
fn a_flagged_voter_becomes_leader_only_if_no_other_is_eligible() {
    for (third, successor) in [(Eligible, "a3"), (Ineligible, "a1")] {
        let mut leader = Leader::new("a2");
        leader.abilities.recoveries = vec![(id("a1"), Duration::ZERO); 3];
        leader.abilities.restore([id("a1")].into());
        assert_eq!(leader.hear([Eligible, Ineligible, third], 12).last(), Some(&TransferLeadership(id(successor))));
        assert_eq!(leader.abilities.is_flagged_ineligible(&id("a1")), successor != "a1");
    }
}

#[test]
fn the_first_reports_show_whether_the_leader_is_the_last_eligible_voter() {
    for (reports, is_last) in [
        ([Eligible, Ineligible, Ineligible], true),
        ([Eligible, Ineligible, Eligible], false),
        ([Eligible, Ineligible, Unknown], false),
        ([Ineligible, Ineligible, Ineligible], false),
    ] {
        let mut leader = Leader::new("a1");
        assert!(!leader.abilities.is_last_eligible(&id("a1")), "nobody has reported");
        leader.hear(reports, 2);
        assert_eq!(leader.abilities.is_last_eligible(&id("a1")), is_last, "{reports:?}");
    }
}

#[test]
fn transfer_to_a_lower_id_waits_until_it_is_known_to_be_eligible() {
    for (reports, waits) in [
        ([Unknown, Eligible, Eligible], true),
        ([Ineligible, Ineligible, Ineligible], true),
        ([Eligible, Eligible, Unknown], false),
        ([Unknown, Unneeded, Unknown], false),
    ] {
        let mut leader = Leader::new("a2");
        leader.hear(reports, 2);
        assert_eq!(leader.abilities.may_be_ineligible(&id("a1"), &leader.view), waits, "{reports:?}");
    }
}

#[test]
fn the_ineligible_flag_persists_while_a_voter_is_down_and_clears_on_demotion() {
    let mut leader = Leader::new("a1");
    assert_eq!(leader.hear([Eligible, Ineligible, Eligible], 12), [MarkIneligible(id("a2"))]);
    std::sync::Arc::make_mut(&mut leader.view.members)[1].state = MemberState::Down;
    assert_eq!(leader.hear([Eligible; 3], 60), []);
    std::sync::Arc::make_mut(&mut leader.view.members)[1].voter = false;
    assert_eq!(leader.hear([Eligible; 3], 2), [MarkEligible(id("a2"))]);
}

#[test]
fn blocked_tasks_move_leadership_only_to_a_voter_that_can_run_more_tasks() {
    for (missing, successor) in [
        (["t", "", ""], Some("a2")),
        (["t", "t", ""], Some("a3")),
        (["t u", "t", "t"], Some("a2")),
        (["t", "t", "t"], None),
        (["t", "u", "v"], None),
        (["unknown", "", ""], None),
    ] {
        for eligibility in [Eligible, Unneeded, Ineligible] {
            let reports = missing.map(|tasks| missing_prerequisites(eligibility, tasks));
            assert_eq!(successor_of("a1", reports), successor.map(id), "{missing:?} {eligibility:?}");
        }
    }
}

#[test]
fn a_successor_does_not_transfer_leadership_again_on_the_same_reports() {
    let all: Vec<_> = [Eligible, Ineligible]
        .iter()
        .flat_map(|it| ["", "t", "u", "t u"].map(|tasks| missing_prerequisites(*it, tasks)))
        .collect();
    let mut hand_overs = 0;
    for number in 0..8 * 8 * 8 {
        let reports = [1, 8, 64].map(|index| all[number / index % 8].clone());
        if let Some(next) = successor_of("a1", reports.clone()) {
            assert_eq!(successor_of(next.as_str(), reports.clone()), None, "{reports:?}");
            hand_overs += 1;
        }
    }
    assert!(hand_overs > 100, "{hand_overs}");
}

#[test]
fn a_leadership_transfer_is_predicted_from_the_first_reports() {
    let mut leader = Leader::new("a1");
    for (missing, is_expected) in [(["t", "", ""], true), (["t", "t", "t"], false), (["t", "u", "u"], false)] {
        assert_eq!(leader.hear_reports(missing.map(|tasks| missing_prerequisites(Eligible, tasks)), 2), []);
        assert_eq!(leader.abilities.expects_transfer(&leader.view), is_expected, "{missing:?}");
    }
}

#[test]
fn one_blocked_task_does_not_prevent_a_leadership_transfer() {
    assert_eq!(
        successor_of(
            "a1",
            [
                missing_prerequisites(Ineligible, "t"),
                missing_prerequisites(Eligible, "u"),
                missing_prerequisites(Eligible, "u")
            ]
        ),
        Some(id("a2"))
    );
    let mut leader = Leader::new("a1");
    let decisions = leader.hear_reports(["", "t", "t"].map(|tasks| missing_prerequisites(Eligible, tasks)), 12);
    assert_eq!(decisions, [MarkIneligible(id("a2")), MarkIneligible(id("a3"))]);
    assert!(!leader.abilities.is_last_eligible(&id("a1")), "an operator may still ask for it");
}

#[test]
fn an_unprepared_task_moves_leadership_only_to_an_agent_known_to_have_prepared_it() {
    let report = |blocked| EligibilityReport { eligibility: Eligible, blocked, ..EligibilityReport::default() };
    let failed = report(BlockedTasks { unprepared: ["t".into()].into(), ..BlockedTasks::default() });
    for has_tried_all in [false, true] {
        let other = report(BlockedTasks { has_tried_all, ..BlockedTasks::default() });
        assert_eq!(successor_of("a1", [failed.clone(), other.clone(), other]).is_some(), has_tried_all);
    }
    let [cold, warm] =
        [false, true].map(|has_tried_all| report(BlockedTasks { has_tried_all, ..BlockedTasks::default() }));
    assert_eq!(successor_of("a1", [failed.clone(), cold.clone(), warm.clone()]), Some(id("a3")));
    assert_eq!(successor_of("a1", [cold, failed, warm]), None);
}

#[test]
fn a_voter_without_the_target_or_window_of_a_task_is_passed_over() {
    let report = |tasks: Option<&str>| EligibilityReport {
        missing_blocks: tasks.map(|tasks| tasks.split_whitespace().map(Into::into).collect()),
        ..missing_prerequisites(Eligible, "")
    };
    let [has, lacks, unknown] = [Some(""), Some("t"), None];
    for executors in [Executors::Leader, Executors::Members] {
        let mut leader = Leader { executors, ..Leader::new("a1") };
        assert_eq!(leader.hear_reports([has, lacks, unknown].map(report), 30), [MarkIneligible(id("a2"))]);
    }
    assert_eq!(successor_of("a1", [lacks, unknown, has].map(report)), Some(id("a3")));
    assert_eq!(successor_of("a1", [lacks, lacks, lacks].map(report)), None);
    assert_eq!(successor_of("a1", [lacks, unknown, unknown].map(report)), None, "it would transfer leadership back");
}

#[test]
fn a_delegating_leader_keeps_leadership_despite_locally_blocked_tasks() {
    let mut leader = Leader { executors: Executors::Members, ..Leader::new("a1") };
    assert_eq!(leader.hear_reports(["t", "", ""].map(|tasks| missing_prerequisites(Eligible, tasks)), 60), []);
}

#[test]
fn the_voter_that_reads_the_most_sites_of_a_pool_leads() {
    let report = |count| {
        let blocked = BlockedTasks { unreadable_sites: [("t".into(), count)].into(), ..BlockedTasks::default() };
        EligibilityReport { eligibility: Ineligible, blocked, ..EligibilityReport::default() }
    };
    assert_eq!(successor_of("a1", [2, 2, 1].map(report)), Some(id("a3")));
    assert_eq!(successor_of("a1", [1, 1, 1].map(report)), None);
}

/// Returns the report of an agent that cannot execute these tasks.
fn missing_prerequisites(ability: Eligibility, tasks: &str) -> EligibilityReport {
    let as_executor = tasks.split_whitespace().map(Into::into).collect();
    EligibilityReport {
        eligibility: ability,
        blocked: BlockedTasks { as_executor, ..BlockedTasks::default() },
        ..EligibilityReport::default()
    }
}

fn successor_of(leader: &str, reports: [EligibilityReport; 3]) -> Option<MemberId> {
    if let Some(TransferLeadership(next)) = Leader::new(leader).hear_reports(reports, 30).pop() {
        Some(next)
    } else {
        None
    }
}

/// The leader of a three-voter cluster.
struct Leader {
    abilities: EligibilityTracker,
    executors: Executors,
    view: View,
    now: Duration,
}

impl Leader {
    fn new(me: &str) -> Self {
        let member = |number| {
            let voter = Voter { id: process(number).id, instance: process(number).instance };
            MemberView { state: MemberState::Alive, voter: true, ..MemberView::missing(&voter, None) }
        };
        let view = View {
            index: 1,
            name: "test".to_owned(),
            observer: id(me),
            members: (1..=3).map(member).collect::<Vec<_>>().into(),
            leader: Some(id(me)),
            last_release: None,
            epoch: Epoch(1),
            mode: LeadershipMode::Quorum,
            voters: 3,
            voters_alive: 3,
            quorum_size: 2,
            voter_set: std::sync::Arc::default(),
            formed: true,
            bootstrapped_paused: false,
            restore_epoch: Epoch(0),
            has_stranded_learners: false,
            no_data_advice: None,
            removed_voters: [].into(),
            retired: [].into(),
            readiness_obstacle: None,
            replication_faults: Vec::new(),
            has_slow_disk: false,
            lower_id_explanation: None,
            cluster: None,
            has_live_lease: true,
            caught_up: true,
            reason: String::new().into(),
            alarms: Vec::new(),
            consul_witness: None,
            version: ClusterVersion::default(),
        };
        Self { abilities: EligibilityTracker::default(), executors: Executors::Leader, view, now: Duration::ZERO }
    }

    /// Delivers these reports every two seconds.
    fn hear(&mut self, reports: [Eligibility; 3], seconds: u64) -> Vec<EligibilityDecision> {
        self.hear_reports(
            reports.map(|ability| EligibilityReport { eligibility: ability, ..EligibilityReport::default() }),
            seconds,
        )
    }

    /// Returns only the ineligible flags and transfers.
    fn hear_reports(&mut self, reports: [EligibilityReport; 3], seconds: u64) -> Vec<EligibilityDecision> {
        let mut decisions = self.decide_on(reports, seconds);
        decisions.retain(|it| matches!(it, MarkIneligible(_) | MarkEligible(_) | TransferLeadership(_)));
        decisions
    }

    fn decide_on(&mut self, reports: [EligibilityReport; 3], seconds: u64) -> Vec<EligibilityDecision> {
        let reports = ["a1", "a2", "a3"].map(id).into_iter().zip(reports).collect();
        let mut decisions = Vec::new();
        for _ in 0..seconds / 2 {
            self.now += Duration::from_secs(2);
            self.abilities.record_reports(&reports, self.executors, |task| task != "unknown", &self.view, self.now);
            decisions.extend(self.abilities.decide(&self.view, self.now));
        }
        decisions
    }
}
