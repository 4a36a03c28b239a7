//! Devices that are down, hang or dislike connections. No operator acts, and the timers are the default ones.

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value;
use test_support::{Agent, Sandbox, free_port, until};

use crate::support::script;

const ON_MEMBERS: &str = r#"condition "members" {}"#;

/// Accepts connections and greets them. Returns their number.
fn device(port: u16, greeting: &'static str) -> Arc<AtomicUsize> {
    let (listener, connections) = (TcpListener::bind(("127.0.0.1", port)).unwrap(), Arc::<AtomicUsize>::default());
    let count = connections.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            count.fetch_add(1, Ordering::Relaxed);
            drop(stream.write_all(greeting.as_bytes()));
        }
    });
    connections
}

fn task(agent: &Agent, name: &str) -> Value {
    let response = agent.get(&format!("/v1/cluster/tasks?task={name}"));
    response.map_or(Value::Null, |it| it.json::<Value>()["tasks"][0].take())
}

fn wait_for_status(agent: &Agent, name: &str, status: &str) {
    until(&format!("{name} is {status}"), || task(agent, name)["summary"]["status"] == status);
}

fn output_of(sandbox: &Sandbox, agent: &Agent, command: &str) -> String {
    let address = format!("-http-addr={}", agent.addr);
    String::from_utf8(sandbox.run(&command.split(' ').chain([address.as_str()]).collect::<Vec<_>>()).stdout).unwrap()
}

