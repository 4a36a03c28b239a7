use quorate_proto::Epoch;
use quorate_proto::message::Voter;

use super::Ability::{Able, Unable, Unknown, Unneeded};
use super::Decision::{HandOver, Mark, Unmark};
use super::*;
use crate::cluster::ClusterVersion;
use crate::cluster::leadership::fixtures::{id, process};
use crate::cluster::view::MemberView;

#[test]
fn a_leader_that_alone_is_unable_hands_over_to_the_lowest_id_that_is_able() {
    let mut leader = Leader::new("a1");
    assert_eq!(leader.hear([Unable, Able, Able], 10), []);
    assert_eq!(leader.hear([Unable, Able, Able], 60), [Mark(id("a1")), HandOver(id("a2"))]);
    for second in [Unable, Unknown, Unneeded] {
        let decisions = Leader::new("a1").hear([Unable, second, Able], 12);
        assert_eq!(decisions, [Mark(id("a1")), Mark(id("a2")), HandOver(id("a3"))], "{second:?}");
    }
}

#[test]
fn an_outage_that_all_notice_within_some_seconds_changes_nothing() {
    let mut leader = Leader::new("a1");
    let outage = [([Able; 3], 60), ([Unable, Able, Able], 8), ([Unable; 3], 600), ([Unable, Unable, Able], 8)];
    for (reports, seconds) in outage.into_iter().chain([([Able; 3], 60)]) {
        assert_eq!(leader.hear(reports, seconds), [], "{reports:?}");
    }
}

#[test]
fn a_voter_that_fails_again_waits_longer_for_the_end_of_its_mark() {
    let mut leader = Leader::new("a2");
    for wait in [10, 20, 40, 80, 160, 320, 320] {
        assert_eq!(leader.hear([Unable, Able, Able], 12), [Mark(id("a1"))]);
        assert_eq!(leader.hear([Able; 3], wait), []);
        assert_eq!(leader.hear([Able; 3], 2), [Unmark(id("a1"))], "{wait}");
    }
}

#[test]
fn a_marked_voter_gets_the_leadership_only_if_no_other_is_able() {
    for (third, successor) in [(Able, "a3"), (Unable, "a1")] {
        let mut leader = Leader::new("a2");
        leader.abilities.recoveries = vec![(id("a1"), Duration::ZERO); 3];
        leader.abilities.restore([id("a1")].into());
        assert_eq!(leader.hear([Able, Unable, third], 12).last(), Some(&HandOver(id(successor))));
        assert_eq!(leader.abilities.is_marked(&id("a1")), successor != "a1");
    }
}

#[test]
fn a_leader_knows_from_the_first_reports_that_no_other_voter_is_able() {
    for (reports, is_last) in [
        ([Able, Unable, Unable], true),
        ([Able, Unable, Able], false),
        ([Able, Unable, Unknown], false),
        ([Unable, Unable, Unable], false),
    ] {
        let mut leader = Leader::new("a1");
        assert!(!leader.abilities.is_last_able(&id("a1")), "nobody has reported");
        leader.hear(reports, 2);
        assert_eq!(leader.abilities.is_last_able(&id("a1")), is_last, "{reports:?}");
    }
}

#[test]
fn a_lower_id_waits_until_it_is_known_to_be_able() {
    for (reports, waits) in [
        ([Unknown, Able, Able], true),
        ([Unable, Unable, Unable], true),
        ([Able, Able, Unknown], false),
        ([Unknown, Unneeded, Unknown], false),
    ] {
        let mut leader = Leader::new("a2");
        leader.hear(reports, 2);
        assert_eq!(leader.abilities.doubts(&id("a1"), &leader.view), waits, "{reports:?}");
    }
}

#[test]
fn beside_older_agents_nobody_is_marked_and_their_silence_means_nothing() {
    let mut leader = Leader::new("a2");
    leader.view.version.number = Feature::Ability.since() - 1;
    leader.abilities.restore([id("a3")].into());
    assert_eq!(leader.hear([Unknown, Unable, Able], 60), [Unmark(id("a3"))]);
    assert!(!leader.abilities.doubts(&id("a1"), &leader.view));
}

#[test]
fn a_mark_stays_while_its_voter_is_down_and_goes_with_its_vote() {
    let mut leader = Leader::new("a1");
    assert_eq!(leader.hear([Able, Unable, Able], 12), [Mark(id("a2"))]);
    std::sync::Arc::make_mut(&mut leader.view.members)[1].state = MemberState::Down;
    assert_eq!(leader.hear([Able; 3], 60), []);
    std::sync::Arc::make_mut(&mut leader.view.members)[1].voter = false;
    assert_eq!(leader.hear([Able; 3], 2), [Unmark(id("a2"))]);
}

/// One of three voters.
struct Leader {
    abilities: Abilities,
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
            needed: 2,
            voter_set: std::sync::Arc::default(),
            formed: true,
            founded_paused: false,
            restored: Epoch(0),
            strands_learners: false,
            cluster: None,
            held: true,
            caught_up: true,
            reason: String::new(),
            alarms: Vec::new(),
            tiebreaker: None,
            version: ClusterVersion::default(),
        };
        Self { abilities: Abilities::default(), view, now: Duration::ZERO }
    }

    /// The voters report this every two seconds.
    fn hear(&mut self, reports: [Ability; 3], seconds: u64) -> Vec<Decision> {
        let reports = ["a1", "a2", "a3"].map(id).into_iter().zip(reports).collect();
        let mut decisions = Vec::new();
        for _ in 0..seconds / 2 {
            self.now += Duration::from_secs(2);
            self.abilities.note(&reports, &self.view, self.now);
            decisions.extend(self.abilities.decide(&self.view, self.now));
        }
        decisions
    }
}
