//! Never apply on stale Terraform state: a stopped or partitioned agent, unsaved states, lost applies, and large
//! states. Profile `lan`.

use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{Site, eventually};

/// The first resource notes each creation. The second one waits for a file.
const MODULE: &str = r#"
variable "services" {}
resource "terraform_data" "it" {
  provisioner "local-exec" { command = "echo made >> DIR/made" }
}
resource "terraform_data" "slow" {
  depends_on = [terraform_data.it]
  provisioner "local-exec" { command = "echo $PPID > DIR/terraform; while [ ! -e DIR/gate ]; do sleep 0.05; done" }
}
"#;

/// Starts three agents, and waits until the first apply is in its second resource.
fn applying(mut site: Site, options: &str) -> Site {
    let module = site.path().join("module");
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE.replace("DIR", &site.path().display().to_string())).unwrap();
    site.shape.more = format!("task {{\n  name = \"net\"\n  module = \"{}\"\n  {options}\n}}\n", module.display());
    site.start_all();
    site.wait_leader(0, &[0, 1, 2]);
    eventually("the apply is under way", || read(&site, "terraform").ends_with('\n'));
    site
}

fn three() -> Site {
    Site::new(3, "lan", "1h", Vec::new())
}

fn read(site: &Site, name: &str) -> String {
    std::fs::read_to_string(site.path().join(name)).unwrap_or_default()
}

fn open_gate(site: &Site) {
    std::fs::write(site.path().join("gate"), "").unwrap();
}

fn task(site: &Site, agent: usize) -> Value {
    site[agent].get("/v1/cluster/tasks").map_or_default(|answer| answer.json::<Value>()["tasks"][0].clone())
}

fn wait_success(site: &Site, agent: usize) {
    eventually("the newest run is successful", || task(site, agent)["events"][0]["outcome"] == "success");
}

fn wait_hold(site: &Site, agent: usize, reason: &str, is_held: bool) {
    eventually(&format!("the task has {reason}"), || {
        let task = task(site, agent);
        let hold = &task["holds"][0];
        hold["reason"] == reason && hold["held"] == is_held && task["activity"]["state"] != "running"
    });
}

