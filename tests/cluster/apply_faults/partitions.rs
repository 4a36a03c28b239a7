//! The leader is cut off from the other agents during an apply.

use std::fs;

use serde_json::Value;
use test_support::Site;

use super::{Fixture, MODULE};

fn cut_off(module: &str, config: &str) -> Fixture {
    let mut net = Fixture::new(Site::on_hosts(3, "lan", "1h", Vec::new()), module, config, "grace = \"8s\"");
    net.start_apply();
    for other in [1, 2] {
        net.0.net.as_ref().unwrap().drop_incoming(0, other);
        net.0.net.as_ref().unwrap().drop_incoming(other, 0);
    }
    net
}

#[test]
fn the_warning_is_withdrawn_when_the_agent_reports_that_its_backend_has_the_state() {
    let net = cut_off(MODULE, "driver \"terraform\" {\n backend \"local\" { workspace_dir = \"DIR/states\" }\n}");
    net.wait_task(1, "the task has a warning", |task| task["holds"][0]["reason"] == "lost-apply");
    net.open_gate();
    net.0.net.as_ref().unwrap().heal();
    net.wait_task(1, "the warning is gone", |task| task["name"] == "net" && task["holds"].is_null());
    net.assert_nothing_lost(1);
}

#[test]
fn a_file_that_conflicts_only_with_a_failed_apply_leaves_a_warning() {
    let refusal = "resource \"terraform_data\" \"refused\" {\n depends_on = [terraform_data.slow]\n \
                   provisioner \"local-exec\" { command = \"test -e DIR/allowed\" }\n}\n";
    let net = cut_off(&format!("{MODULE}{refusal}"), "");
    net.0[0].wait_log("a run could not write its state");
    net.open_gate();
    net.wait_task(1, "a later apply has failed", |task| task["events"][0]["outcome"] == "failure");
    net.0.net.as_ref().unwrap().heal();
    let is_superseded =
        |task: &Value| task["holds"][0]["text"].as_str().is_some_and(|it| it.contains("a later apply ran"));
    let holds = net.wait_task(1, "the file is known", is_superseded)["holds"].take();
    assert!(holds[0]["held"] == false && holds[1].is_null(), "{holds}");
    assert_eq!(holds[0]["resources"][0]["address"], "module.net.terraform_data.it");
    fs::write(net.0.path().join("allowed"), "").unwrap();
    net.run(1, "task run net");
    net.wait_in_sync(1);
    net.0.end();
}
