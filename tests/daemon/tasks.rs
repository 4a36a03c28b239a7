//! The task endpoints end to end, with real Terraform: CTS's scenarios for the API. Schedules trigger the tasks instead
//! of Consul, so that only the API is tested. Needs Terraform on the PATH.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Agent, Sandbox, poll};

use super::support::script;

/// Writes a file, and has a second resource for plans to count.
const MODULE: &str = r#"variable "services" {}
variable "out" {}
variable "pause" { default = 0 }
resource "terraform_data" "file" {
  provisioner "local-exec" { command = "sleep ${var.pause} && echo made > ${var.out}" }
}
resource "terraform_data" "second" {}
"#;
/// Fails only at apply time.
const BROKEN: &str = "variable \"services\" {}\nresource \"terraform_data\" \"x\" {\n  provisioner \"local-exec\" { command = \"exit 3\" }\n}\n";
const NEVER: &str = "0 0 1 1 *";
const EVERY_SECOND: &str = "* * * * * * *";

#[test]
fn the_api_refuses_a_second_task_for_a_provider_that_commits() {
    let sandbox = sandbox();
    let agent = sandbox.start(
        "terraform_provider \"fw\" { auto_commit = true }\n\
         task {\n name = \"first\"\n enabled = false\n module = \"./module\"\n providers = [\"fw\"]\n condition \"members\" {}\n}\n",
    );
    agent.wait_leading();
    let condition = json!({"schedule": {"cron": NEVER}});
    let task = json!({"task": {"name": "second", "module": "./module", "providers": ["fw"], "condition": condition}});
    let (status, answer) = agent.post("/v1/tasks", &task.to_string());
    assert!(status == 400 && answer.to_string().contains("task 'first' already does"), "{status} {answer}");
}

#[test]
fn a_reload_refuses_a_second_task_for_a_provider_that_commits() {
    let sandbox = sandbox();
    // Terraform has this provider built in.
    let provider = "terraform_provider \"terraform\" { auto_commit = true }\n";
    let agent = sandbox.start(provider);
    agent.wait_leading();
    let condition = json!({"schedule": {"cron": NEVER}});
    let task = json!({"name": "first", "module": "./broken", "providers": ["terraform"], "condition": condition});
    let (status, answer) = agent.post("/v1/tasks", &json!({"task": task}).to_string());
    assert_eq!(status, 201, "{answer}");
    let second = "task {\n name = \"second\"\n module = \"./broken\"\n providers = [\"terraform\"]\n condition \"members\" {}\n}\n";
    sandbox.file("agent.hcl", std::fs::read_to_string(sandbox.path("agent.hcl")).unwrap() + second);
    let output = sandbox.run(&["reload", "-http-addr", &format!("http://{}", agent.addr)]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("task 'first' already does"), "{text}");
    assert_eq!(agent.call("GET", "/v1/tasks/second", None).0, 404);
}

#[test]
fn status_endpoints_report_successful_failed_and_disabled_tasks() {
    let sandbox = sandbox();
    let task = |name: &str, module: &str, more: &str| {
        format!(
            "task {{\n  name = \"{name}\"\n  module = \"./{module}\"\n  policy {{ retries = 0 }}\n  {more}\n  condition \
             \"schedule\" {{ cron = \"{NEVER}\" }}\n}}\n"
        )
    };
    let out = format!("variables = {{ out = \"\\\"{}\\\"\" }}", sandbox.path("made").display());
    let config =
        task("fine", "module", &out) + &task("broken", "broken", "") + &task("off", "module", "enabled = false");
    let agent = sandbox.start(&config);
    let (fine, broken) = (agent.event("fine"), agent.event("broken"));
    assert_eq!((&fine["success"], &fine["error"], &fine["task_name"]), (&json!(true), &Value::Null, &json!("fine")));
    assert_eq!(fine["config"]["source"], json!(sandbox.path("module")));
    assert_eq!(broken["success"], false);
    assert!(broken["error"]["message"].as_str().unwrap().contains("error tf-apply for 'broken'"), "{broken}");
    assert_eq!(
        agent.json("/v1/status"),
        json!({"task_summary": {
            "status": {"successful": 1, "errored": 1, "critical": 0, "unknown": 1},
            "enabled": {"true": 2, "false": 1}}})
    );
    let names = |path: &str| agent.json(path).as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(names("/v1/status/tasks"), ["broken", "fine", "off"]);
    assert_eq!(names("/v1/status/tasks?status=ERRORED"), ["broken"]);
    assert_eq!(names("/v1/status/tasks?status=unknown"), ["off"]);
    assert_eq!(names("/v1/status/tasks/fine?status=errored"), [""; 0]);
    let plain = agent.json("/v1/status/tasks/fine");
    assert_eq!(
        plain["fine"],
        json!({"task_name": "fine", "status": "successful", "enabled": true, "providers": [], "services": [],
               "events_url": "/v1/status/tasks/fine?include=events"})
    );
    assert_eq!(agent.json("/v1/status/tasks/off")["off"]["events_url"], "");
    assert_eq!(agent.call("GET", "/v1/status/tasks/none", None).0, 404);
    assert_eq!(agent.call("GET", "/v1/status/tasks?status=odd", None).0, 400);
    assert_eq!((agent.call("GET", "/v1/health", None)), (200, "{}".to_owned()));
}