fn said(site: &Site, agent: usize, words: &[&str]) -> String {
    let output = site.command(agent, words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn errored(site: &Site) -> PathBuf {
    site[0].data().with_file_name("tasks").join("net/errored.tfstate")
}

#[test]
fn shutdown_saves_state_and_leftover_state_files_are_pushed_or_hold_the_task() {
    let mut site = applying(three(), "grace = \"8s\"");
    site[0].signal(Signal::STOP);
    site.wait_leader(1, &[1, 2]);
    open_gate(&site);
    wait_success(&site, 1);
    assert_eq!((read(&site, "made").as_str(), &task(&site, 1)["holds"]), ("made\n", &Value::Null));

    // The next agent on that machine finds files that Terraform has left.
    let mut state: Value = serde_json::from_str(&said(&site, 1, &["state", "pull", "net"])).unwrap();
    let mut leave = |site: &mut Site, field: &str, value: Value| {
        site[0].kill();
        state[field] = value;
        std::fs::write(errored(site), state.to_string()).unwrap();
        site.start(0);
    };
    leave(&mut site, "serial", json!(50));
    eventually("the agent has pushed it", || said(&site, 1, &["state", "pull", "net"]).contains("\"serial\":50"));
    assert_eq!(task(&site, 1)["holds"], Value::Null);
    leave(&mut site, "lineage", json!("another"));
    wait_hold(&site, 1, "unsaved-state", true);
    // The hold is stored before the path of the file.
    eventually("the leader knows the file", || {
        site[1].json("/v1/cluster/state")["states"][0]["errored"][0]["path"].is_string()
    });

    // Otherwise a3 would be the successor.
    site.wait_view(1, "a1 is back", |view| view.members.iter().any(|m| m.id == "a1" && m.healthy));
    assert_eq!(site[1].send("POST", "/v1/cluster/step-down", None).unwrap().status, 200);
    site.wait_leader(0, &[0, 1, 2]);
    wait_hold(&site, 2, "unsaved-state", true);
    assert!(!site.command(2, &["task", "wait", "-timeout", "1s", "net"]).status.success());
    let refused = site[2].send("POST", "/v1/tasks/net/run", None).unwrap();
    assert!(refused.status == 409 && refused.body.contains("quorate state dismiss net"), "{}", refused.body);
    for words in [&["status"][..], &["task", "show", "net"]] {
        let text = said(&site, 2, words).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("is held (unsaved-state)") && text.contains("`quorate state dismiss net`. Dismissing alone"),
            "{text}"
        );
    }
    assert!(site[0].get("/metrics").unwrap().body.contains("quorate_task_held{task=\"net\"} 1"));
    let states = site[0].get("/v1/cluster/state").unwrap().json::<Value>();
    said(&site, 2, &["state", "push", "-force", "net", states["states"][0]["errored"][0]["path"].as_str().unwrap()]);
    assert_eq!(task(&site, 2)["holds"], Value::Null);
    site.end();
}

/// Kills the agent, its guardian and Terraform at once, as in a machine failure.
fn lose_machine(site: &mut Site) {
    let terraform = rustix::process::Pid::from_raw(read(site, "terraform").trim().parse().unwrap()).unwrap();
    site[0].signal(Signal::STOP);
    rustix::process::kill_process(terraform, Signal::KILL).unwrap();
    site[0].kill_with_guardian();
    open_gate(site);
    site.wait_leader(1, &[1, 2]);
}

#[test]
fn an_apply_lost_in_a_machine_failure_leaves_a_warning_until_dismissed() {
    let mut site = applying(three(), "grace = \"1s\"");
    lose_machine(&mut site);
    wait_success(&site, 1);
    wait_hold(&site, 2, "lost-apply", false);
    said(&site, 2, &["state", "dismiss", "net"]);
    assert_eq!(task(&site, 2)["holds"], Value::Null);
    site.end();
}

#[test]
fn a_lost_apply_holds_the_task_if_configured() {
    let mut site = applying(three(), "grace = \"1s\"\n  policy { lost_apply = \"hold\" }");
    lose_machine(&mut site);
    wait_hold(&site, 2, "lost-apply", true);
    assert_eq!(read(&site, "made"), "made\n");
    said(&site, 2, &["state", "dismiss", "net"]);
    wait_success(&site, 1);
    site.end();
}

#[test]
fn a_lost_apply_hold_fails_run_now_and_moves_with_the_state() {
    let mut site = applying(three(), "grace = \"1s\"\n  policy { lost_apply = \"hold\" }");
    let enable = |site: &Site, enabled: bool, query: &str| {
        site[1].send("PATCH", &format!("/v1/tasks/net{query}"), Some(&json!({"enabled": enabled}))).unwrap()
    };
    assert_eq!(enable(&site, false, "").status, 200);
    lose_machine(&mut site);
    eventually("the new leader has the tasks", || enable(&site, false, "").status == 200);
    let refused = enable(&site, true, "?run=now");
    assert!(refused.status == 409 && refused.body.contains("quorate state dismiss net"), "{}", refused.body);

    assert_eq!(enable(&site, false, "").status, 200);
    let file = site.path().join("empty.tfstate");
    std::fs::write(&file, json!({"version": 4, "lineage": "l", "serial": 1, "resources": []}).to_string()).unwrap();
    said(&site, 1, &["state", "push", "-force", "net", file.to_str().unwrap()]);
    assert_eq!(site[1].send("DELETE", "/v1/tasks/net", None).unwrap().status, 202);
    said(&site, 1, &["state", "move", "net", "next"]);
    let next = json!({"name": "next", "command": ["true"], "condition": {"schedule": {"cron": "0 0 1 1 *"}}});
    assert_eq!(site[1].send("POST", "/v1/tasks", Some(&json!({"task": next}))).unwrap().status, 201);
    wait_hold(&site, 2, "lost-apply", true);
    assert_eq!(task(&site, 2)["holds"][0]["command"], "quorate state dismiss next");
    site.end();
}

#[test]
fn a_partitioned_agent_pushes_its_state_on_rejoining_and_releases_the_hold() {
    let site = Site::on_hosts(3, "lan", "1h", Vec::new());
    let site = applying(site, "grace = \"8s\"\n  policy { lost_apply = \"hold\" }");
    for other in [1, 2] {
        site.net.as_ref().unwrap().drop_incoming(0, other);
        site.net.as_ref().unwrap().drop_incoming(other, 0);
    }
    site[0].wait_log("a run could not write its state");
    wait_hold(&site, 1, "lost-apply", true);
    open_gate(&site);
    site.net.as_ref().unwrap().heal();
    wait_success(&site, 1);
    assert_eq!((read(&site, "made").as_str(), &task(&site, 1)["holds"]), ("made\n", &Value::Null));
    site.end();
}

#[test]
fn a_leader_that_returns_after_a_later_apply_leaves_a_warning_and_lists_its_orphans() {
    let site = applying(Site::on_hosts(3, "lan", "1h", Vec::new()), "grace = \"8s\"");
    for other in [1, 2] {
        site.net.as_ref().unwrap().drop_incoming(0, other);
        site.net.as_ref().unwrap().drop_incoming(other, 0);
    }
    site[0].wait_log("a run could not write its state");
    open_gate(&site);
    wait_success(&site, 1);
    site.net.as_ref().unwrap().heal();

    let orphan = "may be orphaned: module.net.terraform_data.it";
    eventually("the file is listed", || said(&site, 2, &["state", "list"]).contains(orphan));
    let holds = task(&site, 2)["holds"].clone();
    assert!(holds[0]["reason"] == "lost-apply" && holds[0]["held"] == false && holds[1].is_null(), "{holds}");
    let status = String::from_utf8(site.command(2, &["status"]).stdout).unwrap();
    assert!(status.contains("state dismiss net") && !status.contains("state push"), "{status}");
    said(&site, 2, &["task", "run", "net"]);
    said(&site, 2, &["task", "wait", "net"]);
    said(&site, 2, &["state", "dismiss", "net"]);
    assert!(!said(&site, 2, &["state", "list"]).contains(orphan));
    site.end();
}

#[test]
fn state_larger_than_one_message_is_forwarded_and_survives_failover() {
    let mut site = three();
    site.bootstrap();
    let state = json!({"version": 4, "lineage": "l", "serial": 1, "more": "0123456789".repeat(1_800_000)}).to_string();
    let file = site.path().join("large.tfstate");
    std::fs::write(&file, &state).unwrap();
    said(&site, 2, &["state", "push", "net", file.to_str().unwrap()]);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert!(said(&site, 2, &["state", "pull", "net"]) == state, "the pulled state differs");
    let blobs = std::fs::read_dir(site[1].data().join("blobs")).unwrap();
    assert!(blobs.map(|blob| blob.unwrap().metadata().unwrap().len()).sum::<u64>() < 1 << 20, "it is compressed");
    site.end();
}
