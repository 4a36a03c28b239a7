//! Tests the loss of either agent or of the Consul witness.

mod pair;

use quorate_proto::message::Voter;
use quorate_proto::{ClusterId, MemberId, WriteVersion};

use self::pair::{Pair, voter};
use super::*;
use crate::consul_witness::Record;
use crate::durable::Durable;
use crate::leadership::Rules;
use crate::leadership::fixtures::{leaders, peers, process};
use crate::member::MemberState;

fn ids(numbers: &[u8]) -> Vec<MemberId> {
    numbers.iter().map(|number| process(*number).id).collect()
}

fn settled() -> Pair {
    settled_with(Rules::default())
}

fn settled_with(rules: Rules) -> Pair {
    let mut pair = Pair::new(rules);
    pair.pass(2_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1, 2])), "{:?}", pair.events);
    pair
}

#[test]
fn the_first_leader_records_both_agents_in_the_consul_witness() {
    let pair = settled();
    assert!(pair.machines.values().all(|machine| machine.alarms().count() == 0 && machine.node.uses_consul_witness()));
}

#[test]
fn a_leader_keeps_its_epoch_without_its_follower_and_relists_it_on_rejoin() {
    let mut pair = settled();
    pair.stop(2);
    assert!(pair.writes(1, "alone"));
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1])));
    pair.start(2);
    pair.pass(3_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1, 2])), "{:?}", pair.events);
    assert!(pair.has(2, "alone"));
    assert_eq!(leaders(&pair.events).len(), 1, "it never stopped: {:?}", pair.events);
    // The opposite case: writes that one agent acknowledged alone are not lost with the other disk.
    pair.stop(1);
    pair.pass(3_000);
    assert_eq!((pair.leader(), pair.names()), (Some(2), ids(&[2])), "{:?}", pair.events);
}

#[test]
fn failover_happens_only_after_the_leader_lease_expires() {
    let mut pair = settled();
    pair.stop(1);
    pair.pass(600);
    assert_eq!((pair.leader(), pair.names()), (None, ids(&[1, 2])), "the lease may run");
    pair.pass(600);
    assert_eq!((pair.leader(), pair.names()), (Some(2), ids(&[2])), "{:?}", pair.events);
    assert!(pair.writes(2, "alone"));
}

#[test]
fn exactly_one_agent_leads_during_a_partition() {
    let mut pair = settled();
    pair.cut(2);
    pair.pass(5_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1])));
    assert!(pair.writes(1, "alone"));
    let why = pair.machines[&2].reason(pair.now()).to_string();
    assert!(why.contains("lists a1, which may have newer data than this agent"), "{why}");
    pair.heal();
    pair.pass(3_000);
    assert_eq!(pair.names(), ids(&[1, 2]));
    assert!(pair.has(2, "alone"));
    // The leader does not reach Consul, the follower does.
    pair.without_consul.insert(1);
    pair.cut(2);
    pair.pass(5_000);
    assert_eq!((pair.leader(), pair.names()), (Some(2), ids(&[2])), "{:?}", pair.events);
}

#[test]
fn an_agent_that_missed_solo_writes_cannot_become_leader_alone() {
    let mut pair = settled();
    pair.stop(2);
    assert!(pair.writes(1, "alone"));
    pair.stop(1);
    pair.start(2);
    pair.pass(60_000);
    assert_eq!((pair.leader(), pair.names()), (None, ids(&[1])));
    // With both agents running, the majority has all data.
    pair.start(1);
    pair.pass(5_000);
    assert!(pair.leader().is_some() && pair.has(2, "alone"), "{:?}", pair.events);
    assert_eq!(pair.names(), ids(&[1, 2]));
}

