use quorate_proto::message::Voter;

use super::*;
use crate::leadership::fixtures;
use crate::member::MemberState::{Alive, Down};
use crate::samples;

const GRACE: Duration = Duration::from_millis(2500);

/// The check of an agent that now has `join = ["new"]`.
fn check(stored: Option<&str>) -> Option<RejoinCheck> {
    let settings = Settings { seeds: vec!["new".to_owned()], ..fixtures::settings() };
    RejoinCheck::new(&settings, stored.map(|address| vec![address.to_owned()]).as_deref())
}

/// The view of `me`, which has caught up with the leader `a`. The members in `retired` have no vote.
fn view(retired: &[&str]) -> View {
    let mut view = samples::view(1, &[("me", Alive), ("a", Alive), ("b", Down)]);
    let mut members = view.members.to_vec();
    for member in &mut members {
        member.voter = !retired.contains(&member.id.as_str());
    }
    view.leader = Some(members[1].id.clone());
    view.retired =
        members.iter().filter(|it| !it.voter).map(|it| Voter { id: it.id.clone(), instance: it.instance }).collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    view.members = members.into();
    view
}

/// Returns the decisions at once and after the grace period, for an agent whose addresses lead to the member `named`.
fn decisions(stored: Option<&str>, view: &View, named: &str) -> [Option<Event>; 2] {
    let mut check = check(stored).unwrap();
    [Duration::ZERO, GRACE].map(|now| check.decide(view, |member| member.id.as_str() == named, now))
}

#[test]
fn unedited_addresses_need_no_check() {
    assert!(check(Some("new")).is_none());
}

#[test]
fn a_retired_agent_exits_if_its_edited_addresses_lead_to_no_unretired_member() {
    for named in ["nobody", "me", "b"] {
        let decisions = decisions(Some("old"), &view(&["me", "b"]), named);
        assert!(matches!(decisions, [None, Some(Event::Fatal { .. })]), "{named}: {decisions:?}");
    }
}

#[test]
fn every_other_agent_rejoins() {
    let cases = [
        ("it names a member", Some("old"), view(&["me"]), "a"),
        ("it names a member that is down", Some("old"), view(&["me"]), "b"),
        ("it is not retired", Some("old"), view(&[]), "nobody"),
        ("an earlier release stored no addresses", None, view(&["me"]), "nobody"),
    ];
    for (case, stored, view, named) in cases {
        assert_eq!(decisions(stored, &view, named)[0], Some(Event::JoinAddressesAccepted), "{case}");
    }
}

#[test]
fn nothing_is_decided_on_the_data_from_before_the_removal() {
    let stale = View { caught_up: false, ..view(&[]) };
    assert_eq!(decisions(Some("old"), &stale, "nobody"), [None, None]);
    let leaderless = View { leader: None, ..view(&["me"]) };
    assert_eq!(decisions(Some("old"), &leaderless, "nobody"), [None, None]);
}

#[test]
fn a_promotion_during_the_grace_period_ends_it() {
    let mut check = check(Some("old")).unwrap();
    assert_eq!(check.decide(&view(&["me"]), |_| false, Duration::ZERO), None);
    assert!(matches!(check.decide(&view(&[]), |_| false, Duration::ZERO), Some(Event::Fatal { .. })));
}
