//! Tests witness behavior, and voter selection when some members are witnesses.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{BootNonce, Instance};

use super::super::fixtures::{at, deliver_messages, id, leaders, machine, machine_with, peers, process, settings};
use super::*;
use crate::durable::Durable;
use crate::leadership::election::Role;
use crate::leadership::voters::selection::target_size;
use crate::leadership::{Leadership, Peer, Rules, Settings};
use crate::member::MemberState::{Alive, Down};
use crate::output::Event;

fn witness_settings() -> Settings {
    Settings { role: AgentRole::Witness, ..settings() }
}

/// The members of these numbers in these states; those in `witnesses` are witnesses.
fn seen(states: &[(u8, crate::member::MemberState)], witnesses: &[u8]) -> BTreeMap<MemberId, Peer> {
    let mut all = peers(states);
    for number in witnesses {
        if let Some(peer) = all.get_mut(&process(*number).id) {
            peer.role = AgentRole::Witness;
        }
    }
    all
}

/// Three voters of which `a1`, the lowest, is a witness.
fn two_and_a_witness(rules: Rules) -> Vec<(u8, Leadership)> {
    let mut all = vec![(1, machine_with(1, None, &witness_settings(), rules))];
    all.extend([2, 3].map(|number| (number, machine_with(number, None, &settings(), rules))));
    for (number, machine) in &mut all {
        let others: Vec<_> = (1..=3).filter(|other| other != number).map(|other| (other, Alive)).collect();
        machine.handle_members(seen(&others, &[1]), at(Duration::ZERO));
    }
    all
}

#[test]
fn the_live_non_witness_with_the_lowest_id_becomes_leader() {
    let mut three = two_and_a_witness(Rules::default());
    let line: Vec<_> =
        three.iter().map(|(_, machine)| machine.election.succession.first_candidate(&machine.node)).collect();
    assert_eq!(line, [Some(id("a2")), Some(id("a2")), Some(id("a2"))], "all see the same");
    let events = deliver_messages(&mut three, at(Duration::ZERO));
    assert_eq!(leaders(&events).iter().map(|(who, _)| *who).collect::<Vec<_>>(), [2], "{events:?}");
}

#[test]
fn a_witness_never_claims_leadership_and_reports_the_reason() {
    let mut witness = machine_with(1, None, &witness_settings(), Rules::default());
    witness.handle_members(seen(&[(2, Down), (3, Alive)], &[3]), at(Duration::ZERO));
    for seconds in 0..600 {
        witness.handle_timeout(at(Duration::from_secs(seconds)));
        assert!(matches!(witness.election.role(), Role::Follower), "after {seconds} s");
    }
    assert_eq!(
        witness.reason(at(Duration::from_mins(10))).to_string(),
        "only witnesses are alive, which never become the leader; missing: a2"
    );
    assert_eq!(witness.election.poll_timeout(&witness.node), None, "it does not even wake for it");
    // A leader that mistakes the witness for an agent and transfers leadership to it gets no response.
    let mut named = machine_with(1, None, &witness_settings(), Rules::default());
    named.handle_members(peers(&[(2, Alive), (3, Alive)]), at(Duration::ZERO));
    named.election.succession.defer_to(&named.node, id("a1"), at(Duration::ZERO));
    named.handle_timeout(at(Duration::from_secs(5)));
    assert!(matches!(named.election.role(), Role::Follower));
}

#[test]
fn leadership_is_transferred_to_the_other_agent_and_never_to_the_witness() {
    let mut three = two_and_a_witness(Rules::default());
    deliver_messages(&mut three, at(Duration::ZERO));
    three[1].1.step_down("asked to", false, at(Duration::ZERO));
    let events = deliver_messages(&mut three, at(Duration::ZERO));
    let to = events.iter().find_map(|(_, event)| match event {
        Event::TransferLeadership { successor, .. } => Some(successor.clone()),
        _ => None,
    });
    assert_eq!(to, Some(Some(id("a3"))));
    three[1].1.runs_stopped(at(Duration::ZERO));
    let events = deliver_messages(&mut three, at(Duration::ZERO));
    assert_eq!(leaders(&events).first().map(|(who, _)| *who), Some(3), "{events:?}");
    // With the other agent gone, there is no successor.
    three[2].1.handle_members(seen(&[(1, Alive), (2, Down)], &[1]), at(Duration::ZERO));
    three[2].1.step_down("asked to", false, at(Duration::ZERO));
    let events = deliver_messages(&mut three, at(Duration::ZERO));
    assert!(
        events.iter().any(|(_, event)| matches!(event, Event::TransferLeadership { successor: None, .. })),
        "{events:?}"
    );
}

