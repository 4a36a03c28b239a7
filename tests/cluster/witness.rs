//! Two agents and a witness: any one of the three may be lost. Profile `lan`.

use std::time::Duration;

use serde_json::{Value, json};
use test_support::bodies::Cluster;
use test_support::resource::{between, now};
use test_support::{Site, SiteConfig, Task, eventually};

/// `a3` of each site.
const W: usize = 2;

/// Writes the file of a witness, which defines no tasks, and starts it.
fn start_witness(site: &mut Site, number: usize) {
    let more = "role = \"witness\"\n".to_owned();
    site.configure_as(number, &SiteConfig { tasks: Vec::new(), more, ..site.shape.clone() });
    site[number].start();
    site[number].wait_up();
    assert!(site[number].find_guardian().is_none(), "a witness has nothing that a guardian would end");
}

/// `a1` and `a2` are agents, `a3` is a witness; `a1` is the leader and has run every task.
fn found(settle: &'static str, tasks: Vec<Task>) -> Site {
    let mut site = Site::new(3, "lan", settle, tasks);
    for number in [0, 1] {
        site.configure(number);
        site[number].start();
    }
    start_witness(&mut site, W);
    for number in [0, 1] {
        site[number].wait_up();
    }
    site.wait_leader(0, &[0, 1, W]);
    site.wait_all_ran(0);
    site
}

fn wait_ready(site: &Site, number: usize) {
    eventually("it is ready", || site[number].get("/readyz").is_some_and(|answer| answer.status == 200));
}

fn role<'a>(view: &'a Cluster, id: &str) -> &'a str {
    view.members.iter().find(|member| member.id == id).map_or("nobody", |member| member.role.as_str())
}

fn all_vote(view: &Cluster) -> bool {
    view.members.len() == 3 && view.members.iter().all(|member| member.healthy && member.voter)
}

