//! An agent with a marked secret in every setting that accepts one: no command, route, notification, trace or log leaks
//! the marker. Commands come from the help and routes from `/openapi.json`, so new ones are searched too. Needs
//! Terraform.

use std::io::Write as _;

use serde_json::json;
use test_support::request::Request;
use test_support::server::{Recorder, Response};
use test_support::{Agent, Sandbox, free_port, poll};

use super::planted::{self, ENV, MARK, assert_clean};
use super::runs::wait_idle;
use super::vault::Vault;

#[test]
fn a_planted_secret_is_in_no_output() {
    let sandbox = Sandbox::new();
    let (server, vault) = (Recorder::start(respond), Vault::new("hvs.Zq9xKw7v", "vault-Zq9xKw7v"));
    let good = planted::configuration(&sandbox, server.addr, vault.addr, free_port())
        + &planted::downloads(&sandbox, server.addr);
    sandbox.file("agent.hcl", &good);
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &ENV);
    agent.wait_leading();
    let run = |words: &[&str]| command(&sandbox, &agent, words);

    let failed = agent.event("cmd")["error"]["message"].to_string();
    assert!(failed.contains("(sensitive value) (sensitive value)"), "{failed}");
    for task in planted::DOWNLOADS {
        let failed = agent.event(task)["error"]["message"].to_string();
        assert!(failed.contains("download") && failed.contains("(sensitive value)"), "{failed}");
    }
    run(&["task", "run", "net"]);
    // This run replaces the plan from the failover run.
    wait_idle(&agent, "net");
    let plan = poll(|| Some(agent.call("GET", "/v1/tasks/net/plan", None)).filter(|(status, _)| *status == 200)).1;
    assert!(plan.contains("(sensitive value)") && plan.contains("\"on\":true"), "{plan}");
    read_routes(&agent, &[]);
    run(&["task", "plan", "net"]);
    run(&["task", "approve", "-auto-approve", "net"]);
    let failed = poll(|| agent.event("net")["error"]["message"].as_str().map(str::to_owned));
    assert!(failed.contains("local-exec") && failed.contains("(sensitive value)"), "{failed}");
    let made = run(&["task", "create", "-auto-approve", "-task-file", "made.hcl"]);
    assert!(made.contains("Task 'made' created"), "{made}");
    read_routes(&agent, &[]);

    // A secret in place of its file path, and files with invalid contents.
    let (token, key) = (format!("qrt_{}", MARK.repeat(8)), format!("{MARK}{}=", "A".repeat(35)));
    sandbox.file("wrong", format!("\"-----BEGIN PRIVATE KEY----- {MARK} -----END PRIVATE KEY-----\""));
    for file in ["wrong", &token, &key] {
        run(&["status", "-token-file", file]);
        run(&["keyring", "install", file]);
    }
    run(&["state", "push", "-force", "net", "wrong"]);
    for wrong in [good.replace("\\\"", ""), good.replace("format ", "formt "), good.replace("token   =", "token")] {
        sandbox.file("agent.hcl", wrong);
        assert!(run(&["reload"]).contains("unable to reload"));
    }
    sandbox.file("agent.hcl", &good);
    every_command(&sandbox, &agent);
    write_routes(&agent);

    agent.wait_log("Cannot POST");
    for part in ["task net failed", "needs approval: quorate", "```", "quorate"] {
        poll(|| received_bodies(&server).contains(part).then_some(()));
    }
    let file = |name: &str| std::fs::read_to_string(sandbox.path(name)).unwrap_or_default();
    poll(|| (file("paged").contains("task net failed") && received_bodies(&server).contains("apply")).then_some(()));
    agent.stop();
    assert_clean("notices and traces", &received_bodies(&server));
    for name in ["log", "audit.log", "paged"] {
        assert!(!file(name).is_empty(), "{name}");
        assert_clean(name, &file(name));
    }
    let is_event = |line: &str| line.starts_with("20") && !line.contains(char::is_control);
    assert!(file("log").contains("forged"), "the output of a command is in the log");
    assert_eq!(file("log").lines().find(|line| !is_event(line)), None);
}

/// An inventory that works, and one that prints its secret where JSON belongs and in its error.
const INVENTORIES: &str = r#"
inventory "site" {
  command = ["sh", "-c", "echo $KEY >&2; cat instances.json"]
  run_env { set { KEY = env("DB_PW") } }
}
inventory "broken" {
  command = ["sh", "-c", "echo $KEY >&2; echo [\\\"$KEY\\\"]"]
  run_env { set { KEY = env("DB_PW") } }
}
task { name = "cmd" command = ["true"] condition "services" { inventory = "broken" names = ["web"] } }
"#;

