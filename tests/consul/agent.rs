//! One Consul server on ports of its own.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use quorate::source::consul::Settings;
use serde_json::{Value, json};

use super::newer::Newer;
use super::ports::free_port;

#[path = "../client/mod.rs"]
mod client;

/// Longest time that a Consul on a busy machine needs to elect itself.
const START_MAX: Duration = Duration::from_mins(1);

/// The token that may do everything in a server with ACLs.
pub(crate) const ROOT: &str = "root";

/// A running server; it ends with this.
pub(crate) struct Consul {
    child: Child,
    dir: tempfile::TempDir,
    ports: [u16; 3],
    /// More of its configuration.
    more: Value,
    /// With `CONSUL_AS_NEWER=1`, the agent under test talks to this.
    newer: Option<Newer>,
}

impl Drop for Consul {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Consul {
    pub(crate) fn start() -> Self {
        Self::with_connections(200)
    }

    /// Accepts only this many connections from one address.
    pub(crate) fn with_connections(connections: usize) -> Self {
        Self::with(json!({"limits": {"http_max_conns_per_client": connections}}))
    }

    /// Allows nothing by default.
    pub(crate) fn with_acls() -> Self {
        let acl = json!({"enabled": true, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}});
        Self::with(json!({"primary_datacenter": "dc1", "acl": acl}))
    }

    fn with(more: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = [(); 3].map(|()| free_port());
        let newer = std::env::var_os("CONSUL_AS_NEWER").map(|_| Newer::before(ports[0]));
        let mut consul = Self { child: spawn(dir.path(), ports, &more), dir, ports, more, newer };
        consul.await_leader();
        consul
    }

    /// From now on the agent under test gets the answers of a newer Consul.
    pub(crate) fn as_newer(&mut self) -> &Newer {
        self.newer.get_or_insert_with(|| Newer::before(self.ports[0]))
    }

    /// The port for the agent under test.
    pub(crate) fn port(&self) -> u16 {
        self.newer.as_ref().map_or(self.ports[0], |newer| newer.port)
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings { address: format!("127.0.0.1:{}", self.port()), ..Settings::default() }
    }

    pub(crate) fn stop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// On the same ports, with its data or without. Returns once it has a leader.
    pub(crate) fn start_again(&mut self, is_empty: bool) {
        if is_empty {
            std::fs::remove_dir_all(self.dir.path().join("data")).unwrap();
        }
        self.child = spawn(self.dir.path(), self.ports, &self.more);
        self.await_leader();
    }

    /// Waits until it has a leader that has put its own node into the catalog.
    fn await_leader(&mut self) {
        let began = Instant::now();
        while self.send("GET", "health/node/n1", None).is_none_or(|nodes| nodes == "[]") {
            assert!(
                began.elapsed() < START_MAX && self.child.try_wait().unwrap().is_none(),
                "Consul does not start: {}",
                self.log()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.send("GET", path, None).unwrap()).unwrap()
    }

    pub(crate) fn put(&self, path: &str, body: &Value) {
        self.send("PUT", path, Some(body.to_string())).unwrap();
    }

    pub(crate) fn put_key(&self, key: &str, value: &str) {
        self.send("PUT", &format!("kv/{key}"), Some(value.to_owned())).unwrap();
    }

    pub(crate) fn delete_key(&self, key: &str) {
        self.send("DELETE", &format!("kv/{key}"), None).unwrap();
    }

    /// The body of a good answer.
    fn send(&self, method: &str, path: &str, body: Option<String>) -> Option<String> {
        let url = format!("http://127.0.0.1:{}/v1/{path}", self.ports[0]);
        let (status, _, body) = client::send(method, &url, &[("x-consul-token", ROOT)], body, START_MAX)?;
        (status == 200).then_some(body)
    }

    /// An instance on a node of its own, in the given state.
    pub(crate) fn register(&self, node: &str, name: &str, status: &str) {
        let check = json!({"Node": node, "CheckID": format!("{name}-check"), "ServiceID": name, "Status": status});
        let service = json!({"ID": name, "Service": name, "Port": 80});
        self.put("catalog/register", &json!({"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}));
    }

    pub(crate) fn deregister(&self, node: &str) {
        // A Consul with a limit of connections can refuse this one too.
        let began = Instant::now();
        while self.send("PUT", "catalog/deregister", Some(json!({"Node": node}).to_string())).is_none() {
            assert!(began.elapsed() < START_MAX, "Consul accepts no connection: {}", self.log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn spawn(dir: &Path, [http, serf, server]: [u16; 3], more: &Value) -> Child {
    let mut config = json!({
        "ports": {"http": http, "dns": -1, "serf_lan": serf, "serf_wan": -1, "server": server},
        "server": true, "bootstrap_expect": 1, "node_name": "n1", "bind_addr": "127.0.0.1",
        "performance": {"raft_multiplier": 1}, "data_dir": dir.join("data"),
        "disable_update_check": true, "log_level": "WARN",
    });
    config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let file = dir.join("config.json");
    std::fs::write(&file, config.to_string()).unwrap();
    let log = std::fs::File::create(dir.join("log")).unwrap();
    let mut command = Command::new(binary());
    command.args(["agent", "-config-file"]).arg(&file).stdin(Stdio::null());
    command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

fn binary() -> &'static str {
    static PATH: OnceLock<String> = OnceLock::new();
    PATH.get_or_init(|| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/fetch-consul");
        let output = Command::new(script).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    })
}
