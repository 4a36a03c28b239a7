//! `task retry`, and the waiting commands that end when a task needs an operator.

use std::fs;

use serde_json::{Value, json};
use test_support::{Sandbox, Site, stderr, stdout, until, wait_for};

/// The task fails while the file `down` exists.
const CONFIG: &str = r#"
buffer_period { enabled = false }
inventory "site" { command = ["cat", "DIR/site"]  every = "1s" }
task {
  name = "lb"  min_instances = 2  OPTIONS
  command = ["sh", "-c", "[ ! -e DIR/down ] && cat > DIR/next && mv DIR/next DIR/device"]
  policy { retries = 0  park_after = 1  park_base = "1h" }
  condition "services" { inventory = "site"  names = ["web"] }
}
"#;

struct Balancer {
    sandbox: Sandbox,
    site: Site,
}

impl Balancer {
    /// Starts three agents whose task has applied two instances, and has then failed to add a third.
    fn parked(options: &str) -> Self {
        let mut balancer = Self { sandbox: Sandbox::new(), site: Site::new(3, "calm", "5400ms", Vec::new()) };
        balancer.list(&["w1", "w2"]);
        balancer.site.shape.more =
            CONFIG.replace("DIR/", &balancer.sandbox.path("").to_string_lossy()).replace("OPTIONS", options);
        balancer.site.bootstrap();
        balancer.run(0, "task wait -timeout 90s");
        balancer.sandbox.file("down", "");
        balancer.list(&["w1", "w2", "w3"]);
        balancer.wait_for_obstacle("parked");
        fs::remove_file(balancer.sandbox.path("down")).unwrap();
        balancer
    }

    fn list(&self, ids: &[&str]) {
        let instances: Value =
            ids.iter().map(|id| json!({"id": id, "name": "web", "address": format!("{id}.test")})).collect();
        self.sandbox.file("site", instances.to_string());
    }

    /// Runs a command on a follower, and returns its output.
    #[track_caller]
    fn run(&self, exit_code: i32, command: &str) -> String {
        let output = self.site.command(2, &command.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(exit_code), "{command}: {output:?}");
        stdout(&output) + &stderr(&output)
    }

    fn wait_for_obstacle(&self, name: &str) -> Value {
        wait_for(&format!("the task has the obstacle {name}"), || {
            let task = self.site[2].get("/v1/cluster/tasks")?.json::<Value>()["tasks"][0].take();
            task["obstacles"].as_array()?.iter().any(|obstacle| obstacle["name"] == name).then_some(task)
        })
    }

    fn device(&self) -> Vec<String> {
        let input: Value = serde_json::from_slice(&fs::read(self.sandbox.path("device")).unwrap()).unwrap();
        input["services"].as_object().unwrap().keys().cloned().collect()
    }
}

#[test]
fn the_advised_retry_is_refused_while_a_guard_blocks_and_then_runs_a_parked_task() {
    let balancer = Balancer::parked("");
    let next = balancer.wait_for_obstacle("failed")["next"].take();
    assert_eq!([&next["actor"], &next["cause"], &next["command"]], ["operator", "failed", "quorate task retry lb"]);
    balancer.list(&["w1"]);
    balancer.wait_for_obstacle("guard");
    for step in ["resume", "pause"] {
        balancer.run(0, step);
        for command in ["task retry lb", "task run lb", "task run -force lb"] {
            let refusal = balancer.run(11, command);
            assert!(refusal.contains("409") && refusal.contains("quorate task inspect lb"), "{refusal}");
        }
        assert_eq!(balancer.site[2].send("POST", "/v1/tasks/lb/run", None).unwrap().status, 409);
    }
    balancer.run(0, "resume");
    for command in ["status", "task list", "task show lb"] {
        let shown = balancer.run(0, command);
        assert!(!shown.contains("task retry"), "{shown}");
    }
    for (exit_code, command) in [(0, "status"), (0, "task list"), (0, "task show lb"), (11, "task wait -timeout 2s")] {
        let shown = balancer.run(exit_code, command);
        let steps = ["quorate task inspect lb", "quorate task run -override-guard lb"].map(|step| shown.find(step));
        assert!(steps[0].is_some() && steps[0] < steps[1], "{shown}");
    }
    balancer.site[0].wait_log("run: quorate task run -override-guard lb");
    assert_eq!(balancer.device(), ["w1", "w2"]);

    balancer.list(&["w1", "w3"]);
    until("the retry is accepted", || balancer.site.command(2, &["task", "retry", "-wait", "lb"]).status.success());
    assert_eq!(balancer.device(), ["w1", "w3"]);
    balancer.site.end();
}

