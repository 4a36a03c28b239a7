//! Each of the three is lost in turn, and comes back. Profile `lan`.

use std::time::Duration;

use crate::{LONG, found, lines_after_runs, switch, tasks, wait_names, wait_switched};
use serde_json::json;
use test_support::{Consul, Site, Task, eventually};

#[test]
fn two_agents_and_a_consul_witness_tolerate_any_single_failure() {
    let mut consul = Consul::on_disk(&json!({}), None);
    let mut site = Site::new(2, "lan", "3200ms", tasks());
    found(&mut site, &consul);
    let epoch = site.view(0).unwrap().epoch;

    // The follower's machine dies. The leader continues in the same epoch, and its later writes survive.
    site[1].kill_with_guardian();
    wait_names(&site, 0, &["a1"]);
    switch(&site, 0, false);
    assert_eq!(site.view(0).unwrap().epoch, epoch, "it leads on");
    site.start(1);
    wait_names(&site, 0, &["a1", "a2"]);
    assert_eq!(site.view(0).unwrap().epoch, epoch, "it leads on");

    // The leader's machine dies.
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1]);
    wait_switched(&site, 1, false);
    switch(&site, 1, true);
    site.start(0);
    site.wait_leader(0, &[0, 1]);
    wait_switched(&site, 0, true);
    wait_names(&site, 0, &["a1", "a2"]);

    // Consul dies. The leader stays, but there is an alarm.
    let epoch = site.view(0).unwrap().epoch;
    consul.stop();
    for number in [0, 1] {
        site.wait_view(number, "there is an alarm", |view| {
            view.alarms.iter().any(|it| it.contains("is not responding"))
        });
    }
    switch(&site, 0, false);
    let view = site.view(0).unwrap();
    assert_eq!((view.epoch, view.leader.as_deref()), (epoch, Some("a1")), "it leads on");

    // A second loss stops the tasks until one of the two is back.
    site[0].kill_with_guardian();
    site.wait_view(1, "nobody can lead", |view| view.leader.is_none() && view.reason.contains("the Consul witness"));
    let lines = lines_after_runs(&site);
    std::thread::sleep(LONG);
    assert_eq!(site.resource.lines().len(), lines, "nothing runs");
    consul.restart();
    site.wait_leader(1, &[1]);
    wait_switched(&site, 1, false);
    site.wait_view(1, "no alarm is left", |view| view.alarms.is_empty());
    site.end();
}

#[test]
fn both_agents_are_replaced_with_new_ids_and_a_lower_id_displaces_no_healthy_voter() {
    let consul = Consul::on_disk(&json!({}), None);
    let mut site = Site::new(2, "lan", "3200ms", tasks());
    found(&mut site, &consul);
    switch(&site, 0, false);
    let join = |site: &mut Site, id| {
        let number = site.add_as(id, id);
        site.start(number);
        assert!(site.command(number, &["ready", "-wait", "2m"]).status.success());
        number
    };
    site[0].kill_with_guardian();
    join(&mut site, "b1");
    let lowest = join(&mut site, "a0");
    assert!(!site.view(1).unwrap().members[0].voter);
    site[1].kill_with_guardian();
    site.wait_leader(lowest, &[2]);
    wait_names(&site, lowest, &["a0", "b1"]);
    wait_switched(&site, lowest, false);
    site.end();
}

#[test]
fn an_agent_that_missed_writes_cannot_lead_until_its_peer_returns() {
    let consul = Consul::on_disk(&json!({}), None);
    let mut site = Site::new(2, "lan", "3200ms", tasks());
    found(&mut site, &consul);
    site[1].kill_with_guardian();
    wait_names(&site, 0, &["a1"]);
    switch(&site, 0, false);
    site[0].kill_with_guardian();
    site.start(1);
    site.wait_view(1, "only a1 may lead", |view| {
        view.reason.contains("lists a1, which may have newer data than this agent")
    });
    std::thread::sleep(LONG);
    assert_eq!(site.view(1).unwrap().leader, None);
    site.start(0);
    site.wait_leader(0, &[0, 1]);
    wait_switched(&site, 0, false);
    wait_names(&site, 0, &["a1", "a2"]);
    site.end();
}

#[test]
fn repeated_leader_failures_fail_over_with_the_consul_witness_vote() {
    let consul = Consul::on_disk(&json!({}), None);
    let mut site = Site::new(2, "lan", "1h", vec![Task::ticking("tick")]);
    found(&mut site, &consul);
    // First with the guardian, as when a machine loses power. Then without it, so that it tells the other agent.
    for (what, with_guardian) in [("machine", true), ("process", false)] {
        let mut gaps: Vec<Duration> = (0..10).map(|round| take_over(&mut site, round % 2, with_guardian)).collect();
        gaps.sort();
        println!("10 leaders lost ({what}), two agents and Consul: median {:.3?}, worst {:.3?}", gaps[5], gaps[9]);
    }
    site.end();
}

/// [`Site::take_over`], after which the agent that was killed takes part again.
fn take_over(site: &mut Site, leader: usize, with_guardian: bool) -> Duration {
    let next = 1 - leader;
    let gap = site.take_over(leader, &[], with_guardian);
    wait_names(site, next, &["a1", "a2"]);
    eventually("the agent that came back takes part", || {
        site[leader].api_client().get("/readyz").is_some_and(|answer| answer.status == 200)
    });
    gap
}
