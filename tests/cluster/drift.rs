//! Drift checks with a real Terraform, across a failover. Needs `terraform` or `tofu` on the PATH. Profile `calm`.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;
use test_support::{Site, eventually, until};

const MODULE: &str = "variable \"services\" {}\nresource \"terraform_data\" \"it\" { input = \"as configured\" }\n";

/// Runs Terraform, and writes each call to the file `calls`. A plan waits as long as there is a file `gate`.
const WRAPPER: &str = r#"#!/bin/sh
here=$(dirname "$0")
echo "$*" >> "$here/calls"
case "$*" in *plan*) while [ -e "$here/gate" ]; do echo waits >> "$here/calls"; sleep 0.1; done ;; esac
exec "$(command -v terraform || command -v tofu)" "$@"
"#;

/// Three agents with one task that has been applied.
fn applied(action: &str) -> Site {
    applied_with(action, "", "")
}

/// `in_cluster` is added to the `cluster` block, and `options` to the task.
fn applied_with(action: &str, in_cluster: &str, options: &str) -> Site {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.in_cluster = String::from(in_cluster);
    let module = site.path().join("module");
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE).unwrap();
    let program = site.path().join("terraform");
    std::fs::write(&program, WRAPPER).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    site.shape.more = format!(
        "task {{\n  name = \"net\"\n  module = \"{}\"\n  drift {{ every = \"10s\" action = \"{action}\" }}\n\
         {options}}}\ndriver \"terraform\" {{\n  path = \"{}\"\n}}\n",
        module.display(),
        site.path().display()
    );
    site.bootstrap();
    eventually("it is applied", || task(&site, 0).is_some_and(|task| task["events"][0]["outcome"] == "success"));
    site
}

fn task(site: &Site, agent: usize) -> Option<Value> {
    let answer = site[agent].get("/v1/cluster/tasks").filter(|answer| answer.status == 200)?;
    answer.json::<Value>()["tasks"].as_array()?.first().cloned()
}

/// Changes the resource that the task made.
fn tamper(site: &Site) {
    let pulled = site.command(1, &["state", "pull", "net"]);
    let text = String::from_utf8(pulled.stdout).unwrap();
    let mut state: Value = serde_json::from_str(&text.replace("as configured", "by hand")).unwrap();
    state["serial"] = Value::from(state["serial"].as_u64().unwrap() + 1);
    let file = site.path().join("tampered.tfstate");
    std::fs::write(&file, state.to_string()).unwrap();
    let pushed = site.command(1, &["state", "push", "net", file.to_str().unwrap()]);
    assert!(pushed.status.success(), "{}", String::from_utf8_lossy(&pushed.stderr));
}

