//! Outputs, targets and windows with a real Terraform. `examples/site` tests the order of instances.

use std::fs;

use quorate::definition::spec::REDACTED;
use serde_json::{Value, json};
use test_support::{Site, eventually};

const SECRET: &str = "s3cr3t-of-the-firewall";

/// Each resource fails if another is being created. The secret is put together, so that no file of the module has it.
const FIREWALL: &str = r#"
variable "services" {}
resource "terraform_data" "rule" {
  count = 3
  provisioner "local-exec" { command = "mkdir busy && sleep 0.2 && rmdir busy" }
}
locals { secret = join("-", ["s3cr3t", "of-the-firewall"]) }
output "zone" { value = { name = "$${dmz}", rules = length(terraform_data.rule) } }
output "nothing" { value = null }
output "undeclared" { value = [sensitive(local.secret)] }
output "password" {
  value     = local.secret
  sensitive = true
}
"#;

const BALANCER: &str = r#"
variable "services" {}
variable "outputs" {}
resource "terraform_data" "login" { input = var.outputs.fw.password }
output "zone" { value = var.outputs.fw.zone.name }
output "length" { value = nonsensitive(length(var.outputs.fw.password)) }
output "unmarked" { value = nonsensitive(var.outputs.fw.password) }
"#;

const GROUPS: &str = r#"
variable "services" {}
output "names" { value = ["netadmin-ui"] }
"#;

const POOLS: &str = r#"
variable "services" {}
variable "outputs" {}
resource "terraform_data" "pool" {
  for_each = toset(var.outputs.groups.names)
  input    = split("-", each.key)
}
output "letters" { value = length(keys(terraform_data.pool)[0]) }
"#;

const CHAIN: &str = r#"
target "fw-1" {}
task { name = "fw"  module = "SITE/fw"  targets = ["fw-1"]  parallelism = 1  policy { retries = 0 } }
task { name = "lb"  module = "SITE/lb"  outputs = true  module_input "outputs" { tasks = ["fw"] } }
task {
  name    = "commit"
  command = ["sh", "-c", "tee -a SITE/committed"]
  targets = ["fw-1"]
  after   = ["fw"]
  module_input "outputs" { tasks = ["fw"] }
}
"#;

#[test]
fn outputs_reach_dependent_tasks_survive_failover_and_hide_sensitive_values() {
    let site = found(3, CHAIN);
    eventually("the chain has run", || ["lb", "commit"].iter().all(|name| outcomes(&site, 1, name) == ["success"]));
    assert_eq!(outcomes(&site, 1, "fw"), ["success"], "Terraform has made one resource at a time");
    let commits = || fs::read_to_string(site.path().join("committed")).unwrap().matches(SECRET).count() / 2;
    assert_eq!(commits(), 1);
    said(&site, 1, &["task", "run", "-wait", "fw"]);
    eventually("the next success triggers the command", || outcomes(&site, 1, "commit").len() == 2);
    assert_eq!(commits(), 2);

    for (words, expected) in [
        (&["task", "outputs", "fw"][..], "password = (sensitive value)"),
        (&["task", "terraform", "fw", "--", "output"], "password = <sensitive>"),
        (&["task", "terraform", "fw", "--", "output", "-json"], "${dmz}"),
        (&["task", "show", "-inputs", "-json", "lb"], "${dmz}"),
        (&["task", "show", "commit"], "after fw; outputs of fw"),
        (&["task", "logs", "commit"], "${dmz}"),
    ] {
        let text = said(&site, 1, words);
        assert!(text.contains(expected) && !text.contains(SECRET), "{words:?}: {text}");
    }
    let agent = site[0].config().parent().unwrap().to_owned();
    let search = ["-rl", "--include=*.tf*", "--include=input.json", "--include=*log", SECRET];
    let files = std::process::Command::new("grep").args(search).arg(agent).output().unwrap();
    assert_eq!(files.status.code(), Some(1), "{files:?}");
    let refused = said(&site, 1, &["task", "delete", "-auto-approve", "fw"]);
    assert!(refused.contains("commit, lb"), "{refused}");

    site[0].kill();
    site.wait_leader(1, &[2]);
    let hidden = json!({"value": null, "sensitive": true});
    let plain = |value: Value| json!({"value": value, "sensitive": false});
    let zone = plain(json!({"name": "${dmz}", "rules": 3}));
    for (task, expected) in [
        ("fw", json!({"zone": zone, "nothing": plain(Value::Null), "undeclared": hidden, "password": hidden})),
        ("lb", json!({"zone": plain("${dmz}".into()), "length": plain(SECRET.len().into()), "unmarked": hidden})),
    ] {
        let ask = || site[2].get(&format!("/v1/tasks/{task}/outputs")).filter(|answer| answer.status == 200);
        assert_eq!(test_support::wait_for("the new leader answers", ask).json::<Value>()["outputs"], expected);
    }
}

