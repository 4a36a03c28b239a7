//! Agent selection from `QUORATE_HTTP_ADDRS`. `tests/cluster/cli_failover.rs` covers failures of real agents.

use std::io::Write as _;
use std::net::TcpListener;
use std::process::Output;

use quorate::api::bodies::{OpenEnum, RunBody, RunsCoverage};
use serde_json::json;
use test_support::request::Request;
use test_support::{free_port, quorate};

use super::{FakeApi, answers, code, stderr, stdout};

fn stopped_agent() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

fn run(line: &str, address: &str, recorded: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate(&line.split(' ').collect::<Vec<_>>());
    command.env("QUORATE_HTTP_ADDR", address).env("QUORATE_HTTP_ADDRS", recorded.join(","));
    command.current_dir(dir.path()).output().unwrap()
}

fn changes(agent: &FakeApi) -> Vec<String> {
    agent.seen().iter().map(Request::line).filter(|line| !line.starts_with("GET")).collect()
}

#[test]
fn a_command_skips_stopped_and_frozen_agents() {
    let live = FakeApi::start(answers);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (frozen, stopped) = (format!("http://{}", listener.local_addr().unwrap()), stopped_agent());
    let out = run("members", &format!("{stopped}/"), &[&live.url, &stopped, &frozen]);
    assert_eq!((code(&out), stdout(&out)), (0, stdout(&live.run(&["members"]))));
    assert!(stderr(&out).contains(&format!("using {}", live.url)), "{out:?}");
    run("task run web", &frozen, &[&frozen, &stopped, &live.url]);
    assert_eq!(changes(&live), ["POST /v1/tasks/web/retry"]);
}

#[test]
fn a_command_for_one_agent_or_another_cluster_never_fails_over() {
    let (live, stopped) = (FakeApi::start(answers), stopped_agent());
    let explicit = format!("status -http-addr {stopped}");
    for line in
        ["leave -auto-approve", "reload", "ready", "drain", "snapshot save -stale x", "token bootstrap", &explicit]
    {
        let out = run(line, &stopped, &[&stopped, &live.url]);
        assert!(code(&out) == 11 && stderr(&out).contains("connection refused"), "{line}: {out:?}");
    }
    assert_eq!(code(&run("status", &stopped, &[&live.url])), 11);
    assert!(live.seen().is_empty());
    run("drain a1", &stopped, &[&stopped, &live.url]);
    assert_eq!(changes(&live), ["PUT /v1/cluster/drain"]);
}

#[test]
fn a_lost_response_is_retried_for_reads_but_not_for_writes() {
    let live = FakeApi::start(answers);
    // Closes its port, without a response, at the first request that is not a health check.
    let dying_agent = || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let streams = listener.incoming().map(Result::unwrap);
            for mut stream in streams.take_while(|stream| Request::read(stream).is_some_and(|it| it.path == "/livez")) {
                drop(stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"));
            }
        });
        url
    };
    let dying = dying_agent();
    assert_eq!(code(&run("task list", &dying, &[&dying, &live.url])), 0);
    let dying = dying_agent();
    let out = run("task run web", &dying, &[&dying, &live.url]);
    assert!(code(&out) == 11 && stderr(&out).contains("may have taken effect"), "{out:?}");
    assert!(changes(&live).is_empty());
}

#[test]
fn a_write_fails_over_after_a_503_that_guarantees_no_effect() {
    for (error_code, message) in
        [("no-leader", "no agent leads at the moment"), ("unavailable", "this agent is stopping; nothing was done")]
    {
        let live = FakeApi::start(answers);
        let first = FakeApi::start(move |request| {
            (
                if request.path == "/livez" { 200 } else { 503 },
                json!({"error": {"message": message, "code": error_code}}),
            )
        });
        run("task run web", &first.url, &[&first.url, &live.url]);
        assert_eq!(changes(&live), ["POST /v1/tasks/web/retry"], "{message}");
    }
}

#[test]
fn a_deploy_whose_response_is_lost_does_not_report_another_callers_revision() {
    let agent = FakeApi::start(|request| match request.path.split('?').next().unwrap() {
        "/v1/tasks/web/deploy" => (503, json!({"error": {"message": "lost", "code": "outcome-unknown"}})),
        "/v1/tasks/web/history" => {
            let revision = json!({"number": 2, "status": "current", "outcome": "succeeded", "by": "", "at": "",
                                  "cause": "deploy", "changes": [], "change_id": "other"});
            (200, json!({"request_id": "r", "task": "web", "revisions": [revision]}))
        }
        "/v1/runs" => {
            let run = RunBody {
                outcome: Some(OpenEnum::parse("success")),
                revision_number: Some(2),
                ..RunBody::new("1", "web")
            };
            (200, json!({"request_id": "r", "answered_by": "a", "runs": [run], "coverage": RunsCoverage::default()}))
        }
        _ => answers(request),
    });
    let out = agent.run(&["task", "deploy", "-auto-approve", "-json", "web"]);
    assert!(code(&out) == 11 && stdout(&out).contains(r#""outcome": "unknown""#), "{out:?}");
    assert_eq!(changes(&agent).len(), 1);
}

#[test]
fn a_deployment_that_was_never_sent_reports_that_nothing_changed() {
    let out = run("task deploy -auto-approve web", "unix://missing.sock", &[]);
    assert!(code(&out) == 11 && stderr(&out).contains("nothing was changed"), "{out:?}");
}

#[test]
fn an_unusable_agent_address_list_gets_a_clear_error() {
    let stopped = stopped_agent();
    let out = run("task wait", &stopped, &[&stopped, &stopped_agent()]);
    assert!(code(&out) == 11 && stderr(&out).contains("no other agent in QUORATE_HTTP_ADDRS"), "{out:?}");
    let out = run("status", &stopped, &[&format!("{stopped} {stopped}")]);
    assert!(code(&out) == 11 && stderr(&out).contains("separate URLs with commas"), "{out:?}");
}

fn agent_with_leader() -> FakeApi {
    FakeApi::start(|request| if request.path == "/v1/cluster/executors" { (200, json!({})) } else { answers(request) })
}

#[test]
fn a_report_starts_over_if_its_agent_lists_a_leader_that_it_cannot_reach() {
    let live = agent_with_leader();
    let first = FakeApi::start(|request| match request.path.split('?').next().unwrap() {
        "/livez" | "/v1/cluster" => (200, super::cluster(9, "suspect")),
        _ => (504, json!({"error": {"message": "the leader did not respond"}})),
    });
    for line in ["status", "members"] {
        assert_eq!(stdout(&run(line, &first.url, &[&first.url, &live.url])), stdout(&live.run(&[line])));
    }
    assert_eq!(code(&run("pause -reason test", &first.url, &[&first.url, &live.url])), 11);
    assert_eq!((changes(&first).len(), changes(&live).len()), (1, 0));
}

#[test]
fn a_token_that_a_ready_agent_rejects_is_not_sent_to_the_others() {
    let live = agent_with_leader();
    let first = FakeApi::start(|request| (if request.path.starts_with("/v1/") { 401 } else { 200 }, json!({})));
    let mut command = first.command(&["members"]);
    command.env("QUORATE_HTTP_ADDRS", format!("{},{}", first.url, live.url));
    let out = command.env("QUORATE_TOKEN", quorate_core::access::Secret::new([1; 32]).reveal()).output().unwrap();
    assert!(stderr(&out).contains("401") && live.seen().is_empty(), "{out:?}");
}
