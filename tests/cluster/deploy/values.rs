//! The values and providers in a task file are applied as written, or the command warns. One agent.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use test_support::programs::{fetch, stderr, stdout};
use test_support::{Agent, Sandbox, eventually};

const MODULE: &str = r#"
variable "services" {}
variable "value" { type = string }
resource "terraform_data" "it" {
  triggers_replace = var.value
  provisioner "local-exec" { command = "printf %s '${self.triggers_replace}' > DEVICE" }
}
"#;

/// An agent, and a module that writes its variable to a file.
struct Bench {
    agent: Agent,
    sandbox: Sandbox,
}

fn task(value: &str, more: &str) -> String {
    format!("task {{\n name = \"t\"\n module = \"./m\"\n variables = {{ value = {value:?} }}\n {more}\n}}\n")
}

impl Bench {
    fn start(module: &str, config: &str) -> Self {
        let sandbox = Sandbox::new();
        let module = module.replace("DEVICE", "DIR/device").replace("DIR/", sandbox.path("").to_str().unwrap());
        sandbox.file("m/main.tf", module);
        let agent = sandbox.start(config);
        agent.wait_leading();
        Self { agent, sandbox }
    }

    fn run(&self, line: &str) -> Output {
        let mut command = self.sandbox.command(&line.split(' ').collect::<Vec<_>>());
        command.env("QUORATE_HTTP_ADDR", format!("http://{}", self.agent.addr)).output().unwrap()
    }

    fn ok(&self, line: &str) -> Output {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        output
    }

    fn deploy(&self, value: &str, more: &str) -> Output {
        self.sandbox.file("tasks/t.hcl", task(value, more));
        self.ok("task deploy -auto-approve -task-dir tasks")
    }

    fn device(&self) -> String {
        fs::read_to_string(self.sandbox.path("device")).unwrap_or_default()
    }

    fn has_definition_warning(&self) -> bool {
        self.agent.json("/v1/attention")["problems"].as_array().unwrap().iter().any(|it| it["kind"] == "definition")
    }
}

#[test]
fn strings_reach_the_module_as_written() {
    let bench = Bench::start(MODULE, &task("0644", ""));
    eventually("the configured value is applied", || bench.device() == "0644");
    for value in ["8000-8100", "1.10", "https://lb.test/a?b=%{c}"] {
        bench.deploy(value, "");
        assert_eq!(bench.device(), value);
    }
}

#[test]
fn host_names_and_text_with_a_comment_sign_reach_the_module_as_written() {
    let bench = Bench::start(MODULE, "");
    for value in ["2.time.example.net", "1999#Autumn?"] {
        bench.deploy(value, "");
        assert_eq!(bench.device(), value);
    }
}

#[test]
fn a_task_with_an_undefined_alias_is_neither_deployed_nor_created() {
    let bench = Bench::start(MODULE, "terraform_provider \"terraform\" { alias = \"east\" }");
    let mistyped = "providers = [\"terraform.eats\"]";
    bench.sandbox.file("t.hcl", task("created", mistyped));
    for command in ["deploy", "create"] {
        let rejected = bench.run(&format!("task {command} -auto-approve -task-file t.hcl"));
        assert!(!rejected.status.success() && stderr(&rejected).contains("terraform.eats"), "{rejected:?}");
    }
    assert_eq!(bench.device(), "");

    for (provider, warns) in [("terraform", true), ("terraform.east", false)] {
        let output = bench.deploy(provider, &format!("providers = [{provider:?}]"));
        assert_eq!(stderr(&output).contains("terraform_provider"), warns, "{output:?}");
        assert_eq!((bench.device().as_str(), bench.has_definition_warning()), (provider, false));
    }
}