#[test]
fn a_role_change_after_a_restart_takes_effect_immediately() {
    let mut other = machine(3, None);
    other.handle_members(seen(&[(1, Alive), (2, Alive)], &[1]), at(Duration::ZERO));
    assert_eq!(other.election.succession.first_candidate(&other.node), Some(id("a2")));
    other.handle_members(seen(&[(1, Alive), (2, Alive)], &[]), at(Duration::ZERO));
    assert_eq!(other.election.succession.first_candidate(&other.node), Some(id("a1")));
    other.handle_members(seen(&[(1, Alive), (2, Alive)], &[1, 2]), at(Duration::ZERO));
    assert_eq!(other.election.succession.first_candidate(&other.node), Some(id("a3")));
}

fn voters(names: &str) -> Voters {
    Voters(names.chars().map(voter).collect())
}

/// Lower case: an agent, upper case: a witness of that name.
fn voter(letter: char) -> Voter {
    Voter { id: id(&letter.to_string()), instance: Instance([letter as u8; 16]) }
}

/// The leader `a`, which sees all members of these names.
fn leader(members: &str) -> Leadership {
    let durable = Durable::fresh(id("a"), Instance([b'a'; 16]));
    let mut leader =
        Leadership::new(&settings(), durable, BootNonce([1; 16]), Rules::default(), [1; 32], at(Duration::ZERO));
    let sample = peers(&[(2, Alive)]).into_values().next().unwrap();
    let peer = |letter: char| {
        let role = if letter.is_ascii_uppercase() { AgentRole::Witness } else { AgentRole::Agent };
        (voter(letter).id, Peer { instance: voter(letter).instance, role, ..sample })
    };
    leader.handle_members(members.chars().filter(|letter| *letter != 'a').map(peer).collect(), at(Duration::ZERO));
    leader
}

/// The next voter set of a leader with this set, when these learners are ready and this voter has been dead for long.
fn next(set: &str, learners: &str, dead: Option<char>) -> String {
    let machine = leader(&format!("{set}{learners}"));
    let (old, learners) = (voters(set), voters(learners).0);
    let target = target_size(&machine.node, &old, &learners);
    let dead = dead.map(voter);
    let going = dead.as_ref().or_else(|| surplus_witness(&machine.node, &old, target));
    if let Some(going) = going.filter(|_| old.0.len() > target) {
        return set.replace(going.id.as_str(), "");
    }
    let room = target + usize::from(going.is_some());
    let new = next_voter(&machine.node, &old, learners, going, target).filter(|_| old.0.len() < room);
    new.map_or_else(|| set.to_owned(), |new| format!("{set}{}", new.id))
}

#[test]
fn two_agents_and_a_witness_are_a_stable_voter_set() {
    assert_eq!(next("ab", "W", None), "abW");
    assert_eq!(next("abW", "", None), "abW");
    assert_eq!(next("abW", "c", None), "abW", "a third agent waits, as a fourth would");
    assert_eq!(next("abW", "X", None), "abW");
    assert_eq!(next("ab", "Wc", None), "abc", "agents first");
    assert_eq!(next("abc", "W", None), "abc");
    assert_eq!(next("abc", "WX", None), "abcW");
    assert_eq!(next("abcW", "X", None), "abcWX");
}

#[test]
fn a_single_agent_is_not_outvoted_by_witnesses() {
    for learners in ["W", "WX", "WXY"] {
        assert_eq!(next("a", learners, None), "a", "{learners}");
    }
    assert_eq!(next("a", "bW", None), "ab");
    assert_eq!(next("aW", "", None), "aW", "the founding voters stay");
    assert_eq!(next("aW", "b", None), "aWb");
}

