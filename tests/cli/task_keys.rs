//! Every task key is either rejected in a task file, or reaches a real agent and comes back unchanged.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate::config::task_keys::{self, FILE_ONLY};
use quorate::config::task_object::to_hcl;
use quorate::config::{TaskFileError, task_file};
use serde_json::{Value, json};
use test_support::server::{Response, serve};
use test_support::{Consul, Sandbox};

use super::{FakeApi, code, stderr};

/// Tasks that together set every key to a value other than its default. Durations are written as the API shows them.
fn samples() -> Vec<Value> {
    let services = json!({"names": ["web"], "datacenter": "dc1", "filter": "Service.Port == 80", "weights": true,
        "cts_user_defined_meta": {"zone": "a"}});
    let inventory = json!({"inventory": "cmdb", "regexp": "^web"});
    let kv = json!({"path": "mode", "recurse": true, "datacenter": "dc1"});
    let catalog = json!({"regexp": "^web", "datacenter": "dc1", "node_meta": {"rack": "r1"}});
    let only_triggers = |body: &Value| with(body.clone(), "use_as_module_input", json!(false));
    let modules = [
        json!({"name": "first", "module": REMOTE_MODULE, "outputs": true, "version": "1.2.3", "parallelism": 3,
            "providers": ["terraform"], "variables": {"port": "80"}, "ignore_data_sources": true, "refresh": false,
            "drift": {"every": "1h", "action": "correct"}, "policy": {"lost_apply": "hold"}}),
        json!({"name": "reviewed", "module": REMOTE_MODULE, "approval": "destroy", "enabled": false,
            "variable_files": ["port.tfvars"], "sensitive_variables": ["port"]}),
    ];
    let commands = [
        json!({"name": "options", "description": "text", "grace": "3s", "timeout": "50s", "warn_behind": "40s",
            "skip_unchanged": false, "targets": ["device"], "only_in": ["always"], "never_in": ["rarely"],
            "run_on": {"labels": {"site": "ams"}, "ids": ["a1"], "spread": true},
            "policy": {"retries": 7, "base": "3s", "cap": "9s", "park_after": 4, "park_base": "11s", "park_cap": "9h",
                "retry_later": true, "retry_later_base": "13s", "retry_later_cap": "8h", "revoke_secrets": true}}),
        json!({"name": "chained", "after": ["first"], "order_only": true, "remove_within": "30s", "min_instances": 1,
            "changes": true, "per_service": true, "max_change_percent": 30, "guard_mode": "keep",
            "buffer_period": {"min": "1s", "max": "7s"},
            "condition": {"services": services}, "module_input": {"outputs": {"tasks": ["first"]}}}),
        json!({"name": "inventory", "buffer_period": {"enabled": false},
            "condition": {"services": only_triggers(&inventory)}, "module_input": {"consul-kv": kv, "members": {}}}),
        json!({"name": "kv", "condition": {"consul-kv": only_triggers(&kv)}, "module_input": {"services": services}}),
        json!({"name": "catalog", "condition": {"catalog-services": only_triggers(&catalog)},
            "module_input": {"services": inventory}}),
        json!({"name": "members", "condition": {"members": only_triggers(&json!({}))}}),
        json!({"name": "schedule", "condition": {"schedule": {"cron": "0 3 * * *", "timezone": "UTC"}}}),
    ];
    let templates = [
        json!({"name": "file", "enabled": false,
            "template": {"contents": "a\n", "destination": "/nowhere/a", "perms": "0640", "command": ["true"]}}),
        json!({"name": "source", "enabled": false, "template": {"source": "port.tfvars", "destination": "/nowhere/b"}}),
    ];
    modules.into_iter().chain(commands.map(|task| with(task, "command", json!(["true"])))).chain(templates).collect()
}

/// Tasks that only Consul Enterprise can plan.
fn namespace_samples() -> Vec<Value> {
    let services = json!({"services": {"names": ["web"], "namespace": "shop"}});
    let kv = json!({"consul-kv": {"path": "mode", "namespace": "shop"}});
    let catalog = json!({"catalog-services": {"regexp": "^web", "namespace": "shop"}});
    vec![
        json!({"name": "shop-services", "command": ["true"], "condition": services, "module_input": kv}),
        json!({"name": "shop-kv", "command": ["true"], "condition": kv, "module_input": services}),
        json!({"name": "shop-catalog", "command": ["true"], "condition": catalog}),
    ]
}

