//! A module means the same on the next leader, and is ready there. Needs `terraform` or `tofu`, and `git`, on the PATH.

mod generated;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::programs::fetch;
use test_support::{Site, stdout, within};

use self::generated::Module;

pub(crate) const ARCHIVE: &str =
    "terraform {\n required_providers {\n archive = { source = \"hashicorp/archive\" }\n }\n}\n";
/// The default provider registries of Terraform and OpenTofu.
const REGISTRIES: [&str; 2] = ["registry.terraform.io", "registry.opentofu.org"];
const PROVIDER: &str = "hashicorp/archive/2.8.0/linux_amd64";
/// Agents prepare with a low priority, beside all other tests.
const LIMIT: Duration = Duration::from_mins(4);
const COLD: &str = "driver \"terraform\" { prepare_ahead = false }\n";

/// `scripts/suites/modules` runs it with more seeds.
#[test]
fn after_a_take_over_the_plan_is_empty() {
    let seeds = std::env::var("MODULE_SEEDS").unwrap_or_else(|_| "0..6".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let modules: Vec<Module> = (first.parse().unwrap()..end.parse().unwrap()).map(Module::new).collect();
    let mut site = Site::new(3, "wan", "30s", Vec::new());
    for module in &modules {
        module.write(&site);
    }
    for agent in 0..3 {
        let tasks: String = modules.iter().map(|module| module.block(&site, &site[agent].dir)).collect();
        site.shape.more = mirror(&site[agent].dir) + &tasks + if agent == 2 { COLD } else { "" };
        site.start(agent);
    }
    site.wait_leader(0, &[0, 1, 2]);
    for module in &modules {
        let event = newest_run(&site, &module.task, "a1");
        assert_eq!(event["outcome"], "success", "{module:?}: {event}");
    }
    let report = prepared(&site, modules.len());
    let states: Vec<Value> = modules.iter().map(|module| resources(&site, &module.task)).collect();
    assert!(status(&site)["standby"]["a3"].is_null() && !site[2].dir.join("tasks/.standby-a3").exists());

    // The site of the leader is lost, with its modules, its repositories and the source of the providers.
    site[0].kill();
    for registry in REGISTRIES {
        fs::remove_dir_all(site[1].dir.join("mirror").join(registry)).unwrap();
    }
    for module in &modules {
        fs::remove_dir_all(site[0].dir.join(&module.task)).unwrap();
    }
    site.wait_leader(1, &[1, 2]);
    for (module, before) in modules.iter().zip(states) {
        let task = &module.task;
        assert_eq!(report["reasons"][task].is_null(), module.can_move(), "{module:?}: {report}");
        if module.can_move() {
            let said = site.command(2, &["task", "inspect", task]);
            assert!(stdout(&said).contains("No changes"), "{module:?}: {said:?}");
        } else {
            site.command(2, &["task", "run", task]);
            assert_ne!(newest_run(&site, task, "a2")["outcome"], "success", "{module:?}");
        }
        assert_eq!(resources(&site, task), before, "{module:?}");
    }
    let copies = fs::read_dir(site[1].dir.join("tasks/.standby-a2/.quorate-providers/agent"));
    assert!(copies.map_or(0, Iterator::count) <= 1, "the tasks share the provider");
    site.end();
}

#[test]
fn a_standby_reports_a_checksum_mismatch_before_failover() {
    let mut site = Site::new(3, "wan", "30s", Vec::new());
    put(&site[0].dir.join("module/main.tf"), &format!("{ARCHIVE}variable \"services\" {{}}\n"));
    commit(&site[0].dir.join("module"));
    let task = format!("task {{\n name = \"net\"\n module = \"git::file://{}/module\"\n}}\n", site[0].dir.display());
    let extras =
        REGISTRIES.map(|registry| site[1].dir.join("mirror").join(registry).join(PROVIDER).join("of-another-build"));
    for extra in &extras {
        put(extra, "");
    }
    for agent in 0..3 {
        site.shape.more = mirror(&site[agent].dir) + &task;
        site.start(agent);
    }
    assert_eq!(newest_run(&site, "net", "a1")["outcome"], "success");
    assert_eq!(prepared(&site, 1)["failed"], 1);
    let said = stdout(&site.command(2, &["status"]));
    assert!(said.contains("a2 is not ready for net") && said.contains("checksums"), "{said}");
    let ready = wait_for("a2 is ready", || site[1].get("/readyz?verbose").filter(|answer| answer.status == 200));
    assert!(ready.body.contains("ready for 0 of 1 task; net: `init` failed"), "{}", ready.body);
    assert!(site[1].get("/metrics").unwrap().body.contains("quorate_standby_tasks{state=\"failed\"} 1"));

    for extra in &extras {
        fs::remove_file(extra).unwrap();
    }
    eventually("a2 tries again", || status(&site)["standby"]["a2"]["ready"] == 1);
    site[0].kill();
    // a3 may become the leader first, because a2 was ineligible a moment ago.
    eventually("a2 leads", || site[1].leads());
    site.wait_leader(1, &[1, 2]);
    assert!(site.command(2, &["task", "run", "-wait", "net"]).status.success());
    let log = stdout(&site.command(2, &["task", "logs", "net"]));
    assert!(log.contains("by a2") && !log.contains("Initializing"), "{log}");

    fs::remove_dir_all(site[1].dir.join("tasks/net/.terraform")).unwrap();
    assert!(site.command(2, &["task", "run", "-wait", "net"]).status.success());
    let log = stdout(&site.command(2, &["task", "logs", "net"]));
    assert!(log.contains("`quorate task upgrade net` fetches the latest"), "{log}");
    site.end();
}

#[test]
fn the_suggested_commands_apply_a_module_that_one_agent_cannot_fetch() {
    for (delegates, is_edit) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut site = Site::new(3, "wan", "30s", Vec::new());
        if delegates {
            site.shape.in_cluster.push_str("executors = \"members\"");
        }
        let repository = site[0].dir.join("part");
        put(&repository.join("main.tf"), "resource \"terraform_data\" \"fetched\" {}");
        commit(&repository);
        let plain = "variable \"services\" {}\n";
        let calling = format!("{plain}module \"part\" {{ source = \"git::file://{}\" }}\n", repository.display());
        let module = site[0].dir.join("module");
        put(&module.join("main.tf"), if is_edit { plain } else { &calling });
        let task = format!("task {{\n name = \"net\"\n module = {}\n policy {{ retries = 0 }}\n}}\n", json!(module));
        for agent in 0..3 {
            let file = site[agent].dir.join("gitconfig");
            put(&file, "[protocol]\nallow = never\n");
            site.shape.more = format!("{COLD}{task}run_env {{\n set = {{ GIT_CONFIG_GLOBAL = {} }}\n}}\n", json!(file));
            site.start(agent);
        }
        site.wait_leader(0, &[0, 1, 2]);
        if is_edit {
            eventually("the first revision works", || {
                site.command(2, &["task", "run", "-wait", "net"]).status.success()
            });
            put(&module.join("main.tf"), &calling);
            for agent in 0..3 {
                site.command(agent, &["reload"]);
            }
        }
        let advice = wait_for("the obstacle has advice", || {
            Some(status(&site).to_string().split_once("`init` failed on ")?.1.to_owned())
        });
        for (agent, id) in ["a1", "a2", "a3"].into_iter().enumerate() {
            if !advice.starts_with(id) {
                put(&site[agent].dir.join("gitconfig"), "");
            }
        }
        let leader = usize::from(!delegates);
        for command in advice.split('`').skip(1).step_by(2).take(2) {
            let said = site.command(leader, &command.split(' ').skip(1).collect::<Vec<_>>());
            assert!(said.status.success(), "{command}: {said:?}");
            site.wait_leader(leader, &[0, 1, 2]);
        }
        eventually("the module is applied", || resources(&site, "net").to_string().contains("fetched"));
        site.end();
    }
}

