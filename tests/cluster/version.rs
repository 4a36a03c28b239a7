//! The cluster version. An agent that pins it simulates an older release; `scripts/suites/upgrade` uses real
//! ones. Profile `calm`.

use quorate_cluster::version::NEWEST;
use serde_json::{Value, json};
use test_support::{Site, eventually};

fn details(site: &Site, number: usize) -> Value {
    site[number].get("/v1/cluster").map_or(Value::Null, |answer| answer.json::<Value>()["details"].clone())
}

fn says(site: &Site, number: usize, command: &str) -> String {
    let output = site.command(number, &[command]).stdout;
    String::from_utf8_lossy(&output).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Starts three agents, of which the last holds the version at 11.
fn held() -> Site {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let mut old = site.shape.clone();
    old.in_cluster.push_str("\nversion = 11");
    site.configure(0);
    site.configure(1);
    site.configure_as(2, &old);
    for number in 0..3 {
        site[number].start();
    }
    site.wait_leader(0, &[0, 1, 2]);
    site.wait_view(1, "a3 has a version", |view| view.members.iter().any(|m| m.id == "a3" && !m.version.is_empty()));
    site
}

#[test]
fn new_features_activate_automatically_after_the_last_agent_is_upgraded() {
    let mut site = held();
    let task = json!({"task": {"name": "made", "command": ["true"], "condition": {"members": {}}}});
    eventually("a task is created", || {
        site[0].send("POST", "/v1/tasks", Some(&task)).is_some_and(|it| it.status == 201)
    });
    let ordered = json!({"task": {
        "name": "ordered", "command": ["true"], "after": ["made"], "order_only": true,
        "condition": {"services": {"names": ["web"]}},
    }});
    let refused = site[1].send("POST", "/v1/tasks", Some(&ordered)).unwrap();
    assert!(refused.status == 409 && refused.body.contains("because of a3"), "{}", refused.body);
    for command in ["status", "members"] {
        let text = says(&site, 1, command);
        assert!(text.contains(&format!("cluster version 11; held below {NEWEST} by a3")), "{text}");
    }
    assert!(site[0].get("/metrics").unwrap().body.contains("quorate_cluster_version 11\n"));

    site[2].kill();
    site.wait_view(0, "a3 is down", |view| view.members[2].state == "down");
    assert_eq!(details(&site, 0)["cluster_version"]["held_by"], json!(["a3"]), "an absent voter counts");

    site.start(2);
    for number in 0..3 {
        eventually("the version has risen", || details(&site, number)["cluster_version"]["version"] == NEWEST);
    }
    eventually("the task is created", || {
        site[1].send("POST", "/v1/tasks", Some(&ordered)).is_some_and(|it| it.status == 201)
    });
    site.end();
}
