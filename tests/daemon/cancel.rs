//! Runs that are stopped early, on a single agent with real programs. Needs Terraform on the PATH.

use serde_json::{Value, json};
use test_support::{Agent, Sandbox, poll};

use super::support::script;

/// Writes its PID and then runs forever. Tests prepend their SIGINT trap.
const HANG: &str = "echo $$ > pid; while :; do sleep 0.05; done";

fn task(name: &str, script: &str, more: &str) -> String {
    format!("task {{\n  name = \"{name}\"\n  command = [\"sh\", \"-c\", {script:?}]\n  {more}\n}}\n")
}

/// Waits until the run has started, and returns its PID.
fn pid(sandbox: &Sandbox) -> String {
    poll(|| std::fs::read_to_string(sandbox.path("pid")).ok().filter(|text| text.ends_with('\n'))).trim().to_owned()
}

fn is_alive(pid: &str) -> bool {
    std::path::Path::new("/proc").join(pid).exists()
}

fn cancel(agent: &Agent, task: &str, query: &str) -> Value {
    let (status, body) = agent.post(&format!("/v1/tasks/{task}/cancel{query}"), "");
    assert_eq!(status, 202, "{body}");
    body
}

fn command(sandbox: &Sandbox, agent: &Agent, words: &[&str]) -> (bool, String) {
    let address = format!("http://{}", agent.addr);
    let (name, flags) = words.split_last().unwrap();
    let args: Vec<&str> = flags.iter().copied().chain(["-http-addr", address.as_str(), *name]).collect();
    let output = sandbox.run(&args);
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text)
}

#[test]
fn a_command_that_ignores_sigint_is_killed_after_its_grace_period() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start(&task("hang", &format!("trap '' INT; {HANG}"), "grace = \"1s\""));
    let pid = pid(&sandbox);
    let (well, text) = command(&sandbox, &agent, &["task", "cancel", "hang"]);
    assert!(well && text.contains("'hang' cancel complete! The run ended: canceled by 127.0.0.1:"), "{text}");
    assert!(text.contains("no other run is queued"), "{text}");
    assert!(!is_alive(&pid));
    let event = agent.event("hang");
    let error = event["error"]["message"].as_str().unwrap();
    assert!(event["success"] == false && error.starts_with("canceled by ") && error.ends_with("through a1"), "{event}");
    let (well, text) = command(&sandbox, &agent, &["task", "show", "hang"]);
    assert!(well && text.contains("  cancelled\n") && text.contains("10m, then SIGINT and 1s until SIGKILL"), "{text}");
    assert_eq!(agent.json("/v1/cluster/tasks")["tasks"][0]["events"][0]["outcome"], "cancelled");
    // Nothing runs any more, not even another attempt, although three are configured.
    let (status, body) = agent.post("/v1/tasks/hang/cancel", "");
    assert_eq!(status, 409, "{body}");
    assert!(body["error"]["message"].as_str().unwrap().contains("there is nothing to cancel"), "{body}");
    let (well, text) = command(&sandbox, &agent, &["task", "cancel", "hang"]);
    assert!(!well && text.contains("409"), "{text}");
    assert_eq!(agent.post("/v1/tasks/none/cancel", "").0, 404);
    assert_eq!(agent.events("hang").len(), 1);
}

/// Simulates a hung file system: the kernel delays executing a leased file for up to 45 s.
#[test]
fn a_command_that_hangs_on_startup_can_be_canceled() {
    const HOLD: &str = "$SIG{IO} = 'IGNORE'; open(F, '<', 'held') or die; fcntl(F, 1024, 1) or die $!; sleep 100";
    let sandbox = Sandbox::new();
    let program = script(&sandbox, "held", "#!/bin/sh\n: > ran\n");
    let mut holder = std::process::Command::new("perl");
    let mut holder = holder.args(["-e", HOLD]).current_dir(sandbox.path("")).spawn().unwrap();
    poll(|| std::fs::read_to_string("/proc/locks").unwrap().contains(&format!(" {} ", holder.id())).then_some(()));
    let agent = sandbox.start(&task("held", "", "").replace("\"sh\", \"-c\", \"\"", &format!("{program:?}")));
    // Waits for the process that is about to execute the program.
    poll(|| {
        let words = std::fs::read_dir("/proc").unwrap().flatten();
        let mut words = words.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
        words.any(|words| words.contains("--launch") && words.contains(program.to_str().unwrap())).then_some(())
    });
    cancel(&agent, "held", "");
    assert_eq!(agent.event("held")["success"], false);
    assert_eq!(agent.json("/v1/cluster/tasks")["tasks"][0]["events"][0]["outcome"], "cancelled");
    assert!(!sandbox.path("ran").exists());
    holder.kill().unwrap();
    holder.wait().unwrap();
}