#[test]
fn a_consul_outage_only_raises_an_alarm_until_an_agent_also_fails() {
    let mut pair = settled();
    pair.without_consul.extend([1, 2]);
    pair.pass(60_000);
    assert_eq!(leaders(&pair.events).len(), 1);
    assert!(pair.writes(1, "both"));
    let alarms: Vec<&String> = pair.machines[&1].alarms().collect();
    assert!(alarms.len() == 1 && alarms[0].contains("is not responding"), "{alarms:?}");
    pair.stop(1);
    pair.pass(10_000);
    assert_eq!(pair.leader(), None);
    let why = pair.machines[&2].reason(pair.now()).to_string();
    assert!(why.contains("the Consul witness is not responding"), "{why}");
    pair.without_consul.clear();
    pair.pass(3_000);
    assert_eq!(pair.leader(), Some(2), "{:?}", pair.events);
    assert_eq!(pair.machines[&2].alarms().count(), 0);
}

#[test]
fn a_missing_or_foreign_witness_record_prevents_failover() {
    for is_invalid in [None, Some(ClusterId([8; 16]))] {
        let mut pair = settled();
        let before = pair.record.clone().unwrap();
        pair.index += 1;
        pair.record = is_invalid.map(|cluster| Record { cluster, ..before.clone() });
        pair.stop(1);
        pair.pass(30_000);
        assert_eq!(pair.leader(), None, "{is_invalid:?}");
        assert_eq!(pair.machines[&2].alarms().count(), 1, "{is_invalid:?}");
        // An earlier use of the register by this cluster.
        pair.index += 1;
        pair.record = Some(Record { generation: WriteVersion::default(), ..before.clone() });
        pair.pass(30_000);
        assert_eq!(pair.leader(), None);
        pair.start(1);
        pair.pass(20_000);
        assert_eq!((pair.leader().is_some(), pair.names()), (true, ids(&[1, 2])), "{:?}", pair.events);
    }
}

#[test]
fn an_agent_that_lost_its_disk_becomes_a_voter_again_after_catching_up() {
    let mut pair = settled();
    pair.stop(2);
    assert!(pair.writes(1, "alone"));
    let fresh = quorate_proto::Instance([99; 16]);
    let mut durable = Durable::fresh(process(2).id, fresh);
    durable.cluster = Some(ClusterId([7; 16]));
    pair.disks.insert(2, durable);
    pair.start(2);
    let mut seen = peers(&[(2, MemberState::Alive)]);
    seen.get_mut(&process(2).id).unwrap().instance = fresh;
    let now = pair.now();
    pair.machines.get_mut(&1).unwrap().handle_members(seen, now);
    pair.pass(20_000);
    let new = Voter { id: process(2).id, instance: fresh };
    assert_eq!(pair.machines[&1].voters().to_vec(), [voter(1), new.clone()]);
    assert_eq!(pair.record.as_ref().unwrap().members, [voter(1), new], "{:?}", pair.events);
    pair.stop(1);
    pair.pass(3_000);
    assert!(pair.leader() == Some(2) && pair.has(2, "alone"), "{:?}", pair.events);
}

#[test]
fn a_removed_voter_is_also_removed_from_the_consul_witness() {
    let mut pair = settled();
    let now = pair.now();
    assert_eq!(pair.machines.get_mut(&1).unwrap().remove_voter(&process(2).id, now), Ok(()));
    pair.pass(1_000);
    assert_eq!((pair.machines[&1].voters().to_vec(), pair.names()), (vec![voter(1)], ids(&[1])));
    assert_eq!(pair.leader(), Some(1));
}

#[test]
fn agents_with_different_witness_keys_never_lead_at_the_same_time() {
    partition_agents_with_different_keys(Rules::default());
}

#[test]
#[should_panic(expected = "two leaders")]
fn recreating_a_record_under_the_same_generation_allows_two_leaders() {
    partition_agents_with_different_keys(Rules::without(Rule::RecreateWithNewGeneration));
}

