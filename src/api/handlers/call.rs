//! What a handler gets, and how it asks the agent.

use std::borrow::Cow;

use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use chrono::{DateTime, Utc};

use super::error::{Shape, error};
use super::path::percent_decode;
use crate::access::ScopedRoles;
use crate::agent::handle::{ApiResponse, Caller, ClusterSnapshot, Handle, Request, TasksSnapshot};
use crate::api::{ApiContext, limits};

/// The parts of a request. None of them is trusted, because they may come from another agent.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    /// The parameter in the path, not decoded; empty: there is none.
    pub(crate) parameter: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
    pub(crate) request_id: &'a str,
    pub(crate) caller: &'a Caller,
    /// The shape of errors that all methods of the path share.
    pub(crate) shape: Shape,
    /// The API offers some method on this path.
    pub(crate) is_known_path: bool,
}

impl Call<'_> {
    pub(crate) fn error(&self, status: StatusCode, shape: Shape, message: &str) -> ApiResponse {
        error(status, shape, message, self.request_id)
    }

    /// The name of the task in the path. `Err`: it contains a slash or is not text.
    pub(crate) fn task_name(&self) -> Result<String, String> {
        let name = percent_decode(self.parameter).filter(|name| !name.contains('/')).map(Cow::into_owned);
        name.ok_or_else(|| format!("unsupported path '{}': the name of a task has no '/'", self.path))
    }
}

/// What the leader knows when it answers. Without a leader, it is the last known data of this agent.
#[derive(Debug)]
pub(crate) struct AtLeader<'a> {
    pub(crate) handle: &'a Handle,
    pub(crate) cluster: &'a ClusterSnapshot,
    /// Only the tasks that the caller may see.
    pub(crate) tasks: &'a TasksSnapshot,
    pub(crate) roles: &'a ScopedRoles,
    /// Without a leader: the time until which the tasks were known to be current.
    pub(crate) stale: Option<DateTime<Utc>>,
}

/// What an agent knows when it answers its own client.
#[derive(Debug)]
pub(crate) struct AtAgent<'a> {
    pub(crate) api: &'a ApiContext,
    pub(crate) headers: &'a HeaderMap,
}

/// CTS's message for an unknown task.
pub(crate) fn unknown_task(name: &str) -> String {
    format!("a task with name '{name}' does not exist or has not been initialized yet")
}

/// Why the agent did not answer a [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// The agent is stopping. Nothing was done.
    Stopping,
    /// The agent did not answer in time, or stopped meanwhile. Whether it did anything is unknown.
    Unknown,
}

impl NoAnswer {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Stopping => "this agent is stopping; nothing was done",
            Self::Unknown => "the agent did not answer in time, so the outcome is unknown; check the status",
        }
    }
}

/// Sends a request to the agent and waits for the answer, at most [`limits::COMMAND_TIMEOUT`].
pub(crate) async fn handle_request<T>(
    handle: &Handle,
    make: impl FnOnce(tokio::sync::oneshot::Sender<T>) -> Request,
) -> Result<T, NoAnswer> {
    let (reply, answer) = tokio::sync::oneshot::channel();
    let ask = async {
        handle.requests.send(make(reply)).await.map_err(|_| NoAnswer::Stopping)?;
        answer.await.map_err(|_| NoAnswer::Unknown)
    };
    tokio::time::timeout(limits::COMMAND_TIMEOUT, ask).await.unwrap_or(Err(NoAnswer::Unknown))
}

/// Asks the agent to create, enable or disable a task. There is no timeout, because this may run Terraform.
pub(crate) async fn ask_for_change<T>(
    handle: &Handle,
    make: impl FnOnce(tokio::sync::oneshot::Sender<T>) -> Request,
) -> Result<T, NoAnswer> {
    let (reply, answer) = tokio::sync::oneshot::channel();
    handle.requests.send(make(reply)).await.map_err(|_| NoAnswer::Stopping)?;
    answer.await.map_err(|_| NoAnswer::Unknown)
}
