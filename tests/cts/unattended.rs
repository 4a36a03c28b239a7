//! Not in CTS: a device becomes right again without an operator.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use test_support::{Consul, Sandbox, Site, quorate, until};

use crate::harness::{CtsAgent, CtsSandbox, task};

const ON_WEB: &str = "condition \"services\" { names = [\"web\"] }";
/// Has a file in `DIR/pool` for each instance. While `DIR/slow` exists, adding one does not finish.
const POOL_MODULE: &str = r#"
variable "services" { type = any }
resource "terraform_data" "member" {
  for_each = toset([for s in var.services : s.id])
  provisioner "local-exec" { command = "touch DIR/pool/${each.key}; if rm DIR/slow; then sleep 600; fi" }
  provisioner "local-exec" {
    when    = destroy
    command = "rm DIR/pool/${each.key}"
  }
}
"#;

fn consul_with(ids: &[&str]) -> Consul {
    let consul = Consul::start();
    for id in ids {
        consul.register("web", id, "10.0.0.1");
    }
    consul
}

fn lines(file: &Path) -> Vec<String> {
    fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn address_flag(site: &Site) -> String {
    format!("-http-addr=http://{}", site[0].api_client().addr)
}

fn report(agent: &CtsAgent<'_>, task: &str) -> Value {
    let tasks = agent.get("cluster/tasks");
    tasks["tasks"].as_array().unwrap().iter().find(|it| it["name"] == task).unwrap().clone()
}

#[test]
fn a_command_outlasts_a_device_outage_and_reports_it_once() {
    let consul = consul_with(&["w1", "w2"]);
    let sandbox = CtsSandbox::new(&consul);
    let [device, down, notified] = ["device", "down", "notified"].map(|name| sandbox.path().join(name));
    let command = json!(["sh", "-c", "test ! -e $1 && cat > $0", device, down]);
    let notify = json!(["sh", "-c", "echo $(cat) >> $0", notified]);
    let agent = sandbox.ready(&format!(
        "task {{\n name = \"lb\"\n command = {command}\n {ON_WEB}\n \
         policy {{\n base = \"10ms\"\n retry_later_cap = \"500ms\"\n }}\n}}\n\
         notify \"ops\" {{\n on = [\"failure\", \"recovery\", \"behind\"]\n command = {notify}\n}}\n"
    ));
    let kinds = || -> Vec<Value> {
        lines(&notified)
            .iter()
            .filter_map(|line| Some(serde_json::from_str::<Value>(line).ok()?["kind"].clone()))
            .collect()
    };
    let failures = || agent.get("runs?outcome=failure")["runs"].as_array().unwrap().len();

    fs::write(&down, "").unwrap();
    consul.deregister("w2");
    until("the run fails", || failures() > 0);
    until("three retries fail", || {
        assert_eq!(report(&agent, "lb")["sync"]["needs_person"], true);
        failures() > 3
    });
    fs::remove_file(&down).unwrap();
    until("the recovery is reported", || kinds().contains(&json!("recovery")));
    assert_eq!(kinds(), ["failure", "recovery"]);
    assert!(!fs::read_to_string(&device).unwrap().contains("w2"));
}

#[test]
fn a_delegated_command_refills_a_restarted_device_without_a_trace() {
    let consul = consul_with(&["w1"]);
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let [device, gate, announced, followed] =
        ["device", "gate", "announced", "followed"].map(|name| site.path().join(name));
    let command = json!(["sh", "-c", "cat > $0; echo filled; while [ -e $1 ]; do sleep 0.1; done", device, gate]);
    site.shape.in_cluster = String::from("executors = \"members\"");
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\nruns {{ keep = 1 }}\nlog_level = \"DEBUG\"\n\
         task {{\n name = \"lb\"\n command = {command}\n {ON_WEB}\n run_on {{ ids = [\"a3\"] }}\n \
         drift {{\n every = \"10s\"\n action = \"correct\"\n }}\n}}\n\
         task {{\n name = \"next\"\n command = {}\n after = [\"lb\"]\n}}\n",
        consul.address(),
        json!(["sh", "-c", "echo >> $0", announced]),
    );
    site.bootstrap();
    site.wait_all_succeeded(0);
    let get = |path: &str| site[0].get(path).unwrap();
    let lb = || get("/v1/cluster/tasks").json::<Value>()["tasks"][0].clone();
    let (events, announcements) = (lb()["events"].clone(), lines(&announced));

    fs::write(&gate, "").unwrap();
    fs::remove_file(&device).unwrap();
    until("the device has its pool again", || lines(&device).concat().contains("w1"));
    assert!(lines(&device).concat().contains("\"trigger\":\"drift\""));
    site[0].wait_log("stored the output of active runs");
    assert_eq!(lb()["summary"]["status"], "in-sync", "{}", lb());
    assert!(site.command(1, &["task", "wait", "lb"]).status.success());
    let mut follow = quorate(&["task", "logs", "-follow", &address_flag(&site), "lb"]);
    let mut following = follow.stdout(fs::File::create(&followed).unwrap()).spawn().unwrap();
    until("the CLI follows the repeat", || lines(&followed).concat().contains("drift"));
    fs::remove_file(&gate).unwrap();
    assert!(following.wait().unwrap().success());
    until("the repeat is recorded", || lb()["drift"]["checked"].is_string());

    assert_eq!((lb()["events"].clone(), lines(&announced)), (events.clone(), announcements));
    let log = get(&format!("/v1/runs/{}/log", events[0]["id"].as_str().unwrap()));
    assert!(log.body.contains("take-over") && log.body.contains("filled"), "{log:?}");
    site.end();
}

