//! `-once` and `-inspect` with the real binary and real Terraform.

use std::fs;
use std::path::Path;
use std::process::Command;

const MODULE: &str = r#"
variable "services" {}
variable "members" {}
resource "terraform_data" "a" {
  provisioner "local-exec" {
    command = "echo applied >> ../../module-ran"
  }
}
"#;

/// Returns a command task that records its name.
fn note(name: &str, condition: &str) -> String {
    let condition = if condition.is_empty() { "condition \"members\" {}" } else { condition };
    format!("task {{\n name = \"{name}\"\n command = [\"sh\", \"-c\", \"echo {name} >> ran\"]\n {condition}\n}}\n")
}

/// Runs the agent, and returns its exit code and log.
fn start(dir: &Path, tasks: &str, flags: &[&str]) -> (i32, String) {
    start_with(dir, tasks, flags, &[])
}

/// Like `start`, with these environment variables.
fn start_with(dir: &Path, tasks: &str, flags: &[&str], env: &[(&str, &str)]) -> (i32, String) {
    // A cluster rejects this backend.
    let backend = if tasks.contains("gossip") { "" } else { "backend \"local\" {}\n" };
    let text = format!("driver \"terraform\" {{\n {backend}}}\n{tasks}");
    fs::write(dir.join("quorate.hcl"), text).unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_quorate"));
    program.current_dir(dir).args(["start", "-config-file=quorate.hcl"]).args(flags).envs(env.iter().copied());
    let out = program.output().unwrap();
    (out.status.code().unwrap(), String::from_utf8_lossy(&out.stderr).into_owned())
}

fn ran(dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(dir.join("ran")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn once_runs_all_tasks_in_order_including_scheduled_ones_and_creates_no_data_dir() {
    let dir = tempfile::tempdir().unwrap();
    let disabled = note("off", "").replacen("{\n", "{\n enabled = false\n", 1);
    let yearly = note("yearly", "condition \"schedule\" { cron = \"0 0 1 1 *\" }");
    let tasks = format!("{}{disabled}{yearly}{}", note("z", ""), note("a", ""));
    let (code, log) = start(dir.path(), &tasks, &["-once"]);
    assert_eq!(code, 0, "{log}");
    assert_eq!(ran(dir.path()), ["z", "yearly", "a"]);
    assert!(log.contains("all tasks completed once") && log.contains("graceful shutdown"), "{log}");
    assert!(!log.contains("no leader is known"), "{log}");
    assert!(log.lines().any(|line| line.contains("INFO") && line.contains("leadership lost")), "{log}");
    assert!(!dir.path().join("quorate-data").exists(), "a daemon's directory is not touched");
}

#[test]
fn once_exits_at_the_first_error_and_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let fails = "task {\n name = \"bad\"\n command = [\"sh\", \"-c\", \"echo not today >&2; exit 3\"]\n condition \"members\" {}\n}\n";
    let (code, log) = start(dir.path(), &format!("{}{fails}{}", note("a", ""), note("b", "")), &["-once"]);
    assert_eq!(code, 11, "{log}");
    assert_eq!(ran(dir.path()), ["a"], "no retry, and nothing after it");
    assert!(log.contains("error running task bad") && log.contains("not today"), "{log}");
}

#[test]
fn inspect_shows_the_plan_and_applies_nothing() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("module")).unwrap();
    fs::write(dir.path().join("module/main.tf"), MODULE).unwrap();
    let module = "task {\n name = \"edge\"\n module = \"./module\"\n condition \"members\" {}\n}\n";
    let tasks = format!("{module}{}", note("a", ""));
    let (code, log) = start(dir.path(), &tasks, &["-inspect"]);
    assert_eq!(code, 0, "{log}");
    assert!(log.contains("inspection results") && log.contains("Plan: 1 to add, 0 to change, 0 to destroy."), "{log}");
    assert!(ran(dir.path()).is_empty() && !dir.path().join("module-ran").exists());

    let (code, log) = start(dir.path(), &tasks, &["-inspect-task", "a"]);
    assert_eq!(code, 0, "{log}");
    assert!(!log.contains("Plan: 1 to add"), "only the chosen one: {log}");
    let (code, log) = start(dir.path(), &tasks, &["-inspect-task", "nobody"]);
    assert_eq!(code, 15, "{log}");
    assert!(log.contains("-inspect-task nobody: there is no such task"), "{log}");
}

