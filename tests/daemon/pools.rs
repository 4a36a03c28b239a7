//! One task on two inventories, while one of them is down.

use std::fs;

use serde_json::{Value, json};
use test_support::{Sandbox, Site, stderr, stdout, until};

/// A source fails while its file is missing, and on the agent that is named in `blind`.
const CONFIG: &str = r#"
buffer_period { enabled = false }
inventory "fra" { command = ["cat", "DIR/fra"]  every = "1s" }
inventory "ams" { command = ["sh", "-c", "! grep -qs $LC_AGENT DIR/blind && cat DIR/ams"]  every = "1s" }
task {
  name    = "lb"
  min_instances = 2
  command = ["sh", "-c", "cat > DIR/next && mv DIR/next DIR/device"]
  condition "services" { inventory = "fra"  names = ["web"] }
  condition "services" { inventory = "ams"  names = ["web"] }
}
"#;

#[test]
fn an_unreachable_site_does_not_block_others_after_a_failover_or_full_restart() {
    let (sandbox, mut site) = start();
    fs::remove_file(sandbox.path("ams")).unwrap();
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    list(&sandbox, "fra", &["f2"]);
    wait(&site, &["-added", "f2"]);
    wait(&site, &["-removed", "f1"]);
    assert_eq!(device(&sandbox), ["f2", "a1"]);

    site[1].kill();
    site[2].kill();
    list(&sandbox, "fra", &["f3"]);
    site.start_all();
    wait(&site, &["-added", "f3"]);
    assert_eq!(device(&sandbox), ["f3", "a1"]);
    until("status shows the stale source", || stdout(&site.command(1, &["status"])).contains("\"ams\" is stale"));
    for goal in [&[][..], &["-removed", "a1"]] {
        until("the wait times out because of that source", || {
            let output = site.command(1, &[&["task", "wait", "-timeout", "2s"], goal].concat());
            assert!(!output.status.success(), "{output:?}");
            (stdout(&output) + &stderr(&output)).contains("stale")
        });
    }

    let refusal = failed_deployment(&sandbox, &site, &["fra"]);
    assert!(refusal.contains("min_instances is 2"), "{refusal}");
    let rollback = site.command(1, &["task", "rollback", "-auto-approve", "lb"]);
    assert!(rollback.status.success(), "{rollback:?}");
    list(&sandbox, "fra", &["f4"]);
    wait(&site, &["-added", "f4"]);
    assert_eq!(device(&sandbox), ["f4", "a1"]);

    list(&sandbox, "ams", &["a2"]);
    wait(&site, &[]);
    assert_eq!(device(&sandbox), ["f4", "a2"]);
    site.end();
}

#[test]
fn a_leader_that_cannot_read_a_site_transfers_leadership_to_an_agent_that_can() {
    let (sandbox, site) = start();
    sandbox.file("blind", "agent-0");
    until("status names the leader", || stdout(&site.command(1, &["status"])).contains("a1 cannot read a pool source"));
    list(&sandbox, "ams", &["a2"]);
    site.wait_leader(1, &[0, 1, 2]);
    until("the next leader applies the change", || device(&sandbox) == ["f1", "a2"]);
    site.end();
}

#[test]
fn a_guard_ignores_stale_instances_and_an_override_says_what_it_removes() {
    let (sandbox, site) = start();
    list(&sandbox, "ams", &["a1", "a2"]);
    wait(&site, &["-added", "a2"]);
    lose_ams(&sandbox, &site);
    list(&sandbox, "fra", &[]);
    until("the guard blocks the task", || report(&site)["sync"]["reason"]["name"] == "guard");
    let reason = &report(&site)["sync"]["reason"];
    assert!(reason["text"].as_str().unwrap().contains("An override removes 1 missing instance"), "{reason}");
    assert_eq!(reason["command"], "quorate task run -override-guard lb");
    assert_eq!(device(&sandbox), ["f1", "a1", "a2"]);

    assert!(
        succeed(&site, &["task", "run", "-override-guard", "-wait", "lb"]).contains("guard and removes 1 instance.")
    );
    assert_eq!(device(&sandbox), ["a1", "a2"]);
    assert!(!succeed(&site, &["task", "run", "-override-guard", "lb"]).contains("guard"));
    site.end();
}

#[test]
fn enabling_a_task_overrides_no_guard() {
    let (sandbox, site) = start();
    let enable = ["task", "enable", "-auto-approve", "lb"];
    succeed(&site, &["task", "disable", "lb"]);
    assert!(!succeed(&site, &enable).contains("guard"));
    list(&sandbox, "fra", &[]);
    until("the guard blocks the task", || report(&site)["sync"]["reason"]["name"] == "guard");
    succeed(&site, &["task", "disable", "lb"]);
    let output = site.command(1, &enable);
    assert!(stderr(&output).contains("409") && stderr(&output).contains("the change is stored"), "{output:?}");
    assert!(report(&site)["enabled"] == true && device(&sandbox).len() > 1);
    succeed(&site, &["task", "run", "-override-guard", "-wait", "lb"]);
    assert_eq!(device(&sandbox), ["a1"]);
    site.end();
}

