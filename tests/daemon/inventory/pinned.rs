//! An edit that needs a higher cluster version than the pinned one.

use std::fs;

use serde_json::{Value, json};
use test_support::{Agent, Sandbox, free_port, stderr, stdout, until};

use super::{CONFIG, prints, quorate, web};

#[test]
fn an_edit_that_waits_for_the_cluster_version_stops_the_task_only_if_it_restricts_runs() {
    let (sandbox, port) = (Sandbox::new(), free_port());
    prints(&sandbox, &json!([web("a")]));
    let agent = sandbox.start(&config(11, port, ""));
    assert!(quorate(&sandbox, &agent, &["task", "wait"]).status.success());
    let original = fs::read_to_string(sandbox.path("agent.hcl")).unwrap();
    for (more, expected) in
        [("", "files-wait"), (r#"targets = ["lb"]"#, "cluster-version"), ("enabled = false", "cluster-version")]
    {
        let edited = config(11, port, &format!("order_only = true {more}"));
        sandbox.file("agent.hcl", original.replace(&config(11, port, ""), &edited));
        let output = quorate(&sandbox, &agent, &["reload"]);
        let said = stdout(&output) + &stderr(&output);
        assert!(
            said.contains("waits: the new definition of task lb: `order_only") && !said.contains("deploy"),
            "{said}"
        );
        until(expected, || obstacle(&agent) == expected);
        let events = agent.events("lb").len();
        quorate(&sandbox, &agent, &["task", "run", "-wait", "lb"]);
        assert_eq!(agent.events("lb").len() - events, usize::from(expected == "files-wait"), "{more}");
    }
}

#[test]
fn a_pinned_cluster_stores_no_newer_key_and_applies_it_once_the_pin_is_removed() {
    let (sandbox, port) = (Sandbox::new(), free_port());
    prints(&sandbox, &json!([web("a")]));
    let agent = sandbox.start(&config(11, port, ""));
    assert!(quorate(&sandbox, &agent, &["task", "wait"]).status.success());
    agent.stop();

    let agent = sandbox.start(&config(11, port, "order_only = true"));
    until("the edit waits", || obstacle(&agent) == "files-wait");
    agent.stop();
    let files = fs::read_dir(sandbox.path("quorate-data")).unwrap();
    let bytes: Vec<u8> = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap_or_default()).collect();
    let stored = String::from_utf8_lossy(&bytes);
    assert!(stored.contains(r#""after""#) && !stored.contains(r#""order_only""#));

    let agent = sandbox.start(&config(12, port, "order_only = true"));
    until("the edit takes effect", || {
        agent.get("/v1/tasks/lb").is_some_and(|it| it.json::<Value>()["task"]["order_only"] == true)
    });
}

/// Adds the task `lb` after the task `t`, and pins the cluster version.
fn config(version: u8, gossip_port: u16, edit: &str) -> String {
    format!(
        r#"{CONFIG}
        high_availability {{ cluster {{ version = {version} gossip {{ bind = "127.0.0.1:{gossip_port}" profile = "calm" }} }} }}
        target "lb" {{}}
        task {{ name = "lb" command = ["true"] after = ["t"] {edit} condition "services" {{ inventory = "site" names = ["web"] }} }}"#
    )
}

/// Returns the name of the first obstacle of `lb`.
fn obstacle(agent: &Agent) -> Value {
    let body = agent.get("/v1/cluster/tasks").map_or(Value::Null, |it| it.json::<Value>());
    body["tasks"][1]["obstacles"][0]["name"].clone()
}
