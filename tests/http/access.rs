//! Access control at the API: who gets access, what each caller sees, and what callers with limited roles see.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate::access::{
    AccessRules, AnonymousPolicy, CertificateRule, Identity, Role, ScopedRoles, Secret, TokenIdentity, TokenRecord,
    TokenTable,
};
use quorate::agent::access::Authorizer;
use quorate::agent::handle::{
    ApiRequest, ApiResponse, Caller, ForwardError, ForwardRequest, ForwardedRequest, LastKnownTasks, Message, Request,
};
use quorate::api::FollowerRequests;
use quorate::coordinator;
use serde_json::json;
use tokio::sync::oneshot;

use super::{Answer, ApiServer, at, contract, exchange, follower, leader, tasks};

/// Test tokens, identified by their first byte and named after their permissions.
pub(crate) const READ: u8 = 1;
pub(crate) const OPERATE_WEB: u8 = 2;
const ADMIN: u8 = 3;
const READ_DB: u8 = 4;
pub(crate) const OPERATE_DB: u8 = 5;
const UNKNOWN_TOKEN: u8 = 9;

fn record(byte: u8, role: Role, tasks: &[&str]) -> TokenRecord {
    TokenRecord {
        hash: Secret::new([byte; 32]).hash(),
        role,
        tasks: tasks.iter().map(|task| (*task).to_owned()).collect(),
        description: String::new(),
        created: 0,
        created_by: "a test".to_owned(),
        expires: None,
        used: None,
        rotated: None,
    }
}

fn authorizer(default: AnonymousPolicy, open: &[&str]) -> Authorizer {
    let tokens = [
        ("00000000000a", record(READ, Role::Read, &[])),
        ("00000000000b", record(OPERATE_WEB, Role::Operate, &["web*"])),
        ("00000000000c", record(ADMIN, Role::Admin, &[])),
        ("00000000000d", record(READ_DB, Role::Read, &["db*"])),
        ("00000000000e", record(OPERATE_DB, Role::Operate, &["db*"])),
    ];
    let tokens: BTreeMap<String, TokenRecord> = tokens.into_iter().map(|(a, record)| (a.to_owned(), record)).collect();
    let open: BTreeSet<String> = open.iter().map(|path| (*path).to_owned()).collect();
    Authorizer::fixed(
        AccessRules { default, open, certificates: Vec::<CertificateRule>::new() },
        TokenTable::new(tokens),
    )
}

fn guarded(default: AnonymousPolicy) -> ApiServer {
    ApiServer::guarded(leader(), FollowerRequests::Forward, authorizer(default, &[]))
}

/// An agent that shows nothing without a token.
pub(crate) fn guarded_for_runs() -> ApiServer {
    guarded(AnonymousPolicy::Deny)
}

fn with(addr: SocketAddr, method: &str, path: &str, header: &str, body: &str) -> Answer {
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}");
    let rest = format!("Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}");
    let answer = exchange(addr, format!("{head}{rest}").as_bytes());
    contract::check(method, path, answer.status, answer.header("content-type"), &answer.body);
    answer
}

pub(crate) fn bearer(byte: u8) -> String {
    format!("Authorization: Bearer {}\r\n", Secret::new([byte; 32]).reveal())
}

pub(crate) fn get(agent: &ApiServer, path: &str, header: &str) -> Answer {
    with(agent.addr, "GET", path, header, "")
}

fn message(answer: &Answer) -> String {
    answer.json()["error"]["message"].as_str().unwrap().to_owned()
}

/// Every OpenAPI operation requires a role, and mutating operations require more than `read`.
#[test]
fn every_openapi_operation_requires_a_permission() {
    let agent = guarded(AnonymousPolicy::Deny);
    let operations = contract::operations_of_document();
    assert!(operations.len() > 30, "{operations:?}");
    for (method, path) in operations {
        let anonymous = with(agent.addr, &method, &path, "", "");
        assert_eq!(anonymous.status, 401, "{method} {path}: {}", anonymous.text());
        assert_eq!(anonymous.header("www-authenticate"), Some("Bearer realm=\"quorate\""), "{method} {path}");
        assert!(message(&anonymous).starts_with("this request requires the "), "{method} {path}");
        let stranger = with(agent.addr, &method, &path, &bearer(UNKNOWN_TOKEN), "");
        assert_eq!(stranger.status, 401, "{method} {path}");
        assert!(message(&stranger).starts_with("the token is unknown"), "{method} {path}");
        if method != "GET" {
            let reader = with(agent.addr, &method, &path, &bearer(READ), "");
            assert_eq!(reader.status, 403, "{method} {path}: {}", reader.text());
            let limited = with(agent.addr, &method, &path, &bearer(READ_DB), "");
            assert_eq!(limited.status, 403, "{method} {path}: {}", limited.text());
        }
    }
}

