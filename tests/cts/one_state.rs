//! A task name has one Terraform state, and an old copy never returns. `scripts/suites/state-moves` tries more moves.
//!
//! An unchanged task directory skips the search, so these tests edit the module or remove the directory.

use std::fs;

use serde_json::{Value, json};
use test_support::{Agent, ApiClient, Consul, stderr, stdout, until};

use crate::harness::{CtsAgent, CtsSandbox, task};
use crate::providers::{add_packed_release, install_from};
use crate::retention::{cli, succeeds};
use crate::state::{KEY, SERVICES, cluster};

const CONSUL_BACKEND: &str = "driver \"terraform\" {\n backend \"consul\" {}\n}\n";
const WATCH: &str = r#"service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }"#;
const STATE: &str =
    r#"key_prefix "consul-terraform-sync/" { policy = "write" } session_prefix "" { policy = "write" }"#;

/// Writes the module `it`, which keeps a file in `device` for each instance.
fn write_module(sandbox: &CtsSandbox, edition: &str) {
    let device = sandbox.path().join("device");
    fs::create_dir_all(&device).unwrap();
    let text = r#"
variable "services" {}
resource "terraform_data" "member" {
  for_each = toset([for it in var.services : it.id])
  provisioner "local-exec" { command = "touch DEVICE/${each.key}" }
  provisioner "local-exec" {
    when    = destroy
    command = "rm -f DEVICE/${each.key}"
  }
}
"#;
    sandbox.module("it", &format!("# {edition}{}", text.replace("DEVICE", device.to_str().unwrap())));
}

fn device(sandbox: &CtsSandbox) -> String {
    let entries = fs::read_dir(sandbox.path().join("device")).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names.join(" ")
}

fn watching(name: &str, service: &str) -> String {
    task(name, "it", &format!("condition \"services\" {{ names = [\"{service}\"] }}"))
}

/// Deploys a task. Returns whether that succeeded, and the output on one line.
fn deploy(sandbox: &CtsSandbox, task: &str) -> (bool, String) {
    fs::write(sandbox.path().join("task.hcl"), task).unwrap();
    let output = cli(sandbox, "task deploy -auto-approve -task-file=task.hcl");
    let text = stdout(&output) + &stderr(&output);
    (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[track_caller]
fn deployed(sandbox: &CtsSandbox, task: &str) -> String {
    let (has_succeeded, text) = deploy(sandbox, task);
    assert!(has_succeeded, "{text}");
    text
}

/// Runs `edge` as CTS would on another machine, with its state in Consul.
fn run_cts(sandbox: &CtsSandbox) {
    let config = format!("working_dir = \"cts\"\n{}", watching("edge", "api"));
    let (code, log) = sandbox.start(&config, &["-once"]);
    assert_eq!(code, 0, "{log}");
}

fn problems(api: &ApiClient, kind: &str) -> Vec<Value> {
    let all = api.get("/v1/attention").unwrap().json::<Value>()["problems"].take();
    all.as_array().unwrap().iter().filter(|it| it["kind"] == kind).cloned().collect()
}

fn restart<'a>(sandbox: &'a CtsSandbox, config: &str, task_count: usize) -> CtsAgent<'a> {
    fs::remove_dir_all(sandbox.path().join("sync-tasks")).unwrap();
    sandbox.configure(config);
    let agent = sandbox.spawn();
    agent.wait_up(task_count);
    agent
}

#[test]
fn a_reused_name_never_gets_the_copy_that_cts_left() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    consul.register("db", "db-1", "10.0.0.2");
    let (mut sandbox, config) = (CtsSandbox::new(&consul), cluster(""));
    sandbox.driver.clear();
    write_module(&sandbox, "first");
    run_cts(&sandbox);
    let agent = sandbox.serve(&config);
    assert!(deployed(&sandbox, &watching("edge", "api")).contains("No changes"));
    agent.delete("edge");
    consul.register("api", "api-2", "10.0.0.3");
    run_cts(&sandbox);
    until("the state moves", || cli(&sandbox, "state move edge border").status.success());

    write_module(&sandbox, "second");
    let text = deployed(&sandbox, &watching("edge", "db"));
    assert_eq!(device(&sandbox), "api-1 api-2 db-1");
    assert!(text.contains(KEY) && text.contains("quorate state push -force edge FILE"), "{text}");
    succeeds(&sandbox, "task destroy -auto-approve -delete edge");
    until("the log names the copy once", || sandbox.log().matches("neither used nor deleted").count() == 1);
    assert!(agent.interrupt().success());

    // The copy is not used in place either, until an operator chooses it.
    let _agent = restart(&sandbox, &format!("{config}{CONSUL_BACKEND}"), 0);
    let (has_succeeded, text) = deploy(&sandbox, &watching("edge", "db"));
    assert!(!has_succeeded && text.contains("quorate state dismiss edge"), "{text}");
    assert_eq!(device(&sandbox), "api-1 api-2");
    succeeds(&sandbox, "state dismiss edge");
    deployed(&sandbox, &watching("edge", "db"));
    assert_eq!(device(&sandbox), "db-1");
}

