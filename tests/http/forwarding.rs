//! Requests that only the leader can serve.

use std::sync::Arc;
use std::time::Duration;

use quorate::agent::handle::{
    ApiResponse, CancellationReport, ChangeError, ChangeResponse, ForwardError, ForwardRequest, LastKnownTasks,
    Message, Request, TasksSnapshot,
};
use quorate::api::FollowerRequests;
use quorate::task::RunId;
use serde_json::json;

use super::{ApiServer, at, follower, id, spec, tasks};

#[test]
fn a_follower_returns_the_leaders_response() {
    let mut agent = ApiServer::following();
    let client = agent.spawn("PATCH", "/v1/tasks/a%20b?x=1", "{\"enabled\":true}");
    let ForwardRequest { request, reply, .. } = agent.passed_on();
    assert_eq!(request.method, "PATCH");
    assert_eq!(request.target, "/v1/tasks/a%20b?x=1");
    assert_eq!(request.body, b"{\"enabled\":true}");
    assert!(uuid::Uuid::parse_str(&request.request_id).is_ok());
    let body = b"{\"error\":{\"message\":\"of the leader\"}}".to_vec();
    reply.send(Ok(ApiResponse { status: 404, content_type: "application/json".to_owned(), body })).unwrap();
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.text().as_str()), (404, r#"{"error":{"message":"of the leader"}}"#));
}

#[test]
fn a_follower_without_a_leader_returns_503_with_retry_after() {
    for (path, with_id) in [("/v1/status", false), ("/v1/status/tasks/x", false), ("/v1/tasks", true)] {
        let mut agent = ApiServer::following();
        let client = agent.spawn("GET", path, "");
        let ForwardRequest { reply, .. } = agent.passed_on();
        let why = "2 of 3 voters are down".to_owned();
        reply.send(Err(ForwardError::NoLeader { why, retry_after: Duration::from_millis(2500) })).unwrap();
        // The agent has no key to decrypt its local copy. It must not respond as if there were no tasks.
        let Message::LastKnown(reply) = agent.asked() else { panic!("a read is answered from the copy") };
        drop(reply.send(Err(ChangeError::Failed("it is sealed".to_owned()))));
        let answer = client.join().unwrap();
        assert_eq!(answer.status, 503);
        assert_eq!(answer.header("retry-after"), Some("3"));
        assert_eq!(answer.header("x-quorate-stale"), None);
        let body = answer.json();
        assert_eq!(body["error"]["message"], "no agent leads at the moment: 2 of 3 voters are down");
        assert_eq!(body["error"]["code"].as_str(), with_id.then_some("no-leader"), "{path}");
        assert_eq!(body.get("request_id").is_some(), with_id, "{path}");
    }
}

#[test]
fn a_single_agent_that_is_not_leader_serves_stale_reads_and_rejects_writes() {
    let mut agent = ApiServer::following();
    agent.change(|snapshot| (snapshot.high_availability, snapshot.view.leader) = (false, None));
    agent.tasks.send_replace(Arc::default());
    let client = agent.spawn("GET", "/v1/tasks/web", "");
    let Message::LastKnown(reply) = agent.asked() else { panic!("there is nobody else to ask") };
    let tasks = TasksSnapshot { specs: [Arc::new(spec("web"))].into_iter().collect(), ..TasksSnapshot::default() };
    drop(reply.send(Ok(LastKnownTasks { tasks, stale_since: at("2026-11-23T04:00:00Z") })));
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.header("x-quorate-stale")), (200, Some("true")));
    let answer = agent.call("PATCH", "/v1/tasks/web", r#"{"enabled": false}"#);
    assert_eq!((answer.status, answer.header("retry-after")), (503, Some("1")));
}

