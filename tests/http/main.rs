//! The HTTP API over real sockets, with channels in place of the agent.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use self::samples::{follower, tasks};
use jiff::Timestamp;
use quorate::agent::access::Authorizer;
use quorate::agent::handle::{
    ApiRequest, ApiResponse, Caller, ChangeError, Check, ClusterSnapshot, ForwardRequest, ForwardedRequest, Handle,
    Health, Message, Snapshots, TaskObjects, TaskToCheck, TasksSnapshot,
};
use quorate::agent::settings::InvalidTask;
use quorate::api::{self, FollowerRequests, Limits, Server, Settings};
use quorate::cluster::Lease;
use quorate::definition::TaskSpec;
use quorate::definition::spec::Work;
use quorate::report::metrics::Metrics;
use quorate_proto::MemberId;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

mod access;
mod contract;
mod executors;
mod forwarding;
mod limits;
mod runs;
mod samples;
mod status;
mod tasks;
mod ui;

#[test]
fn health_of_the_process() {
    let agent = ApiServer::following();
    assert_eq!(agent.get("/livez").status, 200);
    assert_eq!(agent.get("/readyz").status, 200);
    assert_eq!(agent.get("/v1/health").text(), "{}");
    let check = |name, passed, text: &str| Check { name, passed, text: text.to_owned() };
    let checks = vec![check("disk", false, "the disk is full"), check("leader", true, "cts-01 leads with epoch 7")];
    agent.health.send_replace(Health {
        not_ready_reason: Some("the disk is full".to_owned()),
        checks,
        ..Health::default()
    });
    assert_eq!(agent.get("/livez").status, 200);
    assert_eq!(
        agent.get("/livez?verbose").json()["checks"][0],
        json!({"check": "api", "passed": true, "text": "the API is responding"})
    );
    let answer = agent.get("/readyz");
    let reasons = json!([{"check": "disk", "reason": "the disk is full"}]);
    assert_eq!((answer.status, answer.json()), (503, json!({"ready": false, "reasons": reasons})));
    let all = agent.get("/readyz?verbose").json();
    assert_eq!(all["reasons"], reasons);
    assert_eq!(all["checks"][1], json!({"check": "leader", "passed": true, "text": "cts-01 leads with epoch 7"}));
    let answer = agent.get("/v1/health");
    assert_eq!((answer.status, answer.text().as_str()), (503, r#"{"error":{"message":"the disk is full"}}"#));
}

#[test]
fn leader_is_200_on_the_leader_only() {
    let follower = ApiServer::following();
    let answer = follower.get("/leader");
    assert_eq!((answer.status, answer.text().as_str()), (503, "cts-02 follows cts-01\n"));
    let leader = ApiServer::leading();
    let answer = leader.get("/leader");
    assert_eq!((answer.status, answer.text().as_str()), (200, "cts-02 leads with epoch 7\n"));
    leader.change(|snapshot| snapshot.is_leader = false);
    assert_eq!(leader.get("/leader").status, 503);
}

#[test]
fn an_options_probe_gets_the_status_of_get() {
    let agent = ApiServer::following();
    // This is what HAProxy sends by default.
    let status = |method: &str, path: &str, headers: &str| {
        exchange(agent.addr, format!("{method} {path} HTTP/1.0\r\n{headers}\r\n").as_bytes()).status
    };
    assert_eq!(status("OPTIONS", "/readyz", ""), 200);
    let checks = vec![Check { name: "disk", passed: false, text: String::new() }];
    agent.health.send_replace(Health { checks, ..Health::default() });
    agent.change(|snapshot| Arc::make_mut(&mut snapshot.health).status = quorate_core::health::HealthStatus::Degraded);
    for (path, expected) in [
        ("/readyz", 503),
        ("/readyz?exclude=disk", 200),
        ("/readyz/", 404),
        ("/leader", 503),
        ("/status/cluster?require=healthy", 503),
        ("/v1/status/cluster?require=healthy", 503),
        ("/v1/status/cluster?require=typo", 400),
    ] {
        assert_eq!(["GET", "OPTIONS"].map(|method| status(method, path, "")), [expected; 2], "{path}");
        let preflight = "Origin: https://a.example\r\nAccess-Control-Request-Method: GET\r\n";
        assert_eq!(status("OPTIONS", path, preflight), 200, "{path}");
    }
}

#[test]
fn a_head_response_has_no_body() {
    let agent = ApiServer::leading();
    for path in ["/leader", "/v1/status"] {
        let mut stream = TcpStream::connect(agent.addr).unwrap();
        let head = format!("HEAD {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(answer.ends_with("\r\n\r\n"), "{answer}");
    }
}

#[test]
fn metrics_count_requests() {
    let agent = ApiServer::following();
    agent.get("/livez");
    agent.get("/made/up");
    let answer = agent.get("/metrics");
    assert!(answer.header("content-type").unwrap().starts_with("text/plain; version=0.0.4"));
    let text = answer.text();
    assert!(text.contains("\n# TYPE quorate_http_requests_total counter\n"), "{text}");
    assert!(text.contains("quorate_http_requests_total{endpoint=\"/livez\",status=\"200\"} 1"), "{text}");
    assert!(text.contains("quorate_http_requests_total{endpoint=\"other\",status=\"404\"} 1"), "{text}");
    let head = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    let accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.2\r\n\r\n";
    let answer = exchange(agent.addr, format!("{head}{accept}").as_bytes());
    assert!(answer.header("content-type").unwrap().starts_with("application/openmetrics-text; version=1.0.0"));
    assert!(answer.text().contains("\n# TYPE quorate_http_requests counter\n") && answer.text().ends_with("# EOF\n"));
}

#[test]
fn the_cli_parses_real_api_responses() {
    let agent = ApiServer::leading();
    let run = |args: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        let out = command.args(args).arg(format!("-http-addr={}", agent.addr)).output().unwrap();
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap()
    };
    let screen = run(&["status"]);
    assert!(
        screen.starts_with("Cluster  edge is healthy: 3 of 3 voters, survives 1 failure. Leader: cts-02, for "),
        "{screen}"
    );
    assert!(screen.contains("\nweb   running  "), "{screen}");
    assert!(screen.contains(": exit status 1\n"), "{screen}");
    assert!(run(&["members"]).contains("\ncts-02  suspect  yes    no"));
    assert!(run(&["task", "list"]).contains("./db"));
    agent.change(|snapshot| snapshot.high_availability = false);
    assert!(run(&["status"]).starts_with("Cluster  cts-02 is healthy: a single agent"));
}

#[test]
fn unknown_paths_are_404_and_options_200() {
    let agent = ApiServer::following();
    for path in ["/v1/nope", "/v1", "/", "/v1/status/nope", "/v1/tasksx"] {
        assert_eq!(agent.get(path).status, 404, "{path}");
    }
    let answer = agent.call("OPTIONS", "/v1/tasks/web", "");
    assert_eq!((answer.status, answer.text().as_str()), (200, ""));
    assert!(answer.header("access-control-allow-origin").is_none());
    assert_eq!(agent.call("POST", "/livez", "").status, 405);
}

/// An API server with channels in place of the agent.
struct ApiServer {
    addr: SocketAddr,
    cluster: watch::Sender<Arc<ClusterSnapshot>>,
    health: watch::Sender<Health>,
    requests: mpsc::Receiver<Message>,
    to_leader: mpsc::Receiver<ForwardRequest>,
    forward: mpsc::Sender<ForwardedRequest>,
    shutdown: CancellationToken,
    server: Server,
    tasks: watch::Sender<Arc<TasksSnapshot>>,
}

type Ends = (
    watch::Sender<Arc<ClusterSnapshot>>,
    watch::Sender<Arc<TasksSnapshot>>,
    watch::Sender<Health>,
    mpsc::Receiver<Message>,
);

/// Task objects with a few fields. Their full meaning does not matter here.
#[derive(Debug)]
struct Objects;

impl TaskObjects for Objects {
    fn parse(&self, object: &serde_json::Value) -> Result<TaskSpec, InvalidTask> {
        let name = object["name"].as_str().unwrap_or_default();
        if name == "odd" { Err(InvalidTask("odd is odd".to_owned())) } else { Ok(spec(name)) }
    }

    fn to_json(&self, spec: &TaskSpec) -> serde_json::Value {
        json!({"name": spec.name})
    }

    fn to_hcl(&self, object: serde_json::Value) -> String {
        format!("task {{ name = {} }}", object["name"])
    }

    fn check(&self, _: &TaskToCheck) -> Vec<String> {
        Vec::new()
    }

    fn status_warnings(&self, _: &TaskSpec) -> Vec<String> {
        Vec::new()
    }
}

fn spec(name: &str) -> TaskSpec {
    TaskSpec::new(name, Work::Command { argv: vec!["true".to_owned()] })
}

fn handle(snapshot: ClusterSnapshot, authorizer: Authorizer) -> (Handle, Ends) {
    let leading = snapshot.is_leader;
    let (cluster_sender, cluster) = watch::channel(Arc::new(snapshot));
    let (tasks_sender, tasks) = watch::channel(Arc::new(TasksSnapshot {
        is_leader: leading,
        tasks: tasks(),
        specs: [Arc::new(spec("web"))].into_iter().collect(),
        ..TasksSnapshot::default()
    }));
    let (health_sender, health) = watch::channel(Health::default());
    let (requests, received) = mpsc::channel(8);
    let (metrics, authorizer) = (Arc::new(Metrics::new()), Arc::new(authorizer));
    let task_objects = Arc::new(Objects);
    let (event_stream, logs, keyring, state) = (Arc::default(), None, None, None);
    let vitals = None;
    let lease = Lease::fabricated(quorate_proto::Epoch(1), quorate::clock::now(), Duration::from_hours(1));
    let handle = Handle {
        sources: Arc::default(),
        snapshots: Snapshots { cluster, tasks, health, lease: watch::channel(Some(lease)).1 },
        requests,
        to_leader: mpsc::channel(1).0,
        state,
        backup: None,
        event_stream,
        logs,
        keyring,
        member_health: vitals,
        task_objects,
        metrics,
        authorizer,
    };
    (handle, (cluster_sender, tasks_sender, health_sender, received))
}

fn leader() -> ClusterSnapshot {
    let mut snapshot = follower();
    snapshot.is_leader = true;
    snapshot.view.leader = Some(id("cts-02"));
    snapshot
}

fn settings(addr: SocketAddr, follower_requests: FollowerRequests) -> Settings {
    Settings {
        addr: addr.into(),
        allowed_hosts: vec!["allowed.example".to_owned()],
        follower_requests,
        tls: None,
        admin_socket: std::env::temp_dir().join(format!("quorate-{}.sock", uuid::Uuid::new_v4())),
        insecure: false,
        trusted_users: quorate::api::TrustedUsers::RootAndSelf,
        // All clients of these tests have one address.
        limits: Limits { per_client: 600, ..Limits::default() },
        audit: None,
        service_name: "consul-terraform-sync".to_owned(),
    }
}

impl ApiServer {
    fn start(snapshot: ClusterSnapshot, mode: FollowerRequests) -> Self {
        Self::guarded(snapshot, mode, Authorizer::allow_all())
    }

    fn guarded(snapshot: ClusterSnapshot, mode: FollowerRequests, authorizer: Authorizer) -> Self {
        Self::on_port(0, snapshot, mode, authorizer)
    }

    fn on_port(port: u16, snapshot: ClusterSnapshot, mode: FollowerRequests, authorizer: Authorizer) -> Self {
        let (handle, (cluster, tasks, health, requests)) = handle(snapshot, authorizer);
        let ((forward, forwarded), (sender, to_leader)) = (mpsc::channel(8), mpsc::channel(8));
        let handle = Handle { to_leader: sender, ..handle };
        let shutdown = CancellationToken::new();
        let settings = settings(([127, 0, 0, 1], port).into(), mode);
        let server = api::serve(&settings, handle, forwarded, shutdown.clone()).unwrap();
        Self {
            addr: server.addr().tcp().unwrap(),
            cluster,
            health,
            requests,
            to_leader,
            forward,
            shutdown,
            server,
            tasks,
        }
    }

    fn following() -> Self {
        Self::start(follower(), FollowerRequests::Forward)
    }

    fn leading() -> Self {
        Self::start(leader(), FollowerRequests::Forward)
    }

    fn change(&self, change: impl FnOnce(&mut ClusterSnapshot)) {
        self.cluster.send_modify(|snapshot| change(Arc::make_mut(snapshot)));
    }

    fn get(&self, path: &str) -> Answer {
        get(self.addr, path)
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Answer {
        call(self.addr, method, path, body)
    }

    /// Sends a request from another thread, so that the test can play the agent.
    fn spawn(&self, method: &'static str, path: &'static str, body: &'static str) -> std::thread::JoinHandle<Answer> {
        let addr = self.addr;
        std::thread::spawn(move || call(addr, method, path, body))
    }

    /// Returns the API's next request to the agent.
    fn asked(&mut self) -> Message {
        self.requests.blocking_recv().unwrap()
    }

    /// Returns the next request that the API forwards to the leader.
    fn passed_on(&mut self) -> ForwardRequest {
        self.to_leader.blocking_recv().unwrap()
    }

    fn forward(&self, method: &str, target: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let (reply, answer) = oneshot::channel();
        let request = ApiRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            body: body.to_vec(),
            request_id: "r".to_owned(),
            caller: Caller::unknown(),
        };
        self.forward.blocking_send(ForwardedRequest { request, reply }).unwrap();
        let answer = answer.blocking_recv().unwrap();
        (answer.status, answer.body)
    }

    fn stop(self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        self.shutdown.cancel();
        runtime.block_on(self.server.stopped()).unwrap();
    }
}

struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Answer {
    fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

fn get(addr: SocketAddr, path: &str) -> Answer {
    call(addr, "GET", path, "")
}

fn call(addr: SocketAddr, method: &str, path: &str, body: &str) -> Answer {
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    let of_body = format!("Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
    let answer = exchange(addr, format!("{head}{of_body}{body}").as_bytes());
    contract::check(method, path, answer.status, answer.header("content-type"), &answer.body);
    answer
}

/// Sends these bytes and reads one response.
fn exchange(addr: SocketAddr, request: &[u8]) -> Answer {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    let mut half = stream.try_clone().unwrap();
    let request = request.to_vec();
    // The server may respond and close before reading the whole request.
    let writer = std::thread::spawn(move || half.write_all(&request).is_ok());
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    let (head, mut body, length) = loop {
        let read = stream.read(&mut chunk).unwrap();
        assert_ne!(read, 0, "closed after {:?}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&chunk[..read]);
        let Some(end) = answer.windows(4).position(|window| window == b"\r\n\r\n") else { continue };
        let head = String::from_utf8(answer[..end].to_vec()).unwrap();
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let length = headers.find(|(key, _)| key.eq_ignore_ascii_case("content-length"));
        let length: usize = length.map_or(0, |(_, value)| value.parse().unwrap());
        break (head.clone(), answer.split_off(end + 4), length);
    };
    while body.len() < length {
        let read = stream.read(&mut chunk).unwrap();
        if read == 0 {
            break;
        }
        body.extend_from_slice(&chunk[..read]);
    }
    drop(stream.shutdown(Shutdown::Both));
    drop(writer.join());
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, head, body }
}

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}
