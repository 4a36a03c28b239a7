//! The voter rules and the replication checks, each in a short script.

use quorate_core::cluster::leadership::{Postponement, Rules};
use quorate_proto::autopilot::{Cause, Protocol};

use super::fleet::{CheckResult, Fleet, SETTLE, TEN_MINUTES};
use super::scenario::SECOND;
use crate::leadership::env_number;

fn cluster_with(ids: &str, rules: Rules) -> Fleet {
    let mut fleet = Fleet::new(&ids.split(' ').collect::<Vec<_>>(), rules, env_number("SIM_SEED").unwrap_or(1));
    fleet.bootstrap().unwrap();
    fleet
}

pub(super) fn cluster(ids: &str) -> Fleet {
    cluster_with(ids, Rules::default())
}

pub(super) fn join(fleet: &mut Fleet, id: &str) -> CheckResult {
    fleet.create(id);
    fleet.wait_until("the new agent is ready", 4 * SETTLE, |fleet| fleet.is_ready(id))
}

pub(super) fn wait_for_voters(fleet: &mut Fleet, ids: &str) -> CheckResult {
    fleet.wait_until(&format!("the voters become {ids}"), 4 * SETTLE, |fleet| fleet.voters() == ids)
}

fn wait_for_explanation(fleet: &mut Fleet, reason: &str) -> CheckResult {
    fleet.wait_until(reason, 2 * SETTLE, |fleet| {
        fleet.views().all(|view| view.lower_id_explanation.as_deref() == Some(reason))
    })
}

/// Returns a cluster in which the lowest ID has joined while the leader `b` is busy.
pub(super) fn half_done_swap() -> Fleet {
    let mut fleet = cluster("b c d");
    fleet.world.with_cluster(0, |cluster, now| cluster.postpone_transfer(Some(Postponement::ActiveRuns), now));
    join(&mut fleet, "a").unwrap();
    assert_eq!((fleet.voters().as_str(), fleet.leader()), ("a b c d", Some("b")));
    fleet
}

#[test]
fn voter_reboots_do_not_promote_a_long_standing_non_voter() -> CheckResult {
    let mut fleet = cluster("a c d");
    join(&mut fleet, "b")?;
    fleet.run_for(TEN_MINUTES)?;
    for id in ["b", "a", "c", "d"] {
        fleet.reboot(id, 4 * SETTLE)?;
        assert_eq!(fleet.voters(), "a c d");
        fleet.wait_until("the agent is ready again", SETTLE, |fleet| fleet.is_ready(id))?;
    }
    fleet.destroy("a", false);
    fleet.run_for(TEN_MINUTES - 2 * SETTLE)?;
    wait_for_explanation(&mut fleet, "b has a lower ID, but has no vote while a, which is lower still, is a voter")?;
    wait_for_voters(&mut fleet, "b c d")
}

#[test]
fn a_new_learner_still_replaces_a_dead_voter_after_a_restart_and_a_failover() -> CheckResult {
    let mut fleet = cluster("a b c");
    join(&mut fleet, "d")?;
    fleet.reboot("d", SECOND)?;
    fleet.destroy("a", false);
    wait_for_voters(&mut fleet, "b c d")
}

#[test]
fn a_joining_lowest_id_replaces_a_down_voter_or_the_lowest_voter() -> CheckResult {
    for (first, down, joins, voters, leader) in [
        ("b c d", None, "a", "a c d", "a"),
        ("b c d", Some("d"), "a", "a b c", "a"),
        ("aw c d", None, "b", "aw b d", "b"),
        ("b c d", None, "aw", "b c d", "b"),
        ("b c d e f", None, "a", "a c d e f", "a"),
        ("b", None, "a", "a", "a"),
    ] {
        let mut fleet = cluster(first);
        if let Some(down) = down {
            fleet.destroy(down, false);
        }
        join(&mut fleet, joins)?;
        // The transfer waits for a moment without active runs.
        fleet.wait_until("the lowest ID leads", TEN_MINUTES, |fleet| fleet.leader() == Some(leader))?;
        fleet.run_for(2 * SETTLE)?;
        assert_eq!((fleet.voters().as_str(), fleet.leader()), (voters, Some(leader)), "{joins} joins {first}");
    }
    Ok(())
}