#[test]
fn reported_drift_survives_failover_and_clears_after_the_next_run() {
    let site = applied("report");
    eventually("it is looked", || task(&site, 1).is_some_and(|task| task["drift"]["checked"].is_string()));
    assert!(task(&site, 1).unwrap()["drift"]["found"].is_null());
    tamper(&site);
    let mut found = Value::Null;
    eventually("the drift is found", || {
        found = task(&site, 2).map_or_default(|task| task["drift"]["found"].clone());
        found.is_object()
    });
    let text = found["text"].as_str().unwrap();
    assert!(text.contains("Plan: 0 to add, 1 to change, 0 to destroy."), "{text}");
    assert_eq!(task(&site, 1).unwrap()["events"].as_array().unwrap().len(), 1, "nothing was run");
    let list = site.command(1, &["task", "list"]);
    assert!(String::from_utf8_lossy(&list.stdout).contains("drift"), "{}", String::from_utf8_lossy(&list.stdout));
    let run = found["run"].as_str().unwrap();
    let mut log = String::new();
    eventually("the log of the look is there", || {
        log = site[1].get(&format!("/v1/runs/{run}/log")).map_or_default(|answer| answer.body);
        log.contains("by hand") && log.contains("drift-check")
    });
    let told = site.command(1, &["task", "logs", "-run", run, "net"]);
    assert!(String::from_utf8_lossy(&told.stdout).contains("by hand"), "{told:?}");
    assert!(site[0].get("/metrics").unwrap().body.contains("quorate_task_drifted{task=\"net\"} 1"));

    // The result is visible shortly before it reaches a majority. One more check guarantees that it is replicated.
    eventually("it is looked once more", || {
        task(&site, 2).is_some_and(|task| task["drift"]["found"]["run"] != found["run"])
    });
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("the next leader knows it", || {
        task(&site, 2).is_some_and(|task| task["drift"]["found"]["since"] == found["since"])
    });
    let resources = serde_json::json!([{"address": "module.net.terraform_data.it", "action": "update"}]);
    assert_eq!(task(&site, 2).unwrap()["drift"]["found"]["resources"], resources);
    assert_eq!(task(&site, 2).unwrap()["events"][0]["changes"]["summary"]["text"], "+1 ~0 -0");
    assert_eq!(site[2].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    eventually("the run has made it as it should be", || {
        task(&site, 2).is_some_and(|task| task["drift"]["found"].is_null() && task["activity"]["state"] == "idle")
    });
    site.end();
}

#[test]
fn a_drift_check_interrupted_by_failover_is_repeated_and_applies_nothing() {
    let site = applied("report");
    let calls = || std::fs::read_to_string(site.path().join("calls")).unwrap();
    let (gate, applies) = (site.path().join("gate"), calls().matches("apply").count());
    std::fs::write(&gate, "").unwrap();
    eventually("a look is under way", || calls().contains("waits"));
    let before = task(&site, 1).unwrap()["drift"]["checked"].clone();
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    std::fs::remove_file(&gate).unwrap();
    eventually("the next leader looks", || {
        task(&site, 2).is_some_and(|task| task["drift"]["checked"].is_string() && task["drift"]["checked"] != before)
    });
    assert_eq!(task(&site, 1).unwrap()["events"].as_array().unwrap().len(), 1, "nothing was run");
    let calls = std::fs::read_to_string(site.path().join("calls")).unwrap();
    assert_eq!(calls.matches("apply").count(), applies, "{calls}");
    site.end();
}

#[test]
fn drift_is_corrected_if_configured() {
    let site = applied("correct");
    tamper(&site);
    eventually("it is corrected", || {
        let task = task(&site, 1).unwrap_or_default();
        task["events"][0]["trigger"] == "drift" && task["events"][0]["outcome"] == "success"
    });
    let pulled = site.command(1, &["state", "pull", "net"]);
    assert!(String::from_utf8_lossy(&pulled.stdout).contains("as configured"));
    assert!(task(&site, 1).unwrap()["drift"]["found"].is_null());
    site.end();
}

#[test]
fn a_run_interrupts_a_hanging_drift_check_which_is_repeated_later() {
    for (in_cluster, options) in [("", ""), ("executors = \"members\"", "run_on { ids = [\"a3\"] }\n")] {
        let site = applied_with("report", in_cluster, options);
        let calls = || std::fs::read_to_string(site.path().join("calls")).unwrap();
        let (gate, applies) = (site.path().join("gate"), calls().matches("apply").count());
        std::fs::write(&gate, "").unwrap();
        until("a check hangs", || calls().contains("waits"));
        assert!(site.command(0, &["task", "run", "net"]).status.success());
        until("the run finishes", || task(&site, 0).is_some_and(|task| task["events"][0]["trigger"] == "request"));
        assert_eq!(calls().matches("apply").count(), applies + 1);
        let after = task(&site, 0).unwrap();
        assert!(after["events"].as_array().unwrap().iter().all(|event| event["outcome"] == "success"), "{after}");
        assert!(after["holds"].is_null() && after["drift"]["error"].is_null(), "{after}");
        std::fs::remove_file(&gate).unwrap();
        until("the check is repeated", || {
            task(&site, 0).is_some_and(|task| task["drift"]["checked"] != after["drift"]["checked"])
        });
        site.end();
    }
}
