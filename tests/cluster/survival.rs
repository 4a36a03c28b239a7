//! Losing more than one agent. Profile `calm`.

use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Mode, Site, Task, eventually};

#[test]
fn a_leader_steps_down_and_reports_quorum_loss_then_resumes_when_quorum_returns() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one"), Task::ticking("tick")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    site[1].kill();
    site[2].kill();
    let stopped = eventually("the survivor stops leading", || !site[0].leads());
    println!("loss of two of three: the survivor stopped leading after {stopped:.2?}");
    site.wait_view(0, "there is no quorum", |view| view.leader.is_none() && view.reason.contains("no quorum"));
    let view = site.view(0).unwrap();
    assert_eq!((view.quorum.voters, view.quorum.needed, view.quorum.held), (3, 2, false));
    println!("it says: {}", view.reason);
    let answer = site[0].send("POST", "/v1/tasks/one/run", None).unwrap();
    assert_eq!(answer.status, 503);
    assert!(answer.retry_after.is_some_and(|after| after.parse::<u32>().is_ok_and(|after| after > 0)));
    assert!(answer.body.contains("no quorum"), "{}", answer.body);
    tells_what_it_knew(&site, 0);
    let ready = site[0].get("/readyz").unwrap();
    assert_eq!((ready.status, site[0].get("/livez").unwrap().status), (503, 200));
    let reasons = ready.json::<Value>()["reasons"].clone();
    let failed: Vec<&str> = reasons.as_array().unwrap().iter().map(|it| it["check"].as_str().unwrap()).collect();
    assert_eq!(failed, ["majority", "leader"], "{reasons}");
    assert_eq!(site[0].get("/leader").unwrap().status, 503);
    // The schedule of `tick` has an entry every second.
    let lines = site.resource.lines().len();
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(site.resource.lines().len(), lines, "nothing runs without a majority");
    let epoch = view.epoch;
    site.start(2);
    site.wait_leader(0, &[0, 2]);
    // The other task has run, and its inputs have not changed.
    eventually("the schedule goes on", || site.resource.runs_of("tick").iter().any(|run| run.epoch > epoch));
    assert!(site.view(0).unwrap().epoch > epoch);
    site.end();
}

#[test]
fn a_voter_missing_after_a_full_cluster_restart_is_shown_as_down() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    (0..3).for_each(|number| site[number].kill());
    site.start(1);
    site.start(2);
    site.wait_leader(1, &[1, 2]);
    for number in [1, 2] {
        site.wait_view(number, "a1 is down", |view| {
            view.members.iter().any(|m| m.id == "a1" && m.state == "down" && m.voter) && view.quorum.alive == 2
        });
        let metrics = site[number].get("/metrics").unwrap().body;
        assert!(metrics.contains("quorate_members{state=\"down\"} 1"), "{metrics}");
        let table = site.command(number, &["members"]);
        let table = String::from_utf8_lossy(&table.stdout).into_owned();
        assert!(table.lines().any(|line| line.contains("a1") && line.contains("down")), "{table}");
    }
    // An agent that learns of the leader later reports the same election time and reason as the leader.
    let account = |site: &Site, number: usize| {
        let details = site[number].get("/v1/cluster")?.json::<Value>()["details"].clone();
        Some((details["leader_since"].as_str()?.to_owned(), details["leader_why"].as_str()?.to_owned()))
    };
    site[2].kill();
    site.start(2);
    eventually("both tell the same", || {
        let told = account(&site, 1);
        told.is_some() && told == account(&site, 2)
    });
    site.end();
}