#[test]
fn a_permission_error_reports_the_missing_role() {
    let agent = guarded(AnonymousPolicy::Deny);
    let refused = with(agent.addr, "POST", "/v1/tasks/web/run", &bearer(READ), "");
    assert_eq!(
        message(&refused),
        "this request requires the operate role for task web; token 00000000000a has the read role"
    );
    let refused = with(agent.addr, "POST", "/v1/tasks/db/run", &bearer(OPERATE_WEB), "");
    assert_eq!(
        message(&refused),
        "this request requires the operate role for task db; token 00000000000b has the operate role for tasks web*"
    );
    let refused = with(agent.addr, "POST", "/v1/cluster/step-down", &bearer(OPERATE_WEB), "");
    assert!(
        message(&refused).starts_with("this request requires the operate role for all tasks"),
        "{}",
        message(&refused)
    );
    let refused = get(&agent, "/v1/tasks/web", &bearer(READ_DB));
    assert_eq!(refused.status, 403);
    // A missing task gets the same response, so no names leak.
    assert_eq!(get(&agent, "/v1/tasks/nothing", &bearer(READ_DB)).status, 403);
    assert_eq!(get(&agent, "/v1/tasks/web", &bearer(OPERATE_WEB)).status, 200);
}

#[test]
fn both_token_headers_work_and_an_invalid_token_is_rejected_with_any_default_role() {
    for default in [AnonymousPolicy::Deny, AnonymousPolicy::Read, AnonymousPolicy::Write] {
        let agent = guarded(default);
        let consul = format!("X-Consul-Token: {}\r\n", Secret::new([ADMIN; 32]).reveal());
        assert_eq!(get(&agent, "/v1/tokens", &consul).status, 200);
        assert_eq!(get(&agent, "/v1/tokens", &bearer(ADMIN)).status, 200);
        let anybody = get(&agent, "/v1/tokens", "");
        assert_eq!(anybody.status, 401, "tokens are for callers with a name");
        assert_eq!(get(&agent, "/v1/status", "").status, if default == AnonymousPolicy::Deny { 401 } else { 200 });
        let patched = with(agent.addr, "DELETE", "/v1/tokens/00000000000a", "", "");
        assert_eq!(patched.status, 401);
        assert_eq!(get(&agent, "/v1/status", &bearer(UNKNOWN_TOKEN)).status, 401);
        let mistyped = get(&agent, "/v1/status", "Authorization: Bearer qrt_0123\r\n");
        assert_eq!(mistyped.status, 401);
        assert_eq!(
            message(&mistyped),
            "the token was rejected: its checksum is wrong, so it is mistyped or incomplete"
        );
        let foreign = get(&agent, "/v1/status", "X-Consul-Token: 8f246b77-f3e1-ff88-5b48-8ec93abf3e05\r\n");
        assert!(message(&foreign).contains("does not start with qrt_"));
    }
}

#[test]
fn open_paths_need_no_token() {
    let agent = ApiServer::guarded(
        leader(),
        FollowerRequests::Forward,
        authorizer(AnonymousPolicy::Deny, &["/livez", "/leader"]),
    );
    for (path, status) in [("/livez", 200), ("/leader", 200), ("/readyz", 401), ("/metrics", 401), ("/v1/cluster", 401)]
    {
        assert_eq!(get(&agent, path, "").status, status, "{path}");
    }
    assert_eq!(get(&agent, "/livez", &bearer(UNKNOWN_TOKEN)).status, 200);
    assert_eq!(with(agent.addr, "POST", "/livez", "", "").status, 401);
}

#[test]
fn scoped_callers_see_only_their_tasks_and_the_read_role_sees_no_run_output() {
    let agent = guarded(AnonymousPolicy::Deny);
    let events = |byte| get(&agent, "/v1/status/tasks?include=events", &bearer(byte));
    let names = |answer: &Answer| answer.json().as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    // The error that task db failed with.
    let error = "exit status 1";
    for (byte, seen, sees_error) in [
        (ADMIN, &["web", "db", "new"][..], true),
        (READ, &["web", "db", "new"], false),
        (OPERATE_WEB, &["web"], false),
        (READ_DB, &["db"], false),
        (OPERATE_DB, &["db"], true),
    ] {
        let answer = events(byte);
        let mut seen = seen.to_vec();
        let mut found = names(&answer);
        seen.sort_unstable();
        found.sort_unstable();
        assert_eq!(found, seen, "{byte}");
        assert_eq!(answer.text().contains(error), sees_error, "{byte}: {}", answer.text());
        let hidden = answer.text().contains("requires the operate role");
        assert_eq!(hidden, seen.contains(&"db") && !sees_error, "{byte}: {}", answer.text());
        let now = get(&agent, "/v1/cluster/tasks", &bearer(byte));
        assert_eq!(
            (now.json()["tasks"].as_array().unwrap().len(), now.text().contains(error)),
            (seen.len(), sees_error)
        );
        let counts = get(&agent, "/v1/status", &bearer(byte)).json()["task_summary"]["status"].clone();
        let counted = counts.as_object().unwrap().values().map(|count| count.as_u64().unwrap()).sum::<u64>();
        assert_eq!(counted, seen.len() as u64, "{byte}");
    }
    assert_eq!(get(&agent, "/v1/tasks", &bearer(READ_DB)).json()["tasks"], json!([]));
}

