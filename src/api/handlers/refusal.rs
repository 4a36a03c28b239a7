//! Refusals that several kinds of requests have in common.

use actix_web::http::StatusCode;

use super::call::{AtAgent, AtLeader, Call};
use super::error::{Shape, text};
use crate::agent::handle::{ApiResponse, ChangeError, ClusterSnapshot, Handle, RunMode};

/// The answer if this agent is asked as the leader but does not lead.
pub(crate) fn no_leader(call: &Call<'_>, cluster: &ClusterSnapshot) -> ApiResponse {
    let view = &cluster.view;
    let why = match (&view.leader, view.reason.as_str()) {
        (Some(leader), _) if *leader == view.observer => format!("{leader} is beginning or ending its leadership"),
        (Some(leader), _) => format!("{} is not the leader any more, ask {leader}", view.observer),
        (None, "") => "an election is under way".to_owned(),
        (None, reason) => reason.to_owned(),
    };
    let text = format!("no agent leads at the moment: {why}");
    call.error(StatusCode::SERVICE_UNAVAILABLE, call.shape, &text)
}

/// A refused change as an answer.
pub(crate) fn refused_change(handle: &Handle, call: &Call<'_>, error: &ChangeError, run: RunMode) -> ApiResponse {
    let status = match error {
        ChangeError::NotLeading => return no_leader(call, &handle.cluster()),
        ChangeError::Exists(_) | ChangeError::Invalid(_) => StatusCode::BAD_REQUEST,
        ChangeError::Unknown(_) => StatusCode::NOT_FOUND,
        ChangeError::Conflict(_) | ChangeError::Cancelled(_) => StatusCode::CONFLICT,
        // CTS answers 400 if an inspection fails.
        ChangeError::Failed(_) if run == RunMode::Inspect => StatusCode::BAD_REQUEST,
        ChangeError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        ChangeError::Lost => StatusCode::GATEWAY_TIMEOUT,
    };
    call.error(status, Shape::WithId, &error.to_string())
}

/// The answer to a path with an empty part.
pub(crate) fn empty_part(call: &Call<'_>) -> ApiResponse {
    call.error(StatusCode::NOT_FOUND, call.shape, &format!("there is no {}: a part of it is empty", call.path))
}

/// The answer of any agent to a method or path that the API does not offer.
pub(crate) fn at_agent(_: &AtAgent<'_>, call: &Call<'_>) -> ApiResponse {
    if call.is_known_path { wrong_method(call) } else { text(StatusCode::NOT_FOUND, "404 page not found") }
}

/// The same in a collection of the leader.
pub(crate) fn at_leader(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    if call.is_known_path { wrong_method(call) } else { no_path(call) }
}

pub(crate) fn no_path(call: &Call<'_>) -> ApiResponse {
    call.error(StatusCode::NOT_FOUND, Shape::WithId, &format!("there is no {}", call.path))
}

fn wrong_method(call: &Call<'_>) -> ApiResponse {
    let why = format!("'{}' is not a method of {}", call.method, call.path);
    call.error(StatusCode::METHOD_NOT_ALLOWED, Shape::WithId, &why)
}

pub(crate) fn unsupported_overall(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    unsupported(call, "overallStatus", "GET")
}

pub(crate) fn unsupported_status(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    unsupported(call, "task status", "GET")
}

pub(crate) fn unsupported_task(_: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    unsupported(call, "task", "PATCH")
}

/// CTS's answer 405 for the paths of its first API.
fn unsupported(call: &Call<'_>, api: &str, method: &str) -> ApiResponse {
    let why = format!(
        "'{}' in an unsupported method. The {api} API currently supports the method(s): '{method}'",
        call.method
    );
    call.error(StatusCode::METHOD_NOT_ALLOWED, Shape::Plain, &why)
}
