//! Inventories that run a program to list instances.

mod built_in;
mod changes;
mod filters;
mod pinned;
mod plans;

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use test_support::processes::Process;
use test_support::{Agent, Sandbox, stderr, stdout, until, wait_for};

/// The program is the script `list`. Each run appends its input to `inputs`. It starts a new line first,
/// because a shutdown may have interrupted the previous run.
const CONFIG: &str = r#"
buffer_period { enabled = false }
inventory "site" {
  command = ["sh", "list"]
  every   = "1h"
  run_env { set = { PASSWORD = "hunter2-of-site" } }
}
task {
  name    = "t"
  command = ["sh", "-c", "echo >> inputs; cat >> inputs"]
  condition "services" { inventory = "site" names = ["web"] }
}
"#;

#[test]
fn a_wait_accepts_the_id_of_an_instance_that_left_before_a_restart() {
    let on_node = |id: &str, node: &str| {
        let mut instance = web(id);
        instance["node"] = node.into();
        instance
    };
    let instances = [on_node("n1", "n1"), on_node("a", "n2"), on_node("n2", "n2")];
    let sandbox = Sandbox::new();
    prints(&sandbox, &json!(instances));
    let agent = sandbox.start(CONFIG);
    until("the first run", || runs(&sandbox) == [3]);
    assert!(quorate(&sandbox, &agent, &["task", "wait"]).status.success());
    assert!(quorate(&sandbox, &agent, &["pause"]).status.success());
    agent.stop();

    prints(&sandbox, &json!(instances[..2]));
    let agent = sandbox.start(CONFIG);
    until("the wait stays open while the device still has the instance", || {
        let response = agent.get("/v1/wait?removed=n2&timeout=100ms").unwrap();
        assert_ne!(response.status, 400, "{}", response.body);
        let status: Value = response.json();
        status["done"] == false && status["hint"].is_string()
    });
    assert!(quorate(&sandbox, &agent, &["resume"]).status.success());
    for (name, code) in [("n2", 0), ("web", 11)] {
        let output = quorate(&sandbox, &agent, &["task", "wait", "-removed", name]);
        assert_eq!((output.status.code(), runs(&sandbox)), (Some(code), vec![3, 2]), "{output:?}");
    }
}

#[test]
fn a_task_tracks_inventory_changes_and_keeps_the_last_result_when_polls_fail() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &json!([web("a"), web("b")]));
    let agent = sandbox.start(CONFIG);
    until("the first run", || runs(&sandbox) == [2]);
    let refresh = || quorate(&sandbox, &agent, &["inventory", "refresh", "site"]);

    let failing = json!({"id": "c", "name": "web", "address": "10.0.0.3", "status": "critical"});
    prints(&sandbox, &json!([web("b"), failing, web("a"), {"id": "d", "name": "db", "address": "x"}]));
    assert!(stdout(&refresh()).contains("has 4 instances"));
    for (script, expected) in [
        ("echo []; echo denied $PASSWORD >&2; exit 3", "sh failed with exit code 3: denied (sensitive value)"),
        ("head -c 20 output", "at line 1 column 20"),
        ("cat output\r\n", "the script has CRLF line endings"),
        ("true", "it is empty"),
    ] {
        sandbox.file("list", script);
        let output = refresh();
        assert!(!output.status.success() && stderr(&output).contains(expected), "{output:?}");
        until("the status names it", || agent.json("/v1/cluster/tasks")["sources"].to_string().contains(expected));
    }
    let sync = || agent.json("/v1/cluster/tasks")["tasks"][0]["sync"].clone();
    until("the task is behind", || sync()["state"] == "behind" && sync()["reason"]["name"] == "source-failing");
    assert!(stdout(&quorate(&sandbox, &agent, &["status"])).contains("inventory \"site\""));
    let shown = stdout(&quorate(&sandbox, &agent, &["inventory", "show", "site"]));
    assert!(["Last answer", "The last poll failed", "10.0.0.3"].iter().all(|it| shown.contains(it)), "{shown}");
    assert!(
        stderr(&quorate(&sandbox, &agent, &["inventory", "show", "sight"])).contains("configured on the leader: site")
    );

    prints(&sandbox, &json!([web("a")]));
    sandbox.file("list", "echo []; echo cat output > next; mv next list");
    assert!(stdout(&refresh()).contains("has 0 instances"));
    until("the second poll counts", || runs(&sandbox).last() == Some(&1));
    assert_eq!(runs(&sandbox), [2, 1]);
    until("it is in sync again", || sync()["state"] == "in-sync");
    assert!(!agent.log().contains("hunter2") && agent.json("/v1/cluster/tasks").get("consul").is_none());
}

