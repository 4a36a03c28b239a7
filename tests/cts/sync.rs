//! Not in CTS: a task is in sync or behind, and has no run without a reason.

use std::fs;

use serde_json::{Value, json};
use test_support::{Consul, Site, until};

use crate::harness;

fn get(site: &Site, agent: usize, path: &str) -> Value {
    site[agent].get(path).map_or_default(|answer| answer.json())
}

fn task(site: &Site, agent: usize) -> Value {
    get(site, agent, "/v1/cluster/tasks")["tasks"][0].clone()
}

fn read(site: &Site, name: &str) -> String {
    fs::read_to_string(site.path().join(name)).unwrap_or_default()
}

/// Returns a cluster whose task `t` watches the service `web`. `DIR` in `keys` expands to the cluster's directory,
/// where notifications are written to a file.
fn site(consul: &Consul, keys: &str) -> Site {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let notify = json!(["sh", "-c", "echo $QUORATE_NOTICE $QUORATE_TEXT >> DIR/notices"]);
    let text = format!(
        "consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\nnotify \"n\" {{ command = {notify} }}\n\
         task {{\n name = \"t\"\n {keys}\n condition \"services\" {{ names = [\"web\"] }}\n}}\n",
        consul.address()
    );
    site.shape.more = text.replace("DIR", &site.path().display().to_string());
    site
}

#[test]
fn a_guarded_task_is_behind_in_api_metrics_and_notifications_until_a_requested_run() {
    let consul = Consul::start();
    for id in ["w1", "w2"] {
        consul.register_as(&json!({"ID": id, "Name": "web", "Address": "10.0.0.1", "Port": 80}));
    }
    let mut site = site(&consul, "command = [\"true\"]\n min_instances = 2");
    site.bootstrap();
    site.wait_all_succeeded(0);
    until("it is in sync", || task(&site, 2)["sync"]["state"] == "in-sync");
    consul.deregister("w2");
    until("a notice names the command", || {
        read(&site, "notices").ends_with("run: quorate task run -override-guard t\n")
    });
    let sync = task(&site, 2)["sync"].clone();
    assert_eq!((&sync["reason"]["name"], &sync["needs_person"]), (&json!("guard"), &json!(true)));

    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    until("the next leader says the same", || task(&site, 2)["sync"] == sync);
    let (metrics, series) =
        (|| site[1].get("/metrics").unwrap().body, "behind_since_timestamp_seconds{task=\"t\",reason=\"guard\"}");
    assert!(metrics().contains(series), "{}", metrics());

    let answer: Value = site[2].send("POST", "/v1/tasks/t/run?override_guard=true", None).unwrap().json();
    until("a second notice comes", || read(&site, "notices").ends_with("in-sync task t is in sync again\n"));
    assert!(!metrics().contains(series) && metrics().contains("quorate_time_to_sync_seconds_count 1"), "{}", metrics());

    consul.register_as(&json!({"ID": "w7", "Name": "web", "Address": "10.0.0.17", "Port": 80}));
    let added = json!([{"change": "added", "kind": "service", "name": "w7", "address": "10.0.0.17:80"}]);
    until("a run names its cause", || get(&site, 2, "/v1/runs")["runs"][0]["causes"] == added);
    let served = get(&site, 2, &format!("/v1/runs?task=t&request={}", answer["request"].as_str().unwrap()));
    assert_eq!((&served["runs"][0]["requests"], &served["runs"][1]), (&json!([answer["request"]]), &Value::Null));
    site.end();
}

