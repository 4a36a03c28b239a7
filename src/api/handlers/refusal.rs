//! Refusals that several kinds of requests have in common.

use actix_web::http::StatusCode;
use quorate_agent::handle::ClusterSnapshot;

use super::call::{AtAgent, AtLeader, Call};
use super::error::{ApiError, ApiResult, text};
use crate::bodies::ErrorCode;

/// The answer if this agent is asked as the leader but does not lead.
pub(crate) fn no_leader(cluster: &ClusterSnapshot) -> ApiError {
    let view = &cluster.view;
    let why = match (&view.leader, view.reason.as_str()) {
        (Some(leader), _) if *leader == view.observer => format!("{leader} is beginning or ending its leadership"),
        (Some(leader), _) => format!("{} is not the leader any more, ask {leader}", view.observer),
        (None, "") => "an election is under way".to_owned(),
        (None, reason) => reason.to_owned(),
    };
    let text = format!("no agent leads at the moment: {why}");
    ApiError::coded(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NoLeader, text)
}

/// The answer to a path with an empty part.
pub(crate) fn empty_part(call: &Call<'_>) -> ApiError {
    ApiError::not_found(format!("there is no {}: a part of it is empty", call.path))
}

/// The answer of any agent to a method or path that the API does not offer.
pub(crate) fn at_agent(_: &AtAgent<'_>, call: &Call<'_>) -> ApiResult {
    if call.is_known_path { Err(wrong_method(call)) } else { Ok(text(StatusCode::NOT_FOUND, "404 page not found")) }
}

/// The same in a collection of the leader.
pub(crate) fn at_leader(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    Err(if call.is_known_path { wrong_method(call) } else { no_path(call) })
}

pub(crate) fn no_path(call: &Call<'_>) -> ApiError {
    ApiError::not_found(format!("there is no {}", call.path))
}

fn wrong_method(call: &Call<'_>) -> ApiError {
    let why = format!("'{}' is not a method of {}", call.method, call.path);
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, why)
}

pub(crate) fn unsupported_overall(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "overallStatus", "GET")
}

pub(crate) fn unsupported_status(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "task status", "GET")
}

pub(crate) fn unsupported_task(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "task", "PATCH")
}

/// CTS's answer 405 for the paths of its first API.
fn unsupported(call: &Call<'_>, api: &str, method: &str) -> ApiResult {
    let why = format!(
        "'{}' in an unsupported method. The {api} API currently supports the method(s): '{method}'",
        call.method
    );
    Err(ApiError::Plain(StatusCode::METHOD_NOT_ALLOWED, why))
}