#[test]
fn creating_a_task_needs_permission_for_its_name() {
    let authorizer = Authorizer::fixed(
        AccessRules { open: BTreeSet::new(), ..AccessRules::default() },
        TokenTable::new(BTreeMap::from([("0a".to_owned(), record(ADMIN, Role::Admin, &["web*"]))])),
    );
    let mut agent = ApiServer::guarded(leader(), FollowerRequests::Forward, authorizer);
    let body = |name: &str| {
        json!({"task": {"name": name, "module": "./m", "condition": {"schedule": {"cron": "* * * * *"}}}}).to_string()
    };
    let refused = with(agent.addr, "POST", "/v1/tasks", &bearer(ADMIN), &body("db"));
    assert_eq!(refused.status, 403, "{}", refused.text());
    assert!(message(&refused).starts_with("this request requires the admin role for task db"));
    let (addr, made) = (agent.addr, body("web-2"));
    let client = std::thread::spawn(move || with(addr, "POST", "/v1/tasks", &bearer(ADMIN), &made));
    let Message::Request(Request::Create { spec, .. }, reply) = agent.asked() else { panic!("a task is made") };
    assert_eq!(spec.name, "web-2");
    reply.send(Ok(coordinator::ChangeResponse::Done)).unwrap();
    assert_eq!(client.join().unwrap().status, 201);
}

#[test]
fn lockout_applies_only_to_clients_that_guess_tokens() {
    let agent = guarded(AnonymousPolicy::Read);
    for byte in 100..110 {
        assert_eq!(get(&agent, "/v1/status", &bearer(byte)).status, 401);
    }
    let locked = get(&agent, "/v1/status", &bearer(ADMIN));
    assert_eq!(locked.status, 429);
    let after: u64 = locked.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=60).contains(&after), "{after}");
    // A request without a token is not a guess.
    assert_eq!(get(&agent, "/v1/status", "").status, 200);
}

#[test]
fn one_repeated_wrong_token_causes_no_lockout() {
    let agent = guarded(AnonymousPolicy::Deny);
    for _ in 0..30 {
        assert_eq!(get(&agent, "/v1/status", &bearer(UNKNOWN_TOKEN)).status, 401);
    }
    assert_eq!(get(&agent, "/v1/status", &bearer(READ)).status, 200);
}

/// A forwarded request has the caller's identity, but no role. The leader determines the role itself.
#[test]
fn the_leader_authorizes_a_forwarded_request_from_the_caller_identity() {
    let agent = guarded(AnonymousPolicy::Deny);
    let ask = |method: &str, target: &str, identity: Identity| -> ApiResponse {
        let (reply, answer) = oneshot::channel();
        let caller = Caller { address: "10.0.0.9:1".to_owned(), agent: "cts-03".to_owned(), identity };
        let (method, target) = (method.to_owned(), target.to_owned());
        let request = ApiRequest { method, target, body: Vec::new(), request_id: "r".to_owned(), caller };
        agent.forward.blocking_send(ForwardedRequest { request, reply }).unwrap();
        answer.blocking_recv().unwrap()
    };
    let token = |byte: u8| {
        let hash = Secret::new([byte; 32]).hash();
        // The accessor belongs to another token.
        Identity::Token(TokenIdentity { hash, accessor: "00000000000c".to_owned(), description: String::new() })
    };
    assert_eq!(ask("GET", "/v1/status", Identity::Anonymous).status, 401);
    assert_eq!(ask("GET", "/v1/status", token(UNKNOWN_TOKEN)).status, 401);
    assert_eq!(ask("GET", "/v1/status", Identity::Member).status, 403);
    assert_eq!(ask("GET", "/v1/status", token(READ)).status, 200);
    assert_eq!(ask("POST", "/v1/tasks/web/run", token(READ)).status, 403);
    assert_eq!(ask("GET", "/v1/tokens", token(READ)).status, 403);
    let who = ask("GET", "/v1/tokens/self", token(OPERATE_WEB));
    let body: serde_json::Value = serde_json::from_slice(&who.body).unwrap();
    assert_eq!(body["name"], "token 00000000000b");
    assert_eq!(body["roles"], json!([{"role": "operate", "tasks": ["web*"]}]));
    assert_eq!((&body["address"], &body["agent"]), (&json!("10.0.0.9:1"), &json!("cts-03")));
    assert!(!String::from_utf8(who.body).unwrap().contains(&Secret::new([OPERATE_WEB; 32]).hash().to_hex()));
}