#[test]
fn reads_without_a_leader_use_the_local_copy_and_report_its_age() {
    let mut paths = vec!["/v1/status", "/v1/status/tasks?include=events", "/v1/status/tasks/web", "/v1/cluster/tasks"];
    paths.extend(["/v1/tasks", "/v1/tasks/web"]);
    for path in paths {
        let mut agent = ApiServer::following();
        let client = agent.spawn("GET", path, "");
        let ForwardRequest { reply, .. } = agent.passed_on();
        let error =
            ForwardError::NoLeader { why: "a majority is away".to_owned(), retry_after: Duration::from_secs(1) };
        reply.send(Err(error)).unwrap();
        let Message::LastKnown(reply) = agent.asked() else { panic!("then the copy") };
        let tasks = TasksSnapshot {
            tasks: tasks(),
            specs: [Arc::new(spec("web"))].into_iter().collect(),
            ..TasksSnapshot::default()
        };
        drop(reply.send(Ok(LastKnownTasks { tasks, stale_since: at("2026-11-23T04:00:00.250Z") })));
        let answer = client.join().unwrap();
        assert_eq!(answer.status, 200, "{path}");
        assert_eq!(answer.header("x-quorate-stale"), Some("true"));
        assert_eq!(answer.header("x-quorate-stale-since"), Some("2026-11-23T04:00:00.250Z"));
        assert!(answer.header("age").unwrap().parse::<u64>().is_ok());
        assert_eq!(answer.header("retry-after"), None);
        let leader = ApiServer::leading().get(path);
        assert_eq!((leader.status, leader.header("x-quorate-stale")), (200, None));
        let (mut copy, mut told) = (answer.json(), leader.json());
        if path == "/v1/cluster/tasks" {
            assert_eq!(copy["stale_since"], "2026-11-23T04:00:00.250Z");
            // Only a leader knows whether a task is in sync.
            for task in told["tasks"].as_array_mut().unwrap() {
                assert!(task.as_object_mut().unwrap().remove("sync").is_some());
                if task["enabled"] == true {
                    task["summary"]["status"] = "blocked".into();
                    task["summary"]["reason"] = "no leader is reachable".into();
                }
                if task["name"] == "db" {
                    task["summary"]["error"] = "exit status 1".into();
                }
            }
        }
        for body in [&mut copy, &mut told] {
            let fields = body.as_object_mut().unwrap();
            fields.remove("request_id");
            fields.remove("stale_since");
        }
        assert_eq!(copy, told, "otherwise as the leader says it");
    }
    // Changes wait for a leader.
    let mut agent = ApiServer::following();
    let client = agent.spawn("POST", "/v1/tasks/web/cancel", "");
    let ForwardRequest { reply, .. } = agent.passed_on();
    drop(reply.send(Err(ForwardError::NoLeader { why: "away".to_owned(), retry_after: Duration::from_secs(1) })));
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.header("retry-after")), (503, Some("1")));
}

