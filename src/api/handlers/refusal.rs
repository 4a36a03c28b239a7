//! Error responses shared by several routes.

use actix_web::http::StatusCode;
use quorate_agent::handle::ClusterSnapshot;

use super::call::{AgentContext, Call, LeaderContext};
use super::error::{ApiError, ApiResult, text};
use crate::bodies::ErrorCode;

/// Returns the error for a leader request that reached an agent that is not the leader.
pub(crate) fn no_leader(cluster: &ClusterSnapshot) -> ApiError {
    let view = &cluster.view;
    let explanation = match &view.leader {
        Some(leader) if *leader == view.observer => format!("{leader} is acquiring or releasing leadership"),
        Some(leader) => format!("{} is no longer the leader, try {leader}", view.observer),
        None => view.reason.or_election(),
    };
    let text = format!("no agent leads at the moment: {explanation}");
    ApiError::with_code(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NoLeader, text)
}

/// Returns the error for a path with an empty segment.
pub(crate) fn empty_segment(call: &Call<'_>) -> ApiError {
    ApiError::not_found(format!("path {} not found: it has an empty segment", call.path))
}

/// Rejects an unsupported method or path on any agent.
pub(crate) fn reject_on_agent(_: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    if call.is_known_path {
        Err(method_not_allowed(call))
    } else {
        Ok(text(StatusCode::NOT_FOUND, "404 page not found"))
    }
}

/// Rejects an unsupported method or path under a leader route.
pub(crate) fn reject_on_leader(_: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    Err(if call.is_known_path { method_not_allowed(call) } else { path_not_found(call) })
}

pub(crate) fn path_not_found(call: &Call<'_>) -> ApiError {
    ApiError::not_found(format!("path {} not found", call.path))
}

fn method_not_allowed(call: &Call<'_>) -> ApiError {
    let message = format!("method '{}' is not allowed for {}", call.method, call.path);
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message)
}

pub(crate) fn unsupported_overall(_: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "overallStatus", "GET")
}

pub(crate) fn unsupported_status(_: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "task status", "GET")
}

pub(crate) fn unsupported_task(_: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    unsupported(call, "task", "PATCH")
}

/// Returns the 405 response that CTS sends on its original API paths.
fn unsupported(call: &Call<'_>, api: &str, method: &str) -> ApiResult {
    let message = format!(
        "'{}' in an unsupported method. The {api} API currently supports the method(s): '{method}'",
        call.method
    );
    Err(ApiError::Plain(StatusCode::METHOD_NOT_ALLOWED, message))
}