fn text_of(site: &Site, number: usize, words: &[&str]) -> String {
    let output = site.command(number, words);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn two_agents_and_a_witness_survive_the_loss_of_any_one() {
    let mut site = found("3200ms", vec![Task::once("one"), Task::ticking("tick")]);
    site.wait_all_succeeded(0);
    for number in 0..3 {
        site.wait_view(number, "there are three members", |view| view.members.len() == 3);
        let view = site.view(number).unwrap();
        assert_eq!([role(&view, "a1"), role(&view, "a2"), role(&view, "a3")], ["", "", "witness"], "{view:?}");
    }
    // The leader is killed.
    let killed = now();
    site[0].kill();
    site.wait_leader(1, &[1, W]);
    site.wait_all_ran(1);
    let first = site.resource.runs_of("one")[1].first;
    println!(
        "the leader of two and a witness killed: the other one's first run began after {:.3?}",
        between(killed, first)
    );
    site.start(0);
    site.wait_leader(0, &[0, 1, W]);
    // The other agent is killed. The leader stays, and accepts changes.
    let epoch = site.view(0).unwrap().epoch;
    site[1].kill();
    site.wait_view(0, "a2 is down", |view| view.members.iter().any(|m| m.id == "a2" && m.state == "down"));
    assert_eq!(site[0].send("PATCH", "/v1/tasks/one", Some(&json!({"enabled": false}))).unwrap().status, 200);
    assert_eq!(site.view(0).unwrap().epoch, epoch, "it leads on");
    site.start(1);
    site.wait_view(1, "all vote", all_vote);
    wait_ready(&site, 1);
    // The witness is killed.
    site[W].kill();
    site.wait_view(0, "a3 is down", |view| view.members.iter().any(|m| m.id == "a3" && m.state == "down"));
    assert_eq!(site[1].send("PATCH", "/v1/tasks/one", Some(&json!({"enabled": true}))).unwrap().status, 200);
    assert_eq!(site.view(0).unwrap().epoch, epoch, "it leads on");
    start_witness(&mut site, W);
    site.wait_view(0, "all vote", all_vote);
    site.wait_view(W, "the witness follows", |view| view.leader.as_deref() == Some("a1"));
    let log = site[W].log();
    assert!(!log.contains("claiming leadership") && !log.contains("this agent leads"), "{log}");
    site.end();
}

#[test]
fn the_other_agent_recovers_data_that_only_the_witness_has() {
    let mut site = found("3200ms", vec![Task::once("one"), Task::once("two")]);
    site.wait_all_succeeded(0);
    site[1].kill();
    // Only a1 and the witness store these changes. A definition is small, but a plan or a log is a file of its own.
    assert_eq!(site[0].send("PATCH", "/v1/tasks/two", Some(&json!({"enabled": false}))).unwrap().status, 200);
    assert_eq!(site[0].send("POST", "/v1/tasks/one/run", None).unwrap().status, 202);
    let events = |site: &Site, number: usize| {
        let tasks = site[number].tasks().unwrap_or_default();
        tasks.get("one").and_then(|task| task.events.clone()).unwrap_or_default()
    };
    eventually("the run is told", || events(&site, 0).len() == 2);
    let before = events(&site, 0);
    let known: Vec<String> = before.iter().map(|event| event.id.clone()).collect();
    let log = |site: &Site, number: usize, id: &str| {
        site[number].get(&format!("/v1/runs/{id}/log")).map_or_else(String::new, |answer| answer.body)
    };
    eventually("its log is kept", || known.iter().all(|id| !log(&site, 0, id).is_empty()));
    // A log is shown before a majority has it. The writes of one more run come after it.
    assert_eq!(site[0].send("POST", "/v1/tasks/one/run", None).unwrap().status, 202);
    eventually("one more run has ended", || events(&site, 0).len() == 3);
    let logs: Vec<String> = known.iter().map(|id| log(&site, 0, id)).collect();
    site[0].kill_with_guardian();
    site.start(1);
    site.wait_leader(1, &[1, W]);
    eventually("the other agent shows both runs", || {
        let now: Vec<String> = events(&site, 1).into_iter().map(|event| event.id).collect();
        known.iter().all(|id| now.contains(id))
    });
    assert!(!site[1].tasks().unwrap()["two"].enabled, "it was switched off while this agent was away");
    assert_eq!(known.iter().map(|id| log(&site, 1, id)).collect::<Vec<_>>(), logs);
    site.end();
}

#[test]
fn a_second_member_failure_stops_tasks_and_reports_quorum_loss() {
    let mut site = found("3200ms", vec![Task::ticking("tick")]);
    site[W].kill();
    site[0].kill();
    site.wait_view(1, "there is no quorum", |view| view.leader.is_none() && view.reason.contains("no quorum"));
    let view = site.view(1).unwrap();
    assert!(view.reason.contains("1 of 3 voters") && view.reason.contains("missing: a1, a3"), "{}", view.reason);
    let lines = site.resource.lines().len();
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(site.resource.lines().len(), lines, "nothing runs without a majority");
    // With the witness back, quorum is restored.
    start_witness(&mut site, W);
    site.wait_leader(1, &[1, W]);
    site.wait_all_ran(1);
    // Alone, the witness reports what is missing, does not become the leader, and does not claim that there are no
    // tasks.
    site[1].kill_with_guardian();
    site.wait_view(W, "there is no quorum", |view| view.leader.is_none() && view.reason.contains("no quorum"));
    let answer = site[W].get("/v1/status/tasks").unwrap();
    assert!(answer.status == 503 && answer.body.contains("no quorum"), "{answer:?}");
    assert_eq!(site[W].get("/leader").unwrap().status, 503);
    let status = text_of(&site, W, &["status"]);
    assert!(status.contains("witness, this agent"), "{status}");
    site.end();
}

#[test]
fn a_witness_serves_requests_as_a_follower_and_is_labeled_as_a_witness() {
    let mut site = found("3200ms", vec![Task::once("one"), Task::once("two")]);
    site.wait_all_succeeded(0);
    eventually("it knows the leader's tasks", || site[W].tasks().is_some_and(|tasks| tasks.len() == 2));
    assert_eq!(site[W].send("PATCH", "/v1/tasks/two", Some(&json!({"enabled": false}))).unwrap().status, 200);
    assert!(!site[0].tasks().unwrap()["two"].enabled);
    wait_ready(&site, W);
    let member = &site[0].get("/v1/status/cluster").unwrap().json::<Value>()["members"][2];
    assert_eq!((&member["id"], &member["role"], &member["voter"]), (&json!("a3"), &json!("witness"), &json!(true)));
    for number in 0..3 {
        eventually("the witness is listed", || {
            text_of(&site, number, &["members"]).contains("a3  alive  witness  no ")
        });
        assert!(text_of(&site, number, &["status"]).contains("witness"));
    }
    assert!(!text_of(&site, 0, &["status"]).contains("Files"), "it has no files to differ");
    let metrics = |number: usize| site[number].get("/metrics").unwrap().body;
    assert!(metrics(W).contains("quorate_agent_role{role=\"witness\"} 1"));
    assert!(metrics(0).contains("quorate_agent_role{role=\"agent\"} 1"));
    // The witness can reload its own files. A request to it for a step-down makes the other agent the leader.
    assert!(text_of(&site, W, &["reload"]).contains("is not the leader"));
    assert!(text_of(&site, W, &["step-down"]).contains("a2"));
    site.wait_leader(1, &[0, 1, W]);
    assert!(text_of(&site, W, &["step-down"]).contains("a1"));
    site.wait_leader(0, &[0, 1, W]);
    // When the other agent is away, there is no successor.
    site[1].kill();
    for number in [0, W] {
        site.wait_view(number, "a2 is down", |view| view.members.iter().any(|m| m.id == "a2" && m.state == "down"));
    }
    let refused = site.command(0, &["step-down"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && why.contains("no other voter that can become the leader is alive"), "{why}");
    site.start(1);
    for number in [0, W] {
        site.wait_view(number, "all vote", all_vote);
    }
    // The witness leaves for good, if its own view allows that. Two voters remain.
    text_of(&site, W, &["leave", "-auto-approve"]);
    assert_eq!(site[W].wait_end().code(), Some(0));
    site.wait_view(0, "two vote", |view| view.quorum.voters == 2 && view.quorum.held);
    site.end();
}

#[test]
fn an_agent_restarted_as_a_witness_does_not_lead_until_the_role_is_removed() {
    let mut site = Site::new(3, "lan", "3200ms", vec![Task::once("one"), Task::ticking("tick")]);
    site.bootstrap();
    site[0].signal(rustix::process::Signal::TERM);
    site[0].wait_end();
    start_witness(&mut site, 0);
    site.wait_leader(1, &[0, 1, 2]);
    site.wait_view(1, "a1 is a witness that votes", |view| role(view, "a1") == "witness" && all_vote(view));
    // Even after `settle`, leadership does not move to the lowest ID.
    std::thread::sleep(Duration::from_secs(5));
    site.wait_leader(1, &[0, 1, 2]);
    // The vote and the data of a1 keep the others working.
    site[1].kill();
    site.wait_leader(2, &[0, 2]);
    site.wait_all_ran(2);
    site.start(1);
    site.wait_leader(1, &[0, 1, 2]);
    // With two witnesses of three, the last agent that can lead raises an alarm.
    site[2].signal(rustix::process::Signal::TERM);
    site[2].wait_end();
    start_witness(&mut site, 2);
    let alarm = |view: &Cluster| view.alarms.iter().any(|alarm| alarm.contains("without a2 there can be no leader"));
    site.wait_view(1, "there is an alarm", alarm);
    let refused = site.command(1, &["leave", "-auto-approve"]);
    assert!(!refused.status.success(), "{}", String::from_utf8_lossy(&refused.stdout));
    // Both become agents again.
    for number in [0, 2] {
        site[number].signal(rustix::process::Signal::TERM);
        site[number].wait_end();
        site.start(number);
    }
    site.wait_leader(0, &[0, 1, 2]);
    site.wait_all_ran(0);
    site.wait_view(0, "no alarm is left", |view| view.alarms.is_empty() && all_vote(view));
    site.end();
}

#[test]
fn a_joining_witness_becomes_the_third_voter_and_a_witness_only_bootstrap_is_reported() {
    let mut site = Site::new(2, "lan", "3200ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let witness = site.add();
    start_witness(&mut site, witness);
    for number in [0, 1, witness] {
        site.wait_view(number, "the witness votes", all_vote);
    }
    site[0].kill();
    site.wait_leader(1, &[1, witness]);
    site.wait_all_ran(1);
    site.end();

    let mut nobody = Site::new(2, "lan", "3200ms", Vec::new());
    for number in [0, 1] {
        start_witness(&mut nobody, number);
    }
    for number in [0, 1] {
        nobody.wait_view(number, "all founders are witnesses", |view| {
            view.reason.contains("all 2 initial voters are witnesses (a1, a2)") && view.leader.is_none()
        });
    }
    // One agent without the role is enough.
    nobody[0].kill();
    nobody.start(0);
    nobody.wait_leader(0, &[0, 1]);
    nobody.end();
}

#[test]
fn repeated_leader_kills_fail_over_with_the_witness_vote() {
    let mut site = found("1h", vec![Task::ticking("tick")]);
    // First the guardian reports the death of the agent. Then it is killed too, as when a machine loses power.
    for (what, rounds, with_guardian) in [("agent", 20, false), ("agent and guardian", 6, true)] {
        let mut gaps: Vec<Duration> = (0..rounds).map(|round| take_over(&mut site, round % 2, with_guardian)).collect();
        gaps.sort();
        println!("{rounds} kills of the leader ({what}), two agents and a witness: worst {:.3?}", gaps[rounds - 1]);
    }
    site.end();
}

/// [`Site::take_over`], after which the agent that was killed takes part again.
fn take_over(site: &mut Site, leader: usize, with_guardian: bool) -> Duration {
    let next = 1 - leader;
    let gap = site.take_over(leader, &[W], with_guardian);
    site.wait_view(next, "all are alive", all_vote);
    eventually("the agent that came back takes part", || {
        site[leader].api_client().get("/readyz").is_some_and(|answer| answer.status == 200)
    });
    gap
}
