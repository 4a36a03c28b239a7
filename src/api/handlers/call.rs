//! The arguments passed to handlers.

use actix_web::http::header::HeaderMap;
use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use quorate_agent::handle::{Caller, ClusterSnapshot, Handle, Request, TasksSnapshot};
use quorate_core::access::ScopedRoles;
use quorate_core::task::TaskName;

use super::error::{ApiError, ApiResult, ErrorFormat};
use super::query::{flag, values};
use crate::ApiContext;

/// The parts of a request. None of them is trusted, because they may come from another agent.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    /// The undecoded path parameter, or empty if there is none.
    pub(crate) path_param: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
    pub(crate) request_id: &'a str,
    pub(crate) caller: &'a Caller,
    /// The error body format, which all methods of the path share.
    pub(crate) error_format: ErrorFormat,
    /// Whether the API supports any method on this path.
    pub(crate) is_known_path: bool,
}

impl Call<'_> {
    /// Returns the task name from the path.
    pub(crate) fn task(&self) -> ApiResult<TaskName> {
        let name = percent_decode_str(self.path_param).decode_utf8().ok().filter(|name| !name.contains('/'));
        name.map(|name| TaskName::from(&*name)).ok_or_else(|| {
            ApiError::invalid(format!("unsupported path '{}': a task name cannot contain '/'", self.path))
        })
    }

    /// Returns the first value of a query parameter.
    pub(crate) fn query_param(&self, name: &str) -> Option<String> {
        values(self.query, name).next()
    }

    /// Parses a boolean query parameter.
    pub(crate) fn flag(&self, name: &str) -> ApiResult<bool> {
        flag(self.query, name)
    }

    /// The caller, for a [`Request`].
    pub(crate) fn to_caller(&self) -> Caller {
        self.caller.clone()
    }

    /// Returns the request ID for the response body.
    pub(crate) fn id(&self) -> String {
        self.request_id.to_owned()
    }

    /// Marks the request as forced if the query has `force=true`. Any other value forces nothing.
    pub(crate) fn apply_force_flag(&self, request: Request) -> Request {
        if self.flag("force") == Ok(true) { Request::Forced(Box::new(request)) } else { request }
    }
}

/// The context for handlers that run on the leader. Without a leader, it holds this agent's last known data.
#[derive(Debug)]
pub(crate) struct LeaderContext<'a> {
    pub(crate) handle: &'a Handle,
    pub(crate) cluster: &'a ClusterSnapshot,
    /// Only the tasks that the caller may see.
    pub(crate) tasks: &'a TasksSnapshot,
    pub(crate) roles: &'a ScopedRoles,
    /// Without a leader: the time until which the tasks were known to be current.
    pub(crate) stale_since: Option<Timestamp>,
}

/// The context for handlers that run on the agent that received the request.
#[derive(Debug)]
pub(crate) struct AgentContext<'a> {
    pub(crate) api: &'a ApiContext,
    pub(crate) headers: &'a HeaderMap,
}