/// The leader dies while it adds `w3`. The next one must remove `w3` and `w1` without an approval.
fn fail_over_in_mid_apply(backend: impl Fn(&Consul) -> String) {
    let consul = consul_with(&["w1", "w2"]);
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let [pool, slow] = ["pool", "slow"].map(|name| site.path().join(name));
    fs::create_dir(&pool).unwrap();
    let workstation = Sandbox::new();
    workstation.file("module/main.tf", POOL_MODULE.replace("DIR", site.path().to_str().unwrap()));
    workstation.file("lb.hcl", format!("task {{\n name = \"lb\"\n module = \"./module\"\n {ON_WEB}\n}}\n"));
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\n{}",
        consul.address(),
        backend(&consul)
    );
    site.bootstrap();
    let deployed = workstation.run(&["task", "deploy", &address_flag(&site), "-auto-approve", "-task-file", "lb.hcl"]);
    assert!(deployed.status.success(), "{deployed:?}");

    fs::write(&slow, "").unwrap();
    consul.register("web", "w3", "10.0.0.1");
    until("the apply is in progress", || !slow.exists());
    consul.deregister("w1");
    consul.deregister("w3");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    until("the next leader has applied", || {
        let task = site[1].get("/v1/cluster/tasks").unwrap().json::<Value>()["tasks"][0].clone();
        assert_eq!(task["plan"], Value::Null);
        task["sync"]["state"] == "in-sync" && task["events"][0]["agent"] == "a2"
    });
    assert_eq!(["w1", "w2"].map(|id| pool.join(id).exists()), [false, true]);
    site.end();
}

#[test]
fn a_failover_in_mid_apply_needs_no_approval() {
    fail_over_in_mid_apply(|_| String::new());
}

#[test]
fn a_failover_in_mid_apply_needs_no_approval_with_an_external_backend() {
    fail_over_in_mid_apply(|consul| {
        format!("driver \"terraform\" {{\n backend \"consul\" {{ address = \"{}\" }}\n}}\n", consul.address())
    });
}

