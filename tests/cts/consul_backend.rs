//! A state in Consul: what recording its version costs, and a rename while it is missing an apply.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};
use test_support::wait::LONG_LIMIT;
use test_support::{Consul, stderr, stdout, until, within};

use crate::harness::{CtsAgent, CtsSandbox, task};
use crate::state::SERVICES;

#[test]
fn only_a_state_in_another_consul_is_pulled_before_and_after_an_apply() {
    let (consul, other) = (Consul::start(), Consul::start());
    consul.register("api", "api-0", "10.0.0.1");
    let in_other = format!("address = \"{}\"", other.address());
    let backends =
        [("gzip = true", "apply"), ("path = \"plain\"\n gzip = false", "apply"), (&in_other, "state apply state")];
    for (index, (backend, expected)) in backends.into_iter().enumerate() {
        let mut sandbox = CtsSandbox::new(&consul);
        let (wrapper, calls) = (sandbox.path().join("terraform"), sandbox.path().join("calls"));
        let program = "exec \"$(command -v terraform || command -v tofu)\" \"$@\"";
        fs::write(&wrapper, format!("#!/bin/sh\necho $1 >> {}\n{program}\n", calls.display())).unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        sandbox.driver = format!(
            "driver \"terraform\" {{\n path = {}\n backend \"consul\" {{\n {backend}\n }}\n}}\n",
            json!(wrapper)
        );
        let agent = sandbox.ready(&task("edge", "counted", SERVICES));
        let checkpoint = agent.checkpoint("edge");
        fs::write(&calls, "").unwrap();
        consul.register("api", &format!("api-{}", index + 1), "10.0.0.1");
        checkpoint.wait(1);
        assert_eq!(fs::read_to_string(&calls).unwrap().split_whitespace().collect::<Vec<_>>().join(" "), expected);
    }
}

/// Notes each creation, which then waits while the file `slow` exists.
const MEMBERS: &str = r#"
variable "services" {}
resource "terraform_data" "member" {
  for_each = toset([for service in var.services : service.id])
  provisioner "local-exec" { command = "echo ${each.key} >> ../../created; while [ -e ../../slow ]; do sleep 0.1; done" }
}
"#;

fn problem(agent: &CtsAgent<'_>, kind: &str) -> Option<Value> {
    agent.get("attention")["problems"].as_array()?.iter().find(|problem| problem["kind"] == kind).cloned()
}

#[test]
fn a_renamed_task_gets_its_state_only_after_the_unsaved_one_is_pushed() {
    let mut consul = Consul::on_disk(&json!({}), None);
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    sandbox.module("members", MEMBERS);
    let created = || fs::read_to_string(sandbox.path().join("created")).unwrap_or_default();
    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    let quorate = |words: &str| {
        sandbox.command(&words.split(' ').chain([address.as_str()]).collect::<Vec<_>>()).output().unwrap()
    };
    let agent = sandbox.ready(&task("edge", "members", SERVICES));
    let hold = || agent.get("cluster/tasks")["tasks"][0]["holds"][0].clone();
    fs::write(sandbox.path().join("slow"), "").unwrap();
    consul.register("api", "api-2", "10.0.0.2");
    until("the apply is under way", || created().contains("api-2"));
    consul.stop();
    fs::remove_file(sandbox.path().join("slow")).unwrap();
    within(LONG_LIMIT, "the state is not saved", || hold()["reason"] == "unsaved-state");

    sandbox.configure(&task("border", "members", SERVICES));
    assert!(quorate("reload").status.success());
    until("the new task is held", || hold()["reason"] == "renamed");
    assert!(hold()["text"].to_string().contains("first resolve its unsaved state"), "{}", hold());
    consul.restart();
    let refusal = stderr(&quorate("state move -auto-approve edge border"));
    assert!(refusal.contains("cannot be moved yet"), "{refusal}");
    assert!(stdout(&quorate("status")).contains("errored.tfstate"));

    let advice = problem(&agent, "state-not-saved").unwrap()["command"].as_str().unwrap().to_owned();
    let (push, dismiss) = advice.split_once(" && quorate ").unwrap();
    let push = push.replacen("terraform", "$(command -v terraform || command -v tofu)", 1);
    within(LONG_LIMIT, "the apply's lock has expired, and the file is pushed", || {
        Command::new("sh").args(["-c", &push]).output().unwrap().status.success()
    });
    assert!(quorate(dismiss).status.success());
    until("the advice is gone", || {
        problem(&agent, "state-not-saved").is_none() && !hold()["text"].to_string().contains("unsaved")
    });
    let moved = quorate("state move -auto-approve edge border");
    assert!(moved.status.success(), "{moved:?}");
    consul.register("api", "api-3", "10.0.0.3");
    until("the new task has applied the change", || created().contains("api-3"));
    assert_eq!(created(), "api-1\napi-2\napi-3\n");
}
