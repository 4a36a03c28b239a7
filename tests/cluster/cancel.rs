//! Runs that are canceled around a failover, and agents that stop during a run. Profile `calm`.

use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{Site, Task, eventually};

/// Waits until an agent's run has spawned its grandchild, which makes it slow to stop.
fn wait_slow_to_stop(site: &Site, agent: &str) {
    eventually("the run has its grandchild", || {
        site.resource.lines().iter().any(|line| line.agent == agent && line.what == "orphan")
    });
}

fn slow_to_stop(name: &'static str, grace: &'static str) -> Task {
    Task { slow_to_stop: true, grace, ..Task::long(name) }
}

/// Waits until this agent reports the latest run as canceled. Returns the error.
fn cancelled(site: &Site, number: usize, task: &str) -> String {
    let mut error = String::new();
    eventually(&format!("{} tells that the run of {task} was cancelled", site[number].id), || {
        let Some(tasks) = site[number].tasks() else { return false };
        let event = tasks[task].events.iter().flatten().next().cloned();
        error = event.and_then(|event| event.error).map_or_default(|error| error.message);
        error.starts_with("canceled by ")
    });
    error
}

#[test]
fn a_run_is_cancelled_through_a_follower() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::long("long"), Task::once("one")]);
    site.bootstrap();
    let answer = site[2].send("POST", "/v1/tasks/long/cancel", None).unwrap();
    assert_eq!(answer.status, 202, "{}", answer.body);
    let body = answer.json::<Value>();
    assert_eq!(body["queued"], Value::Null);
    assert!(body["run"]["cancelled_by"].as_str().unwrap().ends_with("through a3"), "{body}");
    let error = cancelled(&site, 1, "long");
    assert!(error.contains("127.0.0.1:") && error.ends_with("through a3"), "{error}");
    let runs = site.resource.runs_of("long");
    assert!(runs.len() == 1 && runs[0].interrupted, "{runs:?}");
    assert_eq!(json!(runs[0].id), body["run"]["id"]);
    eventually("there is nothing left to cancel", || {
        site[1].send("POST", "/v1/tasks/long/cancel", None).is_some_and(|answer| answer.status == 409)
    });
    // The task runs again on request, and the command waits for the end.
    assert_eq!(site[1].send("POST", "/v1/tasks/long/run", None).unwrap().status, 202);
    eventually("it runs again", || site.resource.runs_of("long").len() == 2);
    let output = site.command(1, &["task", "cancel", "long"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("'long' cancel complete! The run ended: canceled by"), "{text}");
    assert!(site.resource.runs_of("long")[1].interrupted);
    site.end();
}

#[test]
fn the_log_of_a_run_that_ends_between_two_attempts_is_complete() {
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    site.shape.more = "task {\n name = \"t\"\n command = [\"false\"]\n policy {\n base = \"10m\"\n }\n}\n".to_owned();
    site.bootstrap();
    let get = |path: &str| site[0].get(path).unwrap().json::<Value>();
    for words in [["task", "cancel", "t"], ["task", "disable", "t"]] {
        eventually("the task waits for its retry", || {
            get("/v1/cluster/tasks")["tasks"][0]["activity"]["state"] == "retrying"
        });
        assert!(site.command(0, &words).status.success());
        eventually("its log is closed", || get("/v1/runs")["runs"][0]["log"]["open"] == false);
        site[0].send("POST", "/v1/tasks/t/run", None).unwrap();
    }
    site.end();
}

#[test]
fn an_acknowledged_cancel_survives_an_immediate_leader_crash() {
    let mut site = Site::new(3, "calm", "5400ms", vec![slow_to_stop("long", "1s"), Task::once("one")]);
    site.bootstrap();
    wait_slow_to_stop(&site, "a1");
    assert_eq!(site[1].send("POST", "/v1/tasks/long/cancel", None).unwrap().status, 202);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("not run after failover: its latest run was canceled by 127.0.0.1:");
    let error = cancelled(&site, 2, "long");
    assert!(error.ends_with("through a2"), "{error}");
    eventually("the other task runs", || site.resource.runs_of("one").len() == 2);
    // The leader after that does not start it either.
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    site[0].wait_log("not run after failover: its latest run was canceled by 127.0.0.1:");
    assert_eq!(site.resource.runs_of("long").len(), 1);
    assert_eq!(site[2].send("POST", "/v1/tasks/long/run", None).unwrap().status, 202);
    eventually("it runs when it is asked to", || site.resource.runs_of("long").len() == 2);
    site.end();
}

#[test]
fn the_next_leader_runs_a_cancelled_task_that_was_enabled_in_a_pause() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::long("long")]);
    site.bootstrap();
    assert_eq!(site[0].send("POST", "/v1/tasks/long/cancel", None).unwrap().status, 202);
    cancelled(&site, 0, "long");
    assert!(site.command(0, &["pause"]).status.success());
    for enabled in [false, true] {
        assert_eq!(site[0].send("PATCH", "/v1/tasks/long", Some(&json!({"enabled": enabled}))).unwrap().status, 200);
    }
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert!(site.command(1, &["resume"]).status.success());
    site.wait_all_ran(1);
    site.end();
}

#[test]
fn the_next_leader_starts_a_run_queued_behind_a_canceled_one() {
    let mut site = Site::new(3, "calm", "5400ms", vec![slow_to_stop("long", "1s")]);
    site.bootstrap();
    wait_slow_to_stop(&site, "a1");
    assert_eq!(site[2].send("POST", "/v1/tasks/long/run", None).unwrap().status, 202);
    let answer = site[1].send("POST", "/v1/tasks/long/cancel", None).unwrap();
    assert_eq!(answer.json::<Value>()["queued"], json!({"trigger": "request"}));
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    // On a busy machine, a1 may have started the run before it was killed.
    eventually("the promised run is made", || site.resource.runs_of("long").iter().any(|run| run.agent == "a2"));
    let runs = site.resource.runs_of("long");
    assert!(runs.windows(2).all(|pair| pair[0].last < pair[1].first), "{runs:?}");
    let agents: Vec<&str> = runs.iter().map(|run| run.agent.as_str()).collect();
    assert!(matches!(agents[..], ["a1", "a2"] | ["a1", "a1", "a2"]), "{runs:?}");
    site.end();
}

#[test]
fn readyz_reports_stopping_until_the_active_run_exits() {
    let mut site = Site::new(3, "calm", "5400ms", vec![slow_to_stop("long", "4s")]);
    site.bootstrap();
    wait_slow_to_stop(&site, "a1");
    assert_eq!(site[0].get("/readyz").unwrap().status, 200);
    site[0].signal(Signal::TERM);
    let mut answer = None;
    eventually("/readyz says that it stops", || {
        answer = site[0].get("/readyz");
        answer.as_ref().is_some_and(|answer| answer.status == 503)
    });
    let reasons = answer.unwrap().json::<Value>()["reasons"].clone();
    assert!(reasons.as_array().unwrap().iter().any(|it| it["check"] == "stopping"), "{reasons}");
    assert_eq!(site[0].get("/livez").unwrap().status, 200, "the process works");
    assert_eq!(site[0].wait_end().code(), Some(0));
    site.wait_leader(1, &[1, 2]);
    site.end();
}