#[test]
fn inspect_prints_readable_plans_with_their_warnings_even_if_a_later_task_fails() {
    let sandbox = test_support::Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    sandbox.file("list", r#"[{"id": "w1", "name": "web", "address": "10.0.0.1", "port": 80}]"#);
    sandbox.file(
        "a.hcl",
        r#"driver "terraform" { backend "local" {} }
        inventory "site" { command = ["cat", "list"] }
        task { name = "lb" command = ["true"] condition "services" { inventory = "site" names = ["web"] } }
        task { name = "off" command = ["true"] enabled = false }
        task {
          name = "edge" module = "./module" module_input "members" {}
          condition "services" { inventory = "site" names = ["wbe"] }
        }
        task { name = "broken" module = "./none" }"#,
    );
    let output = sandbox.run(&["start", "-config-file=a.hcl", "-inspect"]);
    let (plans, log) = (test_support::stdout(&output), test_support::stderr(&output));
    assert_eq!(output.status.code(), Some(11), "{output:?}");
    let mut lines = plans.lines().map(str::trim);
    for start in [
        "==> Plan for 'lb':",
        "+ web: w1 at 10.0.0.1:80",
        "Task is disabled",
        "==> Plan for 'edge':",
        "Plan: 1 to add",
        r#"Warning: inventory "site" has no instances for service "wbe""#,
    ] {
        assert!(lines.any(|line| line.starts_with(start)), "{start}: {output:?}");
    }
    assert_eq!(log.matches("inspection results, plan:\\n").count(), 2, "{log}");
    assert!(!log.contains("10.0.0.1") && !log.contains("==>"), "{log}");
}

#[test]
fn missing_terraform_returns_the_cts_exit_code_and_the_current_directory_is_searched() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("module")).unwrap();
    fs::write(dir.path().join("module/main.tf"), MODULE).unwrap();
    let module = "task {\n name = \"edge\"\n module = \"./module\"\n condition \"members\" {}\n}\n";
    let nowhere = [("PATH", "/none"), ("QUORATE_RELEASES_URL", "http://127.0.0.1:9")];
    for mode in ["-once", "-inspect"] {
        let (code, log) = start_with(dir.path(), module, &[mode], &nowhere);
        assert_eq!(code, 16, "{mode}: {log}");
        assert!(log.contains("no terraform or tofu found (searched /none, "), "{log}");
    }
    let command = "task {\n name = \"a\"\n command = [\"/bin/true\"]\n condition \"members\" {}\n}\n";
    let (code, log) = start_with(dir.path(), command, &["-once"], &nowhere);
    assert_eq!(code, 0, "nothing needs it: {log}");

    let path = std::env::var_os("PATH").unwrap();
    let all = std::env::split_paths(&path).flat_map(|dir| ["terraform", "tofu"].map(|name| dir.join(name)));
    let program = all.into_iter().find(|path| path.is_file()).unwrap();
    std::os::unix::fs::symlink(program, dir.path().join("terraform")).unwrap();
    let (code, log) = start_with(dir.path(), module, &["-inspect"], &nowhere);
    assert!(code == 0 && log.contains("Plan: 1 to add"), "{log}");
}

#[test]
fn once_refuses_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let gossip = "id = \"a\"\nhigh_availability {\n cluster {\n name = \"edge\"\n gossip {\n bind = \"127.0.0.1:0\"\n \
                  join = [\"127.0.0.1:1\"]\n expect = 1\n }\n }\n}\n";
    let (code, log) = start(dir.path(), &format!("{gossip}{}", note("a", "")), &["-once"]);
    assert_eq!(code, 15, "{log}");
    assert!(log.contains("quorate task retry NAME"), "{log}");
    assert!(ran(dir.path()).is_empty());
}
