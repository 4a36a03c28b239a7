//! Not in CTS: a Vault secret that cannot be read affects only the tasks that use it.

use std::fs;

use serde_json::{Value, json};
use test_support::{Agent, Consul, Sandbox, Site, until};

use crate::harness::CtsSandbox;
use crate::vault::{Vault, template};

/// Returns a Vault with an empty KV store, and an agent's block for it.
fn vault() -> (Vault, String) {
    let vault = Vault::start();
    vault.put("sys/mounts/secret", &json!({"type": "kv"}));
    let token = vault.put("auth/token/create", &json!({"policies": ["agent"], "period": "1h"}));
    let block = vault.block(&token["auth"]["client_token"], "");
    (vault, block)
}

#[test]
fn an_agent_starts_without_a_provider_secret_but_a_single_pass_does_not() {
    let (consul, (vault, block)) = (Consul::start(), vault());
    vault.put("secret/other-fields", &json!({"user": "admin"}));
    for (path, is_sealed) in [("secret/deleted", false), ("secret/other-fields", false), ("secret/any", true)] {
        if is_sealed {
            vault.put("sys/seal", &json!({}));
        }
        let mut sandbox = CtsSandbox::new(&consul);
        sandbox.driver = format!("{block}terraform_provider \"lb\" {{ password = {} }}\n", template(path, "password"));
        let task = "task {\n name = \"t\"\n command = [\"true\"]\n}\n";
        let agent = sandbox.serve(task);
        until("the other task runs", || agent.status("t") == "successful");
        drop(agent);
        let (code, log) = sandbox.start(task, &["-once"]);
        assert!(code == 11 && log.contains("`password`"), "{code}: {log}");
    }
}

#[test]
fn a_missing_secret_moves_leadership_only_if_another_agent_can_read_its_own() {
    let (vault, block) = vault();
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let password = json!("{{ with secret (env \"SECRET\") }}{{ .Data.password }}{{ end }}");
    site.shape.more = format!(
        "{block}task {{\n name = \"t\"\n command = [\"sh\", \"-c\", \"echo $P > ../device\"]\n \
         run_env {{ set = {{ P = {password} }} }}\n}}\n"
    );
    for number in 0..3 {
        site[number].env.push(("SECRET".to_owned(), format!("secret/a{}", number + 1)));
    }
    site.bootstrap();
    let cluster = || site[2].get("/status/cluster").unwrap().json::<Value>();
    let epoch = cluster()["epoch"].clone();
    until("all agents report the secret", || cluster()["health"].to_string().matches("from Vault").count() == 3);
    assert_eq!(cluster()["epoch"], epoch);

    vault.put("secret/a3", &json!({"password": "of-a3"}));
    until("a3 applies", || fs::read_to_string(site.path().join("device")).is_ok_and(|it| it == "of-a3\n"));
    assert_eq!(cluster()["health"]["failure_tolerance"], 0);
    for path in ["secret/a1", "secret/a2"] {
        vault.put(path, &json!({"password": "restored"}));
    }
    until("the retries succeed", || cluster()["health"]["status"] == "healthy");
    site.end();
}

fn status(agent: &Agent, task: &str) -> Value {
    let response = agent.get(&format!("/v1/status/tasks/{task}"));
    response.map_or(Value::Null, |it| it.json::<Value>()[task]["status"].take())
}

#[test]
fn a_single_agent_runs_a_task_again_when_its_secret_is_back_even_without_retries() {
    let (vault, block) = vault();
    let sandbox = Sandbox::new();
    let password = template("secret/lb", "password");
    let task = |name: &str, command: &str, more: &str| {
        format!(
            "task {{\n name = {name:?}\n command = [\"sh\", \"-c\", {command:?}]\n \
             policy {{ retries = 0 retry_later = false }}\n run_env {{ set = {{ P = {password} }} }}\n {more}\n}}\n"
        )
    };
    let yearly = task("backup", "true", "condition \"schedule\" { cron = \"0 0 1 1 * 2090\" }");
    let agent = sandbox.start(&format!("{block}{}{yearly}", task("lb", "echo $P > device", "")));
    until("the run fails", || status(&agent, "lb") == "errored");
    let request = sandbox.run(&["task", "run", "-wait", &format!("-http-addr={}", agent.addr), "backup"]);
    assert_eq!(request.status.code(), Some(11));
    vault.put("secret/lb", &json!({"password": "restored"}));
    until("the task succeeds", || status(&agent, "lb") == "successful");
    assert_eq!(fs::read_to_string(sandbox.path("device")).unwrap(), "restored\n");
    assert_eq!(status(&agent, "backup"), "errored");
}

#[test]
fn a_module_edit_that_a_missing_secret_rejected_takes_effect_when_the_secret_is_back() {
    let (vault, block) = vault();
    vault.put("secret/lb", &json!({"password": "first"}));
    let sandbox = Sandbox::new();
    let write_module = |edition: &str| {
        let command = format!("echo {edition} > {}", sandbox.path("device").display());
        let resource =
            format!("triggers_replace = {edition:?}\n provisioner \"local-exec\" {{ command = {command:?} }}");
        sandbox.file(
            "m/main.tf",
            format!("variable \"services\" {{}}\nresource \"terraform_data\" \"x\" {{\n {resource}\n}}\n"),
        );
    };
    let has_edition = |edition: &str| fs::read_to_string(sandbox.path("device")).is_ok_and(|it| it.trim() == edition);
    write_module("old");
    let password = template("secret/lb", "password");
    let agent = sandbox.start(&format!(
        "{block}task {{\n name = \"t\"\n module = \"./m\"\n run_env {{ set = {{ P = {password} }} }}\n}}\n"
    ));
    until("the first run", || status(&agent, "t") == "successful");
    vault.put("secret/lb", &json!({"user": "admin"}));
    write_module("new");
    sandbox.run(&["task", "run", "-wait", &format!("-http-addr={}", agent.addr), "t"]);
    let tasks = || agent.get("/v1/cluster/tasks").unwrap().json::<Value>().to_string();
    until("the edit is rejected", || tasks().contains("revision-rejected"));
    vault.put("secret/lb", &json!({"password": "second"}));
    // Otherwise, the leader would retry the revision after two minutes.
    test_support::within(std::time::Duration::from_secs(90), "the edit is applied", || has_edition("new"));
}

#[test]
fn an_error_in_another_template_is_no_vault_outage() {
    let (vault, block) = vault();
    vault.put("secret/lb", &json!({"password": "readable"}));
    let (sandbox, password) = (Sandbox::new(), template("secret/lb", "password"));
    let task = |name: &str, set: &str| {
        format!("task {{\n name = {name:?}\n command = [\"true\"]\n run_env {{ set = {{ {set} }} }}\n}}\n")
    };
    let missing = format!("A = {password} B = {}", json!("{{ file \"missing\" }}"));
    let control = task("control", &format!("A = {}", template("secret/later", "password")));
    let agent = sandbox.start(&format!("{block}{}{control}", task("t", &missing)));
    until("both runs fail", || ["t", "control"].iter().all(|task| status(&agent, task) == "errored"));
    // Two rounds of the check would list the task and then drop it.
    std::thread::sleep(std::time::Duration::from_secs(6));
    vault.put("secret/later", &json!({"password": "restored"}));
    until("the control task runs again", || status(&agent, "control") == "successful");
    assert_eq!(agent.events("t").len(), 1);
}
