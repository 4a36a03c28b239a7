//! A fault in the middle of an apply, with no operator. The device notes each creation, so a duplicate shows.

mod backend;
mod disks;
mod first_run;
mod partitions;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_support::server::{Response, serve_concurrently};
use test_support::{Site, stderr, stdout, until, wait_for};

/// The second resource waits for the file `gate`. The state's size depends on PADDING.
const MODULE: &str = r#"
variable "services" {}
resource "terraform_data" "it" {
  input = "PADDING"
  provisioner "local-exec" { command = "echo made >> DIR/made" }
}
resource "terraform_data" "slow" {
  depends_on = [terraform_data.it]
  provisioner "local-exec" { command = "echo $PPID > DIR/terraform; while [ ! -e DIR/gate ]; do sleep 0.05; done" }
}
"#;

/// Agents whose only task is `net`.
struct Fixture(Site);

impl Fixture {
    /// Configures the agents without starting them. `config` is added to their files, and `options` to the task.
    fn new(mut site: Site, module: &str, config: &str, options: &str) -> Self {
        let dir = site.path().display().to_string();
        fs::create_dir(site.path().join("module")).unwrap();
        fs::write(site.path().join("module/main.tf"), module.replace("DIR", &dir)).unwrap();
        let task = format!("task {{\n name = \"net\"\n module = \"DIR/module\"\n {options}\n}}\n");
        site.shape.more = format!("{config}\n{task}").replace("DIR", &dir);
        Self(site)
    }

    /// Starts the agents, and waits until the first apply is in its second resource.
    fn start_apply(&mut self) {
        self.0.bootstrap();
        until("the apply is under way", || self.read("terraform").ends_with('\n'));
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    fn open_gate(&self) {
        fs::write(self.0.path().join("gate"), "").unwrap();
    }

    fn kill_terraform(&self) {
        kill_process(Pid::from_raw(self.read("terraform").trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    }

    #[track_caller]
    fn run(&self, agent: usize, command: &str) -> String {
        let output = self.0.command(agent, &command.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{command}: {}{}", stdout(&output), stderr(&output));
        stdout(&output)
    }

    /// Uploads the module as a task with these options.
    fn deploy(&self, name: &str, options: &str) {
        let (file, module) = (self.0.path().join("task.hcl"), self.0.path().join("module"));
        fs::write(&file, format!("task {{\n name = \"{name}\"\n module = {}\n {options}\n}}\n", json!(module)))
            .unwrap();
        self.run(0, &format!("task deploy -auto-approve -task-file {}", file.display()));
    }

    #[track_caller]
    fn wait_task(&self, agent: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, || {
            Some(self.0[agent].get("/v1/cluster/tasks")?.json::<Value>()["tasks"][0].take()).filter(&condition)
        })
    }

    /// Waits until the task is in sync after a successful run, and returns its holds.
    #[track_caller]
    fn wait_in_sync(&self, agent: usize) -> Value {
        let is_in_sync = |task: &Value| task["sync"]["state"] == "in-sync" && task["events"][0]["outcome"] == "success";
        self.wait_task(agent, "the task is in sync", is_in_sync)["holds"].take()
    }

    #[track_caller]
    fn assert_nothing_lost(self, agent: usize) {
        assert_eq!((self.wait_in_sync(agent), self.read("made").as_str()), (Value::Null, "made\n"));
        self.0.end();
    }
}

fn agents(count: usize) -> Site {
    Site::new(count, "calm", "1h", Vec::new())
}

#[test]
fn a_killed_apply_lists_its_resources() {
    let mut net = Fixture::new(agents(1), MODULE, "", "policy { retry_later = true retry_later_base = \"1s\" }");
    net.start_apply();
    let has_plan = |task: &Value| task.to_string().contains("\"total\":2");
    net.wait_task(0, "the agent has seen the plan", has_plan);
    net.kill_terraform();
    net.open_gate();
    let warning = net.wait_in_sync(0)[0].take();
    let created = |name: &str| json!({"action": "create", "address": format!("module.net.terraform_data.{name}")});
    assert_eq!(
        (&warning["reason"], &warning["resources"]),
        (&json!("lost-apply"), &json!([created("it"), created("slow")]))
    );
    assert!(!warning["text"].as_str().unwrap().contains("terraform_data"), "a viewer can read the text");
    let runs = net.0[0].get("/v1/runs").unwrap().json::<Value>()["runs"].take();
    let killed = runs.as_array().unwrap().iter().find(|run| run["outcome"] == "failure").unwrap();
    assert_eq!(killed["error_summary"], "error tf-apply for 'net': terminated by signal 9 (SIGKILL)");
    assert!(!killed["error"].as_str().unwrap().contains("@level"), "{killed}");
    for command in ["status", "task show net"] {
        let output = stdout(&net.0.command(0, &command.split(' ').collect::<Vec<_>>()));
        assert!(output.contains("module.net.terraform_data.slow"), "{output}");
    }
    net.0.end();
}

#[test]
fn an_apply_that_is_killed_before_its_first_change_leaves_no_warning() {
    let (is_planning, is_answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (planning, answered) = (is_planning.clone(), is_answered.clone());
    let address = serve_concurrently(move |_| {
        planning.store(true, Ordering::Relaxed);
        until("the test lets the plan continue", || answered.load(Ordering::Relaxed));
        Response::json(200, r#"{"version": 4, "lineage": "l", "serial": 1, "outputs": {}}"#)
    });
    let data = format!(
        "data \"terraform_remote_state\" \"slow\" {{\n backend = \"http\"\n config = {{ address = \"http://{address}\" }}\n}}"
    );
    let mut net = Fixture::new(agents(1), &format!("{MODULE}{data}\n"), "", "");
    net.open_gate();
    net.0.bootstrap();
    until("the apply is planning", || is_planning.load(Ordering::Relaxed));
    let dir = net.0.path().canonicalize().unwrap();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let is_apply = fs::read_to_string(process.path().join("cmdline")).is_ok_and(|it| it.contains("\0apply\0"));
        if is_apply && fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(&dir)) {
            fs::write(dir.join("terraform"), process.file_name().as_encoded_bytes()).unwrap();
        }
    }
    net.kill_terraform();
    is_answered.store(true, Ordering::Relaxed);
    net.assert_nothing_lost(0);
}

#[test]
fn a_local_state_that_is_gone_stops_the_task_until_it_is_dismissed() {
    let config = "driver \"terraform\" {\n backend \"local\" { workspace_dir = \"DIR/states\" }\n}";
    let mut net = Fixture::new(agents(1), MODULE, config, "policy { lost_apply = \"hold\" }");
    net.open_gate();
    net.0.bootstrap();
    assert_eq!(net.wait_in_sync(0), Value::Null);
    fs::remove_dir_all(net.0.path().join("states")).unwrap();
    let inspection = test_support::stderr(&net.0.command(0, &["task", "inspect", "net"]));
    assert!(inspection.contains("state-not-found") && inspection.contains("none of them"), "{inspection}");
    net.run(0, "state dismiss net");
    test_support::eventually("the task runs without its state", || net.read("made") == "made\nmade\n");
    assert_eq!(net.wait_in_sync(0), Value::Null);
    net.0.end();
}