#[test]
fn an_approved_plan_waits_for_its_window_and_force_bypasses_the_window() {
    let tasks = r#"
        window "night" { cron = "0 22 * * * 2090"  duration = "25h"  timezone = "Europe/Berlin" }
        task { name = "fw"  module = "SITE/fw"  only_in = ["night"]  parallelism = 1  approval = "always" }
        task { name = "cleanup"  command = ["true"]  only_in = ["night"] }
    "#;
    let mut site = found(1, tasks);
    eventually("the plan is made", || outcomes(&site, 0, "fw") == ["planned"]);
    let approved = said(&site, 0, &["task", "approve", "-auto-approve", "fw"]);
    assert!(approved.contains("window 'night'"), "{approved}");
    assert!(said(&site, 0, &["task", "run", "cleanup"]).contains("window 'night'"));
    said(&site, 0, &["task", "run", "-wait", "-force", "cleanup"]);
    assert_eq!(outcomes(&site, 0, "cleanup"), ["success"]);
    let file = site.path().join("new.hcl");
    let keys = r#"name = "new"  command = ["true"]  only_in = ["night"]  condition "members" {}"#;
    fs::write(&file, format!("task {{ {keys} }}")).unwrap();
    let created = said(&site, 0, &["task", "create", "-auto-approve", "-task-file", file.to_str().unwrap()]);
    assert!(created.contains("The run is waiting (window)"), "{created}");

    site[0].stop();
    site.start(0);
    eventually("the approved plan waits", || task(&site, 0, "fw")["sync"]["reason"]["name"] == "window");
    assert_eq!(outcomes(&site, 0, "fw"), ["planned"]);
    site.shape.more = site.shape.more.replace("* 2090", "*");
    site.configure(0);
    said(&site, 0, &["reload"]);
    eventually("the plan is applied", || outcomes(&site, 0, "fw") == ["success", "planned"]);
    eventually("the new task has run", || outcomes(&site, 0, "new") == ["success"]);
}

#[test]
fn an_output_that_contains_a_secret_is_usable_and_hidden_and_a_restart_keeps_the_plan() {
    let tasks = r#"
        task { name = "groups"  module = "SITE/groups"  run_env { set = { DEVICE_USER = file("SITE/user") } } }
        task {
          name = "pools"  module = "SITE/pools"  outputs = true  approval = "always"
          module_input "outputs" { tasks = ["groups"] }
        }
        task { name = "report"  command = ["true"]  module_input "outputs" { tasks = ["pools"] } }
    "#;
    let mut site = found(1, tasks);
    eventually("the plan is made", || outcomes(&site, 0, "pools") == ["planned"]);
    let plan = task(&site, 0, "pools")["plan"]["id"].clone();
    for words in [&["task", "plan", "pools"][..], &["task", "plan", "-json", "pools"], &["task", "outputs", "groups"]] {
        let text = said(&site, 0, words);
        assert!(text.contains("(sensitive value)") && !text.contains("netadmin"), "{text}");
    }
    site[0].stop();
    site.start(0);
    eventually("only the approval is in the way", || {
        let obstacles = &task(&site, 0, "pools")["obstacles"];
        obstacles[0]["name"] == "approval" && obstacles[1].is_null()
    });
    assert_eq!(task(&site, 0, "pools")["plan"]["id"], plan);
    said(&site, 0, &["task", "approve", "-auto-approve", "pools"]);
    eventually("the plan is applied", || outcomes(&site, 0, "pools") == ["success", "planned"]);
    assert_eq!(said(&site, 0, &["task", "outputs", "pools"]), "letters = 11\n");
    assert!(!said(&site, 0, &["task", "logs", "pools"]).contains("netadmin"));
    let listed: Value = site[0].get("/v1/cluster/state/pools/resources").unwrap().json();
    assert_eq!(listed["resources"][0]["address"], format!(r#"module.pools.terraform_data.pool["{REDACTED}-ui"]"#));
}

fn found(agents: usize, tasks: &str) -> Site {
    let mut site = Site::new(agents, "calm", "5400ms", Vec::new());
    for (name, text) in [("fw", FIREWALL), ("lb", BALANCER), ("groups", GROUPS), ("pools", POOLS)] {
        fs::create_dir(site.path().join(name)).unwrap();
        fs::write(site.path().join(name).join("main.tf"), text).unwrap();
    }
    fs::write(site.path().join("user"), "netadmin").unwrap();
    site.shape.more = tasks.replace("SITE", site.path().to_str().unwrap());
    site.bootstrap();
    site
}

/// All that a command prints.
fn said(site: &Site, agent: usize, words: &[&str]) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let done = command.args(words).env("CTS_ADDRESS", format!("http://{}", site[agent].addr)).output().unwrap();
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}

fn task(site: &Site, agent: usize, name: &str) -> Value {
    let answer = site[agent].get(&format!("/v1/cluster/tasks?task={name}"));
    answer.map_or_default(|answer| answer.json::<Value>()["tasks"][0].clone())
}

/// Returns the outcomes of a task's runs, latest first.
fn outcomes(site: &Site, agent: usize, name: &str) -> Vec<Value> {
    task(site, agent, name)["events"].as_array().into_iter().flatten().map(|run| run["outcome"].clone()).collect()
}
