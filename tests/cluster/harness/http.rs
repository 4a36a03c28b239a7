//! HTTP requests to agents, also to those in a network namespace.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::api::bodies::{Cluster, TaskStatuses};

use super::{client, net};

/// Access to an agent's API. It is cheap to clone, for other threads.
#[derive(Debug, Clone)]
pub(crate) struct ApiClient {
    pub(crate) addr: SocketAddr,
    /// The network namespace to ask from.
    pub(crate) namespace: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) retry_after: Option<String>,
    /// For an answer from a follower's copy: since when no leader has confirmed it.
    pub(crate) stale_since: Option<String>,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json<T: serde::de::DeserializeOwned>(&self) -> T {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {}", self.body))
    }
}

impl ApiClient {
    /// Returns `None` if there was no answer.
    pub(crate) fn get(&self, path: &str) -> Option<Answer> {
        self.ask("GET", path, Duration::from_secs(5))
    }

    /// Returns `None` if there was no answer within `limit`.
    pub(crate) fn ask(&self, method: &str, path: &str, limit: Duration) -> Option<Answer> {
        let url = format!("http://{}{path}", self.addr);
        self.inside(|| send(method, &url, None, limit))
    }

    /// Sends a request with a JSON body, if one is given. Returns `None` if there was no answer.
    pub(crate) fn send(&self, method: &str, path: &str, body: Option<&serde_json::Value>) -> Option<Answer> {
        let url = format!("http://{}{path}", self.addr);
        self.inside(|| send(method, &url, body.map(ToString::to_string), Duration::from_mins(1)))
    }

    fn inside<T: Send>(&self, ask: impl FnOnce() -> T + Send) -> T {
        match &self.namespace {
            None => ask(),
            Some(namespace) => net::inside(namespace, ask),
        }
    }

    /// `/status/cluster`, if the agent answers.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        let answer = self.get("/status/cluster").filter(|answer| answer.status == 200)?;
        Some(answer.json())
    }

    /// `/v1/status/tasks?include=events`, if somebody leads.
    pub(crate) fn tasks(&self) -> Option<TaskStatuses> {
        let answer = self.get("/v1/status/tasks?include=events")?;
        let answer = Some(answer).filter(|answer| answer.status == 200 && answer.stale_since.is_none())?;
        Some(answer.json())
    }

    /// Whether a load balancer would treat this agent as the leader.
    pub(crate) fn leads(&self) -> bool {
        self.ask("GET", "/leader", Duration::from_secs(2)).is_some_and(|answer| answer.status == 200)
    }
}

fn send(method: &str, url: &str, body: Option<String>, limit: Duration) -> Option<Answer> {
    let (status, headers, body) = client::send(method, url, &[], body, limit)?;
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let (retry_after, stale_since) = (header("retry-after"), header("x-quorate-stale-since"));
    Some(Answer { status, retry_after, stale_since, body })
}
