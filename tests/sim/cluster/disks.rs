//! Slow, stalled, hung and full disks, and a leader that keeps pausing, each in a short script with the default profile.

use quorate_core::cluster::DiskFault;
use quorate_core::cluster::tolerance::Tolerance;
use quorate_proto::autopilot::Cause;

use super::fleet::{CheckResult, Fleet};
use super::scenario::{MS, SECOND};
use crate::leadership::clock::{ClockState, SimTime};
use crate::leadership::env_number;

fn seeds() -> std::ops::Range<u64> {
    env_number("SIM_SEED").map_or(0..env_number("SIM_SEEDS").unwrap_or(4), |seed| seed..seed + 1)
}

fn stall(fleet: &mut Fleet, id: &str, time: SimTime) {
    let host = fleet.host(id);
    fleet.world.hosts[host].disk.busy_until = fleet.world.real() + time;
}

fn slow_down(fleet: &mut Fleet, latency: SimTime) {
    fleet.world.hosts.iter_mut().for_each(|host| host.disk.extra_latency = latency);
}

/// Whether every other agent reports a storage fault of this one, and no failure tolerance.
fn is_reported(fleet: &Fleet, id: &str) -> bool {
    fleet.views().filter(|view| view.observer.as_str() != id).all(|view| {
        view.replication_faults.iter().any(|fault| fault.member.as_str() == id && fault.cause == Cause::Storage)
            && Tolerance::from_view(view).unwrap().tolerated_failures() == 0
    })
}

/// Checks that nothing lowers the tolerance or changes the leader for this many seconds.
fn stays_healthy(fleet: &mut Fleet, seconds: u64) -> CheckResult {
    let terms = fleet.world.led.len();
    for _ in 0..seconds * 4 {
        fleet.run_for(SECOND / 4)?;
        fleet.check(
            fleet.tolerates(1) && fleet.leader().is_some() && fleet.world.led.len() == terms,
            "nothing changes",
        )?;
    }
    Ok(())
}

#[test]
fn a_hung_disk_in_an_idle_cluster_stops_counting_until_it_responds() -> CheckResult {
    for (id, leader) in [("a", "b"), ("c", "a")] {
        let mut fleet = Fleet::idle("a b c", 1);
        stall(&mut fleet, id, 90 * SECOND);
        fleet.wait_until("the fault is reported", 36 * SECOND, |fleet| is_reported(fleet, id))?;
        for _ in 0..50 {
            fleet.run_for(SECOND)?;
            fleet.check(is_reported(&fleet, id) && fleet.leader() == Some(leader), "the fault stays reported")?;
        }
        fleet.wait_until("the fault clears", 40 * SECOND, |fleet| fleet.tolerates(1) && fleet.leader() == Some("a"))?;
    }
    Ok(())
}

#[test]
fn a_former_leader_with_a_full_disk_stops_counting_at_once() -> CheckResult {
    let mut fleet = Fleet::idle("a b c", 1);
    fleet.world.with_cluster(0, |cluster, now| cluster.handle_disk_fault(DiskFault::Full("full".to_owned()), now));
    fleet.wait_until("the next voter leads", SECOND, |fleet| fleet.leader() == Some("b"))?;
    fleet.wait_until("the fault is reported", 4 * SECOND, |fleet| is_reported(fleet, "a"))?;
    fleet.run_for(60 * SECOND)?;
    fleet.check(is_reported(&fleet, "a"), "the fault stays reported")
}

#[test]
fn a_voter_that_does_not_store_the_epoch_stops_counting_without_reporting_a_fault() -> CheckResult {
    let mut fleet = Fleet::idle("a b c", 1);
    // The promise queues behind a probe, so the disk finishes a write every 14 seconds and is not considered hung.
    fleet.world.hosts[2].disk.extra_latency = 14 * SECOND;
    fleet.wait_until("c probes its disk", 16 * SECOND, |fleet| !fleet.world.hosts[2].disk.pending.is_empty())?;
    fleet.world.with_cluster(0, |cluster, now| cluster.step_down("asked", true, now));
    fleet.run_for(SECOND)?;
    stays_healthy(&mut fleet, 18)?;
    fleet.wait_until("the fault is reported", 5 * SECOND, |fleet| is_reported(fleet, "c"))
}

#[test]
fn a_stall_below_the_timeout_changes_nothing() -> CheckResult {
    for stalled in [&["a"][..], &["b"], &["a", "b", "c"]] {
        let mut fleet = super::autopilot::cluster("a b c");
        for id in stalled {
            stall(&mut fleet, id, 14 * SECOND);
        }
        stays_healthy(&mut fleet, 20)?;
    }
    Ok(())
}

