//! Tests the cluster version with three voters. An older agent is emulated by the version that gossip reports.

use quorate_proto::identity::Versions;
use quorate_proto::message::{Body, Message, Round};
use quorate_proto::{Epoch, Seq};

use super::super::fixtures::*;
use super::super::{Leadership, Output, Rules, recovery_marker};
use super::*;
use crate::Now;
use crate::settings::Settings;

const ALIVE: MemberState = MemberState::Alive;

type Machines = Vec<(u8, Leadership)>;

/// Tells a machine the state and the version of these members.
fn tell(machine: &mut Leadership, members: &[(u8, MemberState, u8)], now: Now) {
    let mut all = peers(&members.iter().map(|(number, state, _)| (*number, *state)).collect::<Vec<_>>());
    for (number, _, max) in members {
        all.get_mut(&process(*number).id).unwrap().versions = Versions { min: 1, max: *max };
    }
    all.remove(&machine.node.me.id);
    machine.handle_members(all, now);
}

fn tell_all(machines: &mut Machines, members: &[(u8, MemberState, u8)], now: Now) -> Vec<u8> {
    for (_, machine) in machines.iter_mut() {
        tell(machine, members, now);
    }
    leaders(&deliver_messages(machines, now)).into_iter().map(|(who, _)| who).collect()
}

/// Creates voters with these versions, with the first as the leader.
fn cluster(versions: &[u8]) -> Machines {
    cluster_with(versions, Rules::default())
}

fn cluster_with(versions: &[u8], rules: Rules) -> Machines {
    let one = |(number, version): (u8, &u8)| {
        (number, machine_with(number, None, &Settings { version: *version, ..settings() }, rules))
    };
    let mut machines: Machines = (1..).zip(versions).map(one).collect();
    let members: Vec<_> = (1..).zip(versions).map(|(number, version)| (number, ALIVE, *version)).collect();
    assert_eq!(tell_all(&mut machines, &members, at(Duration::ZERO)), [1]);
    machines
}

fn versions(machines: &Machines) -> Vec<u8> {
    machines.iter().map(|(_, machine)| machine.version()).collect()
}

/// Gives a machine this value of the version register, as an earlier release left it.
fn store(machine: &mut Leadership, value: Vec<u8>) {
    // A higher version was written later.
    let seq = Seq(2 + u64::from(value.first().copied().unwrap_or(0)));
    let (key, version) = (VERSION_KEY.to_owned(), WriteVersion { epoch: Epoch(0), seq });
    machine.node.acceptor.apply(&[crate::durable::Change::Register { key, version, value: Some(Value::from(value)) }]);
}

/// Creates voters that have stored these versions, and have no leader.
fn stopped(versions: &[Option<u8>]) -> Machines {
    let one = |(number, version): (u8, &Option<u8>)| {
        let mut machine = machine(number, None);
        if let Some(version) = version {
            store(&mut machine, vec![*version]);
        }
        (number, machine)
    };
    (1..).zip(versions).map(one).collect()
}

/// Delivers all messages. Returns the agents that became the leader, and the error of each agent that stopped.
fn outcome(machines: &mut Machines, now: Now) -> (Vec<u8>, Vec<(u8, String)>) {
    let events = deliver_messages(machines, now);
    let error = |(number, event): &(u8, Event)| match event {
        Event::Fatal { text } => Some((*number, text.clone())),
        _ => None,
    };
    (leaders(&events).into_iter().map(|(number, _)| number).collect(), events.iter().filter_map(error).collect())
}

#[test]
fn the_first_leader_stores_the_lowest_version_of_all() {
    assert_eq!(versions(&cluster(&[NEWEST; 3])), [NEWEST; 3]);
    assert_eq!(versions(&cluster(&[NEWEST, NEWEST, OLDEST])), [OLDEST; 3]);
    assert_eq!(versions(&cluster(&[OLDEST, NEWEST, NEWEST])), [OLDEST; 3]);
}