#[test]
fn the_first_run_from_a_module_copy_auto_applies_only_deletes_caused_by_inputs() {
    let mut site = Site::new(3, "wan", "30s", Vec::new());
    let module = r#"
        variable "services" {}
        variable "members" {}
        variable "rules" {}
        resource "terraform_data" "member" { for_each = toset(keys(var.members)) }
        resource "terraform_data" "commit" { triggers_replace = timestamp() }
        resource "terraform_data" "rule" { for_each = fileset(var.rules, "*") }"#;
    put(&site[0].dir.join("module/main.tf"), module);
    // Only the first agent has this file, and nothing in the module's text says that it is read.
    put(&site[0].dir.join("acl/ssh"), "22");
    let task = |name: &str, rules: &str| {
        let rest = "module = \"./module\"\n condition \"members\" {}\n buffer_period { enabled = false }";
        format!("task {{\n name = \"{name}\"\n variables = {{ rules = \"\\\"{rules}\\\"\" }}\n {rest}\n}}\n")
    };
    site.shape.more = task("plain", "none") + &task("hidden", "../../acl");
    site.bootstrap();
    let has = |site: &Site, task, key: &str| resources(site, task).to_string().contains(&format!("\"{key}\""));
    for task in ["plain", "hidden"] {
        eventually("all members are applied", || ["a1", "a2", "a3"].iter().all(|id| has(&site, task, id)));
        assert_eq!(newest_run(&site, task, "a1")["outcome"], "success");
    }
    // In a pause the next leader learns of the removal before its first run.
    assert!(site.command(2, &["pause"]).status.success());
    site[0].stop();
    site.wait_leader(1, &[1, 2]);
    site.wait_view(1, "a1 has left", |view| view.members.iter().all(|it| it.id != "a1" || it.state == "left"));
    assert!(site.command(2, &["resume"]).status.success());

    assert_eq!(newest_run(&site, "plain", "a2")["outcome"], "success");
    assert!(!has(&site, "plain", "a1"));
    assert_eq!(newest_run(&site, "hidden", "a2")["outcome"], "planned");
    let plan = stdout(&site.command(2, &["task", "plan", "hidden"]));
    assert!(plan.contains("would delete module.hidden.terraform_data.rule[\"ssh\"] even with"), "{plan}");
    assert!(has(&site, "hidden", "ssh"));
    let approved = site.command(2, &["task", "approve", "-auto-approve", "hidden"]);
    assert!(approved.status.success(), "{approved:?}");
    eventually("the plan is applied", || has(&site, "hidden", "a2") && !has(&site, "hidden", "ssh"));
    site.end();
}