#[test]
fn a_change_that_affects_no_variable_keeps_the_plan_and_skips_the_apply() {
    let consul = Consul::start();
    let weigh = |weight: u32| {
        consul.register_as(&json!({"ID": "w1", "Name": "web", "Weights": {"Passing": weight, "Warning": 1}}));
    };
    weigh(1);
    let mut site = site(&consul, "module = \"DIR/module\"\n approval = \"always\"");
    fs::create_dir(site.path().join("module")).unwrap();
    let text = "variable \"services\" {}\nresource \"terraform_data\" \"it\" { triggers_replace = timestamp() }\n";
    fs::write(site.path().join("module/main.tf"), text).unwrap();
    site.bootstrap();
    let is_skipped = |outcome: &str| {
        let newest = &get(&site, 0, "/v1/runs")["runs"][0];
        newest["skipped"] == true && newest["outcome"] == outcome
    };
    until("a plan waits", || task(&site, 0)["events"][0]["outcome"] == "planned");
    let approve = format!("/v1/tasks/t/approve?plan={}", task(&site, 0)["plan"]["id"].as_str().unwrap());
    weigh(2);
    until("the trigger has its event", || is_skipped("planned"));
    assert_eq!(task(&site, 0)["sync"]["reason"]["command"], "quorate task approve t");
    assert_eq!(site[0].send("POST", &approve, None).unwrap().status, 202);
    until("the plan is applied", || task(&site, 0)["sync"]["state"] == "in-sync");
    weigh(3);
    until("Terraform is skipped", || is_skipped("success"));
    site.end();
}

#[test]
fn a_killed_apply_with_consul_state_is_reported_as_a_lost_apply() {
    let consul = Consul::start();
    let mut site = site(&consul, "module = \"DIR/module\"\n policy { lost_apply = \"hold\" }");
    let backend = format!(
        "driver \"terraform\" {{\n backend \"consul\" {{\n address = \"{}\"\n path = \"s\"\n }}\n}}\n",
        consul.address()
    );
    site.shape.more.push_str(&backend);
    fs::create_dir(site.path().join("module")).unwrap();
    let text = "variable \"services\" {}\nresource \"terraform_data\" \"it\" {\n provisioner \"local-exec\" { command = \"kill -9 $PPID\" }\n}\n";
    fs::write(site.path().join("module/main.tf"), text).unwrap();
    site.bootstrap();
    until("the run has failed", || task(&site, 0)["events"][0]["outcome"] == "failure");
    let held = task(&site, 0);
    assert_eq!((&held["holds"][0]["reason"], &held["sync"]["reason"]["name"]), (&json!("lost-apply"), &json!("held")));
    assert!(!held["events"][0]["error"].as_str().unwrap().contains("retry attempt"), "{held}");

    assert_eq!(site[0].send("DELETE", "/v1/tasks/t", None).unwrap().status, 202);
    let again = json!({"task": {"name": "t", "command": ["true"], "condition": {"schedule": {"cron": "0 0 1 1 *"}}}});
    let refused = site[0].send("POST", "/v1/tasks?run=now", Some(&again)).unwrap();
    assert!(refused.status == 409 && refused.body.contains("quorate state dismiss t"), "{refused:?}");
    site.end();
}

