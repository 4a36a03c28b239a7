//! HTTP requests to agents and other servers, also to those in a network namespace.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use crate::bodies::{Cluster, TaskStatuses};
use crate::wait::{until, wait_for};
use crate::{client, net};

/// The timeout for a request that may wait for a run.
const RUN_TIMEOUT: Duration = Duration::from_mins(1);

/// Access to an API. It is cheap to clone, for other threads.
#[derive(Debug, Clone)]
pub struct ApiClient {
    pub addr: SocketAddr,
    /// The network namespace to send requests from.
    pub namespace: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    pub retry_after: Option<String>,
    /// For a response from a follower's copy: since when it has been stale.
    pub stale_since: Option<String>,
    pub body: String,
}

impl Response {
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> T {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {}", self.body))
    }

    /// Returns the status and body. A non-JSON body is returned as a string.
    pub fn parts(self) -> (u16, Value) {
        (self.status, serde_json::from_str(&self.body).unwrap_or(Value::String(self.body)))
    }
}

impl ApiClient {
    /// Creates a client for a loopback port.
    pub fn local(port: u16) -> Self {
        Self { addr: ([127, 0, 0, 1], port).into(), namespace: None }
    }

    /// Returns `None` if there was no response within `timeout`.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<String>,
        timeout: Duration,
    ) -> Option<Response> {
        let url = format!("http://{}{path}", self.addr);
        let (status, headers, body) =
            net::on(self.namespace.as_deref(), || client::send(method, &url, headers, body, timeout))?;
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let (retry_after, stale_since) = (header("retry-after"), header("x-quorate-stale-since"));
        Some(Response { status, retry_after, stale_since, body })
    }

    /// Returns `None` if there was no response.
    pub fn get(&self, path: &str) -> Option<Response> {
        self.ask("GET", path, Duration::from_secs(5))
    }

    /// Returns `None` if there was no response within `timeout`.
    pub fn ask(&self, method: &str, path: &str, timeout: Duration) -> Option<Response> {
        self.request(method, path, &[], None, timeout)
    }

    /// Sends a request with an optional JSON body. Returns `None` if there was no response.
    pub fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Option<Response> {
        self.request(method, path, &[], body.map(ToString::to_string), RUN_TIMEOUT)
    }

    /// Sends a raw body, and returns the response status and body. Panics if there is no response.
    #[track_caller]
    pub fn call(&self, method: &str, path: &str, body: Option<&str>) -> (u16, String) {
        let Response { status, body, .. } = self.expect_response(method, path, body);
        (status, body)
    }

    /// Sends a `GET` request. The response must be JSON.
    #[track_caller]
    pub fn json(&self, path: &str) -> Value {
        self.expect_response("GET", path, None).json()
    }

    /// Sends a `POST` request. The response must be JSON.
    #[track_caller]
    pub fn post(&self, path: &str, body: &str) -> (u16, Value) {
        let response = self.expect_response("POST", path, Some(body));
        (response.status, response.json())
    }

    #[track_caller]
    fn expect_response(&self, method: &str, path: &str, body: Option<&str>) -> Response {
        let Some(response) = self.request(method, path, &[], body.map(str::to_owned), RUN_TIMEOUT) else {
            panic!("no answer from {} to {method} {path}", self.addr)
        };
        response
    }

    /// Returns a task's events, latest first.
    pub fn events(&self, task: &str) -> Vec<Value> {
        let events = &self.json("/v1/status/tasks?include=events")[task]["events"];
        events.as_array().cloned().unwrap_or_default()
    }

    /// Returns a task's latest event, waiting until there is one.
    #[track_caller]
    pub fn event(&self, task: &str) -> Value {
        wait_for(&format!("{task} has an event"), || self.events(task).into_iter().next())
    }

    /// Returns `/status/cluster`, if the agent responds.
    pub fn cluster(&self) -> Option<Cluster> {
        let response = self.get("/status/cluster").filter(|response| response.status == 200)?;
        Some(response.json())
    }

    /// Returns `/v1/status/tasks?include=events`, if there is a leader.
    pub fn tasks(&self) -> Option<TaskStatuses> {
        let response = self.get("/v1/status/tasks?include=events")?;
        let response = Some(response).filter(|response| response.status == 200 && response.stale_since.is_none())?;
        Some(response.json())
    }

    /// Whether a load balancer would treat this agent as the leader.
    pub fn leads(&self) -> bool {
        self.ask("GET", "/leader", Duration::from_secs(2)).is_some_and(|response| response.status == 200)
    }

    /// Waits until a running agent is the leader and lists its tasks.
    #[track_caller]
    pub fn wait_leading(&self) {
        until("the agent leads", || self.call("GET", "/leader", None).0 == 200);
    }
}
