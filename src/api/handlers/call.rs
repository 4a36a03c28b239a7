//! A task request in its parts, and the requests to the agent that answer it.

use std::borrow::Cow;

use actix_web::http::StatusCode;

use super::error::{Shape, error};
use crate::agent::handle::{ApiRequest, ApiResponse, Caller, Handle, Request};
use crate::api::limits;
use crate::api::routes::path::percent_decode;

/// The parts of a task request. None of them is trusted, because they may come from another agent.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
    pub(crate) request_id: &'a str,
    pub(crate) caller: &'a Caller,
}

impl<'a> Call<'a> {
    pub(crate) fn new(request: &'a ApiRequest) -> Self {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let ApiRequest { method, body, request_id, caller, .. } = request;
        Self { method, path, query, body, request_id, caller }
    }

    pub(crate) fn error(&self, status: StatusCode, shape: Shape, message: &str) -> ApiResponse {
        error(status, shape, message, self.request_id)
    }

    /// CTS's answer 405 for the paths of its first API.
    pub(crate) fn unsupported(&self, api: &str, method: &str) -> ApiResponse {
        let text = format!(
            "'{}' in an unsupported method. The {api} API currently supports the method(s): '{method}'",
            self.method
        );
        self.error(StatusCode::METHOD_NOT_ALLOWED, Shape::Plain, &text)
    }
}

/// The name of a task from a path. `Err`: it contains a slash or is not text.
pub(crate) fn name_in_path<'a>(call: &Call<'_>, raw: &'a str) -> Result<Cow<'a, str>, String> {
    let bad = || format!("unsupported path '{}': the name of a task has no '/'", call.path);
    let name = percent_decode(raw).ok_or_else(bad)?;
    if name.contains('/') { Err(bad()) } else { Ok(name) }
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
