//! The warnings about configuration that is not in effect. None of them changes the cluster's health.

use std::fs;

use test_support::{Site, eventually, stderr, stdout};

use super::{hang_up, reload, start, three_agents, wait_for_problems, wait_until_healthy};

#[test]
fn a_failed_reload_is_reported_until_a_reload_succeeds_or_the_agent_restarts() {
    let mut site = start(three_agents(), [""; 3]);
    for number in 0..3 {
        hang_up(&site, number, r#"task { name = "payroll" comand = ["true"] }"#);
    }
    let problems = wait_for_problems(&site, 1, &["a1 reload-failed", "a2 reload-failed", "a3 reload-failed"]);
    assert!(!format!("{problems:?}").contains("payroll"), "{problems:?}");
    let command: Vec<&str> = problems[0]["command"].as_str().unwrap().split(' ').collect();
    let check = test_support::quorate(&command[1..]).output().unwrap();
    assert!((stdout(&check) + &stderr(&check)).contains("comand"), "{command:?}: {check:?}");
    assert!(stdout(&site.command(2, &["status"])).contains("failed to reload"));
    assert_eq!(gauges(&site, 1), [true, false]);
    wait_until_healthy(&site, &[0, 1, 2]);

    hang_up(&site, 0, "");
    hang_up(&site, 1, "");
    wait_for_problems(&site, 1, &["a3 reload-failed"]);
    assert_eq!(gauges(&site, 1), [false, false]);
    assert!(site[2].stop().success());
    site.start(2);
    wait_for_problems(&site, 1, &[]);
    site.end();
}

#[test]
fn a_staged_setting_is_reported_until_a_restart_or_a_reload_that_reverts_it() {
    let [loaded, staged] = ["1", "2"].map(|address| format!(r#"terraform_provider "fw" {{ address = "{address}" }}"#));
    let mut site = start(three_agents(), [&loaded; 3]);
    hang_up(&site, 1, &staged);
    hang_up(&site, 2, &format!("{loaded} access {{ default = \"read\" }}"));
    let problems = wait_for_problems(&site, 0, &["a2 restart-pending", "a3 restart-pending"]);
    for (agent, key) in [("a2", "terraform_provider"), ("a3", "access")] {
        let problem = problems.iter().find(|problem| problem["subject"]["name"] == agent).unwrap();
        assert!(problem["text"].as_str().unwrap().contains(key), "{problem}");
    }
    assert_eq!([gauges(&site, 0), gauges(&site, 1)], [[false, false], [false, true]]);
    wait_until_healthy(&site, &[0, 1, 2]);

    hang_up(&site, 2, &loaded);
    assert!(site[1].stop().success());
    site[1].start();
    wait_for_problems(&site, 0, &[]);
    site.end();
}

#[test]
fn a_window_that_differs_from_the_leaders_is_reported() {
    let [short, long] = ["1h", "6h"]
        .map(|length| format!(r#"window "freeze" {{ cron = "0 0 * * *" duration = "{length}" timezone = "UTC" }}"#));
    let site = start(three_agents(), [&short; 3]);
    reload(&site, 0, &long);
    let problems = wait_for_problems(&site, 2, &["a2 blocks-differ", "a3 blocks-differ"]);
    assert!(problems[0]["text"].as_str().unwrap().contains(r#"window "freeze""#), "{problems:?}");
    wait_until_healthy(&site, &[0, 1, 2]);
    reload(&site, 1, &long);
    reload(&site, 2, &long.replace("6h", "360m"));
    wait_for_problems(&site, 2, &[]);
    site.end();
}

#[test]
fn a_voter_without_the_target_of_a_deployed_task_is_reported_and_not_elected() {
    let target = r#"target "edge" {}"#;
    let site = start(three_agents(), [target, "", target]);
    let file = site.path().join("lb.hcl");
    fs::write(&file, r#"task { name = "lb" command = ["true"] targets = ["edge"] }"#).unwrap();
    let deployment = site.command(0, &["task", "deploy", "-auto-approve", "-task-file", file.to_str().unwrap()]);
    assert!(deployment.status.success(), "{deployment:?}");
    let problems = wait_for_problems(&site, 0, &["a2 blocks-missing"]);
    assert!(problems[0]["text"].as_str().unwrap().contains(r#"target "edge""#), "{problems:?}");
    site[0].wait_log("member marked ineligible");
    wait_until_healthy(&site, &[0, 1, 2]);
    assert!(site[0].get("/metrics").unwrap().body.contains("\nquorate_differing_agents 0"));

    site[0].kill();
    site.wait_leader(2, &[1, 2]);
    assert!(!site[1].log().contains("this agent leads"));
    assert!(site.command(2, &["task", "retry", "-wait", "lb"]).status.success());
    reload(&site, 1, target);
    eventually("the lowest ID leads once it has the target", || {
        site.view(1).is_some_and(|view| view.leader.as_deref() == Some("a2"))
    });
    site.end();
}

/// Returns whether an agent's gauges for a failed reload and a pending restart are set.
fn gauges(site: &Site, number: usize) -> [bool; 2] {
    let metrics = site[number].get("/metrics").unwrap().body;
    ["reload_failed", "restart_pending"].map(|name| {
        let value = metrics.lines().find_map(|line| line.strip_prefix(&format!("quorate_config_{name} ")));
        value.unwrap() == "1"
    })
}
