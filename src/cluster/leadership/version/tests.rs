//! Tests the cluster version with three voters. An older agent is emulated by capping its version.

use quorate_proto::Seq;
use quorate_proto::identity::Versions;
use quorate_proto::message::{Body, Message, Round};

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

#[test]
fn the_first_leader_stores_the_lowest_version_of_all() {
    assert_eq!(versions(&cluster(&[NEWEST; 3])), [NEWEST; 3]);
    assert_eq!(versions(&cluster(&[NEWEST, NEWEST, 5])), [5; 3]);
    assert_eq!(versions(&cluster(&[1, NEWEST, NEWEST])), [1; 3]);
}

#[test]
fn an_older_offline_voter_or_live_learner_blocks_raising_the_version() {
    let (mut three, now) = (cluster(&[NEWEST, NEWEST, 1]), at(Duration::ZERO));
    let (a1, a2, a3) = ((1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (3, ALIVE, NEWEST));
    for (members, expected) in [
        (&[a1, a2, (3, MemberState::Down, 1)][..], 1),
        (&[a1, a2, (3, MemberState::Left, 1)], 1),
        (&[a1, a2], 1),
        (&[a1, a2, a3, (4, MemberState::Suspect, 1)], 1),
        (&[a1, a2, a3, (4, ALIVE, 5)], 5),
        (&[a1, a2, a3, (4, MemberState::Down, 5)], NEWEST),
        (&[a1, a2, a3, (4, ALIVE, 1)], NEWEST),
    ] {
        tell_all(&mut three, members, now);
        assert_eq!(versions(&three)[..2], [expected; 2], "{members:?}");
    }
}

#[test]
fn a_version_increase_takes_effect_only_when_committed() {
    let (mut three, now) = (cluster(&[NEWEST, NEWEST, 1]), at(Duration::ZERO));
    tell(&mut three[0].1, &[(2, ALIVE, NEWEST), (3, ALIVE, NEWEST)], now);
    assert_eq!((on_disk(&three[0].1.node), three[0].1.version()), (NEWEST, 1));
    deliver_messages(&mut three, now);
    assert_eq!(three[0].1.version(), NEWEST);
}

#[test]
fn raising_the_version_writes_a_recovery_marker_once_supported() {
    let (mut three, now) = (cluster(&[NEWEST, NEWEST, 1]), at(Duration::ZERO));
    for (version, expected) in [(1, false), (6, false), (7, true), (NEWEST, true)] {
        tell_all(&mut three, &[(1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (3, ALIVE, version)], now);
        assert_eq!(
            recovery_marker::has_marker(&three[1].1.durable().registers, Epoch(1)),
            expected,
            "version {version}"
        );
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
fn a_majority_of_older_voters_lowers_the_effective_cluster_version() {
    let (mut three, now) = (cluster(&[NEWEST; 3]), at(Duration::ZERO));
    tell(&mut three[0].1, &[(2, ALIVE, NEWEST), (3, ALIVE, 1)], now);
    assert_eq!(three[0].1.version(), NEWEST);
    tell(&mut three[0].1, &[(2, ALIVE, 5), (3, ALIVE, 1)], now);
    assert_eq!((three[0].1.version(), three[0].1.stored_version()), (5, NEWEST));
}

#[test]
fn a_cluster_of_version_5_keeps_its_features_while_a_voter_is_unknown() {
    for (key, expected) in [("epochs/1", 5), ("task/a", 1)] {
        let mut first = machine(1, None);
        tell(&mut first, &[(2, ALIVE, NEWEST)], at(Duration::ZERO));
        let mut merged = first.durable().registers.clone();
        merged.insert(key.to_owned(), (WriteVersion::default(), Some(Value::from(Vec::new()))));
        raise_during_recovery(&first.node, &mut merged);
        assert_eq!(registers::version(&merged), Some(expected));
    }
}

#[test]
fn a_new_cluster_waits_until_gossip_reports_all_initial_voters() {
    let (mut two, now): (Machines, _) = (vec![(1, machine(1, None)), (2, machine(2, None))], at(Duration::ZERO));
    let members = [(1, ALIVE, NEWEST), (2, ALIVE, NEWEST), (3, ALIVE, NEWEST)];
    assert!(tell_all(&mut two, &members[..2], now).is_empty());
    assert_eq!(tell_all(&mut two, &members, now), [1]);
    assert_eq!(versions(&two), [NEWEST; 2]);
}

#[test]
fn a_newer_or_unreadable_cluster_version_blocks_election_and_is_not_overwritten() {
    for value in [vec![NEWEST + 1, 7], Vec::new()] {
        let mut three: Machines = (1..=3).map(|number| (number, machine(number, None))).collect();
        // Only the others have it, so the claimant finds it in the merge.
        for (_, voter) in &mut three[1..] {
            let (key, version) = (VERSION_KEY.to_owned(), WriteVersion { epoch: Epoch(0), seq: Seq(2) });
            let value = Some(Value::from(value.clone()));
            voter.node.acceptor.apply(&[crate::durable::Change::Register { key, version, value }]);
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
    let stored = cluster(&[NEWEST, NEWEST, 5])[0].1.durable().registers.clone();
    assert_eq!([announced(1, &stored), announced(1, &Registers::new()), announced(NEWEST, &stored)], [5, 1, NEWEST]);
}

#[test]
fn tombstones_are_kept_while_the_leader_pins_an_old_cluster_version() {
    let mut three = cluster(&[1, NEWEST, NEWEST]);
    write_all(&mut three, 0..5_000, None);
    assert!(three.iter().all(|(_, machine)| machine.tombstone_count() == 5_000));
}