#[test]
fn a_trigger_applies_a_module_that_calls_one_with_a_data_source() {
    let consul = Consul::start();
    let weigh = |weight: u32| {
        consul.register_as(&json!({"ID": "w1", "Name": "web", "Weights": {"Passing": weight, "Warning": 1}}));
    };
    weigh(1);
    let place = harness::CtsSandbox::new(&consul);
    let other = place.path().join("other.tfstate");
    fs::write(&other, r#"{"version": 4, "outputs": {}}"#).unwrap();
    let reads = format!(
        "data \"terraform_remote_state\" \"it\" {{\n backend = \"local\"\n config = {{ path = {} }}\n}}\n",
        json!(other)
    );
    place.module("calls", "variable \"services\" {}\nmodule \"inner\" { source = \"./inner\" }\n");
    place.module("calls/inner", &reads);
    place.module("plain", "variable \"services\" {}\n");
    place.module("plain/example", &reads);
    let tasks = [("reads", "calls", false, false), ("ignores", "calls", true, true), ("plain", "plain", false, true)];
    let define = |(name, module, ignores, _): (&str, &str, bool, bool)| {
        harness::task(
            name,
            module,
            &format!("ignore_data_sources = {ignores}\ncondition \"services\" {{ names = [\"web\"] }}"),
        )
    };
    let agent = place.ready(&tasks.map(define).concat());
    weigh(2);
    for (name, _, _, is_skipped) in tasks {
        let newest = || agent.get(&format!("runs?task={name}"))["runs"][0].clone();
        until("the trigger has its event", || newest()["trigger"] == "services" && newest()["outcome"] == "success");
        assert_eq!(newest()["skipped"] == true, is_skipped, "{name}");
    }
}

#[test]
fn a_command_is_skipped_if_its_inputs_are_unchanged_and_repeats_after_a_restart() {
    let consul = Consul::start();
    let weigh = |weight: u32| {
        consul.register_as(&json!({"ID": "w1", "Name": "web", "Weights": {"Passing": weight, "Warning": 1}}));
    };
    weigh(1);
    let place = harness::CtsSandbox::new(&consul);
    let define = |name: &str, settings: &str| {
        let command = json!(["sh", "-c", format!("printf . >> {}", place.path().join(name).display())]);
        let condition = "condition \"services\" { names = [\"web\"] }";
        format!("task {{\n name = \"{name}\"\n command = {command}\n {settings}\n {condition}\n}}\n")
    };
    let files =
        define("pool", "drift { every = \"1h\" action = \"correct\" }") + &define("reader", "skip_unchanged = false");
    let calls = || ["pool", "reader"].map(|name| fs::read(place.path().join(name)).unwrap_or_default().len());
    let first = place.ready(&files);
    weigh(2);
    until("the pool is skipped", || first.get("runs?task=pool")["runs"][0]["skipped"] == true);
    until("the reader runs", || first.get("runs?task=reader")["runs"][1]["outcome"] == "success");
    until("it has finished", || first.get("runs?task=reader")["runs"][0]["outcome"] == "success");
    assert_eq!(calls(), [1, 2]);

    first.interrupt();
    let second = place.serve(&files);
    until("the pool repeats", || calls() == [2, 2]);
    until("the repeat leaves no event", || second.get("runs?task=pool")["runs"][0]["skipped"] == true);
}

#[test]
fn a_new_revision_and_a_tripped_guard_are_reported_and_resolved_while_paused() {
    let consul = Consul::start();
    for id in ["w1", "w2"] {
        consul.register_as(&json!({"ID": id, "Name": "web"}));
    }
    let place = harness::CtsSandbox::new(&consul);
    let device = place.path().join("device");
    let files = |port: u16| {
        let command = json!(["sh", "-c", format!("printf {port} > {}", device.display())]);
        format!(
            "task {{\n name = \"t\"\n command = {command}\n min_instances = 2\n condition \"services\" {{ names = [\"web\"] }}\n}}\n"
        )
    };
    let first = place.ready(&files(80));
    assert!(first.call("POST", "cluster/pause", Some(&json!({}))).0 < 300);
    first.interrupt();
    let agent = place.serve(&files(443));
    let sync = || agent.call("GET", "cluster/tasks", None).1["tasks"][0]["sync"].clone();
    until("the new revision waits", || sync()["reason"]["name"] == "paused");
    assert_eq!(agent.call("POST", "tasks/t/run", None).0, 409, "no obstacle names this command");
    consul.deregister("w2");
    until("the guard is shown", || sync()["reason"]["command"] == "quorate task run -override-guard t");
    assert_eq!(agent.call("POST", "tasks/t/run?override_guard=true", None).0, 202);
    until("only the pause is left", || sync()["reason"]["name"] == "paused");
    assert_eq!(fs::read_to_string(&device).unwrap(), "80");
    assert!(agent.call("POST", "cluster/resume", None).0 < 300);
    until("it is in sync", || sync()["state"] == "in-sync");
    assert_eq!(fs::read_to_string(&device).unwrap(), "443");
}