#[test]
fn every_agent_runs_the_revisions_arguments_as_an_executor_and_as_the_next_leader() {
    let mut site = Site::new(3, "wan", "30s", Vec::new());
    site.shape.in_cluster.push_str("executors = \"members\"");
    let device = site.path().join("device");
    for agent in 0..3 {
        let id = &site[agent].id;
        let script = site[agent].dir.join("sync.sh");
        put(&script, &format!("echo {id} > {}", device.display()));
        let keys = format!("command = {}", json!(["sh", script]));
        site.shape.more = format!("task {{\n name = \"t\"\n {keys}\n run_on {{ ids = [\"a2\"] }}\n}}\n");
        site.start(agent);
    }
    for leader in [0, 1] {
        site.wait_leader(leader, &[1, 2]);
        newest_run(&site, "t", "a2");
        // The reload returns once the leader has this agent's configuration.
        assert!(site.command(1, &["reload"]).status.success());
        assert!(site.command(2, &["task", "run", "-wait", "t"]).status.success());
        assert_eq!(fs::read_to_string(&device).unwrap(), "a1\n");
        site[leader].kill();
    }
    site.end();
}

/// Polls infrequently, to leave CPU time for the agents.
fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    within(LIMIT, what, || {
        std::thread::sleep(Duration::from_millis(200));
        found = look();
        found.is_some()
    });
    found.unwrap()
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

fn put(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Creates a Git repository in a directory and commits its files.
fn commit(dir: &Path) {
    for words in ["init -q", "add -f .", "-c user.name=t -c user.email=t@example.test commit -q -m first"] {
        assert!(Command::new("git").args(words.split(' ')).current_dir(dir).output().unwrap().status.success());
    }
}

/// Gives an agent a mirror with the provider `archive`. Returns the configuration that makes it the only source.
pub(crate) fn mirror(home: &Path) -> String {
    let (mirror, file, name) = (home.join("mirror"), home.join("terraformrc"), "terraform-provider-archive_v2.8.0");
    let original =
        fetch("conda", &["terraform-provider-archive"]).join("plugins").join(REGISTRIES[0]).join(PROVIDER).join(name);
    for package in REGISTRIES.map(|registry| mirror.join(registry).join(PROVIDER)) {
        fs::create_dir_all(&package).unwrap();
        symlink(&original, package.join(name)).unwrap();
    }
    put(&file, &format!("provider_installation {{\n filesystem_mirror {{\n path = {}\n }}\n}}\n", json!(mirror)));
    format!("run_env {{\n set = {{ TF_CLI_CONFIG_FILE = {} }}\n}}\n", json!(file))
}

fn status(site: &Site) -> Value {
    serde_json::from_slice(&site.command(2, &["status", "-json"]).stdout).unwrap_or_default()
}

/// The report of the second agent, when it has tried so many tasks.
fn prepared(site: &Site, tasks: usize) -> Value {
    let report = || {
        site[2].get("/v1/cluster?full=true").map(|it| it.json::<Value>()["details"]["vitals"]["a2"]["standby"].clone())
    };
    let tried = |report: &Value| Some(report["ready"].as_u64()? + report["failed"].as_u64()?);
    wait_for("a2 has tried all tasks", || report().filter(|report| tried(report) == Some(tasks as u64)))
}

/// Waits until a task's latest run was executed by this agent and has finished.
fn newest_run(site: &Site, task: &str, agent: &str) -> Value {
    wait_for(&format!("{agent} has run {task}"), || {
        let answer = site[2].ask("GET", &format!("/v1/runs?task={task}"), LIMIT)?;
        Some(answer.json::<Value>()["runs"][0].clone()).filter(|run| run["agent"] == agent && run["state"] == "ended")
    })
}

/// The managed resources in the state of a task.
fn resources(site: &Site, task: &str) -> Value {
    let state: Value = serde_json::from_slice(&site.command(2, &["state", "pull", task]).stdout).unwrap_or_default();
    state["resources"].as_array().into_iter().flatten().filter(|it| it["mode"] == "managed").cloned().collect()
}
