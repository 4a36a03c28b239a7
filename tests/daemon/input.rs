//! Bad input: each error is reported with its location and changes nothing. `tests/config` covers errors within a file;
//! these tests cover what the running agent must withstand. Needs Terraform on the PATH.

use serde_json::{Value, json};
use test_support::Sandbox;

const GOOD: &str = "variable \"services\" {}\nresource \"terraform_data\" \"x\" { input = var.services }\n";
const NEVER: &str = "condition \"schedule\" { cron = \"0 0 1 1 *\" }";

#[test]
fn a_schedule_shows_its_next_run_times_and_an_unknown_local_time_zone_is_reported() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("timezone = \"Asia/Tokyo\"\n");
    agent.wait_leading();
    let task = json!({"name": "t", "command": ["true"], "condition": {"schedule": {"cron": "0 9 1 1, * 2099"}}});
    let (status, body) = agent.post("/v1/tasks", &json!({"task": task}).to_string());
    assert_eq!((status, &body["task"]["condition"]["schedule"]["timezone"]), (201, &json!("Asia/Tokyo")), "{body}");
    let schedule = &agent.json("/v1/cluster/tasks?task=t")["tasks"][0]["schedule"];
    assert_eq!(schedule["next"], json!(["2099-01-01T09:00:00+09:00"]));
    assert!(schedule["warnings"][0].as_str().unwrap().contains("next to a comma"), "{schedule}");

    sandbox.file("empty.hcl", "port = 0\n");
    for (zone, is_named) in [("Asia/Tokio", true), ("UTC", false), ("CET-1CEST,M3.5.0,M10.5.0/3", false)] {
        let out = sandbox.command(&["config", "check", "-config-file", "empty.hcl"]).env("TZ", zone).output().unwrap();
        let text = String::from_utf8(out.stdout).unwrap();
        assert_eq!(text.contains("TZ specifies the time zone"), is_named, "{text}");
    }
}

#[test]
fn a_task_that_cannot_run_reports_its_error_and_does_not_block_others() {
    let sandbox = sandbox();
    let task = |name: &str, module: &str, more: &str| {
        format!(
            "task {{\n  name = \"{name}\"\n  module = \"./{module}\"\n  policy {{ retries = 0 }}\n  {more}\n  {NEVER}\n}}\n"
        )
    };
    let agent = sandbox.start(&format!(
        "{}{}{}{}terraform_provider \"nope\" {{\n  a = 1\n}}\ndriver \"terraform\" {{\n  required_providers {{\n    nope = \
         {{ source = \"localhost:1/acme/nope\" version = \"1.0.0\" }}\n  }}\n}}\n",
        task("good", "good", ""),
        task("gone", "gone", ""),
        task("mute", "mute", ""),
        task("provider", "good", "providers = [\"nope\"]"),
    ));
    let warned = agent.wait_log("there is no module at");
    assert!(warned.contains("place=\"agent.hcl:"), "{warned}");
    let failed = |name: &str| {
        let event = agent.event(name);
        assert_eq!(event["success"], false, "{name}");
        event["error"]["message"].as_str().unwrap().to_owned()
    };
    assert_eq!(agent.event("good")["success"], true);
    let text = failed("gone");
    assert!(text.contains("error tf-init for 'gone'") && text.contains("no such file or directory"), "{text}");
    assert!(text.contains(sandbox.path("gone").to_str().unwrap()), "{text}");
    let text = failed("mute");
    assert!(text.contains("module for task \"mute\" is missing the \"services\" variable"), "{text}");
    let text = failed("provider");
    assert!(text.contains("error tf-init for 'provider'") && text.contains("acme/nope"), "{text}");
    let state = |name: &str| sandbox.path(&format!("sync-tasks/{name}/terraform.tfstate.d/{name}/terraform.tfstate"));
    assert!(state("good").exists());
    assert!(!state("mute").exists() && !state("provider").exists(), "nothing was applied");
}