#[test]
fn each_warning_of_config_check_is_shown_once() {
    let block = r#"task {
      name = "t" command = ["no-such-program", "--password=hunter22"] enabled = "false" version = "1"
      min_instances = 1 remove_within = "1m" condition "members" {}
    }"#;
    let bench = Bench::start(MODULE, block);
    bench.sandbox.file("t.hcl", block);
    let check: Value = serde_json::from_slice(&bench.ok("config check -json -config-file agent.hcl").stdout).unwrap();
    let findings = ["diagnostics", "machine"].into_iter().flat_map(|key| check[key].as_array().unwrap());
    let warnings: Vec<_> = findings.filter(|it| it["severity"] == "warning").collect();
    assert!(warnings.len() >= 7, "{check}");
    let assert_warns = |line: &str| {
        let text = stderr(&bench.ok(line));
        for warning in &warnings {
            assert_eq!(text.matches(warning["message"].as_str().unwrap()).count(), 1, "{line}: {warning}: {text}");
        }
    };
    assert_warns("task deploy -auto-approve t");
    assert_warns("task deploy -auto-approve -task-file t.hcl");
    bench.ok("task delete -auto-approve t");
    eventually("the task is deleted", || bench.agent.json("/v1/tasks")["tasks"] == json!([]));
    assert_warns("task create -auto-approve -task-file t.hcl");
}

#[test]
fn a_diff_uses_the_names_of_the_configuration() {
    let bench = Bench::start(MODULE, "");
    bench.deploy("a", "");
    for (key, name) in [
        ("policy { revoke_secrets = true }", "policy.revoke_secrets"),
        ("skip_unchanged = false", "skip_unchanged"),
        ("ignore_data_sources = true", "ignore_data_sources"),
    ] {
        bench.sandbox.file("t.hcl", task("a", key));
        let plan: Value = serde_json::from_str(&stdout(&bench.ok("task deploy -json -task-file t.hcl"))).unwrap();
        let names: Vec<_> = plan["changes"].as_array().unwrap().iter().map(|it| &it["name"]).collect();
        assert_eq!(names, [name]);
    }
}

#[test]
fn a_const_variable_selects_a_nested_module() {
    let module = MODULE.replace("{ type = string }", "{ const = true }").replace("= var.value", "= module.part.name")
        + "variable \"password\" {}\nmodule \"part\" { source = \"./${var.value}\" }\n";
    let driver = format!("driver \"terraform\" {{ path = {} }}", json!(fetch("conda", &["terraform"]).join("bin")));
    let bench = Bench::start(&module, &driver);
    bench.sandbox.file("v.tfvars", "password = \"hunter22\"");
    for name in ["east", "west"] {
        bench.sandbox.file(&format!("m/{name}/main.tf"), format!("output \"name\" {{ value = \"{name}\" }}"));
    }
    for name in ["east", "west"] {
        bench.deploy(name, "variable_files = [\"v.tfvars\"] sensitive_variables = [\"password\"]");
        assert_eq!(bench.device(), name);
    }
    bench.ok("task rollback -auto-approve t");
    assert_eq!(bench.device(), "east");
}

#[test]
fn a_change_names_a_variable_without_its_values() {
    let bench = Bench::start(MODULE, "");
    bench.sandbox.file("m/psk.tf", "variable \"psk\" {}\n");
    let write = |number: u8| {
        let variables = format!("variables = {{ value = \"plain\", psk = \"planted-{number}\" }}");
        bench.sandbox.file("t.hcl", format!("task {{ name = \"t\" module = \"./m\" {variables} }}"));
    };
    write(1);
    let created = stdout(&bench.ok("task create -auto-approve -task-file t.hcl"));
    assert!(created.contains("\"psk\": \"(sensitive value)\"") && !created.contains("planted"), "{created}");
    let mut outputs = Vec::new();
    for number in [2, 3] {
        write(number);
        outputs.push(bench.ok("task deploy -auto-approve -task-file t.hcl"));
    }
    outputs
        .extend(["task rollback -auto-approve t", "task history t", "task history -json t"].map(|line| bench.ok(line)));
    for text in outputs.iter().map(stdout) {
        assert!(text.contains("variables.psk") && !text.contains("planted"), "{text}");
    }
    assert!(bench.agent.json("/v1/tasks/t").to_string().contains("planted-2"), "an administrator reads it back");
}

