//! The status of the cluster and of tasks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use jiff::Timestamp;
use quorate::agent::access::Authorizer;
use quorate::api::FollowerRequests;
use serde_json::{Value, json};
use test_support::free_port;

use super::{ApiServer, follower, get};

#[test]
fn cluster_status_matches_the_api_contract_exactly() {
    let agent = ApiServer::following();
    for path in ["/v1/status/cluster", "/status/cluster"] {
        let answer = agent.get(path);
        assert_eq!(answer.status, 200);
        let id = answer.json()["request_id"].as_str().unwrap().to_owned();
        assert!(uuid::Uuid::parse_str(&id).is_ok(), "{id}");
        let expected = concat!(
            r#"{"cluster_name":"edge","members":["#,
            r#"{"id":"cts-01","service_name":"consul-terraform-sync","address":"cts-01.example.com","healthy":true,"leader":true,"#,
            r#""state":"alive","voter":true,"incarnation":3,"gossip_address":"10.0.0.1:8559","#,
            r#""api_address":"10.0.0.1:8558","version":"0.1.0","state_since":"2026-11-23T04:00:00.123Z"},"#,
            r#"{"id":"cts-02","service_name":"consul-terraform-sync","healthy":false,"leader":false,"#,
            r#""state":"suspect","voter":true,"incarnation":3,"gossip_address":"10.0.0.2:8559","#,
            r#""api_address":"10.0.0.2:8558","version":"0.1.0","state_since":null}],"#,
            r#""leader":"cts-01","epoch":7,"#,
            r#""quorum":{"mode":"quorum","voters":3,"alive":3,"needed":2,"held":true},"#,
            r#""observed_by":"cts-02","index":42,"request_id":""#
        );
        let health = r#""health":{"status":"healthy","failure_tolerance":1,"problems":[]}"#;
        assert_eq!(answer.text(), format!("{expected}{id}\",{health}}}"));
        assert_eq!(answer.header("content-type"), Some("application/json"));
    }
}

#[test]
fn cluster_status_includes_the_reason_and_alarms_when_present() {
    let agent = ApiServer::following();
    agent.change(|snapshot| {
        snapshot.view.leader = None;
        snapshot.view.reason = "2 of 3 voters are down".to_owned().into();
        snapshot.view.alarms = vec!["two agents use the id cts-02".to_owned()];
    });
    let body = agent.get("/v1/status/cluster").json();
    assert_eq!(body["leader"], Value::Null);
    assert_eq!(body["reason"], "2 of 3 voters are down");
    assert_eq!(body["alarms"], json!(["two agents use the id cts-02"]));
}

#[test]
fn cluster_status_without_high_availability_is_refused_as_in_cts() {
    let agent = ApiServer::leading();
    agent.change(|snapshot| snapshot.high_availability = false);
    let answer = agent.get("/v1/status/cluster");
    assert_eq!(answer.status, 405);
    let body = answer.json();
    assert_eq!(body["error"]["message"], "this endpoint is only available with high availability configured");
    assert!(body["request_id"].is_string());
    assert_eq!(agent.get("/v1/cluster").json()["details"]["high_availability"], false);
}

#[test]
fn responses_for_an_unchanged_cluster_differ_only_in_request_id() {
    let agent = ApiServer::following();
    let (mut first, second) = (agent.get("/status/cluster").json(), agent.get("/v1/status/cluster?index=1").json());
    assert_ne!(first["request_id"], second["request_id"]);
    first["request_id"] = second["request_id"].clone();
    assert_eq!(first, second);
    // Not every change raises the index.
    agent.change(|snapshot| snapshot.member_state_since.clear());
    assert_eq!(agent.get("/status/cluster").json()["members"][0]["state_since"], Value::Null);
}