#[test]
fn the_time_of_a_failed_task_is_called_its_next_retry() {
    let sandbox = Sandbox::new();
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    site.shape.more = CONFIG
        .replace("DIR/", &sandbox.path("").to_string_lossy())
        .replace("OPTIONS", "")
        .replace(r#"park_after = 1  park_base = "1h""#, r#"retry_later = true  retry_later_base = "10m""#);
    let mut balancer = Balancer { sandbox, site };
    balancer.list(&["w1", "w2"]);
    balancer.sandbox.file("down", "");
    balancer.site.bootstrap();
    until("the run has failed", || {
        balancer.site[0].get("/v1/cluster/tasks").is_some_and(|answer| answer.body.contains("the last run failed"))
    });
    for command in [["task", "show", "lb"], ["instance", "show", "w1"]] {
        let shown = stdout(&balancer.site.command(0, &command)).to_lowercase();
        let found = ["next retry", "automatically", "resumes", "(until"].map(|words| shown.contains(words));
        assert_eq!(found, [true, false, false, false], "{shown}");
    }
    balancer.site.end();
}

#[test]
fn a_pause_defers_a_retry_which_keeps_the_missing_instances_under_the_next_leader() {
    let balancer = Balancer::parked("guard_mode = \"keep\"");
    balancer.list(&["w3"]);
    balancer.wait_for_obstacle("guard");
    for step in ["resume", "pause"] {
        balancer.run(0, step);
        for command in ["status", "task list", "task show lb"] {
            let shown = balancer.run(0, command);
            assert!(shown.contains("quorate task retry lb") && !shown.contains("quorate task run"), "{shown}");
        }
    }
    balancer.run(0, "task retry lb");
    balancer.site[0].kill();
    balancer.site.wait_leader(1, &[1, 2]);
    assert_eq!(balancer.device(), ["w1", "w2"]);
    balancer.run(0, "resume");
    until("the retry has run", || balancer.device() != ["w1", "w2"]);
    assert_eq!(balancer.device(), ["w1", "w2", "w3"]);
    until("the run is recorded with its requester", || balancer.run(0, "task show lb").contains("requested by"));
    balancer.site.end();
}

#[test]
fn waiting_ends_if_an_earlier_task_is_not_retried_and_the_request_stays_pending() {
    let sandbox = Sandbox::new();
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    site.shape.more = format!(
        r#"task {{ name = "fw"  command = ["test", "-e", "{}"]  policy {{ retries = 0 }} }}
           task {{ name = "lb"  command = ["true"]  after = ["fw"] }}
           task {{ name = "dns"  command = ["true"]  after = ["lb"]  enabled = false }}"#,
        sandbox.path("up").display()
    );
    site.bootstrap();
    for command in ["task run -wait lb", "task retry -wait lb", "task enable -auto-approve dns"] {
        let output = site.command(0, &command.split(' ').collect::<Vec<_>>());
        let said = stderr(&output).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(output.status.code(), Some(11), "{command}: {output:?}");
        assert!(said.contains("request stays pending") && said.ends_with(": quorate task retry fw"), "{said}");
    }
    sandbox.file("up", "");
    assert!(site.command(0, &["task", "retry", "-wait", "fw"]).status.success());
    assert!(site.command(0, &["task", "wait", "-timeout", "90s", "lb", "dns"]).status.success());
    let shown = stdout(&site.command(0, &["task", "show", "dns"]));
    assert!(shown.contains("request"), "{shown}");
    site.end();
}
