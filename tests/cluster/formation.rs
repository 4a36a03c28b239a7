//! How agents find each other. Profile `calm`.

use std::time::Duration;

use test_support::{Site, Task, eventually};

#[test]
fn agents_started_together_agree_on_the_lowest_id_under_epoch_1() {
    let mut site = site();
    let took = site.bootstrap();
    println!("three agents started together: the first leads and all know after {took:.2?}");
    agree(site);
}

#[test]
fn new_agents_with_the_same_id_report_it_until_one_is_renamed() {
    let mut site = site();
    site[2].id = "a2".to_owned();
    site.start_all();
    for number in 0..3 {
        site.wait_view(number, "the duplicate is reported instead of the seed list", |view| {
            view.alarms.iter().any(|alarm| alarm.contains("use the same ID, a2"))
                && view.reason.contains("a2 is a duplicate ID")
                && !view.reason.contains("`join`")
        });
    }
    assert!(String::from_utf8_lossy(&site.command(0, &["status"]).stdout).contains("use the same ID, a2"));

    site[2].kill();
    std::fs::remove_dir_all(site[2].dir.join("data")).unwrap();
    site[2].id = "a3".to_owned();
    site.start(2);
    for number in 0..3 {
        site.wait_view(number, "the alarm clears", |view| view.alarms.iter().all(|alarm| !alarm.contains("same ID")));
    }
    agree(site);
}

#[test]
fn agents_started_one_by_one_from_the_highest_find_a_seed_given_by_host_name() {
    let mut site = site();
    site.join[0] = format!("localhost:{}", site[0].gossip.port());
    for number in [2, 1, 0] {
        site.start(number);
        if number > 0 {
            let view = site.view(number).unwrap();
            assert_eq!(
                (view.leader.as_deref(), view.quorum.held),
                (None, false),
                "nobody leads before all founders are here"
            );
            std::thread::sleep(Duration::from_millis(400));
        }
    }
    agree(site);
}

#[test]
fn an_agent_with_unreachable_seeds_waits_and_reports_not_ready() {
    let mut site = site();
    site.start(1);
    // This is longer than the first back-off, so that the agent has to try again.
    std::thread::sleep(Duration::from_secs(2));
    let view = site.view(1).unwrap();
    assert_eq!((view.leader.as_deref(), view.epoch), (None, 0));
    assert!(!view.reason.is_empty(), "{view:?}");
    let answer = site[1].get("/readyz").unwrap();
    assert_eq!(answer.status, 503);
    let reasons = answer.json::<serde_json::Value>()["reasons"].clone();
    let failed: Vec<&str> = reasons.as_array().unwrap().iter().map(|it| it["check"].as_str().unwrap()).collect();
    assert_eq!(failed, ["majority", "leader"], "{reasons}");
    assert_eq!(site[1].get("/livez").unwrap().status, 200);
    println!("a founder alone: {}", answer.body);
    site.start(0);
    site.start(2);
    agree(site);
}

#[test]
fn a_single_agent_with_existing_data_scales_to_a_cluster_of_three() {
    let mut site = site();
    run_alone(&mut site, 0);
    site.start_all();
    site.wait_leader(0, &[0, 1, 2]);
    for number in 0..3 {
        site.wait_view(number, "all three vote", |view| {
            view.members.len() == 3 && view.members.iter().all(|m| m.voter)
        });
    }
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    site.end();
}

#[test]
fn joining_standalone_agents_with_existing_data_raises_an_alarm_with_the_fix() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    run_alone(&mut site, 0);
    run_alone(&mut site, 1);
    site.start(0);
    site.start(1);
    for number in [0, 1] {
        let words = "were started with data of different clusters";
        eventually("it is not ready and says why", || {
            site[number].get("/readyz").is_some_and(|answer| answer.status == 503 && answer.body.contains(words))
        });
        let status = String::from_utf8(site.command(number, &["status"]).stdout).unwrap();
        assert!(status.contains("ALARM") && status.contains("delete its data directory"), "{status}");
        site[number].wait_log("belongs to another cluster of the same name");
    }
    site[1].kill();
    std::fs::remove_dir_all(site[1].data()).unwrap();
    site.start(1);
    site.start(2);
    site.wait_view(0, "all three vote", |view| view.members.iter().filter(|m| m.voter).count() == 3);
    eventually("it is ready", || site[0].get("/readyz").is_some_and(|answer| answer.status == 200));
    site.end();
}

/// Runs a standalone agent until it is the leader, then stops it.
fn run_alone(site: &mut Site, number: usize) {
    site.configure(number);
    let whole = std::fs::read_to_string(site[number].config()).unwrap();
    let (head, rest) = whole.split_once("high_availability {").unwrap();
    let (_, tasks) = rest.split_once("\n}\n").unwrap();
    std::fs::write(site[number].config(), format!("{head}{tasks}")).unwrap();
    site[number].start();
    site[number].wait_up();
    eventually("the single agent leads", || site[number].leads());
    site[number].signal(rustix::process::Signal::TERM);
    assert!(site[number].wait_end().success());
}

fn site() -> Site {
    Site::new(3, "calm", "5400ms", vec![Task::once("once"), Task::ticking("tick")])
}

fn agree(site: Site) {
    site.wait_leader(0, &[0, 1, 2]);
    for number in 0..3 {
        site.wait_view(number, "all three vote and are alive", |view| {
            let fine = |m: &test_support::bodies::Member| m.voter && m.state == "alive" && m.leader == (m.id == "a1");
            view.members.len() == 3 && view.members.iter().all(fine) && view.quorum.voters == 3 && view.quorum.held
        });
        assert_eq!(site.view(number).unwrap().epoch, 1);
        assert_eq!(site[number].leads(), number == 0);
        eventually("every agent is ready", || site[number].get("/readyz").is_some_and(|answer| answer.status == 200));
    }
    for number in 0..3 {
        let all = site[number].get("/readyz?verbose").unwrap().json::<serde_json::Value>();
        let checks = all["checks"].as_array().unwrap();
        let names: Vec<&str> = checks.iter().map(|it| it["check"].as_str().unwrap()).collect();
        assert_eq!(names, ["majority", "leader", "caught-up", "vote", "disk", "stopping", "eligible"], "{all}");
        assert!(checks.iter().all(|it| it["passed"] == true), "{all}");
    }
    site.wait_all_ran(0);
    let ids: Vec<_> = site.resource.runs().into_iter().map(|run| (run.agent, run.epoch)).collect();
    assert!(ids.iter().all(|run| *run == ("a1".to_owned(), 1)), "{ids:?}");
    site.end();
}