/// Starts a Consul that denies by default, and returns a token with the rules of [`set_rules`].
fn consul_with_acls() -> (Consul, Value) {
    let consul = Consul::start_with(
        "acl { enabled = true default_policy = \"deny\" tokens { master = \"root\" } }",
        Some("root"),
    );
    consul.put("acl/policy", &json!({"Name": "tasks"}));
    let token = consul.put("acl/token", &json!({"Policies": [{"Name": "tasks"}]}))["SecretID"].take();
    (consul, token)
}

fn set_rules(consul: &Consul, rules: &str) {
    let policy = consul.get("acl/policy/name/tasks")["ID"].as_str().unwrap().to_owned();
    consul.put(&format!("acl/policy/{policy}"), &json!({"Name": "tasks", "Rules": rules}));
}

#[test]
fn one_task_moves_into_a_running_cluster_once_the_token_may_lock_its_state() {
    let (consul, token) = consul_with_acls();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = {token}");
    sandbox.driver.clear();
    write_module(&sandbox, "first");
    set_rules(&consul, &format!("{WATCH} {STATE}"));
    run_cts(&sandbox);
    let _agent = sandbox.serve(&cluster(""));
    fs::write(sandbox.path().join("edge.hcl"), watching("edge", "api")).unwrap();
    let page = include_str!("../../docs/moving-from-cts.md");
    let commands: Vec<_> = page.lines().filter_map(|line| line.trim().strip_prefix("quorate task deploy ")).collect();
    let [plan, apply] = commands[..] else { panic!("{commands:?}") };
    let deploy = |flags: &str| cli(&sandbox, &format!("task deploy {flags}"));

    set_rules(&consul, &format!("{WATCH} key_prefix \"\" {{ policy = \"read\" }}"));
    assert!(stdout(&deploy(plan)).contains("No changes"), "a speculative plan takes no lock");
    let error = stderr(&deploy(&format!("{apply} -auto-approve")));
    let cause = quorate_report::error_summary::summarize(&error[error.find("error tf-").unwrap()..]);
    assert!(["403", "key:write", "session:write"].iter().all(|it| cause.contains(it)), "{error}");
    assert!(!error.contains("[0m") && !error.contains("\"-state\" flag"), "{error}");

    set_rules(&consul, &format!("{WATCH} {STATE}"));
    let output = deploy(&format!("{apply} -auto-approve"));
    assert!(output.status.success() && stdout(&output).contains("No changes"), "{output:?}");
    consul.deregister("api-1");
    until("the cluster removes what CTS created", || device(&sandbox).is_empty());
}

