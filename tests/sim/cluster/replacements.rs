//! Scripts in which machines are replaced or removed: who leads, who gets a vote, and whose absence is no problem.

use quorate_core::cluster::View;
use quorate_proto::MemberId;
use quorate_proto::message::Voter;

use super::autopilot::{cluster, half_done_swap, join, wait_for_voters};
use super::fleet::{CheckResult, Fleet, SETTLE, TEN_MINUTES};
use super::scenario::SECOND;

fn ids(members: &[Voter]) -> String {
    let mut ids: Vec<_> = members.iter().map(|member| member.id.as_str()).collect();
    ids.sort_unstable();
    ids.join(" ")
}

/// Returns a cluster in which no member is new anymore.
fn old_cluster(first: &str, later: &[&str]) -> Fleet {
    let mut fleet = cluster(first);
    later.iter().try_for_each(|id| join(&mut fleet, id)).unwrap();
    fleet.run_for(TEN_MINUTES + 2 * SETTLE).unwrap();
    fleet
}

/// Returns a cluster in which the new agent `a` has just taken the vote of `b`.
fn after_displacement() -> Fleet {
    let mut fleet = old_cluster("b c d", &[]);
    join(&mut fleet, "a").unwrap();
    fleet.wait_until("b loses its vote", TEN_MINUTES, |fleet| fleet.voters() == "a c d").unwrap();
    fleet
}

fn wait_for_retired(fleet: &mut Fleet, expected: &str) -> CheckResult {
    let what = format!("every agent lists [{expected}] as retired");
    fleet.wait_until(&what, 3 * SETTLE, |fleet| fleet.views().all(|view| ids(&view.retired) == expected))
}

fn force_leave(fleet: &mut Fleet, id: &str) {
    let leader = fleet.world.only_leader().unwrap();
    fleet.world.with_cluster(leader, |cluster, now| cluster.force_leave(&MemberId::new(id).unwrap(), now));
}

/// Reboots the leader `a`, which causes two elections.
fn reboot_leader(fleet: &mut Fleet) -> CheckResult {
    let terms = fleet.world.led.len();
    fleet.reboot("a", SECOND)?;
    fleet.wait_until("a leads again", TEN_MINUTES, |fleet| fleet.leader() == Some("a"))?;
    fleet.check(fleet.world.led.len() >= terms + 2, "another agent led in between")
}

#[test]
fn a_new_data_directory_under_the_lowest_id_leads_only_once_it_votes() -> CheckResult {
    let mut fleet = cluster("a b c d e");
    fleet.destroy("a", false);
    fleet.run_for(2 * SETTLE)?;
    let terms = fleet.world.led.len();
    fleet.create("a");
    fleet.run_for(TEN_MINUTES / 2)?;
    assert_eq!((fleet.leader(), fleet.world.led.len()), (Some("b"), terms));
    fleet.world.with_cluster(1, |cluster, now| cluster.step_down("requested", true, now));
    fleet.wait_until("b steps down", 4 * SETTLE, |fleet| fleet.leader() != Some("b"))?;
    fleet.wait_until("c does not wait for a", SECOND / 2, |fleet| fleet.leader() == Some("c"))?;
    fleet.reboot("b", 0)?;
    fleet.wait_until("a leads", 2 * TEN_MINUTES, |fleet| fleet.leader() == Some("a") && fleet.tolerates(2))
}

#[test]
fn a_displaced_voter_replaces_a_stopped_voter_even_after_elections_and_restarts() -> CheckResult {
    for (stopped, voters) in [("d", "a b c"), ("a", "b c d")] {
        let mut fleet = after_displacement();
        wait_for_retired(&mut fleet, "b")?;
        fleet.reboot("b", SECOND)?;
        reboot_leader(&mut fleet)?;
        fleet.destroy(stopped, false);
        wait_for_voters(&mut fleet, voters)?;
        wait_for_retired(&mut fleet, stopped)?;
    }
    Ok(())
}

#[test]
fn a_displaced_voter_is_a_spare_after_ten_minutes_despite_elections() -> CheckResult {
    let mut fleet = after_displacement();
    let end = fleet.world.real() + TEN_MINUTES + 4 * SETTLE;
    fleet.run_for(TEN_MINUTES / 2)?;
    reboot_leader(&mut fleet)?;
    fleet.world.run_until(end)?;
    for id in ["d", "b", "a", "c"] {
        fleet.reboot(id, 4 * SETTLE)?;
        assert_eq!(fleet.voters(), "a c d");
        fleet.wait_until("the agent is ready again", SETTLE, |fleet| fleet.is_ready(id))?;
    }
    wait_for_retired(&mut fleet, "")
}

