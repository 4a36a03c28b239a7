//! The CLI with an agent of a later release, whose states it does not know.

use serde_json::{Value, json};
use test_support::request::Request;

use super::{FakeApi, answers, cluster, code, stdout, tasks};

fn problems() -> Value {
    let subject = json!({"kind": "cluster", "name": ""});
    let advice = json!({"reason": "new-problem", "steps": []});
    json!([{"kind": "new-kind", "severity": "new-severity", "subject": subject, "text": "new-problem", "advice": advice, "group": 0}])
}

fn later_cluster() -> Value {
    let mut body = cluster(1, "new-member");
    body["health"] = json!({"status": "new-health", "failure_tolerance": 0, "problems": []});
    body
}

fn later_tasks() -> Value {
    let mut body = tasks();
    body["differences"] = json!({"cts-02": {"web": "new-difference"}});
    let (task, time) = (&mut body["tasks"][0], "2026-11-23T04:00:00Z");
    task["status"] = json!("new-status");
    task["activity"] = json!({"state": "new-activity"});
    task["sync"] = json!({"state": "new-sync", "needs_person": false, "overdue": false});
    task["summary"] = json!({"status": "new-summary", "reason": "a reason"});
    let step = json!({"label": "a label", "command": "a command", "effect": "new-effect"});
    let advice = json!({"reason": "a text", "cause": "new-obstacle", "steps": [step]});
    task["obstacles"] =
        json!([{"name": "new-obstacle", "text": "a text", "advice": advice, "ends": "new-end", "chosen": false}]);
    task["events"] = json!([{
        "id": "1a2b", "success": false, "outcome": "new-outcome", "start_time": time, "end_time": time,
        "epoch": 7, "trigger": "new-trigger",
    }]);
    body
}

fn later_agent(request: &Request) -> (u16, Value) {
    match request.path.split('?').next() {
        Some("/v1/cluster") => (200, later_cluster()),
        Some("/v1/cluster/tasks") => (200, later_tasks()),
        Some("/v1/attention") => (200, json!({"problems": problems(), "request_id": "r"})),
        _ => answers(request),
    }
}

#[test]
fn unknown_states_are_printed_by_name_and_never_as_in_sync() {
    let agent = FakeApi::start(later_agent);
    for (command, names) in [
        ("members", "member"),
        ("status", "member health summary problem"),
        ("task list", "status activity sync summary"),
        ("task show web", "summary obstacle outcome trigger"),
    ] {
        let out = agent.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(code(&out), 0, "{command}: {out:?}");
        let text = stdout(&out);
        for name in names.split(' ') {
            assert!(text.contains(&format!("new-{name}")), "{command} omits new-{name}:\n{text}");
        }
        assert!(!text.contains("in sync"), "{command}:\n{text}");
    }
}

#[test]
fn unknown_states_pass_through_to_json() {
    let out = FakeApi::start(later_agent).run(&["status", "-json"]);
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(report["cluster"], later_cluster());
    assert_eq!(report["tasks"], later_tasks());
    assert_eq!(report["problems"], problems());
}