#[test]
fn only_an_administrator_gets_the_values_of_variables() {
    let bench = Bench::start(MODULE, "access { default = \"read\" }");
    let socket = format!("-http-addr=unix://{}", bench.sandbox.path("quorate-data/admin.sock").display());
    for value in ["planted-1", "planted-2"] {
        bench.sandbox.file("t.hcl", task(value, ""));
        bench.ok(&format!("task deploy {socket} -auto-approve -task-file t.hcl"));
    }
    let mut curl = std::process::Command::new("curl");
    curl.arg("--unix-socket").arg(bench.sandbox.path("quorate-data/admin.sock")).arg("http://localhost/v1/tasks/t");
    assert!(stdout(&curl.output().unwrap()).contains("planted-2"));
    assert!(!stdout(&bench.ok(&format!("task history {socket} t"))).contains("planted"));
    for path in ["/v1/tasks", "/v1/tasks/t?hcl=true", "/v1/tasks/t/history?diff=true"] {
        let body = bench.agent.json(path).to_string();
        assert!(body.contains("variables") && !body.contains("planted"), "{path}: {body}");
    }
}

#[test]
fn only_an_administrator_who_asks_sees_the_arguments_of_a_command() {
    let bench = Bench::start(MODULE, "");
    let write = |number: u8| {
        bench.sandbox.file("t.hcl", format!("task {{ name = \"t\" command = [\"true\", \"planted-{number}\"] }}"));
    };
    write(1);
    let created = stdout(&bench.ok("task create -auto-approve -task-file t.hcl"));
    assert!(!created.contains("planted"), "{created}");
    write(2);
    for line in ["task deploy -auto-approve -task-file t.hcl", "task history t"] {
        let text = stdout(&bench.ok(line));
        assert!(text.contains("command") && !text.contains("planted"), "{line}: {text}");
    }
    assert_eq!(bench.agent.json("/v1/cluster/tasks")["tasks"][0]["source"], "true planted-2");
}

#[test]
fn a_failed_check_is_a_warning_until_it_passes() {
    let bench = Bench::start(MODULE, "");
    let check =
        "check \"size\" {\n assert {\n condition = var.value != \"large\"\n error_message = \"Too large.\"\n }\n}\n";
    bench.sandbox.file("m/check.tf", check);
    let warns = || stdout(&bench.run("status")).contains("check.size");
    bench.deploy("large", "");
    eventually("the status has the warning", warns);
    assert!(bench.agent.json("/v1/cluster/tasks")["tasks"][0]["check_warnings"].to_string().contains("Too large."));
    bench.deploy("small", "");
    eventually("the warning clears", || !warns());
}

#[test]
fn a_private_key_that_git_ignores_is_not_uploaded() {
    let bench = Bench::start(MODULE, "");
    let key = bench.sandbox.file("m/id_ed25519", "key");
    fs::set_permissions(key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    bench.sandbox.file(".gitignore", "id_*");
    test_support::net::run("git", &["init", "-q", bench.sandbox.path("").to_str().unwrap()]);
    bench.sandbox.file("tasks/t.hcl", task("one", ""));
    for source in ["-task-file tasks/t.hcl", "-task-dir tasks"] {
        let refused = bench.run(&format!("task deploy -auto-approve {source}"));
        let said = stderr(&refused);
        assert!(
            !refused.status.success() && said.contains("id_ed25519") && said.contains(".terraformignore"),
            "{said}"
        );
    }
    assert_eq!(bench.device(), "");
    bench.sandbox.file("m/.terraformignore", "id_*");
    assert!(!stdout(&bench.deploy("one", "")).contains("id_ed25519"));
    assert_eq!(bench.device(), "one");

    bench.sandbox.file(".gitignore", "id_*\n.env*\nsecrets.tf");
    bench.sandbox.file("m/secrets.tf", "locals { password = \"planted\" }");
    let added = stdout(&bench.deploy("one", ""));
    fs::remove_file(bench.sandbox.path("m/secrets.tf")).unwrap();
    for text in [added, stdout(&bench.deploy("one", ""))] {
        assert!(text.contains("--- module/secrets.tf") && !text.contains("planted"), "{text}");
    }
    bench.sandbox.file("m/.env.prod", "PASSWORD=planted");
    let refused = bench.run("task deploy -auto-approve -task-dir tasks");
    assert!(!refused.status.success() && stderr(&refused).contains(".env.prod"), "{refused:?}");
}