#[test]
fn a_task_is_enabled_inspected_run_and_disabled() {
    let sandbox = sandbox();
    let out = sandbox.path("made");
    let agent = sandbox.start(&format!(
        "task {{\n  name = \"flag\"\n  enabled = false\n  module = \"./module\"\n  variables = {{ out = \"\\\"{}\\\"\" }}\n  \
         condition \"schedule\" {{ cron = \"{EVERY_SECOND}\" }}\n}}\n",
        out.display()
    ));
    agent.wait_leading();
    let patch = |query: &str, body: &str| {
        let (status, text) = agent.call("PATCH", &format!("/v1/tasks/flag{query}"), Some(body));
        assert_eq!(status, 200, "{text}");
        serde_json::from_str::<Value>(&text).unwrap()
    };
    let inspected = patch("?run=inspect", "{\"enabled\": true}");
    assert_eq!(inspected["inspect"]["changes_present"], true);
    let plan = inspected["inspect"]["plan"].as_str().unwrap();
    assert!(plan.contains("Plan: 2 to add, 0 to change, 0 to destroy."), "{plan}");
    assert_eq!(agent.json("/v1/status/tasks/flag")["flag"]["enabled"], false);
    assert!(!out.exists() && agent.events("flag").is_empty(), "an inspection changes nothing");

    assert_eq!(patch("?run=now", "{\"enabled\": true}"), json!({}));
    assert!(out.exists());
    // The schedule makes it run again.
    let seen = agent.events("flag").len();
    poll(|| (agent.events("flag").len() > seen.min(4)).then_some(()));

    patch("", "{\"enabled\": false}");
    let newest = quiet(&agent, "flag");
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(agent.event("flag")["id"], newest, "no run after it was disabled");
    assert!(out.exists(), "its output stays");
    let idle = patch("?run=inspect", "{\"enabled\": false}");
    assert_eq!(idle, json!({"inspect": {"changes_present": false, "plan": ""}}));
}

#[test]
fn an_earlier_request_does_not_enable_a_disabled_task() {
    let sandbox = sandbox();
    let (begun, go) = (sandbox.path("begun"), sandbox.path("go"));
    let path = std::env::var_os("PATH").unwrap();
    let real = std::env::split_paths(&path).map(|dir| dir.join("terraform")).find(|file| file.is_file()).unwrap();
    // Every Terraform command blocks, except `version`.
    script(
        &sandbox,
        "bin/terraform",
        &format!(
            "#!/bin/sh\n[ \"$1\" = version ] || {{ : > {}; while [ ! -e {} ]; do sleep 0.05; done; }}\nexec {} \"$@\"\n",
            begun.display(),
            go.display(),
            real.display()
        ),
    );
    let agent = sandbox.start(&format!(
        "driver \"terraform\" {{ path = \"bin\" }}\ntask {{\n  name = \"flag\"\n  enabled = false\n  module = \"./empty\"\n  \
         condition \"schedule\" {{ cron = \"{NEVER}\" }}\n}}\n"
    ));
    agent.wait_leading();
    let patch = |enabled: bool| agent.call("PATCH", "/v1/tasks/flag", Some(&json!({"enabled": enabled}).to_string()));
    std::thread::scope(|scope| {
        let enabled = scope.spawn(|| patch(true));
        poll(|| begun.exists().then_some(()));
        assert_eq!(patch(false).0, 200, "the later change is acknowledged first");
        std::fs::write(&go, "").unwrap();
        let (status, text) = enabled.join().unwrap();
        assert!(status == 409 && text.contains("changed during the inspection"), "{status} {text}");
    });
    assert_eq!(agent.json("/v1/status/tasks/flag")["flag"]["enabled"], false);
    assert_eq!(patch(true).0, 200);
    assert_eq!(agent.json("/v1/status/tasks/flag")["flag"]["enabled"], true);
}

