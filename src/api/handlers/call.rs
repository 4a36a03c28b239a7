//! What a handler gets.

use actix_web::http::header::HeaderMap;
use chrono::{DateTime, Utc};
use quorate_agent::handle::{Caller, ClusterSnapshot, Handle, Request, TasksSnapshot};
use quorate_core::access::ScopedRoles;
use quorate_core::task::TaskName;

use super::error::{ApiError, ApiResult, Shape};
use super::path::percent_decode;
use super::query::{flag, values};
use crate::ApiContext;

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
    /// The task that the path names.
    pub(crate) fn task(&self) -> ApiResult<TaskName> {
        let name = percent_decode(self.parameter).filter(|name| !name.contains('/')).map(|name| TaskName::from(&*name));
        name.ok_or_else(|| {
            ApiError::invalid(format!("unsupported path '{}': the name of a task has no '/'", self.path))
        })
    }

    /// The first value of a parameter of the query.
    pub(crate) fn value(&self, name: &str) -> Option<String> {
        values(self.query, name).next()
    }

    /// A parameter of the query that is true or false.
    pub(crate) fn flag(&self, name: &str) -> ApiResult<bool> {
        flag(self.query, name)
    }

    /// The caller, for a [`Request`].
    pub(crate) fn by(&self) -> Caller {
        self.caller.clone()
    }

    /// The id of the request, for the body of its answer.
    pub(crate) fn id(&self) -> String {
        self.request_id.to_owned()
    }

    /// Marks the request as forced if the query has `force=true`. Any other value forces nothing.
    pub(crate) fn forced(&self, request: Request) -> Request {
        if self.flag("force") == Ok(true) { Request::Forced(Box::new(request)) } else { request }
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
