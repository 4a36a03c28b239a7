//! Listing and draining executors, and tasks without an executor.

use quorate::agent::handle::ExecutorView;
use quorate::coordinator::{self, Request};

use super::*;

fn share(agent: &ApiServer, drained: bool, unplaced: Option<&str>) {
    let executor = |id: &str, running| ExecutorView {
        id: MemberId::new(id).unwrap(),
        labels: [("site".to_owned(), "fra".to_owned())].into(),
        capacity: 8,
        running,
        drained: drained && id == "cts-01",
        is_available: true,
    };
    agent.tasks.send_modify(|tasks| {
        let tasks = Arc::make_mut(tasks);
        tasks.executors = vec![executor("cts-01", 3), executor("cts-02", 0)];
        let mut reports: Vec<_> = tasks.tasks.iter().cloned().collect();
        let web = Arc::make_mut(&mut reports[0]);
        web.agent = Some(MemberId::new("cts-01").unwrap());
        web.no_executor_reason = unplaced.map(str::to_owned);
        tasks.tasks = reports.into_iter().collect();
    });
}

#[test]
fn the_api_shows_where_runs_execute() {
    let agent = ApiServer::leading();
    let none = agent.get("/v1/cluster/executors").json();
    assert_eq!((&none["shared"], &none["executors"]), (&json!(false), &json!([])));
    assert!(agent.get("/v1/cluster/tasks").json()["executors"].is_null());
    share(&agent, true, Some("waiting for free capacity"));
    let all = agent.get("/v1/cluster/executors").json();
    let first =
        json!({"id": "cts-01", "labels": {"site": "fra"}, "capacity": 8, "running": 3, "drained": true, "here": true});
    assert_eq!((&all["shared"], &all["executors"][0]), (&json!(true), &first));
    let now = agent.get("/v1/cluster/tasks").json();
    assert_eq!(now["executors"], all["executors"]);
    assert_eq!(
        (&now["tasks"][0]["agent"], &now["tasks"][0]["unplaced"]),
        (&json!("cts-01"), &json!("waiting for free capacity"))
    );
    assert!(now["tasks"][1]["agent"].is_null());
    assert_eq!(agent.call("POST", "/v1/cluster/executors", "").status, 405);
}

#[test]
fn the_leader_drains_a_member() {
    let mut agent = ApiServer::leading();
    share(&agent, false, None);
    for (body, expected) in
        [(r#"{"member": "cts-01", "drained": true}"#, true), (r#"{"member": "cts-01", "drained": false}"#, false)]
    {
        let client = agent.spawn("PUT", "/v1/cluster/drain", body);
        match agent.asked() {
            Message::Request(Request::Drain { member, drained, caller }, reply) => {
                assert_eq!((member.as_str(), drained), ("cts-01", expected));
                assert!(caller.address.starts_with("127.0.0.1:"), "{caller}");
                reply.send(Ok(coordinator::ChangeResponse::Done)).unwrap();
            }
            other => panic!("{other:?}"),
        }
        let answer = client.join().unwrap();
        assert_eq!(answer.status, 200);
        let body = answer.json();
        assert_eq!(
            (&body["member"], &body["drained"], &body["running"]),
            (&json!("cts-01"), &json!(expected), &json!(3))
        );
    }
    let client = agent.spawn("PUT", "/v1/cluster/drain", r#"{"member": "cts-09", "drained": true}"#);
    match agent.asked() {
        Message::Request(Request::Drain { .. }, reply) => {
            reply.send(Err(ChangeError::Invalid("there is no member cts-09".to_owned()))).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.json()["error"]["message"].as_str()), (400, Some("there is no member cts-09")));
    for body in ["", "{}", r#"{"member": "cts-01"}"#, r#"{"member": "a b", "drained": true}"#] {
        assert_eq!(agent.call("PUT", "/v1/cluster/drain", body).status, 400, "{body}");
    }
    assert_eq!(agent.get("/v1/cluster/drain").status, 405);
}

#[test]
fn a_follower_forwards_a_drain_request() {
    let mut agent = ApiServer::following();
    let client = agent.spawn("PUT", "/v1/cluster/drain", r#"{"member": "cts-01", "drained": true}"#);
    let ForwardRequest { request, reply, .. } = agent.passed_on();
    assert_eq!((request.method.as_str(), request.target.as_str()), ("PUT", "/v1/cluster/drain"));
    let body = br#"{"member":"cts-01","drained":true,"running":0,"request_id":"r"}"#.to_vec();
    reply.send(Ok(ApiResponse { status: 200, content_type: "application/json".to_owned(), body })).unwrap();
    assert_eq!(client.join().unwrap().status, 200);
}

#[test]
fn a_task_without_an_executor_fails_an_advisory_check_but_not_readiness() {
    let agent = ApiServer::leading();
    let places = |agent: &ApiServer| {
        let answer = agent.get("/readyz?verbose");
        assert_eq!(answer.status, 200);
        let all = answer.json()["checks"].as_array().unwrap().clone();
        all.into_iter().find(|check| check["check"] == "placement")
    };
    assert_eq!(places(&agent), None, "the leader makes all runs");
    share(&agent, false, None);
    assert_eq!(places(&agent).unwrap()["passed"], true);
    share(&agent, false, Some("waiting for a matching member (ids a9): none is available"));
    let check = places(&agent).unwrap();
    assert_eq!((&check["passed"], &check["advisory"]), (&json!(false), &json!(true)));
    assert!(check["text"].as_str().unwrap().starts_with("1 task is waiting for an eligible executor"), "{check}");
    assert!(!check["text"].as_str().unwrap().contains("web"), "anybody may ask: {check}");
    assert_eq!(agent.get("/readyz").json(), json!({"ready": true, "reasons": []}));
}
