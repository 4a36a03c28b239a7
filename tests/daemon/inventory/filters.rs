//! `filter` on an inventory, in files and through the API.

use std::fs;

use serde_json::{Value, json};
use test_support::{Sandbox, stdout, until};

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
