//! Not in CTS: agents whose token has fewer permissions than the last run's token, and tasks that resume automatically.

use std::fs;

use serde_json::{Value, json};
use test_support::{Consul, Site, until, wait_for};

use crate::harness::CtsSandbox;

const LIMITED: &str = "7d8a1f52-9f6e-4a53-8b8e-0c4f6a1d2e3b";

/// The service `web` is on the nodes `a` and `b`, and the token [`LIMITED`] sees only the first.
fn consul() -> Consul {
    let acl = "acl { enabled = true default_policy = \"deny\" tokens { master = \"root\" } }";
    let consul = Consul::start_with(acl, Some("root"));
    let rules = "service \"web\" { policy = \"read\" }\nnode \"a\" { policy = \"read\" }";
    consul.put("acl/policy", &json!({"Name": "limited", "Rules": rules}));
    consul.put("acl/token", &json!({"SecretID": LIMITED, "Policies": [{"Name": "limited"}]}));
    for node in ["a", "b"] {
        consul.put("catalog/register", &json!({"Node": node, "Address": "10.0.0.1", "Service": {"Service": "web"}}));
    }
    consul
}

/// Returns a task that appends its input to a file as one line.
fn task(file: &std::path::Path) -> String {
    let command = json!(["sh", "-c", "echo $(cat) >> $0", file]);
    format!("task {{\n name = \"t\"\n command = {command}\n condition \"services\" {{ names = [\"web\"] }}\n}}\n")
}

/// Returns the instance count of each run.
fn runs(file: &std::path::Path) -> Vec<usize> {
    let count = |line: &str| serde_json::from_str::<Value>(line).unwrap()["services"].as_object().unwrap().len();
    fs::read_to_string(file).unwrap_or_default().lines().map(count).collect()
}

#[test]
fn an_agent_missing_acl_permissions_is_reported_and_does_not_keep_leadership() {
    let consul = consul();
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let file = site.path().join("inputs");
    site.shape.more = format!("consul {{ address = \"{}\" }}\n{}", consul.address(), task(&file));
    for (number, token) in ["root", LIMITED, "root"].into_iter().enumerate() {
        site[number].env.push(("CONSUL_HTTP_TOKEN".to_owned(), token.to_owned()));
    }
    site.bootstrap();
    until("the first run", || runs(&file) == [2]);

    let get = |number: usize, path| site[number].api_client().get(path).unwrap();
    until("the metric of a2", || get(1, "/metrics").body.contains("quorate_work_check_passed{check=\"consul\"} 0"));
    let ready = get(1, "/readyz?verbose");
    let checks = ready.json::<Value>()["checks"].as_array().unwrap().clone();
    assert!(checks.iter().any(|it| it["check"] == "consul" && it["passed"] == false), "{checks:?}");
    assert!(ready.status == 200 && !ready.body.contains("node:read"), "{}", ready.body);
    let status = wait_for("status names a2", || {
        let status = String::from_utf8(site.command(2, &["status"]).stdout).unwrap();
        Some(status.split_whitespace().collect::<Vec<_>>().join(" ")).filter(|it| it.contains("a2 cannot run tasks"))
    });
    assert!(status.contains("node:read for \"b\""), "{status}");

    site[0].kill();
    site.wait_leader(2, &[1, 2]);
    assert!(runs(&file).iter().all(|count| *count == 2), "{:?}", runs(&file));
    site.end();
}

#[test]
fn acl_filtered_results_after_a_restart_are_applied_only_after_accept_hidden() {
    let consul = consul();
    let mut sandbox = CtsSandbox::new(&consul);
    let file = sandbox.path().join("inputs");
    sandbox.more = "token = \"root\"".to_owned();
    let agent = sandbox.ready(&task(&file));
    assert_eq!(agent.call("POST", "tasks/t/accept-hidden", None).0, 409, "nothing is hidden");
    assert!(agent.interrupt().success());
    drop(agent);

    sandbox.more = format!("token = \"{LIMITED}\"");
    let agent = sandbox.serve(&task(&file));
    until("the right is named", || agent.get("cluster/tasks")["consul"]["faults"].to_string().contains("node:read"));
    assert_eq!(runs(&file), [2]);
    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    let output = sandbox.command(&["task", "accept-hidden", "-auto-approve", &address, "t"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    until("it runs with what it sees", || runs(&file) == [2, 1]);
}

#[test]
fn an_empty_result_for_a_limited_token_holds_only_tasks_with_existing_state() {
    let consul = consul();
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = \"{LIMITED}\"");
    sandbox.driver = "driver \"terraform\" {\n backend \"local\" {}\n}\n".to_owned();
    fs::create_dir_all(sandbox.of("moved", "terraform.tfstate.d/moved")).unwrap();
    let module =
        |name| crate::harness::task(name, "addresses", &format!("condition \"services\" {{ regexp = \"-{name}$\" }}"));
    let tasks = module("new") + &module("moved");
    let agent = sandbox.serve(&tasks);
    until("the new task runs", || agent.status("new") == "successful");
    until("the other is held", || agent.get("cluster/tasks")["consul"]["faults"].to_string().contains("-moved$"));
    assert_eq!(agent.status("moved"), "unknown");
    assert!((200..300).contains(&agent.call("POST", "tasks/moved/accept-hidden", None).0));
    until("it runs", || agent.status("moved") == "successful");
    assert!(agent.interrupt().success());
    drop(agent);

    let agent = sandbox.serve(&tasks);
    until("both have their answers after a restart", || {
        let consul = &agent.get("cluster/tasks")["consul"];
        consul["watched"] == 2 && consul["waiting"] == 0 && consul["faults"] == json!([])
    });
}

#[test]
fn a_failed_task_is_retried_automatically() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let agent = sandbox.ready(
        "task {\n name = \"t\"\n command = [\"test\", \"-e\", \"device\"]\n condition \"services\" { names = [\"web\"] }\n \
         policy { retries = 0 retry_later = true retry_later_base = \"1s\" retry_later_cap = \"1s\" }\n}\n",
    );
    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    until("`task show` has the next time", || {
        let output = sandbox.command(&["task", "show", &address, "t"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("Next retry")
    });
    fs::write(sandbox.path().join("device"), "").unwrap();
    until("it succeeds", || agent.status("t") == "successful");
    let task = &agent.get("cluster/tasks")["tasks"][0];
    assert_eq!((&task["events"][0]["trigger"], task.get("next_retry")), (&json!("retry"), None));
}