#[test]
fn a_cancel_carries_its_requester_and_origin() {
    let mut agent = ApiServer::leading();
    let client = agent.spawn("POST", "/v1/tasks/web/cancel?force=true&caller=somebody", "");
    match agent.asked() {
        Message::Request(Request::Cancel { task, caller, force, .. }, reply) => {
            assert_eq!((task.as_str(), caller.agent.as_str(), force), ("web", "cts-02", true));
            assert!(caller.address.starts_with("127.0.0.1:"), "{caller:?}");
            let report = CancellationReport {
                run: RunId::from_u128(9),
                start_time: at("2026-11-23T04:00:00Z"),
                trigger: "schedule".to_owned(),
                cancelled_by: format!("cancelled by {caller}"),
                grace_period: Some(Duration::ZERO),
                queued_trigger: Some("services"),
            };
            reply.send(Ok(ChangeResponse::Cancelled(report))).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!(answer.status, 202);
    let body = answer.json();
    assert_eq!(body["queued"], json!({"trigger": "services"}));
    assert!(body["run"]["cancelled_by"].as_str().unwrap().ends_with("through cts-02"), "{body}");
    assert!(body["message"].as_str().unwrap().contains("starts when this one finishes"), "{body}");

    let client = agent.spawn("POST", "/v1/tasks/new/cancel", "");
    let Message::Request(Request::Cancel { .. }, reply) = agent.asked() else { panic!("a cancel") };
    reply.send(Err(ChangeError::Conflict("task 'new' is not running".to_owned()))).unwrap();
    assert_eq!(client.join().unwrap().status, 409);
    assert_eq!(agent.call("POST", "/v1/tasks/web/cancel?force=perhaps", "").status, 400);
    assert_eq!(agent.call("POST", "/v1/tasks/a/b/cancel", "").status, 400);
}

#[test]
fn a_task_is_disabled_and_deleted_with_a_run_under_way() {
    let mut agent = ApiServer::leading();
    let client = agent.spawn("PATCH", "/v1/tasks/web", r#"{"enabled":false}"#);
    let Message::Request(Request::SetEnabled { .. }, reply) = agent.asked() else { panic!("a flag") };
    reply.send(Ok(ChangeResponse::Done)).unwrap();
    let answer = client.join().unwrap();
    assert_eq!((answer.status, &answer.json()["active_run"]["trigger"]), (200, &json!("services")));

    let client = agent.spawn("DELETE", "/v1/tasks/web?cancel=true", "");
    let Message::Request(Request::Delete { .. }, reply) = agent.asked() else { panic!("a deletion") };
    reply.send(Ok(ChangeResponse::Done)).unwrap();
    let Message::Request(Request::Cancel { caller, force: false, .. }, reply) = agent.asked() else {
        panic!("and the end of the run")
    };
    let report = CancellationReport {
        run: RunId::from_u128(9),
        start_time: at("2026-11-23T04:00:00Z"),
        trigger: "services".to_owned(),
        cancelled_by: format!("cancelled by {caller}"),
        grace_period: Some(Duration::from_secs(1)),
        queued_trigger: None,
    };
    reply.send(Ok(ChangeResponse::Cancelled(report))).unwrap();
    agent.tasks.send_modify(|tasks| {
        Arc::make_mut(tasks).tasks = tasks.tasks.iter().filter(|task| task.name != "web").cloned().collect();
    });
    let answer = client.join().unwrap();
    let body = answer.json();
    assert_eq!((answer.status, body.get("active_run")), (202, None), "it waits until the run is over");
    assert!(body["cancelled_run"]["cancelled_by"].is_string());

    let client = agent.spawn("PATCH", "/v1/tasks/new?run=now", r#"{"enabled":true}"#);
    let Message::Request(Request::SetEnabled { .. }, reply) = agent.asked() else { panic!("a flag") };
    reply.send(Err(ChangeError::Active("task 'new' is active and cannot be updated at this time".to_owned()))).unwrap();
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.json()["error"]["code"].as_str()), (409, Some("task-active")));
}

#[test]
fn a_leader_that_does_not_answer_is_504() {
    let mut agent = ApiServer::following();
    let client = agent.spawn("GET", "/v1/status", "");
    let ForwardRequest { reply, .. } = agent.passed_on();
    let error = ForwardError::NoResponse { leader: id("cts-01"), waited: Duration::from_secs(5) };
    reply.send(Err(error)).unwrap();
    let Message::LastKnown(reply) = agent.asked() else { panic!("a read is answered from the copy") };
    drop(reply);
    let answer = client.join().unwrap();
    assert_eq!(answer.status, 504);
    assert!(answer.text().contains("the leader cts-01 did not respond within 5s"));
}

#[test]
fn a_write_is_retried_or_reported_as_unknown_after_leader_loss() {
    let lost = || Err(ForwardError::LeaderLost { leader: id("cts-01") });
    let mut agent = ApiServer::following();
    let client = agent.spawn("PATCH", "/v1/tasks/web", r#"{"enabled":false}"#);
    let ForwardRequest { request: first, reply, .. } = agent.passed_on();
    reply.send(lost()).unwrap();
    let ForwardRequest { reply, .. } = agent.passed_on();
    let why = "an election is under way".to_owned();
    reply.send(Err(ForwardError::NoLeader { why, retry_after: Duration::from_secs(1) })).unwrap();
    let ForwardRequest { request: again, reply, .. } = agent.passed_on();
    assert_eq!(first, again);
    let done = ApiResponse { status: 200, content_type: "application/json".to_owned(), body: b"{}".to_vec() };
    reply.send(Ok(done)).unwrap();
    assert_eq!(client.join().unwrap().status, 200);
    // These requests could take effect twice if they were repeated.
    for (method, path, body) in [
        ("POST", "/v1/tasks/web/run", ""),
        ("PATCH", "/v1/tasks/web?run=now", r#"{"enabled":true}"#),
        ("DELETE", "/v1/tasks/web", ""),
    ] {
        let client = agent.spawn(method, path, body);
        let ForwardRequest { reply, .. } = agent.passed_on();
        reply.send(lost()).unwrap();
        let answer = client.join().unwrap();
        assert_eq!((answer.status, answer.header("retry-after")), (503, None), "{method} {path}");
        assert!(answer.text().contains("the leader cts-01 was lost before it responded"), "{}", answer.text());
    }
}

#[test]
fn follower_redirect_messages_match_cts_wording() {
    let agent = ApiServer::start(follower(), FollowerRequests::Redirect);
    let message = |path: &str| {
        let answer = agent.get(path);
        assert_eq!(answer.status, 400);
        answer.json()["error"]["message"].as_str().unwrap().to_owned()
    };
    assert_eq!(message("/v1/status"), "redirect requests to leader 'cts-01' at cts-01.example.com:8558");
    agent.change(|snapshot| Arc::make_mut(&mut snapshot.view.members)[0].address.clear());
    assert_eq!(message("/v1/tasks"), "redirect requests to leader 'cts-01'");
    agent.change(|snapshot| snapshot.view.leader = None);
    assert_eq!(message("/v1/status/tasks"), "redirect requests to leader");
    assert_eq!(agent.get("/v1/status/cluster").status, 200);
    assert_eq!(agent.get("/v1/health").status, 200);
    assert_ne!(agent.get("/v1/cluster/tasks").status, 400, "`quorate status` is not redirected");
}

#[test]
fn forwarded_requests_get_the_same_answer_as_local_ones() {
    let agent = ApiServer::leading();
    let (status, body) = agent.forward("GET", "/v1/status", b"");
    assert_eq!(status, 200);
    assert_eq!(String::from_utf8(body).unwrap(), agent.get("/v1/status").text());
    assert_eq!(agent.forward("PATCH", "/v1/tasks/nope", br#"{"enabled":true}"#).0, 404);
    assert_eq!(agent.forward("PATCH", "/v1/tasks/web", &vec![b' '; (1 << 20) + 1]).0, 413);
    assert_eq!(agent.forward("\u{0}", "no path at all", b"\xff").0, 404);
    assert_eq!(agent.forward("GET", "/v1/cluster/leave", b"").0, 404, "views and commands are not task requests");
}

#[test]
fn a_forwarded_request_is_never_forwarded_again() {
    let agent = ApiServer::following();
    let (status, body) = agent.forward("GET", "/v1/status", b"");
    assert_eq!(status, 503);
    assert!(String::from_utf8(body).unwrap().contains("cts-02 is no longer the leader, try cts-01"));
}

#[test]
fn step_down_and_leave_return_their_result() {
    let mut agent = ApiServer::leading();
    let client = agent.spawn("POST", "/v1/cluster/step-down", "");
    match agent.asked() {
        Message::Request(Request::StepDown, reply) => {
            reply.send(Ok(ChangeResponse::SteppedDown(id("cts-01")))).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!(answer.status, 200);
    assert_eq!((&answer.json()["former"], &answer.json()["successor"]), (&json!("cts-02"), &json!("cts-01")));

    let client = agent.spawn("POST", "/v1/cluster/step-down", "");
    match agent.asked() {
        Message::Request(Request::StepDown, reply) => {
            reply.send(Err(ChangeError::Failed("nobody could follow".to_owned()))).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!(answer.status, 409);
    assert_eq!(answer.json()["error"]["message"], "nobody could follow");

    let client = agent.spawn("POST", "/v1/cluster/leave", "");
    match agent.asked() {
        Message::Request(Request::Leave, reply) => reply.send(Ok(ChangeResponse::Done)).unwrap(),
        other => panic!("{other:?}"),
    }
    assert_eq!(client.join().unwrap().json()["left"], "cts-02");
    assert_eq!(agent.get("/v1/cluster/leave").status, 405);
}

#[test]
fn a_leadership_transfer_names_its_voter_in_the_body() {
    const PATH: &str = "/v1/cluster/transfer-leadership";
    let mut agent = ApiServer::leading();
    let mut transfer = |response| {
        let client = agent.spawn("POST", PATH, r#"{"member": "cts-03"}"#);
        match agent.asked() {
            Message::Request(Request::TransferTo(member), reply) if member == id("cts-03") => {
                reply.send(response).unwrap();
            }
            other => panic!("{other:?}"),
        }
        client.join().unwrap()
    };
    let accepted = transfer(Ok(ChangeResponse::TransferAccepted(quorate_proto::Epoch(7)))).json();
    let fields = ["former", "successor", "epoch"].map(|name| accepted[name].clone());
    assert_eq!(fields, [json!("cts-02"), json!("cts-03"), json!(7)]);

    let refused = transfer(Err(ChangeError::Failed("cts-03 is not alive".to_owned())));
    assert_eq!((refused.status, &refused.json()["error"]["message"]), (409, &json!("cts-03 is not alive")));

    for body in ["", "{}", r#"{"to": "cts-03"}"#, r#"{"member": ""}"#] {
        assert_eq!(agent.call("POST", PATH, body).status, 400, "{body}");
    }
    assert!(agent.requests.try_recv().is_err(), "an invalid request changes nothing");
}

#[test]
fn a_stopping_agent_returns_503_with_retry_after() {
    let mut agent = ApiServer::leading();
    agent.requests.close();
    let answer = agent.call("POST", "/v1/cluster/leave", "");
    assert_eq!(answer.status, 503);
    assert!(answer.header("retry-after").is_some());
}
