//! One Consul server on ports of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::files::repository;
use crate::http::ApiClient;
use crate::ports::free_port;
use crate::programs::{capture_stdout, isolated};
use crate::running::Running;
use crate::wait::until;

/// A Consul server, killed on drop.
#[derive(Debug)]
pub struct Consul {
    process: Running,
    command: Command,
    api_client: ApiClient,
    /// The management token.
    token: String,
    /// Whether a start waits for the addresses of Consul's own node.
    awaits_addresses: bool,
    dir: tempfile::TempDir,
}

impl Consul {
    /// A server in development mode. It starts quickly, and loses its data when it ends.
    pub fn start() -> Self {
        Self::start_with("", None)
    }

    /// Starts a development server with extra configuration, in which `token` is the management token.
    pub fn start_with(more: &str, token: Option<&str>) -> Self {
        let [http, serf, server] = [(); 3].map(|()| free_port());
        let ports =
            format!("ports {{ http = {http} dns = -1 grpc = -1 serf_lan = {serf} serf_wan = -1 server = {server} }}");
        let mut command = isolated(binary());
        command.args(["agent", "-dev", "-node=n1", "-bind=127.0.0.1", "-log-level=warn", "-disable-host-node-id"]);
        // Consul treats each `-hcl` argument as a separate file and merges them.
        command.args(["-hcl", &ports, "-hcl", &format!("connect {{ enabled = false }} {more}")]);
        // With ACLs, Consul's agent writes its addresses only if it has a token.
        let awaits_addresses = token.is_none() || more.contains("agent = ");
        Self::run(command, tempfile::tempdir().unwrap(), ApiClient::local(http), token, awaits_addresses)
    }

    /// A server that keeps its data when it is stopped. Accepts extra configuration keys.
    pub fn on_disk(extra_config: &Value, token: Option<&str>) -> Self {
        Self::on_disk_at(ApiClient::local(free_port()), extra_config, token)
    }

    /// Starts a server on its own host.
    pub fn on_host(ip: &str, namespace: String) -> Self {
        Self::on_host_with(ip, namespace, &json!({}))
    }

    /// A server on a host of its own, with more configuration keys.
    pub fn on_host_with(ip: &str, namespace: String, extra_config: &Value) -> Self {
        let addr = (ip.parse::<std::net::IpAddr>().unwrap(), free_port()).into();
        Self::on_disk_at(ApiClient { addr, namespace: Some(namespace) }, extra_config, None)
    }

