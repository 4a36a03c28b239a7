//! Commands with patterns, with mistyped names, and with Ctrl-C.

use std::io::Read as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_support::{ApiSite, stdout, until};

/// A task fails while the file `fail-NAME` exists. Each run waits while the file `wait` exists.
fn site() -> ApiSite {
    let mut site = ApiSite::new(1, "");
    let dir = site.dir.path().display();
    let task = |name: &str| {
        let script =
            format!("cd {dir}; echo | tee -a {name}; while [ -e wait ]; do sleep 0.05; done; [ ! -e fail-{name} ]");
        format!("task {{\n name = \"{name}\"\n command = [\"sh\", \"-c\", \"{script}\"]\n}}\n")
    };
    let config = std::fs::read_to_string(site[0].config()).unwrap() + &["web-1", "web-2", "db"].map(task).concat();
    std::fs::write(site[0].config(), config).unwrap();
    site.bootstrap();
    until("all have run", || site.call(0, "GET", "/v1/status", None).1["task_summary"]["status"]["successful"] == 3);
    site
}

fn run(site: &ApiSite, line: &str) -> Output {
    site.quorate(0, None, &line.split(' ').collect::<Vec<_>>())
}

fn runs(site: &ApiSite, task: &str) -> u64 {
    site.dir.path().join(task).metadata().unwrap().len()
}

#[test]
fn a_pattern_requires_confirmation_and_affects_only_matching_tasks() {
    let site = site();
    let enabled = || {
        ["web-1", "web-2", "db"]
            .map(|it| site.call(0, "GET", &format!("/v1/tasks/{it}"), None).1["task"]["enabled"] == true)
    };
    let unasked = run(&site, "task disable web-*");
    assert!(
        !unasked.status.success() && stdout(&unasked).starts_with("==> 2 tasks to disable:\n    web-1, web-2\n"),
        "{unasked:?}"
    );
    assert_eq!(run(&site, "task disable -auto-approve web-* bd").status.code(), Some(11));
    assert_eq!(enabled(), [true; 3]);

    assert!(stdout(&run(&site, "task disable -auto-approve web-?")).contains("\n[2/2] web-"));
    assert_eq!(enabled(), [false, false, true]);
    let ran = run(&site, "task run -auto-approve -wait *");
    assert!(ran.status.success() && stdout(&ran).contains("Skipped (disabled):\n    web-1, web-2\n"), "{ran:?}");
    assert!(stdout(&run(&site, "task inspect *")).ends_with("==> 3 tasks inspected\n"));
    assert_eq!((runs(&site, "web-1"), runs(&site, "db")), (1, 2));
    assert!(stdout(&run(&site, "task enable -auto-approve *")).ends_with("==> 2 tasks enabled\n"));
    assert_eq!(enabled(), [true; 3]);
}

#[test]
fn one_failure_does_not_stop_the_other_tasks() {
    let site = site();
    std::fs::write(site.dir.path().join("fail-web-1"), "").unwrap();
    let ran = run(&site, "task run -auto-approve -wait -json web-*");
    let result: Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!((ran.status.code(), &result["tasks"]["web-2"]["run"]["outcome"]), (Some(11), &json!("success")));
    assert!(result["errors"]["web-1"].as_str().unwrap().contains("was not successful: failure"), "{result}");
}

#[test]
fn a_mistyped_name_is_an_error_in_every_command() {
    let site = site();
    let tasks = "list,show,run,run -wait,inspect,enable,disable,cancel,plan,approve,reject,upgrade,logs,destroy,delete -auto-approve,accept-hidden -auto-approve";
    let states = "dismiss,history,history -json,pull,restore -version 1,delete";
    for (group, commands) in [("task", tasks), ("state", states)] {
        for command in commands.split(',') {
            let out = run(&site, &format!("{group} {command} wbe-1"));
            assert!(
                out.status.code() == Some(11) && String::from_utf8_lossy(&out.stderr).contains("wbe-1"),
                "{command}: {out:?}"
            );
        }
    }
    assert!(run(&site, "state dismiss web-1").status.success() && run(&site, "state history web-1").status.success());
}

#[test]
fn a_restored_state_is_undone_by_the_printed_command() {
    let site = site();
    for serial in [1, 2] {
        let state =
            json!({"version": 4, "lineage": "l", "serial": serial, "outputs": {"n": {"value": serial}}}).to_string();
        assert_eq!(site.send(0, "PUT", "/v1/cluster/state/old", None, Some(&state)).unwrap().0, 200);
    }
    let value = || site.call(0, "GET", "/v1/cluster/state/old", None).1["outputs"]["n"]["value"].clone();
    let said = stdout(&run(&site, "state restore -version 1 old"));
    assert_eq!(value(), 1);
    assert!(run(&site, said.trim().split_once("quorate ").unwrap().1).status.success());
    assert_eq!(value(), 2);
    assert!(run(&site, "state dismiss old").status.success(), "a state outlives its task");
}

#[test]
fn ctrl_c_prints_that_the_run_continues_and_how_to_cancel_it() {
    let site = site();
    std::fs::write(site.dir.path().join("wait"), "").unwrap();
    // A script starts these tests in the background, where SIGINT is ignored.
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", env!("CARGO_BIN_EXE_quorate"), "task", "run", "-wait", "db"]);
    command.env("QUORATE_HTTP_ADDR", site[0].addr.to_string()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The command prints the log, so it knows that its run has started.
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let out = child.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.signal() == Some(2) && said.contains("The run continues"), "{out:?}");
    assert!(stdout(&run(&site, said.trim().split_once("quorate ").unwrap().1)).contains("canceled by"));
}