/// The keys that a task file must not set, each with a task that sets it.
fn rejected() -> Vec<(String, Value)> {
    let task = json!({"name": "t", "module": REMOTE_MODULE});
    let mut rejected = Vec::new();
    for (key, value) in [
        ("working_dir", json!("/srv/task")),
        ("policy.command", json!(["true"])),
        ("run_env", json!({"inherit": "none"})),
        ("run_as", json!("nobody")),
        ("no_new_privs", json!(true)),
        ("limits", json!({"pids": 100})),
        ("services", json!(["web"])),
        ("source", json!("./module")),
        ("source_input", json!({"services": {"regexp": ""}})),
        ("terraform_version", json!("1.5.0")),
        ("terraform_cloud_workspace", json!({"execution_mode": "remote"})),
    ] {
        rejected.push((key.to_owned(), with(task.clone(), key, value)));
    }
    for (block, required, keys) in [
        ("condition.services", "regexp", &["source_includes_var"][..]),
        ("condition.catalog-services", "regexp", &["source_includes_var"]),
        ("condition.consul-kv", "path", &["source_includes_var"]),
        ("module_input.services", "regexp", &["source_includes_var", "use_as_module_input"]),
        ("module_input.consul-kv", "path", &["source_includes_var", "use_as_module_input"]),
    ] {
        for &key in keys {
            rejected.push((format!("{block}.{key}"), with(task.clone(), block, json!({required: "a", key: true}))));
        }
    }
    rejected
}

const REMOTE_MODULE: &str = "registry.test/shop/pool/generic";

const MODULE: &str = r#"
variable "services" { type = any }
variable "port" { type = number }
output "pool" { value = "web" }
"#;

const AGENT: &str = r#"
id        = "a1"
http_addr = "127.0.0.1:0"
terraform_provider "terraform" {}
inventory "cmdb" { command = ["echo", "[]"] }
target "device" {}
window "always" { cron = "* * * * *"  duration = "1h"  timezone = "UTC" }
window "rarely" { cron = "0 0 0 1 1 * 2099"  duration = "1m"  timezone = "UTC" }
"#;

#[test]
fn every_key_has_a_sample_that_depends_on_it_or_is_rejected() {
    let sandbox = workstation();
    let (samples, rejected) = ([samples(), namespace_samples()].concat(), rejected());
    for (key, task) in &rejected {
        let error = sent_object(&sandbox, task).expect_err(key).to_string();
        assert!(error.contains(key.rsplit('.').next().unwrap()), "{key}: {error}");
    }
    let is_rejected = |key: &str| rejected.iter().any(|(it, _)| key == it || key.starts_with(&format!("{it}.")));
    assert!(FILE_ONLY.into_iter().all(is_rejected));
    let keys = task_keys::all();
    assert!(keys.iter().any(|key| key == "policy.revoke_secrets"), "nested keys are listed: {keys:?}");
    let changes_the_request = |key: &str, task: &Value| {
        get(task, key).is_some()
            && Ok(sent_object(&sandbox, task).unwrap()) != sent_object(&sandbox, &without(task.clone(), key))
    };
    let is_covered = |key: &str| is_rejected(key) || samples.iter().any(|task| changes_the_request(key, task));
    let forgotten: Vec<_> = keys.iter().filter(|key| !is_covered(key)).collect();
    assert!(forgotten.is_empty(), "no sample sets these keys, or task_object/show.rs drops them: {forgotten:?}");
}

#[test]
fn every_key_survives_a_deployment_and_a_restart() {
    let (sandbox, consul) = (workstation(), Consul::start());
    consul.register_as(&json!({"Name": "web", "ID": "web-1", "Address": "127.0.0.1", "Port": 80}));
    sandbox.file("module/main.tf", MODULE);
    let registry = serve_module(sandbox.path("module"));
    let terraformrc =
        format!("host \"registry.test\" {{\n services = {{ \"modules.v1\" = \"http://{registry}/\" }}\n}}\n");
    let terraformrc = sandbox.file("terraformrc", terraformrc);
    sandbox.file("agent.hcl", format!("{AGENT}consul {{ address = \"{}\" }}\n", consul.address()));
    let start = || {
        let env = [("TF_CLI_CONFIG_FILE", terraformrc.to_str().unwrap())];
        let agent = sandbox.start_with_env(&["start", "-config-file=agent.hcl"], &env);
        let ready = sandbox.run(&["ready", "-wait=2m", &format!("-http-addr=http://{}", agent.addr)]);
        assert_eq!(code(&ready), 0, "{ready:?}");
        agent
    };
    let agent = start();

    sandbox.file("tasks/all.json", json!({"task": samples()}).to_string());
    let address = format!("-http-addr=http://{}", agent.addr);
    let deployed = sandbox.run(&["task", "deploy", "-task-dir=tasks", "-auto-approve", &address]);
    assert_eq!(code(&deployed), 0, "{deployed:?}");
    for task in namespace_samples() {
        let body = json!({"task": sent_object(&sandbox, &task).unwrap()});
        let created = agent.send("POST", "/v1/tasks", Some(&body)).unwrap();
        assert_eq!(created.status, 201, "{}", created.body);
    }
    agent.kill();

    let agent = start();
    for task in [samples(), namespace_samples()].concat() {
        let stored: Value = agent.get(&format!("/v1/tasks/{}", task["name"].as_str().unwrap())).unwrap().json();
        for key in task_keys::all().iter().filter(|key| get(&task, key).is_some()) {
            if key == "variable_files" {
                assert!(get(&stored, "task.variables.port").is_some(), "{stored}");
            } else if let Some(key) = key.strip_prefix("template.") {
                let (key, expected) = if key == "source" {
                    ("contents", &json!("port = 44344\n"))
                } else {
                    (key, &task["template"][key])
                };
                assert_eq!(&stored["task"]["template"][0][key], expected, "{stored}");
            } else {
                assert_eq!(get(&stored["task"], &key.replace('-', "_")), get(&task, key), "{key} in {stored}");
            }
        }
    }
}