#[test]
fn a_long_poll_returns_when_the_index_changes() {
    let agent = ApiServer::following();
    let addr = agent.addr;
    // The client gives up long before this wait ends, so only the change can cause the response.
    let poll = std::thread::spawn(move || get(addr, "/v1/status/cluster?index=42&wait=10m"));
    assert_eq!(agent.get("/v1/status/cluster?index=42&wait=300ms").json()["index"], 42);
    assert!(!poll.is_finished(), "a longer wait outlasts a shorter one");
    agent.change(|snapshot| snapshot.view.index = 43);
    assert_eq!(poll.join().unwrap().json()["index"], 43);
}

#[test]
fn a_long_poll_returns_when_its_wait_time_expires() {
    let agent = ApiServer::following();
    assert_eq!(agent.get("/v1/status/cluster?index=42&wait=300ms").json()["index"], 42);
    assert_eq!(agent.get("/v1/status/cluster?index=41&wait=10m").json()["index"], 42, "an old index does not wait");
}

#[test]
fn a_long_poll_with_an_index_from_the_future_returns_at_once() {
    let path = format!("/v1/status/cluster?index={}&wait=10m", u64::MAX);
    assert_eq!(ApiServer::following().get(&path).json()["index"], 42);
}

#[test]
fn only_a_request_that_requires_health_gets_503() {
    let agent = ApiServer::following();
    let codes = || ["?require=healthy", ""].map(|query| agent.get(&format!("/status/cluster{query}")).status);
    assert_eq!(codes(), [200, 200]);
    agent.change(|snapshot| snapshot.health = std::sync::Arc::default());
    assert_eq!(codes(), [503, 200]);
}

#[test]
fn a_bad_long_poll_is_400() {
    let agent = ApiServer::following();
    for query in ["index=x", "index=1&wait=30", "index=1&wait=-1s", "require=helthy", "require"] {
        let answer = agent.get(&format!("/v1/status/cluster?{query}"));
        assert_eq!(answer.status, 400, "{query}");
        assert!(answer.json()["request_id"].is_string());
    }
}