    fn on_disk_at(api_client: ApiClient, extra_config: &Value, token: Option<&str>) -> Self {
        let (dir, ip, http) = (tempfile::tempdir().unwrap(), api_client.addr.ip(), api_client.addr.port());
        let mut config = json!({
            "ports": {"http": http, "dns": -1, "serf_lan": free_port(), "serf_wan": -1, "server": free_port()},
            "server": true, "bootstrap_expect": 1, "node_name": "n1", "bind_addr": ip, "client_addr": ip,
            "performance": {"raft_multiplier": 1}, "data_dir": dir.path().join("data"),
            "disable_update_check": true, "log_level": "WARN",
        });
        for (key, value) in extra_config.as_object().unwrap().clone() {
            match (&mut config[key], value) {
                (Value::Object(defaults), Value::Object(overrides)) => defaults.extend(overrides),
                (default, value) => *default = value,
            }
        }
        let file = dir.path().join("config.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = isolated(binary());
        command.args(["agent", "-config-file"]).arg(&file);
        Self::run(command, dir, api_client, token, false)
    }

    fn run(
        mut command: Command,
        dir: tempfile::TempDir,
        api_client: ApiClient,
        token: Option<&str>,
        awaits_addresses: bool,
    ) -> Self {
        let process = Running::logging(&mut command, api_client.namespace.as_deref(), &dir.path().join("log"));
        let token = token.unwrap_or_default().to_owned();
        let consul = Self { process, command, api_client, token, awaits_addresses, dir };
        consul.wait_leader();
        consul
    }

    /// `host:port` of its API.
    pub fn address(&self) -> String {
        self.api_client.addr.to_string()
    }

    /// The port of its API.
    pub fn port(&self) -> u16 {
        self.api_client.addr.port()
    }

    /// SIGKILL.
    pub fn stop(&self) {
        self.process.kill();
    }

    /// Pauses the process. It does not respond until [`Self::resume`].
    pub fn pause(&self) {
        self.process.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Deletes the data of a stopped server that is [`Self::on_disk`].
    pub fn lose_data(&self) {
        std::fs::remove_dir_all(self.dir.path().join("data")).unwrap();
    }

    /// Starts it again on the same ports. Returns when it has a leader.
    pub fn restart(&mut self) {
        let log = self.dir.path().join("log");
        self.process = Running::logging(&mut self.command, self.api_client.namespace.as_deref(), &log);
        self.wait_leader();
    }

    /// Waits until it has a leader that has put its own node into the catalog.
    fn wait_leader(&self) {
        until("Consul elects itself", || {
            let log = || std::fs::read_to_string(self.dir.path().join("log")).unwrap();
            assert!(self.process.ended().is_none(), "Consul does not start: {}", log());
            self.send("GET", "health/node/n1", None).is_some_and(|nodes| nodes != "[]")
        });
        // The node's addresses can follow seconds later. That changes all its instances and so triggers tasks.
        if self.awaits_addresses {
            until("Consul's node is complete", || self.get("catalog/nodes")[0]["TaggedAddresses"].get("lan").is_some());
        }
    }

    /// Returns the body of a successful response.
    #[track_caller]
    fn request_ok(&self, method: &str, path: &str, body: String) -> String {
        self.send(method, path, Some(body)).unwrap_or_else(|| panic!("Consul refuses {method} {path}"))
    }

    /// Returns the response body for a path under `/v1/`, if the request succeeds.
    pub fn send(&self, method: &str, path: &str, body: Option<String>) -> Option<String> {
        let token = [("x-consul-token", self.token.as_str())];
        let response = self.api_client.request(method, &format!("/v1/{path}"), &token, body, Duration::from_mins(1))?;
        (response.status == 200).then_some(response.body)
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.request_ok("GET", path, String::new())).unwrap()
    }

    #[track_caller]
    pub fn put(&self, path: &str, body: &Value) -> Value {
        serde_json::from_str(&self.request_ok("PUT", path, body.to_string())).unwrap_or_default()
    }

    #[track_caller]
    pub fn delete(&self, path: &str) {
        self.request_ok("DELETE", path, String::new());
    }

    /// All keys with this prefix.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let all = self.get("kv/?keys");
        let keys = all.as_array().unwrap().iter().map(|key| key.as_str().unwrap().to_owned());
        keys.filter(|key| key.starts_with(prefix)).collect()
    }

    #[track_caller]
    pub fn put_key(&self, key: &str, value: &str) {
        self.request_ok("PUT", &format!("kv/{key}"), value.to_owned());
    }

    #[track_caller]
    pub fn delete_key(&self, key: &str) {
        self.delete(&format!("kv/{key}"));
    }

    /// Registers an instance at the agent of this Consul, with a check of type TTL that is `passing`.
    pub fn register(&self, service: &str, id: &str, address: &str) {
        self.register_as(&json!({"Name": service, "ID": id, "Address": address, "Port": 8080}));
    }

    /// As [`Self::register`], with these fields; a check is added.
    pub fn register_as(&self, service: &Value) {
        let mut service = service.clone();
        service["Check"] = json!({"TTL": "1h", "Status": "passing"});
        self.put("agent/service/register", &service);
    }

    pub fn deregister(&self, id: &str) {
        self.put(&format!("agent/service/deregister/{id}"), &Value::Null);
    }

    /// Sets the check of an instance: `passing`, `warning`, `critical`.
    pub fn check(&self, id: &str, status: &str) {
        self.put(&format!("agent/check/update/service:{id}"), &json!({"Status": status}));
    }
}

/// Returns the binary in `CONSUL`, or else the one from `scripts/fetch-consul`.
pub fn binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> =
        LazyLock::new(|| capture_stdout(&mut Command::new(repository().join("scripts/fetch-consul"))).into());
    &PATH
}