#[test]
fn a_command_gets_time_to_clean_up_unless_the_cancel_is_immediate() {
    let sandbox = Sandbox::new();
    let script = format!("trap 'sleep 0.3; echo clean > clean; exit 0' INT; {HANG}");
    let agent = sandbox.start(&task("tidy", &script, "grace = \"1h\""));
    pid(&sandbox);
    let body = cancel(&agent, "tidy", "");
    assert_eq!((&body["ends_within"], &body["queued"]), (&json!("1h"), &Value::Null));
    assert!(agent.event("tidy")["error"]["message"].as_str().unwrap().starts_with("canceled by "));
    assert_eq!(std::fs::read_to_string(sandbox.path("clean")).unwrap(), "clean\n");
    // The second run ignores signals and has a one-hour grace period.
    std::fs::remove_file(sandbox.path("pid")).unwrap();
    let (status, answer) = agent.post(
        "/v1/tasks",
        &json!({"task": {
        "name": "deaf", "command": ["sh", "-c", format!("trap '' INT TERM; cd {:?}; {HANG}", sandbox.path("."))],
        "condition": {"schedule": {"cron": "0 0 1 1 *"}}}})
        .to_string(),
    );
    assert_eq!(status, 201, "{answer}");
    assert_eq!(agent.post("/v1/tasks/deaf/run", "").0, 202);
    let deaf = pid(&sandbox);
    cancel(&agent, "deaf", "");
    let running = |agent: &Agent| agent.json("/v1/cluster/tasks")["tasks"][1]["activity"].clone();
    assert!(
        running(&agent)["why"].as_str().unwrap().contains("stopping within the grace period"),
        "{}",
        running(&agent)
    );
    let (well, text) = command(&sandbox, &agent, &["task", "cancel", "-force", "deaf"]);
    assert!(well && text.contains("sent SIGKILL"), "{text}");
    assert!(!is_alive(&deaf));
}

#[test]
fn a_run_queued_behind_a_cancelled_run_starts() {
    let sandbox = Sandbox::new();
    let script = format!("echo run >> runs; test $(wc -l < runs) -lt 2 || exit 0; {HANG}");
    let agent = sandbox.start(&task("twice", &script, ""));
    pid(&sandbox);
    assert_eq!(agent.post("/v1/tasks/twice/run", "").0, 202);
    let body = cancel(&agent, "twice", "");
    assert_eq!(body["queued"], json!({"trigger": "request"}));
    assert!(body["message"].as_str().unwrap().contains("another run is queued (trigger request)"), "{body}");
    let events = poll(|| Some(agent.events("twice")).filter(|events| events.len() == 2));
    assert_eq!((&events[0]["success"], &events[1]["success"]), (&json!(true), &json!(false)));
}

#[test]
fn a_task_is_disabled_while_it_runs() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start(&task("busy", HANG, ""));
    let pid = pid(&sandbox);
    let patch = |query: &str, body: &str| {
        let (status, text) = agent.call("PATCH", &format!("/v1/tasks/busy{query}"), Some(body));
        (status, serde_json::from_str::<Value>(&text).unwrap())
    };
    assert_eq!(patch("?run=now", "{\"enabled\": true}").0, 409, "it does not wait for the run that hangs");
    let (status, body) = patch("", "{\"enabled\": false}");
    assert_eq!((status, &body["active_run"]["trigger"]), (200, &json!("take-over")));
    let task = agent.json("/v1/cluster/tasks")["tasks"][0].clone();
    assert_eq!((&task["enabled"], &task["activity"]["state"]), (&json!(false), &json!("running")));
    assert!(is_alive(&pid));
    let (well, text) = command(&sandbox, &agent, &["task", "disable", "busy"]);
    assert!(well && text.contains("'busy' disable complete!") && text.contains("A run is still active"), "{text}");
    let (status, body) = patch("?cancel=true", "{\"enabled\": false}");
    assert_eq!((status, body.get("active_run")), (200, None), "answered when the run has ended: {body}");
    assert!(body["cancelled_run"]["cancelled_by"].is_string() && !is_alive(&pid), "{body}");
    assert_eq!(agent.events("busy").len(), 1);
    assert_eq!(patch("?cancel=true", "{\"enabled\": false}"), (200, json!({})), "nothing runs");
    assert_eq!(patch("?cancel=perhaps", "{\"enabled\": false}").0, 400);
}