#[test]
fn a_busy_leader_remains_a_voter_until_it_transfers_leadership() -> CheckResult {
    let mut fleet = half_done_swap();
    wait_for_explanation(&mut fleet, "a has a lower ID, but is waiting for the leader's active runs to finish")?;
    fleet.world.with_cluster(0, |cluster, now| cluster.postpone_transfer(None, now));
    wait_for_voters(&mut fleet, "a c d")?;
    fleet.wait_until("the former leader is ready", SECOND, |fleet| fleet.is_ready("b"))
}

#[test]
fn any_leader_finishes_a_swap_by_removing_a_down_voter() -> CheckResult {
    for (lost, voters) in [("a", "b c d"), ("b", "a c d"), ("d", "a b c")] {
        let mut fleet = half_done_swap();
        fleet.destroy(lost, false);
        wait_for_voters(&mut fleet, voters)?;
    }
    Ok(())
}

#[test]
fn a_dead_voter_does_not_count_toward_growing_to_five_voters() -> CheckResult {
    let mut fleet = cluster("a b c");
    join(&mut fleet, "d")?;
    fleet.destroy("c", false);
    join(&mut fleet, "e")?;
    assert_eq!(fleet.voters(), "a b d");
    Ok(())
}

#[test]
fn two_dead_voters_are_removed_down_to_expect() -> CheckResult {
    for (first, joining, voters) in [("a b c", &["d", "e"][..], "c d e"), ("a b c d e", &[], "a b c d e")] {
        let mut fleet = cluster(first);
        joining.iter().try_for_each(|id| join(&mut fleet, id))?;
        fleet.destroy("a", false);
        fleet.destroy("b", true);
        fleet.run_for(TEN_MINUTES - SETTLE)?;
        assert!(fleet.voters() == "a b c d e" && fleet.tolerates(0));
        fleet.run_for(4 * SETTLE)?;
        assert_eq!(fleet.voters(), voters);
    }
    Ok(())
}

#[test]
fn a_learner_behind_a_relay_gets_its_vote() -> CheckResult {
    for (down, joins, voters) in [(Some("f"), "z", "b c d e z"), (None, "a", "a c d e f")] {
        let mut fleet = cluster_with("b c d e f", Rules::default().with_relays());
        join(&mut fleet, "g")?;
        join(&mut fleet, "h")?;
        fleet.run_for(TEN_MINUTES)?;
        if let Some(down) = down {
            fleet.destroy(down, false);
        }
        join(&mut fleet, joins)?;
        assert!(fleet.voters().contains(joins));
        wait_for_voters(&mut fleet, voters)?;
    }
    Ok(())
}

#[test]
fn a_flapping_member_does_not_get_its_vote_back() -> CheckResult {
    for flapping in ["a", "c"] {
        let mut fleet = cluster("a b c");
        join(&mut fleet, "d")?;
        // The first failure looks like any reboot.
        fleet.reboot(flapping, 3 * SETTLE)?;
        fleet.run_for(SETTLE * 3 / 2)?;
        for _ in 0..5 {
            fleet.reboot(flapping, 3 * SETTLE)?;
            fleet.run_for(SETTLE * 3 / 2)?;
            assert!(!fleet.voters().contains(flapping), "{}", fleet.voters());
        }
    }
    Ok(())
}