#[test]
fn a_cluster_of_one_keeps_leading_while_its_disk_hangs() -> CheckResult {
    let mut fleet = Fleet::idle("a", 1);
    stall(&mut fleet, "a", 60 * SECOND);
    fleet.wait_until("an alarm is raised", 31 * SECOND, |fleet| !fleet.view("a").alarms.is_empty())?;
    fleet.wait_until("the alarm clears", 60 * SECOND, |fleet| fleet.view("a").alarms.is_empty())?;
    fleet.check(fleet.world.led.len() == 1 && fleet.leader().is_some(), "the first term continues")
}

#[test]
fn slow_disks_are_reported_but_healthy_and_probes_are_no_transactions() -> CheckResult {
    let mut fleet = Fleet::idle("a b c", 1);
    let commits = fleet.world.hosts[1].disk.durable.commits;
    slow_down(&mut fleet, SECOND);
    stays_healthy(&mut fleet, 35)?;
    assert!(fleet.views().all(|view| view.has_slow_disk && view.alarms.is_empty()));
    assert_eq!(fleet.world.hosts[1].disk.durable.commits, commits);
    slow_down(&mut fleet, 0);
    // Peers would reject the restarted agent as a stale copy if it had counted its probes.
    fleet.reboot("b", SECOND)?;
    fleet.wait_until("the disks are fast", 35 * SECOND, |fleet| fleet.views().all(|view| !view.has_slow_disk))?;
    fleet.check(fleet.is_ready("b"), "b is back")
}

#[test]
fn slow_disks_elect_a_leader_within_a_few_writes() -> CheckResult {
    type Cause = fn(&mut Fleet);
    let causes: [(&str, Cause); 4] = [
        ("a power loss", |fleet| fleet.destroy("a", false)),
        ("a shutdown", |fleet| fleet.destroy("a", true)),
        ("a step-down", |fleet| fleet.world.with_cluster(0, |cluster, now| cluster.step_down("asked", false, now))),
        ("a cold start", |fleet| {
            for host in 0..fleet.world.hosts.len() {
                fleet.world.power_off(host);
                fleet.world.start(host);
            }
        }),
    ];
    for (ids, latency) in [("a b c", SECOND), ("a b c", 4 * SECOND), ("a b c d e", SECOND), ("a b c d e", 2_500 * MS)] {
        for ((name, cause), seed) in causes.iter().flat_map(|cause| seeds().map(move |seed| (cause, seed))) {
            let mut fleet = Fleet::idle(ids, seed);
            slow_down(&mut fleet, latency);
            // The agents may or may not have noticed their slow disks yet.
            let delay = fleet.world.rng.range(0, 16 * SECOND);
            fleet.run_for(delay)?;
            let terms = fleet.world.led.len();
            cause(&mut fleet);
            let what = format!("{ids} elect after {name} with writes of {latency} us (seed {seed})");
            fleet.wait_until(&what, 3 * SECOND + 10 * latency, |fleet| fleet.world.led.len() > terms)?;
        }
    }
    Ok(())
}

#[test]
fn a_candidate_whose_disk_hangs_delays_the_next_one_by_a_few_leases() -> CheckResult {
    for seed in seeds() {
        let mut fleet = Fleet::idle("a b c d e", seed);
        stall(&mut fleet, "b", 600 * SECOND);
        fleet.destroy("a", false);
        fleet.wait_until("another voter leads", 6 * 840 * MS, |fleet| fleet.leader().is_some())?;
    }
    Ok(())
}

#[test]
fn a_claim_that_waits_for_disks_ends_when_no_majority_responds() -> CheckResult {
    let mut fleet = Fleet::idle("a b c d e", 1);
    for id in ["c", "d", "e"] {
        stall(&mut fleet, id, 3 * SECOND);
    }
    fleet.destroy("a", false);
    fleet.run_for(2 * SECOND)?;
    assert_eq!(fleet.view("c").leader.as_ref().unwrap().as_str(), "b");
    fleet.world.block(quorate_proto::autopilot::Protocol::Udp, |_, to| to == 1);
    fleet.wait_until("another voter leads", 8 * SECOND, |fleet| fleet.leader().is_some())
}

#[test]
fn leadership_returns_ever_later_to_a_lowest_id_that_keeps_pausing() -> CheckResult {
    for seed in seeds() {
        let (mut fleet, mut paused_leaders) = (Fleet::idle("a b c", seed), 0);
        for _ in 0..10 {
            paused_leaders += u32::from(fleet.leader() == Some("a"));
            fleet.world.pause_for(0, ClockState::Running, 1_200 * MS);
            fleet.run_for(60 * SECOND)?;
        }
        // It waits for 10, 20, 40, 80, 160 and then 300 seconds.
        assert!(paused_leaders <= 6, "seed {seed}: {paused_leaders} of 10 pauses hit the leader");
    }
    Ok(())
}
