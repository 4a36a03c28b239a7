//! Speculative plans beside applies, and inspections whose caller is gone.

mod server;

use std::fs;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use test_support::{Agent, Consul, Site, quorate, stderr, stdout, until};

use self::server::Server;

/// `same` is replaced if a plan has another workspace or state than the applies, or misses a file in the task directory.
const MODULE: &str = r#"
variable "services" {}
data "terraform_remote_state" "it" {
  backend = "http"
  config  = { address = "SERVER/data/EDITION" }
}
resource "terraform_data" "same" { triggers_replace = [terraform.workspace, file("note")] }
resource "terraform_data" "edition" { triggers_replace = "EDITION" }
"#;

struct Pipeline {
    site: Site,
    server: Server,
    /// The agent that gets the commands. In a cluster, it is a follower that also executes the task.
    last: usize,
}

impl Pipeline {
    fn start(agents: usize, blocks: &str) -> Self {
        let (mut site, server, last) = (Site::new(agents, "calm", "1h", Vec::new()), Server::start(), agents - 1);
        let blocks = blocks.replace("SERVER", &server.url);
        if agents == 1 {
            start_single_agent(&mut site[0], &blocks);
        } else {
            start_cluster(&mut site, &blocks);
        }
        fs::create_dir_all(site[last].dir.join("tasks/lb")).unwrap();
        fs::write(site[last].dir.join("tasks/lb/note"), "kept").unwrap();
        Self { site, server, last }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = quorate(args);
        command.env("QUORATE_HTTP_ADDR", format!("http://{}", self.site[self.last].addr));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// A deployment from a checkout with this edition of the module. `more` is added to the task.
    fn deploy(&self, flag: &str, edition: &str, more: &str) -> Command {
        let dir = self.site.path().join(edition);
        fs::create_dir_all(dir.join("lb")).unwrap();
        fs::write(dir.join("lb/main.tf"), MODULE.replace("SERVER", &self.server.url).replace("EDITION", edition))
            .unwrap();
        let run_on = if self.last == 0 { "" } else { "run_on { ids = [\"a3\"] }" };
        fs::write(dir.join("lb.hcl"), format!("task {{\n name = \"lb\"\n module = \"./lb\"\n {run_on}\n {more}\n}}\n"))
            .unwrap();
        let mut command = self.command(&["task", "deploy", flag, "-task-file", "lb.hcl"]);
        command.current_dir(dir);
        command
    }

    /// Starts a command, and waits until Terraform hangs in the data source of this edition.
    fn hang(&self, edition: &str, mut command: Command) -> Child {
        self.server.hold(edition);
        let mut child = command.spawn().unwrap();
        until("Terraform reads the data source", || {
            self.server.is_waiting(edition) || child.try_wait().unwrap().is_some()
        });
        assert!(self.server.is_waiting(edition), "{:?}", child.wait_with_output());
        child
    }

    fn has_plan_directory(&self) -> bool {
        self.site[self.last].dir.join("tasks/.lb@plan-1").exists()
    }
}

/// Without a cluster, the state is local by default. Such an agent needs at least one task in its files.
fn start_single_agent(agent: &mut Agent, blocks: &str) {
    let head =
        format!("id = \"{}\"\nhttp_addr = \"{}\"\nworking_dir = \"tasks\"\nmax_parallel = 1", agent.id, agent.addr);
    let task = "task {\n name = \"other\"\n command = [\"true\"]\n}";
    fs::create_dir_all(&agent.dir).unwrap();
    fs::write(agent.config(), format!("{head}\n{task}\n{blocks}\n")).unwrap();
    agent.start();
    agent.wait_up();
    agent.wait_leading();
}

fn start_cluster(site: &mut Site, blocks: &str) {
    site.shape.more = format!("capacity = 1\n{blocks}\n");
    "executors = \"members\"".clone_into(&mut site.shape.in_cluster);
    site.bootstrap();
    until("all agents execute runs", || site[0].json("/v1/cluster/executors")["executors"][2].is_object());
}

#[track_caller]
fn succeed(mut child: Child) -> String {
    until("the command ends", || child.try_wait().unwrap().is_some());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}{}", stdout(&output), stderr(&output));
    stdout(&output)
}

#[track_caller]
fn run(mut command: Command) -> String {
    succeed(command.spawn().unwrap())
}