#[test]
fn dead_voters_are_replaced_by_the_same_role_or_by_agents() {
    assert_eq!(next("abW", "X", Some('W')), "abWX");
    assert_eq!(next("abWX", "", Some('W')), "abX");
    assert_eq!(next("abW", "X", Some('b')), "abW", "two witnesses of three could be left alone");
    assert_eq!(next("abW", "c", Some('b')), "abWc");
    assert_eq!(next("abWc", "", Some('b')), "aWc");
    assert_eq!(next("abW", "c", Some('W')), "abWc");
}

#[test]
fn a_surplus_witness_is_replaced_by_an_agent() {
    // An agent was restarted as a witness.
    assert_eq!(next("aWX", "", None), "aWX", "no smaller set for it");
    assert_eq!(next("aWX", "b", None), "aWXb");
    assert_eq!(next("aWXb", "", None), "aWb");
}

#[test]
fn an_alarm_lasts_while_too_few_voters_can_lead() {
    let mut three = two_and_a_witness(Rules::default());
    deliver_messages(&mut three, at(Duration::ZERO));
    assert_eq!(three[1].1.alarms().count(), 0);
    three[1].1.handle_members(seen(&[(1, Alive), (3, Alive)], &[1, 3]), at(Duration::ZERO));
    let alarms: Vec<_> = three[1].1.alarms().cloned().collect();
    assert_eq!(
        alarms,
        ["2 of 3 voters are witnesses (a1, a3), which never become the leader: without a2 there can be no leader; \
         start another agent, or restart one of them without role = \"witness\""]
    );
    three[1].1.handle_members(seen(&[(1, Alive), (3, Alive)], &[1]), at(Duration::ZERO));
    assert_eq!(three[1].1.alarms().count(), 0);
}

#[test]
fn the_last_voter_that_can_lead_is_not_removed() {
    let mut three = two_and_a_witness(Rules::default());
    deliver_messages(&mut three, at(Duration::ZERO));
    three[1].1.handle_members(seen(&[(1, Alive), (3, Alive)], &[1, 3]), at(Duration::ZERO));
    let refused = three[1].1.remove_voter(&id("a2"), at(Duration::ZERO));
    assert_eq!(refused, Err(crate::leadership::RemoveVoterError::OthersAreWitnesses));
    assert_eq!(three[1].1.remove_voter(&id("a3"), at(Duration::ZERO)), Ok(()));
}

#[test]
fn witnesses_alone_cannot_bootstrap_a_cluster() {
    let initial_voters = voters("abc").0;
    let founder = |members: BTreeMap<MemberId, Peer>, role| {
        let durable = Durable::fresh(id("a"), Instance([b'a'; 16]));
        let settings = Settings { role, ..settings() };
        let mut founder =
            Leadership::new(&settings, durable, BootNonce([1; 16]), Rules::default(), [1; 32], at(Duration::ZERO));
        founder.handle_members(members, at(Duration::ZERO));
        check_initial_voters(&founder.node, &initial_voters)
    };
    let sample = peers(&[(2, Alive)]).into_values().next().unwrap();
    let peer = |role| Peer { role, ..sample };
    let (agent, witness) = (peer(AgentRole::Agent), peer(AgentRole::Witness));
    let both = |b: &Peer, c: &Peer| BTreeMap::from([(id("b"), *b), (id("c"), *c)]);
    assert_eq!(founder(both(&witness, &agent), AgentRole::Witness), Ok(()));
    assert_eq!(founder(both(&witness, &witness), AgentRole::Agent), Ok(()));
    let refused = founder(both(&witness, &witness), AgentRole::Witness).unwrap_err();
    assert!(refused.starts_with("bootstrapping: all 3 initial voters are witnesses (a, b, c)"), "{refused}");
    let early = founder(BTreeMap::from([(id("b"), witness)]), AgentRole::Witness).unwrap_err();
    assert_eq!(early, "bootstrapping: this witness does not know yet whether c can become the leader");
}