#[test]
fn a_definition_that_is_shown_as_hcl_reads_back_unchanged() {
    let sandbox = workstation();
    let texts = [
        "plain",
        "",
        " é\t",
        "80",
        "0644",
        "true",
        "[x]",
        "a \"b\" \\n",
        "${HOME} $${x} %{y}",
        "${a:-\"b\"} ${a${b}} ${",
        "one\n  \"${two}\"\n\n",
        "one\n EOT\n",
        "one\r\n",
        "one\ntwo",
        "\u{1b}\u{8}",
    ];
    let mut tasks = [samples(), namespace_samples()].concat();
    tasks.push(json!({"name": "pool", "command": ["true"],
        "condition": [{"services": {"regexp": ""}}, {"services": {"names": ["web"], "datacenter": "dc2"}}]}));
    for text in texts {
        tasks.push(json!({"name": "t", "description": text, "command": ["echo", text, text],
            "condition": {"services": {"regexp": "", "cts_user_defined_meta": {"a.b/c": text, "for": text}}}}));
        tasks.push(json!({"name": "t",
            "template": [{"contents": text, "destination": "/a"}, {"contents": "", "destination": "/b"}]}));
        let string = json!(text).to_string().replace("${", "$${").replace("%{", "%%{").replace("\\b", "");
        tasks.push(json!({"name": "t", "module": REMOTE_MODULE,
            "variables": {"list": format!("[\n{string}]"), "string": string, "template": "{{ env \"A\" }}"}}));
    }
    for task in tasks {
        let object = sent_object(&sandbox, &task).unwrap();
        let hcl = to_hcl(object.clone());
        sandbox.file("shown.hcl", &hcl);
        assert_eq!(task_file(Path::new("shown.hcl"), &sandbox.path("")).expect(&hcl).object, object, "{hcl}");
    }
}

#[test]
fn a_rejected_definition_is_sent_only_once() {
    let sandbox = Sandbox::new();
    let file = sandbox.file("t.hcl", r#"task { name = "t" command = ["true"] policy { revoke_secrets = true } }"#);
    let message = r#"property "revoke_secrets" is unsupported"#;
    for command in ["create", "deploy"] {
        let leader = FakeApi::start(move |_| (400, json!({"error": {"message": message}, "request_id": "r"})));
        let out = leader.run(&["task", command, "-auto-approve", "-task-file", file.to_str().unwrap()]);
        assert!(code(&out) == 11 && stderr(&out).contains(message), "{out:?}");
        assert_eq!(leader.seen().iter().filter(|request| request.method == "POST").count(), 1, "{command}");
    }
}

fn workstation() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("port.tfvars", "port = 44344\n");
    sandbox
}

/// Returns the object that the CLI sends for a task file with this task.
fn sent_object(sandbox: &Sandbox, task: &Value) -> Result<Value, TaskFileError> {
    sandbox.file("task.json", json!({"task": [task]}).to_string());
    task_file(Path::new("task.json"), &sandbox.path("")).map(|file| file.object)
}

fn get<'a>(task: &'a Value, key: &str) -> Option<&'a Value> {
    key.split('.').try_fold(task, |block, name| block.get(name))
}

fn with(mut task: Value, key: &str, value: Value) -> Value {
    *key.split('.').fold(&mut task, |block, name| &mut block[name]) = value;
    task
}

fn without(mut task: Value, key: &str) -> Value {
    let mut names = key.split('.');
    let last = names.next_back().unwrap();
    names.fold(&mut task, |block, name| &mut block[name]).as_object_mut().unwrap().remove(last);
    task
}

/// Serves a directory as version 1.2.3 of every module, with Terraform's module registry protocol.
fn serve_module(directory: PathBuf) -> SocketAddr {
    serve(move |request| {
        if request.path.ends_with("/versions") {
            Response::new(200, r#"{"modules": [{"versions": [{"version": "1.2.3"}]}]}"#)
        } else {
            Response::new(204, "").header("X-Terraform-Get", &format!("file://{}", directory.display()))
        }
    })
}
