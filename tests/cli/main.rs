//! CLI tests against a mock agent API.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use test_support::request::Request;
use test_support::server::{Recorder, Response};
use test_support::{free_port, quorate};

mod failover;
mod init;
mod later_release;
mod local;
mod task_keys;
mod task_status;
mod terminal;
mod usage;

#[test]
fn members_prints_a_table() {
    let agent = FakeApi::start(answers);
    let out = agent.run(&["members"]);
    assert_eq!(code(&out), 0);
    let expected = "\
ID      STATE    VOTER  LEADER  GOSSIP ADDRESS  API ADDRESS    VERSION  SINCE
cts-01  alive    yes    yes     10.0.0.1:8559   10.0.0.1:8558  0.1.0    -
cts-02  suspect  no     no      10.0.0.2:8559   10.0.0.2:8558  0.1.0    -
";
    assert_eq!(stdout(&out), expected);
}

#[test]
fn status_prints_a_cluster_and_task_summary() {
    let agent = FakeApi::start(answers);
    let out = agent.run(&["status"]);
    assert_eq!(code(&out), 0);
    let expected = "\
Cluster  edge is healthy: 2 of 2 voters, survives no failure. Leader: cts-01
Epoch    7: lowest id alive

MEMBER  STATE    FOR  VOTER  API ADDRESS    VERSION
cts-01  alive    -    yes    10.0.0.1:8558  0.1.0    leader
cts-02  suspect  -    no     10.0.0.2:8558  0.1.0    this agent

TASK  STATUS   LAST RUN  TOOK  TRIGGER
web   in sync  never
";
    assert_eq!(stdout(&out), expected);
}

#[test]
fn status_prints_a_summary_without_a_leader() {
    let agent = FakeApi::start(|request| {
        if request.path == "/v1/cluster/tasks" {
            return (
                503,
                json!({"error": {"message": "no agent leads at the moment: two are down"}, "request_id": "r"}),
            );
        }
        answers(request)
    });
    let out = agent.run(&["status"]);
    assert_eq!(code(&out), 0);
    assert!(stdout(&out).contains("\nTasks    unknown: no agent leads at the moment: two are down\n"), "{out:?}");
    let out = agent.run(&["status", "-json"]);
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(report["tasks"], Value::Null);
    assert!(report["tasks_error"].as_str().unwrap().contains("two are down"));
}

#[test]
fn json_output_matches_the_api_response() {
    let agent = FakeApi::start(answers);
    let out = agent.run(&["members", "-json"]);
    assert_eq!(serde_json::from_slice::<Value>(&out.stdout).unwrap(), cluster(1, "alive"));
    let out = agent.run(&["status", "--json"]);
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(report["cluster"], cluster(1, "alive"));
    assert_eq!(report["tasks"], tasks());
    let out = agent.run(&["task", "list", "-json"]);
    assert_eq!(serde_json::from_slice::<Value>(&out.stdout).unwrap(), tasks());
    let out = agent.run(&["task", "show", "-json", "web"]);
    assert_eq!(serde_json::from_slice::<Value>(&out.stdout).unwrap(), tasks()["tasks"][0]);
}

#[test]
fn a_watch_appends_every_change_to_a_pipe() {
    let agent = FakeApi::start(|request| {
        let state = match request.path.as_str() {
            "/v1/cluster" => "alive",
            "/v1/cluster?index=1&wait=30s" => "down",
            _ => "left",
        };
        let index = ["alive", "down", "left"].iter().position(|s| *s == state).unwrap() + 1;
        (200, cluster(index, state))
    });
    let mut child = agent.command(&["members", "-watch"]).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let states: Vec<String> = lines
        .map(|line| line.unwrap())
        .filter(|line| line.starts_with("cts-01"))
        .map(|line| line.split_whitespace().nth(1).unwrap().to_owned())
        .take(3)
        .collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(states, ["alive", "down", "left"]);
}