fn partition_agents_with_different_keys(rules: Rules) {
    for hand_overs in 0..4 {
        // a2 gets another path first, and a1 keeps the old one.
        let mut pair = settled_with(rules);
        pair.stop(2);
        pair.second = Some((0, None));
        pair.start(2);
        pair.pass(3_000);
        for _ in 0..hand_overs {
            let leader = pair.leader().unwrap();
            pair.step_down(leader, false);
            pair.pass(3_000);
            assert_eq!(pair.leader(), Some(3 - leader), "{:?}", pair.events);
        }
        // `pass` would detect two leaders.
        let leader = pair.leader();
        pair.cut(2);
        pair.pass(10_000);
        assert_eq!(pair.leader(), leader, "after {hand_overs} hand-overs: {:?}", pair.events);
        pair.heal();
        pair.pass(5_000);
        assert!(pair.leader().is_some(), "after {hand_overs} hand-overs: {:?}", pair.events);
    }
}

#[test]
fn a_draining_leader_relists_a_rejoined_follower_in_the_witness() {
    let mut pair = settled();
    let now = pair.now();
    pair.machines.get_mut(&1).unwrap().step_down("it stops", true, now);
    pair.stop(2);
    pair.pass(1_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1])));
    pair.start(2);
    pair.pass(3_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1, 2])), "{:?}", pair.events);
    pair.stop_orderly(1);
    pair.pass(3_000);
    assert_eq!((pair.leader(), pair.names()), (Some(2), ids(&[2])), "{:?}", pair.events);
}

#[test]
fn graceful_shutdown_waits_until_the_witness_lists_the_successor() {
    for (has_consul, asked_before) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut pair = settled();
        pair.stop(2);
        pair.pass(1_000);
        if !has_consul {
            pair.without_consul.insert(1);
        }
        pair.start(2);
        pair.pass(100);
        assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1])));
        if asked_before {
            pair.step_down(1, false);
            pair.pass(100);
        }
        pair.stop_orderly(1);
        pair.pass(5_000);
        assert_eq!((pair.leader(), pair.names()), (Some(2), ids(&[2])), "{has_consul} {:?}", pair.events);
    }
}

#[test]
fn the_only_agent_listed_in_the_witness_can_be_removed() {
    let mut pair = settled();
    pair.stop(2);
    pair.pass(1_000);
    pair.without_consul.insert(1);
    pair.start(2);
    pair.pass(2_000);
    assert_eq!((pair.leader(), pair.names()), (Some(1), ids(&[1])));
    pair.step_down(1, false);
    while pair.leader() != Some(2) {
        pair.pass(10);
    }
    let now = pair.now();
    assert_eq!(pair.machines.get_mut(&2).unwrap().remove_voter(&process(1).id, now), Ok(()));
    pair.pass(5_000);
    assert_eq!((pair.machines[&2].voters().to_vec(), pair.names()), (vec![voter(2)], ids(&[2])), "{:?}", pair.events);
}

#[test]
fn a_voter_that_grants_but_fails_to_send_its_registers_is_treated_as_unavailable() {
    let mut pair = settled();
    pair.stop(2);
    assert!(pair.writes(1, "alone"));
    pair.stop(1);
    pair.narrow = true;
    for number in [1, 2] {
        pair.start(number);
    }
    pair.pass(5_000);
    assert_eq!(pair.leader(), Some(1), "{:?}", pair.events);
    assert!(pair.has(1, "alone"));
}

#[test]
fn a_crash_looping_agent_does_not_prevent_the_other_from_leading() {
    let mut pair = settled();
    for _ in 0..30 {
        pair.crash(1);
        pair.pass(300);
    }
    assert_eq!(pair.leader(), Some(2), "{:?}", pair.events);
}

#[test]
fn stale_reads_do_not_cause_a_busy_loop_of_requests() {
    let mut pair = settled();
    pair.stale = true;
    pair.pass(20_000);
    pair.cut(2);
    let before = pair.requests;
    pair.pass(5_000);
    let requests = pair.requests - before;
    assert!(requests < 150, "{requests} requests of two agents in 5 s");
    pair.stale = false;
    pair.pass(5_000);
    assert!(pair.leader().is_some(), "{:?}", pair.events);
}
