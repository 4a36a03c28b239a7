//! The environment of runs, and the variables that remain in the agent's own.

use test_support::{Sandbox, free_port, processes};

const SCHEDULE: &str = "condition \"schedule\" { cron = \"0 0 1 1 *\" }";
/// A key in the format of `quorate keygen`.
const KEY: &str = "q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA=";

/// Returns the variables that a run recorded.
fn seen(sandbox: &Sandbox, name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(sandbox.path(name)).unwrap();
    let mut names: Vec<String> =
        text.lines().filter_map(|line| line.split_once('=')).map(|(name, _)| name.to_owned()).collect();
    names.sort();
    names
}

#[test]
fn commands_inherit_only_listed_env_vars_and_modules_all_except_the_agents() {
    let sandbox = Sandbox::new();
    sandbox.file(
        "module/main.tf",
        r#"variable "services" {}
variable "out" {}
resource "terraform_data" "x" {
  provisioner "local-exec" { command = "env > ${var.out}" }
}
"#,
    );
    let out = |name: &str| sandbox.path(name).display().to_string();
    let command = |name: &str, more: &str| {
        let command = format!("[\"sh\", \"-c\", \"env > {}\"]", out(name));
        format!("task {{\n  name = \"{name}\"\n  command = {command}\n  {more}\n}}\n")
    };
    let module = |name: &str, more: &str| {
        let variables = format!("variables = {{ out = \"\\\"{}\\\"\" }}", out(name));
        format!("task {{\n  name = \"{name}\"\n  module = \"./module\"\n  {variables}\n  {SCHEDULE}\n  {more}\n}}\n")
    };
    let tasks = [
        command("plain", ""),
        command("more", "run_env {\n    names = [\"CLOUD_*\", \"GOSSIP\"]\n    set { MADE = \"up\" }\n  }"),
        command("whole", "run_env { inherit = \"all\" }"),
        command("pattern", "run_env { names = [\"VAULT_*\", \"QUORATE_*\", \"GOSS*\"] }"),
        module("net", ""),
        module("small", "run_env { inherit = \"listed\" }"),
    ];
    let cluster = "high_availability {\n  cluster {\n    gossip {\n      bind = \"127.0.0.1:PORT\"\n      expect = 1\n      encrypt \
                   = env(\"GOSSIP\")\n    }\n  }\n}\n";
    // Both UDP and TCP.
    let cluster = cluster.replace("PORT", &free_port().to_string());
    sandbox.file(
        "agent.hcl",
        format!(
            "id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\nrun_env {{ names = [\"EVERY\"] }}\n{cluster}{}",
            tasks.concat()
        ),
    );
    let env = [
        ("GOSSIP", KEY),
        ("QUORATE_TOKEN", "token-Ab3d"),
        ("VAULT_TOKEN", "vault-Cd5f"),
        ("CLOUD_REGION", "north"),
        ("CLOUD_SECRET", "cloud-Ef7h"),
        ("EVERY", "yes"),
        ("OTHER", "thing"),
    ];
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &env);
    agent.wait_leading();
    for task in ["plain", "more", "whole", "pattern", "net", "small"] {
        assert_eq!(agent.event(task)["success"], true, "{task}: {}", agent.log());
    }
    let has = |task: &str, names: &[&str], lacks: &[&str]| {
        let seen = seen(&sandbox, task);
        for name in names {
            assert!(seen.iter().any(|found| found == name), "{task} lacks {name}: {seen:?}");
        }
        for name in lacks {
            assert!(!seen.iter().any(|found| found == name), "{task} sees {name}: {seen:?}");
        }
    };
    let ours = ["QUORATE_TASK", "QUORATE_EPOCH", "QUORATE_RUN_ID", "PATH", "EVERY"];
    let own = ["GOSSIP", "QUORATE_TOKEN"];
    has(
        "plain",
        &[&ours[..], &["QUORATE_INPUT"]].concat(),
        &[&own[..], &["VAULT_TOKEN", "CLOUD_REGION", "OTHER"]].concat(),
    );
    has(
        "more",
        &[&ours[..], &["CLOUD_REGION", "CLOUD_SECRET", "MADE", "GOSSIP"]].concat(),
        &["QUORATE_TOKEN", "OTHER"],
    );
    has("whole", &[&ours[..], &["VAULT_TOKEN", "OTHER"]].concat(), &own);
    has("pattern", &[&ours[..], &["VAULT_TOKEN"]].concat(), &[&own[..], &["OTHER"]].concat());
    has("net", &[&ours[..], &["VAULT_TOKEN", "CLOUD_SECRET", "OTHER", "TF_IN_AUTOMATION"]].concat(), &own);
    has("small", &[&ours[..], &["TF_IN_AUTOMATION"]].concat(), &[&own[..], &["VAULT_TOKEN", "OTHER"]].concat());

    // The secrets must not be left in the agent and its guardian.
    let guardian = processes::guardian_of(agent.pid()).expect("a guardian").pid;
    for pid in [agent.pid().to_string(), guardian.to_string()] {
        let environ = String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/environ")).unwrap()).into_owned();
        let arguments = String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/cmdline")).unwrap()).into_owned();
        for secret in [KEY, "token-Ab3d", "vault-Cd5f", "cloud-Ef7h"] {
            assert!(!environ.contains(secret) && !arguments.contains(secret), "{pid} shows {secret}");
        }
    }
    let input = std::fs::read_link(format!("/proc/{}/fd/0", agent.pid())).unwrap();
    assert_eq!(input, std::path::Path::new("/dev/null"), "the way in is closed");
    assert!(agent.stop().success());
}
