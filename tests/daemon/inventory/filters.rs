//! `filter` on an inventory, in files and through the API.

use std::fs;

use serde_json::{Value, json};
use test_support::{Sandbox, free_port, stdout, until};

use super::{CONFIG, prints, quorate, runs};

#[test]
fn a_filter_keeps_a_canary_out_until_it_is_promoted() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &instances("stable", "canary"));
    let agent = sandbox.start(&config(r#""canary" not in Service.Tags"#));
    until("the first run", || runs(&sandbox) == [1]);
    for (list, goal) in [(instances("stable", "stable"), "-added=b"), (instances("canary", "canary"), "-removed=b")] {
        prints(&sandbox, &list);
        let output = quorate(&sandbox, &agent, &["task", "wait", goal]);
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(runs(&sandbox), [1, 2, 0]);
    let shown = stdout(&quorate(&sandbox, &agent, &["task", "show", "t"]));
    assert!(shown.contains("web") && !shown.contains("matches nothing"), "{shown}");

    let create = |filter: &str| {
        let task = json!({
            "name": "api", "command": ["sh", "-c", "cat > api-input"],
            "condition": {"schedule": {"cron": "0 0 1 1 *"}},
            "module_input": {"services": {"inventory": "site", "regexp": "^w", "filter": filter}},
        });
        agent.send("POST", "/v1/tasks?run=now", Some(&json!({"task": task}))).unwrap().parts()
    };
    let (status, body) = create("not Check.Status == passing");
    let expected = ["at character 5", "did you mean `Checks.Status`?"];
    assert!(status == 400 && expected.iter().all(|part| body.to_string().contains(part)), "{body}");
    let (_, body) = create("Checks.Status != passing");
    assert_eq!(body["task"]["module_input"]["services"]["filter"], "Checks.Status != passing", "{body}");
    let input: Value = serde_json::from_slice(&fs::read(sandbox.path("api-input")).unwrap()).unwrap();
    assert_eq!(input["services"].as_object().unwrap().keys().collect::<Vec<_>>(), ["c"]);
    assert_eq!(input["services"]["c"]["status"], "critical");
}

#[test]
fn a_pinned_cluster_stores_no_filter_and_applies_it_once_the_pin_is_removed() {
    let filtered = config("canary not in Service.Tags");
    let pinned = |config: &str, version: u8| {
        let gossip = format!(r#"gossip {{ bind = "127.0.0.1:{}" profile = "calm" }}"#, free_port());
        format!("{config}high_availability {{ cluster {{ version = {version} {gossip} }} }}")
    };
    for first_version in [6, 7] {
        let sandbox = Sandbox::new();
        prints(&sandbox, &instances("stable", "canary"));
        let agent = sandbox.start(&pinned(CONFIG, first_version));
        until("the task exists", || quorate(&sandbox, &agent, &["task", "show", "t"]).status.success());
        agent.stop();

        let agent = sandbox.start(&pinned(&filtered, 7));
        until("the task waits", || {
            let body = agent.get("/v1/cluster/tasks").map_or(Value::Null, |it| it.json::<Value>());
            body["tasks"][0]["obstacles"][0]["name"]
                == if first_version == 6 { "cluster-version" } else { "files-wait" }
        });
        agent.stop();
        let files = fs::read_dir(sandbox.path("quorate-data")).unwrap();
        let bytes: Vec<u8> = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap_or_default()).collect();
        let stored = String::from_utf8_lossy(&bytes);
        assert!(stored.contains(r#""origin""#) && !stored.contains("canary not in"), "from version {first_version}");

        let _agent = sandbox.start(&pinned(&filtered, 8));
        until("the filter takes effect", || runs(&sandbox).last() == Some(&1));
    }
}

#[test]
fn config_check_validates_and_tries_filters() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &instances("stable", "canary"));
    for (filter, is_valid, expected) in [
        ("canary in Service.Tags", true, "gets 1 instance from"),
        ("Checks.Status != ``", true, "gets 3 instances from"),
        ("Service.Meta.env matches prod", true, "instances without the key"),
        ("Service.Weights.Passing == 1", false, "does not support the selector"),
        ("Service.Tags contains", false, "at character 22: expected a value"),
    ] {
        sandbox.file("a.hcl", config(filter).replace(r#"names = ["web"]"#, r#"regexp = "web""#));
        let output = sandbox.run(&["config", "check", "-config-file=a.hcl", "-json", "-poll-inventories"]);
        let report = stdout(&output);
        assert!(output.status.success() == is_valid && report.contains(expected), "{report}");
        assert!(!report.contains("Consul will reject") && !report.contains("only passing"), "{report}");
    }
}

fn config(filter: &str) -> String {
    CONFIG.replace("names =", &format!("filter = {filter:?} names ="))
}

/// Returns two passing instances with these tags, and a critical one.
fn instances(first: &str, second: &str) -> Value {
    json!([
        {"id": "a", "name": "web", "address": "10.0.0.1", "tags": [first]},
        {"id": "b", "name": "web", "address": "10.0.0.2", "tags": [second]},
        {"id": "c", "name": "web", "address": "10.0.0.3", "status": "critical"},
    ])
}