#[test]
fn unmatched_service_names_and_duplicate_fields_are_reported() {
    let sandbox = Sandbox::new();
    sandbox.file("list", "cat output");
    sandbox
        .file("output", r#"[{"id":1,"name":"web\r","address":"x"},{"id":2,"name":"x","name":"cache","address":"x"}]"#);
    let agent = sandbox.start(&CONFIG.replace(r#"["web"]"#, r#"["web", "cahce"]"#));
    until("the first run", || runs(&sandbox) == [1]);
    let shown = stdout(&quorate(&sandbox, &agent, &["task", "show", "t"]));
    assert!(shown.contains(r#""cahce" matches nothing in inventory "site" (did you mean "cache"?)"#), "{shown}");
    assert_eq!(shown.matches("matches nothing").count(), 1);
    agent.wait_log("twice; using the last value");
    let shown = stdout(&quorate(&sandbox, &agent, &["inventory", "show", "site"]));
    assert!(shown.contains(r#"instance 2 has the field "name" twice"#), "{shown}");
}

#[test]
fn task_wait_includes_the_poll_that_confirms_removed_instances() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &json!([web("a")]));
    let agent = sandbox.start(CONFIG);
    until("the first run", || runs(&sandbox) == [1]);
    prints(&sandbox, &json!([]));
    let output = quorate(&sandbox, &agent, &["task", "wait"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(runs(&sandbox), [1, 0]);
}

#[test]
fn the_read_role_sees_an_inventory_command_failure_but_not_its_output() {
    let sandbox = Sandbox::new();
    sandbox.file("list", r#"echo '["k3y in the output"]'; echo k3y in the error >&2"#);
    let agent = sandbox.start(&format!("{CONFIG}access {{ default = \"read\" }}"));
    agent.wait_log("k3y in the error");
    for words in [&["status", "-json"][..], &["task", "show", "-json", "t"]] {
        let said = wait_for("the failure is shown", || {
            Some(stdout(&quorate(&sandbox, &agent, words))).filter(|said| said.contains("did not print a valid list"))
        });
        assert!(!said.contains("k3y"), "{said}");
    }
}

#[test]
fn the_inventory_command_is_terminated_on_timeout_and_on_agent_exit() {
    let sandbox = Sandbox::new();
    sandbox.file("list", "trap '' INT TERM; setsid sleep 600 & echo $! > pid; wait");
    let child = || {
        wait_for("the program runs", || {
            Process::of(fs::read_to_string(sandbox.path("pid")).ok()?.trim().parse().ok()?).filter(|it| it.is_alive())
        })
    };
    for with_guardians in [false, true] {
        let agent = sandbox.start(CONFIG);
        let child = child();
        if with_guardians {
            let parent = |pid: &str| {
                fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().split(' ').nth(3).unwrap().to_owned()
            };
            let guardian = parent(&parent(fs::read_to_string(sandbox.path("pid")).unwrap().trim()));
            agent.signal(rustix::process::Signal::STOP);
            Process::of(guardian.parse().unwrap()).unwrap().signal(rustix::process::Signal::KILL);
        }
        agent.kill();
        until("its child has ended", || !child.is_alive());
    }
    sandbox.file("short.hcl", CONFIG.replace("every   = \"1h\"", "timeout = \"1s\""));
    let output = sandbox.run(&["config", "check", "-config-file=short.hcl", "-poll-inventories", "-json"]);
    assert!(!output.status.success() && stdout(&output).contains("within its `timeout` of 1s"), "{output:?}");
}

#[test]
fn a_reload_adds_an_inventory_that_api_created_tasks_can_reference() {
    let sandbox = Sandbox::new();
    // Together they fit neither into one page nor into one message to the guardian.
    let large = |n| json!({"id": n, "name": "web", "address": "x", "meta": {"text": "x".repeat(900_000)}});
    prints(&sandbox, &(0..10).map(large).collect());
    let agent = sandbox.start("");
    agent.wait_leading();
    let condition = json!({"services": {"inventory": "site", "regexp": "^db"}});
    let task = json!({"task": {"name": "api", "command": ["true"], "condition": condition}});
    let create = || agent.send("POST", "/v1/tasks", Some(&task)).unwrap().parts();
    let (status, body) = create();
    assert!(status == 400 && body.to_string().contains("there is no inventory"), "{body}");

    sandbox.file("agent.hcl", fs::read_to_string(sandbox.path("agent.hcl")).unwrap() + CONFIG);
    assert!(quorate(&sandbox, &agent, &["reload"]).status.success());
    until("the first run", || runs(&sandbox) == [10]);
    assert_eq!(create().1["task"]["condition"]["services"]["inventory"], "site");
    let shown = quorate(&sandbox, &agent, &["inventory", "show", "-json", "site"]);
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    let ids: String = shown["instances"].as_array().unwrap().iter().filter_map(|it| it["id"].as_str()).collect();
    assert_eq!(ids, "0123456789");
}

#[test]
fn config_check_runs_the_program_only_on_request() {
    let sandbox = Sandbox::new();
    sandbox.file("list", "touch polled-$QUORATE_INVENTORY; echo []");
    let check = |config: &str, flags: &[&str]| {
        sandbox.file("a.hcl", config);
        let output = sandbox.run(&[&["config", "check", "-config-file=a.hcl", "-json"], flags].concat());
        (output.status.success(), stdout(&output))
    };
    assert!(check(CONFIG, &[]).0 && !sandbox.path("polled-site").exists());
    let (is_valid, said) = check(CONFIG, &["-poll-inventories"]);
    assert!(is_valid && said.contains("lists 0 instances") && sandbox.path("polled-site").exists(), "{said}");
    for (old, new, expected) in [
        ("= \"site\"", "= \"sire\"", "did you mean"),
        ("names =", "datacenter = \"dc2\" names =", "is for Consul"),
        ("1h", "0s", "at least 100ms"),
        ("command = [\"sh\", \"list\"]", "", "needs a `command`"),
        ("task {", "inventory \"site\" { command = [\"true\"] }\ntask {", "two inventories"),
    ] {
        let (is_valid, said) = check(&CONFIG.replace(old, new), &[]);
        assert!(!is_valid && said.contains(expected), "{said}");
    }
}

#[test]
fn failover_skips_a_follower_that_cannot_poll_and_the_new_leader_polls_before_running() {
    let (sandbox, mut site) = (Sandbox::new(), test_support::Site::new(3, "calm", "5400ms", Vec::new()));
    prints(&sandbox, &json!([web("a")]));
    let dir = sandbox.path("");
    let dir = dir.display();
    let program = format!("\"-c\", \"cd {dir} && test $LC_AGENT != broken && cat output && touch polled-$LC_AGENT\"");
    site.shape.more = CONFIG.replace("\"list\"", &program).replace("echo >>", &format!("cd {dir}; echo >>"));
    for (number, name) in ["first", "broken", "third"].into_iter().enumerate() {
        site[number].env.push(("LC_AGENT".to_owned(), name.to_owned()));
    }
    site.bootstrap();
    until("a1 has run, and a3 has tried the program", || {
        runs(&sandbox) == [1] && sandbox.path("polled-third").exists()
    });
    until("status names a2", || stdout(&site.command(2, &["status"])).contains("a2 cannot run tasks"));
    assert!(stdout(&site.command(1, &["inventory", "show", "site"])).contains("has 1 instance."));

    prints(&sandbox, &json!([web("a"), web("b")]));
    site[0].kill();
    site.wait_leader(2, &[1, 2]);
    until("a3 has run", || runs(&sandbox).len() > 1);
    assert_eq!(runs(&sandbox), [1, 2]);
    site.end();
}

#[test]
fn a_failover_during_an_outage_moves_the_leadership_only_once() {
    let (sandbox, mut site) = (Sandbox::new(), test_support::Site::new(3, "calm", "5400ms", Vec::new()));
    prints(&sandbox, &json!([web("a")]));
    let dir = sandbox.path("");
    let dir = dir.display();
    let program = format!("\"-c\", \"cd {dir} && cat output && touch polled-$LC_AGENT\"");
    site.shape.more = CONFIG.replace("\"list\"", &program).replace("echo >>", &format!("cd {dir}; echo >>"));
    site[2].env.push(("LC_AGENT".to_owned(), "third".to_owned()));
    site.bootstrap();
    until("a1 has run, and a3 has polled", || runs(&sandbox) == [1] && sandbox.path("polled-third").exists());

    fs::remove_file(sandbox.path("output")).unwrap();
    site[0].kill();
    site[2].wait_log("task dependency check failed");
    site.wait_leader(1, &[1, 2]);
    site.end();
}

fn web(id: &str) -> Value {
    json!({"id": id, "name": "web", "address": "10.0.0.1"})
}

fn prints(sandbox: &Sandbox, instances: &Value) {
    sandbox.file("output", instances.to_string());
    sandbox.file("list", "cat output");
}

/// Returns the instance count of each run.
fn runs(sandbox: &Sandbox) -> Vec<usize> {
    let count = |line: &str| Some(serde_json::from_str::<Value>(line).ok()?["services"].as_object()?.len());
    fs::read_to_string(sandbox.path("inputs")).unwrap_or_default().lines().filter_map(count).collect()
}

fn quorate(sandbox: &Sandbox, agent: &Agent, words: &[&str]) -> Output {
    sandbox.command(words).env("QUORATE_HTTP_ADDR", format!("http://{}", agent.api_client().addr)).output().unwrap()
}