#[test]
fn a_voter_that_cannot_replicate_is_reported_and_excluded_from_failure_tolerance() -> CheckResult {
    type Drops = fn(usize, usize) -> bool;
    let partitions: [(Protocol, Drops, &str); 4] = [
        (Protocol::Tcp, |_, to| to == 1, "b"),
        (Protocol::Tcp, |from, _| from == 2, "c"),
        (Protocol::Tcp, |from, to| (from, to) == (1, 2), "c"),
        (Protocol::Udp, |from, to| (from, to) == (2, 1), "c"),
    ];
    for (protocol, drops, blamed) in partitions {
        let mut fleet = cluster("a b c");
        join(&mut fleet, "d")?;
        fleet.world.block(protocol, drops);
        fleet.run_for(7 * SECOND)?;
        assert!(fleet.tolerates(1), "a short fault raises no alarm");
        fleet.run_for(13 * SECOND)?;
        assert!(fleet.tolerates(0));
        for fault in fleet.views().flat_map(|view| &view.replication_faults) {
            assert_eq!((fault.member.as_str(), fault.cause), (blamed, Cause::Network(protocol)));
        }
        fleet.world.blocked.clear();
        fleet.wait_until("the fault clears", 8 * SECOND, |fleet| fleet.tolerates(1))?;
        assert_eq!(fleet.voters(), "a b c");
    }
    Ok(())
}

#[test]
fn a_voter_whose_disk_hangs_is_excluded_from_failure_tolerance() -> CheckResult {
    let mut fleet = cluster("a b c");
    fleet.world.hosts[2].disk.busy_until = fleet.world.real() + 30 * SECOND;
    fleet.wait_until("the fault is found", 25 * SECOND, |fleet| fleet.tolerates(0))?;
    assert_eq!(fleet.view("b").replication_faults[0].cause, Cause::Storage);
    fleet.wait_until("the fault clears", 20 * SECOND, |fleet| fleet.tolerates(1))
}

#[test]
fn a_replacement_without_tcp_to_any_one_voter_is_not_ready() -> CheckResult {
    for voter in [0, 1] {
        let mut fleet = cluster("a b c");
        fleet.destroy("c", false);
        fleet.world.block(Protocol::Tcp, |from, to| (from, to) == (3, voter));
        fleet.create("d");
        fleet.run_for(8 * SETTLE)?;
        assert!(!fleet.is_ready("d"));
        fleet.world.blocked.clear();
        fleet.wait_until("it is ready", 3 * SETTLE, |fleet| fleet.is_ready("d"))?;
        assert_eq!(fleet.voters(), "a b d");
    }
    Ok(())
}

#[test]
fn a_lowest_id_that_reaches_only_the_leader_gets_no_vote() -> CheckResult {
    let mut fleet = cluster("b c d");
    let leaderships = fleet.world.led.len();
    fleet.world.block(Protocol::Tcp, |from, to| from == 3 && to != 0);
    fleet.create("a");
    fleet.run_for(15 * SECOND)?;
    wait_for_explanation(&mut fleet, "a has a lower ID, but cannot replicate")?;
    assert_eq!((fleet.voters().as_str(), fleet.world.led.len()), ("b c d", leaderships));
    assert!(fleet.tolerates(1) && !fleet.is_ready("a"));
    fleet.world.blocked.clear();
    wait_for_voters(&mut fleet, "a c d")
}

#[test]
fn a_leader_that_cannot_replicate_resigns_until_it_is_repaired() -> CheckResult {
    let mut fleet = cluster("a b c");
    fleet.world.block(Protocol::Tcp, |_, to| to == 0);
    fleet.wait_until("the next voter leads", 18 * SECOND, |fleet| fleet.leader() == Some("b"))?;
    let leaderships = fleet.world.led.len();
    fleet.run_for(30 * SECOND)?;
    assert_eq!(fleet.world.led.len(), leaderships);
    fleet.world.blocked.clear();
    fleet.wait_until("the lowest ID leads again", 20 * SECOND, |fleet| fleet.leader() == Some("a"))
}

#[test]
fn a_failover_skips_a_voter_that_cannot_replicate() -> CheckResult {
    let mut fleet = cluster("a b c d e");
    fleet.world.block(Protocol::Tcp, |from, to| from == 1 || to == 1);
    fleet.run_for(20 * SECOND)?;
    fleet.destroy("a", false);
    fleet.wait_until("a healthy voter leads", SECOND, |fleet| fleet.leader() == Some("c"))
}