/// A module whose second output is no longer marked sensitive.
const WITH_OUTPUTS: &str = r#"variable "services" {}
variable "pin" {}
variable "rotated" {}
resource "terraform_data" "it" { triggers_replace = var.rotated }
output "marked" {
  value     = "output-${"Zq9x"}Kw7v"
  sensitive = true
}
output "unmarked" { value = "pin ${nonsensitive(var.pin)}" }
output "zone" { value = "east" }
"#;

#[test]
fn deployments_outputs_and_inventories_show_no_secret() {
    let (sandbox, server) = (Sandbox::new(), Recorder::start(respond));
    sandbox.file("instances.json", r#"[{"id": "web-1", "name": "web", "address": "10.0.0.1"}]"#);
    let settings = "id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\nlog_level = \"TRACE\"\naudit { file = \"audit.log\" }";
    sandbox.file("agent.hcl", format!("{settings}{INVENTORIES}"));
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &ENV);
    agent.wait_leading();
    let run = |line: &str| command(&sandbox, &agent, &line.split(' ').collect::<Vec<_>>());
    let says = |line: &str, expected: &str| {
        let said = run(line);
        assert!(said.contains(expected), "{line}: {said}");
    };

    for (version, flags) in [(1, "-auto-approve"), (2, "-json -auto-approve")] {
        let source =
            format!("http://deploy:{version}-{MARK}@{}/module.zip?private_token={version}-{MARK}", server.addr);
        let task = planted::TASK_FILE.replace("\"./small\"", &format!("\"{source}\"\noutputs = true"));
        let task = task.replace("{ pin =", &format!(r#"{{ rotated = "\"{version}-{MARK}\"" pin ="#));
        sandbox.file("made.hcl", task.replace(r#"["pin"]"#, r#"["pin", "rotated"]"#));
        run(&format!("task deploy {flags} -task-file made.hcl"));
        assert_eq!(agent.events("made").iter().filter(|event| event["success"] == true).count(), version);
    }
    run("task rollback -auto-approve made");
    for flag in ["", " -json"] {
        says(&format!("task history{flag} made"), "rollback");
        says(&format!("task outputs{flag} made"), "east");
        says(&format!("task show{flag} made"), "(sensitive value)@");
        says(&format!("inventory refresh{flag} site"), "site");
        says(&format!("inventory show{flag} site"), "web-1");
        says(&format!("inventory refresh{flag} broken"), "(sensitive value)");
        run(&format!("inventory show{flag} broken"));
        run(&format!("status{flag}"));
    }
    run("task upgrade -json made");

    // This task prints the outputs that it consumes.
    let input = r#"module_input "outputs" { tasks = ["made"] } condition "schedule" { cron = "@yearly" }"#;
    sandbox.file("net.hcl", format!(r#"task {{ name = "net" command = ["cat"] {input} }}"#));
    says("task create -auto-approve -task-file net.hcl", "created");
    run("task run -wait net");
    says("task logs net", "east");
    run("task show -inputs net");
    // Without `at_rest`, a backup contains the stored secrets unencrypted.
    read_routes(&agent, &["/v1/snapshot"]);
    agent.stop();
    for name in ["log", "audit.log"] {
        assert_clean(name, &std::fs::read_to_string(sandbox.path(name)).unwrap());
    }
}

/// Runs a command against the agent, searches its output and returns it.
fn command(sandbox: &Sandbox, agent: &Agent, words: &[&str]) -> String {
    let mut command = sandbox.command(words);
    let output = command.envs(ENV).env("CTS_ADDRESS", format!("http://{}", agent.addr)).output().unwrap();
    let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_clean(&format!("quorate {}", words.join(" ")), &said);
    // Run logs are sanitized only for a terminal.
    assert!(words.contains(&"logs") || !said.contains('\u{1b}'), "{words:?} prints an escape sequence: {said:?}");
    said
}

/// Runs every command that does not start or stop an agent, with the names of tasks if it takes one.
fn every_command(sandbox: &Sandbox, agent: &Agent) {
    let (mut open, mut count) = (vec![Vec::<String>::new()], 0);
    while let Some(words) = open.pop() {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let with = |more: &[&str]| command(sandbox, agent, &[words.as_slice(), more].concat());
        let help = with(&["-help"]);
        if let Some((_, list)) = help.split_once("Commands:\n") {
            let lines = list.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
            let names = lines.filter_map(|line| line.split_whitespace().next());
            let names = names.filter(|name| !["start", "leave", "step-down", "disable", "help"].contains(name));
            open.extend(names.map(|name| words.iter().chain([&name]).map(ToString::to_string).collect()));
            continue;
        }
        let arguments: &[&[&str]] = match words.as_slice() {
            ["config", ..] => &[&["-config-file", "agent.hcl"]],
            ["task", "run"] => &[&["cmd"]],
            _ if help.contains("TASK NAME") => &[&["net"], &["made"], &["git"]],
            _ => &[&[]],
        };
        for argument in arguments {
            with(argument);
            if help.contains("--json") {
                with(&[&["-json"], *argument].concat());
            }
        }
        count += 1;
    }
    assert!(count >= 35, "only {count} commands were found in the help");
}

/// Returns the method and path of every route, with task names and run IDs filled in.
fn routes(agent: &Agent) -> Vec<(String, String)> {
    let runs = agent.json("/v1/runs")["runs"].as_array().unwrap().clone();
    let ids: Vec<&str> = runs.iter().filter_map(|run| run["id"].as_str()).collect();
    let mut all = Vec::new();
    for (path, methods) in agent.json("/openapi.json")["paths"].as_object().unwrap() {
        let (name, values) = if path.contains("{run}") {
            ("{run}", ids.as_slice())
        } else {
            ("{name}", &["net", "cmd", "made", "archive"][..])
        };
        for method in methods.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            all.extend(
                values.iter().map(|value| (method.to_uppercase(), path.replace(name, value).replace(['{', '}'], ""))),
            );
        }
    }
    all.dedup();
    assert!(all.len() >= 50, "{all:?}");
    all
}

fn read_routes(agent: &Agent, except: &[&str]) {
    for (_, path) in
        routes(agent).into_iter().filter(|(method, path)| method == "GET" && !except.contains(&path.as_str()))
    {
        let query = match path.as_str() {
            "/v1/events" => "?format=json",
            "/v1/wait" => "?timeout=1s",
            path if path.starts_with("/v1/status/tasks") => "?include=events",
            _ => "",
        };
        assert_clean(&path, &agent.call("GET", &format!("{path}{query}"), None).1);
    }
}

/// Sends bodies that have a secret next to an error.
fn write_routes(agent: &Agent) {
    let task = |variables| json!({"task": {"name": "bad", "module": "./small", "variables": variables, "sensitive_variables": ["pin"]}});
    let bodies = [
        task(json!({"pin": format!("no quotes {MARK}")})).to_string(),
        task(json!({"pin": [format!("a-{MARK}"), "b"]})).to_string(),
        task(json!(format!("pin = {MARK}"))).to_string(),
        format!("{{\"key\": \"{MARK}\"}}"),
        format!("{{\"key\": [\"{MARK}\"}}"),
    ];
    let stops = |path: &str| path.ends_with("/leave") || path.ends_with("/step-down") || path.ends_with("/run");
    for (method, path) in routes(agent).into_iter().filter(|(method, path)| method != "GET" && !stops(path)) {
        for body in bodies.iter().take(if method == "DELETE" { 1 } else { bodies.len() }) {
            assert_clean(&format!("{method} {path}"), &agent.call(&method, &path, Some(body)).1);
        }
    }
}

/// Receives notifications and traces, serves a module, and mocks a Consul that has a leader. It rejects notifications
/// as Express does, echoing the URL in the response.
fn respond(request: &Request) -> Response {
    match request.path.as_str() {
        path if path.starts_with("/module.zip") => Response::new(200, module_archive().unwrap()),
        "/v1/traces" => Response::new(200, ""),
        "/v1/status/leader" => Response::new(200, "\"127.0.0.1:8300\""),
        path => Response::new(404, format!("Cannot POST {path}")),
    }
}

fn received_bodies(server: &Recorder) -> String {
    server.requests().iter().map(Request::text).collect()
}

fn module_archive() -> std::io::Result<Vec<u8>> {
    let mut archive = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    archive.start_file("main.tf", zip::write::SimpleFileOptions::default())?;
    archive.write_all(WITH_OUTPUTS.as_bytes())?;
    Ok(archive.finish()?.into_inner())
}