#[test]
fn a_task_is_created_triggered_and_deleted_and_its_name_used_again() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    assert_eq!(agent.json("/v1/tasks")["tasks"], json!([]));
    let (out, body) = object(&sandbox, "more", EVERY_SECOND, 0);
    for round in 0..2 {
        let (status, answer) = agent.post("/v1/tasks", &body.to_string());
        assert_eq!((status, &answer["task"]["name"]), (201, &json!("more")), "{answer}");
        assert!(answer["request_id"].is_string());
        let shown = agent.json("/v1/tasks/more");
        assert_eq!(shown["task"]["condition"], json!({"schedule": {"cron": EVERY_SECOND}}));
        assert_eq!(shown["task"], agent.json("/v1/tasks")["tasks"][0]);
        // A later trigger works, unless the state of the earlier task is gone.
        assert_eq!(agent.event("more")["success"], round == 0, "round {round}");
        assert_eq!(agent.call("POST", "/v1/cluster/state/more/dismiss", None).0, 200);
        poll(|| out.exists().then_some(()));

        assert_eq!(agent.call("DELETE", "/v1/tasks/more", None).0, 202);
        poll(|| (agent.call("GET", "/v1/tasks/more", None).0 == 404).then_some(()));
        assert_eq!(agent.call("GET", "/v1/status/tasks/more", None).0, 404);
        assert_eq!(agent.call("DELETE", "/v1/tasks/more", None).0, 404);
        assert!(out.exists(), "its output stays");
        std::fs::remove_file(&out).unwrap();
        std::thread::sleep(Duration::from_millis(2200));
        assert!(!out.exists() && !agent.log().lines().last().unwrap().contains("running task"), "it runs no more");
        // With the state, the next round would not create the resource again.
        std::fs::remove_dir_all(sandbox.path("sync-tasks/more")).unwrap();
    }
}

#[test]
fn a_manual_run_needs_at_most_three_durable_writes_plus_one_for_its_log() {
    costs("runs { keep = 0 }\n", 3);
    costs("", 4);
}

fn costs(runs: &str, most: u32) {
    let sandbox = sandbox();
    let task = "task {\n  name = \"hand\"\n  command = [\"true\"]\n}\n";
    let agent = sandbox.start(&format!("log_level = \"DEBUG\"\n{runs}{task}"));
    // This write comes a second after the start, and belongs to no run.
    poll(|| agent.log().contains("stored leadership history").then_some(()));
    let first = agent.event("hand")["id"].clone();
    let writes = || {
        let (_, text) = agent.call("GET", "/metrics", None);
        let count = text.lines().find_map(|line| line.strip_prefix("quorate_store_commit_duration_seconds_count "));
        count.unwrap().parse::<u32>().unwrap()
    };
    // Waits until there are no further writes.
    let settled = || {
        let mut before = writes();
        poll(|| {
            std::thread::sleep(Duration::from_secs(1));
            let now = writes();
            (std::mem::replace(&mut before, now) == now).then_some(now)
        })
    };
    // One write each for the request, the start and the finish. The last includes the journal entry and the event.
    let (mut last, mut before) = (first, settled());
    for round in 0..5 {
        assert_eq!(agent.call("POST", "/v1/tasks/hand/run", None).0, 202);
        let newest = poll(|| Some(agent.event("hand")["id"].clone()).filter(|newest| *newest != last));
        last = newest;
        let after = settled();
        let cost = after - std::mem::replace(&mut before, after);
        assert!((2..=most).contains(&cost), "round {round}: {cost} durable writes");
    }
}

#[test]
fn a_running_task_is_deleted_after_its_run_finishes() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    let (out, body) = object(&sandbox, "slow", EVERY_SECOND, 4);
    assert_eq!(agent.post("/v1/tasks", &body.to_string()).0, 201);
    poll(|| agent.log().contains("running task task=\"slow\"").then_some(()));
    assert_eq!(agent.call("DELETE", "/v1/tasks/slow", None).0, 202);
    assert!(!out.exists(), "the run is still under way");
    poll(|| (agent.call("GET", "/v1/tasks/slow", None).0 == 404).then_some(()));
    poll(|| out.exists().then_some(()));
}