#[test]
fn a_bad_task_object_is_refused_and_nothing_is_added() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    let module = |name: &str| sandbox.path(name).display().to_string();
    let good = json!({"name": "x", "module": module("good"), "condition": {"schedule": {"cron": "0 0 1 1 *"}}});
    let with = |changes: Value| {
        let mut task = good.clone();
        task.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        json!({"task": task})
    };
    for (body, status, expected) in [
        (with(json!({"name": "a/b"})), 400, "\"a/b\" is not a valid task name"),
        (with(json!({"name": ".."})), 400, "\"..\" is not a valid task name"),
        (with(json!({"name": "a\nb"})), 400, "\"a\\nb\" is not a valid task name"),
        (with(json!({"name": ""})), 400, "doesn't match schema"),
        (with(json!({"name": 1})), 400, "Error at \"/task/name\": value must be a string"),
        (with(json!({"condition": null})), 400, "doesn't match schema"),
        (with(json!({"working_dir": "/etc"})), 400, "property \"working_dir\" is unsupported"),
        (with(json!({"condition": {"schedule": {"cron": "* * * *"}}})), 400, "missing field(s)"),
        (with(json!({"variables": {"a": "\"x"}})), 400, "variable `a` is not a valid literal"),
        (with(json!({"variables": {"a": "1\n}\nevil = 2"}})), 400, "variable `a` is not a valid literal"),
        (with(json!({"buffer_period": {"min": "5 s"}})), 400, "is not a duration"),
        (with(json!({"module": module("gone")})), 500, "no such file or directory"),
        (with(json!({"module": module("mute")})), 500, "is missing the \"services\" variable"),
        (json!({}), 400, "property \"task\" is missing"),
        (json!([]), 400, "value must be an object"),
    ] {
        let (found, answer) = agent.post("/v1/tasks", &body.to_string());
        assert_eq!(found, status, "{body}: {answer}");
        let message = answer["error"]["message"].as_str().unwrap();
        assert!(message.contains(expected), "{body}: {message}");
        assert!(answer["request_id"].is_string(), "{answer}");
    }
    let (status, answer) = agent.post("/v1/tasks", "{\"task\":");
    assert_eq!(status, 400, "{answer}");
    assert_eq!(agent.json("/v1/tasks")["tasks"], json!([]));

    assert_eq!(agent.post("/v1/tasks", &with(json!({})).to_string()).0, 201);
    let (status, answer) = agent.post("/v1/tasks", &with(json!({"name": "X"})).to_string());
    assert_eq!((status, answer["error"]["message"].as_str()), (400, Some("task with name X already exists")));
    assert_eq!(agent.json("/v1/tasks")["tasks"].as_array().unwrap().len(), 1);
}

#[test]
fn an_invalid_configuration_fails_startup_and_creates_no_files() {
    for config in [
        "task { name = \"a/b\" module = \"m/x\" condition \"members\" {} }",
        "task { name = \"a\" module = \"m/x\" condition \"schedule\" { cron = \"* * * *\" } }",
        "task { name = \"a\" command = [\"x\"] }\ntask { name = \"a\" command = [\"x\"] }",
        "task { name = \"a\" module = \"m/x\" variables = { z = \"\\\"open\" } condition \"members\" {} }",
        "high_availability { cluster { gossip {} } }\ndriver \"terraform\" { backend \"local\" {} }",
        "port = ",
    ] {
        let sandbox = Sandbox::new();
        sandbox.file("agent.hcl", config);
        let out = sandbox.run(&["start", "-config-file", "agent.hcl"]);
        let said = String::from_utf8(out.stderr).unwrap();
        assert_eq!(out.status.code(), Some(15), "{config}\n{said}");
        assert!(said.contains("[agent.hcl:"), "{said}");
        assert_eq!(sandbox.names(), ["agent.hcl"], "{config}");
    }
}

fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("good/main.tf", GOOD);
    sandbox.file("mute/main.tf", "resource \"terraform_data\" \"x\" {}\n");
    sandbox
}
