//! Tasks are created, changed and deleted.

use quorate::agent::handle::{ChangeError, ChangeResponse, Message, Plan, Request, RunMode};
use serde_json::json;

use super::{ApiServer, contract, exchange, get};

#[test]
fn a_task_is_enabled_by_patch() {
    let mut agent = ApiServer::leading();
    let client = agent.spawn("PATCH", "/v1/tasks/new", r#"{"enabled":true}"#);
    match agent.asked() {
        Message::Request(Request::SetEnabled { task, enabled, .. }, reply) => {
            assert_eq!((task.as_str(), enabled), ("new", true));
            reply.send(Ok(ChangeResponse::Done)).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!((answer.status, answer.text().as_str()), (200, "{}"));
}

#[test]
fn a_task_is_created_inspected_and_deleted() {
    let body = r#"{"task": {"name": "more", "module": "./m", "condition": {"schedule": {"cron": "* * * * *"}}}}"#;
    for (path, mode, plan, status) in [
        ("/v1/tasks", RunMode::Later, None, 201),
        ("/v1/tasks?run=now", RunMode::Now, None, 201),
        (
            "/v1/tasks?run=inspect",
            RunMode::Inspect,
            Some(Plan { changes_present: true, text: "Plan: 2".to_owned() }),
            200,
        ),
    ] {
        let mut agent = ApiServer::leading();
        let client = agent.spawn("POST", path, body);
        match agent.asked() {
            Message::Request(Request::Create { spec, run, .. }, reply) => {
                assert_eq!((spec.name.as_str(), run), ("more", mode));
                reply.send(Ok(plan.clone().map_or(ChangeResponse::Done, ChangeResponse::Plan))).unwrap();
            }
            other => panic!("{other:?}"),
        }
        let answer = client.join().unwrap();
        assert_eq!(answer.status, status);
        let json = answer.json();
        assert_eq!(json["task"]["name"], "more");
        assert_eq!(json["run"]["plan"].as_str(), plan.as_ref().map(|plan| plan.text.as_str()));
    }
    let mut agent = ApiServer::leading();
    let client = agent.spawn("DELETE", "/v1/tasks/more", "");
    match agent.asked() {
        Message::Request(Request::Delete { task, .. }, reply) => {
            assert_eq!(task, "more");
            reply.send(Ok(ChangeResponse::Done)).unwrap();
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(client.join().unwrap().status, 202);
}

#[test]
fn tasks_are_shown_as_they_are_defined() {
    let agent = ApiServer::leading();
    assert_eq!(agent.get("/v1/tasks").json()["tasks"], json!([{"name": "web"}]));
    assert_eq!(agent.get("/v1/tasks/web").json()["task"], json!({"name": "web"}));
    assert_eq!(agent.get("/v1/tasks/none").status, 404);
}

#[test]
fn requests_are_validated_against_the_openapi_spec() {
    let agent = ApiServer::leading();
    let check = |body: &str, part: &str| {
        let answer = agent.call("POST", "/v1/tasks", body);
        assert_eq!(answer.status, 400, "{body}");
        let message = answer.json()["error"]["message"].as_str().unwrap().to_owned();
        assert!(message.contains(part), "{body}: {message}");
    };
    check("{", "failed to decode request body");
    check(r#"{"task": {"name": 7, "condition": {}}}"#, "doesn't match schema");
    check(r#"{"task": {"name": 7, "condition": {}}}"#, "value must be a string");
    check(r#"{"task": {"name": "odd", "condition": {}}}"#, "error with task configuration: odd is odd");
    let document = agent.get("/openapi.json").json();
    assert_eq!(document["openapi"], "3.1.0");
    assert!(document["paths"]["/v1/tasks"]["post"].is_object());
}

#[test]
fn task_creation_requires_a_json_content_type() {
    let agent = ApiServer::leading();
    for headers in ["", "Content-Type: text/plain\r\n", "Content-Type: application/x-www-form-urlencoded\r\n"] {
        let head = format!("POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: 2\r\n\r\n{{}}");
        let answer = exchange(agent.addr, head.as_bytes());
        assert_eq!(answer.status, 400, "{headers}");
        assert!(answer.text().contains("header Content-Type has unexpected value"), "{}", answer.text());
    }
}

#[test]
fn a_hundred_mebibytes_are_refused_before_they_are_sent() {
    let agent = ApiServer::leading();
    let head = "POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    // Not one byte of the body is sent.
    let answer = exchange(agent.addr, format!("{head}Content-Length: 104857600\r\n\r\n").as_bytes());
    assert_eq!(answer.status, 413);
    assert!(answer.text().contains("the request body exceeds the limit of 1048576 bytes"), "{}", answer.text());
}

#[test]
fn the_openapi_spec_matches_the_served_paths() {
    contract::check_paths(|path| {
        let mut agent = ApiServer::leading();
        // Requests that need the agent loop get a response even after the loop exits.
        agent.requests.close();
        // This agent has no revisions or inventories. Rejecting another method proves that the paths exist.
        if path.ends_with("/history") || path.starts_with("/v1/inventories/") {
            return super::call(agent.addr, "PUT", path, "").status;
        }
        // A wait outlives the loop, because another leader may serve it.
        if path == "/v1/wait" {
            return get(agent.addr, "/v1/wait?timeout=1s").status;
        }
        get(agent.addr, path).status
    });
}

#[test]
fn a_failed_patch_returns_the_cause() {
    let mut agent = ApiServer::leading();
    let client = agent.spawn("PATCH", "/v1/tasks/new", r#"{"enabled":true}"#);
    match agent.asked() {
        Message::Request(Request::SetEnabled { .. }, reply) => {
            reply.send(Err(ChangeError::Failed("the disk is full".to_owned()))).unwrap();
        }
        other => panic!("{other:?}"),
    }
    let answer = client.join().unwrap();
    assert_eq!(answer.status, 500);
    let body = answer.json();
    assert_eq!(body["error"]["message"], "Error updating task 'new'. the disk is full");
    assert!(body["request_id"].is_string());
}

#[test]
fn invalid_patches_are_rejected_in_the_cts_error_format() {
    let agent = ApiServer::leading();
    let check = |path: &str, body: &str, status: u16, with_id: bool, part: &str| {
        let answer = agent.call("PATCH", path, body);
        assert_eq!(answer.status, status, "{path} {body}");
        let json = answer.json();
        assert_eq!(json.get("request_id").is_some(), with_id, "{path} {body}");
        assert!(json["error"]["message"].as_str().unwrap().contains(part), "{json}");
    };
    let good = r#"{"enabled":true}"#;
    check("/v1/tasks/", good, 400, false, "task name is required");
    check("/v1/tasks/a/b", good, 400, false, "cannot contain '/'");
    check("/v1/tasks/web", "{", 400, false, "not valid JSON");
    check("/v1/tasks/web", "{}", 400, false, "'enabled'");
    check("/v1/tasks/web", r#"{"enabled":true,"x":1}"#, 400, false, "unsupported keys: x");
    check("/v1/tasks/web?run=soon", good, 400, false, "run parameter");
    check("/v1/tasks/nope", good, 404, true, "'nope' does not exist");
    let answer = agent.call("PUT", "/v1/tasks/web", good);
    assert_eq!(answer.status, 405);
    assert_eq!(
        answer.json()["error"]["message"],
        "'PUT' in an unsupported method. The task API currently supports the method(s): 'PATCH'"
    );
}

/// The Go package marshals a struct without JSON tags, and sends no content type.
#[test]
fn task_updates_from_cts_clients_are_accepted() {
    let mut agent = ApiServer::leading();
    for (query, body, expected) in [
        ("", r#"{"Enabled":false}"#, (false, RunMode::Later)),
        ("?run=inspect", r#"{"Enabled":true}"#, (true, RunMode::Inspect)),
        ("?run=NOW", r#"{"ENABLED":"1"}"#, (true, RunMode::Now)),
    ] {
        let (addr, length) = (agent.addr, body.len());
        let head = format!("PATCH /v1/tasks/new{query} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
        let client = std::thread::spawn(move || {
            exchange(addr, format!("{head}Content-Length: {length}\r\n\r\n{body}").as_bytes())
        });
        let Message::Request(Request::SetEnabled { enabled, run, .. }, reply) = agent.asked() else { panic!("{body}") };
        assert_eq!((enabled, run), expected);
        reply.send(Ok(ChangeResponse::Done)).unwrap();
        assert_eq!(client.join().unwrap().status, 200);
    }
    assert_eq!(get(agent.addr, "/v1/status/").json(), agent.get("/v1/status").json());
}

#[test]
fn unset_value_placeholders_from_cts_clients_are_omitted() {
    let mut agent = ApiServer::leading();
    let sent = json!({"task": {
        "name": "more", "module": "./m", "terraform_version": "", "terraform_cloud_workspace": {"execution_mode": ""},
        "condition": {
            "services": {"cts_user_defined_meta": {"a": null, "b": "c"}},
            "catalog_services": {"regexp": "", "node_meta": null},
        },
        "module_input": {"services": {"names": ["web"], "cts_user_defined_meta": null}},
    }});
    let client = agent.spawn("POST", "/v1/tasks?run=inspect", sent.to_string().leak());
    let Message::Request(Request::Create { .. }, reply) = agent.asked() else { panic!("a creation") };
    reply.send(Ok(ChangeResponse::Plan(Plan::default()))).unwrap();
    let expected = json!({
        "name": "more", "module": "./m",
        "condition": {"services": {"cts_user_defined_meta": {"b": "c"}}, "catalog_services": {"regexp": ""}},
        "module_input": {"services": {"names": ["web"]}},
    });
    assert_eq!(client.join().unwrap().json()["task"], expected);
}
