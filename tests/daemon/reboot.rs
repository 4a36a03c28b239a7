//! Which commands run again after the agent, its container or its machine restarts.

use std::fs;

use test_support::programs::{binary, isolated};
use test_support::{Agent, ApiClient, Sandbox, eventually};

const CONFIG: &str = r#"
id        = "a1"
http_addr = "127.0.0.1:0"
task { name = "fill" command = ["sh", "-c", "echo fill >> device"] }
task {
  name    = "backup"
  command = ["sh", "-c", "echo backup >> device"]
  condition "schedule" { cron = "0 0 0 1 1 * 2099" }
}
"#;
/// Runs the agent with the boot ID in the file `boot`, and stops it when the file `stop` appears.
const MACHINE: &str = r#"
mount --bind boot /proc/sys/kernel/random/boot_id || exit
"$0" start -config-file agent.hcl &
while [ -e boot ] && [ ! -e stop ]; do sleep 0.1; done
rm -f stop; kill $! && wait $!
"#;

/// Runs an agent in these additional namespaces until its tasks are in sync. Returns what they wrote.
fn runs_after_start(sandbox: &Sandbox, boot: &str, namespaces: &[&str]) -> String {
    sandbox.file("boot", boot);
    let device = sandbox.file("device", "");
    let mut agent = Agent::single("a1", sandbox.path(""), ApiClient::local(0));
    fs::write(agent.log_file(), "").unwrap();
    let mut command = isolated("unshare");
    command.arg("--mount").args(namespaces).args(["sh", "-c", MACHINE]).arg(binary());
    agent.start_as(command.current_dir(sandbox.path("")));
    agent.wait_listening();
    eventually("the run ends", || ["skipping run", "task completed"].iter().any(|line| agent.log().contains(line)));
    let wait = sandbox.run(&["task", "wait", "-http-addr", &agent.addr.to_string(), "fill"]);
    assert!(wait.status.success(), "{wait:?}");
    sandbox.file("stop", "");
    assert!(agent.wait_end().success());
    fs::read_to_string(device).unwrap()
}

#[test]
fn a_command_without_a_schedule_runs_once_for_each_boot_and_container() {
    let sandbox = Sandbox::new();
    sandbox.file("agent.hcl", CONFIG);
    for (boot, expected) in [("first", "fill\n"), ("first", ""), ("second", "fill\n"), ("second", "")] {
        assert_eq!(runs_after_start(&sandbox, boot, &[]), expected, "{boot} boot");
    }
    for _ in 0..2 {
        assert_eq!(runs_after_start(&sandbox, "second", &["--pid", "--mount-proc", "--kill-child"]), "fill\n");
    }
}
