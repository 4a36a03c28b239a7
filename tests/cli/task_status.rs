//! Task statuses and error summaries from real agents.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use test_support::{ApiSite, Sandbox, wait_for};

use super::{FakeApi, answers, stderr, stdout};

fn run(site: &ApiSite, line: &str) -> String {
    let out = site.quorate(0, None, &line.split(' ').collect::<Vec<_>>());
    assert!(out.status.success(), "{line}: {out:?}");
    stdout(&out)
}

/// Waits until the API reports this status, checks that the CLI agrees, and returns the task.
fn expect_status(site: &ApiSite, name: &str, status: &str) -> Value {
    let task = wait_for(&format!("{name} is {status}"), || {
        let task = site.call(0, "GET", &format!("/v1/cluster/tasks?task={name}"), None).1["tasks"][0].clone();
        (task["summary"]["status"] == status.replace(' ', "-")).then_some(task)
    });
    let shown = run(site, &format!("task show {name}"));
    assert!(shown.starts_with(&format!("Task       {name}\nStatus     {status}")), "{shown}");
    let list = run(site, &format!("task list {name}"));
    assert!(list.contains("  SUMMARY\n") && list.ends_with(&format!("  {status}\n")), "{list}");
    task
}

#[test]
fn the_api_and_the_cli_report_the_same_status() {
    let tasks = r#"
task { name = "fails"  command = ["false"]  policy { retries = 0 } }
task { name = "off"  command = ["true"]  enabled = false }
task { name = "works"  command = ["true"] }
task { name = "slow"  command = ["sleep", "600"] }
task { name = "later"  command = ["true"]  after = ["fails"] }
"#;
    let mut site = ApiSite::new(1, tasks);
    site.bootstrap();
    assert_eq!(expect_status(&site, "fails", "failing")["status"], "errored");
    for (name, status) in [("off", "disabled"), ("works", "in sync"), ("slow", "running"), ("later", "waiting")] {
        expect_status(&site, name, status);
    }
    let status = run(&site, "status");
    let table = status.split("\n\n").find(|paragraph| paragraph.starts_with("TASK ")).unwrap();
    let rows: Vec<Vec<&str>> = table
        .lines()
        .skip(1)
        .map(|line| line.split("  ").filter(|cell| !cell.is_empty()).map(str::trim).take(2).collect())
        .collect();
    let expected =
        [["fails", "failing"], ["later", "waiting"], ["slow", "running"], ["works", "in sync"], ["off", "disabled"]];
    assert_eq!(rows, expected, "{status}");
    assert!(site.call(0, "POST", "/v1/tasks/slow/cancel", None).0 < 300);
    expect_status(&site, "slow", "blocked");
}

#[test]
fn a_failed_apply_shows_the_response_from_the_device() {
    let device = FakeApi::start(|_| (403, json!({})));
    let sandbox = Sandbox::new();
    let module = r#"
variable "services" { type = any }
variable "password" { type = string }
resource "terraform_data" "pool" {
  provisioner "local-exec" {
    command = "echo updating the pool\necho $(curl -fsS URL/pool 2>&1) for ${var.password}\nexit 1"
  }
}
"#;
    sandbox.file("lb/main.tf", module.replace("URL", &device.url));
    let variables = sandbox.file("lb.tfvars", "password = \"correct-horse-battery\"\n");
    let task_block = format!(
        r#"task {{
  name = "lb"  module = "{}"  approval = "always"  variable_files = ["{}"]  sensitive_variables = ["password"]
  policy {{ retries = 0 }}
}}"#,
        sandbox.path("lb").display(),
        variables.display()
    );
    let mut site = ApiSite::new(1, &task_block);
    site.bootstrap();
    expect_status(&site, "lb", "needs approval");
    let approval = site.quorate(0, None, &["task", "approve", "-auto-approve", "-wait", "lb"]);
    assert!(stderr(&approval).contains("Cause: curl: (22)"), "{approval:?}");

    let task = expect_status(&site, "lb", "failing");
    let cause = task["summary"]["error"].as_str().unwrap();
    assert!(cause.starts_with("curl: (22)") && cause.contains("403") && !cause.contains("horse"), "{task}");
    assert_eq!(task["events"][0]["error_summary"], cause);
    assert_eq!(site.call(0, "GET", "/v1/runs?task=lb", None).1["runs"][0]["error_summary"], cause);
    for line in ["status", "task show lb"] {
        let shown = run(&site, line);
        assert!(shown.contains(cause), "{shown}");
    }

    sandbox.file("tasks/other.hcl", task_block.replace(r#""lb""#, r#""other""#).replace(r#"approval = "always""#, ""));
    let task_dir = sandbox.path("tasks").display().to_string();
    let deployment = site.quorate(0, None, &["task", "deploy", "-auto-approve", "-task-dir", &task_dir]);
    assert!((stdout(&deployment) + &stderr(&deployment)).contains("Cause: curl: (22)"), "{deployment:?}");
}

#[test]
fn status_waits_briefly_for_a_new_leader_to_load_the_tasks() {
    for (stale_responses, is_reported) in [(1, false), (usize::MAX, true)] {
        let responses = AtomicUsize::new(0);
        let agent = FakeApi::start(move |request| {
            let (status, mut body) = answers(request);
            if body.get("tasks").is_some() && responses.fetch_add(1, Ordering::Relaxed) < stale_responses {
                body["stale_since"] = json!("2026-11-23T04:00:00Z");
            }
            (status, body)
        });
        let shown = stdout(&agent.run(&["status"]));
        assert_eq!(shown.contains("responding"), is_reported, "{shown}");
    }
}
