//! A task with `per_service`, and the reports of commands, as operators and readers meet them.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use test_support::{ApiSite, Sandbox};

/// Saves its input, prints the file `report`, and exits with the status in the file `status`.
const COMMAND: &str = "cat >DIR/next; mv DIR/next DIR/device; echo applying; cat DIR/report; exit $(cat DIR/status)";
const SECRET: &str = "hunter2-hunter2";
const INVENTORY: &str = r#"inventory "site" { command = ["cat", "DIR/instances"]  every = "100ms" }"#;

struct Balancer {
    files: Sandbox,
    site: ApiSite,
}

impl Balancer {
    fn start(passing: &[&str]) -> Self {
        Self::start_with(passing, "per_service = true")
    }

    fn start_with(passing: &[&str], settings: &str) -> Self {
        let files = Sandbox::new();
        list(&files, passing, &[]);
        report(&files, "", 0);
        let config = format!("access {{ default = \"read\" }}\n{INVENTORY}\n{}", task("lb", settings));
        let mut site = ApiSite::new(1, &with_dir(&files, &config));
        site.bootstrap();
        let balancer = Self { files, site };
        balancer.succeed("task wait -timeout 60s");
        balancer
    }

    fn run(&self, command: &str) -> (bool, String) {
        result(&self.site.admin(0, &command.split(' ').collect::<Vec<_>>()))
    }

    #[track_caller]
    fn succeed(&self, command: &str) -> String {
        let (succeeded, text) = self.run(command);
        assert!(succeeded, "{command}: {text}");
        text
    }

    fn device(&self) -> Vec<String> {
        let input: Value = serde_json::from_slice(&fs::read(self.files.path("device")).unwrap()).unwrap();
        input["services"].as_object().unwrap().keys().cloned().collect()
    }
}

fn task(name: &str, more: &str) -> String {
    format!(
        r#"task {{
          name = "{name}"
          command = ["sh", "-c", "{COMMAND}"]
          {more}
          run_env {{ set = {{ DEVICE_PASSWORD = "{SECRET}" }} }}
          policy {{ retries = 1  base = "10ms" }}
          buffer_period {{ enabled = false }}
          condition "services" {{ inventory = "site"  regexp = "" }}
        }}"#
    )
}

fn with_dir(files: &Sandbox, text: &str) -> String {
    text.replace("DIR/", &files.path("").to_string_lossy())
}

fn list(files: &Sandbox, passing: &[&str], failing: &[&str]) {
    let instance = |id: &&str| {
        let status = if failing.contains(id) { "critical" } else { "passing" };
        json!({"id": id, "name": id.split('-').next(), "address": id, "status": status})
    };
    files.file("staged", passing.iter().chain(failing).map(instance).collect::<Value>().to_string());
    fs::rename(files.path("staged"), files.path("instances")).unwrap();
}

fn report(files: &Sandbox, json: &str, status: u8) {
    files.file("report", if json.is_empty() { String::new() } else { format!("quorate-failed-services: {json}\n") });
    files.file("status", status.to_string());
}