#[test]
fn shutdown_answers_long_polls_and_is_quick_also_with_idle_and_slow_clients() {
    // No other server gets this port when it is free again.
    let agent = ApiServer::on_port(free_port(), follower(), FollowerRequests::Forward, Authorizer::allow_all());
    let addr = agent.addr;
    let mut idle = TcpStream::connect(addr).unwrap();
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut byte = [0];
    idle.read_exact(&mut byte).unwrap();
    let mut slow = TcpStream::connect(addr).unwrap();
    slow.write_all(b"GET /livez HT").unwrap();
    let mut poll = TcpStream::connect(addr).unwrap();
    poll.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    poll.write_all(b"GET /v1/status/cluster?index=42&wait=10m HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    // A response to a later request on another connection shows that the poll was read.
    assert_eq!(agent.get("/livez").status, 200);
    agent.shutdown.cancel();
    let mut answer = String::new();
    poll.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    let stopping = std::thread::spawn(move || agent.stop());
    test_support::eventually("the server stops while clients hold their connections", || stopping.is_finished());
    stopping.join().unwrap();
    assert!(TcpStream::connect(addr).is_err(), "nobody listens any more");
}

#[test]
fn overall_status_counts_tasks() {
    let agent = ApiServer::leading();
    assert_eq!(
        agent.get("/v1/status").text(),
        concat!(
            r#"{"task_summary":{"status":{"successful":1,"errored":1,"critical":0,"unknown":1},"#,
            r#""enabled":{"true":2,"false":1}}}"#
        )
    );
    let answer = agent.call("POST", "/v1/status", "");
    assert_eq!(answer.status, 405);
    assert_eq!(
        answer.json(),
        json!({"error": {"message":
            "'POST' in an unsupported method. The overallStatus API currently supports the method(s): 'GET'"}})
    );
}

#[test]
fn task_statuses_match_the_cts_format() {
    let agent = ApiServer::leading();
    let body = agent.get("/v1/status/tasks").json();
    assert_eq!(body.as_object().unwrap().len(), 3);
    assert_eq!(
        body["web"],
        json!({"task_name": "web", "status": "successful", "enabled": true, "providers": ["local"], "services": [],
               "events_url": "/v1/status/tasks/web?include=events"})
    );
    assert_eq!(
        body["new"],
        json!({"task_name": "new", "status": "unknown", "enabled": false, "providers": ["local"], "services": [],
               "events_url": ""})
    );
    let body = agent.get("/v1/status/tasks/db?include=events").json();
    assert_eq!(body.as_object().unwrap().len(), 1);
    let event = &body["db"]["events"][0];
    assert_eq!(event["success"], false);
    assert_eq!(event["task_name"], "db");
    assert_eq!(event["error"], json!({"message": "exit status 1"}));
    assert_eq!(event["config"], json!({"providers": ["local"], "services": [], "source": "./db"}));
    assert!(event["start_time"].as_str().unwrap().parse::<Timestamp>().is_ok());
    assert_eq!(agent.get("/v1/status/tasks/web?include=events").json()["web"]["events"][0]["error"], Value::Null);
    assert!(agent.get("/v1/status/tasks/new?include=events").json()["new"].get("events").is_none());
}

#[test]
fn task_statuses_are_filtered_as_in_cts() {
    let agent = ApiServer::leading();
    let names = |path: &str| {
        let answer = agent.get(path);
        assert_eq!(answer.status, 200, "{path}");
        answer.json().as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    assert_eq!(names("/v1/status/tasks/"), ["db", "new", "web"]);
    assert_eq!(names("/v1/status/tasks?status=successful"), ["web"]);
    assert_eq!(names("/v1/status/tasks?status=ERRORED"), ["db"]);
    assert_eq!(names("/v1/status/tasks?status=unknown"), ["new"]);
    assert!(names("/v1/status/tasks?status=critical").is_empty());
    assert!(names("/v1/status/tasks/web?status=errored").is_empty());
    assert_eq!(names("/v1/status/tasks/new?status=errored"), ["new"], "a task without events ignores the filter");
}

#[test]
fn bad_task_status_requests_are_refused() {
    let agent = ApiServer::leading();
    for path in [
        "/v1/status/tasks?include=all",
        "/v1/status/tasks?include=events&include=events",
        "/v1/status/tasks?status=fine",
        "/v1/status/tasks?status=errored&status=critical",
        "/v1/status/tasks/a/b",
        "/v1/status/tasks/a%2Fb",
        "/v1/status/tasks/%ff",
    ] {
        let answer = agent.get(path);
        assert_eq!(answer.status, 400, "{path}");
        assert_eq!(answer.json().as_object().unwrap().len(), 1, "shape without request id");
    }
    assert_eq!(agent.get("/v1/status/tasks/%zz").status, 404, "an invalid escape is part of the name");
    let answer = agent.get("/v1/status/tasks/nope");
    assert_eq!(answer.status, 404);
    assert_eq!(
        answer.text(),
        r#"{"error":{"message":"a task with name 'nope' does not exist or has not been initialized yet"}}"#
    );
    let text = agent.call("PUT", "/v1/status/tasks", "").text();
    assert!(text.contains("'PUT' in an unsupported method. The task status API currently supports"), "{text}");
}

#[test]
fn current_task_status_has_fields_that_cts_lacks() {
    let agent = ApiServer::leading();
    let body = agent.get("/v1/cluster/tasks").json();
    assert_eq!(body["answered_by"], "cts-02");
    assert_eq!(body["tasks"][0]["name"], "web");
    assert_eq!(body["tasks"][0]["activity"]["state"], "running");
    assert!(body["tasks"][0]["activity"]["since"].is_string());
    assert_eq!(body["tasks"][0]["events"][0]["trigger"], "schedule");
    assert_eq!(body["tasks"][0]["events"][0]["epoch"], 7);
    assert_eq!(body["tasks"][2]["activity"], json!({"state": "idle"}));
}