#[test]
fn a_watch_in_json_is_silent_while_only_request_ids_change() {
    let asked = Arc::new(Mutex::new(0));
    let count = asked.clone();
    let agent = FakeApi::start(move |request| {
        if request.path == "/v1/cluster/tasks" {
            return (200, tasks());
        }
        let mut asked = count.lock().unwrap();
        *asked += 1;
        let mut body = cluster(1, if *asked > 10 { "down" } else { "alive" });
        body["request_id"] = json!(format!("r{asked}"));
        (200, body)
    });
    let mut child = agent.command(&["status", "-watch", "-json"]).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let reports = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let states: Vec<Value> = reports.map(|report| report["cluster"]["members"][0]["state"].clone()).take(2).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(states, ["alive", "down"]);
    assert!(*asked.lock().unwrap() > 10);
}

#[test]
fn task_enable_shows_a_plan_and_prompts_for_confirmation() {
    let agent = FakeApi::start(|request| match request.path.as_str() {
        "/v1/tasks/web?run=inspect" => {
            (200, json!({"inspect": {"changes_present": true, "plan": "Plan: 1 to add\n  + \u{1b}[1mx"}}))
        }
        "/v1/tasks/same?run=inspect" => (200, json!({"inspect": {"changes_present": false, "plan": "No changes."}})),
        _ => (200, json!({})),
    });
    let out = agent.answer(&["task", "enable", "web"], "yes\n");
    let expected = "\
==> Inspecting what enabling 'web' would change...

    Plan: 1 to add
      +  [1mx

==> Enabling the task will perform the actions described above.
    Do you want to perform these actions for 'web'?
     - Disabling the task does not undo them.
     - They may differ if the task's inputs change in between.

    Only 'yes' approves, anything else cancels.

    Enter a value: 
==> Enabling and running 'web'...

==> 'web' enable complete!
";
    assert_eq!((code(&out), stdout(&out).as_str(), stderr(&out).as_str()), (0, expected, ""));
    // Without changes there is no prompt and no run.
    let out = agent.run(&["task", "enable", "same"]);
    assert!(code(&out) == 0 && stdout(&out).ends_with("\n    No changes.\n\n==> 'same' enable complete!\n"), "{out:?}");
    let seen = agent.seen();
    let lines: Vec<_> = seen.iter().map(Request::line).collect();
    assert_eq!(
        lines,
        [
            "PATCH /v1/tasks/web?run=inspect",
            "GET /v1/cluster/pause",
            "PATCH /v1/tasks/web?run=now",
            // The command reports whether the run is waiting for a window.
            "GET /v1/cluster/tasks?task=web",
            "PATCH /v1/tasks/same?run=inspect",
            "PATCH /v1/tasks/same",
            "GET /v1/cluster/tasks?task=same",
        ]
    );
    let mut changes = seen.iter().filter(|request| request.line().starts_with("PATCH"));
    assert!(changes.all(|request| request.body == br#"{"enabled":true}"#));
}

#[test]
fn confirmation_requires_the_full_word_yes() {
    let agent = FakeApi::start(|request| match request.path.as_str() {
        "/v1/tasks/web?run=inspect" => (200, json!({"inspect": {"changes_present": true, "plan": "p"}})),
        _ => (202, json!({"request_id": "r"})),
    });
    for (command, doing) in [("enable", "enabling"), ("delete", "deleting")] {
        for no in ["no\n", "\n", "Yes\n", "y\n", " yes\n", "yes please\n"] {
            let out = agent.answer(&["task", command, "web"], no);
            assert_eq!(code(&out), 0, "{no:?}: {out:?}");
            assert!(stdout(&out).ends_with(&format!("==> Cancelled {doing} task 'web'\n")), "{no:?}: {out:?}");
        }
        for end in ["", "yes"] {
            let out = agent.answer(&["task", command, "web"], end);
            assert_eq!(code(&out), 11, "{end:?}: {out:?}");
            assert!(stderr(&out).contains(&format!("no confirmation received for {doing} 'web'")), "{out:?}");
        }
    }
    assert!(agent.seen().iter().all(|request| request.path.ends_with("?run=inspect")), "nothing was done");
}

#[test]
fn a_task_is_disabled_deleted_and_run() {
    let agent = FakeApi::start(|_| (200, json!({})));
    let out = agent.run(&["task", "disable", "a b"]);
    assert_eq!((code(&out), stdout(&out).as_str()), (0, "==> 'a b' disable complete!\n"));
    let out = agent.run(&["task", "delete", "-auto-approve", "web"]);
    let marked = "==> Task 'web' has been marked for deletion and will be deleted when not running.\n";
    assert_eq!((code(&out), stdout(&out).as_str()), (0, marked));
    let out = agent.run(&["task", "run", "web"]);
    assert!(code(&out) == 0 && stdout(&out).starts_with("==> Task 'web' will run as soon as possible"), "{out:?}");
    let seen = agent.seen();
    let lines: Vec<_> = seen.iter().map(Request::line).collect();
    assert_eq!(
        lines,
        ["PATCH /v1/tasks/a%20b", "DELETE /v1/tasks/web", "POST /v1/tasks/web/retry", "GET /v1/cluster/tasks?task=web"]
    );
    assert_eq!(seen[0].body, br#"{"enabled":false}"#);
}

#[test]
fn api_errors_match_cts_wording() {
    let refusal = json!({"error": {"message": "a task with name 'x' does not exist"}, "request_id": "r-1"});
    let agent = FakeApi::start(move |_| (404, refusal.clone()));
    for (args, what, reason) in [
        (&["task", "enable", "x"][..], "generate plan for", "request returned 404 status code with error: "),
        (&["task", "disable", "x"], "disable", "request returned 404 status code with error: "),
        (&["task", "delete", "-auto-approve", "x"], "delete", "404 Not Found: "),
        (&["task", "run", "x"], "run", "request returned 404 status code with error: "),
    ] {
        let out = agent.run(args);
        assert_eq!(code(&out), 11, "{args:?}");
        let logs = if what == "delete" { ", see logs for more details (Request ID: r-1)" } else { "" };
        let expected =
            format!("==> Error: unable to {what} 'x'\n    {reason}a task with name 'x' does not exist{logs}\n");
        assert_eq!(stderr(&out), expected);
    }
}

#[test]
fn a_command_waits_for_a_leader_but_never_retries_after_an_unknown_outcome() {
    let refusal = |code: &str, message: &str| (503, json!({"error": {"message": message, "code": code}}));
    let refusals = Mutex::new(0..2);
    let agent = FakeApi::start(move |request| match request.path.as_str() {
        "/v1/tasks/lost" => refusal("outcome-unknown", "the leader a1 was lost before it answered"),
        "/v1/tasks/web" if refusals.lock().unwrap().next().is_none() => (200, json!({})),
        _ => refusal("no-leader", "no agent leads at the moment: an election is under way"),
    });
    let out = agent.run(&["task", "disable", "web"]);
    let waits = "==> Waiting up to 15s for a leader: no agent leads at the moment: an election is under way\n";
    assert_eq!((code(&out), stderr(&out).as_str(), agent.seen().len()), (0, waits, 3));
    assert_eq!((code(&agent.run(&["task", "disable", "lost"])), agent.seen().len()), (11, 4));
    assert_eq!((code(&agent.run(&["resume", "-leader-wait=0s"])), agent.seen().len()), (11, 5));
    let out = agent.run(&["resume", "-leader-wait=100ms"]);
    assert!(code(&out) == 11 && stderr(&out).contains("up to 100ms") && stderr(&out).contains("503"), "{out:?}");
}

#[test]
fn an_unknown_task_is_an_error() {
    let agent = FakeApi::start(answers);
    let out = agent.run(&["task", "show", "nope"]);
    assert_eq!((code(&out), stderr(&out).as_str()), (11, "==> Error: a task with name 'nope' does not exist\n"));
}

#[test]
fn leave_and_step_down_print_their_result() {
    let agent = FakeApi::start(|request| match request.path.as_str() {
        "/v1/cluster/leave" => (200, json!({"left": "cts-02", "voters": [], "request_id": "r"})),
        _ => (200, json!({"former": "cts-01", "successor": "cts-02", "request_id": "r"})),
    });
    let out = agent.run(&["leave", "-auto-approve"]);
    assert_eq!((code(&out), stdout(&out).as_str()), (0, "==> cts-02 has left the cluster and is shutting down\n"));
    let out = agent.run(&["step-down"]);
    let said = stdout(&out);
    assert!(
        code(&out) == 0 && said.starts_with("==> cts-01 has stepped down, transferring leadership to cts-02\n"),
        "{said}"
    );
    assert!(
        said.contains(
            "cts-01 has the lower ID: it becomes the leader again after 10 minutes, or sooner if cts-02 fails\n"
        ),
        "{said}"
    );
    let lines: Vec<_> = agent.seen().iter().map(Request::line).collect();
    assert_eq!(lines, ["POST /v1/cluster/leave", "POST /v1/cluster/step-down"]);
}

#[test]
fn leave_prompts_for_confirmation_with_the_agent_id() {
    let agent = FakeApi::start(|request| match request.path.as_str() {
        "/v1/cluster/leave" => (200, json!({"left": "cts-02", "voters": [], "request_id": "r"})),
        _ => answers(request),
    });
    let no = agent.answer(&["leave"], "no\n");
    assert_eq!(code(&no), 0, "{no:?}");
    assert!(stdout(&no).starts_with("==> Do you want to permanently remove 'cts-02' from the cluster?\n"), "{no:?}");
    assert!(stdout(&no).ends_with("==> Cancelled removing 'cts-02' from the cluster\n"), "{no:?}");
    let nobody = agent.answer(&["leave"], "yes");
    assert_eq!(code(&nobody), 11, "{nobody:?}");
    assert!(stderr(&nobody).contains("no confirmation received for removing 'cts-02'"), "{nobody:?}");
    assert!(agent.seen().iter().all(|request| request.line() == "GET /v1/cluster"), "nothing was done");
    let yes = agent.answer(&["leave"], "yes\n");
    assert!(stdout(&yes).ends_with("==> cts-02 has left the cluster and is shutting down\n"), "{yes:?}");
    let script = agent.command(&["leave", "-json"]).stdin(Stdio::null()).output().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&script.stdout).unwrap()["left"], "cts-02", "not asked: {script:?}");
}

#[test]
fn the_warning_about_a_pushed_state_is_shown() {
    let agent = FakeApi::start(|_| (200, json!({"warning": "there is no task 'wep'", "request_id": "r"})));
    let pushed = agent.answer(&["state", "push", "wep", "/dev/stdin"], "{}");
    assert_eq!((code(&pushed), stderr(&pushed).trim()), (0, "==> Warning: there is no task 'wep'"));
}

#[test]
fn a_failed_step_down_exits_with_an_error() {
    let agent = FakeApi::start(|_| (409, json!({"error": {"message": "nobody could follow"}, "request_id": "r"})));
    let out = agent.run(&["step-down"]);
    assert_eq!(code(&out), 11);
    assert!(stderr(&out).contains("unable to step down\n    request returned 409 status code with error: nobody"));
}

#[test]
fn an_unreachable_address_is_reported_clearly() {
    let free = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let out = quorate(&["status", &format!("-http-addr={free}")]).output().unwrap();
    assert_eq!(code(&out), 11);
    assert!(
        stderr(&out).starts_with(&format!("==> Error: no agent is listening at http://{free}: connection refused\n"))
    );
}

#[test]
fn a_server_that_is_not_an_agent_is_reported_clearly() {
    let agent = FakeApi::start(|_| (200, json!(["something", "else"])));
    let out = agent.run(&["members"]);
    assert_eq!(code(&out), 11);
    assert!(stderr(&out).contains("unexpected response from"), "{out:?}");
}

#[test]
fn the_flag_overrides_the_environment_variable() {
    let agent = FakeApi::start(answers);
    let nowhere = "http://127.0.0.1:1";
    let ok = |command: &mut Command| assert_eq!(code(&command.output().unwrap()), 0);
    ok(quorate(&["members"]).env("CTS_ADDRESS", &agent.url));
    ok(quorate(&["members"]).env("CTS_ADDRESS", nowhere).env("QUORATE_HTTP_ADDR", &agent.url));
    ok(quorate(&["members", "-http-addr", &agent.url]).env("QUORATE_HTTP_ADDR", nowhere));
}

/// The cluster as `cts-02` reports it, without times, because they would change with the clock.
fn cluster(index: usize, state: &str) -> Value {
    let member = |id: &str, number: u8, state: &str, voter: bool, leader: bool| {
        json!({"id": id, "service_name": "edge", "healthy": state == "alive", "leader": leader, "state": state,
               "voter": voter, "incarnation": 0, "gossip_address": format!("10.0.0.{number}:8559"),
               "api_address": format!("10.0.0.{number}:8558"), "version": "0.1.0", "state_since": null})
    };
    json!({"cluster_name": "edge",
           "members": [member("cts-01", 1, state, true, true), member("cts-02", 2, "suspect", false, false)],
           "leader": "cts-01", "epoch": 7,
           "quorum": {"mode": "quorum", "voters": 2, "alive": 2, "needed": 2, "held": true},
           "observed_by": "cts-02", "index": index, "request_id": "r",
           "health": {"status": "healthy", "failure_tolerance": 0, "problems": []},
           "details": {"high_availability": true, "formed": true, "leading": false, "leader_since": null,
                       "leader_why": "lowest id alive", "leaderships": [], "not_ready": null,
                       "access": {"enabled": false, "anonymous": "write", "insecure": false}}})
}

fn tasks() -> Value {
    json!({"answered_by": "cts-01",
           "tasks": [{"name": "web", "status": "unknown", "enabled": true, "activity": {"state": "idle"},
                      "next_run": null, "source": "./web", "providers": [], "events": [], "grace": "10s",
                      "obstacles": [], "summary": {"status": "in-sync", "reason": "no changes are pending"}}],
           "request_id": "r"})
}

fn answers(request: &Request) -> (u16, Value) {
    match request.line().as_str() {
        "GET /v1/cluster" => (200, cluster(1, "alive")),
        line if line.split('?').next() == Some("GET /v1/cluster/tasks") => (200, tasks()),
        _ => (404, json!({"error": {"message": "there is no such path"}})),
    }
}

/// A mock API that serves one request per connection from a handler function.
struct FakeApi {
    url: String,
    server: Recorder,
}

impl FakeApi {
    fn start(answer: impl Fn(&Request) -> (u16, Value) + Send + 'static) -> Self {
        let server = Recorder::start(move |request| {
            let (status, body) = answer(request);
            Response::new(status, body.to_string())
        });
        Self { url: server.url(), server }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = quorate(args);
        command.env("QUORATE_HTTP_ADDR", &self.url);
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// Runs a command with this text on standard input.
    fn answer(&self, args: &[&str], input: &str) -> Output {
        let mut command = self.command(args);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The command may exit without reading.
        drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
        child.wait_with_output().unwrap()
    }

    fn seen(&self) -> Vec<Request> {
        self.server.requests()
    }
}

fn code(out: &Output) -> i32 {
    out.status.code().unwrap()
}

fn stdout(out: &Output) -> String {
    String::from_utf8(out.stdout.clone()).unwrap()
}

fn stderr(out: &Output) -> String {
    String::from_utf8(out.stderr.clone()).unwrap()
}