#[test]
fn a_task_is_deleted_while_it_runs() {
    for cancels in [false, true] {
        let sandbox = Sandbox::new();
        let agent = sandbox.start(&(task("gone", HANG, "") + &task("other", "true", "")));
        let pid = pid(&sandbox);
        let query = if cancels { "?cancel=true" } else { "" };
        let (status, text) = agent.call("DELETE", &format!("/v1/tasks/gone{query}"), None);
        let body: Value = serde_json::from_str(&text).unwrap();
        assert_eq!((status, body.get("active_run").is_some()), (202, !cancels), "{body}");
        if !cancels {
            // The deleted task stays visible until its run finishes. An operator can cancel the run.
            assert!(is_alive(&pid) && agent.json("/v1/status/tasks").get("gone").is_some());
            cancel(&agent, "gone", "");
        }
        poll(|| agent.json("/v1/status/tasks").get("gone").is_none().then_some(()));
        assert!(!is_alive(&pid));
        assert_eq!(agent.call("GET", "/v1/tasks/gone", None).0, 404);
    }
}

#[test]
fn a_run_that_exceeds_its_timeout_is_terminated_and_not_retried() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start(&task("late", HANG, "timeout = \"3s\""));
    let event = agent.event("late");
    let error = event["error"]["message"].as_str().unwrap();
    assert!(error.contains("timed out: exceeded the timeout of 3s"), "{error}");
    assert!(!is_alive(&pid(&sandbox)));
    let (well, text) = command(&sandbox, &agent, &["task", "show", "late"]);
    assert!(well && text.contains("  timed out (error above)\n") && text.contains("3s, then SIGINT"), "{text}");
    let now = &agent.json("/v1/cluster/tasks")["tasks"][0];
    assert_eq!((&now["activity"]["state"], &now["events"][0]["outcome"]), (&json!("idle"), &json!("timed-out")));
}

/// The second resource waits until a file exists.
const MODULE: &str = r#"variable "services" {}
variable "go" {}
resource "terraform_data" "first" {}
resource "terraform_data" "slow" {
  depends_on = [terraform_data.first]
  provisioner "local-exec" { command = "touch ${var.go}.begun; while ! test -e ${var.go}; do sleep 0.05; done" }
}
"#;

#[test]
fn a_canceled_terraform_run_writes_its_state_and_releases_its_lock() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    let go = sandbox.path("go");
    let agent = sandbox.start(&format!(
        "task {{\n  name = \"net\"\n  module = \"./module\"\n  variables = {{ go = \"\\\"{}\\\"\" }}\n  condition \"schedule\" {{ \
         cron = \"0 0 1 1 *\" }}\n}}\n",
        go.display()
    ));
    let begun = sandbox.path("go.begun");
    poll(|| begun.exists().then_some(()));
    let body = cancel(&agent, "net", "");
    assert_eq!(body["ends_within"], "30s");
    let event = agent.event("net");
    assert!(event["error"]["message"].as_str().unwrap().starts_with("canceled by "), "{event}");
    let dir = sandbox.path("sync-tasks/net/terraform.tfstate.d/net");
    let state = std::fs::read_to_string(dir.join("terraform.tfstate")).unwrap();
    let state: Value = serde_json::from_str(&state).unwrap();
    let names: Vec<&str> = state["resources"].as_array().unwrap().iter().filter_map(|it| it["name"].as_str()).collect();
    assert!(names.contains(&"first"), "{state}");
    assert!(!dir.join(".terraform.tfstate.lock.info").exists(), "the lock is released");
    // The next run continues from this state.
    std::fs::write(&go, "").unwrap();
    assert_eq!(agent.post("/v1/tasks/net/run", "").0, 202);
    let events = poll(|| Some(agent.events("net")).filter(|events| events.len() == 2));
    assert_eq!(events[0]["success"], true, "{events:?}");
}

#[test]
fn a_task_created_by_the_api_can_be_cancelled_and_a_busy_task_answers_409() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    let agent = sandbox.start("");
    agent.wait_leading();
    let go = format!("{:?}", sandbox.path("go").display().to_string());
    let body = json!({"task": {"name": "new", "module": sandbox.path("module"), "variables": {"go": go},
        "condition": {"schedule": {"cron": "0 0 1 1 *"}}}});
    std::thread::scope(|scope| {
        let maker = scope.spawn(|| agent.post("/v1/tasks?run=now", &body.to_string()));
        poll(|| sandbox.path("go.begun").exists().then_some(()));
        let (status, second) = agent.post("/v1/tasks?run=now", &body.to_string());
        assert_eq!(status, 409, "{second}");
        assert!(second["error"]["message"].as_str().unwrap().contains("is active"), "{second}");
        cancel(&agent, "new", "");
        let (status, answer) = maker.join().unwrap();
        assert_eq!(status, 409, "{answer}");
        assert!(answer["error"]["message"].as_str().unwrap().starts_with("canceled by "), "{answer}");
    });
    assert_eq!(agent.call("GET", "/v1/tasks/new", None).0, 404, "it was not made");
}