#[test]
fn an_older_offline_voter_or_live_learner_blocks_raising_the_version() {
    let (mut three, now) = (cluster(&[NEWEST, NEWEST, OLDEST]), at(Duration::ZERO));
    let (a1, a2, a3) = ((1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (3, ALIVE, NEWEST));
    for (members, expected) in [
        (&[a1, a2, (3, MemberState::Down, OLDEST)][..], OLDEST),
        (&[a1, a2, (3, MemberState::Left, OLDEST)], OLDEST),
        (&[a1, a2], OLDEST),
        (&[a1, a2, a3, (4, MemberState::Suspect, OLDEST)], OLDEST),
        (&[a1, a2, a3, (4, ALIVE, 5)], OLDEST),
        (&[a1, a2, a3, (4, MemberState::Down, OLDEST)], NEWEST),
        (&[a1, a2, a3, (4, ALIVE, OLDEST)], NEWEST),
    ] {
        tell_all(&mut three, members, now);
        assert_eq!(versions(&three)[..2], [expected; 2], "{members:?}");
    }
}

#[test]
fn a_version_increase_takes_effect_only_when_committed() {
    let (mut three, now) = (cluster(&[NEWEST, NEWEST, OLDEST]), at(Duration::ZERO));
    tell(&mut three[0].1, &[(2, ALIVE, NEWEST), (3, ALIVE, NEWEST)], now);
    assert_eq!((on_disk(&three[0].1.node), three[0].1.version()), (NEWEST, OLDEST));
    deliver_messages(&mut three, now);
    assert_eq!(three[0].1.version(), NEWEST);
}

#[test]
fn a_recovery_raises_every_old_version_while_a_voter_is_down_or_unknown() {
    let (a1, a2) = ((1, ALIVE, NEWEST), (2, ALIVE, NEWEST));
    for stored in [None, Some(1), Some(6), Some(10)] {
        for members in [&[a1, a2][..], &[a1, a2, (3, MemberState::Down, 6)], &[a1, a2, (3, MemberState::Left, 1)]] {
            let mut two = stopped(&[stored; 2]);
            assert_eq!(tell_all(&mut two, members, at(Duration::ZERO)), [1]);
            for (_, machine) in &two {
                assert_eq!(machine.node.acceptor.version(), Some(OLDEST), "{stored:?} {members:?}");
                assert!(recovery_marker::has_marker(&machine.durable().registers, Epoch(1)));
            }
        }
    }
}

#[test]
fn a_claimant_stops_if_the_cluster_and_a_live_member_are_too_old() {
    let now = at(Duration::ZERO);
    for stored in [None, Some(6), Some(10)] {
        for (number, state) in [(3, ALIVE), (3, MemberState::Suspect), (4, ALIVE)] {
            let mut two = stopped(&[stored; 2]);
            for (_, machine) in &mut two {
                tell(machine, &[(1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (number, state, 10)], now);
            }
            let (leaders, errors) = outcome(&mut two, now);
            assert!(leaders.is_empty() && errors[0].0 == 1, "{leaders:?} {errors:?}");
            assert!(errors[0].1.contains(&format!("but a{number} has 10; ")), "{errors:?}");
            assert!(two.iter().all(|(_, machine)| machine.node.acceptor.version() == stored));
        }
    }
}

#[test]
fn a_stale_disk_does_not_stop_an_agent_of_a_supported_cluster() {
    let now = at(Duration::ZERO);
    for stored in [[Some(6), Some(OLDEST)], [Some(OLDEST), Some(6)], [Some(OLDEST), None]] {
        let mut two = stopped(&stored);
        for (_, machine) in &mut two {
            tell(machine, &[(1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (3, ALIVE, 6)], now);
        }
        assert_eq!(outcome(&mut two, now), (vec![1], Vec::new()), "{stored:?}");
    }
}

#[test]
fn a_follower_stops_if_the_cluster_and_a_live_member_are_too_old() {
    let (mut three, now) = (cluster_with(&[NEWEST; 3], Rules::without(Rule::ClusterVersion)), at(Duration::ZERO));
    assert_eq!(three[1].1.node.acceptor.version(), None);
    tell(&mut three[1].1, &[(1, ALIVE, NEWEST), (3, MemberState::Down, 6)], now);
    assert_eq!(outcome(&mut three, now).1, []);
    tell(&mut three[1].1, &[(1, ALIVE, NEWEST), (3, ALIVE, 6)], now);
    assert!(matches!(&outcome(&mut three, now).1[..], [(2, error)] if error.contains("a3 has 6")));
}

#[test]
fn a_grant_raises_an_old_version_only_once_gossip_confirms_its_voter() {
    for known in [&[][..], &[(2, MemberState::Down, 6)]] {
        let (mut two, now) = (stopped(&[Some(6); 2]), at(Duration::ZERO));
        tell(&mut two[1].1, &[(1, ALIVE, NEWEST)], now);
        tell(&mut two[0].1, known, now);
        assert_eq!(outcome(&mut two, now), (Vec::new(), Vec::new()), "{known:?}");
        let next_round = at(settings().timing.lease.retry);
        assert_eq!(tell_all(&mut two, &[(1, ALIVE, NEWEST), (2, ALIVE, NEWEST)], next_round), [1]);
    }
}

#[test]
fn a_voter_grants_no_epoch_to_an_older_or_unknown_agent() {
    let now = at(settings().timing.lease.grant * 2);
    for (rules, known, expected) in [
        (Rules::default(), &[(2, ALIVE, NEWEST)][..], None),
        (Rules::default(), &[(2, ALIVE, 5)], Some(RejectReason::NotAVoter)),
        (Rules::without(Rule::ClusterVersion), &[(2, ALIVE, 5)], None),
        (Rules::default(), &[], Some(RejectReason::Quiet)),
    ] {
        let (epoch, round) = (Epoch(2), Round(1));
        for body in [Body::PreClaim { epoch, round }, Body::Claim { epoch, lease_ms: 500, round }] {
            let mut three = cluster_with(&[NEWEST; 3], rules);
            let header = three[1].1.node.header();
            let voter = &mut three[2].1;
            voter.election.succession.retired = true;
            tell(voter, known, now);
            voter.handle_message(address(2), Message { header, body }, now);
            let refused = std::iter::from_fn(|| voter.poll_output()).find_map(|output| match output {
                Output::Send { message: Message { body: Body::Refuse { reason, .. }, .. }, .. } => Some(reason),
                _ => None,
            });
            assert_eq!(refused, expected, "{known:?}");
        }
    }
}

#[test]
fn an_outdated_agent_with_a_lower_id_is_skipped_as_a_candidate() {
    let mut three = cluster(&[NEWEST; 3]);
    tell(&mut three[2].1, &[(1, MemberState::Down, NEWEST), (2, ALIVE, 5)], at(Duration::ZERO));
    assert_eq!(three[2].1.election.succession.first_candidate(&three[2].1.node), Some(id("a3")));
}

#[test]
fn a_newer_or_unreadable_cluster_version_blocks_election_and_is_not_overwritten() {
    for value in [vec![NEWEST + 1, 7], Vec::new()] {
        let mut three: Machines = (1..=3).map(|number| (number, machine(number, None))).collect();
        // Only the others have it, so the claimant finds it in the merge.
        for (_, voter) in &mut three[1..] {
            store(voter, value.clone());
            tell(voter, &[(1, ALIVE, u8::MAX)], at(Duration::ZERO));
        }
        tell(&mut three[0].1, &[(2, ALIVE, NEWEST), (3, ALIVE, NEWEST)], at(Duration::ZERO));
        assert_eq!(leaders(&deliver_messages(&mut three, at(Duration::ZERO))), []);
        assert_eq!(three[1].1.durable().registers[VERSION_KEY].1, Some(Value::from(value)));
        assert!(is_too_old(&three[1].1.node, &id("a2")));
    }
}

#[test]
fn the_configuration_does_not_lower_a_stored_version() {
    let [newest, old] = [NEWEST, 6].map(|version| stopped(&[Some(version)])[0].1.durable().registers.clone());
    assert_eq!([&newest, &old, &Registers::new()].map(|stored| announced(OLDEST, stored)), [NEWEST, OLDEST, OLDEST]);
}