#[test]
fn a_pool_can_be_deployed_and_rolled_back_while_a_site_is_down() {
    let (sandbox, site) = start();
    lose_ams(&sandbox, &site);
    let config = &site.shape.more;
    let task = config[config.find("task {").unwrap()..].replace(r#"["web"]"#, r#"["web", "api"]"#);
    let file = format!("-task-file={}", sandbox.file("lb.hcl", task).display());
    for (verb, argument, id) in [("deploy", file.as_str(), "f2"), ("rollback", "lb", "f3")] {
        succeed(&site, &["task", verb, "-auto-approve", argument]);
        list(&sandbox, "fra", &[id]);
        wait(&site, &["-added", id]);
        assert_eq!(device(&sandbox), [id, "a1"]);
        assert_eq!(report(&site)["sync"]["state"], "behind");
    }
    site.end();
}

#[test]
fn a_restored_pool_does_not_wait_for_the_task_of_a_dead_site() {
    let firewall =
        r#"task { name = "fw"  command = ["true"]  condition "services" { inventory = "ams"  names = ["web"] } }"#;
    let (sandbox, site) = start_with(&(CONFIG.replace("min_instances = 2", r#"after = ["fw"]"#) + firewall));
    let snapshot = sandbox.path("snapshot").display().to_string();
    succeed(&site, &["snapshot", "save", &snapshot]);
    lose_ams(&sandbox, &site);
    succeed(&site, &["snapshot", "restore", "-auto-approve", "-force", &snapshot]);
    until("the cluster resumes", || site.command(1, &["resume"]).status.success());
    list(&sandbox, "fra", &["f2"]);
    wait(&site, &["-added", "f2", "lb"]);
    assert_eq!(device(&sandbox), ["f2", "a1"]);

    list(&sandbox, "ams", &["a2"]);
    wait(&site, &[]);
    assert_eq!(device(&sandbox), ["f2", "a2"]);
    site.end();
}

fn lose_ams(sandbox: &Sandbox, site: &Site) {
    fs::remove_file(sandbox.path("ams")).unwrap();
    until("the site is stale", || report(site)["stale_sources"][0].is_object());
}

fn report(site: &Site) -> Value {
    serde_json::from_slice(&site.command(1, &["task", "show", "-json", "lb"]).stdout).unwrap_or_default()
}

/// Runs a command that must succeed, and returns its standard output.
fn succeed(site: &Site, arguments: &[&str]) -> String {
    let output = site.command(1, arguments);
    assert!(output.status.success(), "{output:?}");
    stdout(&output)
}

/// Deploys the task with only these inventories, and returns the output.
fn failed_deployment(sandbox: &Sandbox, site: &Site, inventories: &[&str]) -> String {
    let block = |name: &&str| format!("condition \"services\" {{ inventory = {name:?}  names = [\"web\"] }}");
    let blocks = inventories.iter().map(block).collect::<Vec<_>>().join("\n");
    sandbox.file("lb.hcl", format!("task {{ name = \"lb\"  command = [\"true\"]  min_instances = 2\n{blocks} }}"));
    let file = sandbox.path("lb.hcl");
    let output = site.command(1, &["task", "deploy", "-auto-approve", "-task-file", &file.to_string_lossy()]);
    assert!(!output.status.success(), "{output:?}");
    stdout(&output) + &stderr(&output)
}

fn start() -> (Sandbox, Site) {
    start_with(CONFIG)
}

fn start_with(config: &str) -> (Sandbox, Site) {
    let (sandbox, mut site) = (Sandbox::new(), Site::new(3, "calm", "5400ms", Vec::new()));
    list(&sandbox, "fra", &["f1"]);
    list(&sandbox, "ams", &["a1"]);
    site.shape.more = config.replace("DIR/", &sandbox.path("").to_string_lossy());
    for number in 0..3 {
        site[number].env.push(("LC_AGENT".to_owned(), format!("agent-{number}")));
    }
    site.bootstrap();
    wait(&site, &[]);
    assert_eq!(device(&sandbox), ["f1", "a1"]);
    (sandbox, site)
}

fn list(sandbox: &Sandbox, inventory: &str, ids: &[&str]) {
    let instances: Value =
        ids.iter().map(|id| json!({"id": id, "name": "web", "address": format!("{id}.test")})).collect();
    sandbox.file(inventory, instances.to_string());
}

fn wait(site: &Site, goal: &[&str]) {
    succeed(site, &[&["task", "wait", "-timeout", "90s"], goal].concat());
}

/// The keys of `services` at the last run.
fn device(sandbox: &Sandbox) -> Vec<String> {
    let input: Value = serde_json::from_slice(&fs::read(sandbox.path("device")).unwrap()).unwrap();
    input["services"].as_object().unwrap().keys().cloned().collect()
}

#[test]
fn a_task_is_out_of_sync_while_two_sites_give_one_key_different_addresses() {
    let (sandbox, site) = start();
    let list_at = |name: &str, address: &str| {
        let shared = json!({"id": "w1", "name": "web", "address": address, "tags": [name]});
        sandbox.file(name, json!([shared, {"id": name, "name": "web", "address": name}]).to_string());
    };
    list_at("fra", "10.1.0.1");
    list_at("ams", "10.2.0.1");
    until("runs continue", || device(&sandbox).len() == 3 && report(&site)["sync"]["reason"]["name"] == "key-conflict");
    let output = site.command(1, &["task", "wait", "-timeout", "2s"]);
    assert!(!output.status.success() && (stdout(&output) + &stderr(&output)).contains("distinct IDs"), "{output:?}");
    list_at("ams", "10.1.0.1");
    wait(&site, &[]);
    site.end();
}
