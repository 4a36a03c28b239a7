//! A scheduled command ends with status 0 after SIGINT, and its agent cannot store that. Clusters have the profile `lan`, with a key.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;
use test_support::{Sandbox, Site, eventually, new_key};

use crate::interrupted::runs;

const EVERY_SECOND: &str = "grace = \"10m\"\n condition \"schedule\" { cron = \"* * * * * * *\" }";
const YEARLY: &str = "grace = \"10m\"\n condition \"schedule\" { cron = \"0 0 1 1 * 2090\" }";

/// The task `backup` with these options. Its first run waits for SIGINT, and then for the file `gate`.
fn backup(dir: &Path, options: &str) -> String {
    let script = format!(
        "cd {}; trap 'touch stopping; until [ -e gate ]; do sleep 0.02; done; exit 0' INT; \
         echo $QUORATE_SCHEDULED_TIME >>ticks; [ $(wc -l <ticks) = 1 ] || exit 0; while :; do sleep 0.05; done",
        dir.display()
    );
    format!("task {{\n name = \"backup\"\n command = [\"sh\", \"-c\", {script:?}]\n {options}\n}}\n")
}

/// Three agents with that task.
fn site(options: &str) -> Site {
    site_with("1h", options)
}

fn site_with(settle: &'static str, options: &str) -> Site {
    let mut site = Site::new(3, "lan", settle, Vec::new());
    site.shape.key = Some(new_key());
    if options.contains("run_on") {
        site.shape.in_cluster = String::from("executors = \"members\"");
    }
    site.shape.more = backup(site.path(), options);
    site.bootstrap();
    site
}

/// The scheduled time of each run so far.
fn ticks(site: &Site) -> Vec<String> {
    fs::read_to_string(site.path().join("ticks")).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Lets the first run end, and returns its event.
fn finish_first_run(site: &Site) -> Value {
    fs::write(site.path().join("gate"), "").unwrap();
    let mut first = Value::Null;
    eventually("the first run has its event", || {
        first = runs(site, 2, "backup").pop().unwrap_or_default();
        first["outcome"].is_string()
    });
    first
}

#[track_caller]
fn assert_succeeds(site: &Site) {
    let first = finish_first_run(site);
    assert_eq!((first["outcome"].as_str(), first["exit_code"].as_i64()), (Some("success"), Some(0)), "{first}");
}

#[track_caller]
fn assert_later_ticks_run(site: Site) {
    eventually("later ticks run", || ticks(&site).len() > 2);
    assert!(ticks(&site).is_sorted_by(|one, next| one < next), "a tick was repeated: {:?}", ticks(&site));
    site.end();
}

#[test]
fn a_scheduled_run_is_not_repeated_after_its_leader_or_executor_is_killed() {
    for (executor, run_on) in [(0, ""), (1, "run_on { ids = [\"a2\"] }")] {
        let mut site = site(&format!("{EVERY_SECOND}\n {run_on}"));
        eventually("the first run has begun", || ticks(&site).len() == 1);
        site[executor].kill();
        assert_succeeds(&site);
        site.start(executor);
        assert_later_ticks_run(site);
    }
}

#[test]
fn a_scheduled_run_is_not_repeated_when_its_leader_or_executor_hangs() {
    for (executor, run_on) in [(0, ""), (1, "run_on { ids = [\"a2\"] }")] {
        let site = site(&format!("{EVERY_SECOND}\n {run_on}"));
        eventually("the first run has begun", || ticks(&site).len() == 1);
        site[executor].signal(Signal::STOP);
        assert_succeeds(&site);
        site[executor].signal(Signal::CONT);
        assert_later_ticks_run(site);
    }
}

#[test]
fn a_scheduled_run_is_not_repeated_after_an_agent_restart() {
    // After a slow restart, a3 may win the election. It must then transfer leadership.
    let mut site = site_with("3200ms", EVERY_SECOND);
    eventually("the first run has begun", || ticks(&site).len() == 1);
    site[1].kill();
    site[0].kill();
    site.start(0);
    eventually("the lowest id leads again", || site[0].leads());
    assert_succeeds(&site);
    assert_later_ticks_run(site);
}

#[test]
fn a_single_agent_records_a_run_that_succeeds_before_or_after_its_restart() {
    for ends_before in [true, false] {
        let sandbox = Sandbox::new();
        let (config, ticks) = (backup(&sandbox.path(""), YEARLY), sandbox.path("ticks"));
        let killed = sandbox.start(&config);
        killed.wait_leading();
        assert_eq!(killed.post("/v1/tasks/backup/run", "").0, 202);
        eventually("the run has begun", || fs::read(&ticks).is_ok_and(|text| !text.is_empty()));
        let guardian = killed.find_guardian().unwrap();
        killed.kill();
        if ends_before {
            sandbox.file("gate", "");
            eventually("the guardian has ended", || !guardian.is_alive());
        }
        let agent = sandbox.start(&config);
        agent.wait_leading();
        sandbox.file("gate", "");
        assert_eq!(agent.event("backup")["success"], true);
        let task = &agent.json("/v1/cluster/tasks")["tasks"][0];
        assert_eq!((task["activity"]["state"].as_str(), agent.events("backup").len()), (Some("idle"), 1), "{task}");
    }
}

#[test]
fn a_requested_run_that_succeeds_after_failover_is_not_repeated() {
    let site = site(YEARLY);
    assert!(site.command(0, &["task", "run", "backup"]).status.success());
    eventually("the first run has begun", || ticks(&site).len() == 1);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert_succeeds(&site);
    // The event and the next run would be decided together. The list of runs has the event before the task has.
    let mut task = Value::Null;
    eventually("the task shows the event", || {
        task = site[2].get("/v1/cluster/tasks").unwrap().json::<Value>()["tasks"][0].clone();
        task["events"][0].is_object()
    });
    assert_eq!((task["activity"]["state"].as_str(), runs(&site, 2, "backup").len()), (Some("idle"), 1), "{task}");
    assert!(task["events"][0]["asked_by"].is_string(), "{task}");
    site.end();
}

#[test]
fn a_timed_out_run_is_not_recorded_as_a_success() {
    let site = site(&format!("{YEARLY}\n timeout = \"5s\""));
    assert!(site.command(0, &["task", "run", "backup"]).status.success());
    eventually("it has timed out", || site.path().join("stopping").exists());
    // This request passes the agent's loop after the timeout has.
    assert!(site.command(0, &["task", "run", "backup"]).status.success());
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert_eq!(finish_first_run(&site)["outcome"], "interrupted");
    site.end();
}