fn kill(mut child: Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

/// The plan starts while an apply holds the lock, and another apply starts while the plan hangs.
fn plan_beside_applies(agents: usize, blocks: &str) {
    let pipeline = Pipeline::start(agents, blocks);
    run(pipeline.deploy("-auto-approve", "live", ""));
    let apply = pipeline.hang("live", pipeline.command(&["task", "run", "-wait", "lb"]));
    let plan = pipeline.hang("pull", pipeline.deploy("-inspect", "pull", ""));
    pipeline.server.release("live");
    succeed(apply);
    let log = run(pipeline.command(&["task", "run", "-wait", "lb"]));
    assert!(log.contains("0 added"), "{log}");
    assert!(pipeline.has_plan_directory());
    pipeline.server.release("pull");
    let plan = succeed(plan);
    assert!(plan.contains(r#""live" -> "pull""#) && plan.contains("1 to add, 0 to change, 1 to destroy"), "{plan}");
    assert!(!pipeline.has_plan_directory());
    pipeline.site.end();
}

#[test]
fn a_plan_runs_concurrently_with_applies_on_local_state() {
    plan_beside_applies(1, "");
}

#[test]
fn a_delegated_plan_runs_concurrently_with_applies_on_cluster_state() {
    plan_beside_applies(3, "");
}

#[test]
fn a_plan_runs_concurrently_with_applies_on_consul_state() {
    let consul = Consul::start();
    let backend = format!("backend \"consul\" {{\n address = \"127.0.0.1:{}\"\n path = \"states\"\n}}", consul.port());
    plan_beside_applies(1, &format!("driver \"terraform\" {{\n {backend}\n}}"));
}

#[test]
fn a_leadership_transfer_does_not_wait_for_a_plan_and_the_next_leader_repeats_it() {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    site.bootstrap();
    site.wait_all_succeeded(0);
    for agent in 0..3 {
        fs::create_dir_all(site[agent].dir.join("tasks/lb")).unwrap();
        fs::write(site[agent].dir.join("tasks/lb/note"), "kept").unwrap();
    }
    let pipeline = Pipeline { site, server: Server::start(), last: 0 };
    let plan = pipeline.hang("pull", pipeline.deploy("-inspect", "pull", "grace = \"10m\""));
    run(pipeline.command(&["step-down"]));
    pipeline.site[1].wait_leading();
    pipeline.server.release("pull");
    assert!(succeed(plan).contains("2 to add"));
    pipeline.site.end();
}

#[test]
fn a_plan_locks_its_target_until_it_is_canceled_or_its_client_disconnects() {
    let pipeline = Pipeline::start(1, "target \"device\" {}");
    let target = "targets = [\"device\"]";
    let plan = pipeline.hang("first", pipeline.deploy("-inspect", "first", target));
    run(pipeline.command(&["task", "cancel", "lb"]));
    assert_eq!(plan.wait_with_output().unwrap().status.code(), Some(11));

    run(pipeline.deploy("-auto-approve", "live", target));
    let plan = pipeline.hang("pull", pipeline.deploy("-inspect", "pull", target));
    let apply = pipeline.command(&["task", "run", "-wait", "lb"]).spawn().unwrap();
    until("the apply waits", || pipeline.site[0].json("/v1/cluster/tasks").to_string().contains("in use by lb@plan-1"));
    kill(plan);
    succeed(apply);
    assert!(!pipeline.has_plan_directory());
    pipeline.site.end();
}

#[test]
fn a_forwarded_inspection_stops_and_unlocks_when_its_client_disconnects() {
    let addresses = ["address", "lock_address", "unlock_address"].map(|key| format!("{key} = \"SERVER/state\"\n"));
    let pipeline =
        Pipeline::start(3, &format!("driver \"terraform\" {{\n backend \"http\" {{\n{}}}\n}}", addresses.concat()));
    let Pipeline { server, site, .. } = &pipeline;
    assert!(run(pipeline.deploy("-inspect", "live", "")).contains("2 to add"));
    assert_eq!(server.writes(), 0, "a speculative plan neither locks nor writes");
    run(pipeline.deploy("-auto-approve", "live", ""));

    let inspection = pipeline.hang("live", pipeline.command(&["task", "inspect", "lb"]));
    assert!(server.is_locked());
    let mut through_frozen = pipeline.deploy("-inspect", "pull", "");
    through_frozen.env("QUORATE_HTTP_ADDR", format!("http://{}", site[1].addr));
    let plan = pipeline.hang("pull", through_frozen);
    kill(inspection);
    site[1].signal(Signal::STOP);
    until("the lock is released", || !server.is_locked());
    until("the plan through the frozen follower ends", || !pipeline.has_plan_directory());
    site[1].signal(Signal::CONT);
    kill(plan);
    pipeline.site.end();
}