#[test]
fn a_follower_checks_unknown_tokens_with_the_leader_and_counts_failed_attempts() {
    let mut agent = ApiServer::guarded(follower(), FollowerRequests::Forward, authorizer(AnonymousPolicy::Deny, &[]));
    for byte in 100..110 {
        let addr = agent.addr;
        let client = std::thread::spawn(move || with(addr, "GET", "/v1/status", &bearer(byte), ""));
        let ForwardRequest { request, reply, .. } = agent.passed_on();
        let Identity::Token(token) = &request.caller.identity else { panic!("{:?}", request.caller) };
        assert_eq!((token.hash, token.accessor.as_str()), (Secret::new([byte; 32]).hash(), ""));
        let said = format!("{request:?} {:?}", request.caller);
        assert!(!said.contains(&token.hash.to_hex()) && !said.contains("qrt_"), "{said}");
        let body = json!({"error": {"message": "not known"}}).to_string().into_bytes();
        let refused = ApiResponse { status: 401, content_type: "application/json".to_owned(), body };
        reply.send(Ok(refused)).unwrap();
        assert_eq!(client.join().unwrap().status, 401);
    }
    assert_eq!(get(&agent, "/v1/status", &bearer(111)).status, 429);
    // An agent authorizes the requests that it serves locally.
    assert_eq!(get(&agent, "/v1/cluster", "").status, 401);
}

#[test]
fn a_leaderless_agent_serves_stale_reads_only_to_authorized_callers() {
    for (token, shows) in [(READ, true), (READ_DB, false), (UNKNOWN_TOKEN, false)] {
        let mut agent =
            ApiServer::guarded(follower(), FollowerRequests::Forward, authorizer(AnonymousPolicy::Deny, &[]));
        let addr = agent.addr;
        let client = std::thread::spawn(move || with(addr, "GET", "/v1/status/tasks", &bearer(token), ""));
        let ForwardRequest { reply, .. } = agent.passed_on();
        let none = ForwardError::NoLeader { why: "away".to_owned(), retry_after: Duration::from_secs(1) };
        reply.send(Err(none)).unwrap();
        // An agent looks up an unknown token on the leader first.
        if token != UNKNOWN_TOKEN {
            let Message::LastKnown(reply) = agent.asked() else { panic!("the copy is asked for") };
            let known = quorate::agent::handle::TasksSnapshot { tasks: tasks(), ..Default::default() };
            drop(reply.send(Ok(LastKnownTasks { tasks: known, stale_since: at("2026-11-23T04:00:00Z") })));
        }
        let answer = client.join().unwrap();
        assert_eq!(answer.status == 200 && answer.text().contains("web"), shows, "{token}: {}", answer.text());
        assert_eq!(answer.status, if token == UNKNOWN_TOKEN { 503 } else { 200 }, "{token}");
    }
}

#[test]
fn callers_are_unrestricted_without_access_control() {
    assert!(ScopedRoles::unrestricted().has_for_all_tasks(Role::Operate));
    let agent = ApiServer::leading();
    let who = get(&agent, "/v1/tokens/self", &bearer(UNKNOWN_TOKEN));
    assert_eq!((who.status, who.json()["access"].clone()), (200, json!(false)));
    let refused = with(agent.addr, "POST", "/v1/tokens", "", "{\"role\":\"admin\"}");
    assert_eq!(refused.status, 409);
    assert!(message(&refused).contains("add an `access` block"));
}

#[test]
fn an_options_probe_needs_the_permission_of_get() {
    let agent =
        ApiServer::guarded(leader(), FollowerRequests::Forward, authorizer(AnonymousPolicy::Deny, &["/leader"]));
    let status = |path, header: &str| with(agent.addr, "OPTIONS", path, header, "").status;
    assert_eq!(["/readyz", "/status/cluster?require=healthy", "/leader"].map(|path| status(path, "")), [401, 401, 200]);
    assert_eq!(status("/readyz", &bearer(READ)), 200);
    for path in ["/v1/health", "/v1/status/cluster", "/v1/tasks", "/livez"] {
        assert_eq!(status(path, ""), 200, "{path} is not a probe");
    }
}