/// Returns whether a command succeeded, and all that it printed as one line.
fn result(output: &Output) -> (bool, String) {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn a_broken_check_keeps_its_instances_and_is_a_warning() {
    let balancer = Balancer::start(&["api-1", "web-1", "web-2"]);
    list(&balancer.files, &["api-2"], &["web-1", "web-2", "web-3"]);
    balancer.succeed("task wait -timeout 60s -added api-2");
    assert_eq!(balancer.device(), ["api-2", "web-1", "web-2"]);
    balancer.succeed("task wait -timeout 60s");
    for command in ["status", "task show lb", "task wait -timeout 1s -removed web-1"] {
        let (_, text) = balancer.run(command);
        assert!(text.contains("keeps the failing instances of web,"), "{command}: {text}");
    }
    assert!(balancer.succeed("instance show web-1").contains("kept, because too few"));
}

#[test]
fn a_report_fails_only_its_services_and_readers_get_only_their_names() {
    let balancer = Balancer::start(&["shop-1", "web-1"]);
    report(&balancer.files, &format!(r#"{{"Shop": "wrong password {SECRET}", "/etc/a.cfg": "line 3"}}"#), 1);
    list(&balancer.files, &["shop-1", "shop-2", "web-1", "web-2"], &[]);
    balancer.succeed("task wait -timeout 60s -added web-2");
    for command in ["task wait -timeout 1s -added shop-2", "task wait -timeout 1s"] {
        assert!(!balancer.run(command).0, "{command}");
    }
    for command in ["status", "task show lb", "task wait -timeout 1s"] {
        let (_, text) = balancer.run(command);
        assert!(text.contains("Shop: wrong password (sensitive value)"), "{command}: {text}");
        assert!(text.contains("/etc/a.cfg: line 3"), "{command}: {text}");
        let (_, text) = result(&balancer.site.quorate(0, None, &command.split(' ').collect::<Vec<_>>()));
        assert!(text.contains("Shop") && !text.contains("wrong password"), "{command}: {text}");
    }
    assert!(balancer.succeed("task run -wait lb").contains("Warning: 'lb': the command failed for /etc/a.cfg, Shop"));
    assert!(balancer.succeed("runs").contains("the command failed for /etc/a.cfg, Shop"));
    let (_, text) = balancer.run("instance show shop-2");
    assert!(text.contains("failed for Shop: wrong password") && !text.contains("task retry"), "{text}");
    balancer.succeed("task disable lb");
    assert!(balancer.succeed("task enable -auto-approve lb").contains("Warning: 'lb': failed for /etc/a.cfg"));
    // Only the agent's files may set `run_env`.
    let other = task("other", "per_service = true");
    let other = other.lines().filter(|line| !line.contains("run_env")).collect::<Vec<_>>().join("\n");
    balancer.files.file("lb.hcl", with_dir(&balancer.files, &other));
    let deployment = balancer.succeed(&with_dir(&balancer.files, "task deploy -auto-approve -task-file DIR/lb.hcl"));
    assert!(deployment.contains("Warning: 'other': failed for /etc/a.cfg: line 3"), "{deployment}");

    report(&balancer.files, "", 0);
    balancer.succeed("task run -wait lb");
    balancer.succeed("task wait -timeout 60s lb");
    assert!(!balancer.succeed("task show lb").contains("line 3"));
}

#[test]
fn only_the_addition_of_an_unready_instance_waits_and_readers_get_only_its_key() {
    let balancer = Balancer::start_with(&["web-1", "web-2"], "");
    balancer.files.file("report", format!("quorate-unready-instances: {{\"web-3\": \"it rejects {SECRET}\"}}\n"));
    list(&balancer.files, &["web-2", "web-3", "web-4"], &[]);
    balancer.succeed("task wait -timeout 60s -added web-4");
    balancer.succeed("task wait -timeout 60s -removed web-1");
    for command in ["task wait -timeout 1s -added web-3", "task wait -timeout 1s"] {
        assert!(!balancer.run(command).0, "{command}");
    }
    for command in ["status", "task show lb", "task wait -timeout 1s -added web-3", "instance show web-3"] {
        let (_, text) = balancer.run(command);
        assert!(text.contains("web-3") && text.contains("it rejects (sensitive value)"), "{command}: {text}");
        let (_, text) = result(&balancer.site.quorate(0, None, &command.split(' ').collect::<Vec<_>>()));
        assert!(text.contains("web-3") && !text.contains("it rejects"), "{command}: {text}");
    }
    let (_, text) = balancer.run("instance show web-3");
    assert!(text.contains("maybe") && !text.contains("task retry"), "{text}");
    assert!(balancer.succeed("task run -wait lb").contains("Warning: 'lb': the device cannot use web-3 yet"));
    let config = with_dir(&balancer.files, &format!("{INVENTORY}\n{}", task("once", "")));
    let (succeeded, text) = result(&balancer.files.run(&[
        "start",
        "-once",
        "-config-file",
        &balancer.files.file("once.hcl", config).to_string_lossy(),
    ]));
    assert!(!succeeded && text.contains("the device cannot use web-3 yet"), "{text}");

    report(&balancer.files, "", 0);
    balancer.succeed("task wait -timeout 120s -added web-3");
    balancer.succeed("task wait -timeout 60s");
}

#[test]
fn anything_else_is_an_ordinary_failure() {
    let balancer = Balancer::start(&["shop-1", "web-1"]);
    for (json, status) in [(r#"{"shop": "no"}"#, 2), (r#"{"shop": "no""#, 1), (r#"{"shop": "no", "WEB": "no"}"#, 1)] {
        report(&balancer.files, json, status);
        assert!(!balancer.run("task run -wait lb").0, "{json} with status {status}");
    }
    let (_, tasks) = balancer.site.call(0, "GET", "/v1/cluster/tasks", None);
    assert_eq!(tasks["tasks"][0]["sync"]["reason"]["name"], "failed");
}

#[test]
fn a_single_pass_fails_for_a_report_and_a_task_without_the_key_cannot_report() {
    for (key, expected) in [("per_service = true", "the command failed for shop"), ("", "sh failed with exit code 1")] {
        let files = Sandbox::new();
        list(&files, &["shop-1", "web-1"], &[]);
        report(&files, r#"{"shop": "no such pool"}"#, 1);
        files.file("once.hcl", with_dir(&files, &format!("{INVENTORY}\n{}", task("lb", key))));
        let (succeeded, text) = result(&files.run(&["start", "-once", "-config-file", "once.hcl"]));
        assert!(!succeeded && text.contains(expected) && text.contains("no such pool"), "{text}");
    }
}