#[test]
fn enabling_a_task_after_an_empty_plan_puts_it_in_sync_unless_something_changed() {
    let consul = consul_with(&["w1", "w2"]);
    let sandbox = CtsSandbox::new(&consul);
    let text = "variable \"services\" { type = any }\nresource \"terraform_data\" \"member\" {\n for_each = toset([for s in var.services : s.id])\n}\n";
    sandbox.module("pool", text);
    let agent = sandbox.serve(&task("lb", "pool", &format!("enabled = false\n max_change_percent = 50\n {ON_WEB}")));
    let cli = |args: &[&str]| {
        let address = format!("http://127.0.0.1:{}", sandbox.port);
        let output = sandbox.command(args).env("QUORATE_HTTP_ADDR", address).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let import = |id: &str| {
        cli(&["task", "terraform", "lb", "--", "import", &format!("module.lb.terraform_data.member[\"{id}\"]"), id]);
    };
    // Returns why the task is out of sync if something happens between its empty plan and the request that enables it.
    let reason_after = |between: &dyn Fn()| {
        assert_eq!(agent.enable("lb", true, "?run=inspect").1["inspect"]["changes_present"], false);
        between();
        assert_eq!(agent.enable("lb", true, "").0, 200);
        let reason = report(&agent, "lb")["sync"]["reason"]["name"].clone();
        assert_eq!(agent.enable("lb", false, "").0, 200);
        reason
    };
    import("w1");
    import("w2");
    let forget = || cli(&["task", "terraform", "lb", "--", "state", "rm", "module.lb.terraform_data.member[\"w2\"]"]);
    assert_eq!(reason_after(&forget), "not-run");
    import("w2");
    let register = || {
        consul.register("web", "w2", "10.0.0.3");
        until("the agent has the new address", || agent.get("tasks/lb/inputs").to_string().contains("10.0.0.3"));
    };
    assert_eq!(reason_after(&register), "not-run");
    assert_eq!(
        reason_after(&|| sandbox.module("pool", &format!("{text}resource \"terraform_data\" \"new\" {{}}\n"))),
        "not-run"
    );
    cli(&["task", "terraform", "lb", "--", "import", "module.lb.terraform_data.new", "new"]);

    cli(&["task", "enable", "lb"]);
    assert_eq!(report(&agent, "lb")["summary"]["status"], "in-sync");
    assert!(!sandbox.log().contains("running task"), "nothing is applied");

    assert!(agent.interrupt().success());
    let agent = sandbox.spawn();
    until("a new leader has nothing to apply either", || sandbox.log().contains("skipping run"));

    assert!(agent.interrupt().success());
    consul.deregister("w1");
    consul.deregister("w2");
    let agent = sandbox.spawn();
    agent.wait_up(1);
    until("the guard has a baseline", || report(&agent, "lb")["sync"]["reason"]["name"] == "guard");
}

#[test]
fn an_imported_module_that_misses_a_file_on_the_next_leader_needs_approval() {
    let consul = consul_with(&["w1"]);
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    site.shape.more = format!("consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\n", consul.address());
    site.bootstrap();
    let workstation = Sandbox::new();
    let rule = workstation.file("rules/ssh", "");
    let rules = format!("for_each = fileset({}, \"*\")", json!(rule.parent()));
    let text =
        format!("variable \"services\" {{ type = any }}\nresource \"terraform_data\" \"rule\" {{\n {rules}\n}}\n");
    workstation.file("module/main.tf", text);
    workstation
        .file("fw.hcl", format!("task {{\n name = \"fw\"\n module = \"./module\"\n enabled = false\n {ON_WEB}\n}}\n"));
    for words in [
        "deploy -auto-approve -task-file fw.hcl",
        "terraform fw -- import module.fw.terraform_data.rule[\"ssh\"] ssh",
        "enable fw",
    ] {
        let mut command = workstation.command(&["task"]);
        let address = format!("http://{}", site[0].api_client().addr);
        let output = command.args(words.split(' ')).env("QUORATE_HTTP_ADDR", address).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fs::remove_file(rule).unwrap();
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    consul.register("web", "w2", "10.0.0.1");
    site[1].wait_log("the module may read files that are missing on this agent");
    site.end();
}