/// Checks that a survivor shows its last known tasks, and since when they have been stale.
fn tells_what_it_knew(site: &Site, number: usize) {
    let answer = site[number].get("/v1/status/tasks?include=events").unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    let since = answer.stale_since.clone().expect("a header that says since when");
    assert!(since.parse::<jiff::Timestamp>().is_ok(), "{since}");
    let tasks = answer.json::<Value>();
    assert_eq!((&tasks["one"]["status"], &tasks["one"]["events"][0]["success"]), (&json!("successful"), &json!(true)));
    let counts = site[number].get("/v1/status").unwrap();
    assert_eq!(counts.json::<Value>()["task_summary"]["enabled"]["true"], 2);
    let defined = site[number].get("/v1/tasks/one").unwrap();
    assert!(defined.status == 200 && defined.stale_since.is_some() && defined.body.contains("\"one\""), "{defined:?}");
    assert_eq!(site[number].get("/v1/tasks/none").unwrap().status, 404);
    let output = site.command(number, &["status"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("cached on ") && text.contains("one "), "{text}");
    let output = site.command(number, &["task", "show", "one"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("cached on ") && text.contains("success"), "{text}");
}

#[test]
fn a_follower_without_quorum_serves_stale_reads_even_after_a_restart() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one"), Task::long("long")]);
    site.bootstrap();
    eventually("the first run is told", || site[2].tasks().is_some_and(|tasks| tasks["one"].status == "successful"));
    // Without a2, a result is shown only when a3 has it.
    site[1].kill();
    assert_eq!(site[2].send("POST", "/v1/tasks/one/run", None).unwrap().status, 202);
    eventually("the second run is told", || site[0].events("one").len() == 2);
    site[0].kill();
    site.wait_view(2, "nobody leads", |view| view.leader.is_none() && view.reason.contains("no quorum"));
    let now = jiff::Timestamp::now();
    tells_what_it_knew(&site, 2);
    let tasks = site[2].get("/v1/cluster/tasks").unwrap().json::<Value>();
    assert!(tasks["tasks"][1]["activity"]["why"].as_str().unwrap().starts_with("there is no leader"), "{tasks}");
    // A restarted agent has seen no leader. Its response is as stale as its latest data.
    site[2].kill();
    site.start(2);
    tells_what_it_knew(&site, 2);
    let since = site[2].get("/v1/status").unwrap().stale_since.unwrap();
    assert!(since.parse::<jiff::Timestamp>().unwrap() <= now, "{since}");
    // With a leader, the response is not marked as stale.
    site.start(1);
    // a3 has waited long enough to claim leadership too.
    eventually("one of them leads", || site[1].leads() || site[2].leads());
    site.wait_leader(if site[1].leads() { 1 } else { 2 }, &[1, 2]);
    assert_eq!(site[2].get("/v1/status").unwrap().stale_since, None);
    site.end();
}

#[test]
fn a_cluster_resumes_without_bootstrapping_after_all_agents_are_killed() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let before = site.view(2).unwrap().epoch;
    for number in 0..3 {
        site[number].wait_log("cluster bootstrapped");
    }
    for number in 0..3 {
        site[number].kill();
    }
    let took = site.bootstrap();
    println!("all killed and started again: the first leads after {took:.2?}");
    let view = site.view(2).unwrap();
    assert!(view.epoch > before, "{view:?}");
    for number in 0..3 {
        let formed = site[number].log().matches("cluster bootstrapped").count();
        assert_eq!(formed, 1, "a cluster is founded once");
        site.wait_view(number, "all three vote", |view| view.members.iter().filter(|m| m.voter).count() == 3);
    }
    site.end();
}

#[test]
fn in_alive_mode_the_last_agent_leads_until_the_lowest_id_rejoins() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.shape.mode = Mode::Alive;
    site.bootstrap();
    site[2].wait_log("no quorum is required");
    site[0].kill();
    site[1].kill();
    let took = site.wait_leader(2, &[2]);
    site.wait_all_ran(2);
    println!("mode alive, two of three killed: the last one leads after {took:.2?}");
    let view = site.view(2).unwrap();
    assert_eq!((view.quorum.mode.as_str(), view.quorum.needed, view.quorum.held), ("alive", 1, true));
    site.start(0);
    site.start(1);
    let took = site.wait_leader(0, &[0, 1, 2]);
    site.wait_all_ran(0);
    println!("mode alive, healed: the lowest leads again after {took:.2?}");
    site.end();
}

/// A new leader in this mode merges no other agent's data, so a rolling restart relies on readiness alone.
#[test]
fn in_alive_mode_a_restarted_follower_is_ready_only_with_the_changes_that_it_missed() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.mode = Mode::Alive;
    site.bootstrap();
    let create = |site: &Site, name: &str| {
        let task = json!({"name": name, "command": ["true"], "condition": {"schedule": {"cron": "0 0 1 1 * 2099"}}});
        assert_eq!(site[0].send("POST", "/v1/tasks", Some(&json!({"task": task}))).unwrap().status, 201);
    };
    // With the keys that these tasks leave behind, a follower waits for a lease renewal before it catches up.
    for number in 0..40 {
        create(&site, &format!("t{number}"));
        assert_eq!(site[0].send("DELETE", &format!("/v1/tasks/t{number}"), None).unwrap().status, 202);
    }
    site[1].stop();
    create(&site, "missed");
    site.start(1);
    eventually("a2 is ready", || site[1].get("/readyz").is_some_and(|response| response.status == 200));
    site[0].stop();
    site.wait_leader(1, &[1, 2]);
    assert_eq!(site[1].get("/v1/tasks/missed").unwrap().status, 200);
    site.end();
}