/// Deploys a task whose search for a state is denied. Returns the error on one line.
fn denied(sandbox: &CtsSandbox, task: &str, flag: &str) -> String {
    fs::write(sandbox.path().join("denied.hcl"), task).unwrap();
    let output = cli(sandbox, &format!("task deploy {flag} -task-file denied.hcl"));
    assert!(!output.status.success(), "{output:?}");
    stderr(&output).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_denied_search_stops_the_task_until_the_permission_is_granted() {
    let (consul, token) = consul_with_acls();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = {token}");
    write_module(&sandbox, "first");
    set_rules(&consul, WATCH);
    let edge = task("edge", "it", &format!("policy {{ retries = 0 retry_later_base = \"1s\" }}\n{SERVICES}"));
    let (_agent, api) = (sandbox.serve(&cluster(&edge)), ApiClient::local(sandbox.port));
    until("the status names the permission", || problems(&api, "state-search-denied").len() == 1);
    assert_eq!(device(&sandbox), "");
    set_rules(&consul, &format!("{WATCH} {STATE}"));
    until("a retry applies the task", || device(&sandbox) == "api-1");
    assert_eq!(problems(&api, "state-search-denied"), [] as [Value; 0]);
}

#[test]
fn a_plan_does_not_hide_a_denied_backend_from_the_first_apply() {
    const OWN_PATH: &str = r#"key_prefix "network/" { policy = "write" }"#;
    let (consul, token) = consul_with_acls();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = {token}");
    write_module(&sandbox, "first");
    set_rules(&consul, &format!("{WATCH} {STATE} {OWN_PATH}"));
    sandbox.driver = CONSUL_BACKEND.replace("{}", "{ path = \"network/state\" }");
    let (code, log) = sandbox.start(&watching("edge", "api"), &["-once"]);
    assert_eq!(code, 0, "{log}");

    sandbox.driver.clear();
    set_rules(&consul, &format!("{WATCH} {STATE}"));
    let _agent = sandbox.serve(&cluster(""));
    for _ in 0..2 {
        let error = denied(&sandbox, &watching("edge", "api"), "-auto-approve");
        assert!(error.contains("network/state"), "{error}");
    }
}

#[test]
fn a_token_without_kv_access_stops_only_the_task_with_a_recorded_state() {
    let (consul, token) = consul_with_acls();
    let allow = |rules: &str| set_rules(&consul, rules);
    for id in ["api-1", "api-2", "db-1"] {
        consul.register(id.split('-').next().unwrap(), id, "10.0.0.1");
    }
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = {token}");
    write_module(&sandbox, "first");
    allow(&format!("{WATCH} {STATE}"));
    assert!(sandbox.ready(&watching("edge", "api")).interrupt().success());

    allow(WATCH);
    consul.deregister("api-2");
    let edge = task("edge", "it", &format!("policy {{ retries = 0 }}\n{SERVICES}"));
    let (agent, api) = (sandbox.serve(&cluster(&edge)), ApiClient::local(sandbox.port));
    let permission = "key:read for the prefix";
    until("the run fails", || agent.events("edge")[0]["error"].to_string().contains(permission));
    let warning = agent.get("cluster/tasks")["tasks"][0]["holds"][0].take();
    assert!(warning["reason"] == "state-not-found" && warning["text"].to_string().contains(permission), "{warning}");

    let error = denied(&sandbox, &watching("first", "db"), "-inspect");
    assert!(error.contains(permission) && error.contains("quorate state dismiss first"), "{error}");
    succeeds(&sandbox, "state dismiss first");
    deployed(&sandbox, &watching("later", "db"));
    assert_eq!(problems(&api, "state-search-denied"), [] as [Value; 0]);

    allow(&format!("{WATCH} {STATE}"));
    until("the run succeeds", || cli(&sandbox, "task run -wait edge").status.success());
    assert_eq!(device(&sandbox), "api-1 db-1");
}

#[test]
fn without_a_consul_block_a_cts_state_is_reported_until_it_is_pushed() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    consul.register("api", "api-2", "10.0.0.2");
    let (sandbox, config) = (CtsSandbox::new(&consul), cluster(""));
    write_module(&sandbox, "first");
    run_cts(&sandbox);
    consul.deregister("api-2");
    fs::write(sandbox.path().join("config.hcl"), format!("{config}port = {}\n", sandbox.port)).unwrap();
    let api = ApiClient::local(sandbox.port);
    let mut agent = Agent::single("the daemon", sandbox.path().to_owned(), ApiClient::local(sandbox.port));
    agent.start_as(sandbox.command(&["start", "-config-file=config.hcl"]).env("CONSUL_HTTP_ADDR", consul.address()));
    until("the daemon leads", || agent.leads());

    let text = deployed(&sandbox, &watching("edge", "api"));
    assert!(text.contains(KEY) && text.contains("quorate state push -force edge FILE"), "{text}");
    assert_eq!(device(&sandbox), "api-1 api-2");
    assert!(problems(&api, "unimported-state")[0]["text"].to_string().contains("state push"));

    let mut pull = std::process::Command::new(crate::moving::program());
    let pulled = pull.args(["-chdir=cts/edge", "state", "pull"]).current_dir(sandbox.path()).output().unwrap();
    fs::write(sandbox.path().join("edge.tfstate"), pulled.stdout).unwrap();
    succeeds(&sandbox, "state push -force edge edge.tfstate");
    succeeds(&sandbox, "task run -wait edge");
    assert_eq!((device(&sandbox).as_str(), problems(&api, "unimported-state").len()), ("api-1", 0));
}

#[test]
fn a_dropped_provider_destroys_its_resources_from_a_new_directory() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let mirror = sandbox.path().join("mirror");
    install_from(&mut sandbox, &mirror, "");
    add_packed_release(&mirror, "3.1.0");
    // No registry is named, because OpenTofu looks in its own for a provider that is only in the state.
    sandbox.module("it", "variable \"services\" {}\nresource \"null_resource\" \"it\" {}\n");
    let _agent = sandbox.serve(&cluster("driver \"terraform\" {\n prepare_ahead = false\n backend \"consul\" {}\n}\n"));
    deployed(&sandbox, &watching("edge", "api"));

    add_packed_release(&mirror, "3.2.0");
    fs::remove_dir_all(sandbox.of("edge", "")).unwrap();
    write_module(&sandbox, "without the provider");
    let text = deployed(&sandbox, &watching("edge", "api"));
    assert!(text.contains("1 to destroy"), "{text}");
    assert!(fs::read_to_string(sandbox.of("edge", ".terraform.lock.hcl")).unwrap().contains("3.1.0"));
}