#[test]
fn run_now_creates_a_task_only_if_its_first_run_succeeds() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    let (out, body) = object(&sandbox, "now", NEVER, 0);
    let (status, answer) = agent.post("/v1/tasks?run=now", &body.to_string());
    assert_eq!(status, 201, "{answer}");
    assert!(out.exists());
    let events = agent.events("now");
    assert_eq!((events.len(), &events[0]["success"]), (1, &json!(true)));

    let mut bad = body.clone();
    bad["task"]["name"] = json!("bad");
    bad["task"]["module"] = json!(sandbox.path("broken"));
    bad["task"].as_object_mut().unwrap().remove("variables");
    let (status, answer) = agent.post("/v1/tasks?run=now", &bad.to_string());
    assert_eq!(status, 500, "{answer}");
    assert!(answer["error"]["message"].as_str().unwrap().contains("error tf-apply for 'bad'"), "{answer}");
    assert_eq!(agent.call("GET", "/v1/tasks/bad", None).0, 404);
    // The name is free.
    bad["task"]["module"] = json!(sandbox.path("empty"));
    assert_eq!(agent.post("/v1/tasks?run=now", &bad.to_string()).0, 201);
}

#[test]
fn a_task_is_inspected_without_being_created() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    let (out, body) = object(&sandbox, "dry", NEVER, 0);
    let (status, answer) = agent.post("/v1/tasks?run=inspect", &body.to_string());
    assert_eq!((status, &answer["run"]["changes_present"]), (200, &json!(true)), "{answer}");
    let plan = answer["run"]["plan"].as_str().unwrap();
    assert!(plan.contains("Plan: 2 to add, 0 to change, 0 to destroy."), "{plan}");
    assert_eq!(answer["task"], body["task"], "the request, without defaults");
    assert_eq!(agent.call("GET", "/v1/tasks/dry", None).0, 404);
    assert!(!out.exists());
}

fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    sandbox.file("broken/main.tf", BROKEN);
    sandbox.file("empty/main.tf", "variable \"services\" {}\n");
    sandbox
}

/// Returns the file that a task creates, and the request body for that task.
fn object(sandbox: &Sandbox, name: &str, cron: &str, pause: u8) -> (PathBuf, Value) {
    let out = sandbox.path(&format!("{name}.made"));
    let task = json!({
        "name": name, "module": sandbox.path("module"), "condition": {"schedule": {"cron": cron}},
        "variables": {"out": format!("{:?}", out.display().to_string()), "pause": pause.to_string()},
    });
    (out, json!({"task": task}))
}

/// Waits until nothing is running, and returns the latest event ID.
fn quiet(agent: &Agent, name: &str) -> Value {
    poll(|| {
        let now = agent.json("/v1/cluster/tasks");
        let task = now["tasks"].as_array().unwrap().iter().find(|task| task["name"] == name).cloned().unwrap();
        (task["activity"]["state"] != "running").then(|| task["events"][0]["id"].clone())
    })
}

#[test]
fn a_task_file_is_typed_as_weakly_as_a_configuration_and_stray_arguments_are_ignored() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("");
    agent.wait_leading();
    let address = format!("-http-addr=http://{}", agent.addr);
    sandbox.file(
        "task.hcl",
        "task {\n  name = [\"made\"]\n  enabled = \"true\"\n  description = 7\n  description = 8\n  command = [\"true\"]\n  \
         condition \"schedule\" { cron = [\"0 0 1 1 *\"] }\n}\n",
    );
    let out = sandbox.run(&["task", "create", &address, "-auto-approve", "-task-file=task.hcl", "stray", "more"]);
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{out:?}");
    for words in [
        "this command takes no arguments, these are ignored: stray, more",
        "task.hcl:2:10: warning: `name` must be a string, found a list: its only item is used",
        "`enabled` must be true or false, found a string: it is read as true",
        "`description` is set twice: the last value is used",
        "`description` must be a string, found a number: its digits are used",
        "`cron` must be a string, found a list",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert_eq!(agent.json("/v1/tasks/made")["task"]["description"], "8");
    // The API itself checks types, as CTS does.
    let body =
        r#"{"task": {"name": ["typed"], "command": ["true"], "condition": {"schedule": {"cron": "0 0 1 1 *"}}}}"#;
    let (status, body) = agent.post("/v1/tasks", body);
    assert!(status == 400 && body.to_string().contains("value must be a string"), "{status} {body}");
}