#[test]
fn a_displaced_voter_stays_retired_only_if_it_stops_within_an_hour() -> CheckResult {
    for (runs_for, retired) in [(2, "b"), (7, "")] {
        let mut fleet = after_displacement();
        fleet.run_for(runs_for * TEN_MINUTES)?;
        fleet.destroy("b", false);
        fleet.run_for((7 - runs_for) * TEN_MINUTES)?;
        wait_for_retired(&mut fleet, retired)?;
    }
    Ok(())
}

#[test]
fn a_voter_is_retired_together_with_the_change_that_gives_its_vote_to_a_new_agent() -> CheckResult {
    let mut fleet = old_cluster("a b c", &[]);
    fleet.destroy("c", false);
    fleet.create("d");
    fleet.wait_until("d replaces c", 4 * SETTLE, |fleet| {
        let is_listed_once = |view: &View| ids(&view.voter_set).contains('c') != (ids(&view.retired) == "c");
        assert!(["a", "b"].iter().all(|id| is_listed_once(fleet.view(id))));
        fleet.views().all(|view| ids(&view.voter_set) == "a b d")
    })?;
    reboot_leader(&mut fleet)?;
    wait_for_retired(&mut fleet, "c")
}

#[test]
fn any_leader_that_finishes_a_swap_retires_the_replaced_voter_but_not_a_failed_newcomer() -> CheckResult {
    for (lost, voters, retired) in [("a", "b c d", ""), ("b", "a c d", "b"), ("d", "a b c", "d")] {
        let mut fleet = half_done_swap();
        fleet.destroy(lost, false);
        wait_for_voters(&mut fleet, voters)?;
        fleet.run_for(SETTLE)?;
        wait_for_retired(&mut fleet, retired)?;
    }
    Ok(())
}

#[test]
fn a_voter_that_a_spare_replaced_is_retired_only_by_an_operator() -> CheckResult {
    let mut fleet = old_cluster("a b c", &["d"]);
    fleet.destroy("c", false);
    fleet.run_for(TEN_MINUTES)?;
    wait_for_voters(&mut fleet, "a b d")?;
    reboot_leader(&mut fleet)?;
    wait_for_retired(&mut fleet, "")?;
    force_leave(&mut fleet, "c");
    wait_for_retired(&mut fleet, "c")
}

#[test]
fn a_shrinking_voter_set_retires_only_voters_that_stopped_soon_after_it_grew() -> CheckResult {
    for (delay, retired) in [(SETTLE, "a b"), (2 * TEN_MINUTES, "")] {
        let mut fleet = old_cluster("a b c", &[]);
        join(&mut fleet, "d")?;
        join(&mut fleet, "e")?;
        fleet.run_for(delay)?;
        fleet.destroy("a", false);
        fleet.destroy("b", true);
        fleet.run_for(TEN_MINUTES + 4 * SETTLE)?;
        assert_eq!(fleet.voters(), "c d e");
        wait_for_retired(&mut fleet, retired)?;
    }
    Ok(())
}

#[test]
fn a_removed_voter_or_learner_is_retired_until_it_returns() -> CheckResult {
    for (id, is_forced) in [("c", true), ("d", true), ("c", false), ("d", false)] {
        let mut fleet = old_cluster("a b c", &["d"]);
        let host = fleet.host(id);
        if is_forced {
            fleet.world.power_off(host);
            fleet.run_for(2 * SETTLE)?;
            force_leave(&mut fleet, id);
        } else {
            for _ in 0..10 {
                fleet.world.with_cluster(0, |cluster, now| {
                    cluster.replace_voter(&MemberId::new(id).unwrap(), now).ok();
                });
                fleet.run_for(SECOND / 10)?;
            }
            fleet.world.power_off(host);
        }
        fleet.run_for(2 * SETTLE)?;
        reboot_leader(&mut fleet)?;
        wait_for_retired(&mut fleet, id)?;
        fleet.world.start(host);
        wait_for_retired(&mut fleet, "")?;
    }
    Ok(())
}

#[test]
fn replacements_without_data_report_the_current_voters_and_the_survivor() -> CheckResult {
    let mut fleet = cluster("a b c");
    for (old, new) in [("a", "d"), ("b", "e"), ("c", "f")] {
        fleet.destroy(old, false);
        join(&mut fleet, new)?;
    }
    fleet.run_for(SETTLE)?;
    fleet.destroy("d", false);
    fleet.destroy("e", false);
    fleet.create("g");
    fleet.create("h");
    for _ in 0..2 {
        fleet.wait_until("g finds the survivor", 4 * SETTLE, |fleet| {
            let view = fleet.view("g");
            assert!(["", "d e f"].contains(&ids(&view.voter_set).as_str()));
            view.has_stranded_learners && view.reason.to_string().contains("the data is on f;")
        })?;
        assert!(
            fleet.view("g").reason.to_string().contains("missing: d, e;") && fleet.view("f").no_data_advice.is_none()
        );
        fleet.reboot("g", SECOND)?;
    }
    Ok(())
}