fn lines(sandbox: &Sandbox, name: &str) -> Vec<String> {
    fs::read_to_string(sandbox.path(name)).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[test]
fn a_default_retry_makes_one_attempt_and_a_device_that_returns_ends_a_long_backoff() {
    let (sandbox, port) = (Sandbox::new(), free_port());
    let push = format!("#!/bin/bash\necho $QUORATE_RUN_ID >> $QUORATE_TASK.runs\n: </dev/tcp/127.0.0.1/{port}\n");
    let push = script(&sandbox, "push", &push);
    let agent = sandbox.start(&format!(
        r#"target "lb" {{ check = "127.0.0.1:{port}" }}
        task {{ name = "quick" command = [{push:?}] {ON_MEMBERS} }}
        task {{ name = "slow" command = [{push:?}] targets = ["lb"] policy {{ retry_later_base = "1h" }} {ON_MEMBERS} }}"#
    ));
    until("the first retry has failed", || agent.events("quick").len() >= 2);
    let attempts = lines(&sandbox, "quick.runs");
    assert_eq!(attempts.chunk_by(|a, b| a == b).map(<[_]>::len).take(2).collect::<Vec<_>>(), [3, 1]);
    wait_for_status(&agent, "slow", "failing");
    device(port, "");
    wait_for_status(&agent, "slow", "in-sync");
    wait_for_status(&agent, "quick", "in-sync");
}

#[test]
fn the_default_retries_of_a_module_send_no_further_failure() {
    let sandbox = Sandbox::new();
    let check = format!("test -e {}", sandbox.path("up").display());
    sandbox.file(
        "m/main.tf",
        format!(
            "variable \"services\" {{}}\nvariable \"members\" {{}}\nresource \"terraform_data\" \"pool\" {{\n \
             provisioner \"local-exec\" {{ command = {check:?} }}\n}}\n"
        ),
    );
    let page = format!("grep -o -E 'failure|recovery' | head -n 1 >> {}", sandbox.path("pages").display());
    let agent = sandbox.start(&format!(
        r#"notify "pager" {{ on = ["failure", "recovery"] command = ["sh", "-c", {page:?}] }}
        task {{ name = "lb" module = "./m" policy {{ retries = 0 }} {ON_MEMBERS} }}"#
    ));
    until("the first retry has failed", || agent.events("lb").len() >= 2);
    sandbox.file("up", "");
    until("the recovery is reported", || lines(&sandbox, "pages").last().is_some_and(|it| it == "recovery"));
    assert_eq!(lines(&sandbox, "pages"), ["failure", "recovery"]);
}

#[test]
fn an_ssh_server_is_checked_at_the_start_and_after_the_first_failed_run() {
    let (sandbox, [ssh_port, web_port]) = (Sandbox::new(), [(); 2].map(|()| free_port()));
    let (ssh, web) = (device(ssh_port, "Authorized use only\r\nSSH-2.0-switch\r\n"), device(web_port, ""));
    let agent = sandbox.start(&format!(
        r#"target "switch" {{ check = "127.0.0.1:{ssh_port}" }}
        target "alias" {{ check = "127.0.0.1:{ssh_port}" }}
        target "web" {{ check = "127.0.0.1:{web_port}" }}
        task {{ name = "t" command = ["test", "!", "-e", "broken"] targets = ["switch", "alias", "web"] }}"#
    ));
    let connections_after_three_rounds = || {
        let rounds = web.load(Ordering::Relaxed) + 3;
        until("three rounds of checks", || web.load(Ordering::Relaxed) >= rounds);
        ssh.load(Ordering::Relaxed)
    };
    assert_eq!(connections_after_three_rounds(), 1);
    sandbox.file("broken", "");
    for _ in 0..2 {
        output_of(&sandbox, &agent, "task run -wait t");
    }
    assert_eq!(connections_after_three_rounds(), 2);
}

#[test]
fn an_ssh_server_is_checked_once_when_its_runs_stall() {
    let (sandbox, [ssh_port, web_port]) = (Sandbox::new(), [(); 2].map(|()| free_port()));
    let (ssh, web) = (device(ssh_port, "SSH-2.0-switch\r\n"), device(web_port, ""));
    // Without a successful run, an attempt stalls after `warn_behind`.
    let agent = sandbox.start(&format!(
        r#"target "switch" {{ check = "127.0.0.1:{ssh_port}" }}
        target "web" {{ check = "127.0.0.1:{web_port}" }}
        task {{ name = "t" command = ["sleep", "600"] targets = ["switch", "web"] warn_behind = "10s" }}"#
    ));
    let is_stalled = || task(&agent, "t")["stall_warning"].is_string();
    until("the run stalls", is_stalled);
    until("the server is checked again", || ssh.load(Ordering::Relaxed) == 2);
    output_of(&sandbox, &agent, "task cancel t");
    until("the run has ended", || !is_stalled());
    output_of(&sandbox, &agent, "task run t");
    until("the next run stalls", is_stalled);
    let rounds = web.load(Ordering::Relaxed) + 2;
    until("two rounds of checks", || web.load(Ordering::Relaxed) >= rounds);
    assert_eq!(ssh.load(Ordering::Relaxed), 2);
}

#[test]
fn a_hung_repeat_is_replaced_by_a_run_that_is_only_listed_as_stalled() {
    let sandbox = Sandbox::new();
    let push = script(&sandbox, "push", "#!/bin/sh\nwhile [ -e hangs ]; do sleep 0.2; done\n");
    let agent = sandbox.start(&format!(
        r#"task {{ name = "lb" command = [{push:?}] drift {{ every = "10s" action = "correct" }} {ON_MEMBERS} }}"#
    ));
    wait_for_status(&agent, "lb", "in-sync");
    sandbox.file("hangs", "");
    let outcomes = || {
        let runs = agent.get("/v1/runs").unwrap().json::<Value>()["runs"].take();
        runs.as_array().unwrap().iter().filter_map(|run| Some(run["outcome"].as_str()?.to_owned())).collect::<Vec<_>>()
    };
    test_support::within(Duration::from_mins(3), "the next run stalls too", || {
        outcomes() == ["interrupted", "success"] && task(&agent, "lb")["stall_warning"].is_string()
    });
    let problems = agent.get("/v1/attention").unwrap().json::<Value>()["problems"].take();
    let [problem] = problems.as_array().unwrap().as_slice() else { panic!("{problems}") };
    assert!(problem["kind"] == "stalled" && problem["severity"] == "warning", "{problem}");
    assert!(output_of(&sandbox, &agent, "status").contains("its device may hang"));
    fs::remove_file(sandbox.path("hangs")).unwrap();
    wait_for_status(&agent, "lb", "in-sync");
    assert_eq!(outcomes(), ["success", "interrupted", "success"]);
}

#[test]
fn hung_runs_stop_another_device_only_under_a_configured_limit() {
    let [(_strict_sandbox, strict), (_sandbox, agent)] = ["max_parallel = 8\n", ""].map(|limit| {
        let hung = (0..10).map(|n| format!("task {{ name = \"fw{n}\" command = [\"sleep\", \"600\"] }}\n"));
        let sandbox = Sandbox::new();
        let agent = sandbox.start(&format!(
            r#"{limit}{} task {{ name = "lb" command = ["true"] }}"#,
            hung.collect::<Vec<_>>().concat()
        ));
        wait_for_status(&agent, "fw7", "running");
        (sandbox, agent)
    });
    test_support::within(Duration::from_mins(2), "lb runs", || task(&agent, "lb")["summary"]["status"] == "in-sync");
    for (agent, name) in [(&agent, "fw8"), (&strict, "lb")] {
        assert_eq!(task(agent, name)["obstacles"][0]["name"], "queued");
    }
}

#[test]
fn extra_attempts_find_a_returned_device_and_leave_no_event_or_log() {
    let sandbox = Sandbox::new();
    let [calls, up] = ["calls", "up"].map(|name| sandbox.path(name));
    let command = format!(
        "echo $QUORATE_RUN_ID >> {}; test -e {} || {{ echo ssh: connect to host fw port 22: Connection refused >&2; exit 255; }}",
        calls.display(),
        up.display()
    );
    let agent = sandbox.start(&format!(r#"task {{ name = "fw" command = ["sh", "-c", "{command}"] {ON_MEMBERS} }}"#));
    let runs = || fs::read_to_string(&calls).unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
    // Three attempts, an extra one after 8 s, and the first retry 2 s later. The second retry would take 20 s.
    test_support::within(Duration::from_mins(2), "the first retry", || runs().len() >= 5);
    until("the retry has failed", || task(&agent, "fw")["events"].as_array().is_some_and(|events| events.len() == 2));
    fs::write(&up, "").unwrap();
    wait_for_status(&agent, "fw", "in-sync");

    let runs = runs();
    let events = task(&agent, "fw")["events"].take();
    let recorded: Vec<_> = events.as_array().unwrap().iter().map(|event| event["id"].as_str().unwrap()).collect();
    assert_eq!(recorded, [&runs[5], &runs[4], &runs[0]]);
    let has_log = |run: &String| agent.get(&format!("/v1/runs/{run}/log")).unwrap().status == 200;
    assert_eq!([&runs[3], &runs[4]].map(has_log), [false, true]);
}
